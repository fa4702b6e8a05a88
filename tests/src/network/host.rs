//! One host.

use super::filter::LinkFilters;
use super::space::HostSpace;
use crate::harness::marks::fault;
use crate::harness::process::{TestDaemon, signal};
use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use std::fs;
use std::io::{Seek as _, Write as _};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A host. Its disks are directories of the test, and keep their content while it is off.
#[derive(Debug)]
pub struct NetworkHost {
    name: String,
    address: Ipv4Addr,
    /// The name of the switch's interface for it.
    port: String,
    switch: Arc<HostSpace>,
    filters: Arc<Mutex<LinkFilters>>,
    /// The namespaces, while it is on.
    space: Mutex<Option<HostSpace>>,
}

impl NetworkHost {
    /// A host that is off.
    pub(super) fn new(
        name: &str,
        number: u8,
        address: Ipv4Addr,
        switch: Arc<HostSpace>,
        filters: Arc<Mutex<LinkFilters>>,
    ) -> Self {
        let port = format!("port{number}");
        Self { name: name.to_owned(), address, port, switch, filters, space: Mutex::new(None) }
    }

    /// Its address.
    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    /// The Ethernet address of its network card, locally administered.
    fn card(&self) -> String {
        let [a, b, c, d] = self.address.octets();
        format!("02:00:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
    }

    /// Powers it on, without starting anything.
    pub fn power_on(&self) -> Result<()> {
        let mut space = self.space();
        ensure!(space.is_none(), "{} is on already", self.name);
        let new = HostSpace::new()?;
        let (holder, port) = (new.holder().to_string(), self.port.as_str());
        // The network card keeps its address, since other hosts cache it for a minute.
        let card = self.card();
        let cable = ["type", "veth", "peer", "name", "eth0", "address", &card, "netns", &holder];
        self.switch.run(&[&["ip", "link", "add", port][..], &cable].concat())?;
        self.switch.run(&["ip", "link", "set", port, "master", "br0", "up"])?;
        new.run(&["ip", "link", "set", "lo", "up"])?;
        new.run(&["ip", "addr", "add", &format!("{}/24", self.address), "dev", "eth0"])?;
        new.run(&["ip", "link", "set", "eth0", "up"])?;
        *space = Some(new);
        drop(space);
        self.filter()
    }

    /// Adds `eth1`, with a cable of its own and no address.
    pub fn add_second_card(&self) -> Result<()> {
        let guard = self.space();
        let space = guard.as_ref().with_context(|| format!("{} is off", self.name))?;
        let holder = space.holder().to_string();
        let port = format!("{}b", self.port);
        self.switch.run(&[
            "ip", "link", "add", &port, "type", "veth", "peer", "name", "eth1", "netns", &holder,
        ])?;
        // Otherwise each card answers for the addresses of both.
        space.run(&[
            "sysctl",
            "-qw",
            "net.ipv4.conf.all.arp_ignore=1",
            "net.ipv4.conf.all.rp_filter=2",
        ])?;
        space.run(&["ip", "link", "set", "eth1", "up"])?;
        self.switch.run(&["ip", "link", "set", &port, "master", "br0", "up"])
    }

    /// Pulls the cable of `eth1`.
    pub fn unplug_second_card(&self) -> Result<()> {
        self.switch.run(&["ip", "link", "set", &format!("{}b", self.port), "down"])
    }

    /// Powers it off: the network is cut before any process can send a last packet.
    pub fn power_off(&self) -> Result<()> {
        let space = self.space().take();
        let space = space.with_context(|| format!("{} is off already", self.name))?;
        fault(|| self.switch.run(&["ip", "link", "del", &self.port]))?;
        space.end()
    }

    /// Whether it is on.
    pub fn is_on(&self) -> bool {
        self.space().is_some()
    }

    /// Freezes all its processes.
    pub fn freeze(&self) -> Result<()> {
        self.signal_all(Signal::STOP)
    }

    /// Continues all its processes.
    pub fn thaw(&self) -> Result<()> {
        self.signal_all(Signal::CONT)
    }

    /// Runs a future in the host's network, so that its connections come from this host. It is dropped at the latest
    /// when the host is powered off.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> Result<()> {
        let guard = self.space();
        let door = guard.as_ref().with_context(|| format!("{} is off", self.name))?.door()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        drop(std::thread::spawn(move || match door.enter() {
            Ok(()) => runtime.block_on(work),
            Err(error) => eprintln!("a thread cannot enter a host: {error:#}"),
        }));
        Ok(())
    }

    /// Starts a program on it.
    pub fn start(&self, name: &str, command: &Command, log: &Path) -> Result<TestDaemon> {
        let guard = self.space();
        let space = guard.as_ref().with_context(|| format!("{} is off", self.name))?;
        let mut entered = Command::new("nsenter");
        entered.args(["--target", &space.holder().to_string(), "--mount", "--wd=/", "--"]);
        entered.arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => entered.env(name, value),
                None => entered.env_remove(name),
            };
        }
        // The thread stays in the host's namespaces, so it is used only for this.
        std::thread::scope(|scope| {
            let started = scope.spawn(|| {
                space.enter_with_children()?;
                TestDaemon::start(name, entered, log)
            });
            started.join().unwrap_or_else(|_| anyhow::bail!("cannot start {name}"))
        })
    }

    /// Mounts a file system that was created after the host was powered on.
    pub fn mount(&self, device: &Path, dir: &Path) -> Result<()> {
        self.mount_by(&[&device.display().to_string(), &dir.display().to_string()])
    }

    /// Makes this file its `/etc/hosts`.
    pub fn resolve_by(&self, file: &Path) -> Result<()> {
        self.mount_by(&["--bind", &file.display().to_string(), "/etc/hosts"])
    }

    fn mount_by(&self, arguments: &[&str]) -> Result<()> {
        let guard = self.space();
        let space = guard.as_ref().with_context(|| format!("{} is off", self.name))?;
        let holder = space.holder().to_string();
        let mount = ["nsenter", "--target", &holder, "--mount", "--pid", "--", "mount"];
        space.run(&[&mount, arguments].concat())
    }

    /// The ids of its processes, as seen from outside.
    pub fn processes(&self) -> Vec<i32> {
        self.space().as_ref().map_or_default(HostSpace::processes)
    }

    /// The process id outside the host, from the one inside.
    pub fn outside(&self, pid: i32) -> Result<i32> {
        let guard = self.space();
        let space = guard.as_ref().with_context(|| format!("{} is off", self.name))?;
        let found = space.processes().into_iter().find(|outer| inside(*outer) == Some(pid));
        found.with_context(|| format!("{} has no process {pid}", self.name))
    }

    /// Applies the network's faults to the host's packet filter.
    pub(super) fn filter(&self) -> Result<()> {
        let guard = self.space();
        let Some(space) = guard.as_ref() else { return Ok(()) };
        let rules = self.filters.lock().unwrap_or_else(PoisonError::into_inner).rules(self.address);
        let mut file = tempfile::tempfile()?;
        file.write_all(rules.as_bytes())?;
        file.rewind()?;
        space.run_with(&["nft", "-f", "-"], Some(file))
    }

    fn signal_all(&self, what: Signal) -> Result<()> {
        let guard = self.space();
        let space = guard.as_ref().with_context(|| format!("{} is off", self.name))?;
        for pid in space.processes() {
            // It may have ended already.
            drop(signal(pid, what));
        }
        Ok(())
    }

    fn space(&self) -> MutexGuard<'_, Option<HostSpace>> {
        self.space.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The process id in the innermost process table.
fn inside(pid: i32) -> Option<i32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with("NSpid:"))?;
    line.split_whitespace().last()?.parse().ok()
}
