//! Reads `postmaster.pid`, which contains one item per line (PostgreSQL's pidfile.h).
//!
//! PostgreSQL writes the file in place, so a read may return a part of it, and a dead server may have left it. Not
//! here: whether the process is alive ([`crate::postmaster`]).

use crate::datadir::DataDir;
use std::path::PathBuf;
use std::{fs, io};

/// The last line: the status of the postmaster (`PM_STATUS_*`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PidStatus {
    /// Not accepting connections yet.
    Starting,
    /// Being stopped.
    Stopping,
    /// Accepts connections, possibly read-only.
    Ready,
    /// In recovery with `hot_standby = off`: accepts no connections.
    Standby,
}

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PidFile {
    /// The process ID of the postmaster; negative for a server in single-user mode.
    pub pid: i32,
    /// The data directory as given to the server.
    pub data_dir: PathBuf,
    /// The start time in seconds since 1970.
    pub started_at: Option<i64>,
    /// Its port.
    pub port: Option<u16>,
    /// The directory of its first socket.
    pub socket_dir: Option<PathBuf>,
    /// The server listens on the network. Known only together with the status.
    pub listens: bool,
    /// `None` immediately after the start.
    pub status: Option<PidStatus>,
}

impl PidFile {
    /// Parses the content; `None` if it does not even contain the process ID.
    pub fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines().map(str::trim);
        let pid = lines.next()?.parse().ok()?;
        let data_dir = PathBuf::from(lines.next().unwrap_or_default());
        let started_at = lines.next().and_then(|line| line.parse().ok());
        let port = lines.next().and_then(|line| line.parse().ok());
        // The server resolves a relative one in its data directory.
        let socket_dir =
            lines.next().filter(|line| !line.is_empty()).map(|line| data_dir.join(line));
        let listens = lines.next().is_some_and(|address| !address.is_empty());
        // The skipped line is the shared memory key.
        let status = lines.nth(1).and_then(|line| match line {
            "starting" => Some(PidStatus::Starting),
            "stopping" => Some(PidStatus::Stopping),
            "ready" => Some(PidStatus::Ready),
            "standby" => Some(PidStatus::Standby),
            _ => None,
        });
        Some(Self { pid, data_dir, started_at, port, socket_dir, listens, status })
    }

    /// Reads the file of a data directory; `None` if it does not exist or is still empty. Blocks on the disk.
    pub fn read(dir: &DataDir) -> io::Result<Option<Self>> {
        match fs::read(dir.join("postmaster.pid")) {
            Ok(text) => Ok(Self::parse(&String::from_utf8_lossy(&text))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read() {
        let text = "123\n/data\n1700000000\n5433\n/run/x\nlocalhost\n   123   456\nready   \n";
        let file = PidFile::parse(text).unwrap();
        assert_eq!((file.pid, file.port), (123, Some(5433)));
        assert_eq!(file.socket_dir, Some(PathBuf::from("/run/x")));
        assert_eq!(file.status, Some(PidStatus::Ready));
        let no_tcp = "123\n/data\n1700000000\n5433\n/run/x\n\n   123   456\nstandby \n";
        assert_eq!(PidFile::parse(no_tcp).unwrap().status, Some(PidStatus::Standby));
    }

    #[test]
    fn damaged_files_are_read_up_to_the_damage() {
        damage::check_text("postmaster.pid", |text| {
            let Some(file) = PidFile::parse(text) else { return false };
            let first = text.lines().next().unwrap_or_default();
            assert_eq!(first.trim().parse(), Ok(file.pid));
            true
        });
    }

    #[test]
    fn a_half_written_file() {
        assert_eq!(PidFile::parse(""), None);
        let file = PidFile::parse("-7\n/data\n").unwrap();
        assert_eq!((file.pid, file.status), (-7, None));
    }
}
