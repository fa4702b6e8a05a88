//! The processes of a server, by their titles (`init_ps_display` in `ps_status.c`). This works while the server
//! accepts no connection, or a lock on a catalog blocks every query.
//!
//! Titles serve to end processes that are in the way, and to show progress. No safety rule depends on one.

use crate::process::{self, ProcessHandle};
use rustix::process::Signal;
use std::time::Duration;

/// The names of all roles of pgtandem begin with this.
const OWN_ROLES: &str = "pgtandem_";
/// No login takes longer, unless it waits.
const LOGIN: Duration = Duration::from_secs(5);

/// What a child of the postmaster does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChildRole {
    /// It replays WAL.
    Startup {
        /// The file that it reads.
        segment: Option<String>,
    },
    /// It receives WAL.
    Walreceiver,
    /// It copies the upstream's failover slots.
    SlotSync,
    /// It writes checkpoints.
    Checkpointer,
    /// It runs the archive command.
    Archiver,
    /// It summarizes WAL for incremental backups.
    Summarizer,
    /// It has no influence on sessions and standbys.
    Helper,
    /// It sends WAL or a base backup.
    Walsender {
        /// The role of its client.
        user: String,
    },
    /// It serves a client.
    Session {
        /// The role of its client.
        user: String,
        /// Such as `idle` or `SELECT waiting`; empty without `update_process_title`.
        activity: String,
    },
    /// Anything else.
    Other,
}

/// A child of the postmaster.
#[derive(Clone, Debug)]
pub struct ServerChild {
    /// The process ID.
    pub pid: i32,
    /// What it does.
    pub role: ChildRole,
    postmaster: i32,
}

impl ServerChild {
    /// All children. Reading a title accesses the memory of its process, which can block.
    pub async fn all(postmaster: i32) -> Vec<Self> {
        let child = move |pid| Self { pid, role: ChildRole::of(pid), postmaster };
        let observe = move || process::children_of(postmaster).into_iter().map(child).collect();
        tokio::task::spawn_blocking(observe).await.unwrap_or_default()
    }

    /// Ends the processes that are connected to the upstream. A reload does not end a walreceiver that waits at the end of a
    /// timeline, which would later stream on that connection. Nor does it end a slot sync worker that waits for an answer,
    /// and some minor versions let a promotion wait for that.
    pub async fn end_upstream_clients(postmaster: i32) {
        for child in Self::all(postmaster).await {
            if matches!(child.role, ChildRole::Walreceiver | ChildRole::SlotSync) {
                child.terminate();
            }
        }
    }

    /// Ends the process like `pg_terminate_backend`.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Lets the archiver look at its queue. By itself it does that once a minute, or after a new segment.
    pub async fn wake_archiver(postmaster: i32) {
        for child in Self::all(postmaster).await {
            if child.role == ChildRole::Archiver {
                child.signal(Signal::USR1);
            }
        }
    }

    fn signal(&self, signal: Signal) {
        // Checked with the pidfd open, since the process ID may have been reused.
        if let Ok(Some(process)) = ProcessHandle::open(self.pid)
            && process::parent(self.pid) == Some(self.postmaster)
            && let Err(error) = process.signal(signal)
        {
            tracing::warn!(pid = self.pid, %error, "cannot signal process {}", self.pid);
        }
    }

    /// Whether it is a session of another program that may hold a lock, a snapshot or a buffer.
    pub fn may_block_replay(&self) -> bool {
        matches!(&self.role, ChildRole::Session { user, activity }
            if !user.starts_with(OWN_ROLES) && activity != "idle")
    }

    /// `None` if it is no session.
    pub(crate) fn describe_session(&self) -> Option<String> {
        let ChildRole::Session { user, activity } = &self.role else { return None };
        Some(format!("process {} of {user} ({activity})", self.pid))
    }

    /// Whether it serves another program than pgtandem.
    pub fn is_foreign(&self) -> bool {
        matches!(&self.role, ChildRole::Session { user, .. } | ChildRole::Walsender { user }
            if !user.starts_with(OWN_ROLES))
    }

    /// Whether it sends WAL to another program than a node.
    pub fn is_foreign_walsender(&self) -> bool {
        matches!(&self.role, ChildRole::Walsender { user } if !user.starts_with(OWN_ROLES))
    }

    /// Whether it is a session of pgtandem that waits for a lock to log in, or one of `keeper` that waits at all.
    /// Without titles, a new session of `keeper` counts.
    pub fn waits_for_lock(&self, keeper: &str) -> bool {
        let ChildRole::Session { user, activity } = &self.role else { return false };
        match activity.as_str() {
            "authentication waiting" | "startup waiting" => user.starts_with(OWN_ROLES),
            "" => user == keeper && process::age(self.pid).is_some_and(|age| age < LOGIN),
            other => user == keeper && other.ends_with(" waiting"),
        }
    }
}

impl ChildRole {
    /// The present role of a process. Can block.
    pub fn of(pid: i32) -> Self {
        Self::parse(&process::title(pid))
    }

    /// Reads `postgres: [CLUSTER: ]KIND ACTIVITY`, where the kind of a session is `USER DATABASE HOST`.
    fn parse(title: &str) -> Self {
        let Some(title) = title.strip_prefix("postgres: ") else { return Self::Other };
        let title = title.split_once(": ").map_or(title, |(_, rest)| rest);
        let words: Vec<_> = title.split_whitespace().collect();
        let is_host = |word: &&str| *word == "[local]" || word.ends_with(')') && word.contains('(');
        let host = words.iter().position(is_host);
        match (words.as_slice(), host) {
            (["walsender", user, ..], Some(_)) => Self::Walsender { user: (*user).to_owned() },
            ([user, ..], Some(host)) => {
                let activity = words.get(host + 1..).unwrap_or_default().join(" ");
                Self::Session { user: (*user).to_owned(), activity }
            }
            (["startup", "recovering", segment, ..], _) => {
                Self::Startup { segment: Some((*segment).to_owned()) }
            }
            (["startup", ..], _) => Self::Startup { segment: None },
            (["walreceiver", ..], _) => Self::Walreceiver,
            (["slotsync", "worker", ..], _) => Self::SlotSync,
            (["checkpointer", ..], _) => Self::Checkpointer,
            (["archiver", ..], _) => Self::Archiver,
            (["walsummarizer", ..], _) => Self::Summarizer,
            (["logger", ..] | ["io", "worker", ..], _) => Self::Helper,
            _ => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(user: &str, activity: &str) -> ChildRole {
        ChildRole::Session { user: user.to_owned(), activity: activity.to_owned() }
    }

    #[test]
    fn titles_are_read_with_and_without_a_cluster_name() {
        let segment = Some("000000010000000000000001".to_owned());
        let sender = |user: &str| ChildRole::Walsender { user: user.to_owned() };
        for (title, expected) in [
            ("archiver ", ChildRole::Archiver),
            ("archiver failed on 000000010000000000000001", ChildRole::Archiver),
            ("checkpointer ", ChildRole::Checkpointer),
            ("io worker 2", ChildRole::Helper),
            ("slotsync worker ", ChildRole::SlotSync),
            ("walsummarizer ", ChildRole::Summarizer),
            ("logger ", ChildRole::Helper),
            ("walsender archiver [local] streaming 0/3000060", sender("archiver")),
            ("walsender cdc app 10.0.0.7(4711) START_REPLICATION", sender("cdc")),
            ("archiver db [local] idle", session("archiver", "idle")),
            ("app app ::1(4711) idle in transaction", session("app", "idle in transaction")),
            ("app app [local] ", session("app", "")),
            ("walwriter ", ChildRole::Other),
            ("walreceiver streaming 0/3000060", ChildRole::Walreceiver),
            ("startup ", ChildRole::Startup { segment: None }),
            ("startup recovering 000000010000000000000001 waiting", ChildRole::Startup { segment }),
        ] {
            assert_eq!(ChildRole::parse(&format!("postgres: {title}")), expected, "{title}");
            assert_eq!(ChildRole::parse(&format!("postgres: 15/main: {title}")), expected);
        }
        assert_eq!(ChildRole::parse("/usr/bin/postgres -D /data"), ChildRole::Other);
        assert_eq!(ChildRole::parse(""), ChildRole::Other);
    }

    #[test]
    fn only_waits_for_locks_of_own_sessions_count() {
        let waits = |user, activity| {
            let child = ServerChild { pid: 0, role: session(user, activity), postmaster: 0 };
            child.waits_for_lock("pgtandem_keeper")
        };
        assert!(waits("pgtandem_keeper", "PARSE waiting"));
        assert!(waits("pgtandem_monitor", "startup waiting"));
        assert!(!waits("pgtandem_keeper", "SELECT waiting for 0/3000060"), "a probe commit");
        assert!(!waits("pgtandem_replicator", "SELECT waiting"), "a rewind");
        assert!(!waits("app", "startup waiting"));
    }
}
