//! `pgtandem prometheus`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output;
use client::{ClientCredentials, ClientError, ClientOptions, MonitorClient, MonitorUrl};
use postgres::durable;
use postgres::owner::SystemUser;
use serde_json::json;
use shared::api::{CreateToken, TokenRole};
use std::path::PathBuf;

const ALERTS: &str = include_str!("../../../deploy/monitoring/alerts.yaml");

/// Prints a configuration of Prometheus, and writes the files that it needs
#[derive(Debug, clap::Args)]
pub struct PrometheusCommand {
    /// The directory for the alert rules, the root certificate and a token with the role viewer. Existing rules and a
    /// valid token are kept
    #[arg(long, default_value = "/etc/prometheus")]
    dir: PathBuf,
}

impl PrometheusCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let client = context.client()?;
        let status = client.status(&context.formation, None, 0).await?;
        let listed = client.monitor_list().await?.monitors;
        let mut urls: Vec<MonitorUrl> =
            listed.iter().filter_map(|it| it.url.as_ref()?.parse().ok()).collect();
        if urls.is_empty() {
            urls = client.monitors();
        }
        let urls: Vec<_> = urls.iter().map(MonitorUrl::as_https).collect();
        let dir = std::path::absolute(&self.dir).unwrap_or(self.dir);
        let [alerts, root, token] = ["pgtandem-alerts.yaml", "pgtandem-root.crt", "pgtandem-token"]
            .map(|name| dir.join(name));
        let owner = SystemUser::by_name("prometheus").unwrap_or_else(|_| SystemUser::current());
        let write = |path, text: &str, mode| {
            durable::write(path, text.as_bytes(), mode, &owner).map_err(|error| {
                let message = format!(
                    "{}; install Prometheus, or choose another --dir",
                    program::causes::in_full(&error)
                );
                CommandFailure::new(CommandExit::Configuration, "directory", message)
            })
        };
        write(&root, &client.authority().await?, 0o644)?;
        if !alerts.exists() {
            write(&alerts, ALERTS, 0o644)?;
        }
        let before = program::input::read(&token).unwrap_or_default();
        if before.is_empty() || try_token(&urls, &String::from_utf8_lossy(&before)).await.is_err() {
            // No token is created that cannot be stored.
            write(&token, "\n", 0o600)?;
            let created = client
                .create_token(
                    &context.formation,
                    &CreateToken { role: TokenRole::Viewer, expires_in_s: None },
                )
                .await?;
            write(&token, &created.token.unwrap_or_default(), 0o600)?;
        }
        let monitors: Vec<_> =
            urls.iter().map(|url| url.to_string().replace("https://", "")).collect();
        let keepers: Vec<_> = status.nodes.iter().map(|node| &node.rest).collect();
        let [alerts, root, token] =
            [&alerts, &root, &token].map(|path| json!(path.to_string_lossy()));
        let text = format!(
            include_str!("prometheus/configuration.txt"),
            alerts = alerts,
            root = root,
            token = token,
            monitors = json!(monitors),
            keepers = json!(keepers)
        );
        if context.json {
            output::json(&json!({ "files": [alerts, root, token], "configuration": text }))?;
        } else {
            output::script(&text)?;
        }
        Ok(CommandExit::Done)
    }
}

async fn try_token(urls: &[MonitorUrl], token: &str) -> Result<(), ClientError> {
    let credentials = ClientCredentials::default().with_token(token)?;
    MonitorClient::new(urls.to_vec(), ClientOptions::default(), credentials)?
        .formations()
        .await
        .map(drop)
}
