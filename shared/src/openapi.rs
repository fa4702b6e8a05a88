//! Generates the schemas in the monitor's `openapi.json` from the types. `make docs-openapi` writes them.

use crate::{api, event, pgsettings, report};
use schemars::generate::SchemaSettings;
use serde_json::Value;
use std::collections::BTreeMap;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../monitor/src/http/openapi.json");
const BEGIN: &str = "    \"schemas\": {\n";
/// Its type is in `fsm`.
const END: &str = "      \"Rule\":";

/// The names under which types were released. Generated clients have them.
const RELEASED_NAMES: &[(&str, &str)] = &[
    ("GroupTimers", "Timers"),
    ("LogPosition", "Position"),
    ("AssignmentVersion", "Order"),
    ("DataState", "Data"),
    ("NodeIdentity", "Identity"),
    ("NodeReport", "Report"),
    ("StepView", "Step"),
    ("ReportAnswer", "Answer"),
    ("GroupMember", "Member"),
    ("GroupSettings", "Settings"),
    ("OperatorAction", "Action"),
    ("GroupTimelines", "Timelines"),
    ("GroupExplanation", "Explanation"),
    ("FailedCheck", "Wanting"),
    ("ReplayStatus", "Replay"),
    ("GroupReadiness", "Readiness"),
    ("GroupEvent", "Event"),
    ("AccessToken", "JoinToken"),
    ("ReadyStatus", "Ready"),
    ("GroupStatus", "Status"),
];

macro_rules! schemas {
    ($settings:expr; $($message:ty),*) => {{
        let mut generator = $settings.into_generator();
        $(generator.subschema_for::<$message>();)*
        generator.take_definitions(true)
    }};
}

/// A type that is also in a request requires only the fields that the monitor needs.
fn schemas() -> BTreeMap<String, Value> {
    let settings = SchemaSettings::draft2020_12()
        .with(|it| it.definitions_path = "/components/schemas".into());
    let answers = schemas!(settings.clone().for_serialize();
        api::ApiError, api::ReadyStatus, api::MonitorList, api::AuthorityCertificate, api::AuthorityChange,
        api::HttpsRequired, api::JoinAnswer, api::IssuedCertificate, api::FormationSummary, api::PasswordChange,
        api::GroupStatus, api::FormationSettings, api::MemberAddresses, api::GroupExplanation, api::BackupList,
        api::GroupTimelines, api::OperationResult, api::GroupReadiness, api::Prediction, api::AccessToken,
        event::GroupEvent, pgsettings::PostgresConfig, report::ReportAnswer
    );
    let mut requests = schemas!(settings.for_deserialize();
        api::TransferLeader, api::JoinRequest, api::CertificateRequest, api::CreateFormation, api::FollowSite,
        api::RotatePasswords, api::OperatorAction, report::NodeReport
    );
    // A keeper only returns those that it has received.
    requests.remove("GroupTimers");
    answers.into_iter().chain(requests).collect()
}

#[test]
fn the_description_has_the_schemas_of_the_types() {
    let mut lines = String::new();
    for (name, schema) in schemas() {
        lines += &format!("      \"{name}\": {schema},\n");
    }
    for (own, released) in RELEASED_NAMES {
        lines = lines.replace(&format!("/{own}\""), &format!("/{released}\""));
        lines = lines.replace(&format!(" \"{own}\":"), &format!(" \"{released}\":"));
    }
    let present = std::fs::read_to_string(FILE).unwrap();
    let (before, after) =
        (present.split_once(BEGIN).unwrap().0, present.split_once(END).unwrap().1);
    let wanted = [before, BEGIN, &lines, END, after].concat();
    if std::env::var_os("PGTANDEM_WRITE_OPENAPI").is_some() {
        std::fs::write(FILE, wanted).unwrap();
    } else {
        assert!(present == wanted, "openapi.json is out of date: run `make docs-openapi`");
    }
}
