//! Identifies the server at an address: hosts change their addresses, and another server may use the port.

use super::verified::lacks_certificate;
use super::{PostgresSession, SessionError, SessionTarget, column};
use shared::ids::{NodeId, SystemIdentifier};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The setting with the ID of the node that the server belongs to.
pub const NODE_SETTING: &str = "pgtandem.node";

/// The message `SSLRequest`. A running server answers it with one byte, before any login.
pub const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// Succeeds if any PostgreSQL answers at this address. The caller sets the time limit.
pub async fn greet(host: &str, port: u16) -> io::Result<()> {
    let mut stream = TcpStream::connect(&*program::names::lookup(host, port).await?).await?;
    stream.write_all(&SSL_REQUEST).await?;
    stream.read_u8().await.map(drop)
}

/// Whether the server at this address belongs to the node. A server that accepts no sessions at the moment counts as
/// the node's. One that rejects all roles of pgtandem, or lacks the node's certificate, does not belong to the group.
/// Fails if there was no answer in time, or the connection was refused.
pub async fn is_node_at(
    target: &SessionTarget,
    node: NodeId,
    system: Option<SystemIdentifier>,
    limit: Duration,
) -> Result<bool, SessionError> {
    match PostgresSession::connect(target, limit).await {
        Ok(session) => Ok(session.is_of(node, system).await.unwrap_or(true)),
        Err(SessionError::Connect { source, .. }) if lacks_certificate(&source) => Ok(false),
        // Class 28: invalid authorization.
        Err(error) => match error.code() {
            Some(code) => Ok(!code.code().starts_with("28")),
            None => Err(error),
        },
    }
}

impl PostgresSession {
    /// Whether this server has the data of this cluster and belongs to the node. A server whose configuration names
    /// no node yet counts as any.
    pub async fn is_of(
        &self,
        node: NodeId,
        system: Option<SystemIdentifier>,
    ) -> Result<bool, SessionError> {
        let sql = "SELECT system_identifier, current_setting($1, true) FROM pg_control_system()";
        let row = self.one("ask whose server it is", sql, &[&NODE_SETTING]).await?;
        let found: i64 = column(&row, 0, "system_identifier")?;
        let name: Option<String> = column(&row, 1, NODE_SETTING)?;
        let is_cluster = system.is_none_or(|system| system.0 == found.cast_unsigned());
        let is_node = name.is_none_or(|name| name.is_empty() || name == node.to_string());
        Ok(is_cluster && is_node)
    }
}
