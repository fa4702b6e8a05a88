//! Runs `initdb`, `pg_upgrade` and `pg_resetwal` for the facts about major upgrades (section 17).
//!
//! What must hold: the product's code for upgrades is not used, so that the facts are about PostgreSQL alone.

use crate::harness::{LIMIT, SUPERUSER, configure};
use crate::node::FactNode;
use crate::stage::FactStage;
use crate::versions;
use postgres::instance::ServerInstance;
use postgres::postmaster::Postmaster;
use postgres::programs::PostgresProgram;
use postgres::run;
use shared::ids::{NodeId, TimelineId};
use std::fs;
use tokio::process::Command;

/// The version after each upgrade. The old version is that of the stage.
const NEW_MAJOR: u32 = 18;

/// The timeline of a new cluster, after [`set_timeline`].
pub const RESERVED: TimelineId = TimelineId(5);

/// The history file of [`RESERVED`].
pub const HISTORY_FILE: &str = "pg_wal/00000005.history";

/// An instance of the new version, without a data directory.
pub fn new_instance(stage: &FactStage, name: &str) -> ServerInstance {
    ServerInstance { programs: versions::programs(NEW_MAJOR), ..stage.place.instance(name) }
}

/// A running primary of the old version, with checksums.
pub async fn old_primary(stage: &FactStage, id: u64, settings: &[(&str, &str)]) -> FactNode {
    let instance = initdb(stage.place.instance(&format!("n{id}")), &["--data-checksums"]).await;
    FactNode::begin(NodeId(id), instance, settings).await
}

/// Creates a cluster that allows logical slots.
pub async fn initdb(instance: ServerInstance, options: &[&str]) -> ServerInstance {
    let mut command = program(&instance, "initdb");
    command.args(["--no-sync", "--auth=trust", "--locale=C", "--username", SUPERUSER]);
    command.args(options).arg(instance.data_dir.path());
    outcome(command).await.unwrap();
    configure(&instance, &[("fsync", "off"), ("wal_level", "logical")]);
    instance
}

/// Runs `pg_upgrade --link`. Its servers have only a unix socket, in the directory of `new`.
pub async fn pg_upgrade(
    old: &ServerInstance,
    new: &ServerInstance,
    options: &[&str],
) -> Result<(), String> {
    let mut command = program(new, "pg_upgrade");
    command.args(["--link", "--no-sync", "--username", SUPERUSER]).args(options);
    command.arg("--old-bindir").arg(old.programs.dir());
    command.arg("--old-datadir").arg(old.data_dir.path());
    command.arg("--new-datadir").arg(new.data_dir.path());
    command.current_dir(&new.socket_dir);
    outcome(command).await
}

/// Renames the control file back, which `pg_upgrade` has renamed.
pub fn restore_control_file(old: &ServerInstance) {
    let path = old.data_dir.join("global/pg_control");
    fs::rename(path.with_extension("old"), path).unwrap();
}

/// Sets the timeline of a stopped cluster to [`RESERVED`].
pub async fn set_timeline(instance: &ServerInstance) {
    let mut command = program(instance, "pg_resetwal");
    command.arg("-l").arg(format!("{:08X}{:016X}", RESERVED.0, 1)).arg(instance.data_dir.path());
    outcome(command).await.unwrap();
}

/// Writes a history file without a parent for [`RESERVED`].
pub fn write_history_file(instance: &ServerInstance) {
    instance.data_dir.write(HISTORY_FILE, b"# major upgrade\n", &instance.owner).unwrap();
}

/// A copy of a stopped cluster of the new version. It shares no file with the original.
pub async fn copy_of(stage: &FactStage, new: &ServerInstance, name: &str) -> ServerInstance {
    let copy = new_instance(stage, name);
    let mut command = new.owner.command("cp");
    command.arg("-a").arg(new.data_dir.path()).arg(copy.data_dir.path());
    outcome(command).await.unwrap();
    configure(&copy, &[("fsync", "off")]);
    copy
}

/// Starts a cluster as a standby without an upstream.
pub async fn as_standby(id: u64, instance: ServerInstance, settings: &[(&str, &str)]) -> FactNode {
    instance.data_dir.set_standby(&instance.owner).unwrap();
    FactNode::begin(NodeId(id), instance, settings).await
}

/// Checks that a server does not start, and that its log has this reason.
pub async fn fails_to_start(instance: &ServerInstance, reason: &str) {
    if let Ok(server) = Postmaster::start(instance).await {
        assert!(server.wait_ready(LIMIT).await.is_err(), "the server started");
        server.exited().await;
    }
    let log = fs::read_to_string(&instance.log_path).unwrap();
    assert!(log.contains(reason), "{log}");
}

/// Runs each statement in its own transaction, and returns the rows as lines.
pub async fn psql(node: &FactNode, database: &str, statements: &str) -> String {
    let mut command = run::command(&node.instance, PostgresProgram::Psql);
    command.args(["-XAtq", "--set=ON_ERROR_STOP=1", "--username", SUPERUSER, "--dbname", database]);
    command.arg("--host").arg(&node.instance.socket_dir);
    command.arg("--port").arg(node.instance.port.to_string());
    let output = run::run(command, PostgresProgram::Psql, statements, LIMIT).await.unwrap();
    output.stdout.trim().to_owned()
}

/// A command for a program of the instance's version, with messages in English.
pub fn program(instance: &ServerInstance, name: &str) -> Command {
    let mut command = instance.owner.command(instance.programs.dir().join(name));
    command.env("LC_ALL", "C").kill_on_drop(true);
    command
}

/// Runs a command to its end, within the limit of the fact. The error is its output.
pub async fn outcome(mut command: Command) -> Result<(), String> {
    let output = command.output().await.unwrap();
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}
