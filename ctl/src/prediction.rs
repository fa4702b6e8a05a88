//! Prints predictions.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::WaitOptions;
use crate::{operation, output, text};
use shared::api::{OperatorAction, PredictedOutcome, PredictedStep, Prediction};
use std::collections::BTreeSet;

/// Whether to do it, or only to say what would come of it.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct DryRun {
    /// Changes nothing: predicts the result, or shows why the request would be rejected
    #[arg(long, conflicts_with = "no_wait")]
    dry_run: bool,
}

impl DryRun {
    /// Requests the action, or with `--dry-run` its prediction.
    pub async fn perform(
        self,
        context: &CommandContext,
        action: &OperatorAction,
        wait: &WaitOptions,
    ) -> Result<CommandExit, CommandFailure> {
        if !self.dry_run {
            warn(context, action).await;
            return operation::perform(context, action, wait).await;
        }
        let foreseen = context.client()?.predict(&context.formation, action).await?;
        show(context, &foreseen)?;
        Ok(exit(foreseen.outcome))
    }
}

/// Says before a planned change of the primary what will not work as before. The request itself reports any error.
async fn warn(context: &CommandContext, action: &OperatorAction) {
    let is_planned =
        matches!(action, OperatorAction::Switchover { .. } | OperatorAction::Promote { .. });
    if is_planned
        && let Ok(client) = context.client()
        && let Ok(foreseen) = client.predict(&context.formation, action).await
    {
        for warning in warnings(&foreseen) {
            output::note(&warning);
        }
    }
}

/// Those of each possible primary.
fn warnings(prediction: &Prediction) -> Vec<String> {
    let all = std::iter::once(prediction).chain(&prediction.alternatives);
    let texts: BTreeSet<_> = all.flat_map(|it| &it.warnings).collect();
    texts.into_iter().map(|text| format!("warning: {text}")).collect()
}

/// The exit code that the command would have without `--dry-run`.
fn exit(outcome: PredictedOutcome) -> CommandExit {
    match outcome {
        PredictedOutcome::TakesWrites
        | PredictedOutcome::Waits
        | PredictedOutcome::StandsStill
        | PredictedOutcome::ChangesNothing => CommandExit::Done,
        PredictedOutcome::Fails => CommandExit::Refused,
        PredictedOutcome::DoesNotEnd => CommandExit::TimedOut,
    }
}

/// Prints a prediction.
pub fn show(context: &CommandContext, prediction: &Prediction) -> Result<(), CommandFailure> {
    if context.json {
        return output::json(prediction);
    }
    output::text(&render(prediction))
}

fn render(prediction: &Prediction) -> String {
    let mut lines: Vec<_> = prediction.steps.iter().map(step).collect();
    if !lines.is_empty() {
        lines.push(String::new());
    }
    lines.extend(ends(prediction));
    lines.join("\n")
}

fn step(step: &PredictedStep) -> String {
    format!("{:>10}  {}: {}", shared::span::format_ms(step.after_ms), step.rule, step.reason)
}

/// The final state, with details that it does not imply.
pub fn ends(prediction: &Prediction) -> Vec<String> {
    let mut lines = vec![prediction.reason.clone()];
    for other in &prediction.alternatives {
        lines.push(format!("or, equally likely: {}", other.reason));
    }
    lines.extend(prediction.describe_replays());
    lines.extend(at_risk(prediction));
    lines.extend(warnings(prediction));
    lines
}

fn at_risk(prediction: &Prediction) -> Option<String> {
    if prediction.outcome == PredictedOutcome::ChangesNothing {
        return None;
    }
    // Waiting for a live node loses nothing.
    let only_waits = prediction.blocked_by.first().is_some_and(|blocker| {
        ["waiting_for_answers", "replaying"].contains(&blocker.code.as_str())
    });
    match (prediction.bytes_at_risk, &prediction.primary) {
        (Some(_), None) if only_waits => None,
        (Some(0), Some(_)) => Some("no acknowledged commit would be lost".to_owned()),
        (Some(bytes), Some(primary)) => Some(format!(
            "{primary} would lack at least {} that may have been acknowledged",
            text::bytes(bytes)
        )),
        (Some(0), None) => Some(
            "no node is promoted without proof that it has all commits; `pgtandem failover --allow-data-loss` would lose any that were acknowledged since the latest reports".to_owned(),
        ),
        (Some(bytes), None) => Some(format!(
            "no node is promoted without proof that it has all commits; `pgtandem failover --allow-data-loss` would lose at least {} that may have been acknowledged, by the latest reports",
            text::bytes(bytes)
        )),
        (None, Some(_) | None) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shared::api::{Blocker, PredictedReplay, ReplayStatus, SyncStatus};

    fn prediction(primary: Option<&str>, bytes_at_risk: Option<u64>) -> Prediction {
        Prediction {
            steps: vec![PredictedStep {
                after_ms: 3000,
                rule: "primary-dead".to_owned(),
                node: None,
                reason: "primary node1 failed".to_owned(),
            }],
            outcome: PredictedOutcome::TakesWrites,
            reason: "it would end".to_owned(),
            primary: primary.map(|name| name.parse().unwrap()),
            alternatives: Vec::new(),
            sync: SyncStatus {
                max_data_loss: None,
                outside_zone: None,
                in_force: None,
                members: Vec::new(),
                required: 0,
                pending: None,
                generation: None,
            },
            writable: true,
            writable_after_ms: Some(3000),
            replays: Vec::new(),
            blocked_by: Vec::new(),
            bytes_at_risk,
            warnings: Vec::new(),
        }
    }

    #[test]
    fn steps_and_end() {
        let mut prediction = prediction(Some("node2"), Some(0));
        prediction
            .alternatives
            .push(Prediction { reason: "it would end otherwise".to_owned(), ..prediction.clone() });
        assert_eq!(
            render(&prediction),
            "       3 s  primary-dead: primary node1 failed\n\nit would end\n\
             or, equally likely: it would end otherwise\nno acknowledged commit would be lost"
        );
    }

    #[test]
    fn what_is_at_risk() {
        let risk = |primary, bytes| at_risk(&prediction(primary, bytes)).unwrap_or_default();
        assert!(risk(Some("node2"), Some(100)).starts_with("node2 would lack at least 100 B"));
        assert!(risk(None, Some(100)).contains("--allow-data-loss"));
        assert_eq!(risk(None, None), "");
    }

    #[test]
    fn replays_are_named_and_are_no_reason_to_lose_data() {
        let mut foreseen = prediction(Some("node2"), Some(0));
        for (node, ms) in [("node2", 5000), ("node3", 12_000)] {
            let replay = ReplayStatus { bytes: 2 << 30, ms: Some(ms) };
            foreseen.replays.push(PredictedReplay { node: node.parse().unwrap(), replay });
        }
        assert_eq!(
            ends(&foreseen)[1],
            "writes would wait about 12 s for replay: \
             node2 has 2048 MB of WAL to replay (about 5 s) before it is promoted; \
             node3 has 2048 MB of WAL to replay (about 12 s) before it can confirm commits"
        );
        let mut waiting = prediction(None, Some(100));
        let code = "waiting_for_answers".to_owned();
        waiting.blocked_by.push(Blocker { code, nodes: Vec::new(), text: String::new() });
        assert_eq!(at_risk(&waiting), None);
    }

    #[test]
    fn exit_codes_are_those_of_the_real_thing() {
        let codes = [
            (PredictedOutcome::TakesWrites, 0),
            (PredictedOutcome::ChangesNothing, 0),
            (PredictedOutcome::Fails, 3),
            (PredictedOutcome::DoesNotEnd, 5),
        ];
        for (outcome, code) in codes {
            assert_eq!(exit(outcome).code(), code, "{outcome:?}");
        }
    }
}
