//! `pgtandem demo`: runs a cluster and a writer on this machine, kills the primary and measures the outage.
//!
//! The monitor, the keepers and PostgreSQL are real. Nothing outside the temporary directory is changed.

mod cluster;
mod writer;

use self::cluster::{APPLICATION, DemoCluster};
use self::writer::DemoWriter;
use crate::config::CommonArgs;
use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::{operation, output};
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use client::{ClientCredentials, ClientOptions, MonitorClient, parse_monitor_urls};
use serde_json::json;
use shared::api::{CreateToken, GroupStatus, OperationOutcome, OperatorAction, TokenRole};
use shared::application::{ApplicationLogin, SqlName};
use shared::ids::{FormationId, NodeName};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The time limit of each step on a slow machine.
const TIMEOUT: Duration = Duration::from_mins(2);
/// How long the writer runs before the kill, and after the recovery.
const CALM: Duration = Duration::from_secs(3);

/// Starts a whole cluster on this machine, kills its primary, and measures the outage
#[derive(Debug, clap::Args)]
pub struct DemoCommand {
    /// Keeps the cluster running at the end, and prints how to use it
    #[arg(long)]
    keep: bool,
    /// How many data nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=5))]
    nodes: u8,
    /// How many monitors; of several, the leader is killed together with the primary
    #[arg(long, default_value = "1", value_parser = PossibleValuesParser::new(["1", "3", "5"]).try_map(|it| it.parse::<usize>()))]
    monitors: usize,
    /// The directory of PostgreSQL's binaries
    #[arg(long, value_name = "DIR", env = "PGTANDEM_BIN_DIR")]
    bin_dir: Option<PathBuf>,
}

/// The results of the demo.
struct DemoResult {
    outage: Duration,
    acknowledged: usize,
    lost: usize,
    old: String,
    new: String,
    leader: Option<NodeName>,
}

impl DemoCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        // The environment may name another cluster.
        let context = &CommandContext::new(CommonArgs {
            formation: Some(formation()?),
            json: context.json,
            verbose: context.verbose,
            ..CommonArgs::default()
        })?;
        let mut cluster = DemoCluster::new(self.bin_dir.clone())?;
        let outcome = tokio::select! {
            outcome = self.play(context, &mut cluster) => outcome,
            _ = tokio::signal::ctrl_c() => Err(fault("interrupted; stopping everything")),
        };
        let measured = match outcome {
            Ok(measured) => measured,
            Err(failure) => {
                output::note(&cluster.last_words());
                cluster.stop();
                return Err(failure);
            }
        };
        if self.keep {
            cluster.keep();
            output::note(&cluster.how_to_use());
        } else {
            cluster.stop();
        }
        let seconds = measured.outage.as_secs_f64();
        if context.json {
            output::json(&json!({
                "outage_s": seconds,
                "acknowledged": measured.acknowledged,
                "lost": measured.lost,
                "old_primary": measured.old,
                "new_primary": measured.new,
                "killed_monitor": measured.leader,
                "directory": self.keep.then(|| cluster.dir().to_owned()),
            }))?;
        } else {
            output::text(&format!(
                "outage {seconds:.2} s, acknowledged {}, lost {}",
                measured.acknowledged, measured.lost
            ))?;
        }
        Ok(if measured.lost == 0 { CommandExit::Done } else { CommandExit::Internal })
    }

    async fn start(
        &self,
        context: &CommandContext,
        cluster: &mut DemoCluster,
    ) -> Result<DemoRun, CommandFailure> {
        let monitors = if self.monitors == 1 {
            "a monitor".to_owned()
        } else {
            format!("{} monitors", self.monitors)
        };
        output::note(&format!(
            "starting {monitors} and {} nodes in {}",
            self.nodes,
            cluster.dir().display()
        ));
        cluster.start_monitor(None)?;
        for number in 1..=self.nodes {
            cluster.start_node(number)?;
        }
        let mut demo_run =
            DemoRun { client: client(cluster)?, formation: formation()?, verbose: context.verbose };
        if self.monitors > 1 {
            demo_run.until(cluster, "monitor", |_| true).await?;
            let wanted = CreateToken { role: TokenRole::Monitor, expires_in_s: None };
            let created = demo_run.client.create_token(&demo_run.formation, &wanted).await?;
            for _ in 1..self.monitors {
                cluster.start_monitor(created.token.as_deref())?;
            }
            demo_run.client = client(cluster)?;
        }
        demo_run
            .until(cluster, "primary with synchronous standbys", |it| self.is_complete(it))
            .await?;
        demo_run.create_application(context, &cluster.password).await?;
        Ok(demo_run)
    }

    fn is_complete(&self, status: &GroupStatus) -> bool {
        let monitors = status.monitors.as_ref().map_or(1, |list| list.connected);
        monitors == self.monitors && all_well(status, self.nodes)
    }

    async fn play(
        &self,
        context: &CommandContext,
        cluster: &mut DemoCluster,
    ) -> Result<DemoResult, CommandFailure> {
        let demo_run = self.start(context, cluster).await?;
        let mut writer = DemoWriter::start(writer::login(&cluster.addresses(), &cluster.password))
            .await
            .map_err(|e| fault(&e))?;
        tokio::time::sleep(CALM).await;
        let before = demo_run.status().await?;
        let old = before.primary.as_ref().map_or_default(ToString::to_string);
        output::note(&format!(
            "a client writes rows; {old} is the primary: killing its keeper and its PostgreSQL (SIGKILL)"
        ));
        let leader = before.monitors.and_then(|list| list.leader);
        let killed = Instant::now();
        if let Some(leader) = &leader {
            output::note(&format!("{leader} leads the monitors: killing it too"));
            cluster.kill_monitor(leader.as_str());
        }
        cluster.kill(&old)?;
        let after = demo_run
            .until(cluster, "new primary that accepts writes", |status| {
                status.writable && status.primary.as_ref().is_some_and(|name| name.as_str() != old)
            })
            .await?;
        writer.acknowledged_since(Instant::now(), TIMEOUT).await.map_err(|e| fault(&e))?;
        let new = after.primary.as_ref().map_or_default(ToString::to_string);
        output::note(&format!("{new} took over; restarting the keeper of {old}"));
        cluster.restart(&old)?;
        cluster.restart_monitor()?;
        demo_run
            .until(cluster, "return of the old primary", |status| self.is_complete(status))
            .await?;
        tokio::time::sleep(CALM).await;
        let ledger = writer.stop().await;
        let primary =
            cluster.address_of(&new).ok_or_else(|| fault("the new primary has no address"))?;
        let lost = writer::lost(&writer::login(&[primary], &cluster.password), &ledger)
            .await
            .map_err(|e| fault(&e))?;
        Ok(DemoResult {
            outage: ledger.outage(killed),
            acknowledged: ledger.len(),
            lost,
            old,
            new,
            leader,
        })
    }
}

fn fault(text: &str) -> CommandFailure {
    CommandFailure::new(CommandExit::Internal, "demo", text)
}

fn client(cluster: &DemoCluster) -> Result<MonitorClient, CommandFailure> {
    let urls = parse_monitor_urls(&cluster.monitor_url());
    let urls = urls.map_err(|_| fault("the monitor has no address"))?;
    let admin =
        ClientCredentials::default().with_token(&cluster.secrets.admin_token.to_string())?;
    Ok(MonitorClient::new(urls, ClientOptions::default(), admin)?)
}

fn formation() -> Result<FormationId, CommandFailure> {
    "default".parse().map_err(|_| fault("no default cluster"))
}

/// Whether every node has reached its goal and the sync set is complete.
fn all_well(status: &GroupStatus, nodes: u8) -> bool {
    status.writable
        && status.nodes.len() == usize::from(nodes)
        && status.sync.pending.is_none()
        && status.sync.members.len() + 1 == status.nodes.len()
        && status.nodes.iter().all(|node| node.reported_state == node.goal_state)
}

/// Prints the progress.
struct DemoRun {
    client: MonitorClient,
    formation: FormationId,
    verbose: bool,
}

impl DemoRun {
    async fn create_application(
        &self,
        context: &CommandContext,
        password: &str,
    ) -> Result<(), CommandFailure> {
        let name: SqlName = APPLICATION.parse().map_err(|_| fault("no name"))?;
        let login = Box::new(ApplicationLogin {
            user: name.clone(),
            database: name,
            verifier: postgres::scram::verifier_of_any(password),
            replaces_password: false,
            must_exist: false,
        });
        let action = OperatorAction::CreateApplication { login, from: Vec::new() };
        let deadline = operation::deadline_after(TIMEOUT.as_secs());
        let result = operation::result_of(&self.client, &self.formation, &action, deadline).await?;
        if result.outcome != OperationOutcome::Done {
            return Err(fault(&result.reason));
        }
        super::config::until_applied(context, &self.client, result, deadline).await.map(drop)
    }

    async fn status(&self) -> Result<GroupStatus, CommandFailure> {
        Ok(self.client.status(&self.formation, None, 0).await?)
    }

    /// Waits until the status satisfies `what`, and prints its summary.
    async fn until(
        &self,
        cluster: &mut DemoCluster,
        what: &str,
        holds: impl Fn(&GroupStatus) -> bool,
    ) -> Result<GroupStatus, CommandFailure> {
        let begun = Instant::now();
        let mut shown = Vec::new();
        let mut seen = None;
        while begun.elapsed() < TIMEOUT {
            cluster.check_alive()?;
            // The monitor may still be starting.
            let answer = self.client.status(&self.formation, seen, 500).await;
            let Ok(status) = answer else {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            seen = Some(status.revision);
            // Positions change all the time, so only states are compared.
            let states: Vec<_> =
                status.nodes.iter().map(|node| (node.reported_state, node.goal_state)).collect();
            if states != shown && self.verbose {
                output::note(&format!("\n{}", super::status::render(&status)));
                shown = states;
            }
            if holds(&status) {
                if let Some(summary) = &status.summary
                    && status.writable
                {
                    output::note(&format!("  {}", summary.text));
                }
                return Ok(status);
            }
        }
        Err(fault(&format!("no {what} after {} s", TIMEOUT.as_secs())))
    }
}
