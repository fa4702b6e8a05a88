//! The declaration of a cluster without hosts of its own, which the Job of the Helm chart sends. Helm keeps the history of
//! these values, so a return to earlier ones is deliberate.

use super::cluster::preview;
use super::plan::facts::DeclarationAnswer;
use super::plan::{Agenda, Awaited};
use super::rounds::{self, SetupTask};
use super::{refused, values};
use crate::context::CommandContext;
use crate::failure::CommandFailure;
use client::MonitorClient;
use shared::api::{ClusterDeclaration, DeclarationRequest, OperatorAction};
use shared::ids::FormationId;
use shared::settings::FormationKey;
use std::time::Duration;

#[derive(Debug, clap::Args)]
pub struct DeclareOptions {
    /// A setting of the cluster
    #[arg(long, value_name = "KEY=VALUE", value_parser = values::setting)]
    setting: Vec<(FormationKey, String)>,
    /// A parameter of PostgreSQL; the value `default` removes it
    #[arg(long, value_name = "NAME=VALUE", value_parser = postgres::config::assignment)]
    parameter: Vec<(String, String)>,
    /// Replaces all access rules by these
    #[arg(long, value_name = "RULE", num_args = 0..)]
    rules: Option<Vec<String>>,
}

struct DeclareTask<'a> {
    client: MonitorClient,
    formation: &'a FormationId,
    request: DeclarationRequest,
    changes: Vec<String>,
}

impl DeclareOptions {
    pub async fn declare(self, context: &CommandContext) -> Result<Vec<String>, CommandFailure> {
        let parameters = self
            .parameter
            .into_iter()
            .map(|(name, value)| (name, (value != "default").then_some(value)));
        let is_rule = |line: &String| line.trim().starts_with(|first| first != '#');
        let declaration = ClusterDeclaration {
            settings: self.setting.into_iter().collect(),
            parameters: parameters.collect(),
            has_all_rules: self.rules.is_some(),
            access_rules: self.rules.into_iter().flatten().filter(is_rule).collect(),
            ..ClusterDeclaration::default()
        };
        let request =
            DeclarationRequest { declaration, revert: true, ..DeclarationRequest::default() };
        let mut task = DeclareTask {
            client: context.client()?,
            formation: &context.formation,
            request,
            changes: Vec::new(),
        };
        rounds::run(&mut task).await?;
        Ok(task.changes)
    }
}

impl DeclareTask<'_> {
    async fn observe(&self) -> Result<DeclarationAnswer, CommandFailure> {
        let status = self.client.status(self.formation, None, 0).await?;
        if !status.writable && status.standby_cluster.is_none() {
            return Ok(DeclarationAnswer::Later("no node takes writes yet".to_owned()));
        }
        // During an upgrade, a monitor of the former release would reject a setting that it does not know.
        let version = env!("CARGO_PKG_VERSION");
        let monitors = self.client.monitor_list().await?.monitors;
        if monitors.iter().filter_map(|monitor| monitor.version.as_ref()).any(|own| own != version)
        {
            return Ok(DeclarationAnswer::Later("one runs another release".to_owned()));
        }
        preview(&self.client, self.formation, &self.request).await
    }
}

impl SetupTask for DeclareTask<'_> {
    type Step = ();

    async fn agenda(&mut self, _taken: &[()]) -> Result<Agenda<()>, CommandFailure> {
        let mut agenda = Agenda::new();
        match self.observe().await {
            Ok(DeclarationAnswer::Accepted(difference)) if difference.is_new => agenda.step(()),
            Ok(DeclarationAnswer::Accepted(difference)) => {
                for why in &difference.postponed {
                    agenda.wait(Awaited::Effect, why);
                }
            }
            Ok(DeclarationAnswer::Later(cause)) => agenda.wait(Awaited::Monitors, &cause),
            Ok(DeclarationAnswer::Forbidden) => {
                agenda.refuse(refused("forbidden", "this needs the token of an admin"));
            }
            Ok(DeclarationAnswer::Refused(error)) => {
                // The same upgrade may be restarting a standby.
                if error.is(shared::api::ErrorReason::TooFewStandbys) {
                    agenda.linger(Awaited::Effect);
                }
                agenda.refuse(CommandFailure::Here(error));
            }
            Err(failure) if rounds::may_pass(&failure) => {
                agenda.wait(Awaited::Monitors, &failure.to_string());
            }
            Err(failure) => agenda.refuse(failure),
        }
        Ok(agenda)
    }

    async fn take(&mut self, (): &()) -> Result<(), CommandFailure> {
        let action = OperatorAction::Declare { request: Box::new(self.request.clone()) };
        let result =
            self.client.action(self.formation, &action, &client::idempotency_key()).await?;
        self.changes
            .extend(result.difference.unwrap_or_default().changes.iter().map(ToString::to_string));
        Ok(())
    }

    /// The Job has a deadline.
    fn patience(&self) -> Duration {
        Duration::MAX
    }
}
