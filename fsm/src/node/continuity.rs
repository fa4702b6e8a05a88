//! Whether any server other than the one started by this keeper has run in the data directory. A position proves a
//! prefix only if the log was watched without a gap (docs/internals/safety.md, rule 19): the file names and numbers of
//! WAL written while no keeper was watching look like those of the group's log.
//!
//! Two signs show this: the server that `postmaster.pid` names, and the contents of `pg_control` after the server has
//! stopped. PostgreSQL writes both whenever it runs.
//!
//! The log of a primary stays proved if it still has its *landmark*, a stored hash of some WAL: what follows is its
//! own. The keeper moves the landmark to each new segment, and the slots of the other members keep that segment.
//!
//! The first node of a group defines its contents, and a group of one node has nothing to compare with. A promoted
//! primary whose log is pending does not serve while there are other members. One of them is elected. The log of a
//! standby is pending if its PostgreSQL has exited while no keeper ran, and has removed its lock file.
//!
//! As long as the log of a standby is not proved, its `pg_hba.conf` admits no other node, so no node fetches WAL from
//! it. A server that is started by hand while its keeper is stopped still has the earlier rules.

use serde::{Deserialize, Serialize};
use shared::lsn::Lsn;

/// A server process, as identified by `postmaster.pid`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServerProcess {
    /// Its process id.
    pub pid: i32,
    /// When it started, in seconds since 1970.
    pub started_at: i64,
}

/// The last server that the keeper watched in its data directory. This is stored durably.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum LastServer {
    /// None yet, or the keeper itself has changed the directory since. The next server found is accepted.
    #[default]
    Unknown,
    /// The keeper was about to start a server.
    Starting {
        /// A hash of `pg_control` before the start.
        control: String,
    },
    /// It was running.
    Running {
        /// Its process.
        server: ServerProcess,
    },
    /// It has stopped.
    Stopped {
        /// A hash of `pg_control` after the stop.
        control: String,
    },
}

/// The state of the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoundData {
    /// A running server.
    Running(ServerProcess),
    /// No server is running.
    Stopped {
        /// A hash of `pg_control`.
        control: String,
        /// The server that `postmaster.pid` still names: it crashed, and no other has run since.
        crashed: Option<ServerProcess>,
    },
}

/// The result of the comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogContinuity {
    /// Nothing has changed.
    Same,
    /// The next server was started by the keeper, or the last one has stopped.
    Next(LastServer),
    /// Another server has run, so the log must be proved again.
    Broken(LastServer),
}

impl LastServer {
    /// Compares the state of the data directory with the last server. `watched` means that this keeper process
    /// started that server or followed it until it stopped, so the state that it left needs no further check.
    pub fn compare(&self, found: &FoundData, watched: bool) -> LogContinuity {
        let next = match found {
            FoundData::Running(server) => Self::Running { server: *server },
            FoundData::Stopped { control, .. } => Self::Stopped { control: control.clone() },
        };
        if *self == next {
            return LogContinuity::Same;
        }
        let is_own = match (self, found) {
            (Self::Unknown, _) | (Self::Starting { .. }, FoundData::Running(_)) => true,
            (Self::Starting { control: before }, FoundData::Stopped { control, crashed }) => {
                watched || crashed.is_some() || control == before
            }
            (Self::Running { server }, FoundData::Stopped { crashed, .. }) => {
                if *crashed == Some(*server) {
                    return LogContinuity::Same;
                }
                watched
            }
            (Self::Running { .. }, FoundData::Running(_)) => watched,
            (Self::Stopped { .. }, _) => false,
        };
        if is_own { LogContinuity::Next(next) } else { LogContinuity::Broken(next) }
    }
}

/// A location in the log with a hash of its contents. A log that still has the same contents there continues the one
/// that was watched.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogLandmark {
    /// Where the bytes begin.
    pub at: Lsn,
    /// A hash of these bytes.
    pub hash: String,
    /// Their number; `None` for the header of a checkpoint record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub length: Option<u64>,
}

impl LogLandmark {
    /// Enough to contain commit records, which have their time.
    const LONGEST: u64 = 64 << 10;

    /// The start and the length of the next landmark, once a primary has flushed WAL of a later segment.
    pub fn next(known: Option<&Self>, flushed: Lsn, segment_size: u64) -> Option<(Lsn, u64)> {
        let start = Lsn(flushed.0.checked_sub(1)?.checked_div(segment_size)? * segment_size);
        let length = flushed.bytes_since(start).min(Self::LONGEST);
        known.is_none_or(|known| known.at < start).then_some((start, length))
    }

    /// The highest position at which a replication slot keeps its segment.
    pub fn kept_until(&self, segment_size: u64) -> Lsn {
        // The size is a power of two.
        Lsn(self.at.0 | segment_size.saturating_sub(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: ServerProcess = ServerProcess { pid: 7, started_at: 100 };
    const OTHER: ServerProcess = ServerProcess { pid: 9, started_at: 300 };

    fn stopped(control: &str) -> LastServer {
        LastServer::Stopped { control: control.to_owned() }
    }

    fn at_rest(control: &str, crashed: Option<ServerProcess>) -> FoundData {
        FoundData::Stopped { control: control.to_owned(), crashed }
    }

    #[test]
    fn starts_and_stops_by_the_keeper_are_no_gap() {
        let running = LastServer::Running { server: OWN };
        let starting = LastServer::Starting { control: "a".to_owned() };
        assert_eq!(
            starting.compare(&FoundData::Running(OWN), false),
            LogContinuity::Next(running.clone())
        );
        assert_eq!(running.compare(&FoundData::Running(OWN), false), LogContinuity::Same);
        assert_eq!(running.compare(&at_rest("b", None), true), LogContinuity::Next(stopped("b")));
        assert_eq!(stopped("b").compare(&at_rest("b", None), false), LogContinuity::Same);
    }

    /// The host lost power, or both processes were killed. No server has run since.
    #[test]
    fn a_crash_leaves_the_pid_file() {
        let running = LastServer::Running { server: OWN };
        assert_eq!(running.compare(&at_rest("c", Some(OWN)), false), LogContinuity::Same);
        let broken = LogContinuity::Broken(stopped("c"));
        assert_eq!(running.compare(&at_rest("c", Some(OTHER)), false), broken);
        assert_eq!(running.compare(&at_rest("c", None), false), broken);
    }

    #[test]
    fn other_servers_are_detected() {
        let other = LastServer::Running { server: OTHER };
        let broken = LogContinuity::Broken(other.clone());
        assert_eq!(stopped("a").compare(&FoundData::Running(OTHER), false), broken);
        let running = LastServer::Running { server: OWN };
        assert_eq!(running.compare(&FoundData::Running(OTHER), false), broken);
        // `pg_ctl restart` while the keeper is watching.
        assert_eq!(running.compare(&FoundData::Running(OTHER), true), LogContinuity::Next(other));
        let broken = LogContinuity::Broken(stopped("b"));
        assert_eq!(stopped("a").compare(&at_rest("b", None), false), broken);
        let starting = LastServer::Starting { control: "a".to_owned() };
        assert_eq!(starting.compare(&at_rest("b", None), false), broken);
    }

    #[test]
    fn a_state_without_a_last_server_accepts_any() {
        let first = LastServer::default();
        assert_eq!(first.compare(&at_rest("a", None), false), LogContinuity::Next(stopped("a")));
    }

    #[test]
    fn the_landmark_moves_once_for_each_segment() {
        let known = LogLandmark { at: Lsn(0x1028), hash: String::new(), length: None };
        let next = |flushed| LogLandmark::next(Some(&known), Lsn(flushed), 0x1000);
        assert_eq!((next(0x1800), next(0x2000)), (None, None));
        assert_eq!(next(0x2060), Some((Lsn(0x2000), 0x60)));
        assert_eq!(known.kept_until(0x1000), Lsn(0x1FFF));
    }
}
