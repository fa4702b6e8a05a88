//! The subscriptions of a primary, and whether their commits wait for standbys.
//!
//! What must hold: no statement waits long for a lock. `DROP SUBSCRIPTION` can hold one on the whole catalog until its
//! publisher answers.

use super::{PostgresSession, SessionError};
use tokio_postgres::{SimpleQueryMessage, SimpleQueryRow};

/// A row of `pg_subscription`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriptionRow {
    /// Quoted for SQL.
    pub name: String,
    /// Not quoted.
    pub database: String,
    /// As it was set.
    pub synchronous_commit: String,
}

impl PostgresSession {
    /// Queries the subscriptions of all databases, also the disabled ones.
    pub async fn subscriptions(&self) -> Result<Vec<SubscriptionRow>, SessionError> {
        self.subscription_rows("ask for subscriptions", SUBSCRIPTIONS).await
    }

    /// Disables the subscriptions of all databases. Returns those that were enabled.
    pub async fn disable_subscriptions(&self) -> Result<Vec<SubscriptionRow>, SessionError> {
        self.subscription_rows("disable the subscriptions", DISABLE).await
    }

    async fn subscription_rows(
        &self,
        what: &'static str,
        sql: &str,
    ) -> Result<Vec<SubscriptionRow>, SessionError> {
        let query = self.client.simple_query(sql);
        let messages = self.limited(what, self.limit, query).await?;
        let rows = messages.iter().filter_map(|message| {
            if let SimpleQueryMessage::Row(row) = message { Some(subscription(row)) } else { None }
        });
        rows.collect::<Option<_>>().ok_or(SessionError::Answer("pg_subscription"))
    }

    /// Makes a subscription of this session's database confirm a transaction only after its commit has waited for
    /// standbys. Its workers continue, with the new value from their next transaction.
    pub async fn make_synchronous(&self, found: &SubscriptionRow) -> Result<(), SessionError> {
        let sql = format!(
            "SET LOCAL lock_timeout = '1s'; ALTER SUBSCRIPTION {} SET (synchronous_commit = on)",
            found.name
        );
        self.execute_as("alter the subscription", &sql, self.limit).await
    }
}

fn subscription(row: &SimpleQueryRow) -> Option<SubscriptionRow> {
    let text = |index| Some(row.try_get(index).ok()??.to_owned());
    Some(SubscriptionRow { name: text(0)?, database: text(1)?, synchronous_commit: text(2)? })
}

const SUBSCRIPTIONS: &str = "\
    SET LOCAL lock_timeout = '10ms'; \
    SELECT quote_ident(s.subname), d.datname, s.subsynccommit \
      FROM pg_subscription s JOIN pg_database d ON d.oid = s.subdbid ORDER BY 2, 1";

/// `ALTER SUBSCRIPTION` would need a session in each database.
const DISABLE: &str = "\
    SET LOCAL lock_timeout = '1s'; \
    UPDATE pg_subscription s SET subenabled = false FROM pg_database d WHERE d.oid = s.subdbid AND s.subenabled \
    RETURNING quote_ident(s.subname), d.datname, s.subsynccommit";
