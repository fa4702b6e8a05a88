//! Why a call of the archive has failed, or its answer is not accepted.

use postgres::durable::DurableError;
use postgres::transfer::TransferError;
use shared::history::InvalidHistory;
use std::io;

#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// With the output of the engine.
    #[error("{0}")]
    Engine(String),
    /// Some repositories cannot be read, and the others lack the file.
    #[error("{0}")]
    PartlyRead(String),
    #[error("the archive does not answer")]
    Timeout,
    #[error("cannot {0}: {1}")]
    Cannot(String, #[source] Box<Self>),
    #[error("{0} in the archive is damaged: {1}")]
    Damaged(String, #[source] serde_json::Error),
    #[error("the archive no longer has backup {0}")]
    Expired(String),
    #[error(
        "the archive belongs to another cluster ({0}), so nothing is stored there: restart the keepers with another stanza or directory, or without an archive; if that cluster is gone for good, run `pgtandem accept archive`"
    )]
    OtherOwner(String),
    #[error(
        "repo{0} had backups of this cluster, but has no stanza on this host, so nothing is stored there: mount it, or correct its path; if it is a new, empty one, run `pgtandem accept archive`"
    )]
    LostRepository(u32),
    #[error("repo{0} has no stanza yet, so no WAL is archived: `pgtandem backup now` creates it")]
    NewRepository(u32),
    #[error("site {site} has written to this archive within the last {minutes} minutes")]
    InUse { site: String, minutes: i64 },
    #[error(
        "site {0} is active in this archive, so this site archives nothing until its heartbeats have ended: stop one of the two, or give this one another archive"
    )]
    OtherSiteActive(String),
    #[error(
        "the archive has neither {0} nor a heartbeat, so it is not the one that the sites share; if it is their new one, run `pgtandem site promote --new-archive --fenced` at the active site"
    )]
    NotShared(String),
    #[error(
        "the archive does not return the {0} that was just stored: it must replace files named pgtandem.beat.*, without a cache"
    )]
    StaleRead(String),
    #[error(
        "the archive does not replace {0}, so the other site cannot tell whether this one runs: let the push command overwrite pgtandem.beat.*"
    )]
    BeatNotReplaced(String),
    #[error(
        "with a repository host, the keeper needs pgBackRest 2.55 or later; until then take backups on that host: {0}"
    )]
    RepositoryHost(#[source] TransferError),
    #[error("{0}: {1} is missing or cannot be run")]
    NoProgram(#[source] TransferError, String),
    #[error("WAL is discarded until the archive works again, and a backup follows then")]
    OpenGap,
    #[error(
        "database {0} has lost files, so a backup would lack it: run `pgtandem switchover`, or drop that database"
    )]
    LostDatabase(String),
    #[error(transparent)]
    Session(#[from] postgres::session::SessionError),
    #[error("the keeper is starting")]
    Starting,
    #[error(transparent)]
    Backup(TransferError),
    #[error(transparent)]
    History(#[from] InvalidHistory),
    #[error(transparent)]
    Passfile(#[from] DurableError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Disk(#[from] io::Error),
}

impl ArchiveError {
    pub fn cannot(what: impl Into<String>, cause: impl Into<Self>) -> Self {
        Self::Cannot(what.into(), Box::new(cause.into()))
    }

    pub fn is_partly_read(&self) -> bool {
        matches!(self, Self::PartlyRead(_))
    }
}
