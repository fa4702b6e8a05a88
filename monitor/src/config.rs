//! The monitor's options, from flags, environment and file (in that order), and their conversion into a checked
//! configuration.

use crate::access::AccessPolicy;
use crate::hooks::{HookAudience, kinds};
use access::AccessOptions;
use formation::FirstSettings;
use hooks::{Hook, WebSender};
use peers::{SeveralConfig, SeveralOptions};
use platform::{PlatformConfig, PlatformOptions};
use shared::settings::GroupSettings;
use sqlx::postgres::PgConnectOptions;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

pub mod access;
pub mod formation;
pub mod peers;
pub mod platform;

pub use access::OwnCertificate;

/// All addresses, and the port that keepers and the operator's command use by default.
const DEFAULT_LISTEN: &str = "0.0.0.0:7432";

/// The options as they are given. The same names in the file, without the dashes before them.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct MonitorOptions {
    /// The directory of all the monitor's data; created if it is missing
    #[arg(long, env = "PGTANDEM_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Address and port of the HTTP API [default: 0.0.0.0:7432]
    #[arg(long, env = "PGTANDEM_LISTEN", value_name = "ADDR:PORT")]
    pub listen: Option<String>,
    /// URLs at which keepers and other monitors reach this monitor, separated by commas
    #[arg(long, env = "PGTANDEM_ADVERTISE", value_name = "URL")]
    pub advertise: Option<String>,
    /// An existing database to use in place of the monitor's own PostgreSQL. Of several hosts, the primary is used
    #[arg(
        long,
        env = "PGTANDEM_DATABASE_URL",
        hide_env_values = true,
        value_name = "postgres://..."
    )]
    pub database_url: Option<String>,
    /// The directory of PostgreSQL's binaries [default: those of the data's version, else PATH, then the newest installed]
    #[arg(long, env = "PGTANDEM_BIN_DIR", value_name = "DIR")]
    pub bin_dir: Option<PathBuf>,
    /// The user that runs the monitor's own PostgreSQL if the monitor is root [default: postgres]
    #[arg(long, env = "PGTANDEM_RUN_AS", value_name = "USER")]
    pub run_as: Option<String>,
    /// Runs a command, or posts to an http:// or https:// URL, for each event of this kind, or of `any`. May be given
    /// several times; in the environment one a line, in the file as a list. A command runs as the monitor's user and
    /// without a shell
    #[arg(long, env = "PGTANDEM_HOOK", value_name = "KIND=COMMAND|URL", value_delimiter = '\n')]
    #[arg(hide_env_values = true)]
    pub hook: Option<Vec<String>>,
    /// The certificates (PEM) of trusted CAs for https:// hooks [default: those of this host]
    #[arg(long, env = "PGTANDEM_HOOK_CA_FILE", value_name = "FILE")]
    pub hook_ca_file: Option<PathBuf>,
    /// How this monitor works with others
    #[command(flatten)]
    pub several: SeveralOptions,
    /// Who may use the API, and how
    #[command(flatten)]
    pub access: AccessOptions,
    /// Where this monitor runs
    #[command(flatten)]
    pub platform: PlatformOptions,
    /// How the first cluster is set up
    #[command(flatten)]
    pub first: FirstSettings,
}

/// An error in the options.
#[derive(Debug, thiserror::Error)]
pub enum MonitorConfigError {
    /// An invalid value.
    #[error("{0}")]
    Value(String),
    /// A missing option.
    #[error("--{0} is missing (or PGTANDEM_{1}, or its line in /etc/pgtandem/monitor.toml)")]
    Missing(&'static str, &'static str),
    /// An error with a file or directory.
    #[error("{0}")]
    File(String),
}

/// A checked configuration.
#[derive(Clone, Debug)]
pub struct MonitorConfig {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The address on which the API listens.
    pub listen: String,
    /// The URLs at which keepers reach this monitor; empty: those that they already use.
    pub monitors: Vec<String>,
    /// The database for the records.
    pub database: DatabaseChoice,
    /// How this monitor works with others.
    pub several: SeveralConfig,
    /// Where this monitor runs.
    pub platform: PlatformConfig,
    /// Settings of the first formation.
    pub settings: GroupSettings,
    /// The hooks that receive events.
    pub hooks: Vec<HookAudience>,
    /// What clients may do without a token or without HTTPS.
    pub access: AccessPolicy,
    /// The operator's own certificate.
    pub certificate: Option<OwnCertificate>,
    /// Further names for the certificate from the monitor's authority.
    pub tls_names: Vec<String>,
    /// The newest protocol version for keepers: [`shared::PROTOCOL`], except in builds for tests.
    pub protocol: u32,
    /// The record is lost: formations are rebuilt from what their keepers have stored.
    pub adopt: bool,
}

/// The database for the records.
#[derive(Clone)]
pub enum DatabaseChoice {
    /// An embedded PostgreSQL under the data directory.
    Embedded {
        /// The directory of its programs.
        bin_dir: Option<PathBuf>,
        /// The user that it runs as.
        run_as: Option<String>,
    },
    /// An existing database, with the options for each of its hosts.
    External(Vec<PgConnectOptions>),
}

impl fmt::Debug for DatabaseChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The options may contain a password.
        f.write_str(match self {
            Self::Embedded { .. } => "Embedded",
            Self::External(_) => "External",
        })
    }
}

impl MonitorOptions {
    /// Takes missing options from `file`.
    #[must_use]
    pub fn or(self, file: Self) -> Self {
        Self {
            data_dir: self.data_dir.or(file.data_dir),
            listen: self.listen.or(file.listen),
            advertise: self.advertise.or(file.advertise),
            database_url: self.database_url.or(file.database_url),
            bin_dir: self.bin_dir.or(file.bin_dir),
            run_as: self.run_as.or(file.run_as),
            hook: self.hook.or(file.hook),
            hook_ca_file: self.hook_ca_file.or(file.hook_ca_file),
            access: self.access.or(file.access),
            several: self.several.or(file.several),
            platform: self.platform.or(file.platform),
            first: self.first.or(file.first),
        }
    }

    /// Checks all options.
    pub fn check(self) -> Result<MonitorConfig, MonitorConfigError> {
        let data_dir = self.data_dir.ok_or(MonitorConfigError::Missing("data-dir", "DATA_DIR"))?;
        let data_dir = std::path::absolute(&data_dir).map_err(|error| {
            MonitorConfigError::File(format!(
                "'{}' is not a directory: {error}",
                data_dir.display()
            ))
        })?;
        let listen = self.listen.unwrap_or_else(|| DEFAULT_LISTEN.to_owned());
        let database = match self.database_url {
            Some(url) => DatabaseChoice::External(parse_url(&url)?),
            None => DatabaseChoice::Embedded { bin_dir: self.bin_dir, run_as: self.run_as },
        };
        let monitors = monitors(self.advertise.as_deref(), &listen)?;
        let several = self.several.check(&monitors, &database)?;
        let advertised = if self.advertise.is_some() { &monitors[..] } else { &[] };
        let access = self.access.policy(advertised, &listen);
        let certificate = self.access.certificate()?;
        let settings = self.first.settings();
        settings.validate().map_err(|error| MonitorConfigError::Value(error.to_string()))?;
        let protocol = shared::PROTOCOL;
        let hooks = audiences(&self.hook.unwrap_or_default(), self.hook_ca_file.as_deref())?;
        Ok(MonitorConfig {
            data_dir,
            listen,
            monitors,
            database,
            several,
            platform: self.platform.check()?,
            settings,
            hooks,
            access,
            certificate,
            tls_names: self.access.tls_name,
            protocol,
            adopt: false,
        })
    }
}

fn audiences(
    texts: &[String],
    ca_file: Option<&Path>,
) -> Result<Vec<HookAudience>, MonitorConfigError> {
    let value = |error: &dyn std::error::Error| MonitorConfigError::Value(error.to_string());
    let hooks = Hook::parse_all(texts, &kinds()).map_err(|error| value(&error))?;
    let web = WebSender::new(&hooks, ca_file).map_err(|error| value(&error))?;
    Ok(hooks.into_iter().map(|hook| HookAudience::new(hook, web.clone())).collect())
}

fn parse_url(url: &str) -> Result<Vec<PgConnectOptions>, MonitorConfigError> {
    // The error omits the URL, which may contain a password.
    crate::store::parse_hosts(url).map_err(|_| {
        MonitorConfigError::Value("--database-url is not a postgres:// URL".to_owned())
    })
}

/// The advertised URL, or the address that the monitor listens on if it is a specific one.
fn monitors(advertise: Option<&str>, listen: &str) -> Result<Vec<String>, MonitorConfigError> {
    let Some(advertise) = advertise else {
        let address: Option<SocketAddr> = listen.parse().ok();
        let certain = address.filter(|a| !a.ip().is_unspecified() && a.port() != 0);
        return Ok(certain.map(|address| format!("http://{address}")).into_iter().collect());
    };
    let urls = advertise.split(',').map(|url| url.trim().trim_end_matches('/').to_owned());
    let urls: Vec<_> = urls.filter(|url| !url.is_empty()).collect();
    match urls.iter().find(|url| !url.starts_with("http://") && !url.starts_with("https://")) {
        Some(url) => Err(MonitorConfigError::Value(format!(
            "--advertise takes URLs such as https://monitor:7432, not '{url}'"
        ))),
        None => Ok(urls.iter().map(|url| with_port(url)).collect()),
    }
}

/// A URL without a port means the monitor's default, as it does for keepers.
fn with_port(url: &str) -> String {
    let address = url.rsplit(['/', ']']).next().unwrap_or_default();
    if address.contains(':') { url.to_owned() } else { format!("{url}:7432") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use program::file::{OtherKeys, parse};

    #[test]
    fn the_file_provides_missing_options() {
        let text = "data-dir = '/a'\nlisten = '127.0.0.1:1'\nnode-timeout = 1s\n";
        let file: MonitorOptions = parse(text, OtherKeys::Rejected).unwrap();
        let given =
            MonitorOptions { listen: Some("127.0.0.1:2".to_owned()), ..MonitorOptions::default() };
        let config = given.or(file).check().unwrap();
        assert_eq!(config.listen, "127.0.0.1:2");
        assert_eq!(config.monitors, ["http://127.0.0.1:2"]);
        assert_eq!(config.settings.node_timeout_ms, 1000);
    }

    #[test]
    fn bad_values_are_refused() {
        for bad in ["3", "s", "-1s", "1w", ""] {
            let text = format!("lease = '{bad}'");
            assert!(parse::<MonitorOptions>(&text, OtherKeys::Rejected).is_err(), "{bad}");
        }
        let data_dir = Some(PathBuf::from("/a"));
        let late: MonitorOptions = parse("lease = '3s'", OtherKeys::Rejected).unwrap();
        let options = MonitorOptions { data_dir: data_dir.clone(), ..late };
        assert!(options.check().is_err());
        let advertise = Some("monitor:7432".to_owned());
        assert!(
            MonitorOptions { data_dir, advertise, ..MonitorOptions::default() }.check().is_err()
        );
        assert!(MonitorOptions::default().check().is_err());
    }
}
