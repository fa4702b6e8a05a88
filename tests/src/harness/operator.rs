//! The operator's command.

use super::binaries;
use super::cluster::TestCluster;
use super::marks::RunningRequest;
use super::process::command;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use shared::api::{OperationOutcome, OperationResult};
use std::time::Duration;
use tokio::process::Command;

/// Longer than the command's own time limit.
const LIMIT: Duration = Duration::from_secs(90);

/// The result of the command.
#[derive(Clone, Debug)]
pub struct CommandAnswer {
    /// The exit code.
    pub code: i32,
    /// Standard output as one JSON value; `Null` if it is something else.
    pub json: Value,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl CommandAnswer {
    /// The text of a field.
    pub fn text(&self, field: &str) -> &str {
        self.json.get(field).and_then(Value::as_str).unwrap_or_default()
    }
}

impl TestCluster {
    /// Runs `pgtandem` with `--json`.
    pub async fn pgtandem(&self, arguments: &[&str]) -> Result<CommandAnswer> {
        self.pgtandem_as_text(&[&["--json"], arguments].concat()).await
    }

    /// Runs `pgtandem` as people do.
    pub async fn pgtandem_as_text(&self, arguments: &[&str]) -> Result<CommandAnswer> {
        let mut command = command(&binaries::ours("pgtandem")?);
        self.monitor().access().of_operator(&mut command);
        let mut command = Command::from(command);
        command.env("PGTANDEM_MONITOR", self.monitor().url()).args(arguments);
        command.kill_on_drop(true);
        let output = tokio::time::timeout(LIMIT, command.output()).await;
        let output = output.with_context(|| format!("pgtandem {arguments:?} does not end"))??;
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        Ok(CommandAnswer {
            code: output.status.code().context("pgtandem was killed")?,
            json: serde_json::from_str(&stdout).unwrap_or_default(),
            stdout,
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }

    /// Requests an action that must succeed.
    pub async fn perform(&self, arguments: &[&str]) -> Result<OperationResult> {
        let _hurry = RunningRequest::begin();
        let answer = self.pgtandem(arguments).await?;
        let outcome = format!("pgtandem {arguments:?}: {answer:?}");
        ensure!(answer.code == 0, "{outcome}");
        let result: OperationResult = serde_json::from_value(answer.json).context(outcome)?;
        ensure!(result.outcome == OperationOutcome::Done, "pgtandem {arguments:?}: {result:?}");
        Ok(result)
    }

    /// Requests an action that must be rejected; returns the reason code.
    pub async fn refused(&self, arguments: &[&str]) -> Result<String> {
        let answer = self.pgtandem(arguments).await?;
        ensure!(answer.code == 3, "pgtandem {arguments:?} was to be refused: {answer:?}");
        Ok(answer.text("reason").to_owned())
    }
}
