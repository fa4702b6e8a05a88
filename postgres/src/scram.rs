//! Compares a password with the SCRAM verifier of a role, without a login.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::{hmac, pbkdf2};
use std::num::NonZeroU32;

/// PostgreSQL uses 4096 by default. A verifier with far more is not pgtandem's, and would take long.
const MOST_ITERATIONS: u32 = 1 << 20;

/// Whether `SCRAM-SHA-256$ITERATIONS:SALT$STORED_KEY:SERVER_KEY` belongs to an ASCII password (RFC 5802, section 3).
pub fn matches(verifier: &str, password: &str) -> bool {
    let compare = || {
        let (parameters, keys) = verifier.strip_prefix("SCRAM-SHA-256$")?.split_once('$')?;
        let (iterations, salt) = parameters.split_once(':')?;
        let iterations = iterations.parse().ok().filter(|it| *it <= MOST_ITERATIONS)?;
        let (iterations, salt) = (NonZeroU32::new(iterations)?, STANDARD.decode(salt).ok()?);
        let mut salted = [0; 32];
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            iterations,
            &salt,
            password.as_bytes(),
            &mut salted,
        );
        let server_key = STANDARD.decode(keys.split_once(':')?.1).ok()?;
        hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, &salted), b"Server Key", &server_key).ok()
    };
    compare().is_some()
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
        assert!(!matches(&PENCIL.replace("4096", "0"), "pencil"));
        assert!(!matches("md5a3556571e93b0d20722ba62be61e8c2d", "pencil"));
    }
}
