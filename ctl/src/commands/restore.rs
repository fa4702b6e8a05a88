//! `pgtandem restore`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::{LongWait, deadline_after, perform, submit};
use crate::output;
use shared::api::OperatorAction;
use shared::backup::RestoreTarget;
use shared::ids::TimelineId;
use std::io::{IsTerminal as _, stdin};

/// How long the monitor may take to describe the restore, in seconds.
const PLAN_LIMIT: u64 = 30;

/// Sets the whole cluster back to an earlier state, from its backups
///
/// The primary first restores a copy beside its data, and continues to serve. If that fails, nothing has changed. Then
/// the copy replaces the data of all nodes, and all later commits are given up.
#[derive(Debug, clap::Args)]
pub struct RestoreCommand {
    #[command(flatten)]
    target: TargetOptions,
    /// Follows the history of this timeline, such as one that an earlier restore has given up
    #[arg(long, value_name = "NUMBER")]
    timeline: Option<u32>,
    /// Changes nothing: shows what would be done, or why the request would be rejected
    #[arg(long, conflicts_with = "no_wait")]
    dry_run: bool,
    /// For disks without room for a second copy: overwrites the data of a standby, or of the only node, at once
    #[arg(long)]
    in_place: bool,
    /// Does not ask for a confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    wait: LongWait,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct TargetOptions {
    /// Keeps the commits up to this time, such as '2026-01-31 12:00:00+00'
    #[arg(long, value_name = "TIME", value_parser = RestoreTarget::time)]
    to_time: Option<RestoreTarget>,
    /// Keeps the WAL before this position
    #[arg(long, value_name = "LSN", value_parser = RestoreTarget::lsn)]
    to_lsn: Option<RestoreTarget>,
    /// Keeps the commits before this restore point of `pg_create_restore_point`
    #[arg(long, value_name = "NAME", value_parser = RestoreTarget::name)]
    to_name: Option<RestoreTarget>,
    /// Keeps all that is archived, after the data of all nodes were lost or damaged
    #[arg(long)]
    to_latest: bool,
}

impl RestoreCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let TargetOptions { to_time, to_lsn, to_name, .. } = self.target;
        let (target, timeline) =
            (to_time.or(to_lsn).or(to_name).unwrap_or_default(), self.timeline.map(TimelineId));
        let action = |dry_run| OperatorAction::Restore {
            target: target.clone(),
            timeline,
            dry_run,
            in_place: self.in_place,
        };
        let plan = submit(
            &context.client()?,
            &context.formation,
            &action(true),
            deadline_after(PLAN_LIMIT),
        )
        .await?;
        if self.dry_run {
            let text = format!("{}.\nThis was a dry run: nothing was changed.", plan.reason);
            if context.json {
                output::json(&plan)?;
            } else {
                output::text(&text)?;
            }
            return Ok(CommandExit::Done);
        }
        if !self.yes {
            confirm(context, &plan.reason)?;
        }
        perform(context, &action(false), &self.wait.into()).await
    }
}

fn confirm(context: &CommandContext, plan: &str) -> Result<(), CommandFailure> {
    let refused = |why| Err(CommandFailure::new(CommandExit::Refused, "not_confirmed", why));
    if context.json || !stdin().is_terminal() {
        return refused(format!("add --yes to confirm this: {plan}"));
    }
    let (formation, mut answer) = (&context.formation, String::new());
    output::note(&format!("{plan}.\nTo continue, type the name of the cluster ({formation}):"));
    stdin().read_line(&mut answer)?;
    if answer.trim() != formation.as_str() {
        return refused("not confirmed; nothing was changed".to_owned());
    }
    Ok(())
}
