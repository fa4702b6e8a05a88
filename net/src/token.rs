//! Tokens: `pgt1.FINGERPRINT.ID.SECRET`. The fingerprint is that of the monitor's authority, so that the holder of a
//! token can verify the monitor. The id is for lists; the monitor stores only a hash of the whole text.

use crate::fingerprint::Fingerprint;
use sha2::{Digest as _, Sha256};
use std::fmt;
use std::str::FromStr;

const PREFIX: &str = "pgt1";

/// A token. `Debug` hides the secret.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct TokenText {
    /// The monitor's authority.
    pub authority: Fingerprint,
    /// The name under which the token is listed.
    pub id: String,
    /// What only its holder knows.
    pub secret: String,
}

/// Text that is not a token of this form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is not a whole token: it has the form pgt1.FINGERPRINT.ID.SECRET, as `pgtandem token create` printed it"
)]
pub struct InvalidToken;

/// 256 random bits, as text that never needs quoting.
pub fn new_secret() -> String {
    hex::encode(rand::random::<[u8; 32]>())
}

/// What the monitor stores of a token.
pub fn hash(token: &str) -> Vec<u8> {
    Sha256::digest(token.trim()).to_vec()
}

impl TokenText {
    /// A new token, with an id that is easy to type.
    pub fn create(authority: Fingerprint) -> Self {
        Self { authority, id: hex::encode(rand::random::<[u8; 6]>()), secret: new_secret() }
    }

    /// The authority named in a token; `None` if it contains only a secret.
    pub fn authority_in(text: &str) -> Result<Option<Fingerprint>, InvalidToken> {
        if !text.trim().starts_with(PREFIX) {
            return Ok(None);
        }
        text.parse().map(|token: Self| Some(token.authority))
    }
}

impl fmt::Display for TokenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}.{}.{}.{}", self.authority, self.id, self.secret)
    }
}

impl fmt::Debug for TokenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenText({}, secret hidden)", self.id)
    }
}

impl From<TokenText> for String {
    fn from(token: TokenText) -> Self {
        token.to_string()
    }
}

impl TryFrom<String> for TokenText {
    type Error = InvalidToken;

    fn try_from(text: String) -> Result<Self, InvalidToken> {
        text.parse()
    }
}

impl FromStr for TokenText {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let mut parts = text.trim().split('.');
        let (Some(PREFIX), Some(authority), Some(id), Some(secret), None) =
            (parts.next(), parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(InvalidToken);
        };
        if id.is_empty() || secret.is_empty() {
            return Err(InvalidToken);
        }
        let authority = authority.parse().map_err(|_| InvalidToken)?;
        Ok(Self { authority, id: id.to_owned(), secret: secret.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rustls::pki_types::CertificateDer;

    fn token() -> TokenText {
        TokenText {
            authority: Fingerprint::of(&CertificateDer::from(vec![1, 2, 3])),
            id: "3f2a9c".to_owned(),
            secret: "s3cret".to_owned(),
        }
    }

    #[test]
    fn a_token_can_be_copied_as_text() {
        let text = token().to_string();
        assert_eq!(text.parse(), Ok(token()));
        assert_eq!(format!(" {text}\n").parse(), Ok(token()), "as it is pasted");
        assert_eq!(TokenText::authority_in(&text), Ok(Some(token().authority)));
        assert_eq!(TokenText::authority_in("0123abcd"), Ok(None), "of an earlier release");
        assert!(!format!("{:?}", token()).contains("s3cret"));
    }

    #[test]
    fn a_part_of_a_token_is_refused() {
        let text = token().to_string();
        // The end of the secret can be missing without a trace.
        for end in 4..text.len() - token().secret.len() {
            assert!(TokenText::authority_in(&text[..end]).is_err(), "{}", &text[..end]);
        }
        assert!(format!("{text}.x").parse::<TokenText>().is_err());
    }

    proptest! {
        #[test]
        fn any_text_is_a_token_or_refused(text in "(pgt1)?[.a-zA-Z0-9_-]{0,120}") {
            if let Ok(token) = text.parse::<TokenText>() {
                prop_assert_eq!(token.to_string(), text);
            }
        }
    }
}
