//! The settings that operators cannot configure: those that the keeper writes itself (a test compares this list with
//! the keeper's file), and those that would break the guarantees of pgtandem.

/// Names and reasons.
const REFUSED: &[(&str, &str)] = &[
    ("port", "it is an option of the keeper, --port"),
    ("listen_addresses", "it is an option of the keeper, --listen-addresses"),
    ("unix_socket_directories", "it is an option of the keeper, --socket-dir"),
    ("synchronous_standby_names", "pgtandem keeps the sync set: see `pgtandem sync`"),
    ("primary_conninfo", UPSTREAM),
    ("primary_slot_name", UPSTREAM),
    ("restore_command", "it is an option of the keeper: see docs/guides/backups.md"),
    ("hot_standby", "standbys have to say where their log ends"),
    ("wal_log_hints", "pg_rewind needs it"),
    ("full_page_writes", "pg_rewind needs it"),
    (
        "wal_retrieve_retry_interval",
        "a failover would take as long; postgresql.conf sets it for a primary",
    ),
    ("wal_receiver_status_interval", "the proof by streaming depends on it"),
    ("wal_receiver_timeout", "it follows from node-timeout; postgresql.conf sets it for a primary"),
    ("recovery_init_sync_method", "the restart budget depends on it"),
    ("restart_after_crash", "the keeper counts crashes and restarts the server"),
    ("fsync", "what was acknowledged has to be on the disk"),
    (
        "recovery_min_apply_delay",
        "it is a setting of the node: `pgtandem set node NAME replay-delay 1h`",
    ),
    ("promote_trigger_file", "pgtandem alone promotes"),
    ("pgtandem.node", "a probe has to know whom it has reached"),
    ("recovery_target", RECOVERY),
    ("recovery_target_action", RECOVERY),
    ("recovery_target_inclusive", RECOVERY),
    ("recovery_target_lsn", RECOVERY),
    ("recovery_target_name", RECOVERY),
    ("recovery_target_time", RECOVERY),
    ("recovery_target_timeline", RECOVERY),
    ("recovery_target_xid", RECOVERY),
    ("data_directory", PLACE),
    ("config_file", PLACE),
    ("hba_file", PLACE),
    ("ident_file", PLACE),
    ("include_if_exists", "it is no parameter: include files in postgresql.conf"),
    ("external_pid_file", PLACE),
];

const UPSTREAM: &str = "pgtandem says whom a standby follows";
const RECOVERY: &str = "a standby has to follow its primary to the end";
const PLACE: &str = "the keeper has to find the files where it put them";

/// With a lower value the server does not start, or its keeper and the other nodes cannot connect.
const LEAST: &[(&str, u16, &str)] = &[
    ("max_connections", 20, "since the keeper and the monitor connect too"),
    ("max_wal_senders", 10, "since every other node streams, and copies need some"),
    (
        "max_replication_slots",
        10,
        "since every other node has slots, and too few keep a server down",
    ),
];

/// Why operators cannot configure a setting, whatever the value. The name is in lower case.
pub fn why_refused(name: &str) -> Option<&'static str> {
    REFUSED.iter().find(|(refused, _)| *refused == name).map(|(_, why)| *why)
}

/// The smallest value with which pgtandem works, and the reason.
pub fn least(name: &str) -> Option<(u16, &'static str)> {
    LEAST.iter().find(|(known, ..)| *known == name).map(|(_, least, why)| (*least, *why))
}

/// The setting by which a server shows which of the operator's settings it has loaded.
pub const MARK: &str = "pgtandem.settings";

/// Whether a name has the prefix of pgtandem.
pub(super) fn is_ours(name: &str) -> bool {
    name.to_ascii_lowercase().starts_with("pgtandem.")
}
