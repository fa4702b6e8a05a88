//! One connection, from its first byte to its end.

use super::connection_limit::ConnectionPlace;
use super::{ClientConnection, ConnectedClient, UpgradedPlace, WebServer};
use axum::body::Body;
use http_body_util::BodyExt as _;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::net::sockopt::set_tcp_user_timeout;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tower_service::Service as _;

/// The first byte of a TLS connection: a handshake record. No HTTP method begins with it.
const HANDSHAKE: u8 = 0x16;
/// The maximum size of a request's head.
const HEAD_BYTES: usize = 64 << 10;

impl WebServer {
    pub(super) async fn answer(
        self,
        stream: TcpStream,
        address: SocketAddr,
        place: Arc<ConnectionPlace>,
    ) {
        if let Err(error) = set_options(&stream, self.limits.silence) {
            tracing::debug!("cannot set the options of a connection: {error}");
        }
        let client = ConnectedClient::Network(address);
        let begun = tokio::select! {
            begun = timeout(self.limits.silence, begins_with_handshake(&stream)) => begun,
            () = place.is_needed() => return,
            // Clients open connections in advance. The end of the server does not wait for their first request.
            () = self.stopped() => return,
        };
        // A client may close the connection without having sent anything.
        let Ok(Ok(is_private)) = begun else { return };
        if !is_private {
            return self.talk(stream, ClientConnection { client, is_private }, place).await;
        }
        let secured = tokio::select! {
            secured = timeout(self.limits.silence, self.secure(stream)) => secured,
            () = place.is_needed() => return,
            () = self.stopped() => return,
        };
        match secured {
            Ok(Ok(stream)) => {
                self.talk(stream, ClientConnection { client, is_private }, place).await;
            }
            Ok(Err(error)) => tracing::debug!("no TLS connection with {address}: {error}"),
            Err(_) => tracing::debug!("no TLS connection with {address} in time"),
        }
    }

    pub(super) async fn answer_local(self, stream: UnixStream, place: Arc<ConnectionPlace>) {
        // A client that has already closed the connection needs no answer.
        let Ok(peer) = stream.peer_cred() else { return };
        let client = ConnectedClient::Local(peer.uid());
        self.talk(stream, ClientConnection { client, is_private: true }, place).await;
    }

    async fn secure(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let mut certificate = self.certificate.clone();
        let config = certificate.wait_for(Option::is_some).await.map(|config| config.clone());
        match config {
            Ok(Some(config)) => TlsAcceptor::from(config).accept(stream).await,
            Ok(None) | Err(_) => Err(io::Error::other("this server has no certificate")),
        }
    }

    /// Answers the requests of a connection.
    async fn talk<S>(&self, stream: S, connection: ClientConnection, place: Arc<ConnectionPlace>)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let requests = Arc::clone(&place);
        let service = service_fn(|request: Request<Incoming>| {
            let in_progress = requests.begin();
            let mut request = request.map(Body::new);
            request.extensions_mut().insert(connection);
            if request.headers().contains_key(hyper::header::UPGRADE) {
                let (place, server) = (Arc::clone(&requests), self.clone());
                request.extensions_mut().insert(UpgradedPlace { place, server });
            }
            let answer = self.router.clone().call(request);
            async move {
                let answer = answer.await?;
                // A request ends with the last byte of its answer.
                Ok::<_, !>(answer.map(|body| {
                    body.map_frame(move |frame| {
                        let _ = &in_progress;
                        frame
                    })
                }))
            }
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new())
            .header_read_timeout(self.limits.silence)
            .max_buf_size(HEAD_BYTES);
        let mut served = pin!(http.serve_connection(TokioIo::new(stream), service).with_upgrades());
        let ended = tokio::select! {
            ended = served.as_mut() => ended,
            () = place.is_needed() => return,
            () = has_aged(self.limits.age) => {
                tracing::debug!("a connection reached its longest lifetime");
                return;
            }
            () = self.stopped() => {
                served.as_mut().graceful_shutdown();
                served.await
            }
        };
        // Clients may disconnect at any time, and load balancers do so regularly.
        if let Err(error) = ended {
            tracing::debug!("a connection failed: {error}");
        }
    }
}

async fn begins_with_handshake(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    Ok(first == [HANDSHAKE])
}

async fn has_aged(age: Option<Duration>) {
    match age {
        Some(age) => sleep(age).await,
        None => std::future::pending().await,
    }
}

/// Requests and answers are single small messages, so there is nothing to gain by delaying them.
fn set_options(stream: &TcpStream, silence: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let unread_ms = u32::try_from(silence.as_millis()).unwrap_or(u32::MAX);
    Ok(set_tcp_user_timeout(stream, unread_ms)?)
}
