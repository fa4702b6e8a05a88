//! `pgtandem upgrade`.

mod minor;

use super::site::read_key;
use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::{LongWait, perform};
use crate::output;
use shared::api::{GroupStatus, NodeStatus, OperatorAction};
use shared::settings::parse_duration;
use shared::upgrade::UpgradeOptions;
use std::path::PathBuf;
use std::time::Duration;

/// How often the steps of the nodes are printed, if they have changed.
const STEPS_INTERVAL: Duration = Duration::from_secs(2);

/// Upgrades PostgreSQL on all nodes, to a major version or to the installed minor one
///
/// Install the new version on each data host first. All nodes rehearse a major upgrade; if that fails, nothing has
/// changed. Then writes stop while pg_upgrade converts the catalogs. No data are copied. If enough standbys remain, one
/// is kept on the old version until `pgtandem upgrade finish`.
#[derive(Debug, clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    arg_required_else_help = true
)]
pub struct UpgradeCommand {
    #[command(subcommand)]
    what: Option<UpgradeAction>,
    /// The new major version, such as 18
    #[arg(long, value_name = "VERSION", required_unless_present = "minor")]
    to: Option<u32>,
    /// Restarts the nodes that run another minor version than is installed, with at most one switchover
    #[arg(long, conflicts_with_all = ["to", "max_outage", "keep", "drop_logical", "key", "no_wait"])]
    minor: bool,
    /// Changes nothing: rehearses, and shows the obstacles or the expected outage
    #[arg(long)]
    dry_run: bool,
    /// The old version resumes if writes have stopped for this time [default: 60s]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    max_outage: Option<u64>,
    /// The standby that stays on the old version for a rollback, or none [default: one, if enough remain]
    #[arg(long, value_name = "NODE")]
    keep: Option<String>,
    /// Accepts that the logical slots of PostgreSQL 15 and 16 are lost, and their subscriptions disabled
    #[arg(long)]
    drop_logical: bool,
    /// At a standby site: restores the upgraded data, with the new output of `pgtandem-keeper site-key`
    #[arg(long, value_name = "FILE", conflicts_with_all = ["dry_run", "max_outage", "keep", "drop_logical"])]
    key: Option<PathBuf>,
    #[command(flatten)]
    wait: LongWait,
}

#[derive(Debug, clap::Subcommand)]
enum UpgradeAction {
    /// Upgrades the standby that was kept on the old version; no rollback is possible afterwards
    Finish {
        #[command(flatten)]
        wait: LongWait,
    },
    /// Makes the standby that was kept on the old version the primary; the other nodes are cloned
    Rollback {
        /// Accepts that all commits since the upgrade are given up
        #[arg(long)]
        allow_data_loss: bool,
        #[command(flatten)]
        wait: LongWait,
    },
}

impl UpgradeCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let (action, wait) = match (self.what, self.to, self.key) {
            (Some(UpgradeAction::Finish { wait }), ..) => (OperatorAction::FinishUpgrade, wait),
            (Some(UpgradeAction::Rollback { allow_data_loss, wait }), ..) => {
                (OperatorAction::RollBackUpgrade { allow_data_loss }, wait)
            }
            (None, None, _) => {
                return minor::upgrade(context, self.dry_run, &self.wait.into()).await;
            }
            (None, Some(to), Some(key)) => {
                let key = read_key(&key)?;
                let (site, system_identifier) = (key.site, key.system_identifier);
                (OperatorAction::FollowUpgrade { to, site, system_identifier }, self.wait)
            }
            (None, Some(to), None) => {
                let max_outage_ms = self.max_outage.unwrap_or(UpgradeOptions::usual_outage_ms());
                let options = UpgradeOptions {
                    to,
                    dry_run: self.dry_run,
                    max_outage_ms,
                    drop_logical: self.drop_logical,
                };
                (OperatorAction::Upgrade { options, keep: self.keep }, self.wait)
            }
        };
        let (wait, can_cancel) = (wait.into(), matches!(action, OperatorAction::Upgrade { .. }));
        tokio::select! {
            exit = perform(context, &action, &wait) => exit,
            never = print_steps(context, can_cancel), if !context.json => never,
        }
    }
}

/// The events show the stages, and this what the nodes do in between.
async fn print_steps(context: &CommandContext, mut can_cancel: bool) -> ! {
    let (client, mut printed) = (context.client(), Vec::new());
    loop {
        tokio::time::sleep(STEPS_INTERVAL).await;
        if std::mem::take(&mut can_cancel) {
            output::note(
                "Ctrl-C does not end this operation: `pgtandem cancel` does, and `pgtandem watch` shows it",
            );
        }
        let Ok(client) = &client else { continue };
        let Ok(status) = client.status(&context.formation, None, 0).await else { continue };
        let lines = steps_of(&status);
        for line in lines.iter().filter(|line| !printed.contains(*line)) {
            output::note(&format!("{}  {line}", chrono::Utc::now().format("%H:%M:%S")));
        }
        printed = lines;
    }
}

fn steps_of(status: &GroupStatus) -> Vec<String> {
    let mut lines: Vec<_> =
        status.upgrade.iter().flat_map(|upgrade| super::status::upgrade_steps(upgrade)).collect();
    if lines.is_empty() {
        let is_long =
            |node: &&NodeStatus| node.step.as_ref().is_some_and(|step| step.elapsed_ms > 1000);
        for node in status.nodes.iter().filter(is_long) {
            lines.extend(super::status::step(node));
            lines.extend(node.warnings.iter().map(|text| format!("{}: {text}", node.name)));
        }
        let blockers = status.operation.iter().flat_map(|operation| &operation.blocked_by);
        lines.extend(blockers.map(|blocker| format!("waiting: {}", blocker.text)));
    }
    lines
}
