//! The query parameters of requests for a standby.

use super::snapshot::LagOrigin;
use shared::size::{ByteSize, InvalidSize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StandbyConditions {
    /// `lag`: the highest permitted lag.
    pub(super) lag: Option<ByteSize>,
    /// `mode`: whether the lag counts from the replay position or from the flush position.
    pub(super) behind: LagOrigin,
    /// `replication_state` is `streaming`. Other states never hold, since only a streaming standby is a replica here.
    pub(super) streams: bool,
    /// `tag_...`: nodes have no tags, so none matches.
    pub(super) has_tags: bool,
    /// `stale`: neither a stream nor a known lag is needed.
    pub(super) may_be_stale: bool,
}

impl Default for StandbyConditions {
    fn default() -> Self {
        Self {
            lag: None,
            behind: LagOrigin::default(),
            streams: true,
            has_tags: false,
            may_be_stale: false,
        }
    }
}

/// An invalid parameter. It must not be treated as a missing one.
#[derive(Debug, thiserror::Error)]
pub(super) enum UnreadableQuery {
    #[error("lag: {0}")]
    Lag(#[from] InvalidSize),
    #[error("mode: '{0}' is neither 'apply' nor 'write'")]
    Mode(String),
}

impl StandbyConditions {
    /// Reads the query parameters; unknown ones are ignored.
    pub(super) fn read(query: &BTreeMap<String, String>) -> Result<Self, UnreadableQuery> {
        let lag = query.get("lag").map(|text| text.parse()).transpose()?;
        let behind = match query.get("mode").map(String::as_str) {
            None | Some("apply") => LagOrigin::Apply,
            Some("write") => LagOrigin::Write,
            Some(other) => return Err(UnreadableQuery::Mode(other.to_owned())),
        };
        let streams = query.get("replication_state").is_none_or(|state| state == "streaming");
        let has_tags = query.keys().any(|key| key.starts_with("tag_"));
        Ok(Self { lag, behind, streams, has_tags, may_be_stale: query.contains_key("stale") })
    }
}
