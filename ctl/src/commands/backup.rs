//! `pgtandem backup`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::{LongWait, perform};
use crate::output;
use crate::text::{TextTable, bytes, duration, or_dash};
use shared::Timestamp;
use shared::api::{BackupList, BackupStatus, ListedBackup, OperatorAction, RepositoryStatus};
use shared::backup::{BackupDefect, BackupKind, StoredBackup};
use shared::ids::NodeName;

/// Takes, lists and tests backups
///
/// `pgtandem set formation backup-full '15 2 * * 0'` schedules them.
#[derive(Debug, clap::Args)]
pub struct BackupCommand {
    #[command(subcommand)]
    what: BackupAction,
}

#[derive(Debug, clap::Subcommand)]
enum BackupAction {
    /// Takes a backup of the primary
    Now {
        /// full, differential or incremental; the first backup is always a full one
        #[arg(long, default_value = "incremental")]
        kind: BackupKind,
        #[command(flatten)]
        wait: LongWait,
    },
    /// Shows the backups, and the span that can be restored
    List,
    /// Restores the newest backup beside a node, replays all archived WAL, starts the copy and removes it
    Verify {
        /// The node, which needs room for a second copy of the data [default: a standby]
        #[arg(long)]
        node: Option<NodeName>,
        #[command(flatten)]
        wait: LongWait,
    },
}

impl BackupCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let (action, wait) = match self.what {
            BackupAction::Now { kind, wait } => (OperatorAction::Backup { kind }, wait),
            BackupAction::Verify { node, wait } => (OperatorAction::VerifyBackup { node }, wait),
            BackupAction::List => {
                let list = context.client()?.backups(&context.formation).await?;
                if context.json {
                    output::json(&list)?;
                } else {
                    output::text(&render(&list))?;
                }
                return Ok(CommandExit::Done);
            }
        };
        perform(context, &action, &wait.into()).await
    }
}

/// The lines for `status`.
pub fn summary(backups: &BackupStatus, now: Timestamp) -> Vec<String> {
    let mut last = match (backups.age(now), backups.span()) {
        (Some(age), Some(span)) => format!("{age}; restorable from {span}"),
        (Some(age), None) => format!("{age}; no time is known to be restorable"),
        (None, _) => "none".to_owned(),
    };
    last.extend(backups.unarchived_commit_ms.map(|ms| {
        format!("; oldest unarchived commit: {} ago", duration(ms.max(1000) / 1000 * 1000))
    }));
    let tasks = backups.tasks.iter();
    let tasks =
        tasks.map(|it| format!("operation {}: {} on {}: {}", it.id, it.kind, it.node, it.step));
    std::iter::once(format!("last backup: {last}")).chain(tasks).collect()
}

fn render(list: &BackupList) -> String {
    let time = |time: Timestamp| time.format("%F %TZ").to_string();
    let mut table = TextTable::new(&[
        "Backup",
        "Kind",
        "Finished",
        "Took",
        "Timeline:LSN",
        "Data",
        "Stored",
        "Repo",
        "",
    ]);
    for ListedBackup { backup, is_of_history } in &list.backups {
        let seconds = (backup.finished_at - backup.started_at).num_seconds().unsigned_abs();
        table.row(vec![
            or_dash(backup.label.as_ref()),
            or_dash(backup.kind),
            time(backup.finished_at),
            duration(seconds.max(1) * 1000),
            or_dash(backup.end.map(|end| format!("{}:{}", end.timeline, end.lsn))),
            or_dash(backup.data_bytes.map(bytes)),
            or_dash(backup.stored_bytes.map(bytes)),
            or_dash(backup.repository),
            if *is_of_history { remark(backup) } else { "not of the present history" }.to_owned(),
        ]);
    }
    let status = &list.status;
    let mut lines = vec![table.render()];
    lines.extend(summary(status, chrono::Utc::now()));
    lines.extend(
        status.spans.iter().rev().skip(1).map(|span| format!("also restorable from {span}")),
    );
    if status.repositories.len() > 1 {
        lines.extend(status.repositories.iter().map(of_repository));
    }
    lines.extend(status.listed_at.map(|at| format!("checked for missing files at {}", time(at))));
    lines.extend(status.next.iter().map(|(kind, at)| format!("next {kind} backup: {}", time(*at))));
    lines.extend(status.next_verification.map(|at| format!("next verification: {}", time(at))));
    lines.extend(status.verification.as_ref().map(|last| {
        let result = if last.succeeded { "verified" } else { "verification failed" };
        format!("{result} at {}: {}", time(last.at), last.text)
    }));
    lines.extend(
        status.failure.as_ref().map(|why| format!("warning: the last backup has failed: {why}")),
    );
    lines.join("\n")
}

fn remark(backup: &StoredBackup) -> &'static str {
    if backup.defect == Some(BackupDefect::FailedTest) {
        "not trusted after a failed test"
    } else if backup.defect.is_some() {
        "has lost files"
    } else if backup.lacks.is_empty() {
        ""
    } else {
        "later WAL has a gap"
    }
}

fn of_repository(repository: &RepositoryStatus) -> String {
    let spans: Vec<_> = repository.spans.iter().map(ToString::to_string).collect();
    let spans = if spans.is_empty() { "nothing to restore".to_owned() } else { spans.join(", ") };
    format!("repo{}: {spans}", repository.number)
}
