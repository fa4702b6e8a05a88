//! The options with which a new group begins from an archive instead of with `initdb`.

use super::absolute;
use super::create::CopyMethod;
use crate::engine::{ArchiveConfig, ArchiveOptions};
use crate::failure::KeeperFailure;
use clap::Args;
use shared::api::ApiError;
use shared::backup::RestoreTarget;
use shared::ids::TimelineId;
use std::path::PathBuf;

/// The data with which a new group begins.
#[derive(Clone, Debug)]
pub struct GroupOrigin {
    pub source: BackupSource,
    pub target: RestoreTarget,
    pub timeline: Option<TimelineId>,
}

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct RestoreOptions {
    /// The first node of a new cluster restores a backup of this pgBackRest stanza, which it only reads. Other nodes
    /// ignore the --restore options.
    #[arg(long, env = "PGTANDEM_RESTORE_STANZA", value_name = "NAME")]
    restore_stanza: Option<String>,
    /// The configuration file of pgBackRest for that stanza [default: --pgbackrest-config].
    #[arg(long, env = "PGTANDEM_RESTORE_CONFIG", value_name = "FILE")]
    restore_config: Option<PathBuf>,
    /// In place of a stanza: restores a backup into the directory that is its last argument.
    #[arg(long, env = "PGTANDEM_RESTORE_BACKUP", value_name = "COMMAND")]
    restore_backup: Option<String>,
    /// Fetches the WAL for that backup, like --archive-get.
    #[arg(long, env = "PGTANDEM_RESTORE_GET", value_name = "COMMAND")]
    restore_get: Option<String>,
    /// Stops the replay at this time, such as '2026-01-31 12:00:00+00' [default: the end of the archive].
    #[arg(long, env = "PGTANDEM_RESTORE_TO_TIME", value_name = "TIME", value_parser = RestoreTarget::time)]
    restore_to_time: Option<RestoreTarget>,
    /// Stops it before this position.
    #[arg(long, env = "PGTANDEM_RESTORE_TO_LSN", value_name = "LSN", value_parser = RestoreTarget::lsn)]
    restore_to_lsn: Option<RestoreTarget>,
    /// Stops it at this restore point.
    #[arg(long, env = "PGTANDEM_RESTORE_TO_NAME", value_name = "NAME", value_parser = RestoreTarget::name)]
    restore_to_name: Option<RestoreTarget>,
    /// Follows the history of this timeline [default: the one that the source had at the target time, or else the newest].
    #[arg(long, env = "PGTANDEM_RESTORE_TIMELINE", value_name = "NUMBER")]
    restore_timeline: Option<std::num::NonZeroU32>,
}

impl RestoreOptions {
    /// Takes missing options from `file`.
    pub(super) fn or(self, file: Self) -> Self {
        Self {
            restore_stanza: self.restore_stanza.or(file.restore_stanza),
            restore_config: self.restore_config.or(file.restore_config),
            restore_backup: self.restore_backup.or(file.restore_backup),
            restore_timeline: self.restore_timeline.or(file.restore_timeline),
            restore_get: self.restore_get.or(file.restore_get),
            restore_to_time: self.restore_to_time.or(file.restore_to_time),
            restore_to_lsn: self.restore_to_lsn.or(file.restore_to_lsn),
            restore_to_name: self.restore_to_name.or(file.restore_to_name),
        }
    }

    /// `own` are the options of the archive that the group writes to.
    pub(super) fn validate(self, own: &ArchiveOptions) -> Result<Option<GroupOrigin>, ApiError> {
        let bad = |text: &str| KeeperFailure::BadRestore.error(text);
        let mut targets =
            [self.restore_to_time, self.restore_to_lsn, self.restore_to_name].into_iter().flatten();
        let (target, config) = (targets.next(), self.restore_config.map(absolute).transpose()?);
        if targets.next().is_some() {
            return Err(bad(
                "give only one of --restore-to-time, --restore-to-lsn and --restore-to-name",
            ));
        }
        let options = match (self.restore_stanza, &self.restore_backup, self.restore_get) {
            (None, None, None)
                if target.is_none() && config.is_none() && self.restore_timeline.is_none() =>
            {
                return Ok(None);
            }
            (stanza @ Some(_), None, None) => ArchiveOptions {
                stanza,
                config: config.or(own.config.clone()),
                ..ArchiveOptions::default()
            },
            (None, Some(_), get @ Some(_)) if config.is_none() => ArchiveOptions {
                push: Some("false %p".to_owned()),
                get,
                ..ArchiveOptions::default()
            },
            _ => {
                return Err(bad(
                    "a restore needs either --restore-stanza, or --restore-backup with --restore-get",
                ));
            }
        };
        if (&options.stanza, &options.config, &options.get) == (&own.stanza, &own.config, &own.get)
        {
            return Err(bad(
                "a new cluster must not write to the archive that it is restored from: give it another --pgbackrest-stanza, or other archive commands",
            ));
        }
        let renamed = |error: ApiError| {
            bad(&error
                .message
                .replace("--pgbackrest", "--restore")
                .replace("--archive", "--restore"))
        };
        Ok(options.validate().map_err(renamed)?.map(|archive| GroupOrigin {
            source: BackupSource { archive, command: self.restore_backup },
            target: target.unwrap_or_default(),
            timeline: self.restore_timeline.map(|number| TimelineId(number.get())),
        }))
    }
}

/// Where backups and their WAL come from.
#[derive(Clone, Debug)]
pub struct BackupSource {
    pub archive: ArchiveConfig,
    /// Restores a backup, for an archive without pgBackRest.
    pub command: Option<String>,
}

impl BackupSource {
    /// `None` if there is no program that restores.
    pub(crate) fn of(archive: &ArchiveConfig, methods: &[CopyMethod]) -> Option<Self> {
        let command = methods.iter().find(|method| matches!(method, CopyMethod::Command(_)));
        let command = if archive.is_pgbackrest() { None } else { Some(command?.to_string()) };
        Some(Self { archive: archive.clone(), command })
    }
}
