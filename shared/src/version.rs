//! The output of `--version` of all three programs.

use serde::Serialize;
use std::fmt;

/// The newest migration of the monitor's schema.
pub const SCHEMA: i64 = 5;

/// The version of a program, and of what it is compatible with.
#[derive(Clone, Copy, Debug, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ProgramVersion {
    /// The program.
    pub name: &'static str,
    /// The version of pgtandem: `x.y.z`.
    pub product: &'static str,
    /// [`crate::PROTOCOL`].
    pub protocol: u32,
    /// [`SCHEMA`].
    pub schema: i64,
}

impl ProgramVersion {
    /// The version of a program of this build.
    pub const fn of(name: &'static str) -> Self {
        let product = env!("CARGO_PKG_VERSION");
        Self { name, product, protocol: crate::PROTOCOL, schema: SCHEMA }
    }
}

/// Whether a monitor with protocol `monitor` serves a keeper with protocol `keeper`: the same version, or the
/// previous one. So upgrade the monitor first, then one keeper after the other.
pub const fn serves(monitor: u32, keeper: u32) -> bool {
    keeper <= monitor && monitor - keeper <= 1
}

/// The release from which a running cluster can be upgraded to this one.
pub const FORMER_RELEASE: &str = "0.5";

/// Whether a program is older than that. Its protocol does not show it, since all releases up to 0.5.0 have protocol 1.
pub fn is_before_former_release(product: &str) -> bool {
    let numbers = |version: &str| -> Vec<u32> {
        version.split('.').map_while(|number| number.parse().ok()).collect()
    };
    let own = numbers(product);
    !own.is_empty() && own < numbers(FORMER_RELEASE)
}

impl fmt::Display for ProgramVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, product, protocol, schema } = self;
        write!(f, "{name} {product} (protocol {protocol}, schema {schema})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_compared_by_their_numbers() {
        assert!(["0.1.0", "0.4.0-dev", "0.4.9"].into_iter().all(is_before_former_release));
        let later = ["0.5.0-dev", "0.5.0", "0.10.0", "1.0.0", env!("CARGO_PKG_VERSION")];
        assert!(!later.into_iter().any(is_before_former_release));
    }

    #[test]
    fn a_monitor_serves_its_own_protocol_and_the_one_before() {
        assert!(serves(0, 0) && serves(1, 0) && serves(7, 7) && serves(7, 6));
        assert!(!serves(7, 5) && !serves(7, 0) && !serves(7, 8) && !serves(0, 1));
        assert!(serves(u32::MAX, u32::MAX) && !serves(u32::MAX, 0));
    }
}
