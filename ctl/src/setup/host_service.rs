//! The services that `setup` configures.

use serde::{Deserialize, Serialize};
use std::fmt;

pub const KEEPER: &str = "pgtandem-keeper";
pub const MONITOR: &str = "pgtandem-monitor";
const HAPROXY: &str = "haproxy";

/// A unit of systemd that `setup` configures.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum HostService {
    #[serde(rename = "haproxy")]
    Haproxy,
    #[default]
    #[serde(rename = "pgtandem-keeper")]
    Keeper,
    #[serde(rename = "pgtandem-monitor")]
    Monitor,
}

impl HostService {
    pub const ALL: [Self; 3] = [Self::Haproxy, Self::Keeper, Self::Monitor];

    /// The name of its unit, its package and its program.
    pub fn name(self) -> &'static str {
        match self {
            Self::Haproxy => HAPROXY,
            Self::Keeper => KEEPER,
            Self::Monitor => MONITOR,
        }
    }
}

impl fmt::Display for HostService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
