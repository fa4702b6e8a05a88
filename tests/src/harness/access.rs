//! How the programs under test reach the monitor: by plain HTTP, or by HTTPS with tokens.

use anyhow::{Context as _, Result, ensure};
use net::trust::TrustedAuthorities;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The time limit for an answer of a running monitor.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// A client for plain HTTP and for sockets.
pub fn client() -> Result<reqwest::ClientBuilder> {
    Ok(TrustedAuthorities::default().web_client()?.timeout(ANSWER_LIMIT))
}

/// The access to a monitor. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct MonitorAccess(Arc<SharedAccess>);

#[derive(Debug, Default)]
struct SharedAccess {
    is_secure: AtomicBool,
    logs_everything: AtomicBool,
    tokens: OnceLock<AccessTokens>,
}

#[derive(Debug)]
struct AccessTokens {
    keepers: String,
    operators: String,
}

impl MonitorAccess {
    /// By HTTPS, or by plain HTTP.
    pub fn new(is_secure: bool) -> Self {
        let access = Self::default();
        access.set_secure(is_secure);
        access
    }

    /// Changes between HTTPS and plain HTTP, for the commands that begin later.
    pub fn set_secure(&self, is_secure: bool) {
        self.0.is_secure.store(is_secure, Ordering::Relaxed);
    }

    /// Lets the programs that start later log everything, for a test that searches the logs for secrets.
    pub fn log_everything(&self) {
        self.0.logs_everything.store(true, Ordering::Relaxed);
    }

    /// The token with the role admin, if one is needed.
    pub fn admin_token(&self) -> Option<&str> {
        self.0.tokens.get().map(|tokens| tokens.operators.as_str())
    }

    /// Whether all connections are encrypted.
    pub fn is_secure(&self) -> bool {
        self.0.is_secure.load(Ordering::Relaxed)
    }

    /// The URL of an address.
    pub fn url(&self, address: &impl std::fmt::Display) -> String {
        let scheme = if self.is_secure() { "https" } else { "http" };
        format!("{scheme}://{address}")
    }

    /// Creates the tokens through the monitor's socket, as root may.
    pub async fn open(&self, socket: &Path) -> Result<()> {
        if !self.is_secure() || self.0.tokens.get().is_some() {
            return Ok(());
        }
        let client = client()?.unix_socket(socket).build()?;
        let create = async |role: &str| {
            let url = "http://localhost/v1/formations/default/tokens";
            let answer = client.post(url).json(&json!({ "role": role })).send().await?;
            let status = answer.status();
            let created: Value = answer.json().await?;
            ensure!(status.is_success(), "no token: {created}");
            Ok::<_, anyhow::Error>(
                created.get("token").and_then(Value::as_str).context("no token")?.to_owned(),
            )
        };
        let (keepers, operators) = (create("join").await?, create("admin").await?);
        self.0.tokens.get_or_init(|| AccessTokens { keepers, operators });
        Ok(())
    }

    /// Takes tokens that were made beforehand.
    pub fn use_tokens(&self, keepers: String, operators: String) {
        self.0.tokens.get_or_init(|| AccessTokens { keepers, operators });
    }

    /// The tokens, which must not be shown anywhere.
    pub fn secrets(&self) -> Vec<String> {
        let tokens = self.0.tokens.get().into_iter();
        tokens.flat_map(|tokens| [tokens.keepers.clone(), tokens.operators.clone()]).collect()
    }

    /// Sets the log level of a keeper or monitor.
    pub fn set_log_level(&self, command: &mut Command) {
        if self.0.logs_everything.load(Ordering::Relaxed) {
            command.env("PGTANDEM_LOG", "trace");
        }
    }

    /// Gives a keeper its token.
    pub fn of_keeper(&self, command: &mut Command) {
        self.set_log_level(command);
        if let Some(tokens) = self.0.tokens.get() {
            command.env("PGTANDEM_JOIN_TOKEN", &tokens.keepers);
        }
    }

    /// Gives an operator's command its token.
    pub fn of_operator(&self, command: &mut Command) {
        if let Some(tokens) = self.0.tokens.get() {
            command.env("PGTANDEM_TOKEN", &tokens.operators);
        }
    }
}
