//! The URL of a monitor, which can be written as `https://host:7432`, `http://host:7432`, `host:7432` or `host`.

use net::token::TokenText;
use std::fmt;
use std::str::FromStr;
use url::Url;

/// The default port of a monitor.
pub const DEFAULT_PORT: u16 = 7432;

/// The base URL of a monitor's API.
#[derive(Clone, Debug, Eq)]
pub struct MonitorUrl {
    url: Url,
    /// Otherwise the scheme is `http` by default only.
    has_scheme: bool,
}

impl PartialEq for MonitorUrl {
    fn eq(&self, other: &Self) -> bool {
        self.url == other.url
    }
}

/// Text that is not a monitor's URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a monitor's URL looks like https://host:{DEFAULT_PORT} or host:{DEFAULT_PORT}: {0}")]
pub struct InvalidMonitorUrl(String);

/// Several URLs, separated by commas; at least one.
pub fn parse_monitor_urls(text: &str) -> Result<Vec<MonitorUrl>, InvalidMonitorUrl> {
    text.split(',').map(str::parse).collect()
}

impl MonitorUrl {
    pub(crate) fn host(&self) -> &str {
        self.url.host_str().unwrap_or_default()
    }

    /// The URL of a request to this monitor.
    pub(crate) fn request(&self, path: &[&str], query: &[(&'static str, String)]) -> Url {
        let mut url = self.url.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.clear().extend(path);
        }
        if !query.is_empty() {
            url.query_pairs_mut().extend_pairs(query);
        }
        url
    }
}

impl MonitorUrl {
    /// Whether connections are encrypted.
    pub fn is_https(&self) -> bool {
        self.url.scheme() == "https"
    }

    /// Whether host and port are the same.
    pub(crate) fn has_address_of(&self, other: &Self) -> bool {
        self.url.authority() == other.url.authority()
    }

    /// The same address with `https://`. The monitor's port has both protocols.
    #[must_use]
    pub fn as_https(&self) -> Self {
        self.to_string().replacen("http://", "https://", 1).parse().unwrap_or_else(|_| self.clone())
    }

    /// The URL for the holder of this token. Without a scheme it is `https://` if the token names an authority, so that
    /// the token is sent in clear text only on request.
    #[must_use]
    pub fn for_token(&self, token: Option<&str>) -> Self {
        let is_verifiable = matches!(token.map(TokenText::authority_in), Some(Ok(Some(_))));
        if is_verifiable && !self.has_scheme { self.as_https() } else { self.clone() }
    }

    /// The URLs that the user may mean, as text.
    pub fn meanings(&self) -> Vec<String> {
        let secure = (!self.has_scheme).then(|| self.as_https().to_string());
        secure.into_iter().chain([self.to_string()]).collect()
    }
}

impl FromStr for MonitorUrl {
    type Err = InvalidMonitorUrl;

    fn from_str(text: &str) -> Result<Self, InvalidMonitorUrl> {
        let invalid = |why: &str| InvalidMonitorUrl(why.to_owned());
        let ((scheme, authority), has_scheme) = (parts(text.trim())?, text.contains("://"));
        let after_host = authority.rsplit(']').next().unwrap_or_default();
        if after_host.matches(':').count() > 1 {
            return Err(invalid("an IPv6 address must be in brackets, as in [::1]:7432"));
        }
        let text = match after_host.split_once(':') {
            None => format!("{scheme}://{authority}:{DEFAULT_PORT}"),
            Some((_, port)) if port.parse::<u16>().is_ok_and(|port| port > 0) => {
                format!("{scheme}://{authority}")
            }
            Some((_, port)) => {
                return Err(InvalidMonitorUrl(format!("'{port}' is not a port number")));
            }
        };
        let url = Url::parse(&text).map_err(|error| InvalidMonitorUrl(error.to_string()))?;
        Ok(Self { url, has_scheme })
    }
}

/// The scheme and the `host:port` part of the text, if the rest of the URL is valid.
fn parts(text: &str) -> Result<(&str, &str), InvalidMonitorUrl> {
    let invalid = |why: &str| Err(InvalidMonitorUrl(why.to_owned()));
    if text.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return invalid("it must not have spaces");
    }
    let (scheme, authority) = match text.split_once("://") {
        Some((scheme @ ("http" | "https"), rest)) => (scheme, rest),
        Some((scheme, _)) => {
            return invalid(&format!("'{scheme}' is not supported, only https and http"));
        }
        None => ("http", text),
    };
    let authority = authority.strip_suffix('/').unwrap_or(authority);
    if authority.is_empty() {
        return invalid("the host is missing");
    }
    if authority.contains('@') {
        return invalid("it must not have a user or password");
    }
    if authority.contains(['/', '\\', '?', '#']) {
        return invalid("it must not have a path");
    }
    Ok((scheme, authority))
}

impl fmt::Display for MonitorUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The port is always written, since its default is not that of the scheme.
        let host = self.url.host_str().unwrap_or_default();
        let port = self.url.port_or_known_default().unwrap_or(DEFAULT_PORT);
        write!(f, "{}://{host}:{port}", self.url.scheme())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Keepers store the URLs as text.
        #[test]
        fn damaged_urls_are_rejected_or_round_trip(
            text in damage::near(&["http://m1:7432", "m1", "10.0.0.1:80", "[::1]:7000", " m1.org/", "https://m1:443"]),
        ) {
            match text.parse::<MonitorUrl>() {
                Ok(url) => {
                    prop_assert_eq!(url.to_string().parse(), Ok(url.clone()));
                    prop_assert_eq!(url.url.path(), "/");
                }
                Err(error) => prop_assert!(!error.to_string().contains(['\n', '\r']), "{error:?}"),
            }
        }
    }

    #[test]
    fn accepts_short_forms() {
        for (text, expected) in [
            ("http://m1:7432", "http://m1:7432"),
            ("http://m1:7000/", "http://m1:7000"),
            ("m1:7000", "http://m1:7000"),
            ("m1:80", "http://m1:80"),
            (" m1 ", "http://m1:7432"),
            ("10.0.0.1", "http://10.0.0.1:7432"),
            ("[::1]:7000", "http://[::1]:7000"),
            ("http://[::1]", "http://[::1]:7432"),
            ("https://m1", "https://m1:7432"),
            ("https://m1:443", "https://m1:443"),
            ("http://m1:80", "http://m1:80"),
        ] {
            assert_eq!(text.parse::<MonitorUrl>().unwrap().to_string(), expected, "{text}");
        }
        assert_eq!(parse_monitor_urls("a:1, b:2").unwrap().len(), 2);
    }

    #[test]
    fn a_token_with_an_authority_is_not_sent_in_clear_text_by_default() {
        let stored = net::authority::StoredAuthority::create().unwrap();
        let authority = net::fingerprint::Fingerprint::of_pem(&stored.certificate).unwrap();
        let token = format!("pgt1.{authority}.id.secret");
        let url = |text: &str, token: Option<&str>| {
            text.parse::<MonitorUrl>().unwrap().for_token(token).to_string()
        };
        assert_eq!(url("m1", Some(&token)), "https://m1:7432");
        assert_eq!(url("http://m1", Some(&token)), "http://m1:7432");
        assert_eq!(url("m1", Some("of-the-first-release")), "http://m1:7432");
        assert_eq!(url("m1", None), "http://m1:7432");
    }

    #[test]
    fn refuses_in_one_line() {
        for text in [
            "",
            "http://",
            "postgres://m1",
            "m1:x",
            "m1:0",
            "m1:99999",
            "::1:7432",
            "m1/path",
            "m1\\path",
            "u:secret@m1",
            "m 1",
            "m1:",
        ] {
            let error = text.parse::<MonitorUrl>().unwrap_err().to_string();
            assert!(!error.contains('\n') && !error.contains("secret"), "{text}: {error}");
        }
        assert!(parse_monitor_urls("a:1,").is_err());
    }

    #[test]
    fn segments_are_escaped() {
        let url: MonitorUrl = "m1".parse().unwrap();
        let url = url.request(&["v1", "a/b"], &[("node", "x y&z".to_owned())]);
        assert_eq!(url.as_str(), "http://m1:7432/v1/a%2Fb?node=x+y%26z");
    }
}
