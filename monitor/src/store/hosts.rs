//! A database with several hosts, of which one is the primary at a time. sqlx connects to only one.

use super::{ACQUIRE_LIMIT, RecordStore, StoreError};
use futures::future::select_ok;
use sqlx::postgres::PgConnectOptions;
use sqlx::{Connection as _, PgConnection};
use std::str::FromStr as _;

/// The options for each host of a URL such as `postgres://user@a:5432,b:5432/name`.
pub fn parse_hosts(url: &str) -> Result<Vec<PgConnectOptions>, sqlx::Error> {
    let (scheme, rest) = url.split_once("://").unwrap_or((url, ""));
    let (authority, tail) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (user, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    if !hosts.contains(',') {
        return Ok(vec![PgConnectOptions::from_str(url)?]);
    }
    let of_host = |host| PgConnectOptions::from_str(&format!("{scheme}://{user}{host}{tail}"));
    hosts.split(',').map(of_host).collect()
}

impl RecordStore {
    /// Logs in without the pool, which retries until its time limit and then reports only that.
    pub async fn check_login(&self) -> Result<(), StoreError> {
        let host = self.pool.connect_options();
        let login = async {
            let mut sql = PgConnection::connect_with(&host).await?;
            check_primary(&mut sql).await?;
            sql.close().await
        };
        let login = tokio::time::timeout(ACQUIRE_LIMIT, login).await;
        let Err(error) = login.map_err(|_| StoreError::Unavailable(None))? else { return Ok(()) };
        let why = error
            .as_database_error()
            .map_or_else(|| error.to_string(), |it| it.message().to_owned());
        let error = StoreError::from(error);
        Err(if error.is_unavailable() { error } else { StoreError::Login(why) })
    }

    /// Makes new connections go to the host that is the primary now, if there are several.
    pub async fn find_primary(&self) {
        if self.hosts.len() < 2 {
            return;
        }
        let attempts = self.hosts.iter().map(|host| {
            Box::pin(async move {
                let mut sql = PgConnection::connect_with(host).await?;
                let checked = check_primary(&mut sql).await;
                sql.close().await?;
                checked.map(|()| host)
            })
        });
        match tokio::time::timeout(ACQUIRE_LIMIT, select_ok(attempts)).await {
            Ok(Ok((host, _))) => {
                let present = self.pool.connect_options();
                if (present.get_host(), present.get_port()) != (host.get_host(), host.get_port()) {
                    let (name, port) = (host.get_host(), host.get_port());
                    tracing::info!("the primary of the monitor's database is {name}:{port}");
                    self.pool.set_connect_options(host.clone());
                }
            }
            Ok(Err(error)) => {
                tracing::warn!("no host of --database-url is a usable primary: {error}");
            }
            Err(_) => tracing::warn!("no host of --database-url answers as a primary in time"),
        }
    }
}

/// A standby is unavailable, like a host that is down.
pub(super) async fn check_primary(sql: &mut PgConnection) -> Result<(), sqlx::Error> {
    if sqlx::query_scalar("SELECT pg_is_in_recovery()").fetch_one(sql).await? {
        return Err(std::io::Error::other("it is a standby").into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_gets_the_rest_of_the_url() {
        let hosts = parse_hosts("postgres://u:a,b@one:1,[::1]:2,three/db?sslmode=require").unwrap();
        let ports: Vec<_> = hosts.iter().map(PgConnectOptions::get_port).collect();
        assert_eq!(ports, [1, 2, 5432]);
        assert!(hosts.iter().all(|it| it.get_username() == "u" && it.get_database() == Some("db")));
        assert_eq!(parse_hosts("postgres://u:a,b@one/db,x").unwrap().len(), 1);
        assert!(parse_hosts("one,two").is_err());
    }
}
