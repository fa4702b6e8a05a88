//! Changes the servers of the HAProxy of `setup` while it runs, since a reload closes all sessions. Its file has spare
//! servers for that, and a hash of all but its servers, which the process shows.
//!
//! What must hold: a server without a host has an address that refuses connections. Disabling it is not enough, since an
//! agent check can enable it.

use super::config;
use super::plan::{HaproxyPlan, HaproxyServer, HostPort};
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// The packages have this directory, and `SELinux` allows it.
const SOCKET: &str = "/var/lib/haproxy/pgtandem.sock";
/// The start of the names of the spare servers.
pub const SPARE: &str = "pgtandem-spare";
/// Few, since each is checked as often as a node.
const SPARES: usize = 2;
const UNUSED: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);
const LIMIT: Duration = Duration::from_secs(5);
/// A backend that has each server once.
const LISTING: &str = "default:primary";

/// A line of `show servers state`.
struct RunningServer<'a> {
    backend: &'a str,
    name: &'a str,
    /// `None` for a name that was not resolved.
    address: Option<SocketAddr>,
}

/// The file with what [`update`] needs.
pub(super) fn render(mut plan: HaproxyPlan) -> String {
    let unused = HostPort { host: UNUSED.ip().to_string(), port: UNUSED.port() };
    let spare = |number| {
        let name = format!("{SPARE}{number}").parse().ok()?;
        Some(HaproxyServer { name, postgres: unused.clone(), keeper: unused.clone() })
    };
    let spares = HaproxyPlan { servers: (1..=SPARES).filter_map(spare).collect(), ..plan.clone() };
    let hash = hex::encode(Sha256::digest(config::render(&spares)));
    plan.servers.extend(spares.servers);
    let global = format!(
        "global\n    stats socket {SOCKET} mode 600 level admin\n    description {hash:.16}\n"
    );
    config::render(&plan).replacen("global\n", &global, 1)
}

/// Fails if HAProxy needs a reload for this file. It may be repeated. `hosts` has the addresses of each data host, and
/// `ports` those of PostgreSQL and of the keeper.
pub fn update(file: &str, hosts: &[BTreeSet<IpAddr>], ports: (u16, u16)) -> io::Result<()> {
    let info = request("show info")?;
    let hash = file.lines().find_map(|line| line.trim().strip_prefix("description "));
    if hash.is_none_or(|hash| !info.contains(hash)) {
        return Err(io::Error::other("more than its servers has changed"));
    }
    let missing = || {
        commands(&request("show servers state")?, hosts, ports)
            .ok_or_else(|| io::Error::other("it has no spare server, or a host has no address"))
    };
    for command in missing()? {
        request(&command)?;
    }
    if missing()?.is_empty() {
        Ok(())
    } else {
        Err(io::Error::other("it has not changed its servers"))
    }
}

/// In the order of the file, so that a server has its address before its check succeeds.
fn commands(
    state: &str,
    hosts: &[BTreeSet<IpAddr>],
    (postgres, keeper): (u16, u16),
) -> Option<Vec<String>> {
    let servers: Vec<_> = state.lines().filter_map(RunningServer::parse).collect();
    let listed = servers.iter().filter(|server| server.backend == LISTING);
    let (mut free, used): (Vec<_>, Vec<_>) = listed
        .filter_map(|server| Some((server.name, server.address?)))
        .partition(|(_, address)| *address == UNUSED);
    let mut wanted = BTreeMap::new();
    for addresses in hosts {
        match used.iter().find(|(_, address)| addresses.contains(&address.ip())) {
            Some((name, address)) => wanted.insert(*name, address.ip()),
            None => wanted.insert(free.pop()?.0, *addresses.first()?),
        };
    }
    let command = |RunningServer { backend, name, address }: &RunningServer<'_>| {
        let port = if backend.contains(':') { keeper } else { postgres };
        let target = wanted.get(name.split(':').next()?).map_or(UNUSED, |ip| (*ip, port).into());
        (*address != Some(target)).then(|| {
            format!("set server {backend}/{name} addr {} port {}", target.ip(), target.port())
        })
    };
    Some(servers.iter().filter_map(command).collect())
}

impl<'a> RunningServer<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let fields: Vec<_> = line.split(' ').collect();
        let [_, backend, _, name, ip, ..] = fields[..] else { return None };
        let port = fields.get(18)?.parse().ok()?;
        Some(Self { backend, name, address: ip.parse().ok().map(|ip| SocketAddr::new(ip, port)) })
    }
}

fn request(command: &str) -> io::Result<String> {
    let mut socket = UnixStream::connect(SOCKET)?;
    socket.set_read_timeout(Some(LIMIT))?;
    socket.write_all(format!("{command}\n").as_bytes())?;
    let mut answer = String::new();
    socket.read_to_string(&mut answer)?;
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_host_gets_a_spare_and_the_others_are_left_alone() {
        let state = [
            ("default-ro 1 spare:stale 127.0.0.1", 1),
            ("default-ro 2 :wait 127.0.0.1", 1),
            ("default:primary 1 a 10.0.0.1", 8008),
            ("default:primary 2 b 10.0.0.2", 8008),
            ("default:primary 3 spare 127.0.0.1", 1),
        ];
        let state = state
            .map(|(server, port)| format!("2 {server} 2 0 1 1 9 1 0 2 0 0 0 0 - {port} -\n"))
            .concat();
        let for_hosts = |all: &[u8]| {
            let hosts: Vec<_> = all.iter().map(|last| [[10, 0, 0, *last].into()].into()).collect();
            commands(&state, &hosts, (5432, 8008))
        };
        assert_eq!(for_hosts(&[2, 1]), Some(Vec::new()));
        assert_eq!(for_hosts(&[1, 2, 3, 4]), None);
        let expected = [
            "set server default-ro/spare:stale addr 10.0.0.3 port 5432",
            "set server default:primary/b addr 127.0.0.1 port 1",
            "set server default:primary/spare addr 10.0.0.3 port 8008",
        ];
        assert_eq!(for_hosts(&[3, 1]).unwrap(), expected);
    }
}
