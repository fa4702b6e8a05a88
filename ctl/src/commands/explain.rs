//! `pgtandem explain`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::{output, prediction, text};
use shared::api::{GroupExplanation, OutageEstimate, Succession};
use shared::ids::NodeName;
use shared::span::format_ms;

/// Explains the current state, what the cluster is waiting for, and what would happen next
#[derive(Debug, clap::Args)]
pub struct ExplainCommand {
    /// Only this node
    #[arg(conflicts_with = "if_dies")]
    node: Option<NodeName>,
    /// Predicts what would happen if these nodes died now; `zone:NAME` stands for a whole zone
    #[arg(long, value_name = "NODE[,NODE]", value_delimiter = ',')]
    if_dies: Vec<String>,
}

impl ExplainCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        if !self.if_dies.is_empty() {
            return self.what_if(context).await;
        }
        let node = self.node.as_ref().map(NodeName::as_str);
        let explanation = context.client()?.explain(&context.formation, node).await?;
        if context.json {
            output::json(&explanation)?;
        } else {
            output::text(&render(&explanation))?;
        }
        Ok(CommandExit::Done)
    }

    async fn what_if(&self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let client = context.client()?;
        let explanation = client.explain_if_dies(&context.formation, &self.if_dies).await?;
        let foreseen = explanation.prediction.ok_or_else(|| {
            let message = "the monitor has sent no prediction";
            CommandFailure::new(CommandExit::Internal, "no_prediction", message)
        })?;
        prediction::show(context, &foreseen)?;
        Ok(CommandExit::Done)
    }
}

fn render(explanation: &GroupExplanation) -> String {
    let mut lines = explanation.sentences.clone();
    for blocker in &explanation.blocked_by {
        lines.push(format!("  waits for: {} [{}]", text::blocker(blocker), blocker.code));
    }
    if !explanation.wanting.is_empty() {
        lines.push("\nproblems (first per node):".to_owned());
    }
    for wanting in &explanation.wanting {
        lines.push(format!("  {} ({})", wanting.text, wanting.rule));
    }
    if let Some(succession) = &explanation.succession {
        lines.push(String::new());
        lines.extend(succeed(succession));
    }
    lines.join("\n")
}

/// The lines about the next primary.
fn succeed(succession: &Succession) -> Vec<String> {
    let Succession { ranking, prediction, outage } = succession;
    let mut lines = vec!["if the primary died now:".to_owned()];
    lines.extend(prediction::ends(prediction).into_iter().map(|line| format!("  {line}")));
    lines.extend(outage.iter().map(|outage| format!("  {}", last(outage))));
    let mut table = text::TextTable::new(&["Place", "Node", "Behind", "Replay", "Why"]);
    for row in ranking {
        table.row(vec![
            text::or_dash(row.place),
            row.node.to_string(),
            text::or_dash(row.lag_bytes.map(text::bytes)),
            text::replay_bytes(row.replay),
            row.reason.clone(),
        ]);
    }
    lines.push(String::new());
    lines.push(table.render());
    lines
}

fn last(outage: &OutageEstimate) -> String {
    let known = match outage.changes {
        0 => "typical; no change of the primary has been measured yet".to_owned(),
        1 => "as at the last change of the primary".to_owned(),
        changes => format!("from the last {changes} changes of the primary"),
    };
    let replay = match outage.replay_ms {
        0 => String::new(),
        ms => format!(", including {} of replay", format_ms(ms)),
    };
    format!(
        "writes would wait for about {} where its host dies, and {} where only its processes do{replay} ({known})",
        format_ms(outage.host_ms),
        format_ms(outage.processes_ms)
    )
}
