//! Hosts of the test network.

use anyhow::{Result, ensure};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tests::harness::ProcessPlace;
use tests::network::{FaultyProxy, NetworkHost, PacketMatch, ProxyFlow, TestNetwork, WireQuality};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Other hosts cache the address of a network card for at least 15 s.
const AT_ONCE: Duration = Duration::from_secs(10);

/// Like a real machine, the host keeps its network card's address, so cached entries stay valid.
#[test]
fn a_host_is_reached_at_once_when_it_is_on_again() -> Result<()> {
    let network = TestNetwork::new()?;
    let host = network.host("host")?;
    network.block_on(async {
        let listening = reached(&host).await?;
        host.power_off()?;
        drop(listening);
        host.power_on()?;
        drop(reached(&host).await?);
        Ok(())
    })
}

async fn reached(host: &Arc<NetworkHost>) -> Result<FaultyProxy> {
    let closed_port: SocketAddr = "127.0.0.1:1".parse()?;
    let proxy =
        FaultyProxy::start(&ProcessPlace::Host(Arc::clone(host)), 7000, closed_port, 1).await?;
    proxy.flow(ProxyFlow::Stalled);
    timeout(AT_ONCE, TcpStream::connect(proxy.address())).await??;
    ensure!(proxy.counts().connections <= 1, "another client");
    Ok(proxy)
}

#[test]
fn a_link_can_be_slow_or_drop_some_packets() -> Result<()> {
    let network = TestNetwork::new()?;
    let host = network.host("host")?;
    network.block_on(async {
        let is_refused = async |port, limit| {
            timeout(limit, TcpStream::connect((host.address(), port))).await.is_ok()
        };
        let round_trip = Duration::from_millis(200);
        let wire =
            network.slow_link(&host, WireQuality { delay_ms: 110, rate_kbit: Some(1000) })?;
        ensure!(is_refused(1, AT_ONCE).await && !is_refused(1, round_trip).await);
        drop(wire);
        let to_port = |port, longer_than| PacketMatch {
            port: Some(port),
            longer_than,
            ..PacketMatch::default()
        };
        network.drop_packets(&[to_port(1, None), to_port(2, Some(1400)), to_port(3, Some(20))])?;
        ensure!(is_refused(2, AT_ONCE).await);
        ensure!(!is_refused(1, round_trip).await && !is_refused(3, round_trip).await);
        Ok(())
    })
}
