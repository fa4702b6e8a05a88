//! What the other hosts of a network know about an address: by ARP for IPv4, by neighbour discovery for IPv6.

use super::{ip, run};
use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddrV6, UdpSocket};
use std::process::Output;
use std::time::Duration;

const REMEDY: &str = "give the keeper the capability CAP_NET_RAW";

/// A Neighbor Advertisement up to its target, with the flag Override (RFC 4861, 4.4). Linux adds the checksum.
const ADVERTISEMENT: [u8; 8] = [136, 0, 0, 0, 0x20, 0, 0, 0];
/// The type and the length of its option with the hardware address.
const HARDWARE_ADDRESS: [u8; 2] = [2, 1];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// Hosts ignore an advertisement that may have passed a router.
const HOPS: u32 = 255;
/// The port of the service that discards everything.
const DISCARD: u16 = 9;

/// Checks that an announcement of such an address would be sent.
pub fn check_announcements(address: IpAddr) -> Result<(), String> {
    if address.is_ipv6() {
        return raw_socket()
            .map(drop)
            .map_err(|error| format!("cannot announce it ({error}): {REMEDY}"));
    }
    // Another program of this name has other options.
    if !String::from_utf8_lossy(&arping(&["-V"])?.stdout).contains("iputils") {
        return Err("arping is not that of iputils: install iputils-arping".to_owned());
    }
    // On the loopback interface it opens its socket, and sends nothing.
    let trial = arping(&["-qDc1", "-w1", "-I", "lo", "127.0.0.1"])?;
    if trial.status.success() {
        return Ok(());
    }
    Err(format!("arping fails ({}): {REMEDY}", String::from_utf8_lossy(&trial.stderr).trim()))
}

/// Lets the neighbours send to this host. It may take a second.
pub fn announce(address: IpAddr, device: &str) -> Result<(), String> {
    let why = match address {
        IpAddr::V4(address) => {
            let ended = arping(&["-qUc1", "-I", device, &address.to_string()])?;
            // Some versions of arping exit with 1 if they get no reply.
            let has_failed = !ended.status.success() && !ended.stderr.is_empty();
            has_failed.then(|| String::from_utf8_lossy(&ended.stderr).trim().to_owned())
        }
        IpAddr::V6(address) => {
            let link = ip(&["-o", "link", "show", "dev", device])?;
            advertise(address, &link).err().map(|error| error.to_string())
        }
    };
    why.map_or(Ok(()), |why| Err(format!("its announcement on {device} has failed: {why}")))
}

/// The hardware address of another machine that has this address. It takes a second if there is none.
pub fn other_holder(address: IpAddr, device: &str) -> Option<String> {
    let text = address.to_string();
    if address.is_ipv4() {
        let said = arping(&["-Dc1", "-w1", "-I", device, &text]).ok()?.stdout;
        return Some(
            String::from_utf8_lossy(&said).split_once('[')?.1.split_once(']')?.0.to_owned(),
        );
    }
    // The kernel asks the neighbours before it sends. An old entry may name a former holder.
    ip(&["neighbour", "flush", "to", &text, "dev", device]).ok()?;
    UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).ok()?.send_to(&[], (address, DISCARD)).ok()?;
    (0..10).find_map(|_| {
        std::thread::sleep(Duration::from_millis(100));
        let entry = ip(&["neighbour", "show", "to", &text, "dev", device]).ok()?;
        word_after(&entry, "lladdr").map(str::to_owned)
    })
}

/// `link` is the line of `ip link` for the interface.
fn advertise(address: Ipv6Addr, link: &str) -> io::Result<()> {
    let index = link.split(':').next().and_then(|index| index.parse().ok());
    let bytes = |text: &str| -> Option<Vec<u8>> {
        text.split(':').map(|byte| u8::from_str_radix(byte, 16).ok()).collect()
    };
    let (index, hardware) = index
        .zip(word_after(link, "link/ether").and_then(bytes))
        .ok_or_else(|| io::Error::other("it is no Ethernet interface"))?;
    let packet = [&ADVERTISEMENT[..], &address.octets(), &HARDWARE_ADDRESS, &hardware].concat();
    let socket = raw_socket()?;
    socket.set_multicast_hops_v6(HOPS)?;
    socket.set_multicast_loop_v6(false)?;
    socket.bind(&SocketAddrV6::new(address, 0, 0, 0).into())?;
    socket.send_to(&packet, &SocketAddrV6::new(ALL_NODES, 0, 0, index).into()).map(drop)
}

fn raw_socket() -> io::Result<Socket> {
    Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))
}

fn word_after<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.split_whitespace().skip_while(|word| *word != key).nth(1)
}

fn arping(arguments: &[&str]) -> Result<Output, String> {
    run("arping", "iputils-arping", arguments)
}
