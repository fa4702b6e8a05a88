//! `pgtandem login` and `pgtandem logout`.

use crate::context::{self, CommandContext};
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::login::{StoredLogin, StoredLogins};
use crate::output;
use client::{ClientCredentials, ClientOptions, MonitorClient, MonitorUrl};
use serde_json::json;
use std::io::{self, IsTerminal as _};

/// Stores a monitor's URL and your token, so that other commands need neither
#[derive(Debug, clap::Args)]
pub struct LoginCommand {
    /// URLs of the monitor, separated by commas
    #[arg(value_name = "URL[,URL]", value_delimiter = ',', required = true)]
    url: Vec<MonitorUrl>,
    /// A token from `pgtandem token create --role ROLE` [default: read from standard input]
    #[arg(long)]
    token: Option<String>,
}

/// Removes what `login` has stored
#[derive(Debug, clap::Args)]
pub struct LogoutCommand {
    /// URLs of the monitor, separated by commas [default: all monitors]
    #[arg(value_name = "URL[,URL]", value_delimiter = ',')]
    url: Vec<MonitorUrl>,
}

impl LoginCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let token = match self.token {
            Some(token) => token,
            None => read_token()?,
        };
        let credentials = ClientCredentials { user: context::user(), ..Default::default() };
        let credentials = credentials.with_token(&token)?;
        let urls: Vec<_> = self.url.iter().map(|url| url.for_token(Some(&token))).collect();
        let client = MonitorClient::new(urls.clone(), ClientOptions::default(), credentials)?;
        // Nothing is stored unless the monitor accepts the token.
        client.formations().await?;
        let monitor: Vec<_> = urls.iter().map(ToString::to_string).collect();
        let mut logins = StoredLogins::load().unwrap_or_default();
        let token = token.trim().to_owned();
        let mut login = StoredLogin { monitor: monitor.clone(), token, listed: Vec::new() };
        let list = client.monitor_list().await?;
        if list.monitors.len() > 1 {
            login.learn(&list);
        }
        logins.add(login);
        let path = logins.save().map_err(|error| unsaved(&error))?;
        if context.json {
            output::json(&json!({ "monitor": monitor, "file": path }))?;
        } else {
            output::text(&format!("logged in to {}", monitor.join(", ")))?;
        }
        Ok(CommandExit::Done)
    }
}

impl LogoutCommand {
    #[expect(clippy::unused_async, reason = "all commands are run alike")]
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let urls: Vec<_> = self.url.iter().flat_map(MonitorUrl::meanings).collect();
        let mut logins = StoredLogins::load().unwrap_or_default();
        let removed = logins.remove(&urls);
        logins.save().map_err(|error| unsaved(&error))?;
        if context.json {
            output::json(&json!({ "removed": removed }))?;
        } else {
            output::text(if removed { "logged out" } else { "there was no login" })?;
        }
        Ok(CommandExit::Done)
    }
}

fn read_token() -> Result<String, CommandFailure> {
    if io::stdin().is_terminal() {
        output::note("token:");
    }
    let token = program::input::read_line().map_err(|error| {
        CommandFailure::bad_value(format!("cannot read the token from standard input: {error}"))
    })?;
    if token.trim().is_empty() {
        let message = "no token was given: paste it, or use --token";
        return Err(CommandFailure::new(CommandExit::BadArguments, "missing_token", message));
    }
    Ok(token)
}

fn unsaved(error: &io::Error) -> CommandFailure {
    let message = format!("cannot store the login: {error}");
    CommandFailure::new(CommandExit::Configuration, "configuration", message)
}
