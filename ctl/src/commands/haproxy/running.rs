//! Changes the servers of the HAProxy of `setup` while it runs, since a reload closes all sessions. Its file has spare
//! servers for that, and a hash of all but its servers, which the process shows.

use super::config;
use super::plan::{HaproxyPlan, HaproxyServer};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// The packages have this directory, and `SELinux` allows it.
const SOCKET: &str = "/var/lib/haproxy/pgtandem.sock";
/// The start of the names of the spare servers.
pub const SPARE: &str = "pgtandem-spare";
const SPARES: usize = 4;
const UNUSED: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 254);
const LIMIT: Duration = Duration::from_secs(5);
/// The backends with checks. The servers of the others track theirs.
const CHECKED: [&str; 3] = ["default:primary", "default:standbys", "default:stale"];
/// The bit of `srv_admin_state` for a server that is disabled.
const DISABLED: u32 = 1;

/// A line of `show servers state`.
struct RunningServer<'a> {
    backend: &'a str,
    name: &'a str,
    address: Option<IpAddr>,
    is_enabled: bool,
}

/// The file with what [`update`] needs.
pub(super) fn render(mut plan: HaproxyPlan) -> String {
    let spare = |number| {
        let mut server = HaproxyServer {
            name: format!("{SPARE}{number}").parse().ok()?,
            ..plan.servers.first()?.clone()
        };
        (server.postgres.host, server.keeper.host) = (UNUSED.to_string(), UNUSED.to_string());
        Some(server)
    };
    let spares = HaproxyPlan { servers: (1..=SPARES).filter_map(spare).collect(), ..plan.clone() };
    let hash = Sha256::digest(config::render(&spares));
    plan.servers.extend(spares.servers);
    let global = format!(
        "global\n    stats socket {SOCKET} mode 600 level admin\n    description {hash:.16x}\n"
    );
    config::render(&plan).replacen("global\n", &global, 1)
}

/// Fails if HAProxy needs a reload for this file. `hosts` has the addresses of each data host. It may be repeated.
pub fn update(file: &str, hosts: &[BTreeSet<IpAddr>]) -> io::Result<()> {
    let (info, state) = (request("show info")?, request("show servers state")?);
    let hash = file.lines().find_map(|line| line.trim().strip_prefix("description "));
    if hash.is_none_or(|hash| !info.contains(hash)) {
        return Err(io::Error::other("more than its servers has changed"));
    }
    for command in
        commands(&state, hosts).ok_or_else(|| io::Error::other("it has no spare server"))?
    {
        request(&command)?;
    }
    match commands(&request("show servers state")?, hosts) {
        Some(left) if left.is_empty() => Ok(()),
        Some(_) | None => Err(io::Error::other("it has not changed its servers")),
    }
}

/// A server is enabled after it has its address in all backends.
fn commands(state: &str, hosts: &[BTreeSet<IpAddr>]) -> Option<Vec<String>> {
    let servers: Vec<_> = state.lines().filter_map(RunningServer::parse).collect();
    let mut free: Vec<_> = servers.iter().filter(|server| server.backend == CHECKED[0]).collect();
    let (mut wanted, mut new) = (Vec::new(), Vec::new());
    for addresses in hosts {
        match free
            .iter()
            .position(|server| server.address.is_some_and(|ip| addresses.contains(&ip)))
        {
            Some(index) => {
                let server = free.remove(index);
                wanted.push((server.name, server.address?));
            }
            None => new.push(*addresses.first()?),
        }
    }
    free.retain(|server| !server.is_enabled);
    for address in new {
        wanted.push((free.pop()?.name, address));
    }
    let (mut moves, mut switches) = (Vec::new(), Vec::new());
    for RunningServer { backend, name, address, is_enabled } in &servers {
        let target =
            wanted.iter().find(|(own, _)| name.split(':').next() == Some(own)).map(|(_, ip)| *ip);
        if let Some(ip) = target
            && *address != target
        {
            moves.push(format!("set server {backend}/{name} addr {ip}"));
        }
        if !CHECKED.contains(backend) || *is_enabled == target.is_some() {
            continue;
        }
        // It would count as up before its first check. Its agent ends the drain if the node has the role.
        switches.push(format!(
            "set server {backend}/{name} state {}",
            if *is_enabled { "maint" } else { "drain" }
        ));
    }
    Some([moves, switches].concat())
}

impl<'a> RunningServer<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let [_, backend, _, name, address, _, admin, ..] = line.split(' ').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        Some(Self {
            backend,
            name,
            address: address.parse().ok(),
            is_enabled: admin.parse::<u32>().ok()? & DISABLED == 0,
        })
    }
}

fn request(command: &str) -> io::Result<String> {
    let (mut socket, mut answer) = (UnixStream::connect(SOCKET)?, String::new());
    socket.set_read_timeout(Some(LIMIT))?;
    socket.write_all(format!("{command}\n").as_bytes())?;
    socket.read_to_string(&mut answer)?;
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_host_gets_a_spare_and_the_others_are_left_alone() {
        let state = "1\n1 default-ro 1 spare:stale 127.0.0.254 0 2\n2 default:primary 1 a 10.0.0.1 2 8\n\
            2 default:primary 2 b 10.0.0.2 2 0\n2 default:primary 3 spare 127.0.0.254 0 5";
        let for_hosts = |all: &[u8]| {
            commands(
                state,
                &all.iter().map(|last| [[10, 0, 0, *last].into()].into()).collect::<Vec<_>>(),
            )
        };
        assert_eq!(for_hosts(&[2, 1]), Some(Vec::new()));
        assert_eq!(for_hosts(&[1, 2, 3, 4]), None);
        let expected = [
            "set server default-ro/spare:stale addr 10.0.0.3",
            "set server default:primary/spare addr 10.0.0.3",
            "set server default:primary/b state maint",
            "set server default:primary/spare state drain",
        ];
        assert_eq!(for_hosts(&[3, 1]).unwrap(), expected);
    }
}
