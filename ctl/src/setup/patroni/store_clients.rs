//! Watches who connects to Patroni's store: programs of this host, and other hosts if the store runs here. A program that
//! polls is connected only for a moment, so one look is not enough.

use super::config::plain;
use super::findings::TakeoverFindings;
use super::neighbours::{VIP_MANAGER, sort_reader};
use crate::setup::cluster_file::ClusterOptions;
use procfs::net::{TcpNetEntry, TcpState};
use procfs::process::{FDTarget, Process};
use serde_json::Value;
use shared::host::HostAndPort;
use std::collections::BTreeSet;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const STORES: [(&str, u16); 4] =
    [("etcd", 2379), ("etcd3", 2379), ("consul", 8500), ("zookeeper", 2181)];
/// The programs that end with Patroni or belong to its store.
const KNOWN: [&str; 5] = ["patroni", "patronictl", "etcd", "consul", VIP_MANAGER];
/// The other checks of the host run meanwhile, and take about as long.
const WATCH: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(10);

pub struct StoreWatch(JoinHandle<StoreClients>);

#[derive(Default)]
struct StoreClients {
    programs: BTreeSet<String>,
    hosts: BTreeSet<IpAddr>,
    sockets: BTreeSet<u64>,
}

impl StoreWatch {
    pub fn begin(config: &Value, options: &ClusterOptions) -> Self {
        let ports = ports(config);
        let hosts: Vec<_> = options.all_hosts().into_iter().map(str::to_owned).collect();
        Self(thread::spawn(move || {
            let mut clients = StoreClients::watch(&ports, WATCH);
            let own = hosts.iter().flat_map(|host| (host.as_str(), 0).to_socket_addrs()).flatten();
            for address in own {
                clients.hosts.remove(&address.ip());
            }
            clients
        }))
    }

    pub fn end(self, all: &mut TakeoverFindings) {
        let clients = self.0.join().unwrap_or_default();
        for name in clients.programs.into_iter().chain(clients.hosts.iter().map(IpAddr::to_string))
        {
            sort_reader(all, &name);
        }
    }
}

impl StoreClients {
    fn watch(ports: &BTreeSet<u16>, time: Duration) -> Self {
        let (mut clients, began) = (Self::default(), Instant::now());
        while !ports.is_empty() && began.elapsed() < time {
            let tables = [procfs::net::tcp(), procfs::net::tcp6()];
            tables.iter().flatten().flatten().for_each(|socket| clients.add(socket, ports));
            thread::sleep(PAUSE);
        }
        clients
    }

    /// The kernel lists a closed connection for another minute, but without its program.
    fn add(&mut self, socket: &TcpNetEntry, ports: &BTreeSet<u16>) {
        let peer = socket.remote_address.ip().to_canonical();
        if socket.state == TcpState::Listen {
            return;
        }
        if ports.contains(&socket.local_address.port()) {
            self.hosts.extend((!program::interfaces::is_own(peer)).then_some(peer));
        } else if ports.contains(&socket.remote_address.port())
            && socket.inode != 0
            && self.sockets.insert(socket.inode)
        {
            self.programs.extend(program_with(socket.inode));
        }
    }
}

/// The ports in Patroni's configuration, and the usual ones.
fn ports(config: &Value) -> BTreeSet<u16> {
    let mut all = BTreeSet::new();
    for (store, usual) in STORES.iter().filter_map(|(key, port)| Some((config.get(key)?, *port))) {
        let places =
            ["host", "hosts", "url"].map(|key| store.get(key).map_or_default(plain)).join(",");
        let port = |place: &str| {
            HostAndPort::split(place.rsplit("//").next()?.trim_end_matches('/'))?.port
        };
        // A list is in JSON.
        all.extend(places.split([',', '"', ' ']).filter_map(port).chain([usual]));
    }
    all
}

/// The name of the process that has a socket, unless it is known. The newest come first, since they may end soon.
fn program_with(inode: u64) -> Option<String> {
    let all: Vec<_> = postgres::process::all().collect();
    all.into_iter().rev().find_map(|pid| {
        let process = Process::new(pid).ok()?;
        let name = process.stat().ok().map(|stat| stat.comm).filter(|name| name != "postgres")?;
        let is_known = KNOWN.iter().any(|known| name == *known || super::process::runs(pid, known));
        let mut files = process.fd().ok().filter(|_| !is_known)?.flatten();
        files
            .any(|file| matches!(file.target, FDTarget::Socket(own) if own == inode))
            .then_some(name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_program_that_polls_is_seen() {
        let store = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = store.local_addr().unwrap().port();
        let config = serde_json::json!({ "etcd3": { "hosts": [format!("127.0.0.1:{port}"), "[fd00:0:1::5]:2379"] } });
        assert_eq!(ports(&config), [port, 2379].into());
        let script = format!(
            "for i in {{1..50}}; do sleep 0.2 3<>/dev/tcp/127.0.0.1/{port}; sleep 0.3; done"
        );
        let mut poller = std::process::Command::new("bash").args(["-c", &script]).spawn().unwrap();
        let clients = StoreClients::watch(&[port].into(), Duration::from_secs(3));
        poller.kill().unwrap();
        poller.wait().unwrap();
        assert!(clients.programs.contains("sleep") || clients.programs.contains("bash"));
        assert!(clients.hosts.is_empty());
    }
}
