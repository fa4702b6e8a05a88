//! A program that was written for the last release still finds its fields, types, reason codes and exit codes.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use shared::api::{
    ErrorReason, FormationSettings, GroupExplanation, GroupStatus, GroupTimelines, MonitorList,
    SiteKey,
};
use shared::event::GroupEvent;
use std::collections::{BTreeMap, BTreeSet};

/// The routes of keepers. [`shared::PROTOCOL`] says which releases work together there.
const INTERNAL: [&str; 3] = ["/v1/join", "/v1/reports", "/v1/nodes/"];

fn released(file: &str) -> String {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/released/529b6513");
    std::fs::read_to_string(format!("{dir}/{file}")).unwrap()
}

/// The paths that `before` has and `now` lacks.
pub(super) fn missing(before: &Value, now: &Value, path: &str) -> Vec<String> {
    match (before, now) {
        (Value::Object(before), Value::Object(now)) => {
            let found = before.iter().flat_map(|(name, value)| {
                let now = now.get(name).unwrap_or(&Value::Null);
                missing(value, now, &format!("{path}/{name}"))
            });
            found.collect()
        }
        (Value::Array(before), Value::Array(now)) => {
            let lacks = |value: &&Value| !now.iter().any(|now| missing(value, now, "").is_empty());
            before.iter().filter(lacks).map(|value| format!("{path}: {value}")).collect()
        }
        _ if before == now => Vec::new(),
        _ => vec![format!("{path}: {before} became {now}")],
    }
}

/// Checks that each value of the file is read and written again without a loss.
fn keeps_all_fields<T: DeserializeOwned + Serialize>(file: &str) {
    for before in serde_json::Deserializer::from_str(&released(file)).into_iter::<Value>() {
        let before = before.unwrap();
        let parsed: T = serde_json::from_value(before.clone()).unwrap();
        let now = serde_json::to_value(parsed).unwrap();
        assert_eq!(missing(&before, &now, file), [""; 0]);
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
    keeps_all_fields::<SiteKey>("../8b7536a/site-key.json");
}

/// What a description says to a program, one line for each value. References and alternatives are resolved, since the
/// same schema can be written in several ways.
fn statements(document: &Value, part: &Value, path: &str) -> BTreeSet<String> {
    const FOR_PEOPLE: [&str; 5] = ["description", "summary", "title", "version", "example"];
    // A type may contain itself.
    if path.matches("/properties").count() > 8 {
        return BTreeSet::new();
    }
    let field = |(name, value): (&String, &Value)| match name.as_str() {
        _ if path.ends_with("/properties") => {
            statements(document, value, &format!("{path}/{name}"))
        }
        name if FOR_PEOPLE.contains(&name) => BTreeSet::new(),
        "$ref" => {
            let target = document.pointer(value.as_str().unwrap().trim_start_matches('#'));
            statements(document, target.unwrap_or_else(|| panic!("no {value}")), path)
        }
        // That is the default.
        "additionalProperties" if value == true => BTreeSet::new(),
        "anyOf" | "oneOf" | "allOf" => statements(document, value, path),
        "const" => statements(document, value, &format!("{path}/enum")),
        "parameters" => {
            let parameter =
                |it: &Value| statements(document, it, &format!("{path}?{}", it["name"]));
            value.as_array().unwrap().iter().flat_map(parameter).collect()
        }
        _ => statements(document, value, &format!("{path}/{name}")),
    };
    match part {
        Value::Object(fields) => fields.iter().flat_map(field).chain([path.to_owned()]).collect(),
        Value::Array(items) => items.iter().flat_map(|it| statements(document, it, path)).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            [format!("{path}: {part}")].into()
        }
    }
}

#[test]
fn the_description_of_the_api_has_all_that_it_had() {
    let read = |text: &str| {
        let document: Value = serde_json::from_str(text).unwrap();
        statements(&document, &document, "")
    };
    let now = read(include_str!("../http/openapi.json"));
    let mut before = read(&released("openapi.json"));
    // A type is compared where a route uses it.
    before.retain(|line| !line.starts_with("/components/schemas"));
    before
        .retain(|line| !INTERNAL.iter().any(|route| line.starts_with(&format!("/paths/{route}"))));
    // The address is IPv6 only if the operator has set such a `virtual-ip`.
    before.retain(|line| !line.ends_with(r#"/virtual_ip/format: "ipv4""#));
    assert_eq!(&before - &now, BTreeSet::new());
}

#[test]
fn reasons_have_the_exit_codes_of_before() {
    let before: BTreeMap<String, Vec<u8>> =
        serde_json::from_str(&released("exit-codes.json")).unwrap();
    for (reason, codes) in before {
        let known = ErrorReason::ALL.iter().filter(|known| known.as_str() == reason);
        let now: Vec<_> = known.map(|known| known.code()).collect();
        assert!(codes.iter().all(|code| now.contains(code)), "{reason}: {codes:?} became {now:?}");
    }
}
