//! Opens a channel, also over a network that loses packets.

use super::{BUFFER_BYTES, ChannelError};
use crate::trust::{ServerKind, TrustedAuthorities};
use axum::http::HeaderMap;
use futures::StreamExt as _;
use futures::future::select_ok;
use futures::stream::FuturesUnordered;
use rustix::net::sockopt::set_tcp_user_timeout;
use rustls::pki_types::ServerName;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::{WebSocketStream, client_async_with_config, tungstenite};

/// The time between attempts to connect. Linux repeats a lost first packet only after a second (`TCP_TIMEOUT_INIT`).
const CONNECT_AGAIN: Duration = Duration::from_millis(100);

pub(super) trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for S {}

pub(super) type ClientSocket = WebSocketStream<Box<dyn ByteStream>>;

/// A channel of a monitor.
#[derive(Debug)]
pub struct ChannelTarget {
    /// With `http://` or `https://`.
    pub url: String,
    /// Sent when the channel is opened.
    pub headers: HeaderMap,
    /// They certify the monitor.
    pub trusted: TrustedAuthorities,
    /// When a connection is given up.
    pub limits: ChannelLimits,
}

/// The kernel of a busy server still acknowledges packets, so a lost network is detected sooner than a silent server.
#[derive(Clone, Copy, Debug)]
pub struct ChannelLimits {
    /// For the TCP connection.
    pub connect: Duration,
    /// For a repeated packet. TCP would double its delay each time, and so notice late that the network is back.
    pub unacknowledged: Duration,
    /// For a server that sends nothing although an answer is due.
    pub silence: Duration,
}

impl ChannelTarget {
    pub(super) async fn open(&self) -> Result<ClientSocket, ChannelError> {
        let mut request =
            self.url.replacen("http", "ws", 1).into_client_request().map_err(failed)?;
        request.headers_mut().extend(self.headers.clone());
        let is_secure = self.url.starts_with("https:");
        let host = request.uri().host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let port = request.uri().port_u16().unwrap_or(if is_secure { 443 } else { 80 });
        let late = |_| ChannelError::Connect("no connection in time".to_owned());
        let stream = timeout(self.limits.connect, connect(&host, port)).await.map_err(late)?;
        let stream = stream.and_then(|stream| self.with_options(stream)).map_err(failed)?;
        let opened = async {
            let stream =
                if is_secure { self.secure(stream, host).await? } else { Box::new(stream) };
            let config = WebSocketConfig::default().read_buffer_size(BUFFER_BYTES);
            match client_async_with_config(request, stream, Some(config)).await {
                Ok((socket, _)) => Ok(socket),
                Err(tungstenite::Error::Io(error)) => Err(failed(error)),
                Err(_) => Err(ChannelError::Unsupported),
            }
        };
        timeout(self.limits.silence, opened).await.map_err(late)?
    }

    fn with_options(&self, stream: TcpStream) -> io::Result<TcpStream> {
        stream.set_nodelay(true)?;
        let ms = u32::try_from(self.limits.unacknowledged.as_millis()).unwrap_or(u32::MAX);
        set_tcp_user_timeout(&stream, ms)?;
        Ok(stream)
    }

    async fn secure(
        &self,
        stream: TcpStream,
        host: String,
    ) -> Result<Box<dyn ByteStream>, ChannelError> {
        let config = self.trusted.client_config(ServerKind::Monitor).map_err(failed)?;
        let name = ServerName::try_from(host).map_err(failed)?;
        Ok(Box::new(
            TlsConnector::from(Arc::new(config)).connect(name, stream).await.map_err(failed)?,
        ))
    }
}

/// Tries all addresses of the host, and again beside the attempts that still wait.
async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let addresses = program::names::lookup(host, port).await?;
    if addresses.is_empty() {
        return Err(io::Error::other(format!("{host} has no address")));
    }
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(select_ok(
            addresses.iter().map(|address| Box::pin(TcpStream::connect(*address))),
        ));
        tokio::select! {
            biased;
            Some(ended) = attempts.next() => return ended.map(|(stream, _)| stream),
            () = sleep(CONNECT_AGAIN) => {}
        }
    }
}

fn failed(error: impl Error + 'static) -> ChannelError {
    ChannelError::Connect(crate::trust::refusal(&error).unwrap_or_else(|| error.to_string()))
}
