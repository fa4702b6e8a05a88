//! `pgtandem backup`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::{LongWait, perform};
use crate::output;
use crate::text::{TextTable, bytes, duration, or_dash};
use shared::Timestamp;
use shared::api::{BackupList, BackupStatus, ListedBackup, OperatorAction};
use shared::backup::BackupKind;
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
    let last = backups.age(now).zip(backups.span());
    let last = last
        .map_or_else(|| "none".to_owned(), |(age, span)| format!("{age}; restorable from {span}"));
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
            if *is_of_history { "" } else { "not of the present history" }.to_owned(),
        ]);
    }
    let status = &list.status;
    let mut lines = vec![table.render()];
    lines.extend(summary(status, chrono::Utc::now()));
    lines.extend(status.next.iter().map(|(kind, at)| format!("next {kind} backup: {}", time(*at))));
    lines.extend(status.verification.as_ref().map(|last| {
        let result = if last.succeeded { "verified" } else { "verification failed" };
        format!("{result} at {}: {}", time(last.at), last.text)
    }));
    lines.extend(
        status.failure.as_ref().map(|why| format!("warning: the last backup has failed: {why}")),
    );
    lines.join("\n")
}
