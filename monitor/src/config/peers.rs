//! The options for several monitors.

use super::{DatabaseChoice, MonitorConfigError, with_port};
use crate::peers::is_same_address;
use clap::builder::BoolishValueParser;
use net::secrets::MonitorSecrets;
use net::token::TokenText;
use shared::ids::NodeName;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The options as they are given.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct SeveralOptions {
    /// The URL of a running monitor, or several with commas. With an empty directory, this monitor joins them; later the
    /// option has no effect
    #[arg(long, env = "PGTANDEM_JOIN", value_name = "URL", value_delimiter = ',')]
    pub join: Option<Vec<String>>,
    /// The URLs of all monitors, this one's too, the same on each. With an empty directory, this monitor joins those that
    /// have data. If all are empty and have --secrets, they found a new set
    #[arg(long, env = "PGTANDEM_PEERS", value_name = "URL", value_delimiter = ',')]
    pub peers: Option<Vec<String>>,
    /// The file monitor-secrets from `pgtandem secrets create`. Only used with an empty directory
    #[arg(long, env = "PGTANDEM_SECRETS", value_name = "FILE")]
    pub secrets: Option<PathBuf>,
    /// The token for --join or --peers, from `pgtandem token create --role monitor`
    #[arg(long, env = "PGTANDEM_JOIN_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    pub join_token: Option<String>,
    /// The name that this monitor gets when it becomes one of several [default: mon1, mon2 and so on]
    #[arg(long, env = "PGTANDEM_NAME", value_name = "NAME")]
    pub name: Option<NodeName>,
    /// With an empty directory, this monitor takes the place of a lost one with its name or URL [default: false]
    #[arg(long, env = "PGTANDEM_REPLACE", value_name = "BOOL")]
    #[arg(num_args = 0..=1, default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub replace: Option<bool>,
    /// Whether other monitors use the same --database-url, and one of them leads [default: false]
    #[arg(long, env = "PGTANDEM_SHARED_DATABASE", value_name = "BOOL")]
    #[arg(num_args = 0..=1, default_missing_value = "true")]
    pub shared_database: Option<bool>,
}

/// The checked options.
#[derive(Clone, Debug)]
pub struct SeveralConfig {
    /// The monitors to join; may be empty.
    pub join: Vec<String>,
    /// All monitors, sorted; may be empty.
    pub peers: Vec<String>,
    /// What a new set of monitors begins with.
    pub secrets: Option<Box<MonitorSecrets>>,
    /// Only needed until this monitor has joined.
    pub token: Option<TokenText>,
    /// The name that this monitor gets.
    pub name: Option<NodeName>,
    /// Other monitors may use the same database.
    pub shares_database: bool,
    /// This monitor may take the place of a lost one.
    pub replaces: bool,
}

impl SeveralOptions {
    /// Takes missing options from `file`.
    #[must_use]
    pub fn or(self, file: Self) -> Self {
        Self {
            join: self.join.or(file.join),
            peers: self.peers.or(file.peers),
            secrets: self.secrets.or(file.secrets),
            join_token: self.join_token.or(file.join_token),
            name: self.name.or(file.name),
            replace: self.replace.or(file.replace),
            shared_database: self.shared_database.or(file.shared_database),
        }
    }

    /// Checks the options of a monitor with these URLs.
    pub fn check(
        self,
        urls: &[String],
        database: &DatabaseChoice,
    ) -> Result<SeveralConfig, MonitorConfigError> {
        let wrong = |message: &str| Err(MonitorConfigError::Value(message.to_owned()));
        let (mut join, mut peers) = (url_list("join", self.join)?, url_list("peers", self.peers)?);
        peers.sort();
        peers.dedup();
        let shares_database = self.shared_database.unwrap_or(false);
        let is_listed = !join.is_empty() || !peers.is_empty();
        if shares_database && is_listed {
            return wrong(
                "monitors with --shared-database find each other there: leave out --join and --peers",
            );
        }
        if shares_database && matches!(database, DatabaseChoice::Embedded { .. }) {
            return Err(MonitorConfigError::Missing("database-url", "DATABASE_URL"));
        }
        if urls.is_empty() && (shares_database || is_listed) {
            return Err(MonitorConfigError::Missing("advertise", "ADVERTISE"));
        }
        let own = urls.first().map_or("", String::as_str);
        if !peers.is_empty() {
            if !join.is_empty() {
                return wrong("--peers does all that --join does: leave out --join");
            }
            join = peers.iter().filter(|url| !is_same_address(url, own)).cloned().collect();
            if join.len() == peers.len() {
                return wrong(&format!(
                    "--peers must name all monitors, each as in its --advertise: add {own}"
                ));
            }
        }
        if self.secrets.is_some() && peers.is_empty() && !shares_database {
            return wrong(&format!(
                "--secrets needs --peers with the URLs of all monitors, even if {own} is the only one"
            ));
        }
        if self.secrets.is_some() && !own.starts_with("https://") {
            return wrong("--secrets needs an https:// URL in --advertise");
        }
        let secrets = self.secrets.as_deref().map(read_secrets).transpose()?;
        // Without other monitors, the variable may be meant for a keeper on the same host.
        let token = if join.is_empty() {
            None
        } else {
            self.join_token.map(|token| token.parse::<TokenText>())
        };
        let token = token.transpose();
        let token =
            token.map_err(|error| MonitorConfigError::Value(format!("--join-token: {error}")))?;
        // So may the join token of the secrets.
        let token =
            token.filter(|it| secrets.as_ref().is_none_or(|own| own.join_token.id != it.id));
        let token = token.or_else(|| secrets.as_ref().map(|it| it.monitor_token.clone()));
        let (name, replaces) = (self.name, self.replace.unwrap_or(false));
        Ok(SeveralConfig { join, peers, secrets, token, name, shares_database, replaces })
    }
}

impl SeveralConfig {
    /// The monitor that founds a new set.
    pub fn founder(&self) -> Option<&str> {
        if self.secrets.is_some() { self.peers.first().map(String::as_str) } else { None }
    }

    /// The name by the position in `--peers`, so that it does not depend on the order of the starts.
    pub fn usual_name(&self, urls: &[String]) -> Option<NodeName> {
        let own = urls.first()?;
        let position = self.peers.iter().position(|url| is_same_address(url, own))?;
        format!("mon{}", position + 1).parse().ok()
    }

    /// Whether that is the one with these URLs.
    pub fn may_found(&self, urls: &[String]) -> bool {
        self.founder().zip(urls.first()).is_some_and(|(founder, own)| is_same_address(founder, own))
    }
}

fn read_secrets(path: &Path) -> Result<Box<MonitorSecrets>, MonitorConfigError> {
    let unusable = |why: &dyn std::fmt::Display| {
        MonitorConfigError::File(format!("cannot use {}: {why}", path.display()))
    };
    let content = program::input::read(path).map_err(|error| unusable(&error))?;
    if path.metadata().is_ok_and(|meta| meta.is_file() && meta.mode() & 0o004 != 0) {
        tracing::warn!(
            "all users may read {}, which has the CA's key: use chmod 600",
            path.display()
        );
    }
    let why = "it is not the file monitor-secrets, as `pgtandem secrets create` wrote it";
    MonitorSecrets::parse(&content).map(Box::new).ok_or_else(|| unusable(&why))
}

fn url_list(option: &str, given: Option<Vec<String>>) -> Result<Vec<String>, MonitorConfigError> {
    let given = given.unwrap_or_default();
    let given = given.iter().map(|url| url.trim()).filter(|url| !url.is_empty());
    given.map(|url| monitor_url(option, url)).collect()
}

fn monitor_url(option: &str, given: &str) -> Result<String, MonitorConfigError> {
    let url = given.trim_end_matches('/');
    let url =
        with_port(&if given.contains("://") { url.to_owned() } else { format!("https://{url}") });
    let is_plain =
        |url: reqwest::Url| url.path() == "/" && ["http", "https"].contains(&url.scheme());
    if url.contains("://") && url.parse().is_ok_and(is_plain) {
        return Ok(url);
    }
    let message = format!(
        "--{option} takes URLs such as https://monitor:7432, not '{}'",
        given.escape_debug()
    );
    Err(MonitorConfigError::Value(message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use program::file::{OtherKeys, parse};

    fn join(text: &str) -> Result<Vec<String>, MonitorConfigError> {
        let options: SeveralOptions = parse(text, OtherKeys::Rejected).unwrap();
        let database = DatabaseChoice::Embedded { bin_dir: None, run_as: None };
        options.check(&["https://own:7432".to_owned()], &database).map(|config| config.join)
    }

    #[test]
    fn peers_include_this_monitor() {
        assert_eq!(join("peers = 'z, own, a, z'").unwrap(), ["https://a:7432", "https://z:7432"]);
        for text in ["peers = 'a, z'", "peers = 'own, a'\njoin = 'a'", "secrets = '/dev/zero'"] {
            assert!(join(text).is_err(), "{text}");
        }
        let error = join("peers = 'own'\nsecrets = '/dev/null'").unwrap_err().to_string();
        assert!(error.contains("not the file monitor-secrets"), "{error}");
    }

    #[test]
    fn urls_are_written_as_for_keepers() {
        for text in ["join = 'm1, http://[::1]:80/'", "join = ['https://m1', 'http://[::1]:80']"] {
            assert_eq!(join(text).unwrap(), ["https://m1:7432", "http://[::1]:80"]);
        }
        for text in ["join = 'https://'", "join = 'm1/v1'", "shared-database = true"] {
            assert!(join(text).is_err(), "{text}");
        }
    }
}
