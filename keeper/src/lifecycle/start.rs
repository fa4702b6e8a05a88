//! Prepares the files and the options with which PostgreSQL starts.

use crate::auto_conf;
use crate::disk::disk;
use crate::error::StepError;
use crate::integrity::continuity::{ContinuityWatch, before_removing_lock};
use crate::integrity::damage::check_tablespaces_to_start;
use crate::member::LocalMember;
use crate::pgconfig::managed::{self, has_no_connection_info, read_managed};
use crate::pgconfig::settings::{allow_slots, lacking_settings, lower_than_required};
use crate::server::LocalServer;
use fsm::node::access::ClientAccess;
use postgres::control::{ClusterState, ControlData};
use postgres::instance::ServerInstance;
use postgres::postmaster::{PostmasterError, end_children};
use postgres::timelines::skipped::SkippedTimelines;
use postgres::wal::WalFiles;
use postgres::{config, timelines};
use std::time::Duration;

/// The wait for the exit of the last postmaster is interrupted this often, so that a new goal is accepted meanwhile.
const EXIT_SLICE: Duration = Duration::from_millis(50);

/// A standby without an upstream must replay all of its log. These options override a recovery target that an
/// operator has set.
const TO_THE_END: &[&str] = &[
    "recovery_target=",
    "recovery_target_lsn=",
    "recovery_target_name=",
    "recovery_target_time=",
    "recovery_target_xid=",
];

/// Starts PostgreSQL, without waiting until it accepts connections.
pub async fn start(
    local: &mut LocalMember,
    server: &mut LocalServer,
    continuity: &mut ContinuityWatch,
    standby: bool,
    access: ClientAccess,
) -> Result<(), StepError> {
    if server.running().is_some() {
        return Ok(());
    }
    if !server.exits_within(EXIT_SLICE).await {
        return Err(StepError::NotYet("the exit of the last postmaster"));
    }
    before_removing_lock(local, server).await?;
    match end_children(server.instance()).await {
        // The next observation finds the server after it has written its lock file.
        Err(PostmasterError::Another { .. }) => {
            return Err(StepError::NotYet("the server that was started outside pgtandem"));
        }
        outcome => outcome?,
    }
    check_tablespaces_to_start(local, server, standby)?;
    super::packages::end_outdated_registration(local, server);
    let control = server.instance().control_data().await?;
    let instance = server.instance().clone();
    disk(|| -> Result<(), StepError> {
        postgres::durable::create_dir(&instance.socket_dir, 0o755, &instance.owner)?;
        for dir in local.config().reach.socket_dirs(instance.data_dir.path()) {
            postgres::durable::create_dir(&dir, 0o755, &instance.owner)?;
        }
        config::ensure_included(&instance.data_dir, &instance.owner)?;
        config::write_start_file(&instance.data_dir, &instance.owner)?;
        auto_conf::forget(&instance.data_dir, &instance.owner, auto_conf::is_of_replication)?;
        if standby {
            auto_conf::forget(&instance.data_dir, &instance.owner, auto_conf::is_of_standby)?;
            instance.data_dir.set_standby(&instance.owner)?;
            timelines::short_segment::remove(&instance.data_dir, &control)?;
            if let Some(skipped) = SkippedTimelines::find(&instance.data_dir, &control) {
                skipped.replace(&instance.data_dir, &instance.owner)?;
            }
            timelines::skipped::close_gaps(&instance.data_dir, &control, &instance.owner)?;
            super::promote::forget_summarizer(&instance.data_dir, &control)?;
        } else {
            instance.data_dir.clear_standby()?;
        }
        // If a placeholder were the newest history file, a standby could not start.
        timelines::remove_trailing_placeholders(&instance.data_dir, &control)?;
        Ok(())
    })?;
    disk(|| secure_received_wal(server, &control))?;
    allow_slots(server).await?;
    let mut settings = if standby && local.is_primary() {
        lower_than_required(server.instance(), &control).await
    } else {
        lacking_settings(server, &control).await
    };
    server.begin_run();
    warn_of_raised(local, &settings);
    continuity.expect_own_server(local, server)?;
    if standby && has_no_connection_info(server) {
        settings.extend(TO_THE_END.iter().map(|setting| (*setting).to_owned()));
    }
    if access == ClientAccess::Hidden {
        settings.push("listen_addresses=".to_owned());
        settings.push(own_timeline(&instance, &control)?);
    }
    // The log of a standby that gets no WAL cannot grow, so its end stays known.
    let file = read_managed(server).as_ref().map(managed::read);
    if standby && file.is_some_and(|file| managed::is_sealed_standby(local, &file)) {
        server.await_mark();
    } else {
        server.open_log();
    }
    let file = server.instance().data_dir.join(config::START_FILE);
    settings.push(format!("config_file={}", file.display()));
    server.spawn(local, settings).await
}

/// A node may have fetched the history file of a timeline that leaves out the end of its log. It would not start with that one.
fn own_timeline(instance: &ServerInstance, control: &ControlData) -> Result<String, StepError> {
    let own = disk(|| timelines::own_history(&instance.data_dir, control))?;
    // A number needs its history file, which an adopted server may lack.
    let target =
        if own.ancestors.is_empty() { "current".to_owned() } else { own.timeline.to_string() };
    Ok(format!("recovery_target_timeline={target}"))
}

/// Rule 29: what a crashed standby can read is not known to be on its disk. Blocks on the disk.
fn secure_received_wal(server: &LocalServer, control: &ControlData) -> Result<(), StepError> {
    let (ClusterState::InArchiveRecovery, Some(extent)) = (control.state, server.log().extent)
    else {
        return Ok(());
    };
    let dir = &server.instance().data_dir;
    let files = WalFiles { dir, control, history: &timelines::own_history(dir, control)? };
    files
        .secure_last_segment(extent.written)
        .map_err(|error| StepError::NotSo(format!("cannot flush the last WAL segment: {error}")))
}

fn warn_of_raised(local: &LocalMember, settings: &[String]) {
    if !settings.is_empty() {
        let settings = settings.join(" ");
        let text = format!(
            "PostgreSQL was started with {settings}, since the primary has more than this node's files: set it for all nodes with `pgtandem config set {settings}`, and restart this node"
        );
        tracing::warn!(node.id = local.id().0, "{text}");
        local.notices().warn("raised", text);
    }
}
