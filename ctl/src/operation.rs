//! Requests an action and waits until it is done.
//!
//! The request has an idempotency key, so it can be repeated if its answer was lost. An unavailable monitor does not
//! end the wait: it may be restarting, and the operation is recorded. Only `--timeout` ends the wait, with outcome
//! `timeout`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::progress::{EventPrinter, PAUSE};
use crate::{output, text};
use client::{ClientError, MonitorClient, idempotency_key};
use shared::api::{
    ApiError, GroupSummary, OperationOutcome, OperationResult, OperatorAction, SummaryLevel,
};
use shared::ids::FormationId;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The longest `wait_ms` of a request.
const LONG_POLL: Duration = Duration::from_secs(10);
/// Added to the time limit, for an answer that is already on its way.
const LAST_ANSWER: Duration = Duration::from_millis(500);

/// How long to wait for an action.
#[derive(Debug, clap::Args)]
pub struct WaitOptions {
    /// Does not wait for the result
    #[arg(long)]
    pub no_wait: bool,
    /// Maximum time to wait for the result; the operation itself continues
    #[arg(long, env = "PGTANDEM_TIMEOUT", value_name = "SECONDS", default_value_t = 60)]
    pub timeout: u64,
}

/// The same for work that grows with the data.
#[derive(Debug, clap::Args)]
pub struct LongWait {
    /// Does not wait for the result
    #[arg(long)]
    no_wait: bool,
    /// Maximum time to wait for the result; the operation itself continues [default: no limit]
    #[arg(long, env = "PGTANDEM_TIMEOUT", value_name = "SECONDS")]
    timeout: Option<u64>,
}

impl From<LongWait> for WaitOptions {
    fn from(wait: LongWait) -> Self {
        Self { no_wait: wait.no_wait, timeout: wait.timeout.unwrap_or(u64::MAX) }
    }
}

/// Performs the actions in turn, until one fails.
pub async fn perform_all(
    context: &CommandContext,
    actions: impl IntoIterator<Item = OperatorAction>,
    wait: &WaitOptions,
) -> Result<CommandExit, CommandFailure> {
    for action in actions {
        let exit = perform(context, &action, wait).await?;
        if exit != CommandExit::Done {
            return Ok(exit);
        }
    }
    Ok(CommandExit::Done)
}

/// Requests the action, waits, and prints the result.
pub async fn perform(
    context: &CommandContext,
    action: &OperatorAction,
    wait: &WaitOptions,
) -> Result<CommandExit, CommandFailure> {
    let client = context.client()?;
    let deadline = deadline_after(wait.timeout);
    let mut follower = if wait.no_wait || context.json {
        None
    } else {
        Some(EventPrinter::from_now(&client, context).await?)
    };
    let mut result = submit(&client, &context.formation, action, deadline).await?;
    if result.outcome == OperationOutcome::Accepted && !wait.no_wait {
        let waiting = OperationWait { client: &client, formation: &context.formation, deadline };
        result = match &mut follower {
            None => waiting.until_done(result).await?,
            Some(follower) => tokio::select! {
                result = waiting.until_done(result) => result?,
                never = follower.print_progress() => never,
            },
        };
    }
    if let Some(follower) = &mut follower {
        follower.print_rest().await;
    }
    if result.outcome == OperationOutcome::Timeout
        && let Some(outage) = outage(&client, &context.formation).await
    {
        result.reason = format!("{}; {}", result.reason, outage.text);
    }
    show(context, &result)?;
    let has_new_primary = result.outcome == OperationOutcome::Done && result.new_primary.is_some();
    if follower.is_some()
        && has_new_primary
        && let Some(outage) = outage(&client, &context.formation).await
        && outage.level == SummaryLevel::Bad
    {
        output::note(&format!("warning: {}", outage.text));
    }
    Ok(CommandExit::of_outcome(result.outcome))
}

/// The first line of `status` if the group takes no writes. It names the remedy.
async fn outage(client: &MonitorClient, formation: &FormationId) -> Option<GroupSummary> {
    let status = timeout(LAST_ANSWER, client.status(formation, None, 0)).await.ok()?.ok()?;
    if status.writable { None } else { status.summary }
}

/// Requests the action, and waits for its result without printing anything.
pub async fn result_of(
    client: &MonitorClient,
    formation: &FormationId,
    action: &OperatorAction,
    deadline: Instant,
) -> Result<OperationResult, CommandFailure> {
    let accepted = submit(client, formation, action, deadline).await?;
    if accepted.outcome != OperationOutcome::Accepted {
        return Ok(accepted);
    }
    OperationWait { client, formation, deadline }.until_done(accepted).await
}

/// The deadline for a time limit in seconds.
pub fn deadline_after(seconds: u64) -> Instant {
    let now = Instant::now();
    // Limited to a year, to avoid an overflow.
    now + Duration::from_secs(seconds.min(366 * 86_400))
}

/// Sends the request, and repeats it if the answer was lost.
pub async fn submit(
    client: &MonitorClient,
    formation: &FormationId,
    action: &OperatorAction,
    deadline: Instant,
) -> Result<OperationResult, CommandFailure> {
    let key = idempotency_key();
    let mut lost = false;
    loop {
        match client.action(formation, action, &key).await {
            Err(ClientError::Unreachable { maybe_delivered, why, .. })
                if lost || maybe_delivered =>
            {
                lost = true;
                if Instant::now() >= deadline {
                    let message = format!(
                        "the monitor's answer was lost ({why}); the request may have been recorded: see `pgtandem status`"
                    );
                    return Err(CommandFailure::new(
                        CommandExit::Unreachable,
                        "answer_lost",
                        message,
                    ));
                }
                sleep(PAUSE).await;
            }
            other => return Ok(other?),
        }
    }
}

/// Waits for the end of an operation.
struct OperationWait<'a> {
    client: &'a MonitorClient,
    formation: &'a FormationId,
    deadline: Instant,
}

impl OperationWait<'_> {
    async fn until_done(
        &self,
        accepted: OperationResult,
    ) -> Result<OperationResult, CommandFailure> {
        let mut last = accepted;
        let mut trouble = None;
        loop {
            let started = Instant::now();
            let left = self.deadline.saturating_duration_since(started);
            if left.is_zero() {
                return Ok(timed_out(last, trouble));
            }
            let wait_ms = u64::try_from(left.min(LONG_POLL).as_millis()).unwrap_or(u64::MAX);
            let poll = self.client.operation(self.formation, last.id, wait_ms);
            match timeout_at(self.deadline + LAST_ANSWER, poll).await {
                Ok(Ok(result)) if result.outcome != OperationOutcome::Accepted => {
                    return Ok(result);
                }
                Ok(Ok(result)) => (last, trouble) = (result, None),
                Ok(Err(error)) if is_passing(&error) => trouble = Some(error),
                Ok(Err(error)) => return Err(error.into()),
                Err(_) => return Ok(timed_out(last, trouble)),
            }
            if started.elapsed() < PAUSE {
                sleep(PAUSE.min(left)).await;
            }
        }
    }
}

/// Whether the same request may succeed a little later.
pub fn is_passing(error: &ClientError) -> bool {
    match error {
        ClientError::Unreachable { .. } => true,
        ClientError::Api { error: ApiError { code, .. }, .. } => {
            [CommandExit::Unreachable, CommandExit::TimedOut, CommandExit::Busy]
                .contains(&CommandExit::of_error(*code))
        }
        ClientError::Dropped
        | ClientError::Protocol { .. }
        | ClientError::BadToken(_)
        | ClientError::Setup(_) => false,
    }
}

fn timed_out(last: OperationResult, trouble: Option<ClientError>) -> OperationResult {
    let mut reason =
        format!("not done yet; operation {} continues: see `pgtandem status`", last.id);
    for cause in [Some(last.reason), trouble.map(|error| error.to_string())].into_iter().flatten() {
        if !cause.is_empty() {
            reason.push_str("; ");
            reason.push_str(&cause);
        }
    }
    OperationResult { outcome: OperationOutcome::Timeout, reason, ..last }
}

/// Prints a result.
pub fn show(context: &CommandContext, result: &OperationResult) -> Result<(), CommandFailure> {
    if context.json {
        return output::json(result);
    }
    output::text(&format!("{} (cluster {})", render(result), context.formation))
}

fn render(result: &OperationResult) -> String {
    let outcome = match result.outcome {
        OperationOutcome::Done => "done",
        OperationOutcome::Accepted => "accepted",
        OperationOutcome::Refused => "refused",
        OperationOutcome::Timeout => "timeout",
        OperationOutcome::Failed => "failed",
    };
    let mut line = format!("{outcome}: {}", result.reason);
    if result.id > 0 {
        line = format!("operation {} {line}", result.id);
    }
    if result.new_primary.is_some() && result.old_primary != result.new_primary {
        let old = text::or_dash(result.old_primary.as_ref());
        let new = text::or_dash(result.new_primary.as_ref());
        let timeline = text::or_dash(result.timeline);
        line = format!("{line}\nprimary: {old} -> {new}, timeline {timeline}");
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use shared::ids::TimelineId;

    fn result(outcome: OperationOutcome) -> OperationResult {
        OperationResult {
            id: 7,
            outcome,
            reason: "node2 is the primary".to_owned(),
            old_primary: Some("node1".parse().unwrap()),
            new_primary: Some("node2".parse().unwrap()),
            timeline: Some(TimelineId(3)),
            started_at: "2026-01-02T03:04:05Z".parse().unwrap(),
            finished_at: None,
            difference: None,
        }
    }

    #[test]
    fn a_result_names_both_primaries() {
        assert_eq!(
            render(&result(OperationOutcome::Done)),
            "operation 7 done: node2 is the primary\nprimary: node1 -> node2, timeline 3"
        );
    }

    #[test]
    fn a_timeout_says_that_the_operation_goes_on() {
        let result = timed_out(result(OperationOutcome::Accepted), None);
        assert_eq!(result.outcome, OperationOutcome::Timeout);
        assert!(result.reason.contains("operation 7 continues"));
    }
}
