//! The connection-string parameters of each client library. Pure.
//!
//! The output must not contain anything that the client rejects or misinterprets. libpq and tokio-postgres reject
//! unknown keys, and have different names for the number of probes. sqlx and node-postgres ignore unknown keys, so
//! a limit in their string would have no effect.
//!
//! For other clients see docs/reference/drivers.md.

use super::tls::{SslMode, TlsOptions};
use super::{ClientLogin, ConnectionOptions, UriParameter, UriServer, escape, escape_but};
use crate::failure::CommandFailure;
use shared::balancer::HOLD_SECONDS;
use shared::settings::GroupTimers;

/// The minimum that libpq recommends. A higher value delays clients while a host is down.
const CONNECT_SECONDS: u16 = 2;

/// Added to the node timeout for the limit for silence: after that time a silent primary has been replaced.
const PROMOTION_SECONDS: u64 = 1;

/// How many unanswered keepalive probes end an idle connection.
const PROBES: u64 = 3;

/// A client, or the library that it is made with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ClientLibrary {
    /// psql, pgbench, psycopg and all others that use libpq 14 or newer; several hosts
    Libpq,
    /// tokio-postgres 0.7.19 or newer, and postgres for Rust; several hosts, no fallback from a standby to the primary
    TokioPostgres,
    /// sqlx for Rust; one host a line, no time limits
    Sqlx,
    /// pg for Node.js; one host a line, no time limits
    NodePostgres,
    /// pgjdbc for Java; several hosts
    Jdbc,
    /// Npgsql for .NET; several hosts
    Npgsql,
    /// pgx for Go; several hosts
    Pgx,
    #[value(help = "SQLAlchemy for Python, with psycopg 2 or 3; several hosts")]
    Sqlalchemy,
}

/// After how long a client gives up a host that does not answer.
#[derive(Debug, Default, clap::Args)]
pub(super) struct ClientTimeouts {
    /// Time limit for connecting to one host, in seconds; 0: none [default: 2, or 30 for a load balancer with one address]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u16).range(..=3600))]
    connect_timeout: Option<u16>,
    /// Seconds without an acknowledgement after which a connection is closed (`tcp_user_timeout` and keepalives); 0:
    /// never [default: 1 more than the node timeout]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u16).range(..=3600))]
    tcp_timeout: Option<u16>,
}

impl ClientLibrary {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Libpq => "libpq",
            Self::TokioPostgres => "tokio-postgres",
            Self::Sqlx => "sqlx",
            Self::NodePostgres => "node-postgres",
            Self::Jdbc => "jdbc",
            Self::Npgsql => "npgsql",
            Self::Pgx => "pgx",
            Self::Sqlalchemy => "sqlalchemy",
        }
    }

    /// Whether one connection string can contain all nodes.
    pub(super) fn takes_several_hosts(self) -> bool {
        ![Self::Sqlx, Self::NodePostgres].contains(&self)
    }

    /// Whether each address of a name gets its own `connect_timeout`, in all versions.
    pub(super) fn tries_each_address(self) -> bool {
        [Self::Libpq, Self::TokioPostgres, Self::Sqlalchemy].contains(&self)
    }

    /// Whether it accepts an IPv6 address with a zone.
    pub(super) fn takes_zones(self) -> bool {
        [Self::Libpq, Self::TokioPostgres].contains(&self)
    }

    /// The database name in the path.
    pub(super) fn path(self, database: &str) -> String {
        // It decodes all characters except these (`decodeURI`), which are valid in a path.
        if self == Self::NodePostgres {
            escape_but(database, b";:@&=+$,")
        } else {
            escape(database)
        }
    }

    /// All parameters, by libpq's names.
    pub(super) fn parameters(
        self,
        server: UriServer,
        options: &ConnectionOptions,
        timers: &GroupTimers,
    ) -> Vec<UriParameter> {
        let target = self.target_session_attrs(server);
        let mut parameters: Vec<UriParameter> = Vec::new();
        parameters.extend(target.map(|target| ("target_session_attrs", target.to_owned())));
        parameters.extend(self.limits(options, timers));
        if options.load_balance_hosts {
            parameters.push(("load_balance_hosts", "random".to_owned()));
        }
        if self == Self::NodePostgres && options.tls.mode().is_some() {
            // Without this, every mode except `disable` means `verify-full`.
            parameters.push(("uselibpqcompat", "true".to_owned()));
        }
        parameters.extend(options.tls.parameters());
        parameters
    }

    /// The value of `target_session_attrs`; `None`: the client does not support it.
    fn target_session_attrs(self, server: UriServer) -> Option<&'static str> {
        self.takes_several_hosts().then_some(match server {
            UriServer::Primary => "read-write",
            UriServer::Any => "any",
            UriServer::Standby if self == Self::TokioPostgres => "read-only",
            UriServer::Standby => "prefer-standby",
        })
    }

    fn takes_tcp_timeout(self) -> bool {
        [Self::Libpq, Self::TokioPostgres, Self::Sqlalchemy].contains(&self)
    }

    fn limits(self, options: &ConnectionOptions, timers: &GroupTimers) -> Vec<UriParameter> {
        if !self.takes_several_hosts() {
            return Vec::new();
        }
        let mut parameters = Vec::new();
        let limits = &options.limits;
        let connect = limits.connect_timeout.unwrap_or(if options.is_held {
            HOLD_SECONDS
        } else {
            CONNECT_SECONDS
        });
        if connect > 0 {
            parameters.push(("connect_timeout", connect.to_string()));
        }
        let node_timeout = timers.node_timeout_ms.div_ceil(1000);
        let seconds = limits.tcp_timeout.map_or(node_timeout + PROMOTION_SECONDS, u64::from);
        if seconds > 0 && self.takes_tcp_timeout() {
            let probes =
                if self == Self::TokioPostgres { "keepalives_retries" } else { "keepalives_count" };
            // All probes together take as long as the limit for unacknowledged data.
            let interval = (seconds / (PROBES + 2)).max(1);
            let idle = seconds.saturating_sub(PROBES * interval).max(1);
            parameters.push(("tcp_user_timeout", (seconds * 1000).to_string()));
            parameters.push(("keepalives_idle", idle.to_string()));
            parameters.push(("keepalives_interval", interval.to_string()));
            parameters.push((probes, PROBES.to_string()));
        }
        parameters
    }

    /// Rejects options that this client does not support, instead of omitting them.
    pub(super) fn check(
        self,
        login: &ClientLogin,
        options: &ConnectionOptions,
    ) -> Result<(), CommandFailure> {
        let ConnectionOptions { limits, load_balance_hosts, tls, .. } = options;
        tls.check()?;
        let asks_for_limits = limits.connect_timeout.or(limits.tcp_timeout).is_some();
        let name = self.name();
        let wrong = match self {
            Self::Sqlx | Self::NodePostgres if asks_for_limits => {
                format!("{name} reads no time limits from its string: set them in the program")
            }
            Self::Sqlx | Self::NodePostgres if *load_balance_hosts => {
                format!(
                    "{name} accepts one host: your program chooses the order in which it tries the lines"
                )
            }
            Self::Sqlx | Self::NodePostgres if [".", ".."].contains(&login.dbname.as_str()) => {
                format!("{name} treats '{}' as part of a path, not as a database", login.dbname)
            }
            Self::NodePostgres if login.dbname.contains(['/', '?', '#']) => format!(
                "{name} does not support a database with '/', '?' or '#' in its name: set it in the program"
            ),
            Self::Jdbc | Self::Npgsql | Self::Pgx if limits.tcp_timeout > Some(0) => format!(
                "{name} has no parameter for --tcp-timeout: set a time limit for queries in the program"
            ),
            Self::Pgx if *load_balance_hosts => format!("{name} tries the hosts in their order"),
            Self::Libpq
            | Self::TokioPostgres
            | Self::Sqlx
            | Self::NodePostgres
            | Self::Jdbc
            | Self::Npgsql
            | Self::Pgx
            | Self::Sqlalchemy => {
                return self.check_tls(tls);
            }
        };
        Err(CommandFailure::bad_value(wrong))
    }

    fn check_tls(self, tls: &TlsOptions) -> Result<(), CommandFailure> {
        let (name, mode) = (self.name(), tls.mode());
        let wrong = match self {
            Self::TokioPostgres if tls.has_files() => {
                format!("{name} reads certificates from the TLS connector, not from its string")
            }
            Self::TokioPostgres if mode.is_some_and(SslMode::is_not_of_tokio_postgres) => {
                format!(
                    "{name} supports --sslmode disable, prefer or require: the TLS connector checks certificates"
                )
            }
            Self::NodePostgres if mode.is_some_and(SslMode::may_be_either) => format!(
                "{name} does not fall back: use --sslmode disable, require, verify-ca or verify-full"
            ),
            Self::NodePostgres if mode == Some(SslMode::VerifyCa) && !tls.has_root() => {
                format!("{name} needs --sslrootcert for --sslmode verify-ca")
            }
            Self::Sqlx if mode == Some(SslMode::Require) && tls.has_root() => {
                format!(
                    "{name} checks no certificate with --sslmode require: use verify-ca or verify-full"
                )
            }
            Self::Sqlx | Self::NodePostgres | Self::Jdbc | Self::Npgsql
                if tls.has_system_root() =>
            {
                format!("{name} needs a file for --sslrootcert, not the word system")
            }
            Self::Sqlx | Self::NodePostgres if tls.has_half_of_an_own() => {
                format!("{name} needs --sslcert and --sslkey together")
            }
            Self::Libpq
            | Self::TokioPostgres
            | Self::Sqlx
            | Self::NodePostgres
            | Self::Jdbc
            | Self::Npgsql
            | Self::Pgx
            | Self::Sqlalchemy => return Ok(()),
        };
        Err(CommandFailure::bad_value(wrong))
    }
}
