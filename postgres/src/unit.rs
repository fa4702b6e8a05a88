//! Finds the systemd unit that has started a PostgreSQL server, by the cgroup of its process.

use std::fs;

/// The systemd service that has started the server, if there is one.
pub fn of(pid: i32) -> Option<String> {
    in_cgroup(&fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?)
}

/// The systemd service of any process.
pub fn of_process(pid: i32) -> Option<String> {
    service(&fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?)
}

/// A service that only started the server among other things, such as cron or a deployment agent, is ignored.
fn in_cgroup(text: &str) -> Option<String> {
    service(text).filter(|unit| unit.contains("postgres"))
}

/// Parses lines of `NUMBER:CONTROLLERS:PATH`, see cgroups(7). A service in a user session is ignored, since it ends
/// with the session.
fn service(text: &str) -> Option<String> {
    let paths = text.lines().filter_map(|line| line.splitn(3, ':').nth(2));
    let mut system = paths.filter_map(|path| Some(path.rsplit_once("/system.slice/")?.1));
    let unit = system.find_map(|path| path.split('/').find(|part| part.ends_with(".service")))?;
    Some(unit.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services() {
        let found = |text| in_cgroup(text);
        let debian = "0::/system.slice/system-postgresql.slice/postgresql@15-main.service\n";
        assert_eq!(found(debian).as_deref(), Some("postgresql@15-main.service"));
        let old = "12:pids:/system.slice/postgresql-15.service\n0::/\n";
        assert_eq!(found(old).as_deref(), Some("postgresql-15.service"));
        for other in ["cron", "ssh", "pgtandem-keeper"] {
            let text = format!("0::/system.slice/{other}.service\n");
            assert_eq!(in_cgroup(&text), None);
        }
        assert_eq!(found("0::/user.slice/user-0.slice/session-1.scope\n"), None);
    }
}
