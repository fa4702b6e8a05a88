//! One request to the REST interface of a keeper, on a new connection: an existing one does not show the present state.

use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Bytes;
use hyper::header::{CONNECTION, HOST};
use hyper::{HeaderMap, Request, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use serde::de::DeserializeOwned;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};

/// Larger than any answer of a keeper.
const LONGEST_BODY: usize = 4 << 20;

/// The keeper that has to answer.
#[derive(Clone, Debug)]
pub struct CertifiedKeeper {
    /// From [`crate::node::client`].
    pub client: Arc<ClientConfig>,
    /// The name in the certificate of its node.
    pub name: String,
}

/// The answer of an HTTP server, which need not be a keeper.
#[derive(Clone, Debug)]
pub struct KeeperAnswer {
    /// `/liveness` has its content with any status.
    pub status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl KeeperAnswer {
    /// The value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The body, if it is such JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(&self.body).ok()
    }

    /// The same, if the status is a success.
    pub fn document<T: DeserializeOwned>(&self) -> Option<T> {
        if self.status.is_success() { self.json() } else { None }
    }
}

/// Gets a path from `host:port`, by HTTPS if the keeper has a certificate. The caller sets the time limit.
///
/// The kind of the error is [`ErrorKind::InvalidData`] if the answer is not HTTP.
pub async fn get(
    address: &str,
    path: &str,
    certified: Option<&CertifiedKeeper>,
) -> io::Result<KeeperAnswer> {
    let stream = program::names::connect(address).await?;
    match certified.cloned() {
        Some(CertifiedKeeper { client, name }) => {
            let stream = Box::pin(crate::node::connect(stream, client, name)).await?;
            Box::pin(exchange(stream, path)).await
        }
        None => Box::pin(exchange(stream, path)).await,
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    path: &str,
) -> io::Result<KeeperAnswer> {
    let request = Request::get(path).header(HOST, "keeper").header(CONNECTION, "close");
    let request = request.body(Empty::<Bytes>::new()).map_err(io::Error::other)?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
    let answer = async move {
        let (head, body) = sender.send_request(request).await.map_err(failed)?.into_parts();
        let body = Limited::new(body, LONGEST_BODY).collect().await.map_err(io::Error::other)?;
        Ok(KeeperAnswer { status: head.status, headers: head.headers, body: body.to_bytes() })
    };
    // An error of the connection is also that of the answer.
    let connection = async {
        drop(connection.await);
        std::future::pending().await
    };
    tokio::select! {
        answer = answer => answer,
        never = connection => never,
    }
}

fn failed(error: hyper::Error) -> io::Error {
    io::Error::new(if error.is_parse() { ErrorKind::InvalidData } else { ErrorKind::Other }, error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    async fn answered(text: String) -> io::Result<KeeperAnswer> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
            drop(stream.write_all(text.as_bytes()).await);
        };
        tokio::join!(get(&address, "/node", None), server).0
    }

    #[tokio::test]
    async fn only_a_success_has_a_document() {
        for (status, document) in [("200 OK", Some(7)), ("503 Service Unavailable", None)] {
            let answer = answered(format!("HTTP/1.0 {status}\r\nName: a\r\n\r\n7")).await.unwrap();
            assert_eq!((answer.header("name"), answer.json()), (Some("a"), Some(7)));
            assert_eq!(answer.document(), document);
        }
    }

    #[tokio::test]
    async fn another_program_at_the_port_is_no_keeper() {
        let kind = async |text: String| answered(text).await.unwrap_err().kind();
        assert_eq!(kind("SSH-2.0-OpenSSH\r\n".to_owned()).await, ErrorKind::InvalidData);
        assert_eq!(kind(String::new()).await, ErrorKind::Other);
        let endless = format!("HTTP/1.0 200 OK\r\n\r\n{}", " ".repeat(LONGEST_BODY + 1));
        assert_eq!(kind(endless).await, ErrorKind::Other);
    }
}
