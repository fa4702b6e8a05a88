//! The addresses of host names. They come from the C library, so that `/etc/hosts` and NSS apply.
//!
//! What must hold: once a name has had an address, nothing waits for a slow or dead resolver. A lookup runs on a thread
//! of its own and outlasts its callers, who continue with the last result. An outdated address is as harmless as that of
//! a host that has moved: no server is recognized by its address.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::sync::watch;

/// How long a caller waits for a newer result. It is a small part of the shortest limit for a connection.
const FRESH_WAIT: Duration = Duration::from_millis(50);
/// The shortest timeout of the C library: a lookup that takes so long has skipped a name server.
const SLOW: Duration = Duration::from_secs(1);
/// Beyond so many lookups, none begins in advance. A monitor may have thousands of nodes.
const MOST_LOOKUPS: usize = 16;
/// A name that was not looked up for so long is no longer in use.
const UNUSED: Duration = Duration::from_hours(24);

static NAMES: Mutex<BTreeMap<String, watch::Sender<NameState>>> = Mutex::new(BTreeMap::new());
static CHANGES: LazyLock<watch::Sender<()>> = LazyLock::new(watch::Sender::default);
static ADVANCE_LOOKUPS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(MOST_LOOKUPS);

/// Whether a resolver may be needed for this host.
pub fn is_name(host: &str) -> bool {
    host != "localhost" && !host.contains([':', '/']) && host.parse::<IpAddr>().is_err()
}

/// The addresses of a host. Only the first lookup of a name is waited for, so the caller needs a limit.
pub async fn lookup(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if !is_name(host) {
        return Ok(tokio::net::lookup_host((host.trim_matches(['[', ']']), port)).await?.collect());
    }
    let name = state_of(host);
    begin_lookup(host, &name, ());
    let (mut changes, limit) = (name.subscribe(), name.borrow().wait_limit());
    let ended = async { drop(changes.wait_for(|state| !state.is_running).await) };
    tokio::time::timeout(limit, ended).await.unwrap_or_default();
    let NameState { mut addresses, error, .. } = name.borrow().clone();
    if addresses.is_empty() {
        return Err(io::Error::other(error.unwrap_or_else(|| format!("{host} has no address"))));
    }
    for address in &mut addresses {
        address.set_port(port);
    }
    Ok(addresses)
}

/// The same for `host:port`.
pub async fn lookup_with_port(address: &str) -> io::Result<Vec<SocketAddr>> {
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parts.ok_or_else(|| io::Error::other(format!("{address} has no port")))?;
    lookup(host, port).await
}

/// Connects to `host:port`.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    TcpStream::connect(&*lookup_with_port(address).await?).await
}

/// Looks a name up in the background, unless that was done within `max_age`.
pub fn refresh(host: &str, max_age: Duration) {
    if !is_name(host) {
        return;
    }
    let name = state_of(host);
    let is_due = name.borrow().began.is_none_or(|began| began.elapsed() >= max_age);
    if is_due && let Ok(permit) = ADVANCE_LOOKUPS.try_acquire() {
        begin_lookup(host, &name, permit);
    }
}

/// The last addresses of a name, except those that need a zone.
pub fn known(host: &str) -> Vec<IpAddr> {
    if !is_name(host) {
        return Vec::new();
    }
    let has_zone =
        |address: &SocketAddr| matches!(address, SocketAddr::V6(it) if it.scope_id() != 0);
    state_of(host)
        .borrow()
        .addresses
        .iter()
        .filter(|it| !has_zone(it))
        .map(SocketAddr::ip)
        .collect()
}

/// The same for all names in use.
pub fn all_known() -> BTreeMap<String, Vec<IpAddr>> {
    let hosts: Vec<_> =
        NAMES.lock().unwrap_or_else(PoisonError::into_inner).keys().cloned().collect();
    hosts.into_iter().map(|host| (host.clone(), known(&host))).collect()
}

/// Notifies of each lookup that has found other addresses than the last ones.
pub fn changes() -> watch::Receiver<()> {
    CHANGES.subscribe()
}

/// Takes the addresses that an earlier process has found, unless a lookup has had a result.
pub fn remember(host: &str, addresses: impl Iterator<Item = IpAddr>) {
    state_of(host).send_modify(|state| {
        if state.addresses.is_empty() {
            state.addresses = addresses.map(|address| SocketAddr::new(address, 0)).collect();
        }
    });
}

/// What is wrong with the lookups of a name whose last address is in use.
pub fn problem(host: &str) -> Option<String> {
    if !is_name(host) {
        return None;
    }
    let state = state_of(host).borrow().clone();
    let is_late = state.is_running && state.began.is_some_and(|began| began.elapsed() >= SLOW);
    if state.addresses.is_empty() {
        None
    } else if let Some(error) = state.error {
        Some(format!("the lookup of {host} fails ({error})"))
    } else if is_late || state.took >= SLOW {
        Some(format!("the lookup of {host} takes more than {} s", SLOW.as_secs()))
    } else {
        None
    }
}

#[derive(Clone, Debug, Default)]
struct NameState {
    /// Of the last lookup that succeeded.
    addresses: Vec<SocketAddr>,
    /// The start of the newest lookup.
    began: Option<Instant>,
    is_running: bool,
    /// The duration and the error of the last one that has ended.
    took: Duration,
    error: Option<String>,
}

impl NameState {
    fn wait_limit(&self) -> Duration {
        if self.addresses.is_empty() {
            return Duration::MAX;
        }
        FRESH_WAIT.saturating_sub(self.began.map_or(Duration::ZERO, |began| began.elapsed()))
    }

    fn end_lookup(&mut self, result: io::Result<Vec<SocketAddr>>) {
        self.is_running = false;
        self.took = self.began.map_or(Duration::ZERO, |began| began.elapsed());
        self.error = result.as_ref().err().map(ToString::to_string);
        let Ok(found) = result else { return };
        // Name servers rotate the addresses, and each change of `primary_conninfo` ends a stream.
        self.addresses.retain(|address| found.contains(address));
        for address in found {
            if !self.addresses.contains(&address) {
                self.addresses.push(address);
            }
        }
    }
}

fn state_of(host: &str) -> watch::Sender<NameState> {
    let mut names = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(name) = names.get(host) {
        return name.clone();
    }
    names.retain(|_, name| name.borrow().began.is_none_or(|began| began.elapsed() < UNUSED));
    names.entry(host.to_owned()).or_default().clone()
}

/// Does nothing if one is running. `permit` is held until its end.
fn begin_lookup(host: &str, name: &watch::Sender<NameState>, permit: impl Send + 'static) {
    let begins = name.send_if_modified(|state| {
        if state.is_running {
            return false;
        }
        (state.is_running, state.began) = (true, Some(Instant::now()));
        true
    });
    if !begins {
        return;
    }
    let (host, result) = (host.to_owned(), name.clone());
    let started = std::thread::Builder::new().name("lookup".to_owned()).spawn(move || {
        let found = (host, 0).to_socket_addrs().map(Iterator::collect);
        let before = result.borrow().addresses.clone();
        result.send_modify(|state| state.end_lookup(found));
        if result.borrow().addresses != before {
            CHANGES.send_replace(());
        }
        drop(permit);
    });
    if let Err(error) = started {
        name.send_modify(|state| state.end_lookup(Err(error)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_other_addresses_replace_the_known_ones() {
        let [a, b, c] = [1, 2, 3].map(|number| SocketAddr::from(([127, 0, 0, number], 0)));
        let mut state = NameState::default();
        assert!(state.wait_limit() > SLOW);
        for result in [Ok(vec![a, b]), Ok(vec![b, a]), Err(io::Error::other("no answer"))] {
            state.end_lookup(result);
            assert_eq!(state.addresses, [a, b]);
            assert!(state.wait_limit() <= FRESH_WAIT);
        }
        state.end_lookup(Ok(vec![c]));
        assert_eq!((state.addresses, state.error), (vec![c], None));
    }
}
