//! Compatibility with programs for earlier releases: fields, types, reason codes and exit codes are still present.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use shared::api::{
    ErrorReason, FormationSettings, GroupExplanation, GroupStatus, GroupTimelines, MonitorList,
    SiteKey,
};
use shared::event::GroupEvent;
use std::collections::BTreeMap;

/// The contents of this file in all releases that have it.
fn released(file: &str) -> Vec<String> {
    let releases = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/released"));
    let paths = releases.unwrap().map(|release| release.unwrap().path().join(file));
    let found: Vec<_> = paths.filter_map(|path| std::fs::read_to_string(path).ok()).collect();
    assert!(!found.is_empty(), "no release has {file}");
    found
}

/// The paths that `before` has and `now` lacks. Texts for display may differ: they are under `ignored`.
fn missing(before: &Value, now: &Value, ignored: &[&str], path: &str) -> Vec<String> {
    match (before, now) {
        (Value::Object(before), Value::Object(now)) => {
            let kept = before.iter().filter(|(name, _)| !ignored.contains(&name.as_str()));
            let found = kept.flat_map(|(name, value)| {
                let now = now.get(name).unwrap_or(&Value::Null);
                missing(value, now, ignored, &format!("{path}/{name}"))
            });
            found.collect()
        }
        (Value::Array(before), Value::Array(now)) => {
            let lacks =
                |value: &&Value| !now.iter().any(|now| missing(value, now, ignored, "").is_empty());
            before.iter().filter(lacks).map(|value| format!("{path}: {value}")).collect()
        }
        _ if before == now => Vec::new(),
        _ => vec![format!("{path}: {before} became {now}")],
    }
}

/// Checks that each value of the file is read and written again without a loss.
fn keeps_all_fields<T: DeserializeOwned + Serialize>(file: &str) {
    for text in released(file) {
        for before in serde_json::Deserializer::from_str(&text).into_iter::<Value>() {
            let before = before.unwrap();
            let parsed: T = serde_json::from_value(before.clone()).unwrap();
            let now = serde_json::to_value(parsed).unwrap();
            assert_eq!(missing(&before, &now, &[], file), [""; 0]);
        }
    }
}

#[test]
fn answers_have_the_fields_of_before() {
    keeps_all_fields::<GroupStatus>("status.json");
    keeps_all_fields::<GroupEvent>("events.json");
    keeps_all_fields::<GroupExplanation>("explain.json");
    keeps_all_fields::<GroupTimelines>("timelines.json");
    keeps_all_fields::<MonitorList>("monitors.json");
    keeps_all_fields::<FormationSettings>("settings.json");
    keeps_all_fields::<SiteKey>("site-key.json");
}

#[test]
fn the_description_of_the_api_has_all_that_it_had() {
    let now: Value = serde_json::from_str(include_str!("../http/openapi.json")).unwrap();
    let for_people = ["description", "summary", "title", "version", "example"];
    for before in released("openapi.json") {
        let before: Value = serde_json::from_str(&before).unwrap();
        assert_eq!(missing(&before, &now, &for_people, ""), [""; 0]);
    }
}

#[test]
fn reasons_have_the_exit_codes_of_before() {
    let parse = |text: String| serde_json::from_str::<BTreeMap<String, Vec<u8>>>(&text).unwrap();
    for (reason, codes) in released("exit-codes.json").into_iter().flat_map(parse) {
        let known = ErrorReason::ALL.iter().filter(|known| known.as_str() == reason);
        let now: Vec<_> = known.map(|known| known.code()).collect();
        assert!(codes.iter().all(|code| now.contains(code)), "{reason}: {codes:?} became {now:?}");
    }
}
