//! The options for the application of a new cluster.

use crate::failure::KeeperFailure;
use fsm::pgsettings::access_rules::application_rules;
use shared::api::ApiError;
use shared::application::{ApplicationLogin, InvalidSqlName, SqlName};

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ApplicationOptions {
    /// A role to create with a new cluster. It owns the database --dbname, or one with its own name.
    #[arg(long = "app-user", id = "app_user", env = "PGTANDEM_APP_USER", value_name = "NAME")]
    user: Option<SqlName>,
    /// The password of that role.
    #[arg(long = "app-password", env = "PGTANDEM_APP_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    /// The networks from which that role may connect [default: those of each node].
    #[arg(
        long = "app-from",
        env = "PGTANDEM_APP_FROM",
        value_name = "NETWORK",
        value_delimiter = ','
    )]
    from: Option<Vec<String>>,
}

/// The checked options.
#[derive(Clone, Debug)]
pub struct FirstApplication {
    pub login: ApplicationLogin,
    pub from: Vec<String>,
}

impl ApplicationOptions {
    pub(super) fn or(self, file: Self) -> Self {
        Self {
            user: self.user.or(file.user),
            password: self.password.or(file.password),
            from: self.from.or(file.from),
        }
    }

    pub(super) fn validate(
        self,
        dbname: Option<&str>,
    ) -> Result<Option<FirstApplication>, ApiError> {
        let bad = |text: String| KeeperFailure::BadValue.error(text);
        let (user, password) = match (self.user, self.password.filter(|it| !it.is_empty())) {
            (None, None) if self.from.is_none() => return Ok(None),
            (Some(user), Some(password)) => (user, password),
            _ => {
                return Err(bad(
                    "an application needs both --app-user and --app-password".to_owned()
                ));
            }
        };
        let database = dbname
            .map_or_else(|| Ok(user.clone()), str::parse)
            .map_err(|why: InvalidSqlName| bad(format!("--dbname: {why}")))?;
        let verifier = postgres::scram::verifier_of_any(&password);
        let (login, from) = (
            ApplicationLogin {
                user,
                database,
                verifier,
                replaces_password: false,
                must_exist: false,
            },
            self.from.unwrap_or_default(),
        );
        application_rules(&login, &from, false).map_err(|why| bad(format!("--app-from: {why}")))?;
        Ok(Some(FirstApplication { login, from }))
    }
}
