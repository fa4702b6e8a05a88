//! The content of the managed configuration file and the managed HBA block.
//!
//! The file is written from `fsm::node::ManagedFile` (upstream and sync spec) and from settings that rarely change.
//! It is read back, so that a restarted keeper has the settings that PostgreSQL runs with.

mod neighbours;

pub use neighbours::STANDBY_SLOTS;

use super::access;
use super::encryption::ServerEncryption;
use super::given::GivenSettings;
use crate::disk::disk;
use crate::member::LocalMember;
use crate::options::config::HbaOptions;
use crate::roles::{KEEPER, MONITOR, REPLICATOR, stand_in};
use crate::server::LocalServer;
use fsm::node::access::ClientAccess;
use fsm::node::view::PersistedState;
use fsm::node::{ConfiguredUpstream, ManagedFile};
use postgres::config::ManagedConfig;
use postgres::hold::{self, HoldFiles};
use postgres::instance::ServerInstance;
use postgres::layout::OwnSettings;
use postgres::session::identify::NODE_SETTING;
use shared::goal::{Assignment, GroupMember, NodeGoal};
use shared::host::HostAddress;
use shared::ids::{NodeId, Ticket};
use shared::spec::SyncSpec;
use std::net::Ipv4Addr;
use std::time::Duration;

/// Settings whose PostgreSQL defaults are slow or unsafe in a cluster of pgtandem.
pub const FIXED: &[(&str, &str)] = &[
    // Standbys must accept queries, which also return the end of their log.
    ("hot_standby", "on"),
    // pg_rewind needs hint-bit changes in the log, unless the cluster has checksums.
    ("wal_log_hints", "on"),
    ("full_page_writes", "on"),
    // If it stayed off after a bulk load, a standby would confirm commits that a power failure can destroy.
    ("fsync", "on"),
    // Crash recovery first syncs the whole data directory. `syncfs` is one call per file system; one call per file
    // would take longer than the rest of the recovery.
    ("recovery_init_sync_method", "syncfs"),
    // The keeper counts crashes and reacts to them. If PostgreSQL restarted itself repeatedly, each restart would
    // look like a first start.
    ("restart_after_crash", "off"),
    // A backup may contain recovery targets from a manual recovery.
    ("recovery_target", ""),
    ("recovery_target_lsn", ""),
    ("recovery_target_name", ""),
    ("recovery_target_time", ""),
    ("recovery_target_timeline", "latest"),
    ("recovery_target_xid", ""),
];

/// On a primary these would act only on its subscriptions.
const OF_STANDBY: &[(&str, &str)] = &[
    // The delay before a standby connects to its new primary again. The default of 5 s would be most of a failover.
    ("wal_retrieve_retry_interval", "100ms"),
    // The lease needs replies of the standbys well within its duration; the default is 10 s.
    ("wal_receiver_status_interval", "1s"),
];

pub(super) const DELAY: &str = "recovery_min_apply_delay";

/// A standby without an upstream shows that it has none, and replays as fast as it can: writes may wait for it.
const SEALED: &[(&str, &str)] = &[
    ("restore_command", postgres::replay_mark::COMMAND),
    ("max_standby_archive_delay", "0"),
    ("max_standby_streaming_delay", "0"),
    (DELAY, "0"),
];

/// How often a node of a standby cluster looks for new WAL in the archive. Each attempt starts some programs.
const ARCHIVE_INTERVAL: &str = "3s";

/// What the file depends on, besides the assignment.
#[derive(Clone, Copy, Debug)]
pub struct FileSources<'a> {
    pub local: &'a LocalMember,
    pub instance: &'a ServerInstance,
    pub encryption: &'a ServerEncryption,
    /// The settings in the operator's files.
    pub own: &'a OwnSettings,
    pub access: ClientAccess,
}

/// The complete file, including the operator's settings.
pub fn render(
    FileSources { local, instance, encryption, own, access }: FileSources<'_>,
    assignment: &Assignment,
    file: &ManagedFile,
    given: &GivenSettings,
) -> ManagedConfig {
    let mut config = ManagedConfig::default();
    config.set_note("upstream", upstream_note(file.upstream.as_ref()));
    config.set_note("restore", file.restore.to_string());
    config.set_note("spec", serde_json::to_string(&file.spec).unwrap_or_default());
    for (name, value) in instance.listen_settings() {
        config.set(name, value);
    }
    if let Some(list) = &local.config().reach.socket_directories {
        config.set("unix_socket_directories", list.clone());
    }
    for (name, value) in FIXED {
        config.set(*name, *value);
    }
    config.set(NODE_SETTING, local.id().to_string());
    encryption.write_encryption(local, &mut config, given);
    if !is_primary(local) {
        for (name, value) in OF_STANDBY {
            config.set(*name, *value);
        }
        config.set("wal_receiver_timeout", silence(assignment));
    }
    if matches!(assignment.goal, NodeGoal::FollowArchive { .. }) {
        config.set("wal_retrieve_retry_interval", ARCHIVE_INTERVAL);
    }
    if let Some(size) = &local.config().max_slot_wal_keep_size {
        config.set("max_slot_wal_keep_size", size);
    }
    let names = file.spec.as_ref().map(|spec| local.sync_setting(spec));
    config.set("synchronous_standby_names", names.unwrap_or_else(SyncSpec::blocking_setting));
    let (conninfo, slot) = match linked_settings(local, assignment, file) {
        Some(conninfo) => (conninfo, String::new()),
        None => upstream_settings(local, instance, assignment, file.upstream.as_ref()),
    };
    config.set("primary_conninfo", conninfo);
    config.set("primary_slot_name", slot);
    if let Some(archive) = &local.config().archive {
        // A standby also keeps its WAL until the archive is known to have it.
        config.set("archive_mode", "always");
        // PostgreSQL would prefer a library to the command.
        config.set("archive_library", "");
        config.set("archive_command", archive.archive_command(&local.config().state_dir));
        let restore = archive.restore_command(&local.config().state_dir);
        config.set("restore_command", if file.restore { restore } else { String::new() });
    }
    if assignment.follows_outside() && file.restore {
        write_outside(local, &mut config);
    }
    given.write(&mut config);
    let is_set =
        config.setting("archive_timeout").is_some() || own.get("archive_timeout").is_some();
    if local.config().archive.is_some() && !is_set {
        // Otherwise a commit may wait for days until its segment is full.
        config.set("archive_timeout", "60s");
    }
    neighbours::write(&mut config, own, assignment, file.spec.as_ref(), given);
    if is_sealed_standby(local, file) {
        let spares_readers = local.persisted().is_some_and(PersistedState::is_for_readers);
        for (name, value) in SEALED {
            if !(spares_readers && name.starts_with("max_standby")) {
                config.set(*name, *value);
            }
        }
    }
    if let Some(ms) = assignment.replay_delay_ms {
        config.set(DELAY, ms.to_string());
    }
    access::write(&mut config, access, is_primary(local));
    // Last, since it adds to the operator's libraries.
    let files = HoldFiles::new(instance, &local.config().state_dir);
    config.set(hold::INCLUDE, files.switch().display().to_string());
    config
}

/// All WAL comes from the outside primary. The slot there ends with the stream, so that a node which is forgotten fills
/// no disk of production.
fn write_outside(local: &LocalMember, config: &mut ManagedConfig) {
    let name = format!("pgtandem-follow-{}", local.config().name);
    let conninfo = local.config().follow.as_ref().map(|outside| outside.conninfo(&name));
    config.set("primary_conninfo", conninfo.unwrap_or_default());
    config.set("wal_receiver_create_temp_slot", "on");
    config.set("restore_command", "");
}

/// Whether this is the file of a standby that gets no WAL. A primary has the same while it blocks commits.
pub fn is_sealed_standby(local: &LocalMember, file: &ManagedFile) -> bool {
    file.upstream.is_none() && file.spec.is_none() && !file.restore && !is_primary(local)
}

fn is_primary(local: &LocalMember) -> bool {
    local.persisted().is_some_and(|persisted| {
        let is_first =
            matches!(persisted.assignment.goal, NodeGoal::Primary { timeline: None, .. });
        is_first || persisted.is_primary()
    })
}

/// For how long each end of a member's stream waits for the other.
pub fn stream_silence(assignment: &Assignment) -> Duration {
    Duration::from_millis(assignment.timers.node_timeout_ms.saturating_mul(2).max(5000))
}

fn silence(assignment: &Assignment) -> String {
    format!("{}ms", stream_silence(assignment).as_millis())
}

/// Reads a file that [`render`] has written; the result is complete only if nothing else has changed since. An
/// unreadable note counts as a blocking spec without an upstream.
pub fn read(config: &ManagedConfig) -> ManagedFile {
    let upstream = config.note("upstream").and_then(parse_upstream);
    let spec = config.note("spec").and_then(|text| serde_json::from_str(text).ok()).flatten();
    ManagedFile { upstream, spec, current: true, restore: config.note("restore") == Some("true") }
}

fn upstream_note(upstream: Option<&ConfiguredUpstream>) -> String {
    match upstream {
        None => "none".to_owned(),
        Some(ConfiguredUpstream::Member { node, admission }) => {
            format!("member {node} {admission}")
        }
        Some(ConfiguredUpstream::Fetch { node }) => format!("fetch {node}"),
    }
}

fn parse_upstream(text: &str) -> Option<ConfiguredUpstream> {
    let words: Vec<_> = text.split(' ').collect();
    match words.as_slice() {
        ["member", node, admission] => Some(ConfiguredUpstream::Member {
            node: node.parse().ok()?,
            admission: admission.parse::<Ticket>().ok()?,
        }),
        ["fetch", node] => Some(ConfiguredUpstream::Fetch { node: node.parse().ok()? }),
        _ => None,
    }
}

/// The connection of a leader to the other site. If it fails, PostgreSQL returns to the archive.
fn linked_settings(
    local: &LocalMember,
    assignment: &Assignment,
    file: &ManagedFile,
) -> Option<String> {
    let link = &assignment.site.as_deref()?.link;
    let leads = assignment.goal == NodeGoal::FollowArchive { leader: Some(local.id()) };
    if link.is_empty() || !leads || !file.restore {
        return None;
    }
    let hosts: Vec<_> = link.iter().map(|it| it.host.as_str()).collect();
    let ports: Vec<_> = link.iter().map(|it| it.port.to_string()).collect();
    let passfile = local.passfile().display().to_string();
    Some(postgres::conninfo::conninfo(&[
        ("host", &hosts.join(",")),
        ("port", &ports.join(",")),
        ("user", REPLICATOR),
        ("passfile", &passfile),
        ("application_name", "pgtandem-fetch"),
        ("connect_timeout", "5"),
        ("keepalives_idle", "5"),
        ("keepalives_interval", "3"),
        ("keepalives_count", "3"),
    ]))
}

fn upstream_settings(
    local: &LocalMember,
    instance: &ServerInstance,
    assignment: &Assignment,
    upstream: Option<&ConfiguredUpstream>,
) -> (String, String) {
    let (id, name, slot) = match upstream {
        None => return (String::new(), String::new()),
        Some(ConfiguredUpstream::Member { node: id, admission }) => {
            (*id, local.id().application_name(), local.id().admission_slot(*admission))
        }
        Some(ConfiguredUpstream::Fetch { node: id }) => {
            (*id, "pgtandem-fetch".to_owned(), String::new())
        }
    };
    let Some(member) = assignment.member(id) else { return (String::new(), String::new()) };
    // A peer that disappears without closing the connection is detected after the node timeout, instead of the 15
    // minutes of TCP.
    let timeout = assignment.timers.node_timeout_ms.to_string();
    // Other consumers keep the server's `wal_sender_timeout`: a subscriber is silent while it applies a transaction.
    let options = format!("-c wal_sender_timeout={} -c statement_timeout=0", silence(assignment));
    let mut more = vec![("tcp_user_timeout", timeout.as_str()), ("options", options.as_str())];
    // `sync_replication_slots` copies logical slots over an ordinary connection.
    if instance.data_dir.major() >= Some(17) {
        more.push(("dbname", "postgres"));
    }
    (local.source(member).conninfo(&name, &more), slot)
}

/// The managed block: pgtandem's rules, and then those that the operator has set for all nodes.
pub fn hba_rules(
    sources: FileSources<'_>,
    known: &PersistedState,
    given: &GivenSettings,
) -> Vec<String> {
    let local = sources.local;
    if local.config().hba == HbaOptions::Skip {
        return given.hba.clone();
    }
    let stand_in = Vec::from_iter(
        local.state().lacks_roles.then(|| stand_in::rule(&local.config().superuser)),
    );
    let own = own_rules(local.config().hba, known, local.id());
    [stand_in, own, access::rules(sources), given.hba.clone()].concat()
}

pub fn keeper_rule() -> String {
    format!("local all {KEEPER} scram-sha-256")
}

/// The rules for the members to which this node has to be open.
fn own_rules(hba: HbaOptions, known: &PersistedState, own: NodeId) -> Vec<String> {
    let members = if known.admits_others() { &known.assignment.members[..] } else { &[] };
    // A member whose keeper has a certificate verifies this server, and so encrypts its connections.
    let is_verified = members.iter().any(|member| member.id == own && member.certified.postgres);
    let kind = |member: &GroupMember| {
        if is_verified && member.certified.keeper { "hostssl" } else { "host" }
    };
    let addresses: Vec<(&str, String)> = match hba {
        HbaOptions::Skip => return Vec::new(),
        HbaOptions::Lan if members.is_empty() => Vec::new(),
        HbaOptions::Lan => vec![("host", "samenet".to_owned())],
        HbaOptions::Manage => {
            members.iter().map(|member| (kind(member), address(&member.host))).collect()
        }
    };
    let mut rules = vec![
        keeper_rule(),
        format!("host all {KEEPER} all reject"),
        format!("local all {MONITOR} scram-sha-256"),
        // The monitor may connect from any address. Its role can only read statistics.
        format!("host postgres {MONITOR} all scram-sha-256"),
    ];
    let mut seen = Vec::new();
    for rule in addresses {
        if seen.contains(&rule) {
            continue;
        }
        let (kind, address) = &rule;
        rules.push(format!("{kind} replication {REPLICATOR} {address} scram-sha-256"));
        rules.push(format!("{kind} all {REPLICATOR} {address} scram-sha-256"));
        seen.push(rule);
    }
    rules
}

/// The address of a member for `pg_hba.conf`. A host name there works only if a reverse lookup of the client's
/// address returns it, and each new connection of any client causes the lookup. So members with host names are
/// identified only by their password.
fn address(host: &str) -> String {
    match HostAddress::parse(host) {
        // PostgreSQL compares addresses without their zones.
        Some(HostAddress::Ipv6 { address, .. }) => format!("{address}/128"),
        _ if host.parse::<Ipv4Addr>().is_ok() => format!("{host}/32"),
        _ => "all".to_owned(),
    }
}

/// The managed configuration file.
pub fn read_managed(server: &LocalServer) -> Option<ManagedConfig> {
    disk(|| ManagedConfig::read(&server.instance().data_dir)).ok().flatten()
}

/// Whether a standby would start without an upstream, according to the managed file.
pub fn has_no_connection_info(server: &LocalServer) -> bool {
    read_managed(server).is_some_and(|found| read(&found).upstream.is_none())
}

pub fn has_upstream(server: &LocalServer) -> bool {
    read_managed(server).is_some_and(|found| read(&found).upstream.is_some())
}

/// The spec in the managed file.
pub fn written_spec(server: &LocalServer) -> Option<SyncSpec> {
    read_managed(server).and_then(|found| read(&found).spec)
}

#[cfg(test)]
mod tests {
    use super::*;
    use postgres::config::FILE;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn damaged_upstreams_are_ignored_or_round_trip(
            text in damage::near(&["none", "member 2 17", "fetch 3"]),
        ) {
            let upstream = parse_upstream(&text);
            prop_assert_eq!(parse_upstream(&upstream_note(upstream.as_ref())), upstream);
        }
    }

    #[test]
    fn damaged_files_are_rejected_or_round_trip() {
        damage::check_text(FILE, |text| {
            let Ok(config) = ManagedConfig::parse(text) else { return false };
            let given = GivenSettings::read(&config);
            let mut again = ManagedConfig::default();
            given.write(&mut again);
            assert_eq!(GivenSettings::read(&again).revision, given.revision);
            let file = read(&config);
            file.spec.is_some() || file.upstream.is_some()
        });
    }

    #[test]
    fn hba_rules_use_the_addresses_of_members() {
        for (host, expected) in [
            ("10.0.0.11", "10.0.0.11/32"),
            ("fd00::1", "fd00::1/128"),
            ("fe80::1%eth0", "fe80::1/128"),
            ("node1.example.org", "all"),
            ("10.1", "all"),
        ] {
            assert_eq!(address(host), expected);
        }
    }
}
