//! `pgtandem uri`: the nodes of a formation, as a connection string.
//!
//! [`client`] has what each client library accepts in a connection string; docs/guides/clients.md has what else it
//! needs. Only `app create` prints a password.

mod hosts;
mod notation;
pub mod parameters;
mod route;
pub mod tls;

use crate::addresses::ClusterAddresses;
use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output;
use clap::builder::NonEmptyStringValueParser;
use hosts::{hosts, hosts_of_other_site};
use notation::render;
use parameters::{ClientLibrary, ClientTimeouts};
use route::ClientRoute;
use serde_json::json;
use shared::api::{FormationSettings, GroupStatus};
use shared::application::ApplicationLogin;
use tls::TlsOptions;

/// Prints a connection string that finds the right server
///
/// A client that supports only one host gets one line for each node, the best one first: the program tries them in
/// turn, and checks the role of each server. docs/guides/clients.md has the details for each client.
#[derive(Debug, clap::Args)]
pub struct UriCommand {
    /// Which server
    #[arg(long, value_enum, default_value_t = WantedServer::Primary)]
    role: WantedServer,
    /// The client library, since each supports different parameters
    #[arg(long, value_enum, default_value_t = ClientLibrary::Libpq)]
    client: ClientLibrary,
    #[command(flatten)]
    login: ClientLogin,
    #[command(flatten)]
    options: ConnectionOptions,
    /// Adds the nodes of the other site, so that clients find the primary after a change of the active site
    #[arg(long)]
    all_sites: bool,
    /// Names the nodes, even if the cluster has a virtual IP or a load balancer
    #[arg(long)]
    direct: bool,
}

/// What a client logs in to.
#[derive(Debug, clap::Args)]
struct ClientLogin {
    /// The database
    #[arg(long, default_value = "postgres", value_parser = NonEmptyStringValueParser::new())]
    dbname: String,
    /// The user [default: none, the client's own]
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    user: Option<String>,
    #[arg(skip)]
    password: Option<String>,
}

/// How it gets there.
#[derive(Debug, Default, clap::Args)]
struct ConnectionOptions {
    #[command(flatten)]
    limits: ClientTimeouts,
    /// Tries the hosts in random order (libpq 16 and newer)
    #[arg(long)]
    load_balance_hosts: bool,

    #[command(flatten)]
    tls: TlsOptions,
    /// The string names a load balancer, which holds connections while there is no primary.
    #[arg(skip)]
    is_held: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum WantedServer {
    /// The server that accepts writes; same as `read-write`
    #[value(alias = "read-write")]
    Primary,
    /// The first server that responds
    Any,
    /// A standby, or the primary if there is none; same as `prefer-standby`
    #[value(alias = "prefer-standby")]
    Standby,
    /// The monitor's own URLs
    Monitor,
}

impl WantedServer {
    fn name(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Any => "any",
            Self::Standby => "standby",
            Self::Monitor => "monitor",
        }
    }

    /// The type of PostgreSQL server; `None` for the monitor.
    fn server(self) -> Option<UriServer> {
        match self {
            Self::Primary => Some(UriServer::Primary),
            Self::Any => Some(UriServer::Any),
            Self::Standby => Some(UriServer::Standby),
            Self::Monitor => None,
        }
    }
}

/// The type of PostgreSQL server that a client needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UriServer {
    Primary,
    Any,
    Standby,
}

impl UriCommand {
    pub async fn run(mut self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let monitors = context.client()?;
        let uris = match self.role.server() {
            None => {
                let urls: Vec<_> = monitors.monitors().iter().map(ToString::to_string).collect();
                vec![urls.join(",")]
            }
            Some(server) => {
                self.client.check(&self.login, &self.options)?;
                let status = monitors.status(&context.formation, None, 0).await?;
                let settings = monitors.settings(&context.formation).await?;
                if !status.nodes.is_empty() && status.nodes.iter().all(|node| node.certified) {
                    self.options.tls.require_by_default();
                }
                let route = self.route(server, &status, &settings).await;
                self.strings(server, route, &status, &settings)?
            }
        };
        if context.json {
            output::json(&json!({
                "role": self.role.name(),
                "client": self.role.server().map(|_| self.client.name()),
                "uri": uris.first(),
                "uris": uris,
            }))?;
        } else {
            output::text(&uris.join("\n"))?;
        }
        Ok(CommandExit::Done)
    }

    async fn route(
        &self,
        server: UriServer,
        status: &GroupStatus,
        settings: &FormationSettings,
    ) -> ClientRoute {
        if server == UriServer::Any || self.direct || self.all_sites {
            return ClientRoute::default();
        }
        let route = route::choose(
            &ClusterAddresses::of(status, &settings.settings).await,
            server,
            self.client,
        );
        if let Some(note) = &route.note {
            output::note(note);
        }
        route
    }

    fn strings(
        &mut self,
        server: UriServer,
        route: ClientRoute,
        status: &GroupStatus,
        settings: &FormationSettings,
    ) -> Result<Vec<String>, CommandFailure> {
        self.options.is_held = route.is_held;
        let mut hosts = match route.host {
            Some(host) => vec![host],
            None => hosts(status, server, self.client)?,
        };
        if self.all_sites {
            hosts.extend(hosts_of_other_site(status, self.client)?);
        }
        let parameters = self.client.parameters(server, &self.options, &settings.timers);
        Ok(render(hosts, self.client, &self.login, &parameters))
    }

    /// The command for a new application.
    pub(super) fn of_application(
        client: ClientLibrary,
        login: &ApplicationLogin,
        password: Option<String>,
        tls: TlsOptions,
    ) -> Self {
        let login = ClientLogin {
            dbname: login.database.to_string(),
            user: Some(login.user.to_string()),
            password,
        };
        let options = ConnectionOptions { tls, ..ConnectionOptions::default() };
        Self {
            role: WantedServer::Primary,
            client,
            login,
            options,
            all_sites: false,
            direct: false,
        }
    }

    /// The strings, and whether they lead through the load balancer.
    pub(super) async fn into_strings(
        mut self,
        status: &GroupStatus,
        settings: &FormationSettings,
    ) -> Result<(Vec<String>, bool), CommandFailure> {
        let route = self.route(UriServer::Primary, status, settings).await;
        let is_balanced = route.is_balanced;
        Ok((self.strings(UriServer::Primary, route, status, settings)?, is_balanced))
    }
}

/// Percent-encodes all characters that a URI does not allow.
fn escape(text: &str) -> String {
    escape_but(text, b"")
}

/// The same, except for the characters in `plain`.
fn escape_but(text: &str, plain: &[u8]) -> String {
    let is_plain =
        |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) || plain.contains(&byte);
    let escape = |byte| {
        if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }
    };
    text.bytes().map(escape).collect()
}

/// A key and its value.
type UriParameter = (&'static str, String);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::status::fixture;
    use clap::{Parser as _, ValueEnum as _};
    use shared::settings::GroupSettings;

    #[derive(Debug, clap::Parser)]
    struct ParsedUri {
        #[command(flatten)]
        uri: UriCommand,
    }

    /// The output for a command line.
    fn uris(line: &str) -> Result<Vec<String>, CommandFailure> {
        let words = ["uri"].into_iter().chain(line.split_whitespace());
        let uri = ParsedUri::try_parse_from(words).unwrap().uri;
        let server = uri.role.server().unwrap();
        uri.client.check(&uri.login, &uri.options)?;
        let timers = GroupSettings::default().timers();
        let parameters = uri.client.parameters(server, &uri.options, &timers);
        let hosts = hosts(&fixture::status(), server, uri.client)?;
        Ok(render(hosts, uri.client, &uri.login, &parameters))
    }

    fn refusal(line: &str) -> String {
        let error = uris(line).unwrap_err().to_api_error();
        assert_eq!((error.code, error.reason.as_str()), (1, "bad_value"), "{line}");
        error.message
    }

    #[test]
    fn the_primary_comes_first_and_ipv6_is_in_brackets() {
        assert_eq!(
            uris("--dbname app").unwrap(),
            ["postgres://10.0.0.2:5432,10.0.0.1:5432,[fd00::3]:5433/app\
             ?target_session_attrs=read-write&connect_timeout=2&tcp_user_timeout=4000\
             &keepalives_idle=1&keepalives_interval=1&keepalives_count=3"]
        );
    }

    #[test]
    fn each_driver_has_its_notation() {
        let line = |client| {
            format!(
                "--client {client} --dbname a;b --user u --sslmode verify-full --sslrootcert /r.crt"
            )
        };
        let all = ["jdbc", "npgsql", "pgx", "sqlalchemy"]
            .map(|client| uris(&line(client)).unwrap().concat());
        insta::assert_snapshot!("drivers", all.join("\n"));
        assert!(refusal("--client pgx --tcp-timeout 3").contains("--tcp-timeout"));
    }

    #[test]
    fn roles_and_logins() {
        let plain = "--connect-timeout 0 --tcp-timeout 0";
        let any = uris(&format!("--role any --dbname a {plain}")).unwrap();
        assert!(any.iter().all(|uri| uri.ends_with("/a?target_session_attrs=any")), "{any:?}");
        let standby = uris(&format!("--role prefer-standby --user o'neil@x {plain}")).unwrap();
        assert_eq!(
            standby,
            ["postgres://o%27neil%40x@10.0.0.1:5432,10.0.0.2:5432,[fd00::3]:5433/postgres\
             ?target_session_attrs=prefer-standby"]
        );
        assert_eq!(uris("--role read-write").unwrap(), uris("--role primary").unwrap());
        assert_eq!(escape("my db"), "my%20db");
    }

    #[test]
    fn tls_goes_into_the_string() {
        let line = "--tcp-timeout 0 --sslmode verify-full --sslrootcert /etc/ssl/a%b.pem \
                    --sslcert /c.pem --sslkey /k.pem";
        let uri = uris(line).unwrap().concat();
        let end = "&sslmode=verify-full&sslrootcert=%2Fetc%2Fssl%2Fa%25b.pem\
                   &sslcert=%2Fc.pem&sslkey=%2Fk.pem";
        assert!(uri.ends_with(end), "{uri}");
    }

    /// tokio-postgres has its own name for the number of probes.
    #[test]
    fn tokio_postgres_reads_its_limits() {
        let uri = uris("--client tokio-postgres --role standby --sslmode require").unwrap();
        let uri = uri.concat();
        let end = "?target_session_attrs=read-only&connect_timeout=2&tcp_user_timeout=4000\
                   &keepalives_idle=1&keepalives_interval=1&keepalives_retries=3&sslmode=require";
        assert!(uri.ends_with(end), "{uri}");
        let config: tokio_postgres::Config = uri.parse().unwrap();
        assert_eq!(config.get_hosts().len(), 3);
        assert_eq!(config.get_tcp_user_timeout().map(std::time::Duration::as_secs), Some(4));
    }

    #[test]
    fn hosts_in_random_order() {
        for client in ["libpq", "tokio-postgres"] {
            let uri = uris(&format!("--client {client} --load-balance-hosts")).unwrap().concat();
            assert!(uri.contains("&load_balance_hosts=random"), "{uri}");
        }
        let uri = uris("--client tokio-postgres --load-balance-hosts").unwrap().concat();
        assert!(uri.parse::<tokio_postgres::Config>().is_ok(), "{uri}");
    }

    /// node-postgres does not decode all characters in a path.
    #[test]
    fn names_of_databases() {
        let path = |client: &str, name: &str| {
            let client = ClientLibrary::from_str(client, false).unwrap();
            client.path(name)
        };
        for client in ["libpq", "tokio-postgres", "sqlx"] {
            assert_eq!(path(client, "a&b/c ö"), "a%26b%2Fc%20%C3%B6");
        }
        assert_eq!(path("node-postgres", "a;:@&=+$,b % ö"), "a;:@&=+$,b%20%25%20%C3%B6");
    }

    /// The limit is derived from the time after which a silent node is replaced.
    #[test]
    fn a_silent_server_is_given_up_when_another_is_there() {
        let limit = |node_timeout_ms| {
            let timers = GroupSettings { node_timeout_ms, ..GroupSettings::default() }.timers();
            let parameters = ClientLibrary::Libpq.parameters(
                UriServer::Any,
                &ConnectionOptions::default(),
                &timers,
            );
            let value =
                |wanted| parameters.iter().find(|(key, _)| *key == wanted).unwrap().1.clone();
            (value("tcp_user_timeout"), value("keepalives_idle"), value("keepalives_interval"))
        };
        let strings = |a: &str, b: &str, c: &str| (a.to_owned(), b.to_owned(), c.to_owned());
        assert_eq!(limit(1000), strings("2000", "1", "1"));
        assert_eq!(limit(3000), strings("4000", "1", "1"));
        assert_eq!(limit(3001), strings("5000", "2", "1"));
        assert_eq!(limit(10_000), strings("11000", "5", "2"));
    }

    #[test]
    fn clients_of_one_host_get_a_line_for_each() {
        assert_eq!(
            uris("--client sqlx --dbname app").unwrap(),
            ["10.0.0.2:5432", "10.0.0.1:5432", "[fd00::3]:5433"]
                .map(|host| format!("postgres://{host}/app"))
        );
        let node = uris("--client node-postgres --role standby --sslmode require").unwrap();
        assert_eq!(node.len(), 3);
        let end = "10.0.0.1:5432/postgres?uselibpqcompat=true&sslmode=require";
        assert!(node.first().unwrap().ends_with(end), "{node:?}");
    }

    #[test]
    fn what_a_client_does_not_take_is_refused() {
        for (line, wanted) in [
            ("--client sqlx --tcp-timeout 5", "in the program"),
            ("--client node-postgres --connect-timeout 5", "in the program"),
            ("--client tokio-postgres --sslmode verify-full", "disable, prefer or require"),
            ("--client tokio-postgres --sslcert /c.pem", "connector"),
            ("--client node-postgres --sslmode prefer", "disable, require"),
            ("--client node-postgres --sslmode verify-ca", "--sslrootcert"),
            ("--client sqlx --sslrootcert system", "system"),
            ("--sslrootcert system --sslmode require", "verify-full"),
            ("--sslmode verify-ca --sslrootcert root.crt", "absolute"),
            ("--sslrootcert /root.crt", "verify-full"),
            ("--sslmode prefer --sslrootcert /root.crt", "check no certificate"),
            ("--client sqlx --sslmode require --sslrootcert /root.crt", "checks no certificate"),
            ("--client sqlx --sslcert /c.pem", "together"),
            ("--client node-postgres --sslkey /k.pem", "together"),
            ("--sslmode disable --sslcert /c.pem", "--sslmode disable"),
            ("--client sqlx --load-balance-hosts", "one host"),
            ("--client node-postgres --dbname a/b", "'/'"),
            ("--client node-postgres --dbname a?b", "'?'"),
            ("--client sqlx --dbname ..", "'..'"),
            ("--client node-postgres --dbname .", "'.'"),
        ] {
            let message = refusal(line);
            assert!(message.contains(wanted), "{line}: {message}");
        }
        assert!(ParsedUri::try_parse_from(["uri", "--sslmode", "on"]).is_err());
        assert!(ParsedUri::try_parse_from(["uri", "--tcp-timeout", "9999"]).is_err());
        assert!(ParsedUri::try_parse_from(["uri", "--dbname", ""]).is_err());
        assert!(ParsedUri::try_parse_from(["uri", "--user", ""]).is_err());
    }
}
