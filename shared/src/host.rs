//! Host names and addresses, as operators write them and clients receive them.

use std::net::{Ipv4Addr, Ipv6Addr};

/// A single host that is safe to write into a list, a socket address or a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostAddress<'a> {
    /// A name, or an IPv4 address.
    Plain(&'a str),
    /// An IPv6 address, without brackets.
    Ipv6 {
        /// The address.
        address: &'a str,
        /// The interface of a link-local address, after `%` (RFC 4007, section 11).
        zone: Option<&'a str>,
    },
}

impl<'a> HostAddress<'a> {
    /// Returns `None` if the text is not a host.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (address, zone) = match text.split_once('%') {
            Some((address, zone)) => (address, Some(zone)),
            None => (text, None),
        };
        if address.parse::<Ipv6Addr>().is_ok() {
            return zone.is_none_or(is_plain).then_some(Self::Ipv6 { address, zone });
        }
        (is_plain(text) && !is_short_address(text)).then_some(Self::Plain(text))
    }
}

/// Whether the text is a name of a host or an interface, or an IPv4 address.
fn is_plain(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

/// Whether the text consists of numbers only but is not a full IPv4 address. The C library reads `10.1` as 10.0.0.1
/// and `010` as 8. PostgreSQL then requires a netmask in `pg_hba.conf`, and without one it rejects the whole file.
fn is_short_address(text: &str) -> bool {
    let is_number = |part: &str| {
        let digits = part.strip_prefix("0x").or_else(|| part.strip_prefix("0X"));
        match digits {
            Some(digits) => digits.chars().all(|c| c.is_ascii_hexdigit()),
            None => !part.is_empty() && part.chars().all(|c| c.is_ascii_digit()),
        }
    };
    text.parse::<Ipv4Addr>().is_err() && text.split('.').all(is_number)
}

/// The two parts of `host`, `host:port` or `[IPv6]:port`. The host is not checked: it may be `*`, or have a zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostAndPort<'a> {
    /// Without brackets.
    pub host: &'a str,
    /// `None` if the text has none.
    pub port: Option<u16>,
}

impl<'a> HostAndPort<'a> {
    /// An IPv6 address has a port only after brackets. `None` if the port is no number, or a bracket is missing.
    pub fn split(text: &'a str) -> Option<Self> {
        let (host, port) = match (text.strip_prefix('['), text.split_once(':')) {
            (Some(bracketed), _) => match bracketed.split_once(']')? {
                (host, "") => (host, None),
                (host, rest) => (host, Some(rest.strip_prefix(':')?)),
            },
            (None, Some((host, port))) if !port.contains(':') => (host, Some(port)),
            (None, _) => (text, None),
        };
        Some(Self { host, port: port.map(str::parse).transpose().ok()? })
    }

    /// The same for an address at which a server listens. That always has a port, so `:::8008` has one too.
    pub fn of_listener(text: &'a str) -> Option<(&'a str, u16)> {
        let (host, port) = text.rsplit_once(':')?;
        Some((host.trim_matches(['[', ']']), port.parse().ok()?))
    }
}

/// A host and port; IPv6 addresses in brackets.
pub fn host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Whether a certificate can have this name or address.
pub(crate) fn is_certifiable(host: &str) -> bool {
    let has_bad_label = host.split('.').any(|label| label.is_empty() || label.len() > 63);
    HostAddress::parse(host).is_some() && !host.contains('%') && host.len() <= 253 && !has_bad_label
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Hosts are written into lists, socket addresses, connection strings and `pg_hba.conf`.
        #[test]
        fn damaged_hosts_have_no_separators(
            text in damage::near(&["db-1.example.org", "10.0.0.1", "fe80::1%eth0", "fd00::3"]),
        ) {
            if let Some(host) = HostAddress::parse(&text) {
                let is_safe = |c: char| c.is_ascii_alphanumeric() || "._-:%".contains(c);
                prop_assert!(text.chars().all(is_safe), "{host:?}");
            }
        }
    }

    #[test]
    fn hosts() {
        for text in ["db-1.example.org", "10.0.0.1", "db_1", "1and1", "10.1.example", "0xdb.org"] {
            assert_eq!(HostAddress::parse(text), Some(HostAddress::Plain(text)));
        }
        let address = "fe80::1";
        assert_eq!(HostAddress::parse(address), Some(HostAddress::Ipv6 { address, zone: None }));
        let zone = Some("eth0");
        assert_eq!(HostAddress::parse("fe80::1%eth0"), Some(HostAddress::Ipv6 { address, zone }));
        for text in
            ["", " ", "a,b", "a b", "/run/x", "@x", "[::1]", "a:1", "a%b", "::1%a,b", "::1%"]
        {
            assert_eq!(HostAddress::parse(text), None, "{text}");
        }
    }

    #[test]
    fn an_address_is_written_in_full() {
        for text in
            ["10.1", "10.0.1", "167772161", "0x0a000001", "010.0.0.1", "0x7f.1", "1.2.3.4.5"]
        {
            assert_eq!(HostAddress::parse(text), None, "{text}");
        }
    }
}
