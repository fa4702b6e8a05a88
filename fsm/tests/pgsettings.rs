//! PostgreSQL settings: which requests are refused, and what is recorded. Also, no sequence of increases, decreases,
//! elections and restarts results in a node that cannot start.

use crate::group::{ask, healthy, node};
use fsm::group::view::NodeEvidence;
use fsm::group::{GroupRecord, GroupSnapshot, GroupView};
use fsm::node::pgsettings::{LocalValue, ReplicationSide, cannot_replay, values};
use fsm::pgsettings::managed::why_refused;
use fsm::requests::{RequestReply, apply};
use proptest::prelude::*;
use shared::api::{OperationOutcome, OperatorAction};
use shared::ids::{GroupId, NodeId, Revision};
use shared::pgsettings::{KnownSetting, NodeSettings, RequiredValue, SettingCatalogue};
use shared::report::NodeReport;
use shared::settings::GroupSettings;
use sim::{SimWorld, at};
use std::collections::BTreeMap;

const NAME: &str = "max_connections";
const COMMIT: &str = "synchronous_commit";

fn known(
    vartype: &str,
    unit: Option<&str>,
    bounds: Option<(&str, &str)>,
    context: &str,
) -> KnownSetting {
    KnownSetting {
        vartype: vartype.to_owned(),
        unit: unit.map(str::to_owned),
        min_val: bounds.map(|(min, _)| min.to_owned()),
        max_val: bounds.map(|(_, max)| max.to_owned()),
        enumvals: Vec::new(),
        context: context.to_owned(),
    }
}

fn catalogue() -> SettingCatalogue {
    let rows = [
        ("work_mem", known("integer", Some("kB"), Some(("64", "2147483647")), "user")),
        ("TimeZone", known("string", None, None, "user")),
        (NAME, known("integer", None, Some(("1", "262143")), "postmaster")),
        ("wal_level", known("enum", None, None, "postmaster")),
        ("block_size", known("integer", None, Some(("8192", "8192")), "internal")),
        ("port", known("integer", None, Some(("1", "65535")), "postmaster")),
        (COMMIT, known("enum", None, None, "user")),
        ("zero_damaged_pages", known("bool", None, None, "superuser")),
        ("data_sync_retry", known("bool", None, None, "postmaster")),
    ];
    let mut settings: BTreeMap<_, _> = rows.map(|(name, known)| (name.to_owned(), known)).into();
    settings.get_mut("wal_level").unwrap().enumvals =
        ["minimal", "replica", "logical"].map(str::to_owned).to_vec();
    settings.get_mut(COMMIT).unwrap().enumvals =
        ["local", "remote_write", "remote_apply", "on", "off"].map(str::to_owned).to_vec();
    SettingCatalogue { version: "15.18".to_owned(), settings }
}

/// A healthy group of three, whose servers have reported their settings.
pub fn world() -> SimWorld {
    let mut world = healthy(3);
    world.monitor.view_mut().catalogues.insert("15.18".to_owned(), catalogue().into());
    world
}

fn settings_change(node: Option<&str>, changes: &[(&str, Option<&str>)]) -> OperatorAction {
    let own = |(name, value): &(&str, Option<&str>)| ((*name).to_owned(), value.map(str::to_owned));
    OperatorAction::Configure {
        node: node.map(|name| name.parse().unwrap()),
        changes: changes.iter().map(own).collect(),
        if_revision: None,
        by: Some("ann".to_owned()),
    }
}

fn decided(world: &mut SimWorld, action: &OperatorAction) -> Vec<shared::event::GroupEvent> {
    match ask(world, action) {
        Ok(RequestReply::Decided(decision, result)) => {
            assert_eq!(result.outcome, OperationOutcome::Done);
            let events = decision.events.clone();
            world.monitor.commit(*decision, world.now);
            assert_eq!(world.monitor.violation, None);
            events
        }
        other => panic!("{action:?}: {other:?}"),
    }
}

#[test]
fn the_size_of_all_settings_is_limited() {
    let (mut world, half) = (world(), "x".repeat(40_000));
    decided(&mut world, &settings_change(None, &[("app.one", Some(&half))]));
    let error = ask(&world, &settings_change(None, &[("app.two", Some(&half))])).unwrap_err();
    assert!(error.reason == "bad_value" && error.message.contains("at most 64 kB"), "{error}");
}

#[test]
fn an_event_is_one_line() {
    let changes = BTreeMap::from([("work_mem".to_owned(), Some("8MB".to_owned()))]);
    let by = Some("ann\nforged".to_owned());
    let action = OperatorAction::Configure { node: None, changes, if_revision: None, by };
    assert!(decided(&mut world(), &action)[0].reason.ends_with(r"by ann\nforged"));
}

#[test]
fn refused_settings_and_their_errors() {
    let world = world();
    for (name, value, code, reason, text) in [
        ("port", "1", 3, "managed_setting", "port: cannot be set here"),
        ("Synchronous_Standby_Names", "", 3, "managed_setting", "pgtandem sync"),
        ("block_size", "1", 3, "managed_setting", "how the server was built"),
        ("pgtandem.settings", "1", 3, "managed_setting", "pgtandem's own"),
        ("work_men", "1MB", 1, "unknown_setting", "the nearest is work_mem"),
        ("a..b", "1", 1, "unknown_setting", "no name of a setting"),
        ("a.b.c", "1", 1, "unknown_setting", "files allow one dot"),
        ("a.b$", "1", 1, "unknown_setting", "no name of a setting"),
        ("work_mem", "1kB", 1, "bad_value", "work_mem: '1kB' is out of range: from 64kB"),
        ("work_mem", "4MB\nport = 1", 1, "bad_value", "line break"),
        (NAME, "5", 1, "bad_value", "at least 20"),
        ("wal_level", "minimal", 1, "bad_value", "not enough for standbys"),
        (COMMIT, "OFF", 1, "bad_value", "before they are on any disk; set it for the session"),
        (COMMIT, " Local", 1, "bad_value", "do not wait for standbys"),
        (COMMIT, "'remote_write'", 1, "bad_value", "the disks of standbys"),
        (COMMIT, "0", 1, "bad_value", "'off' is refused"),
        ("zero_damaged_pages", "t", 1, "bad_value", "the session that repairs"),
        ("data_sync_retry", "yes", 1, "bad_value", "leave it off"),
        ("fsync", "on", 3, "managed_setting", "cannot be set here"),
    ] {
        let error = ask(&world, &settings_change(None, &[(name, Some(value))])).unwrap_err();
        assert_eq!((error.code, error.reason.as_str()), (code, reason), "{name}: {error}");
        assert!(error.message.contains(text), "{}", error.message);
        assert!(!error.message.contains('\n'), "{}", error.message);
    }
    // All errors of a request are listed, one per line, and none of its changes is applied.
    let both = settings_change(
        None,
        &[("foo", Some("1")), ("port", Some("1")), ("work_mem", Some("8MB"))],
    );
    assert_eq!(ask(&world, &both).unwrap_err().message.lines().count(), 2);
    let unknown =
        ask(&world, &settings_change(Some("nobody"), &[("work_mem", Some("8MB"))])).unwrap_err();
    assert_eq!((unknown.code, unknown.reason.as_str()), (1, "unknown_node"));
}

#[test]
fn without_a_catalogue_settings_can_only_be_removed() {
    let mut world = world();
    decided(&mut world, &settings_change(None, &[("work_mem", Some("8MB"))]));
    world.monitor.view_mut().catalogues.clear();
    let error = ask(&world, &settings_change(None, &[("work_mem", Some("9MB"))])).unwrap_err();
    assert_eq!((error.code, error.reason.as_str()), (6, "no_catalogue"));
    decided(&mut world, &settings_change(None, &[("work_mem", None)]));
    assert!(world.monitor.record.postgres.formation.is_empty());
}

#[test]
fn a_setting_is_stored_assigned_and_logged() {
    let mut world = world();
    let first = settings_change(None, &[("timezone", Some("UTC")), ("WORK_MEM", Some(" 8MB "))]);
    let events = decided(&mut world, &first);
    let reasons: Vec<_> = events.iter().map(|event| event.reason.as_str()).collect();
    assert_eq!(
        reasons,
        [
            "TimeZone of all nodes is now 'UTC', was not set, by ann",
            "work_mem of all nodes is now '8MB', was not set, by ann"
        ]
    );
    assert!(matches!(ask(&world, &first), Ok(RequestReply::Already(_))));
    let revision = world.monitor.record.postgres.revision;
    let (id, name) = {
        let (id, node) = world.monitor.record.nodes.iter().next().unwrap();
        (*id, node.name.to_string())
    };
    let events = decided(&mut world, &settings_change(Some(&name), &[("work_mem", Some("16MB"))]));
    assert_eq!((events[0].node_id, events[0].to.as_deref()), (Some(id), Some("16MB")));
    let record = &world.monitor.record;
    assert!(record.postgres.revision > revision);
    for node in record.nodes.keys() {
        let assigned = GroupSnapshot::new(record, &world.monitor.view, at(0))
            .assignment(*node)
            .unwrap()
            .settings;
        let own = if *node == id { "16MB" } else { "8MB" };
        assert_eq!((assigned.values["work_mem"].as_str(), assigned.limits.len()), (own, 0));
        assert_eq!(assigned.revision, record.postgres.revision);
    }
    // A request based on an older revision has not seen the last change.
    let mut late = settings_change(None, &[("work_mem", Some("1MB"))]);
    if let OperatorAction::Configure { if_revision, .. } = &mut late {
        *if_revision = Some(revision);
    }
    let error = ask(&world, &late).unwrap_err();
    assert_eq!((error.code, error.reason.as_str()), (6, "changed_meanwhile"));
    decided(&mut world, &settings_change(Some(&name), &[("work_mem", None)]));
    assert!(world.monitor.record.postgres.nodes.is_empty());
}

/// PostgreSQL ignores the case of setting names, and keeps the blanks of a string.
#[test]
fn a_setting_is_stored_once_and_a_string_unchanged() {
    let mut world = world();
    decided(
        &mut world,
        &settings_change(None, &[("App.Name", Some("a")), ("timezone", Some("UTC "))]),
    );
    decided(&mut world, &settings_change(None, &[("app.NAME", Some("b"))]));
    let kept: Vec<_> = world.monitor.record.postgres.formation.clone().into_iter().collect();
    let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    assert_eq!(kept, [pair("TimeZone", "UTC "), pair("app.name", "b")]);
}

/// An earlier release accepted the value. It stays until it is removed, and other settings can be changed.
#[test]
fn a_stored_unsafe_value_is_kept() {
    let mut world = world();
    let stored = (COMMIT.to_owned(), "off".to_owned());
    world.monitor.record_mut().postgres.formation.extend([stored]);
    decided(&mut world, &settings_change(None, &[("work_mem", Some("8MB"))]));
    let record = &world.monitor.record;
    let id = *record.nodes.keys().next().unwrap();
    let assigned =
        GroupSnapshot::new(record, &world.monitor.view, at(0)).assignment(id).unwrap().settings;
    assert_eq!(assigned.values[COMMIT], "off");
    decided(&mut world, &settings_change(None, &[(COMMIT, None)]));
    // A stricter value is allowed, even in a form that PostgreSQL does not list.
    decided(&mut world, &settings_change(None, &[(COMMIT, Some("remote_apply"))]));
    decided(
        &mut world,
        &settings_change(None, &[(COMMIT, Some("true")), ("data_sync_retry", Some("off"))]),
    );
    assert_eq!(world.monitor.record.postgres.formation[COMMIT], "on");
}

#[test]
fn the_settings_of_a_dropped_node_are_removed() {
    let mut world = world();
    let (id, name) = {
        let (id, node) = world.monitor.record.nodes.iter().next_back().unwrap();
        (*id, node.name.clone())
    };
    decided(&mut world, &settings_change(Some(name.as_str()), &[(NAME, Some("0100"))]));
    let record = &world.monitor.record;
    // Stored as a plain number.
    assert_eq!(record.postgres.nodes[&id][NAME], "64");
    let drop = OperatorAction::Drop { node: name, force: true, destroy: false, fenced: false };
    let Ok(RequestReply::Decided(decision, _)) = ask(&world, &drop) else { panic!("not dropped") };
    let postgres = decision.record.postgres;
    assert!(postgres.nodes.is_empty() && postgres.released.contains(NAME), "{postgres:?}");
}

#[test]
fn a_record_without_postgres_settings_can_be_read() {
    let mut old = serde_json::to_value(&*world().monitor.record).unwrap();
    old.as_object_mut().unwrap().remove("postgres").unwrap();
    let read: GroupRecord = serde_json::from_value(old).unwrap();
    assert_eq!(read.postgres.revision, Revision(0));
    assert!(why_refused("work_mem").is_none());
}

/// A node of a simulated group, reduced to one setting.
#[derive(Clone, Debug)]
struct SettingServer {
    running: Option<u64>,
    /// The value that the log on its disk requires of a standby; on a primary, the value that it uses.
    control: u64,
    /// What the managed file says.
    file: Option<u64>,
    assigned: NodeSettings,
}

/// The value without the managed file.
const BENEATH: u64 = 100;

#[derive(Clone, Debug)]
struct SettingGroup {
    record: GroupRecord,
    view: GroupView,
    servers: BTreeMap<NodeId, SettingServer>,
    /// Servers that could not start, or started with a value that was too low.
    faults: Vec<String>,
}

impl SettingGroup {
    fn new(count: u64) -> Self {
        let mut record =
            GroupRecord::new("default".parse().unwrap(), GroupId(0), GroupSettings::default());
        let server = SettingServer {
            running: Some(BENEATH),
            control: BENEATH,
            file: None,
            assigned: NodeSettings::default(),
        };
        let mut servers = BTreeMap::new();
        for id in (1..=count).map(NodeId) {
            record.nodes.insert(id, node(id));
            servers.insert(id, server.clone());
        }
        record.primary = Some(NodeId(1));
        Self { record, view: GroupView::default(), servers, faults: Vec::new() }
    }

    fn is_primary(&self, id: NodeId) -> bool {
        self.record.primary == Some(id)
    }

    fn set(&mut self, value: Option<u64>) {
        let value = value.map(|value| value.to_string());
        let changes = [(NAME.to_owned(), value)].into();
        let action = OperatorAction::Configure { node: None, changes, if_revision: None, by: None };
        self.view.catalogues.insert("15".to_owned(), catalogue().into());
        if let RequestReply::Decided(decision, _) =
            apply(&GroupSnapshot::new(&self.record, &self.view, at(0)), &action).unwrap()
        {
            self.record = decision.record;
        }
    }

    /// A keeper reports and receives its assignment, and then writes the resulting value.
    fn talk(&mut self, id: NodeId) {
        let server = &self.servers[&id];
        let mut report = NodeReport::of_new_node("keeper");
        if let Some(running) = server.running {
            let next = Some(server.file.unwrap_or(BENEATH));
            report.settings.required.insert(NAME.to_owned(), RequiredValue { running, next });
        }
        self.view
            .nodes
            .insert(id, NodeEvidence { report: Some(report), ..NodeEvidence::default() });
        self.servers.get_mut(&id).unwrap().assigned =
            GroupSnapshot::new(&self.record, &self.view, at(0)).settings_of(id);
        self.write(id);
    }

    fn local(server: &SettingServer) -> BTreeMap<&'static str, LocalValue> {
        let local = LocalValue {
            running: server.running,
            control: Some(server.control),
            // A keeper can always determine the current value.
            beneath: (server.running.is_some() || server.file.is_none()).then_some(BENEATH),
            file: server.file,
        };
        [(NAME, local)].into()
    }

    fn write(&mut self, id: NodeId) {
        let side =
            if self.is_primary(id) { ReplicationSide::Primary } else { ReplicationSide::Standby };
        let server = self.servers.get_mut(&id).unwrap();
        let given = values(&server.assigned, side, &Self::local(server));
        server.file = given.get(NAME).map(|value| value.parse().unwrap());
        // Writing the file again changes nothing.
        assert_eq!(values(&server.assigned, side, &Self::local(server)), given);
    }

    /// A keeper checks its file before each start.
    fn restart(&mut self, id: NodeId) {
        self.servers.get_mut(&id).unwrap().running = None;
        self.write(id);
        let primary = self.is_primary(id);
        let server = self.servers.get_mut(&id).unwrap();
        let value = server.file.unwrap_or(BENEATH);
        if !primary && value < server.control {
            self.faults.push(format!("{id} does not start with {value} below {}", server.control));
        }
        server.running = Some(value);
        if primary {
            server.control = value;
        }
    }

    /// A standby receives the log, and restarts if it cannot continue.
    fn replay(&mut self, id: NodeId) {
        let Some(primary) = self.record.primary.filter(|primary| *primary != id) else { return };
        let demanded = self.servers[&primary].control;
        let server = self.servers.get_mut(&id).unwrap();
        server.control = demanded;
        self.talk(id);
        let server = &self.servers[&id];
        if cannot_replay(&server.assigned, &Self::local(server)).is_some() {
            self.restart(id);
        }
        let running = self.servers[&id].running;
        if running.is_some_and(|running| running < demanded) {
            self.faults.push(format!("{id} runs with {running:?} below {demanded}"));
        }
    }

    /// Another node is elected and continues with its running value.
    fn promote(&mut self, id: NodeId) {
        self.record.primary = Some(id);
        self.talk(id);
        let server = self.servers.get_mut(&id).unwrap();
        server.control = server.running.unwrap_or(server.control);
        // The former primary returns as a standby.
        for other in self.servers.keys().copied().collect::<Vec<_>>() {
            self.talk(other);
        }
    }
}

#[derive(Clone, Debug)]
enum SettingEvent {
    Set(Option<u64>),
    Talk(u64),
    Restart(u64),
    Replay(u64),
    Promote(u64),
}

fn event(count: u64) -> impl Strategy<Value = SettingEvent> {
    let value = prop::sample::select(vec![None, Some(40), Some(80), Some(150), Some(300)]);
    prop_oneof![
        2 => value.prop_map(SettingEvent::Set),
        6 => (1..=count).prop_map(SettingEvent::Talk),
        4 => (1..=count).prop_map(SettingEvent::Restart),
        4 => (1..=count).prop_map(SettingEvent::Replay),
        1 => (1..=count).prop_map(SettingEvent::Promote),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    /// Every start succeeds, and no standby keeps a value below what the log requires. Once no further event happens,
    /// every node has the configured value.
    #[test]
    fn no_order_of_events_keeps_a_node_down(
        count in 2_u64..=4,
        events in prop::collection::vec(event(4), 1..60),
        last in prop::sample::select(vec![None, Some(40), Some(300)]),
    ) {
        let mut group = SettingGroup::new(count);
        for event in events {
            let id = |number: u64| NodeId(1 + (number - 1) % count);
            match event {
                SettingEvent::Set(value) => group.set(value),
                SettingEvent::Talk(number) => group.talk(id(number)),
                SettingEvent::Restart(number) => group.restart(id(number)),
                SettingEvent::Replay(number) => group.replay(id(number)),
                SettingEvent::Promote(number) => group.promote(id(number)),
            }
            prop_assert!(group.faults.is_empty(), "{:?}", group.faults);
        }
        group.set(last);
        for _ in 0..4 {
            for id in (1..=count).map(NodeId) {
                group.talk(id);
                group.restart(id);
                group.replay(id);
                group.talk(id);
            }
        }
        prop_assert!(group.faults.is_empty(), "{:?}", group.faults);
        for (id, server) in &group.servers {
            prop_assert_eq!(server.running, Some(last.unwrap_or(BENEATH)), "{}", id);
            prop_assert_eq!(server.file, last, "{}", id);
        }
    }
}

#[test]
fn asynchronous_commits_are_reported_for_the_primary() {
    let mut group = SettingGroup::new(2);
    for id in [1, 2].map(NodeId) {
        group.talk(id);
    }
    let mut says = |id: u64, value: &str| {
        let report = group.view.nodes.get_mut(&NodeId(id)).unwrap().report.as_mut().unwrap();
        report.settings.in_force.insert(COMMIT.to_owned(), value.to_owned());
        GroupSnapshot::new(&group.record, &group.view, at(0)).weak_commits()
    };
    assert_eq!((says(2, "off"), says(1, "remote_apply")), (None, None));
    let text = "synchronous_commit is local on n1: commits do not wait for standbys";
    assert!(says(1, "local").unwrap().starts_with(text));
}

#[test]
fn waiting_settings_name_the_nodes_to_restart() {
    let mut group = SettingGroup::new(3);
    group.set(Some(300));
    for id in (1..=3).map(NodeId) {
        group.talk(id);
    }
    let waits = |group: &SettingGroup| {
        let config = GroupSnapshot::new(&group.record, &group.view, at(0)).postgres_config();
        config.nodes.into_iter().map(|node| node.waits.join("; ")).collect::<Vec<_>>()
    };
    let text =
        "max_connections stays at 100 until it is at least 300 on n2, n3: restart there first";
    assert_eq!(waits(&group), [text, "", ""]);
    for id in [2, 3, 1].map(NodeId) {
        group.talk(id);
        group.restart(id);
        group.talk(id);
    }
    assert_eq!(waits(&group), ["", "", ""]);
    group.set(Some(100));
    for id in (1..=3).map(NodeId) {
        group.talk(id);
    }
    let text = "max_connections stays at 300 until it is at most 100 on n1: restart there first";
    assert_eq!(waits(&group), ["", text, text]);
}
