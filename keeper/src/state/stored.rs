//! The formats of `keeper.json`, and their migration.

use super::KeeperState;
use fsm::node::stored_right::{LeaseStanding, LeaseWaiver, StoredRight};
use fsm::node::view::PersistedState;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use serde_json::{Value, json};
use shared::stored::{FormatNumber, StoredFields, take_flag};

pub type StateFormat = FormatNumber<1>;

impl<'de> Deserialize<'de> for KeeperState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let present = StateFormat::migrate(StoredFields::deserialize(deserializer)?, [one_right]);
        present.and_then(Self::deserialize).map_err(de::Error::custom)
    }
}

impl Serialize for KeeperState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut stored =
            Self::serialize(self, serde_json::value::Serializer).map_err(ser::Error::custom)?;
        // The claim of a former primary has no effect.
        let is_primary = self.persisted.as_ref().is_some_and(PersistedState::is_primary);
        let lease = if is_primary { self.right.lease } else { LeaseStanding::Confirmed };
        let StoredRight { lease: _, waiver, fenced_at, may_have_promised } = self.right;
        // A keeper of 0.5.0 ignores `format` and `right`. It rejects the file if `claimed` is no boolean.
        if let Value::Object(fields) = &mut stored {
            fields.insert("fenced_at".to_owned(), json!(fenced_at));
            fields.insert("may_have_promised".to_owned(), may_have_promised.into());
            if (lease, waiver) != (LeaseStanding::Confirmed, LeaseWaiver::None) {
                fields.insert("claimed".to_owned(), "see right".into());
            }
        }
        stored.serialize(serializer)
    }
}

/// Format 0 has six fields in place of `right`.
fn one_right(fields: &mut StoredFields) {
    let lease = match ["is_replaced", "claimed"].map(|name| take_flag(fields, name)) {
        [true, _] => LeaseStanding::Replaced,
        [false, true] => LeaseStanding::Claimed,
        [false, false] => LeaseStanding::Confirmed,
    };
    let waiver = match ["suspended", "are_others_fenced"].map(|name| take_flag(fields, name)) {
        [false, _] => LeaseWaiver::None,
        [true, false] => LeaseWaiver::Detached,
        [true, true] => LeaseWaiver::OthersFenced,
    };
    let right = json!({
        "lease": lease,
        "waiver": waiver,
        "fenced_at": fields.remove("fenced_at"),
        "may_have_promised": take_flag(fields, "may_have_promised"),
    });
    fields.insert("right".to_owned(), right);
}

#[cfg(test)]
mod tests {
    use super::*;
    use fsm::node::view::LogProof;

    fn released(release: &str, node: &str) -> StoredFields {
        let path = format!("{}/../tests/released/{release}/{node}", env!("CARGO_MANIFEST_DIR"));
        serde_json::from_slice(&std::fs::read(path + "/keeper.json").unwrap()).unwrap()
    }

    fn open(fields: impl Into<Value>) -> KeeperState {
        serde_json::from_value(fields.into()).unwrap()
    }

    /// The log of a node from the first release was verified by its position, and needs no new proof.
    #[test]
    fn the_states_of_the_first_releases_open() {
        for (node, goal) in [("node1", "primary"), ("node2", "secondary")] {
            let persisted = open(released("6a19d26", node)).persisted.unwrap();
            assert_eq!(persisted.log.proof(), LogProof::Proven);
            assert_eq!(persisted.assignment.goal_state.as_str(), goal);
            for release in ["6a19d26", "8b7536a"] {
                let state = open(released(release, node));
                assert!(state.identity.is_some() && state.passwords.is_some());
            }
        }
    }

    #[test]
    fn the_states_of_later_releases_are_kept_whole() {
        for release in ["c8672615", "54a57cda", "529b6513"] {
            for node in ["node1", "node2"] {
                let mut expected = released(release, node);
                let state = open(expected.clone());
                one_right(&mut expected);
                let mut stored: StoredFields = serde_json::from_value(json!(state)).unwrap();
                assert_eq!(open(stored.clone()), state);
                let right = expected.remove("right").unwrap();
                assert_eq!(serde_json::from_value::<StoredRight>(right).unwrap(), state.right);
                let of_right = ["format", "right", "claimed", "fenced_at", "may_have_promised"];
                stored.retain(|name, _| !of_right.contains(&name.as_str()));
                assert_eq!(stored, expected, "{release}");
            }
        }
    }

    #[test]
    fn the_last_release_rejects_only_a_state_that_it_would_misread() {
        for (node, is_rejected) in [("node1", true), ("node2", false)] {
            let mut state = open(released("529b6513", node));
            state.right = StoredRight::default();
            assert_eq!(json!(state).get("claimed"), None);
            state.right.claim();
            assert_eq!(json!(state).get("claimed").is_some_and(Value::is_string), is_rejected);
        }
    }

    /// These two outlast the outage that has set them, and must not prevent a downgrade for good.
    #[test]
    fn the_last_release_reads_the_marks_of_a_past_outage() {
        let mut state = open(released("529b6513", "node1"));
        let fenced_at = "2027-01-05T10:00:00Z".parse().ok();
        state.right = StoredRight { fenced_at, may_have_promised: true, ..StoredRight::default() };
        let mut stored: StoredFields = serde_json::from_value(json!(state)).unwrap();
        stored.retain(|name, _| !["format", "right"].contains(&name.as_str()));
        assert_eq!(stored.get("claimed"), None);
        assert_eq!(open(stored), state);
    }

    #[test]
    fn each_former_field_has_its_place() {
        let state = open(json!({
            "claimed": true, "suspended": true, "are_others_fenced": true, "may_have_promised": true,
            "fenced_at": "2027-01-05T10:00:00Z",
        }));
        let expected = StoredRight {
            lease: LeaseStanding::Claimed,
            waiver: LeaseWaiver::OthersFenced,
            fenced_at: "2027-01-05T10:00:00Z".parse().ok(),
            may_have_promised: true,
        };
        assert_eq!(state.right, expected);
        assert_eq!(open(json!(state)).right, expected);
        assert!(open(json!({ "is_replaced": true })).right.is_replaced());
        assert_eq!(open(json!({ "suspended": true })).right.waiver, LeaseWaiver::Detached);
    }
}
