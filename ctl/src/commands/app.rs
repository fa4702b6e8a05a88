//! `pgtandem app`.
//!
//! What must hold: the password does not leave this process, and a generated one is printed whenever it may be in force.

use super::config::until_applied;
use super::uri::UriCommand;
use super::uri::parameters::ClientLibrary;
use super::uri::tls::TlsOptions;
use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::{self, deadline_after};
use crate::output;
use fsm::pgsettings::access_rules::rules_of;
use rand::distr::{Alphanumeric, SampleString as _};
use serde_json::json;
use shared::api::{OperationOutcome, OperatorAction};
use shared::application::{ApplicationLogin, SqlName};
use std::path::{Path, PathBuf};

/// About 190 bits.
const PASSWORD_LENGTH: usize = 32;

/// Gives an application its role, its database and its connection string
#[derive(Debug, clap::Args)]
pub struct AppCommand {
    #[command(subcommand)]
    what: AppAction,
}

#[derive(Debug, clap::Subcommand)]
enum AppAction {
    /// Creates a role with a password, its database and its access rule; prints the connection string and the root
    /// certificate
    Create(NewApplication),
}

#[derive(Debug, clap::Args)]
struct NewApplication {
    /// The name of the role
    name: SqlName,
    /// The database; an existing one keeps its owner [default: that of the role's access rule, or else its name]
    #[arg(long, value_name = "NAME")]
    dbname: Option<SqlName>,
    /// The networks of the application, or of the load balancers that it uses [default: those of each node]
    #[arg(long, value_name = "NETWORK", value_delimiter = ',')]
    from: Vec<String>,
    /// Reads the password from standard input, also for an existing role [default: a random one]
    #[arg(long)]
    password_stdin: bool,
    /// Gives an existing role a new random password, and creates nothing
    #[arg(long, conflicts_with = "password_stdin")]
    new_password: bool,
    /// The client library, for the connection string
    #[arg(long, value_enum, default_value_t = ClientLibrary::Libpq)]
    client: ClientLibrary,
    /// Writes the root certificate to this file instead of printing it, and names the file in the string
    #[arg(long, value_name = "FILE")]
    save_root: Option<PathBuf>,
    /// Prints only the connection string; `pgtandem tls root` prints the certificate
    #[arg(long)]
    uri_only: bool,
    /// Maximum time to wait for the result; the operation itself continues
    #[arg(long, env = "PGTANDEM_TIMEOUT", value_name = "SECONDS", default_value_t = 60)]
    timeout: u64,
}

impl AppCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let AppAction::Create(new) = self.what;
        let (client, formation) = (context.client()?, &context.formation);
        let (login, password) = new.login(&client.postgres_settings(formation).await?.hba)?;
        let status = client.status(formation, None, 0).await?;
        let has_tls = status.nodes.iter().any(|node| node.certified);
        let root = if has_tls { Some(client.authority().await?) } else { None };
        let uri = UriCommand::of_application(
            new.client,
            &login,
            password.clone(),
            new.tls(root.as_deref())?,
        );
        let settings = client.settings(formation).await?;
        let (uris, is_balanced) = uri.into_strings(&status, &settings).await?;
        if is_balanced && !new.from.is_empty() {
            output::note(
                "note: the string leads through the load balancer, so --from must include its addresses; `pgtandem uri --direct` avoids it",
            );
        }

        let deadline = deadline_after(new.timeout);
        let action =
            OperatorAction::CreateApplication { login: Box::new(login.clone()), from: new.from };
        let mut result = operation::result_of(&client, formation, &action, deadline).await?;
        if result.outcome == OperationOutcome::Failed {
            return Err(CommandFailure::new(CommandExit::Refused, "not_created", result.reason));
        }
        if result.outcome == OperationOutcome::Done {
            result =
                until_applied(context, &client, result.clone(), deadline).await.unwrap_or(result);
        }
        if password.is_some() {
            program::output::protect();
        }
        if context.json {
            output::json(&json!({
                "formation": formation, "outcome": result.outcome, "reason": result.reason,
                "user": login.user, "database": login.database, "password": password,
                "uri": uris.first(), "uris": uris, "root_certificate": root,
            }))?;
        } else {
            output::note(&format!("{} (cluster {formation})", result.reason));
            if password.is_some() {
                output::note("the connection string has the password, which is not shown again");
            }
            output::text(&uris.join("\n"))?;
            if let (Some(root), None, false) = (root, new.save_root, new.uri_only) {
                output::script(&root)?;
            }
        }
        Ok(CommandExit::of_outcome(result.outcome))
    }
}

impl NewApplication {
    /// With the password if it is a generated one.
    fn login(
        &self,
        rules: &[String],
    ) -> Result<(ApplicationLogin, Option<String>), CommandFailure> {
        let password = if self.password_stdin {
            program::input::read_line().map_err(|error| {
                CommandFailure::bad_value(format!(
                    "cannot read the password from standard input: {error}"
                ))
            })?
        } else {
            Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_LENGTH)
        };
        if password.is_empty() {
            return Err(CommandFailure::bad_value(
                "standard input has no password in its first line",
            ));
        }
        let own = rules_of(rules, &self.name);
        let admitted = own.iter().find_map(|rule| rule.split_whitespace().nth(1)?.parse().ok());
        let login = ApplicationLogin {
            user: self.name.clone(),
            database: self.dbname.clone().or(admitted).unwrap_or_else(|| self.name.clone()),
            verifier: postgres::scram::verifier_of_any(&password),
            replaces_password: self.password_stdin || self.new_password,
            must_exist: self.new_password,
        };
        Ok((login, (!self.password_stdin).then_some(password)))
    }

    fn tls(&self, root: Option<&str>) -> Result<TlsOptions, CommandFailure> {
        let file = match (root, &self.save_root) {
            (Some(root), Some(path)) => Some(save(root, path)?),
            (Some(_), None) => None,
            (None, None) => return Ok(TlsOptions::default()),
            (None, Some(_)) => {
                return Err(CommandFailure::bad_value(
                    "no node has a certificate of the monitor's CA: see `pgtandem status`, or leave out --save-root",
                ));
            }
        };
        Ok(if self.client == ClientLibrary::TokioPostgres {
            output::note(
                "note: tokio-postgres verifies the server only if its TLS connector has the root certificate",
            );
            TlsOptions::encrypting()
        } else {
            TlsOptions::verifying(file)
        })
    }
}

/// Returns the absolute path. Another file is not replaced.
fn save(root: &str, path: &Path) -> Result<String, CommandFailure> {
    let saved = match program::input::read(path) {
        Ok(before) if String::from_utf8_lossy(&before).contains(root.trim()) => Ok(()),
        _ => crate::user_file::create(path, root.as_bytes(), 0o644),
    };
    let saved = saved.and_then(|()| std::path::absolute(path));
    saved.map(|path| path.display().to_string()).map_err(|error| {
        let message = format!("cannot write {}: {error}; choose another file", path.display());
        CommandFailure::new(CommandExit::Configuration, "file", message)
    })
}
