//! `pgtandem tls`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::deadline_after;
use crate::progress::PAUSE;
use crate::{output, text};
use serde_json::json;
use shared::api::{AuthorityChange, HttpsRequired};
use tokio::time::{Instant, sleep};

/// Manages the encryption of connections to the monitor
#[derive(Debug, clap::Args)]
pub struct TlsCommand {
    #[command(subcommand)]
    what: TlsAction,
}

#[derive(Debug, clap::Subcommand)]
enum TlsAction {
    /// Moves all keepers to https://, then ends plain HTTP except for health checks
    Require {
        /// Maximum time to wait for the keepers, in seconds; they continue to move
        #[arg(long, value_name = "SECONDS", default_value_t = 30)]
        timeout: u64,
    },
    /// Prints the CA's certificates, for clients of PostgreSQL, browsers and other programs
    Root,
    /// Replaces the CA: all nodes get new certificates, and clients may trust either CA
    RotateAuthority {
        /// Ends the trust in the former CA; operators and programs need tokens that name the new one
        #[arg(long)]
        finish: bool,
        /// Maximum time to wait for the nodes, in seconds; they continue to get certificates
        #[arg(long, value_name = "SECONDS", default_value_t = 30)]
        timeout: u64,
    },
}

impl TlsCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        match self.what {
            TlsAction::Require { timeout } => require(context, timeout).await,
            TlsAction::RotateAuthority { finish, timeout } => {
                rotate_authority(context, finish, timeout).await
            }
            TlsAction::Root => {
                let certificate = context.client()?.authority().await?;
                if context.json {
                    output::json(&json!({ "certificate": certificate }))?;
                } else {
                    output::script(&certificate)?;
                }
                Ok(CommandExit::Done)
            }
        }
    }
}

async fn rotate_authority(
    context: &CommandContext,
    finish: bool,
    timeout: u64,
) -> Result<CommandExit, CommandFailure> {
    let client = context.client()?;
    let deadline = deadline_after(timeout);
    let ask = async || {
        if finish { client.end_former_authority().await } else { client.replace_authority().await }
    };
    let mut answer = ask().await?;
    while !answer.done && Instant::now() < deadline {
        sleep(PAUSE).await;
        answer = ask().await?;
    }
    let AuthorityChange { done, waiting_for } = &answer;
    if context.json {
        output::json(&answer)?;
    } else if !done {
        let nodes = text::names(waiting_for);
        output::note(&format!(
            "pgtandem: these nodes do not have new certificates yet: {nodes}; start or upgrade their keepers, and run this command again"
        ));
    } else if finish {
        output::text("the former CA is trusted no longer")?;
    } else {
        output::text(
            "all nodes have new certificates, and both CAs are trusted. Give operators and programs new tokens, and clients the new 'pgtandem tls root'. Then run 'pgtandem tls rotate-authority --finish'",
        )?;
    }
    Ok(if *done { CommandExit::Done } else { CommandExit::TimedOut })
}

async fn require(context: &CommandContext, timeout: u64) -> Result<CommandExit, CommandFailure> {
    let client = context.client()?;
    let deadline = deadline_after(timeout);
    let mut answer = client.require_https().await?;
    while !answer.required && Instant::now() < deadline {
        sleep(PAUSE).await;
        answer = client.require_https().await?;
    }
    let HttpsRequired { required, waiting_for } = &answer;
    if context.json {
        output::json(&answer)?;
    } else if *required {
        output::text(
            "plain HTTP has ended, except for health checks: operators use https:// and 'pgtandem login'",
        )?;
    } else {
        let nodes = text::names(waiting_for);
        output::note(&format!(
            "pgtandem: plain HTTP is still allowed, since these keepers use it: {nodes}; start or upgrade them, and run this command again"
        ));
    }
    Ok(if *required { CommandExit::Done } else { CommandExit::TimedOut })
}
