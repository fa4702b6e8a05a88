//! Sorts the lines of Patroni's unit, and its environment. PostgreSQL has inherited both, and loses them at its next start.
//! Pure.

use super::config::PREFIX;
use super::findings::{NeededEntry, TakeoverFindings, TakeoverVerdict};
use std::collections::BTreeMap;

/// The keeper's unit has its own values for these. The environment is read from the process.
const HARMLESS_KEYS: &str = "Description Documentation After Before ConditionPathExists AssertPathExists \
    StartLimitInterval StartLimitIntervalSec StartLimitBurst Type NotifyAccess User Group ExecStart ExecReload KillMode \
    KillSignal SuccessExitStatus TimeoutSec TimeoutStartSec TimeoutStopSec Restart RestartSec Environment EnvironmentFile WorkingDirectory \
    StandardOutput StandardError SyslogIdentifier SyslogFacility PermissionsStartOnly RuntimeDirectoryMode OOMScoreAdjust \
    TasksMax WantedBy Alias";
/// The starts of the names that systemd or a shell sets, or that concern only Patroni.
const HARMLESS_PREFIXES: [&str; 7] = [
    PREFIX,
    "PATRONICTL_",
    "PYTHON",
    "SYSTEMD_",
    "MEMORY_PRESSURE_",
    "WATCHDOG_",
    "PG_OOM_ADJUST_",
];
const HARMLESS_VARIABLES: &str = "HOME LOGNAME USER SHELL PWD OLDPWD SHLVL _ INVOCATION_ID JOURNAL_STREAM NOTIFY_SOCKET \
    RUNTIME_DIRECTORY VIRTUAL_ENV MALLOC_ARENA_MAX PG_MALLOC_ARENA_MAX";

/// Both units are from `systemctl cat`. `modules` has a line for each module of the kernel that is loaded at a boot.
pub fn sort_lines(all: &mut TakeoverFindings, of_patroni: &str, of_keeper: &str, modules: &str) {
    let kept = lines(of_keeper);
    for (key, value) in lines(of_patroni) {
        let has_enough = |(own, limit): &(String, String)| {
            let numbers = limit.parse::<u64>().ok().zip(value.parse().ok());
            *own == key
                && (*limit == value
                    || key.starts_with("Limit") && numbers.is_some_and(|(has, needs)| has >= needs))
        };
        let is_harmless = match key.as_str() {
            "Wants" | "Requires" => value.split_whitespace().all(|unit| {
                ["network", "syslog", "etcd", "consul", "zookeeper"]
                    .iter()
                    .any(|name| unit.starts_with(name))
            }),
            // PostgreSQL 15 has no such files.
            "RuntimeDirectory" => value.ends_with("pg_stat_tmp"),
            "ExecStartPre" => value.contains("chown") && value.contains("/dev/watchdog"),
            _ => HARMLESS_KEYS.split_whitespace().any(|known| known == key),
        };
        let name = format!("unit.{key}");
        if is_harmless {
            continue;
        }
        if let Some(module) = loaded_module(&value) {
            if !modules.lines().any(|line| line.trim() == module) {
                all.in_the_way(&name, format!("the keeper's unit may not load a module: run `echo {module} >/etc/modules-load.d/{module}.conf`"));
            }
        } else if key == "RuntimeDirectory" {
            all.in_the_way(&name, format!("systemd would delete /run/{value} beneath the running server: create it by tmpfiles.d, and remove this line"));
        } else if !kept.iter().any(has_enough) {
            all.in_the_way(&name, format!("the keeper's unit lacks `{key}={value}`: add it with `systemctl edit pgtandem-keeper`, which runs as root"));
        }
    }
}

/// `of_all` is from `systemctl show-environment`.
pub fn sort_variables(
    all: &mut TakeoverFindings,
    variables: &BTreeMap<String, String>,
    of_all: &str,
) {
    let common: BTreeMap<_, _> = of_all.lines().filter_map(|line| line.split_once('=')).collect();
    for (variable, value) in variables {
        let usual = common.get(variable.as_str()).copied().unwrap_or_default();
        let mut value = value.clone();
        if variable == "PATH" {
            let is_usual =
                |dir: &str| usual.split(':').chain(["/bin", "/sbin"]).any(|known| known == dir);
            if value.split(':').skip_while(|dir| is_usual(dir)).any(is_usual) {
                all.in_the_way("environment.PATH", "its own directories come before those of the system, and the keeper runs as root: give full paths in archive_command and in scripts, or add it to [environment] yourself");
            }
            let further = value.split(':').filter(|dir| dir.starts_with('/') && !is_usual(dir));
            value = [usual].into_iter().chain(further).collect::<Vec<_>>().join(":");
        }
        let is_harmless = HARMLESS_PREFIXES.iter().any(|start| variable.starts_with(start))
            || HARMLESS_VARIABLES.split_whitespace().any(|known| known == variable);
        if is_harmless || value == usual {
            continue;
        }
        let name = format!("environment.{variable}");
        if postgres::owner::is_foreign(&variable.into()) {
            all.in_the_way(&name, "the keeper does not pass it on to PostgreSQL or to callbacks: set it in the commands that need it, such as archive_command");
        } else if variable.starts_with("LD_") {
            all.in_the_way(&name, "it would load code into the keeper, which runs as root: use /etc/ld.so.conf.d, or add it to [environment] yourself");
        } else {
            all.add(
                &name,
                TakeoverVerdict::Carried(vec![NeededEntry::Variable(variable.clone(), value)]),
            );
        }
    }
}

fn loaded_module(command: &str) -> Option<&str> {
    let mut words = command.split_once("modprobe ")?.1.split([' ', '\'', '"', ';']);
    words.find(|word| word.starts_with(char::is_alphanumeric))
}

/// An empty value resets the earlier ones.
fn lines(unit: &str) -> Vec<(String, String)> {
    let text: Vec<_> =
        unit.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])).collect();
    let mut all: Vec<(String, String)> = Vec::new();
    for (key, value) in
        text.join("\n").replace("\\\n", " ").lines().filter_map(|line| line.split_once('='))
    {
        if value.trim().is_empty() {
            all.retain(|(own, _)| own != key.trim());
        } else {
            all.push((key.trim().to_owned(), value.trim().to_owned()));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_in_the_way_until_the_keeper_has_it() {
        let unit = "[Service]\nUser=postgres\n#Nice=1\nExecStart=patroni \\\n --a=b\nLimitNOFILE=1024\nMemoryMax=1G\nMemoryMax=\nExecStartPre=modprobe softdog";
        for (of_keeper, modules, names) in [
            ("LimitNOFILE=512", "", "unit.ExecStartPre unit.LimitNOFILE"),
            ("LimitNOFILE=65536\nExecStartPre=modprobe softdog", "#softdog", "unit.ExecStartPre"),
            ("LimitNOFILE=65536", "loop\nsoftdog", ""),
        ] {
            let mut all = TakeoverFindings::default();
            sort_lines(&mut all, unit, of_keeper, modules);
            assert_eq!(all.0.into_keys().collect::<Vec<_>>().join(" "), names);
        }
    }

    #[test]
    fn only_variables_that_reach_the_server_are_carried_over() {
        let given = [
            ("HOME", "/"),
            ("LANG", "C"),
            ("PATH", "/usr/bin:/bin:/opt/bin"),
            ("PATRONI_NAME", "a"),
            ("PGHOST", "a"),
            ("PGBACKREST_STANZA", "a"),
        ];
        let mut all = TakeoverFindings::default();
        sort_variables(
            &mut all,
            &given.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            "LANG=C\nPATH=/usr/bin",
        );
        let carried = |name: &str, value: &str| {
            TakeoverVerdict::Carried(vec![NeededEntry::Variable(name.to_owned(), value.to_owned())])
        };
        assert!(matches!(all.0.remove("environment.PGHOST"), Some(TakeoverVerdict::InTheWay(_))));
        assert_eq!(
            all.0.into_values().collect::<Vec<_>>(),
            [carried("PATH", "/usr/bin:/opt/bin"), carried("PGBACKREST_STANZA", "a")]
        );
    }
}
