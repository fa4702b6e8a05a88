//! Faults of packets between two hosts.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::Ipv4Addr;

/// A fault of the packets from one host to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// Packets are dropped.
    Drop,
    /// Packets are rejected, so the sender gets an error.
    Reject,
    /// This percentage of packets is lost.
    Lose(u8),
    /// Packets beyond so many kilobytes a second are dropped.
    Throttle(u32),
}

/// The faults of a network, by sender and receiver. They stay while a host is off.
#[derive(Debug, Default)]
pub struct LinkFilters(BTreeMap<(Ipv4Addr, Ipv4Addr), LinkFault>);

impl LinkFilters {
    /// Sets or removes a fault.
    pub fn set(&mut self, from: Ipv4Addr, to: Ipv4Addr, fault: Option<LinkFault>) {
        match fault {
            Some(fault) => drop(self.0.insert((from, to), fault)),
            None => drop(self.0.remove(&(from, to))),
        }
    }

    /// The receiver's complete nftables rules, for one transaction.
    pub fn rules(&self, to: Ipv4Addr) -> String {
        let mut rules = "flush ruleset\ntable inet tests {\n chain faults {\n".to_owned();
        rules += "  type filter hook input priority 0;\n";
        for ((from, _), fault) in self.0.iter().filter(|((_, receiver), _)| *receiver == to) {
            let verdict = match fault {
                LinkFault::Drop => "drop".to_owned(),
                LinkFault::Reject => "meta l4proto tcp reject with tcp reset".to_owned(),
                LinkFault::Lose(percent) => format!("numgen random mod 100 < {percent} drop"),
                LinkFault::Throttle(rate) => format!("limit rate over {rate} kbytes/second drop"),
            };
            // Writing to a string does not fail.
            let _ = writeln!(rules, "  ip saddr {from} {verdict}");
        }
        rules + " }\n}\n"
    }
}

/// Packets that the switch drops: those with all of the given properties.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PacketMatch {
    /// The sender.
    pub from: Option<Ipv4Addr>,
    /// The receiver.
    pub to: Option<Ipv4Addr>,
    /// The receiver's port, of TCP or UDP.
    pub port: Option<u16>,
    /// In bytes, with the IP header.
    pub longer_than: Option<u16>,
    /// Only so many of a hundred, at random.
    pub percent: Option<u8>,
}

impl PacketMatch {
    /// The complete nftables rules of the switch, for one transaction.
    pub(super) fn rules(all: &[Self]) -> String {
        let drops: String = all.iter().map(Self::rule).collect();
        let chains = ["prerouting", "output"].map(|hook| {
            format!("chain {hook} {{\ntype filter hook {hook} priority 0\n{drops}}}\n")
        });
        format!("flush ruleset\ntable bridge tests {{\n{}}}\n", chains.concat())
    }

    fn rule(&self) -> String {
        let conditions = [
            self.from.map(|from| format!("ip saddr {from} ")),
            self.to.map(|to| format!("ip daddr {to} ")),
            self.port.map(|port| format!("ip protocol {{ tcp, udp }} th dport {port} ")),
            self.longer_than.map(|bytes| format!("ip length > {bytes} ")),
            self.percent.map(|percent| format!("numgen random mod 100 < {percent} ")),
        ];
        format!("ether type ip {}drop\n", conditions.into_iter().flatten().collect::<String>())
    }
}
