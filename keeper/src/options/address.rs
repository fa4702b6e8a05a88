//! The address and port of the node's PostgreSQL, as stored by the monitor. If PostgreSQL runs with another port or
//! other listen addresses, it has to be restarted. The keeper continues to report during the restart, so that the
//! monitor does not treat it as a failure.
//!
//! Debian assigns a loopback address to the host's own name in `/etc/hosts`. PostgreSQL would then listen only there,
//! and other hosts could not connect. In this case it listens on all addresses.

use super::config::KeeperConfig;
use super::reach::ReachOptions;
use crate::disk::disk;
use crate::options;
use crate::state::{self, AnnouncedNode, KeeperState};
use postgres::config::ManagedConfig;
use postgres::datadir::DataDir;
use postgres::instance::ServerInstance;
use postgres::layout;
use program::names;
use shared::goal::GroupMember;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

/// The value of `listen_addresses` for all addresses.
const ALL: &str = "*";

/// The port that was last announced, or else the port of a cluster that is about to be adopted.
pub(crate) fn present_port(pgdata: &Path, state_dir: &Path) -> Option<u16> {
    let announced = state::load(state_dir).ok().and_then(|state| state.announced);
    announced.map(|announced| announced.port).or_else(|| layout::port(&DataDir::new(pgdata)))
}

/// The value of `listen_addresses` if the cluster's own configuration listens on all addresses: clients may use any
/// address of the host. A virtual IP needs that too, since PostgreSQL starts without it.
pub(crate) fn everywhere(pgdata: &Path, reach: &ReachOptions) -> Option<String> {
    if reach.virtual_ip.is_some() {
        return Some(ALL.to_owned());
    }
    let own = layout::setting(&DataDir::new(pgdata), "listen_addresses")?;
    own.split(',').any(|address| ["*", "0.0.0.0"].contains(&address.trim())).then(|| ALL.to_owned())
}

impl KeeperConfig {
    /// The node's address and port for the join request.
    pub(crate) fn announcement(&self) -> AnnouncedNode {
        AnnouncedNode {
            name: self.name.clone(),
            host: self.host.clone(),
            port: self.port,
            zone: self.zone.clone(),
        }
    }
}

/// This node in the last member list from the monitor.
pub(crate) fn known(state: &KeeperState) -> Option<&GroupMember> {
    let persisted = state.persisted.as_ref()?;
    persisted.assignment.member(persisted.own?)
}

/// Sets where the next start listens. Addresses from the keeper's options are kept; default addresses follow the host
/// name.
pub(crate) fn take(instance: &mut ServerInstance, config: &KeeperConfig, own: &GroupMember) {
    instance.port = own.port;
    if config.listen_addresses == options::listen(&config.host) {
        instance.listen_addresses = listen(&own.host);
        if names::is_name(&own.host) && instance.listen_addresses != ALL {
            let present = disk(|| in_use(&instance.data_dir));
            instance.listen_addresses =
                listen_by_name(&own.host, &own_addresses(&own.host), present);
        }
    }
}

/// The value in the managed file, unless the server was shut down. Blocks on the disk.
fn in_use(dir: &DataDir) -> Option<String> {
    if !dir.join("postmaster.pid").exists() {
        return None;
    }
    let managed = ManagedConfig::read(dir).ok()??;
    let (_, value) = managed.settings().find(|(name, _)| *name == "listen_addresses")?;
    Some(value.to_owned())
}

/// The addresses of the name that this host has. A wrong entry in the DNS must not move a server that works.
fn own_addresses(host: &str) -> Vec<String> {
    let own = names::known(host).into_iter().filter(|it| program::interfaces::is_own(*it));
    own.map(|address| address.to_string()).collect()
}

/// With addresses in place of the name, PostgreSQL starts without a resolver. The `present` value stays until the name
/// has none of its addresses.
fn listen_by_name(host: &str, own: &[String], present: Option<String>) -> String {
    match present {
        Some(present) if own.is_empty() || covers(&present, host, own) => present,
        None if own.is_empty() => options::listen(host),
        Some(_) | None => options::listen(&own.join(",")),
    }
}

fn covers(addresses: &str, host: &str, own: &[String]) -> bool {
    let is_of_host = |address| address == host || own.iter().any(|own| own == address);
    addresses == ALL || addresses.split(',').any(is_of_host)
}

/// The default of `listen_addresses`: the host's address, unless other hosts cannot reach it.
fn listen(host: &str) -> String {
    if names::is_name(host)
        && is_loopback_by(&fs::read_to_string("/etc/hosts").unwrap_or_default(), host)
    {
        return ALL.to_owned();
    }
    options::listen(host)
}

/// Whether these lines of `/etc/hosts` assign only loopback addresses to the name.
fn is_loopback_by(hosts: &str, name: &str) -> bool {
    let addresses = hosts.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let address = words.next()?.parse::<IpAddr>().ok()?;
        words.any(|word| word.eq_ignore_ascii_case(name)).then_some(address)
    });
    let mut addresses = addresses.peekable();
    addresses.peek().is_some() && addresses.all(|address| address.is_loopback())
}

/// Whether a server with these listen addresses was started for this host.
pub fn listens_for(addresses: &str, host: &str) -> bool {
    covers(addresses, host, &own_addresses(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_may_resolve_to_a_loopback_address() {
        let debian = "127.0.0.1\tlocalhost\n127.0.1.1\tnode1.example.org node1 # by the installer\n\
                      ::1 localhost ip6-localhost\n10.0.0.12 node2\n";
        assert!(is_loopback_by(debian, "node1") && is_loopback_by(debian, "NODE1.example.org"));
        assert!(!is_loopback_by(debian, "node2") && !is_loopback_by(debian, "node3"));
        let mended = format!("{debian}10.0.0.11 node1\n");
        assert!(!is_loopback_by(&mended, "node1"));
        assert_eq!(listen("10.0.0.11"), "10.0.0.11,localhost");
    }

    #[test]
    fn a_server_follows_its_name() {
        let (old, new) = ("10.0.0.1,localhost", "10.0.0.2,localhost");
        for (own, present, expected) in [
            (&[][..], None, "db,localhost"),
            (&[], Some(old), old),
            (&["10.0.0.2"], None, new),
            (&["10.0.0.2"], Some(old), new),
            (&["10.0.0.2", "10.0.0.1"], Some(old), old),
            (&["10.0.0.2"], Some("db,localhost"), "db,localhost"),
        ] {
            let own: Vec<_> = own.iter().map(ToString::to_string).collect();
            assert_eq!(listen_by_name("db", &own, present.map(ToOwned::to_owned)), expected);
        }
    }

    #[test]
    fn a_cluster_keeps_its_port() {
        let dir = tempfile::tempdir().unwrap();
        let (pgdata, state) = (dir.path().join("data"), dir.path().join("state"));
        assert_eq!(
            (present_port(&pgdata, &state), everywhere(&pgdata, &ReachOptions::default())),
            (None, None)
        );
        fs::create_dir(&pgdata).unwrap();
        fs::write(pgdata.join("postgresql.conf"), "port = 5433\nlisten_addresses = '*'\n").unwrap();
        assert_eq!(present_port(&pgdata, &state), Some(5433));
        assert_eq!(everywhere(&pgdata, &ReachOptions::default()).as_deref(), Some("*"));
    }

    #[test]
    fn a_server_is_restarted_for_another_host_only() {
        assert!(listens_for("node1,localhost", "node1") && listens_for("*", "node2"));
        assert!(!listens_for("node1,localhost", "node2"));
    }
}
