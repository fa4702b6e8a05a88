//! Recognises a postmaster that cannot start the process for a session.
//!
//! It sends its error in the format of protocol 2, so a login only sees a broken connection. But it sends that before
//! it has read anything, whereas a session waits for its client.

use super::{SessionHost, SessionTarget};
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;

/// The first byte of an error message.
const ERROR: u8 = b'E';

impl SessionTarget {
    /// Whether the server on this host is at a limit of processes or of memory. Otherwise it may take all of `limit`.
    pub async fn cannot_fork(&self, limit: Duration) -> bool {
        let SessionHost::Socket(_) = self.host else { return false };
        let first_byte = async { UnixStream::connect(self.name()).await?.read_u8().await };
        matches!(tokio::time::timeout(limit, first_byte).await, Ok(Ok(ERROR)))
    }
}
