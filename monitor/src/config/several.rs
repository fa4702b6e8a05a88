//! The options for several monitors.

use super::{DatabaseChoice, MonitorConfigError, with_port};
use shared::ids::NodeName;
use tls::token::TokenText;

/// The options as they are given.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct SeveralOptions {
    /// The URL of a running monitor, or several with commas. With an empty directory, this monitor joins them; later the
    /// option has no effect
    #[arg(long, env = "PGTANDEM_JOIN", value_name = "URL", value_delimiter = ',')]
    pub join: Option<Vec<String>>,
    /// The token for --join, from `pgtandem token create --role monitor`
    #[arg(long, env = "PGTANDEM_JOIN_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    pub join_token: Option<String>,
    /// The name that this monitor gets when it becomes one of several [default: mon1, mon2 and so on]
    #[arg(long, env = "PGTANDEM_NAME", value_name = "NAME")]
    pub name: Option<NodeName>,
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
    /// Only needed until this monitor has joined.
    pub token: Option<TokenText>,
    /// The name that this monitor gets.
    pub name: Option<NodeName>,
    /// Other monitors may use the same database.
    pub shares_database: bool,
}

impl SeveralOptions {
    /// Takes missing options from `file`.
    #[must_use]
    pub fn or(self, file: Self) -> Self {
        Self {
            join: self.join.or(file.join),
            join_token: self.join_token.or(file.join_token),
            name: self.name.or(file.name),
            shared_database: self.shared_database.or(file.shared_database),
        }
    }

    /// Checks the options of a monitor with these URLs.
    pub fn check(
        self,
        urls: &[String],
        database: &DatabaseChoice,
    ) -> Result<SeveralConfig, MonitorConfigError> {
        let given = self.join.unwrap_or_default();
        let given = given.iter().map(|url| url.trim()).filter(|url| !url.is_empty());
        let join = given.map(join_url).collect::<Result<Vec<_>, _>>()?;
        let shares_database = self.shared_database.unwrap_or(false);
        if shares_database && !join.is_empty() {
            let message = "monitors with --shared-database find each other there: leave out --join";
            return Err(MonitorConfigError::Value(message.to_owned()));
        }
        if shares_database && matches!(database, DatabaseChoice::Embedded { .. }) {
            return Err(MonitorConfigError::Missing("database-url", "DATABASE_URL"));
        }
        if urls.is_empty() && (shares_database || !join.is_empty()) {
            return Err(MonitorConfigError::Missing("advertise", "ADVERTISE"));
        }
        // Without --join, the variable may be meant for a keeper on the same host.
        let token = if join.is_empty() { None } else { self.join_token };
        let token = token.map(|token| token.parse()).transpose();
        let token =
            token.map_err(|error| MonitorConfigError::Value(format!("--join-token: {error}")))?;
        Ok(SeveralConfig { join, token, name: self.name, shares_database })
    }
}

fn join_url(given: &str) -> Result<String, MonitorConfigError> {
    let url = given.trim_end_matches('/');
    let url =
        with_port(&if given.contains("://") { url.to_owned() } else { format!("https://{url}") });
    let is_plain =
        |url: reqwest::Url| url.path() == "/" && ["http", "https"].contains(&url.scheme());
    if url.contains("://") && url.parse().is_ok_and(is_plain) {
        return Ok(url);
    }
    let message =
        format!("--join takes URLs such as https://monitor:7432, not '{}'", given.escape_debug());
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
    fn urls_are_written_as_for_keepers() {
        for text in ["join = 'm1, http://[::1]:80/'", "join = ['https://m1', 'http://[::1]:80']"] {
            assert_eq!(join(text).unwrap(), ["https://m1:7432", "http://[::1]:80"]);
        }
        for text in ["join = 'https://'", "join = 'm1/v1'", "shared-database = true"] {
            assert!(join(text).is_err(), "{text}");
        }
    }
}
