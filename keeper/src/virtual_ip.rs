//! Keeps the virtual IP on this host while its node is the primary; `fsm::node::virtual_ip` decides when that is.
//!
//! What must hold: the address is observed, not remembered, since a restart of the network removes it and an earlier keeper
//! may have left it. Nothing here waits for the agent, or for the disks of the node.

use crate::clock;
use crate::failure::KeeperFailure;
use crate::link::health::HealthFindings;
use crate::link::ports::socket_for;
use crate::options::config::KeeperConfig;
use crate::rest::RestInterface;
use fsm::node::virtual_ip::AddressClaim;
use postgres::postmaster::Postmaster;
use program::interfaces;
use program::thread::OwnThread;
use shared::api::ApiError;
use shared::report::ReadyCondition;
use shared::virtual_ip::VirtualIp;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// A lease ends without a signal.
const POLL: Duration = Duration::from_millis(100);
/// After a change, the time between two checks grows from the first to the second. Each one announces the address, since
/// a former primary may still answer for it.
const PAUSES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(3));

/// The running task. At its end the address stays only beside a running server.
#[derive(Debug)]
pub struct HeldAddress {
    holder: AddressHolder,
    server: watch::Receiver<Option<Postmaster>>,
    _thread: OwnThread,
}

#[derive(Clone, Debug)]
struct AddressHolder {
    ip: VirtualIp,
    device: Option<String>,
    /// Otherwise the address may be for a pooler.
    is_for_postgres: bool,
    /// The result of the last announcement, which runs beside the checks.
    announced: watch::Sender<Result<(), String>>,
}

impl HeldAddress {
    /// `None` without a virtual IP.
    pub fn start(
        config: &KeeperConfig,
        node: &RestInterface,
        health: &watch::Sender<HealthFindings>,
    ) -> Result<Option<Self>, ApiError> {
        let Some(ip) = config.reach.virtual_ip else { return Ok(None) };
        let device = config.reach.virtual_ip_device.clone();
        let holder = AddressHolder {
            ip,
            device,
            is_for_postgres: config.listen_addresses == "*",
            announced: watch::Sender::new(Ok(())),
        };
        let thread = OwnThread::start("address")
            .map_err(|error| KeeperFailure::Internal.error(error.to_string()))?;
        thread.spawn_lasting("virtual-ip", holder.clone().run(node.clone(), health.clone()));
        Ok(Some(Self { holder, server: node.postmaster.clone(), _thread: thread }))
    }
}

impl Drop for HeldAddress {
    fn drop(&mut self) {
        let leaves_server = self.server.borrow().as_ref().is_some_and(Postmaster::is_alive);
        if !leaves_server && let Err(why) = self.holder.bring_about(Some(false)) {
            tracing::warn!("the virtual IP {} may have stayed on this host: {why}", self.holder.ip);
        }
    }
}

impl AddressHolder {
    /// Runs until the keeper ends. It blocks, and so needs a thread of its own.
    async fn run(self, mut node: RestInterface, health: watch::Sender<HealthFindings>) {
        let mut claim = AddressClaim::new(clock::now());
        let mut before = None;
        let mut pause = PAUSES.0;
        let mut due = Instant::now();
        loop {
            let timers = node.link_state.borrow().timers();
            let wanted = claim.wants(node.address_role(), &timers, clock::now());
            if wanted != before || Instant::now() >= due {
                let failure = self.bring_about(wanted).err();
                let has_link = self.has_link();
                self.publish(failure, has_link, &node, &health);
                let is_calm = wanted == before && has_link != Some(false);
                pause = if is_calm { PAUSES.1.min(pause * 2) } else { PAUSES.0 };
                before = wanted;
                due = Instant::now() + pause;
            }
            if let Ok(Err(_)) = timeout(POLL, node.report.changed()).await {
                return;
            }
        }
    }

    fn bring_about(&self, wanted: Option<bool>) -> Result<(), String> {
        let address = self.ip.address;
        let all = interfaces::addresses()?;
        let device = interfaces::device_for(&all, address, self.device.as_deref());
        match (wanted, all.iter().find(|own| own.address == address)) {
            (Some(true), None) => {
                let device = device.clone()?;
                let ip = self.ip.to_string();
                let mut command = vec!["address", "replace", &ip, "dev", &device];
                // With another prefix, a route of its own would make it the source of this host's connections. With the
                // same one, it must keep the route while the host's own address is renewed.
                let own = all.iter().find(|own| own.device == device && own.is_beside(address));
                if own.is_some_and(|own| Some(own.prefix) != self.ip.prefix.map(u32::from)) {
                    command.push("noprefixroute");
                }
                // The former primary may still answer for it. A deprecated address is no source of this host's connections.
                if address.is_ipv6() {
                    command.extend(["nodad", "preferred_lft", "0"]);
                }
                interfaces::ip(&command)?;
                tracing::info!("added the virtual IP {address} to {device}");
            }
            (Some(false), Some(own)) => {
                interfaces::remove(&all, own)?;
                tracing::info!("removed the virtual IP {address} from {}", own.device);
            }
            _ => {}
        }
        let device = device?;
        if wanted == Some(true) {
            let announced = self.announced.clone();
            tokio::task::spawn_blocking(move || {
                announced.send_replace(interfaces::announce(address, &device))
            });
        }
        if !rustix::process::geteuid().is_root() {
            return Err("run the keeper as root".to_owned());
        }
        interfaces::check_announcements(address)?;
        if wanted == Some(true) { self.announced.borrow().clone() } else { Ok(()) }
    }

    /// `None` if `ip` fails, which proves nothing. A network manager may remove the addresses of an interface without a link.
    fn has_link(&self) -> Option<bool> {
        if let Some(device) = &self.device {
            return interfaces::has_link(device).ok();
        }
        let device = interfaces::device_for(&interfaces::addresses().ok()?, self.ip.address, None);
        device.map_or(Some(false), |device| interfaces::has_link(&device).ok())
    }

    fn publish(
        &self,
        mut failure: Option<String>,
        has_link: Option<bool>,
        node: &RestInterface,
        health: &watch::Sender<HealthFindings>,
    ) {
        let runs = node.report.borrow().as_ref().is_some_and(|report| report.postgres.running);
        let server = node.postmaster.borrow().clone();
        let is_deaf = runs
            && server.is_some_and(|server| {
                !self.has_listener(server.instance().port) && server.is_alive()
            });
        if has_link == Some(false) {
            failure.get_or_insert("its interface has no link; see `ip link`".to_owned());
        }
        if is_deaf && self.is_for_postgres {
            failure.get_or_insert(format!(
                "PostgreSQL listens there only after `pgtandem restart {}`",
                node.name
            ));
        }
        let fault = failure.map(|why| {
            ReadyCondition::VirtualIp
                .fails(format!("it cannot serve at the virtual IP {}: {why}", self.ip.address))
        });
        health.send_if_modified(|health| {
            health.has_address_link = has_link;
            (health.virtual_ip, health.address_fault) =
                ((!is_deaf).then_some(self.ip.address), fault);
            false
        });
    }

    /// Also while this host lacks the address. The socket is in the way of no listener.
    fn has_listener(&self, port: u16) -> bool {
        let address = (self.ip.address, port).into();
        let bound = socket_for(address).and_then(|socket| {
            rustix::net::sockopt::set_ip_freebind(&socket, true)?;
            socket.set_reuseaddr(true)?;
            socket.bind(address)
        });
        bound.is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
    }
}
