//! What all commands need: the monitor, the formation, and the output format.

use crate::config::{CommandFile, CommonArgs, StoredNode};
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::login::{StoredLogin, StoredLogins};
use crate::target::TypedTarget;
use client::{ClientCredentials, ClientError, ClientOptions, MonitorClient, MonitorUrl};
use program::logging::LogFormat;
use shared::api::{ErrorReason, MonitorList, NodeIdentity};
use shared::ids::FormationId;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::OnceLock;

/// The options from flags, environment, login and file, in this order of precedence.
#[derive(Debug)]
pub struct CommandContext {
    /// May be empty: not every command needs a monitor.
    pub monitors: Vec<MonitorUrl>,
    /// The formation.
    pub formation: FormationId,
    pub target: TypedTarget,
    /// Whether to print JSON.
    pub json: bool,
    /// Whether to print all events of an operation.
    pub verbose: bool,
    /// The format of logs.
    pub log_format: LogFormat,
    /// The file of `--config`.
    pub given_file: Option<PathBuf>,
    /// Whether `--monitor` was given.
    is_named: bool,
    /// The user's login for these monitors.
    login: Option<StoredLogin>,
    /// The socket of the monitor on this host, if no other monitor is given.
    socket: Option<PathBuf>,
    /// The node on this host, if its keeper's file names the monitor.
    pub node: Option<StoredNode>,
    /// The error of a file of this host that may name the monitor.
    unusable_file: Option<String>,
    /// The error of the file of logins. `login` and `logout` work without it, and replace it.
    unusable_logins: Option<String>,
    /// The first client that the command has used.
    used: OnceLock<MonitorClient>,
}

impl CommandContext {
    /// Combines the options. Logins and the host's files name a monitor only if none is given.
    pub fn new(args: CommonArgs) -> Result<Self, CommandFailure> {
        let configuration =
            |why| CommandFailure::new(CommandExit::Configuration, "configuration", why);
        let given = args.config.as_deref().map(CommandFile::read).transpose();
        let given = given.map_err(configuration)?;
        let logins = StoredLogins::load();
        let (unusable_logins, logins) =
            (logins.as_ref().err().cloned(), logins.unwrap_or_default());
        let mut monitors = args.monitor;
        let uses_host = given.is_none() && monitors.is_empty();
        let own = if uses_host {
            CommandFile::own().map_err(configuration)?
        } else {
            CommandFile::default()
        };
        // It also counts if a login or another file names the monitor.
        let own_formation = if own.monitors().is_empty() { own.common.formation } else { None };
        let mut unusable_file = None;
        let file = match given {
            Some(file) => file,
            None if monitors.is_empty() && logins.of(&[]).is_none() => CommandFile::of_host()
                .unwrap_or_else(|why| {
                    unusable_file = Some(why);
                    CommandFile::default()
                }),
            None => CommandFile::default(),
        };
        let is_named = !monitors.is_empty();
        let (socket, node) = if is_named {
            (None, CommandFile::node_of_environment(&monitors))
        } else {
            monitors = file.monitors().to_vec();
            (file.socket(), file.node())
        };
        let login = if socket.is_none() { logins.of(&monitors) } else { None };
        if let Some(login) = login
            && !is_named
        {
            login.add_monitors(&mut monitors);
        }
        if let Some(node) = &node
            && !monitors.is_empty()
        {
            node.add_monitors(&mut monitors);
        }
        let formation = match args.formation.or(own_formation).or(file.common.formation) {
            Some(formation) => formation,
            None => "default".parse().map_err(|error: shared::ids::InvalidName| {
                CommandFailure::new(CommandExit::Internal, "default_formation", error.to_string())
            })?,
        };
        Ok(Self {
            monitors,
            formation,
            target: TypedTarget::default(),
            json: args.json || file.common.json,
            verbose: args.verbose || file.common.verbose,
            log_format: args.log_format.or(file.common.log_format).unwrap_or_default(),
            given_file: args.config,
            is_named,
            login: login.cloned(),
            socket,
            node,
            unusable_file,
            unusable_logins,
            used: OnceLock::new(),
        })
    }

    /// The arguments with which another `pgtandem` addresses the same monitors.
    pub fn monitor_arguments(&self) -> Vec<OsString> {
        let mut all = Vec::new();
        if self.is_named {
            all.extend(self.monitors.iter().map(|url| format!("--monitor={url}").into()));
        }
        if let Some(file) = &self.given_file {
            all.extend(["--config".into(), file.into()]);
        }
        all
    }

    /// A client of the monitor.
    pub fn client(&self) -> Result<MonitorClient, CommandFailure> {
        if let Some(why) = &self.unusable_logins {
            return Err(CommandFailure::new(CommandExit::Configuration, "configuration", why));
        }
        let mut monitors = self.monitors.clone();
        // The socket needs no encryption, whatever URL the monitor has for others.
        if self.socket.is_some() {
            monitors = client::parse_monitor_urls("localhost").unwrap_or_default();
        }
        if monitors.is_empty() {
            let why = self.unusable_file.as_deref().unwrap_or("no monitor was given");
            let message = format!(
                "{why}; use `pgtandem login URL`, --monitor URL, PGTANDEM_MONITOR, or `monitor` in /etc/pgtandem/pgtandem.toml"
            );
            return Err(CommandFailure::new(CommandExit::Configuration, "no_monitor", message));
        }
        let mut credentials =
            ClientCredentials { user: user(), socket: self.socket.clone(), ..Default::default() };
        let token =
            set_variable("PGTANDEM_TOKEN").or_else(|| Some(self.login.as_ref()?.token.clone()));
        if self.socket.is_none() {
            monitors = monitors.iter().map(|url| url.for_token(token.as_deref())).collect();
        }
        if let Some(token) = token {
            credentials = credentials.with_token(&token)?;
        } else if let Some(node) = &self.node
            && self.socket.is_none()
        {
            credentials.trust_certificates(node.authority.as_deref());
            credentials.token = node.identity.as_ref().map(NodeIdentity::as_token);
        }
        let client = MonitorClient::new(monitors, ClientOptions::default(), credentials)?;
        self.used.get_or_init(|| client.clone());
        Ok(client)
    }

    /// Stores the URLs of all monitors with the login, so that later commands work while one is down.
    pub fn learn(&self, list: &MonitorList) {
        if set_variable("PGTANDEM_TOKEN").is_some() {
            return;
        }
        let Some(before) = self.login.as_ref() else {
            return;
        };
        let mut login = before.clone();
        login.learn(list);
        if login != *before
            && let Ok(mut logins) = StoredLogins::load()
        {
            logins.update(login);
            if let Err(error) = logins.save() {
                tracing::debug!("cannot store the URLs of the monitors: {error}");
            }
        }
    }

    /// Adds the way out to an error that the stored login may have caused. A login hides the monitor of this host.
    pub fn with_remedy(&self, failure: CommandFailure) -> CommandFailure {
        if self.login.is_none()
            || self.used.get().is_none()
            || set_variable("PGTANDEM_TOKEN").is_some()
        {
            return failure;
        }
        let mut error = failure.to_api_error();
        let is_rejected = error.is(ErrorReason::ExpiredToken) || error.is(ErrorReason::BadToken);
        let is_unreachable =
            matches!(failure, CommandFailure::Client(ClientError::Unreachable { .. }));
        let has_socket = || CommandFile::of_host().is_ok_and(|file| file.socket().is_some());
        error.message += if (is_rejected || is_unreachable) && has_socket() {
            "; this command has used your stored login: after `pgtandem logout` it uses the monitor of this host, which needs no token"
        } else if is_rejected {
            "; it is your stored login: replace it with `pgtandem login URL`, or remove it with `pgtandem logout`"
        } else {
            return failure;
        };
        CommandFailure::Here(error)
    }

    /// Why the command's output may be out of date.
    pub fn warning(&self) -> Option<String> {
        self.used.get()?.warning()
    }
}

/// The operator's name from the environment, for the events.
pub fn user() -> Option<String> {
    ["PGTANDEM_USER", "SUDO_USER", "USER", "LOGNAME"].into_iter().find_map(set_variable)
}

fn set_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
