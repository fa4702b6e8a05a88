//! Two name servers at the switch. They know IPv4 addresses, and nothing else.

use super::{TestNetwork, address};
use anyhow::Result;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use tokio::net::UdpSocket;
use tokio::sync::watch;

type NameTable = BTreeMap<String, Ipv4Addr>;

/// The names of a network. The servers end with its runtime.
#[derive(Clone, Debug)]
pub struct NameServers(watch::Sender<NameTable>);

impl NameServers {
    /// In the order of [`Self::resolv_conf`].
    pub const ADDRESSES: [Ipv4Addr; 2] = [address(252), address(253)];

    /// Starts them; to be called within [`TestNetwork::block_on`].
    pub async fn start(network: &TestNetwork) -> Result<Self> {
        let names = watch::Sender::default();
        for server in Self::ADDRESSES {
            network.space.run(&["ip", "addr", "add", &format!("{server}/24"), "dev", "br0"])?;
            tokio::spawn(serve(UdpSocket::bind((server, 53)).await?, names.subscribe()));
        }
        Ok(Self(names))
    }

    /// The file of a host that uses them, with the default timeouts.
    pub fn resolv_conf() -> String {
        Self::ADDRESSES.map(|server| format!("nameserver {server}\n")).concat()
    }

    /// Adds or moves a name.
    pub fn set(&self, name: &str, address: Ipv4Addr) {
        self.0.send_modify(|names| names.extend([(name.to_owned(), address)]));
    }

    /// The address of a name.
    pub fn get(&self, name: &str) -> Option<Ipv4Addr> {
        self.0.borrow().get(name).copied()
    }
}

async fn serve(socket: UdpSocket, names: watch::Receiver<NameTable>) {
    let mut query = [0; 512];
    while let Ok((_, sender)) = socket.recv_from(&mut query).await {
        let Some(answer) = answer(&query, &names.borrow()) else { continue };
        drop(socket.send_to(&answer, sender).await);
    }
}

/// RFC 1035, section 4.1.
fn answer(query: &[u8], names: &NameTable) -> Option<Vec<u8>> {
    const HEADER: usize = 12;
    const NO_SUCH_NAME: u8 = 3;
    let (mut labels, mut at) = (Vec::new(), HEADER);
    while let length @ 1.. = usize::from(*query.get(at)?) {
        labels.push(std::str::from_utf8(query.get(at + 1..=at + length)?).ok()?);
        at += length + 1;
    }
    let known = names.get(&labels.join("."));
    let code = if known.is_some() { 0 } else { NO_SUCH_NAME };
    let address = if query.get(at + 1..at + 3)? == [0, 1] { known } else { None };
    let header = [0x85, 0x80 | code, 0, 1, 0, u8::from(address.is_some()), 0, 0, 0, 0];
    let mut answer = [query.get(..2)?, &header, query.get(HEADER..at + 5)?].concat();
    if let Some(address) = address {
        // The name of the question, type A, class IN, a lifetime of 60 s, and four bytes.
        answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4]);
        answer.extend(address.octets());
    }
    Some(answer)
}
