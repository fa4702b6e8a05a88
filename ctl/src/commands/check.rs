//! `pgtandem check`.

mod arrivals;

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::deadline_after;
use crate::output;
use crate::progress::PAUSE;
use shared::api::GroupReadiness;
use shared::ids::NodeName;
use shared::span::format_ms;
use tokio::time::{Instant, sleep};

/// Checks whether a failover would work, and exits with 3 if not
///
/// Each keeper logs in at all other nodes, and checks its configuration, libraries, extensions, collations and archive. The
/// monitor compares settings, access rules and replication slots with those of the primary. This command connects to the
/// virtual IP and to each address of the load balancer. Nothing is changed.
#[derive(Debug, clap::Args)]
pub struct CheckCommand {
    /// Shows the results of the keepers' regular checks, without a new one
    #[arg(long)]
    no_wait: bool,
    /// Maximum time to wait for the keepers
    #[arg(long, env = "PGTANDEM_TIMEOUT", value_name = "SECONDS", default_value_t = 60)]
    timeout: u64,
}

#[derive(serde::Serialize)]
struct CheckResult<'a> {
    #[serde(flatten)]
    found: &'a GroupReadiness,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    addresses: Vec<arrivals::AddressArrival>,
}

impl CheckCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let (client, formation) = (context.client()?, &context.formation);
        let deadline = deadline_after(self.timeout);
        let mut found = if self.no_wait {
            client.checks(formation, None).await?
        } else {
            client.begin_check(formation).await?
        };
        while !found.waiting_for.is_empty() && Instant::now() < deadline {
            sleep(PAUSE).await;
            found = client.checks(formation, found.check).await?;
        }
        let addresses =
            if self.no_wait { Vec::new() } else { arrivals::check(&client, &mut found).await? };
        if context.json {
            output::json(&CheckResult { found: &found, addresses })?;
        } else {
            for arrival in addresses.iter().filter(|arrival| arrival.ok) {
                output::text(&arrival.text())?;
            }
            output::text(&render(&found))?;
        }
        Ok(match found {
            GroupReadiness { ready: true, .. } => CommandExit::Done,
            _ if found.failed.is_empty() => CommandExit::TimedOut,
            _ => CommandExit::Refused,
        })
    }
}

fn render(found: &GroupReadiness) -> String {
    let failed = found.failed.iter().map(|it| format!("failed: {} ({})", it.text, it.rule));
    let mut lines: Vec<_> = failed.collect();
    lines.extend(found.warnings.iter().map(|text| format!("warning: {text}")));
    let silences = found.longest_silence_ms.iter().filter(|(_, ms)| **ms > 0);
    let silences: Vec<_> =
        silences.map(|(node, ms)| format!("{node} {}", format_ms(*ms))).collect();
    if !silences.is_empty() {
        lines.push(format!("longest silences of the last day: {}", silences.join(", ")));
    }
    if found.withheld_failovers > 0 {
        lines.push(format!("failovers that a pause has withheld: {}", found.withheld_failovers));
    }
    if !found.waiting_for.is_empty() {
        let names: Vec<_> = found.waiting_for.iter().map(NodeName::as_str).collect();
        lines.push(format!("no result yet from {}: raise --timeout", names.join(", ")));
    }
    let formation = &found.formation;
    match found.failed.len() {
        0 if found.ready => lines.push(format!("cluster {formation} is ready for a failover")),
        0 => {}
        1 => lines.push(format!("cluster {formation} is not ready: 1 check has failed")),
        count => {
            lines.push(format!("cluster {formation} is not ready: {count} checks have failed"));
        }
    }
    lines.join("\n")
}
