//! Creates the role and the database of an application. It can be repeated after an interruption at any point.

use super::{PostgresSession, STOP_LOGGING, SessionError, column};
use shared::application::ApplicationLogin;
use std::time::Duration;

/// `CREATE DATABASE` copies the template, and each commit waits for the standbys.
const LIMIT: Duration = Duration::from_hours(24);

/// What was found or done.
#[derive(Debug, PartialEq, Eq)]
pub enum ApplicationOutcome {
    /// The role can log in, and the database has this owner.
    Created(String),
    /// Nothing was changed: the role exists with another password.
    Exists,
    /// Nothing was changed: the role is a superuser, or may not log in.
    Unsuitable,
    /// Nothing was changed: the role must exist.
    NoRole,
    /// Nothing was changed: the database must exist.
    NoDatabase,
}

impl PostgresSession {
    /// An existing database keeps its owner.
    pub async fn create_application(
        &self,
        login: &ApplicationLogin,
    ) -> Result<ApplicationOutcome, SessionError> {
        let ApplicationLogin { user, database, verifier, replaces_password, must_exist } = login;
        let sql = "SELECT count(*) > 0, bool_or(rolsuper OR NOT rolcanlogin) IS TRUE, bool_or(rolpassword = $2) IS TRUE FROM pg_authid WHERE rolname = $1";
        let role = self.one("look for the role", sql, &[&user.to_string(), verifier]).await?;
        let exists: bool = column(&role, 0, "count")?;
        if column(&role, 1, "rolsuper")? {
            return Ok(ApplicationOutcome::Unsuitable);
        }
        if exists && !replaces_password && !column::<bool>(&role, 2, "rolpassword")? {
            return Ok(ApplicationOutcome::Exists);
        }
        let has_database = self.database_exists(&database.to_string()).await?;
        if *must_exist && !exists {
            return Ok(ApplicationOutcome::NoRole);
        }
        if *must_exist && !has_database {
            return Ok(ApplicationOutcome::NoDatabase);
        }
        self.execute(&format!("SET synchronous_commit = on; {STOP_LOGGING}")).await?;
        if !has_database {
            self.execute_as(
                "create the database",
                &format!(r#"CREATE DATABASE "{database}""#),
                LIMIT,
            )
            .await?;
        }
        let sql = "SELECT nullif(pg_get_userbyid(datdba), current_user)::text FROM pg_database WHERE datname = $1";
        let owner: Option<String> = column(
            &self.one("look for the database", sql, &[&database.to_string()]).await?,
            0,
            "datdba",
        )?;
        let rights = if owner.is_some() {
            format!(r#"GRANT CONNECT ON DATABASE "{database}""#)
        } else {
            format!(r#"ALTER DATABASE "{database}" OWNER"#)
        };
        let (verb, verifier) = (
            if exists { "ALTER" } else { "CREATE" },
            postgres_protocol::escape::escape_literal(verifier),
        );
        let sql = format!(
            r#"{verb} ROLE "{user}" LOGIN VALID UNTIL 'infinity' PASSWORD {verifier}; {rights} TO "{user}""#
        );
        self.execute_as("create the role", &sql, LIMIT).await?;
        Ok(ApplicationOutcome::Created(owner.unwrap_or_else(|| user.to_string())))
    }
}
