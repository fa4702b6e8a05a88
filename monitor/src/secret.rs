//! Compares secrets.

/// Compares in constant time.
pub fn equal(given: &str, kept: &str) -> bool {
    given.len() == kept.len()
        && given.bytes().zip(kept.bytes()).fold(0, |all, (a, b)| all | (a ^ b)) == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use net::token::new_secret;

    #[test]
    fn secrets_differ_and_compare() {
        let (one, other) = (new_secret(), new_secret());
        assert_eq!(one.len(), 64);
        assert!(equal(&one, &one) && !equal(&one, &other) && !equal(&one, &one[1..]));
    }
}
