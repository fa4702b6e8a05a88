//! A change of PostgreSQL's major version (docs/internals/safety.md, rule 26). The primary converts its data, and the
//! standbys combine its new files with their own relation files.

use crate::ids::{NodeId, SystemIdentifier, TimelineId};
use crate::lsn::{LogPosition, Lsn};
use crate::named::named;
use serde::{Deserialize, Serialize};

/// What a standby site does if the active one has changed its major version.
pub const FOLLOW_ADVICE: &str = "after an upgrade or a rollback at the other site, run `pgtandem upgrade --to VERSION --key FILE` here, with its present version and key";

/// What upgrades have changed in a group, and the one that is not finished.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct GroupVersions {
    /// The upgrade that is not finished.
    pub upgrade: Option<Box<MajorUpgrade>>,
    /// The identifiers that the group's cluster has had with other versions.
    pub former_systems: Vec<SystemIdentifier>,
    /// The major version that an operator has named for the backups of another site.
    pub of_backups: Option<u32>,
}

impl GroupVersions {
    /// Whether the group has never had another version.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The upgrade, if it is at this stage.
    pub fn at(&self, stage: UpgradeStage) -> Option<&MajorUpgrade> {
        self.upgrade.as_deref().filter(|upgrade| upgrade.stage == stage)
    }

    /// The upgrade for which all nodes are stopped or sealed. No node is elected meanwhile.
    pub fn in_outage(&self) -> Option<&MajorUpgrade> {
        self.at(UpgradeStage::Converting).or(self.at(UpgradeStage::Assembling))
    }

    /// Whether this node stays stopped with the old version, for a rollback.
    pub fn keeps(&self, id: NodeId) -> bool {
        self.at(UpgradeStage::Decided).is_some_and(|upgrade| upgrade.kept == Some(id))
    }
}

/// An upgrade, from its request until all nodes have the new version.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct MajorUpgrade {
    /// The id of its operation.
    pub id: u64,
    /// The old major version.
    pub from: u32,
    /// What the operator has requested.
    pub options: UpgradeOptions,
    /// The identifier of the old cluster.
    pub old_system: SystemIdentifier,
    /// The primary that converts its data.
    pub source: NodeId,
    /// The standby that stays on the old version until `upgrade finish`.
    pub kept: Option<NodeId>,
    /// The timeline of the converted data.
    pub timeline: TimelineId,
    /// How far it is.
    pub stage: UpgradeStage,
    /// Set from [`UpgradeStage::Assembling`] on.
    pub package: Option<UpgradePackage>,
    /// A primary of the new version has updated extensions and statistics.
    pub is_analyzed: bool,
}

impl MajorUpgrade {
    /// Whether new data with this id and this package are its own.
    pub fn has_made(&self, id: u64, package: &UpgradePackage) -> bool {
        self.id == id && self.package.as_ref().is_none_or(|own| own == package)
    }
}

/// The options of `pgtandem upgrade`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct UpgradeOptions {
    /// The new major version.
    pub to: u32,
    /// The upgrade ends after its rehearsal.
    #[serde(default)]
    pub dry_run: bool,
    /// The old version resumes if writes have stopped for this time.
    #[serde(default = "UpgradeOptions::usual_outage_ms")]
    pub max_outage_ms: u64,
    /// Accepts that the logical slots and the subscriptions of 15 and 16 do not continue.
    #[serde(default)]
    pub drop_logical: bool,
}

impl UpgradeOptions {
    /// The default of [`Self::max_outage_ms`].
    pub const fn usual_outage_ms() -> u64 {
        60_000
    }
}

named! {
    /// How far an upgrade is.
    UpgradeStage {
        /// The standbys rehearse it on a copy of the schema
        Rehearsing => "rehearsing",
        /// The primary rehearses it, and measures the time
        Preparing => "preparing",
        /// The primary stops, and converts its data
        Converting => "converting",
        /// The standbys assemble their data
        Assembling => "assembling",
        /// The group has the new version
        Decided => "decided",
        /// A node with the old version is being elected
        RollingBack => "rolling_back",
    }
}

/// The files that the conversion has written, and the state of the relation files that they belong to.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct UpgradePackage {
    /// The identifier of the new cluster.
    pub system_identifier: SystemIdentifier,
    /// The end of the old primary's log at its shutdown. All commits are before it.
    pub end: LogPosition,
    /// The start of its shutdown checkpoint.
    pub checkpoint: Lsn,
    /// The SHA-256 hash of the file.
    pub hash: String,
    /// Its size.
    pub bytes: u64,
}

/// What a keeper reports about versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct UpgradeReport {
    /// The version that PostgreSQL has after its next start, such as 15.18.
    pub installed: Option<String>,
    /// The id of the assigned upgrade, and how far this node is with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<(u64, UpgradeProgress)>,
    /// The major versions that it needs for a rollback or the end of the upgrade, and whose programs it cannot find.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lacks: Vec<u32>,
}

/// How far a node is with an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum UpgradeProgress {
    /// It works.
    Running {
        /// The present step.
        text: String,
    },
    /// It has found no obstacle.
    Checked,
    /// The primary has rehearsed.
    Prepared {
        /// The expected time without writes.
        outage_ms: u64,
    },
    /// The primary has written the package.
    Converted {
        /// The package.
        package: UpgradePackage,
    },
    /// Data of the new version are complete on its disk, beside the old ones.
    Ready {
        /// The package that they were made with.
        package: UpgradePackage,
    },
    /// The new primary has updated extensions and statistics.
    Analyzed {
        /// What is left for the operator.
        warnings: Vec<String>,
    },
    /// It cannot continue. Its old data are as before.
    Failed {
        /// The cause, with its remedy.
        text: String,
    },
}

impl UpgradeProgress {
    /// The package that the node has.
    pub fn package(&self) -> Option<&UpgradePackage> {
        match self {
            Self::Converted { package } | Self::Ready { package } => Some(package),
            Self::Running { .. }
            | Self::Checked
            | Self::Prepared { .. }
            | Self::Analyzed { .. }
            | Self::Failed { .. } => None,
        }
    }

    /// Whether the node has complete data of the new version, from this upgrade.
    pub fn is_ready_for(&self, upgrade: &MajorUpgrade) -> bool {
        matches!(self, Self::Ready { package } if Some(package) == upgrade.package.as_ref())
    }

    /// The cause of a failure.
    pub fn failure(&self) -> Option<&str> {
        if let Self::Failed { text } = self { Some(text) } else { None }
    }

    /// The present step.
    pub fn step(&self) -> Option<&str> {
        if let Self::Running { text } = self { Some(text) } else { None }
    }
}

/// The major version in a text such as `15.18 (Debian 15.18-0+deb12u1)` or `19beta1`.
pub fn major_of(version: &str) -> Option<u32> {
    version.split(|it: char| !it.is_ascii_digit()).next()?.parse().ok()
}

/// Whether a running server, with a version such as `15.18 (Debian)`, has another one than its installed programs.
pub fn is_other_release(running: &str, installed: &str) -> bool {
    // A beta version has no minor number.
    running.split_whitespace().next().is_some_and(|own| own.contains('.') && own != installed)
}
