//! Finds what depends on Patroni or on its store, on this host. Other hosts cannot be seen from here.

use super::config::{text, yaml};
use super::findings::{NeededEntry, TakeoverFindings, TakeoverVerdict};
use super::process::{self, ServiceProcess};
use crate::setup::services;
use program::interfaces;
use serde_json::Value;
use shared::virtual_ip::VirtualIp;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

pub const VIP_MANAGER: &str = "vip-manager";
/// These may be between two connections.
const READERS: [&str; 2] = ["confd", "consul-template"];
/// Where jobs and checks are configured.
const JOBS: &str = "/etc/crontab /etc/cron.d /etc/cron.hourly /etc/cron.daily /etc/cron.weekly /etc/cron.monthly \
    /var/spool/cron /var/spool/cron/crontabs /etc/keepalived /etc/keepalived/conf.d /etc/haproxy/haproxy.cfg /etc/systemd/system";
const LONGEST_SCRIPT: u64 = 1 << 18;
const REMEDY: &str =
    "let it use /primary or /replica of the REST interface, which the keeper answers too";

/// `replaced` has the unit of Patroni.
pub fn sort(all: &mut TakeoverFindings, config: &Value, mut replaced: Vec<String>) {
    let scope = text(config, "scope").unwrap_or_default();
    for pid in process::ids_of(VIP_MANAGER) {
        match ServiceProcess::read(pid, VIP_MANAGER) {
            Some(process) => {
                let manager = VipManager::of(process);
                manager.sort(all, &scope);
                // One that stays has a finding under the name of its unit.
                if !all.0.contains_key(&manager.process.unit) {
                    replaced.push(manager.process.unit);
                }
            }
            None => all.in_the_way(VIP_MANAGER, "it would remove its address: make it the main process of a unit of systemd, so that it can be replaced"),
        }
    }
    sort_dependents(all, &replaced);
    sort_stopped(all);
    for name in READERS.into_iter().filter(|name| !process::ids_of(name).is_empty()) {
        sort_reader(all, name);
    }
    let callbacks = ["callbacks", "pre_promote", "before_stop"]
        .map(|key| text(config, &format!("postgresql.{key}")).unwrap_or_default());
    let jobs = JOBS.split_whitespace().flat_map(files_in);
    sort_jobs(all, jobs.chain(scripts_in(&callbacks.join(" "), Path::new("/"))).collect());
}

pub fn sort_reader(all: &mut TakeoverFindings, name: &str) {
    all.in_the_way(name, format!("it reads Patroni's store, whose leader and members would vanish: stop and disable it, or {REMEDY}"));
}

/// Reads these files, and each script that they reach through other scripts.
fn sort_jobs(all: &mut TakeoverFindings, mut unread: Vec<PathBuf>) {
    let mut seen: BTreeSet<_> = unread.iter().cloned().collect();
    while let Some(path) = unread.pop() {
        let text = content(&path);
        for need in text.lines().filter_map(need_of_patroni) {
            all.in_the_way(&path.display().to_string(), format!("{need}: {REMEDY}"));
        }
        let called = scripts_in(&text, &path);
        unread.extend(called.into_iter().filter(|script| seen.insert(script.clone())));
    }
}

/// The lines that name the modules of the kernel for a boot.
pub fn boot_modules() -> String {
    let files = files_in("/etc/modules-load.d");
    files.iter().map(|path| content(path)).collect::<Vec<_>>().join("\n")
}

/// systemd stops these together with a unit that the keeper replaces, or starts them only with it.
fn sort_dependents(all: &mut TakeoverFindings, replaced: &[String]) {
    let others = |unit: &str, relations: &[&str]| {
        let lists: Vec<_> = relations.iter().map(|name| services::property(unit, name)).collect();
        let names = lists.iter().flat_map(|list| list.split_whitespace()).map(str::to_owned);
        names.filter(|other| !replaced.contains(other)).collect::<Vec<_>>()
    };
    for unit in replaced {
        for other in others(unit, &["RequiredBy", "RequisiteOf", "BoundBy", "ConsistsOf"]) {
            all.in_the_way(
                &other,
                format!("systemd would stop it with {unit}: remove that dependency from its unit"),
            );
        }
        for other in others(unit, &["Wants", "Requires"]) {
            let is_program =
                matches!(other.rsplit('.').next(), Some("service" | "timer" | "socket"));
            if is_program
                && services::state(&other).runs()
                && others(&other, &["WantedBy", "RequiredBy"]).is_empty()
            {
                all.in_the_way(&other, format!("only {unit} starts it after a reboot: run `systemctl add-wants multi-user.target {other}`"));
            }
        }
    }
}

/// Only a running reader of the store shows its options, and an enabled one returns at the next boot.
fn sort_stopped(all: &mut TakeoverFindings) {
    for link in files_in("/etc/systemd/system/multi-user.target.wants") {
        let unit = link.file_name().unwrap_or_default().to_string_lossy();
        let is_reader = READERS.iter().chain([&VIP_MANAGER]).any(|name| unit.starts_with(name));
        if is_reader && link.exists() && services::property(&unit, "MainPID") == "0" {
            all.in_the_way(&unit, "it is enabled but does not run, and would find no leader after a reboot: start it or disable it");
        }
    }
}

/// The unit of the vip-manager that has this address.
pub fn unit_of_address(ip: VirtualIp) -> Option<String> {
    let all = process::ids_of(VIP_MANAGER)
        .into_iter()
        .filter_map(|pid| ServiceProcess::read(pid, VIP_MANAGER));
    let found = all
        .map(VipManager::of)
        .find(|manager| manager.option(&["ip"]) == Some(ip.address.to_string()));
    found.map(|manager| manager.process.unit)
}

struct VipManager {
    process: ServiceProcess,
    file: Value,
}

impl VipManager {
    fn of(process: ServiceProcess) -> Self {
        let mut manager = Self { process, file: Value::Null };
        if let Some(path) = manager.option(&["config"]) {
            manager.file =
                yaml(&content(&manager.process.directory.join(path))).unwrap_or_default();
        }
        manager
    }

    /// By its present name, or by an earlier one. Arguments override variables, and these the file.
    fn option(&self, names: &[&str]) -> Option<String> {
        names.iter().find_map(|name| {
            let words = self.process.arguments.iter().flat_map(|word| word.splitn(2, '='));
            let argument = words
                .skip_while(|word| !word.starts_with('-') || word.trim_start_matches('-') != *name)
                .nth(1);
            let variable = self
                .process
                .variables
                .get(&format!("VIP_{}", name.to_uppercase().replace('-', "_")));
            [argument.map(str::to_owned), variable.cloned(), text(&self.file, name)]
                .into_iter()
                .flatten()
                .find(|value| !value.is_empty())
        })
    }

    fn sort(&self, all: &mut TakeoverFindings, scope: &str) {
        let key = self.option(&["trigger-key", "key"]).unwrap_or_default();
        // The keeper answers the same paths.
        let uses_rest = self.option(&["dcs-type"]).as_deref() == Some("patroni");
        if uses_rest || key.ends_with("/leader") && !key.contains(&format!("/{scope}/")) {
            return all.add(&self.process.unit, TakeoverVerdict::Harmless);
        }
        let is_basic =
            self.option(&["manager-type", "hostingtype"]).is_none_or(|kind| kind == "basic");
        let is_usual = is_basic && key.ends_with("/leader") && !all.0.contains_key(VIP_MANAGER);
        match self.entries() {
            Some(entries) if is_usual => all.add(VIP_MANAGER, TakeoverVerdict::Carried(entries)),
            Some(_) | None => all.in_the_way(&self.process.unit, "its address would vanish, and virtual-ip replaces only one plain address of the leader with a netmask: give it dcs-type patroni, or move the address by a hook"),
        }
    }

    fn entries(&self) -> Option<Vec<NeededEntry>> {
        let ip: VirtualIp =
            format!("{}/{}", self.option(&["ip"])?, self.option(&["netmask", "mask"])?)
                .parse()
                .ok()?;
        let device = self.option(&["interface", "iface"])?;
        let usual =
            interfaces::addresses().and_then(|all| interfaces::device_for(&all, ip.address, None));
        let device = (usual.as_ref() != Ok(&device))
            .then_some(NeededEntry::Keeper("virtual-ip-device", device));
        Some([NeededEntry::VirtualIp(ip)].into_iter().chain(device).collect())
    }
}

/// It does not quote the line, which may have a password.
fn need_of_patroni(line: &str) -> Option<String> {
    let find = |words: &[&'static str]| words.iter().copied().find(|word| line.contains(word));
    let (word, harm) = if line.contains("patronictl") {
        ("patronictl", "would find no leader")
    } else if let Some(word) = find(&["pgrep", "pidof", "killall", "is-active"])
        && line.contains("patroni")
    {
        (word, "would find no running Patroni")
    } else if find(&["/leader", "/members", "--prefix"]).is_some() {
        (find(&["etcdctl", "consul kv", ":2379", ":8500"])?, "would find no leader and no members")
    } else {
        return None;
    };
    Some(format!("its line with `{word}` {harm}"))
}

fn files_in(place: &str) -> Vec<PathBuf> {
    fs::read_dir(place).map_or_else(
        |_| vec![place.into()],
        |entries| entries.flatten().map(|entry| entry.path()).collect(),
    )
}

/// A path with a variable in it, such as `$DIR/library.sh`, is looked for beside the caller.
fn scripts_in(text: &str, caller: &Path) -> Vec<PathBuf> {
    let paths = text.split(|c: char| c.is_whitespace() || "\"'=;&|()".contains(c)).map(Path::new);
    let script = |path: &Path| {
        let name = path.file_name().filter(|name| *name != "patroni" && *name != "patronictl")?;
        let is_shell = path.extension().is_some_and(|end| end == "sh");
        if path.is_absolute() && path.exists() {
            return (is_shell || small_file(path).starts_with("#!")).then(|| path.to_owned());
        }
        is_shell.then(|| caller.with_file_name(name))
    };
    paths.filter_map(script).collect()
}

/// Without its comments.
fn content(path: &Path) -> String {
    small_file(path)
        .split_inclusive('\n')
        .filter(|line| !line.trim_start().starts_with('#'))
        .collect()
}

fn small_file(path: &Path) -> String {
    if !fs::metadata(path)
        .is_ok_and(|meta| meta.is_file() && (1..=LONGEST_SCRIPT).contains(&meta.len()))
    {
        return String::new();
    }
    program::input::text(&fs::read(path).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_followed_through_its_scripts() {
        let dir = tempfile::tempdir().unwrap();
        let [unit, job, library] =
            ["a.service", "job.sh", "library.sh"].map(|it| dir.path().join(it));
        fs::write(&unit, format!("ExecStart={}", job.display())).unwrap();
        fs::write(&job, r#". "$(dirname "$0")/library.sh""#).unwrap();
        fs::write(&library, format!("patronictl list && {}", job.display())).unwrap();
        let mut all = TakeoverFindings::default();
        sort_jobs(&mut all, vec![unit]);
        assert_eq!(all.0.into_keys().collect::<Vec<_>>(), [library.display().to_string()]);
    }

    #[test]
    fn only_a_plain_address_of_this_cluster_is_taken_over() {
        let verdict = |arguments: &str| {
            let process = ServiceProcess {
                arguments: arguments.split(' ').map(str::to_owned).collect(),
                variables: [("VIP_MASK".to_owned(), "24".to_owned())].into(),
                ..ServiceProcess::default()
            };
            let file = yaml("{ip: 192.0.2.1, interface: lan7, trigger-key: /service/shop/leader}")
                .unwrap();
            let mut all = TakeoverFindings::default();
            VipManager { process, file }.sort(&mut all, "shop");
            all.0.pop_first().unwrap().1
        };
        let entries = vec![
            NeededEntry::VirtualIp("192.0.2.9/24".parse().unwrap()),
            NeededEntry::Keeper("virtual-ip-device", "lan7".to_owned()),
        ];
        assert_eq!(verdict("--netmask= --ip 192.0.2.9"), TakeoverVerdict::Carried(entries));
        assert_eq!(verdict("--trigger-key=/service/other/leader"), TakeoverVerdict::Harmless);
        assert!(matches!(verdict("--manager-type=hetzner"), TakeoverVerdict::InTheWay(_)));
    }
}
