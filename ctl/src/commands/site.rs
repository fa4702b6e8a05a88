//! `pgtandem site`.

mod status;

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::{LongWait, WaitOptions, perform, perform_all};
use crate::output;
use shared::api::{FollowSite, OperatorAction, SiteKey};
use shared::ids::NodeName;
use shared::settings::{InvalidDuration, parse_duration};
use shared::site::SiteHost;
use std::path::{Path, PathBuf};

/// Follows a cluster at another site, through its archive, and changes the active site
#[derive(Debug, clap::Args)]
pub struct SiteCommand {
    #[command(subcommand)]
    what: SiteAction,
}

#[derive(Debug, clap::Subcommand)]
enum SiteAction {
    /// Declares this site active in the archive, so that another site can take over from it
    Init {
        /// The name of this site
        name: String,
        #[command(flatten)]
        lease: LeaseOption,
        #[command(flatten)]
        wait: WaitOptions,
    },
    /// Makes this a standby cluster, before its first keeper starts
    Follow {
        /// The name of this site [default: that of the cluster]
        name: Option<String>,
        /// The output of `pgtandem-keeper site-key` at the other site, which contains passwords
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
        /// For a third site and further ones: serves reads, is never promoted, and writes nothing to the archive
        #[arg(long)]
        read_only: bool,
    },
    /// Shows which site is active, and how far this one is
    Status,
    /// Sets whether this site takes over by itself if the other one is lost, which needs a lease there
    Failover {
        /// automatic or manual
        how: SiteFailover,
        #[command(flatten)]
        wait: WaitOptions,
    },
    /// Also streams from servers of the other site while this one is a standby cluster, so that less is lost with it
    Link {
        /// The servers, such as 10.1.0.11 or db1.example.com:5433, or none
        #[arg(required = true, value_delimiter = ',')]
        hosts: Vec<String>,
        #[command(flatten)]
        wait: WaitOptions,
    },
    /// Ends the turn of this site: stops its primary, and hands over without loss of a commit
    Demote {
        #[command(flatten)]
        wait: WaitOptions,
    },
    /// Hands over like demote, and lets the other site take over without a command there
    Switchover {
        #[command(flatten)]
        wait: WaitOptions,
    },
    /// Stops PostgreSQL on all nodes of this site; an active site first hands over like demote
    Shutdown {
        /// Maximum time to wait for each of the two steps
        #[arg(long, env = "PGTANDEM_TIMEOUT", value_name = "SECONDS", default_value_t = 60)]
        timeout: u64,
    },
    /// Starts a site that was shut down, as a standby cluster
    Start {
        #[command(flatten)]
        wait: WaitOptions,
    },
    /// Lets clients write to a restored copy at this standby site, which continues to follow the active one
    Drill {
        /// The port of the copy
        #[arg(long, default_value_t = 5499)]
        port: u16,
        /// The node beside which it runs, with room for a second copy of the data [default: not the leader]
        #[arg(long)]
        node: Option<NodeName>,
        /// Ends the drill, and removes the copy with all that was written to it
        #[arg(long, conflicts_with_all = ["port", "node"])]
        end: bool,
        #[command(flatten)]
        wait: LongWait,
    },
    /// Makes this standby cluster the active site, or takes over from its outside primary
    Promote {
        /// Accepts that commits are lost which the other site has not archived, or the outside primary has not sent
        #[arg(long)]
        allow_data_loss: bool,
        /// Confirms that no client can reach the other site. With --lease none, an active site continues without its archive
        #[arg(long)]
        fenced: bool,
        #[command(flatten)]
        lease: LeaseOption,
        /// The archive is lost too: begins without it, and declares the turn in the one that the keepers have
        #[arg(long)]
        new_archive: bool,
        #[command(flatten)]
        wait: WaitOptions,
    },
}

/// What a standby cluster does if the active site is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum SiteFailover {
    /// It takes over
    Automatic,
    /// It waits for `pgtandem site promote`
    Manual,
}

/// The lease of a site.
#[derive(Debug, clap::Args)]
struct LeaseOption {
    /// How long the site may go on without reading the archive, 10s to 10min, or none [default: as before, or none]
    #[arg(long, value_name = "TIME", value_parser = lease)]
    lease: Option<u64>,
}

fn lease(text: &str) -> Result<u64, InvalidDuration> {
    if text.trim() == "none" { Ok(0) } else { parse_duration(text) }
}

impl SiteCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let (action, wait) = match self.what {
            SiteAction::Follow { name, key, read_only } => {
                return follow(context, &FollowSite { name, key: read_key(&key)?, read_only })
                    .await;
            }
            SiteAction::Status => return status::show(context).await,
            SiteAction::Init { name, lease, wait } => {
                (OperatorAction::InitSite { name, lease_ms: lease.lease }, wait)
            }
            SiteAction::Failover { how, wait } => {
                let automatic = how == SiteFailover::Automatic;
                (OperatorAction::SetSiteFailover { automatic }, wait)
            }
            SiteAction::Link { hosts, wait } => {
                let is_none = hosts.iter().all(|host| host.trim() == "none");
                let hosts = if is_none { Ok(Vec::new()) } else { parse_hosts(&hosts) };
                (OperatorAction::SetSiteLink { hosts: hosts? }, wait)
            }
            SiteAction::Shutdown { timeout } => {
                let actions = [OperatorAction::DemoteSite, OperatorAction::ShutDownSite];
                return perform_all(context, actions, &WaitOptions { no_wait: false, timeout })
                    .await;
            }
            SiteAction::Start { wait } => (OperatorAction::StartSite, wait),
            SiteAction::Drill { end: true, wait, .. } => (OperatorAction::EndDrill, wait.into()),
            SiteAction::Drill { node, port, wait, .. } => {
                (OperatorAction::BeginDrill { node, port }, wait.into())
            }
            SiteAction::Switchover { wait } => (OperatorAction::SwitchSite, wait),
            SiteAction::Demote { wait } => (OperatorAction::DemoteSite, wait),
            SiteAction::Promote { allow_data_loss, fenced, lease, new_archive, wait } => {
                let lease_ms = lease.lease;
                let action =
                    OperatorAction::PromoteSite { allow_data_loss, fenced, lease_ms, new_archive };
                (action, wait)
            }
        };
        let exit = perform(context, &action, &wait).await?;
        if exit == CommandExit::Done && !context.json {
            status::show_warnings(context).await?;
        }
        Ok(exit)
    }
}

fn parse_hosts(hosts: &[String]) -> Result<Vec<SiteHost>, CommandFailure> {
    let parsed: Result<Vec<SiteHost>, _> = hosts.iter().map(|host| host.parse()).collect();
    parsed.map_err(|error| CommandFailure::bad_value(error.to_string()))
}

async fn follow(
    context: &CommandContext,
    request: &FollowSite,
) -> Result<CommandExit, CommandFailure> {
    let (formation, other) = (&context.formation, &request.key.site);
    let followed = context.client()?.follow_site(formation, request).await?;
    if context.json {
        output::json(&followed)?;
    } else {
        output::text(&format!(
            "{formation} is a standby cluster of {other}; start its keepers with the archive options of {other}"
        ))?;
    }
    Ok(CommandExit::Done)
}

pub(super) fn read_key(path: &Path) -> Result<SiteKey, CommandFailure> {
    program::input::read_output(path, "pgtandem-keeper site-key")
        .map_err(|message| CommandFailure::new(CommandExit::Configuration, "site_key", message))
}
