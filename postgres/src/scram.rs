//! The SCRAM verifiers of roles (RFC 5802, section 3).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};
use std::num::NonZeroU32;

/// PostgreSQL uses 4096 by default. A verifier with far more is not pgtandem's, and would take long.
const MOST_ITERATIONS: u32 = 1 << 20;

/// The verifier of a password of 256 random bits. Iterations only slow down the guessing of weak passwords, and each
/// login pays for them, so it has one.
pub fn verifier(random_password: &str, salt: &[u8]) -> String {
    derive(random_password, NonZeroU32::MIN, salt)
}

/// The verifier of any password, as `\password` of psql makes it.
pub fn verifier_of_any(password: &str) -> String {
    postgres_protocol::password::scram_sha_256(password.as_bytes())
}

/// Whether a verifier belongs to a password.
pub fn matches(verifier: &str, password: &str) -> bool {
    let derive_again = || {
        let (parameters, _) = verifier.strip_prefix("SCRAM-SHA-256$")?.split_once('$')?;
        let (iterations, salt) = parameters.split_once(':')?;
        let iterations = iterations.parse().ok().filter(|it| *it <= MOST_ITERATIONS)?;
        Some(derive(password, NonZeroU32::new(iterations)?, &STANDARD.decode(salt).ok()?))
    };
    derive_again().is_some_and(|derived| derived == verifier)
}

fn derive(password: &str, iterations: NonZeroU32, salt: &[u8]) -> String {
    let mut salted = [0; 32];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, password.as_bytes(), &mut salted);
    let key = hmac::Key::new(hmac::HMAC_SHA256, &salted);
    let stored_key = digest::digest(&digest::SHA256, hmac::sign(&key, b"Client Key").as_ref());
    let (stored_key, server_key) =
        (STANDARD.encode(stored_key), STANDARD.encode(hmac::sign(&key, b"Server Key")));
    format!("SCRAM-SHA-256${iterations}:{}${stored_key}:{server_key}", STANDARD.encode(salt))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677.
    const PENCIL: &str = "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$\
        WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=";

    #[test]
    fn only_the_password_of_a_verifier_matches() {
        assert!(matches(PENCIL, "pencil"));
        assert!(!matches(PENCIL, "pen"));
        assert!(matches(&verifier("pencil", b"salt"), "pencil"));
        assert!(!matches(&PENCIL.replace("4096", "0"), "pencil"));
        assert!(!matches("md5a3556571e93b0d20722ba62be61e8c2d", "pencil"));
    }
}
