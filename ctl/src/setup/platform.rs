//! What Red Hat's systems enable by default, and what would keep a cluster from working: `SELinux` and firewalld. Both belong
//! to the operator, so this only names the commands.

use super::cluster_file::{ClusterOptions, MONITOR_PORT};
use super::{refused, services};
use crate::failure::CommandFailure;
use std::path::Path;
use std::process::Command;

pub const SELINUX: &str = "/sys/fs/selinux";

/// Without this boolean, the policy lets HAProxy use neither its own ports nor those of PostgreSQL and the keepers.
pub fn check_haproxy(selinux: &Path) -> Result<(), CommandFailure> {
    const BOOLEAN: &str = "haproxy_connect_any";
    let begins_with = |file: &str, value: char| {
        std::fs::read_to_string(selinux.join(file)).is_ok_and(|text| text.starts_with(value))
    };
    if !begins_with("enforce", '1') || !begins_with(&format!("booleans/{BOOLEAN}"), '0') {
        return Ok(());
    }
    let message = format!(
        "nothing was changed, since SELinux would keep HAProxy from listening and connecting: run `setsebool -P {BOOLEAN} 1`"
    );
    Err(refused("selinux", message))
}

/// Only advice, since a service, a rich rule or another zone may admit the traffic too.
pub fn firewall_advice(options: &ClusterOptions, host: &str) -> Option<String> {
    if !services::state("firewalld").runs() {
        return None;
    }
    advice_for(ports_of(options, host), |port| {
        let mut query = Command::new("firewall-cmd");
        query.arg(format!("--query-port={port}/tcp")).output().is_ok_and(|it| it.status.success())
    })
}

fn ports_of(options: &ClusterOptions, host: &str) -> Vec<u16> {
    let mut ports = Vec::from_iter(options.monitor_hosts().contains(&host).then_some(MONITOR_PORT));
    if options.node_on(host).is_some() {
        ports.extend(<[u16; 2]>::from(options.ports()));
        ports.extend(options.balancer.iter().flat_map(|it| [it.port, it.port.wrapping_add(1)]));
    }
    ports
}

fn advice_for(mut ports: Vec<u16>, is_open: impl Fn(u16) -> bool) -> Option<String> {
    ports.retain(|port| !is_open(*port));
    let options: Vec<_> = ports.iter().map(|port| format!("--add-port={port}/tcp")).collect();
    (!options.is_empty()).then(|| {
        format!(
            "firewalld may block this host: unless other rules admit the cluster and its clients, run `firewall-cmd --permanent {} && firewall-cmd --reload`",
            options.join(" ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::values::listed_host;
    use std::fs;

    #[test]
    fn only_an_enforced_policy_without_the_boolean_is_in_the_way() {
        let dir = tempfile::tempdir().unwrap();
        assert!(check_haproxy(dir.path()).is_ok());
        fs::create_dir(dir.path().join("booleans")).unwrap();
        for (enforce, boolean, passes) in
            [("1", "0 0", false), ("0", "0 0", true), ("1", "1 1", true)]
        {
            fs::write(dir.path().join("enforce"), enforce).unwrap();
            fs::write(dir.path().join("booleans/haproxy_connect_any"), boolean).unwrap();
            assert_eq!(check_haproxy(dir.path()).is_ok(), passes);
        }
    }

    #[test]
    fn the_advice_names_the_closed_ports_of_this_host() {
        let hosts = vec![listed_host("a").unwrap()];
        let balancer = Some("db:5000".parse().unwrap());
        let ports = ports_of(&ClusterOptions { hosts, balancer, ..ClusterOptions::default() }, "a");
        assert_eq!(ports, [7432, 5432, 8008, 5000, 5001]);
        let advice = advice_for(ports.clone(), |port| port < 7000).unwrap();
        assert!(advice.contains("--permanent --add-port=7432/tcp --add-port=8008/tcp &&"));
        assert_eq!(advice_for(ports, |_| true), None);
    }
}
