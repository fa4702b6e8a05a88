//! Simulated hosts on one machine. Each has its own network, process table and mounts, and a link to one switch,
//! where the test and its clients are. Hosts can be cut off, frozen, and powered off.
//!
//! Nothing is visible outside, and everything ends with the test's process, however that ends. A helper process that
//! reads from the test keeps a host alive; the hosts keep the network alive.

pub mod filter;
pub mod host;
mod names;
pub mod proxy;
mod space;
mod wire;

pub use filter::{LinkFault, PacketMatch};
pub use host::NetworkHost;
pub use names::NameServers;
pub use proxy::{FaultyProxy, ProxyFlow};
pub use wire::{SlowWire, WireQuality};

use crate::harness::marks;
use anyhow::{Context as _, Result};
use filter::LinkFilters;
use space::HostSpace;
use std::io::{Seek as _, Write as _};
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// These addresses are not visible outside: every network has the same ones.
const fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, number)
}

/// The address of the switch, which the test and its clients use.
const SWITCH: u8 = 254;

/// An address that no host has as its own.
pub const VIRTUAL_IP: Ipv4Addr = address(100);

/// A switch with its hosts.
#[derive(Debug)]
pub struct TestNetwork {
    space: Arc<HostSpace>,
    filters: Arc<Mutex<LinkFilters>>,
    next: AtomicU8,
}

impl TestNetwork {
    /// A switch without hosts.
    pub fn new() -> Result<Self> {
        let space = HostSpace::new().context("cannot make a network: this needs root")?;
        space.run(&["ip", "link", "set", "lo", "up"])?;
        // Otherwise it has the Ethernet address of one of its ports, and loses it with that host.
        space.run(&[
            "ip",
            "link",
            "add",
            "br0",
            "address",
            "02:00:00:00:00:01",
            "type",
            "bridge",
        ])?;
        space.run(&["ip", "addr", "add", &format!("{}/24", address(SWITCH)), "dev", "br0"])?;
        space.run(&["ip", "link", "set", "br0", "up"])?;
        let filters = Arc::new(Mutex::new(LinkFilters::default()));
        Ok(Self { space: Arc::new(space), filters, next: AtomicU8::new(1) })
    }

    /// Adds a host that is powered on.
    pub fn host(&self, name: &str) -> Result<Arc<NetworkHost>> {
        let number = self.next.fetch_add(1, Ordering::SeqCst);
        let (switch, filters) = (Arc::clone(&self.space), Arc::clone(&self.filters));
        let host = NetworkHost::new(name, number, address(number), switch, filters);
        host.power_on()?;
        Ok(Arc::new(host))
    }

    /// Sets a fault for packets from `from` to `to`.
    pub fn break_link(&self, from: &NetworkHost, to: &NetworkHost, fault: LinkFault) -> Result<()> {
        self.filters().set(from.address(), to.address(), Some(fault));
        marks::fault(|| to.filter())
    }

    /// Drops all packets between two hosts.
    pub fn cut(&self, a: &NetworkHost, b: &NetworkHost) -> Result<()> {
        self.break_link(a, b, LinkFault::Drop)?;
        self.break_link(b, a, LinkFault::Drop)
    }

    /// Ends the fault between two hosts.
    pub fn heal(&self, a: &NetworkHost, b: &NetworkHost) -> Result<()> {
        self.filters().set(a.address(), b.address(), None);
        self.filters().set(b.address(), a.address(), None);
        marks::fault(|| a.filter().and_then(|()| b.filter()))
    }

    /// Drops these packets at the switch, in place of the former ones.
    pub fn drop_packets(&self, packets: &[PacketMatch]) -> Result<()> {
        let mut file = tempfile::tempfile()?;
        file.write_all(PacketMatch::rules(packets).as_bytes())?;
        file.rewind()?;
        marks::fault(|| self.space.run_with(&["nft", "-f", "-"], Some(file)))
    }

    /// Runs a future in the network of the test's clients: its connections go through the switch.
    pub fn block_on<T>(&self, future: impl Future<Output = Result<T>>) -> Result<T> {
        let space = Arc::clone(&self.space);
        space.enter()?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .on_thread_start(move || {
                if let Err(error) = space.enter() {
                    eprintln!("a thread cannot enter the network: {error:#}");
                    std::process::abort();
                }
            })
            .build()?;
        runtime.block_on(future)
    }

    fn filters(&self) -> std::sync::MutexGuard<'_, LinkFilters> {
        self.filters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
