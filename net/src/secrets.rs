//! Secrets that are made before the first monitor starts, so that all hosts can be configured at once.

use crate::TlsError;
use crate::authority::{CertificateAuthority, StoredAuthority};
use crate::token::{self, TokenText};
use serde::{Deserialize, Serialize};

/// What each monitor reads: the file of `--secrets`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MonitorSecrets {
    /// The first authority.
    pub authority: StoredAuthority,
    /// With it, the monitors join each other.
    pub monitor_token: TokenText,
    /// For the keepers of the first formation.
    pub join_token: HashedToken,
    /// For an administrator.
    pub admin_token: HashedToken,
}

/// A token that can be recognized, but not used.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HashedToken {
    /// The name under which it is listed.
    pub id: String,
    /// See [`token::hash`].
    #[serde(with = "as_base64")]
    pub sha256: Vec<u8>,
}

impl From<&TokenText> for HashedToken {
    fn from(token: &TokenText) -> Self {
        Self { id: token.id.clone(), sha256: token::hash(&token.to_string()) }
    }
}

/// All secrets of a new set of monitors.
#[derive(Debug)]
pub struct NewSecrets {
    /// For the monitors.
    pub monitors: MonitorSecrets,
    /// For keepers.
    pub join_token: TokenText,
    /// For an administrator.
    pub admin_token: TokenText,
}

impl NewSecrets {
    /// Creates an authority and its tokens.
    pub fn create() -> Result<Self, TlsError> {
        let authority = StoredAuthority::create()?;
        let fingerprint = CertificateAuthority::open(&authority, None)?.fingerprint();
        let [monitor_token, join_token, admin_token] = [fingerprint; 3].map(TokenText::create);
        let monitors = MonitorSecrets {
            authority,
            monitor_token,
            join_token: (&join_token).into(),
            admin_token: (&admin_token).into(),
        };
        Ok(Self { monitors, join_token, admin_token })
    }
}

impl MonitorSecrets {
    /// Reads the content of a file; `None` if it is anything else, or damaged.
    pub fn parse(content: &[u8]) -> Option<Self> {
        let secrets: Self =
            serde_json::from_str(&program::input::exact_text(content).ok()?).ok()?;
        let authority = CertificateAuthority::open(&secrets.authority, None).ok()?;
        let is_whole = |token: &HashedToken| {
            token.sha256.len() == 32 && token.id.bytes().all(|byte| byte.is_ascii_hexdigit())
        };
        let fits = authority.fingerprint() == secrets.monitor_token.authority
            && is_whole(&secrets.join_token)
            && is_whole(&secrets.admin_token);
        fits.then_some(secrets)
    }
}

mod as_base64 {
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        BASE64_STANDARD.decode(String::deserialize(from)?).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_the_monitors_has_no_usable_token_of_others() {
        let new = NewSecrets::create().unwrap();
        let text = serde_json::to_string_pretty(&new.monitors).unwrap();
        assert!(!text.contains(&new.admin_token.secret) && !text.contains(&new.join_token.secret));
        let saved = format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"));
        let read = MonitorSecrets::parse(saved.as_bytes()).unwrap();
        assert_eq!(read.join_token.sha256, token::hash(&format!("{}\n", new.join_token)));
        assert!(!format!("{read:?}").contains(&read.monitor_token.secret));
    }

    #[test]
    fn parts_of_two_files_are_refused() {
        let [one, other] = [(); 2].map(|()| NewSecrets::create().unwrap().monitors);
        let mixed = MonitorSecrets { authority: other.authority, ..one };
        assert!(MonitorSecrets::parse(&serde_json::to_vec(&mixed).unwrap()).is_none());
        assert!(MonitorSecrets::parse(mixed.monitor_token.to_string().as_bytes()).is_none());
    }
}
