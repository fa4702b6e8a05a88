//! An HTTP server that accepts HTTP and HTTPS on one port: the first byte of a connection tells which one it is.
//!
//! What must hold: clients that leave connections open, or send or read slowly, cannot use up the file descriptors
//! of the process. If all places are taken, the connection that has been silent for longest is closed.

mod connection;
mod connection_limit;

use axum::Router;
use axum::serve::Listener;
use connection_limit::{ConnectionPlace, ConnectionPlaces};
use rustls::ServerConfig;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Where a request came from. Each request has it as an extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ClientConnection {
    /// The client.
    pub client: ConnectedClient,
    /// Whether no other host can read or change what is sent.
    pub is_private: bool,
}

/// The client of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum ConnectedClient {
    /// A client at this address.
    Network(SocketAddr),
    /// A process of the user with this id on the same host, connected to the server's socket.
    Local(u32),
}

/// The limits for clients.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// The number of simultaneous connections.
    pub connections: usize,
    /// How long a connection may stay open without a complete request, and how long a client may leave an answer
    /// unread.
    pub silence: Duration,
    /// The longest lifetime of a connection; `None`: as long as the client reads.
    pub age: Option<Duration>,
}

/// The certificate with which a server answers. TLS connections wait for it; without a sender they are closed.
pub type ServerCertificate = watch::Receiver<Option<Arc<ServerConfig>>>;

/// A server. Its clones share the limits.
#[derive(Clone, Debug)]
pub struct WebServer {
    router: Router,
    certificate: ServerCertificate,
    limits: ConnectionLimits,
    places: ConnectionPlaces,
    stopping: watch::Receiver<bool>,
}

/// The extension of a request whose connection may continue as a channel.
#[derive(Clone, Debug)]
pub(crate) struct UpgradedPlace {
    pub place: Arc<ConnectionPlace>,
    pub server: WebServer,
}

impl WebServer {
    /// A server with these paths. It ends when `stopping` becomes true and the present requests have been answered.
    pub fn new(
        router: Router,
        certificate: ServerCertificate,
        limits: ConnectionLimits,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let places = ConnectionPlaces::new(limits.connections);
        Self { router, certificate, limits, places, stopping }
    }

    pub(crate) fn silence(&self) -> Duration {
        self.limits.silence
    }

    /// Waits until the server is to end.
    pub(crate) async fn stopped(&self) {
        let mut stopping = self.stopping.clone();
        if stopping.wait_for(|stopping| *stopping).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Serves clients of the network.
    pub async fn serve(self, mut listener: TcpListener) {
        // After a restart all clients connect at once. The kernel lowers this to `net.core.somaxconn`.
        if let Err(error) = rustix::net::listen(&listener, i32::MAX) {
            tracing::debug!("cannot enlarge the queue of connections: {error}");
        }
        let mut connections = JoinSet::new();
        loop {
            let accepted = async {
                // It logs errors and retries.
                let (stream, address) = Listener::accept(&mut listener).await;
                (stream, address, self.places.take().await)
            };
            let (stream, address, place) = tokio::select! {
                accepted = accepted => accepted,
                () = self.stopped() => break,
            };
            connections.spawn(self.clone().answer(stream, address, place));
            while connections.try_join_next().is_some() {}
        }
        drop(listener);
        self.places.all_free().await;
    }

    /// Serves processes of this host.
    pub async fn serve_local(self, mut listener: UnixListener) {
        let mut connections = JoinSet::new();
        loop {
            let accepted = async {
                let (stream, _) = Listener::accept(&mut listener).await;
                (stream, self.places.take().await)
            };
            let (stream, place) = tokio::select! {
                accepted = accepted => accepted,
                () = self.stopped() => break,
            };
            connections.spawn(self.clone().answer_local(stream, place));
            while connections.try_join_next().is_some() {}
        }
        while connections.join_next().await.is_some() {}
    }
}

#[cfg(test)]
mod tests;
