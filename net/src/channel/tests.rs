//! A client and a server over loopback.

use super::{ChannelClient, ChannelError, ChannelLimits, ChannelRequest, ChannelTarget};
use crate::server::{ConnectionLimits, WebServer};
use crate::trust::TrustedAuthorities;
use axum::Router;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::routing::get;
use futures::FutureExt as _;
use futures::future::join_all;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;

const HANG: Duration = Duration::from_secs(30);
const AT_ONCE: Option<Duration> = Some(Duration::ZERO);

/// Answers a call with its number, once `released` has reached that.
struct EchoServer {
    url: String,
    opened: watch::Receiver<usize>,
    released: watch::Sender<u64>,
}

impl EchoServer {
    async fn start(connections: usize) -> Self {
        let ((count, opened), released) = (watch::channel(0), watch::Sender::new(0));
        let gate = released.clone();
        let open = move |mut request: Parts| async move {
            count.send_modify(|count| *count += 1);
            ChannelRequest::of(&mut request).await.unwrap().accept(100, move |json| {
                let (number, mut gate) = (json.parse().unwrap_or(0), gate.subscribe());
                async move { gate.wait_for(|released| *released >= number).await.ok().map(|_| number) }
            })
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let limits = ConnectionLimits { connections, silence: HANG * 10, age: None };
        let router = Router::new().route("/echo", get(open));
        tokio::spawn(
            WebServer::new(router, watch::channel(None).1, limits, watch::channel(false).1)
                .serve(listener),
        );
        Self { url, opened, released }
    }

    fn client(&self, path: &str, silence: Duration) -> ChannelClient {
        ChannelClient::new(ChannelTarget {
            url: format!("{}{path}", self.url),
            headers: HeaderMap::new(),
            trusted: TrustedAuthorities::default(),
            limits: ChannelLimits { connect: HANG, unacknowledged: HANG, silence },
        })
    }
}

#[tokio::test]
async fn simultaneous_calls_share_one_connection() {
    let server = EchoServer::start(10).await;
    let client = server.client("/echo", HANG);
    let call = async |number: u64| {
        assert_eq!(client.call(&number, AT_ONCE).await, Ok(number));
        server.released.send_replace(number + 1);
    };
    join_all((0..20).rev().map(call)).await;
    assert_eq!(*server.opened.borrow(), 1);
}

#[tokio::test]
async fn a_closed_connection_ends_its_calls() {
    let server = EchoServer::start(10).await;
    let client = server.client("/echo", HANG);
    let mut held = Box::pin(client.call::<u64>(&1, None));
    assert!((&mut held).now_or_never().is_none());
    assert_eq!(client.call(&0, AT_ONCE).await, Ok(0));
    assert_eq!(server.released.receiver_count(), 1);
    drop(held);
    drop(client);
    server.released.closed().await;
}

#[tokio::test]
async fn an_idle_channel_gives_up_its_place() {
    let server = EchoServer::start(1).await;
    let (one, other) = (server.client("/echo", HANG), server.client("/echo", HANG));
    for client in [&one, &other, &one] {
        assert_eq!(client.call(&0, AT_ONCE).await, Ok(0));
    }
    assert_eq!(*server.opened.borrow(), 3);
}

#[tokio::test]
async fn a_silent_channel_is_replaced() {
    let server = EchoServer::start(10).await;
    let client = server.client("/echo", Duration::from_secs(1));
    while *server.opened.borrow() < 2 {
        drop(
            tokio::time::timeout(Duration::from_millis(100), client.call::<u64>(&1, AT_ONCE)).await,
        );
    }
}

#[tokio::test]
async fn other_paths_and_large_calls_are_refused() {
    let server = EchoServer::start(10).await;
    let (other, client) = (server.client("/other", HANG), server.client("/echo", HANG));
    assert_eq!(other.call::<u64>(&0, AT_ONCE).await, Err(ChannelError::Unsupported));
    assert_eq!(client.call(&"é".repeat(5000), AT_ONCE).await, Ok(0));
    assert_eq!(client.call::<u64>(&"x".repeat(3 << 20), AT_ONCE).await, Err(ChannelError::Lost));
    assert_eq!(client.call(&0, AT_ONCE).await, Ok(0));
}
