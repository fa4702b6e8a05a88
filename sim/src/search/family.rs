//! The searches of `make test-simulator`: each kind of event alone and most of them in pairs, as far as the searches can
//! be completed. Also the two searches that are part of every test run.
//!
//! Combinations that are left out have too many states, except those with `orders` and `pauses`. P3 is left out
//! where it would take minutes for each search. The random walks include all kinds, in every number and order.

use super::budget::NAMES;
use super::{BoundedSearch, ConvergingStates, FaultBudget, InvalidBudget};
use crate::world::Mutation;
use shared::settings::GroupSettings;
use std::fmt;
use std::sync::Arc;

/// The bounds of one search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FamilyMember {
    /// How many data nodes.
    pub nodes: u64,
    /// The value of `number_sync_standbys`.
    pub required: u32,
    /// The events that may happen.
    pub budget: FaultBudget,
    /// See [`BoundedSearch::lags`].
    pub lags: bool,
    /// See [`BoundedSearch::guarded`].
    pub guarded: bool,
    /// Whether P3 is checked for every state too.
    pub finds_back: bool,
}

/// The searches of every test run. Both are complete, with the numbers of states in `docs/internals/testing.md`.
pub fn quick() -> Result<[FamilyMember; 2], InvalidBudget> {
    let two = FamilyMember::new(2, 1, "writes=1,crashes=1,changes=1,switchovers=1")?;
    let three = FamilyMember::new(3, 1, "writes=1,crashes=1,cuts=1")?;
    Ok([two.safety(), three.safety()])
}

/// Two nodes: pairs that are too large to complete. With a joining third node, they are searches of three nodes.
const TOO_LARGE: [(&str, &str); 11] = [
    ("crashes", "joins"),
    ("cuts", "joins"),
    ("lost-disks", "joins"),
    ("lost-states", "joins"),
    ("late", "joins"),
    ("switchovers", "joins"),
    ("maintenances", "joins"),
    ("drops", "joins"),
    ("changes", "joins"),
    ("overrides", "joins"),
    ("ticks", "joins"),
];

/// Three nodes: kinds that are too large even alone.
const TOO_LARGE_OF_THREE: [&str; 3] = ["lost-disks", "maintenances", "joins"];

/// Three nodes: kinds that are searched only alone.
const ALONE: [&str; 4] = ["switchovers", "drops", "overrides", "ticks"];

/// Three nodes: other pairs that are too large.
const TOO_LARGE_PAIRS: [(&str, &str); 4] = [
    ("crashes", "lost-states"),
    ("crashes", "changes"),
    ("crashes", "promotions"),
    ("lost-states", "changes"),
];

/// Kinds that are searched with two nodes only, and not in all pairs. The walks combine them with all others.
const ALONE_OF_TWO: [&str; 4] = ["orders", "pauses", "takeovers", "proposals"];

/// Pairs of these have so many states that checking P3 for each would take minutes.
const MANY: [&str; 4] = ["lost-disks", "maintenances", "overrides", "joins"];

/// The whole family: each kind alone and in pairs, with two nodes, and with three nodes where commits wait for one or
/// two standbys. P3 is checked for each kind alone, and for pairs with two nodes.
pub fn deep() -> Result<Vec<FamilyMember>, InvalidBudget> {
    let mut family = Vec::new();
    for (nodes, required) in [(2, 1), (3, 1), (3, 2)] {
        let kinds: Vec<_> = NAMES.iter().skip(1).filter(|kind| is_alone(nodes, kind)).collect();
        for (index, kind) in kinds.iter().enumerate() {
            family.push(FamilyMember::new(nodes, required, &format!("writes=1,{kind}=1"))?);
            for other in kinds.iter().skip(index + 1).filter(|other| is_pair(nodes, kind, other)) {
                let bounds = format!("writes=1,{kind}=1,{other}=1");
                let many = nodes > 2 || MANY.contains(*kind) || MANY.contains(*other);
                let member = FamilyMember::new(nodes, required, &bounds)?;
                family.push(if many { member.safety() } else { member });
            }
        }
    }
    // A cut is most interesting together with expiring timers.
    let few = |kind: &&&str| !MANY.contains(*kind) && !ALONE_OF_TWO.contains(*kind);
    for kind in NAMES.iter().skip(1).filter(few) {
        if !["cuts", "ticks"].contains(kind) {
            let bounds = format!("writes=1,cuts=1,ticks=1,{kind}=1");
            family.push(FamilyMember::new(2, 1, &bounds)?.safety());
        }
    }
    // These two matter while decisions are made.
    for cause in ["crashes", "switchovers", "changes"] {
        for kind in ["takeovers", "proposals"] {
            family.push(FamilyMember::new(2, 1, &format!("writes=1,{cause}=1,{kind}=1"))?);
        }
    }
    family.push(FamilyMember::new(2, 1, "writes=1,crashes=1,changes=1")?.lagging());
    family.push(FamilyMember::new(2, 1, "writes=1,overrides=1,ticks=1")?.guarded());
    family.push(FamilyMember::new(3, 2, "writes=1,changes=1")?.lagging());
    Ok(family)
}

fn is_alone(nodes: u64, kind: &str) -> bool {
    nodes == 2 || !(TOO_LARGE_OF_THREE.contains(&kind) || ALONE_OF_TWO.contains(&kind))
}

fn is_pair(nodes: u64, kind: &str, other: &str) -> bool {
    let among = |pairs: &[(&str, &str)]| {
        pairs.iter().any(|pair| *pair == (kind, other) || *pair == (other, kind))
    };
    if ALONE_OF_TWO.contains(&kind) || ALONE_OF_TWO.contains(&other) {
        return false;
    }
    if nodes == 2 {
        return !among(&TOO_LARGE);
    }
    let alone = ALONE.contains(&kind) || ALONE.contains(&other);
    !alone && !among(&TOO_LARGE_PAIRS)
}

impl FamilyMember {
    fn new(nodes: u64, required: u32, bounds: &str) -> Result<Self, InvalidBudget> {
        let budget = bounds.parse()?;
        Ok(Self { nodes, required, budget, lags: false, guarded: false, finds_back: true })
    }

    fn lagging(self) -> Self {
        Self { lags: true, ..self }
    }

    fn guarded(self) -> Self {
        Self { guarded: true, ..self }
    }

    /// The same without P3.
    #[must_use]
    pub fn safety(self) -> Self {
        Self { finds_back: false, ..self }
    }

    /// Creates the search.
    pub fn search(&self) -> BoundedSearch {
        let number_sync_standbys = Some(self.required);
        BoundedSearch {
            nodes: self.nodes,
            settings: GroupSettings { number_sync_standbys, ..GroupSettings::default() },
            budget: self.budget,
            mutation: Mutation::None,
            guarded: self.guarded,
            lags: self.lags,
            finds_back: self.finds_back.then(|| Arc::new(ConvergingStates::new())),
        }
    }
}

/// A row of the table in `docs/internals/testing.md`, without the figures.
impl fmt::Display for FamilyMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, required, budget, lags, guarded, finds_back } = self;
        write!(f, "| {nodes} | {required} | {budget}")?;
        if *lags {
            f.write_str(", reloads one by one")?;
        }
        if *guarded {
            f.write_str(", guarded")?;
        }
        f.write_str(if *finds_back { " | yes |" } else { " | no |" })
    }
}
