//! Writes hosts, login and libpq's parameters in the notation of each client.

use super::parameters::ClientLibrary;
use super::{ClientLogin, UriParameter, escape, escape_but};
use shared::host::HostAndPort;

/// One string with all hosts, or one for each.
pub(super) fn render(
    hosts: Vec<String>,
    client: ClientLibrary,
    login: &ClientLogin,
    parameters: &[UriParameter],
) -> Vec<String> {
    let password = login.password.as_ref().map_or_default(|it| format!(":{}", escape(it)));
    let user = login.user.as_ref().map_or_default(|user| format!("{}{password}@", escape(user)));
    let database = client.path(&login.dbname);
    let uri = |host: &str| format!("postgres://{user}{host}/{database}{}", query(parameters));
    vec![match client {
        ClientLibrary::Sqlx | ClientLibrary::NodePostgres => {
            return hosts.into_iter().map(|host| uri(&host)).collect();
        }
        ClientLibrary::Libpq | ClientLibrary::TokioPostgres | ClientLibrary::Pgx => {
            uri(&hosts.join(","))
        }
        ClientLibrary::Jdbc => format!(
            "jdbc:postgresql://{}/{database}{}",
            hosts.join(","),
            query(&jdbc(&hosts, login, parameters))
        ),
        ClientLibrary::Npgsql => npgsql(&hosts, login, parameters),
        ClientLibrary::Sqlalchemy => {
            let pairs = hosts.iter().filter_map(|host| HostAndPort::of_listener(host));
            let (names, ports): (Vec<_>, Vec<_>) =
                pairs.map(|(name, port)| (name, port.to_string())).unzip();
            let mut all = vec![("host", names.join(",")), ("port", ports.join(","))];
            // It does not decode the path.
            all.extend((database != login.dbname).then(|| ("dbname", login.dbname.clone())));
            let path = if database == login.dbname { &database } else { "" };
            format!("postgresql://{user}/{path}{}", query(&[&all, parameters].concat()))
        }
    }]
}

fn query(parameters: &[UriParameter]) -> String {
    let pairs: Vec<_> = parameters
        .iter()
        .map(|(key, value)| format!("{key}={}", escape_but(value, b",")))
        .collect();
    if pairs.is_empty() { String::new() } else { format!("?{}", pairs.join("&")) }
}

fn jdbc(hosts: &[String], login: &ClientLogin, parameters: &[UriParameter]) -> Vec<UriParameter> {
    let given = [("user", &login.user), ("password", &login.password)];
    let mut all: Vec<_> =
        given.into_iter().filter_map(|(key, value)| Some((key, value.clone()?))).collect();
    for (key, value) in parameters {
        let (key, value) = match (*key, value.as_str()) {
            ("target_session_attrs", "read-write") => ("targetServerType", "primary"),
            ("target_session_attrs", "prefer-standby") => ("targetServerType", "preferSecondary"),
            ("target_session_attrs", other) => ("targetServerType", other),
            ("load_balance_hosts", _) => ("loadBalanceHosts", "true"),
            ("connect_timeout", seconds) => {
                all.push(("sslResponseTimeout", format!("{seconds}000")));
                ("connectTimeout", seconds)
            }
            other => other,
        };
        all.push((key, value.to_owned()));
    }
    if hosts.len() > 1 {
        // All hosts share `connectTimeout`, so a silent one leaves no time for those after it. A random order gets past
        // it, and each new check of it costs an attempt.
        all.retain(|(key, _)| *key != "loadBalanceHosts");
        all.extend([
            ("loadBalanceHosts", "true".to_owned()),
            ("hostRecheckSeconds", "60".to_owned()),
        ]);
    }
    all.push(("tcpKeepAlive", "true".to_owned()));
    all
}

fn npgsql(hosts: &[String], login: &ClientLogin, parameters: &[UriParameter]) -> String {
    let mut all = vec![("Host", hosts.join(",")), ("Database", login.dbname.clone())];
    all.extend(login.user.clone().map(|user| ("Username", user)));
    all.extend(login.password.clone().map(|password| ("Password", password)));
    for (key, value) in parameters {
        let (key, value) = match (*key, value.as_str()) {
            // It rejects this with one host.
            ("target_session_attrs", role) if hosts.len() > 1 => {
                ("Target Session Attributes", role)
            }
            ("connect_timeout", seconds) => ("Timeout", seconds),
            ("load_balance_hosts", _) => ("Load Balance Hosts", "true"),
            ("sslmode", "verify-full") => ("SSL Mode", "VerifyFull"),
            ("sslmode", "verify-ca") => ("SSL Mode", "VerifyCA"),
            ("sslmode", mode) => ("SSL Mode", mode),
            ("sslrootcert", file) => ("Root Certificate", file),
            ("sslcert", file) => ("SSL Certificate", file),
            ("sslkey", file) => ("SSL Key", file),
            _ => continue,
        };
        all.push((key, value.to_owned()));
    }
    all.push(("Tcp Keepalive", "true".to_owned()));
    let pair = |(key, value): UriParameter| {
        if value.contains([';', '=', '"', '\'', ' ']) {
            format!("{key}=\"{}\"", value.replace('"', "\"\""))
        } else {
            format!("{key}={value}")
        }
    };
    all.into_iter().map(pair).collect::<Vec<_>>().join(";")
}
