//! libpq connection strings. They contain no passwords, which are in a password file.
//!
//! Not here: pgtandem's own connections ([`crate::session`]).

use crate::durable::{self, DurableError, WriteResult};
use crate::owner::SystemUser;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// A server that PostgreSQL's client programs connect to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopySource {
    /// A host name, an address, or the directory of a Unix socket.
    pub host: String,
    /// The addresses of a host name, with which libpq needs no resolver.
    pub addresses: Vec<IpAddr>,
    /// The port.
    pub port: u16,
    /// The role.
    pub user: String,
    /// The password file, see [`write_passfile`]. The owner of the cluster must be able to read it.
    pub passfile: Option<PathBuf>,
    /// Encrypts the connection and verifies the server.
    pub verified: Option<VerifiedSource>,
}

/// How the client programs verify a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedSource {
    /// The name that the certificate has, whatever the server's address is.
    pub name: String,
    /// The file with the trusted authorities.
    pub authorities: PathBuf,
}

impl CopySource {
    /// libpq looks for the certificate's name in `host`, and connects to `hostaddr`. It cannot resolve a host name for
    /// that, so such a host has its own name in the certificate.
    fn host_parameter(&self) -> &str {
        let verified = if is_address(&self.host) { self.verified.as_ref() } else { None };
        verified.map_or(&self.host, |source| &source.name)
    }

    /// The connection string with this `application_name`, and with timeouts that detect a dead peer. Only the
    /// walreceiver of a member may use the name `pgtandem_<number>`.
    pub fn conninfo(&self, application_name: &str, more: &[(&str, &str)]) -> String {
        let port = self.port.to_string();
        let passfile = self.passfile.as_ref().map(|path| path.to_string_lossy());
        let mut pairs = vec![
            ("host", self.host.as_str()),
            ("port", port.as_str()),
            ("user", self.user.as_str()),
            ("application_name", application_name),
            ("connect_timeout", "5"),
            ("keepalives_idle", "5"),
            ("keepalives_interval", "3"),
            ("keepalives_count", "3"),
        ];
        if let Some(path) = &passfile {
            pairs.push(("passfile", path));
        }
        let verified = self.verified.as_ref();
        let authorities = verified.map(|source| source.authorities.to_string_lossy());
        if let Some((source, authorities)) = verified.zip(authorities.as_ref()) {
            if self.host_parameter() != self.host {
                pairs.push(("hostaddr", &self.host));
                pairs.push(("host", &source.name));
            }
            pairs.push(("sslmode", "verify-full"));
            pairs.push(("sslrootcert", authorities));
        }
        let addresses: Vec<_> = self.addresses.iter().map(ToString::to_string).collect();
        let hosts = vec![self.host.as_str(); addresses.len()].join(",");
        let addresses = addresses.join(",");
        if !addresses.is_empty() {
            pairs.extend([("host", hosts.as_str()), ("hostaddr", addresses.as_str())]);
        }
        pairs.extend_from_slice(more);
        conninfo(&pairs)
    }
}

fn is_address(host: &str) -> bool {
    host.split('%').next().unwrap_or(host).parse::<IpAddr>().is_ok()
}

/// Formats `key='value'` pairs, quoted for libpq. Of two equal keys, the last counts.
pub fn conninfo(pairs: &[(&str, &str)]) -> String {
    let mut text = String::new();
    for (key, value) in pairs {
        if !text.is_empty() {
            text.push(' ');
        }
        text.push_str(key);
        text.push_str("='");
        for c in value.chars() {
            if matches!(c, '\'' | '\\') {
                text.push('\\');
            }
            text.push(c);
        }
        text.push('\'');
    }
    text
}

/// Writes the password file of a user: its passwords at some servers, and the one for all others. Only the owner can read
/// it; libpq ignores it otherwise.
pub fn write_passfile(
    path: &Path,
    (user, password): (&str, &str),
    exceptions: &[(CopySource, String)],
    owner: &SystemUser,
) -> Result<WriteResult, DurableError> {
    let escape = |text: &str| text.replace('\\', "\\\\").replace(':', "\\:");
    let line =
        |server: &str, password| format!("{server}:*:{}:{}\n", escape(user), escape(password));
    let mut content = String::new();
    for (source, password) in exceptions {
        content += &line(&format!("{}:{}", escape(source.host_parameter()), source.port), password);
    }
    content += &line("*:*", password);
    durable::write(path, content.as_bytes(), 0o600, owner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// The client library reads strings as libpq does.
        #[test]
        fn strings_round_trip(user: String, name: String) {
            let text = conninfo(&[("user", &user), ("application_name", &name), ("port", "1")]);
            let read: tokio_postgres::Config = text.parse().unwrap();
            prop_assert_eq!(read.get_user(), Some(user.as_str()));
            prop_assert_eq!(read.get_application_name(), Some(name.as_str()));
        }
    }

    #[test]
    fn values_are_quoted() {
        assert_eq!(conninfo(&[("host", "a b"), ("user", r"o'\x")]), r"host='a b' user='o\'\\x'");
    }

    #[test]
    fn password_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pass");
        write_passfile(&path, ("u", r"a:b\c"), &[], &SystemUser::current()).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "*:*:*:u:a\\:b\\\\c\n");
    }
}
