//! `pgtandem passwords`.

use super::site::read_key;
use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::deadline_after;
use crate::progress::PAUSE;
use crate::{output, text};
use shared::api::RotatePasswords;
use std::path::PathBuf;
use tokio::time::{Instant, sleep};

/// Manages the passwords of pgtandem's own roles in PostgreSQL
#[derive(Debug, clap::Args)]
pub struct PasswordsCommand {
    #[command(subcommand)]
    what: PasswordsAction,
}

#[derive(Debug, clap::Subcommand)]
enum PasswordsAction {
    /// Gives the roles new passwords, and waits until all nodes have them; replication continues
    Rotate {
        /// Takes the passwords of another site, from its output of `pgtandem-keeper site-key`
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
        /// Changes them at the active site although no other site has them yet
        #[arg(long, conflicts_with = "key")]
        alone: bool,
        #[command(flatten)]
        limit: WaitLimit,
    },
    /// Waits until all nodes have the present passwords
    Wait(WaitLimit),
}

#[derive(Debug, clap::Args)]
struct WaitLimit {
    /// Maximum time to wait for the nodes, in seconds; the change continues
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    timeout: u64,
}

impl PasswordsCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let (client, formation) = (context.client()?, &context.formation);
        let (mut change, limit) = match self.what {
            PasswordsAction::Rotate { key, alone, limit } => {
                let key = key.as_deref().map(read_key).transpose()?;
                (client.rotate_passwords(formation, &RotatePasswords { key, alone }).await?, limit)
            }
            PasswordsAction::Wait(limit) => (client.password_change(formation).await?, limit),
        };
        let deadline = deadline_after(limit.timeout);
        while !change.done && Instant::now() < deadline {
            sleep(PAUSE).await;
            change = client.password_change(formation).await?;
        }
        if context.json {
            output::json(&change)?;
        } else if !change.done {
            let nodes = text::names(&change.waiting_for);
            output::note(&format!(
                "pgtandem: these nodes may still accept former passwords: {nodes}; each must run with its keeper, and replay the change. Do not rotate again: use 'pgtandem passwords wait'"
            ));
        } else if change.is_standby_cluster {
            output::text(
                "all keepers of this site have the passwords. The roles get them when the active site does: print 'pgtandem-keeper site-key' here, and run 'pgtandem passwords rotate --key FILE' there",
            )?;
        } else {
            output::text("all nodes accept only the present passwords")?;
        }
        Ok(if change.done { CommandExit::Done } else { CommandExit::TimedOut })
    }
}
