//! Prepares a clone, a restore or a rewind, and starts it.
//!
//! A copy may lack commits that the node had acknowledged before it lost its data. So after the keeper has stopped its
//! own PostgreSQL, and before the copy begins, it reads from the confirmed primary of the assigned epoch e up to where
//! that primary's log is on disk: F. It persists (e, F) as the node's minimum position. While the log is shorter, the
//! node reports no position: it is neither witness nor candidate. This is enough:
//!
//! - what the node acknowledged in e came from this primary's disk, so it is not beyond F;
//! - what it acknowledged in earlier epochs, and what counted, has been on this primary since its election (P1), so it
//!   is below F;
//! - a position of a later epoch is rightly higher than (e, F), since the log of that epoch began with all earlier
//!   acknowledged commits.
//!
//! If this primary fails before the node has caught up, other nodes have to cover its specs.

use super::aside::{self, ReplacementPermit};
use super::disk_space::{
    check_space_to_rewind, claim_tablespaces, claim_wal_dir, fits_twice, is_copy_faster,
    needs_own_space, no_room_beside, outside_wal_dir, own_tablespaces,
};
use super::error::CopyError;
use super::job::{BackgroundJob, JobResult, begin_job};
use super::own_files::SavedFiles;
use super::{begin_rebuilding, check, discarded, logs, make, outside, saved_files, sync};
use crate::auto_conf;
use crate::disk::{disk, disk_in_task};
use crate::error::StepError;
use crate::integrity::damage::DamageWatch;
use crate::member::LocalMember;
use crate::options::create::{CopyMethod, CopyRequest, MakesCopies as _};
use crate::pgconfig::ServerConfiguration;
use crate::replication::confirm::confirm_upstream;
use crate::roles::streaming;
use crate::server::LocalServer;
use crate::upgrade::programs_of;
use fsm::node::{ManagedFile, PlanStep};
use postgres::backup::BackupOptions;
use postgres::conninfo::CopySource;
use postgres::environment;
use postgres::instance::ServerInstance;
use postgres::rewind::{self, EarlyWal, RewindOptions, RewindResult};
use postgres::session::{COPY_APPLICATION_NAME, PostgresSession};
use postgres::transfer::TransferProgress;
use postgres::{storage, timelines, upgrade};
use program::tasks::{OwnedTask, spawn_owned};
use shared::backup::StoredBackup;
use shared::goal::CopyOrigin;
use shared::ids::NodeId;
use shared::lsn::LogPosition;
use std::path::Path;
use tokio::sync::watch;

/// Starts a new copy. An empty data directory is filled in place; otherwise the copy is made beside the old data
/// and replaces it when it is complete, if the disk has room for both.
pub async fn begin_clone(
    local: &mut LocalMember,
    server: &mut LocalServer,
    damage: &DamageWatch,
    from: NodeId,
) -> Result<BackgroundJob, StepError> {
    let source = upstream_source(local, from)?;
    let upstream = confirm_upstream(local, from).await?;
    damage.check_source_is_sound(local, &upstream).await?;
    use_programs_of(local, server, &upstream).await?;
    let tablespaces = upstream.tablespaces().await?;
    let variables = upstream.read_file(environment::FILE, 0, environment::LONGEST).await?;
    let own = || disk(|| super::disk_space::tree_size(&server.instance().data_dir.join("base")));
    let bytes = upstream.data_size().await?.unwrap_or_else(own);
    let in_place = needs_own_space(local, server, &upstream, bytes, &tablespaces).await?;
    let is_last_copy = is_last_other_copy(local, server, &upstream).await?;
    if in_place && is_last_copy {
        return Err(no_room_beside(&local.config().name));
    }
    claim_tablespaces(local, server, &tablespaces)?;
    discarded::keep(local, server)?;
    server.stop_for_new_data().await?;
    claim_wal_dir(local, server)?;
    let major = major_version(server)?;
    let own_major = disk(|| server.instance().data_dir.major());
    let has_places = !tablespaces.is_empty() || outside_wal_dir(local, server).is_some();
    let mut ways = copy_methods(local);
    if own_major.is_some_and(|own| own != major) {
        // After a rollback, the next backup waits for commits, and those wait for this copy.
        ways.retain(|way| *way != CopyMethod::Basebackup);
        ways.insert(0, CopyMethod::Basebackup);
    } else if is_last_copy && has_places && !ways.contains(&CopyMethod::Basebackup) {
        // Only that method can leave such files in their places until its copy is complete.
        ways.push(CopyMethod::Basebackup);
    }
    // The local PostgreSQL has ended, so it has acknowledged nothing beyond this position (rule 11).
    let end = LogPosition { epoch: local.assignment()?.epoch, lsn: upstream.flush_lsn().await? };
    let (permit, replacement) =
        aside::begin(local, server, end, !in_place && own_major == Some(major))?;
    let order = local.assignment()?.orders.copy;
    local.persist(|state| state.done.copy = order)?;
    let options = BackupOptions {
        max_rate: local.config().max_rate.clone(),
        wal_dir: outside_wal_dir(local, server),
        tablespaces,
        ..BackupOptions::default()
    };
    let primary = local.assignment()?.member(from).map(|member| local.replicator_at(member));
    let primary = primary.ok_or(StepError::NotYet("an assignment that names the primary"))?;
    let primary = watch::Sender::new(primary);
    logs::keep(server.instance()).await;
    let request = copy_request(local, server, Some(source), options)?;
    let expected = check::ExpectedCopy::of(local.assignment()?, &upstream, major).await?;
    let plan = make::CopyTask {
        data_dir: server.instance().data_dir.clone(),
        outside: None,
        request,
        ways,
        expected,
        primary: Some(primary.subscribe()),
        bytes,
        in_place,
        last_copy_of: is_last_copy.then(|| local.config().name.clone()),
        permit,
        max_wait: local.config().create_replica_timeout,
        bin_dir: local.config().bin_dir.clone(),
        own_files: saved_files(local),
        variables,
        lineage: local.assignment()?.lineage.clone(),
        epoch: local.assignment()?.epoch,
    };
    let (sender, progress) = watch::channel(None);
    let task = spawn_owned(async move { plan.run(&sender).await });
    let mut job =
        begin_job(local, PlanStep::Clone { from }, CopyOrigin::Node(from), progress, task)?;
    (job.source, job.replacement) = (Some(primary), replacement);
    Ok(job)
}

/// Whether the node has whole data that no operator has given up, and no other standby streams.
async fn is_last_other_copy(
    local: &LocalMember,
    server: &LocalServer,
    upstream: &PostgresSession,
) -> Result<bool, StepError> {
    let is_aside = local.persisted().is_some_and(|it| it.aside.is_some());
    let has_data = disk(|| server.instance().data_dir.major()) == Some(major_version(server)?);
    let is_ordered = local.assignment()?.orders.copy > local.state().done.copy;
    if !has_data || is_ordered || local.state().rebuilding && !is_aside {
        return Ok(false);
    }
    Ok(streaming(&upstream.replication().await?).all(|(id, _)| id == local.id()))
}

/// Restores the newest backup of the cluster that this one follows, or copies its outside primary.
pub async fn begin_restore(
    local: &mut LocalMember,
    server: &mut LocalServer,
) -> Result<BackgroundJob, StepError> {
    let outside = outside::source(local)?;
    let ways = if outside.is_some() { outside::methods(local) } else { restore_methods(local)? };
    if let Some(major) = local.assignment()?.versions.of_backups {
        use_version(local, server, major).await?;
    }
    let tablespaces = disk(|| own_tablespaces(server));
    claim_tablespaces(local, server, &tablespaces)?;
    server.stop_for_new_data().await?;
    claim_wal_dir(local, server)?;
    begin_rebuilding(local, server, None)?;
    local.set_lacks_roles(outside.is_some())?;
    let order = local.assignment()?.orders.copy;
    local.persist(|state| state.done.copy = order)?;
    logs::keep(server.instance()).await;
    let options = BackupOptions {
        max_rate: local.config().max_rate.clone(),
        wal_dir: outside_wal_dir(local, server),
        tablespaces,
        ..BackupOptions::default()
    };
    let task = make::CopyTask {
        data_dir: server.instance().data_dir.clone(),
        outside: outside.is_some().then(|| outside::ForeignCopy::of(local, server)),
        request: CopyRequest { source: outside, ..copy_request(local, server, None, options)? },
        ways,
        expected: check::ExpectedCopy::of_archive(local.assignment()?, major_version(server)?),
        primary: None,
        bytes: 0,
        in_place: !disk(|| fits_twice(&server.instance().data_dir)),
        last_copy_of: None,
        permit: ReplacementPermit::default(),
        max_wait: local.config().create_replica_timeout,
        bin_dir: local.config().bin_dir.clone(),
        own_files: saved_files(local),
        variables: None,
        lineage: local.assignment()?.lineage.clone(),
        epoch: local.assignment()?.epoch,
    };
    let (sender, progress) = watch::channel(None);
    let task = spawn_owned(async move { task.run(&sender).await });
    begin_job(local, PlanStep::Restore, CopyOrigin::Archive, progress, task)
}

fn restore_methods(local: &LocalMember) -> Result<Vec<CopyMethod>, StepError> {
    let mut ways = copy_methods(local);
    ways.retain(|way| !way.is_of_the_primary());
    let archive = local.config().archive.as_ref();
    if ways.is_empty() && archive.is_some_and(crate::engine::ArchiveConfig::is_pgbackrest) {
        ways.push(CopyMethod::PgBackRest);
    }
    if ways.is_empty() {
        let why = "a standby cluster begins with a backup: give the keeper a command that restores one, with --create-replica";
        return Err(StepError::NotSo(why.to_owned()));
    }
    Ok(ways)
}

/// Starts a rewind. If it fails, or would be slower, a copy follows.
pub async fn begin_rewind(
    local: &mut LocalMember,
    server: &mut LocalServer,
    pgconfig: &mut ServerConfiguration,
    damage: &DamageWatch,
    from: NodeId,
) -> Result<Option<BackgroundJob>, StepError> {
    let source = upstream_source(local, from)?;
    let upstream = confirm_upstream(local, from).await?;
    damage.check_source_is_sound(local, &upstream).await?;
    // pg_rewind reads the control file, which contains the new timeline only after a checkpoint.
    if upstream.checkpoint_timeline().await? != upstream.current_timeline().await? {
        return Err(StepError::NotYet("the checkpoint of the new primary"));
    }
    if is_copy_faster(local, server, &upstream).await? {
        discarded::keep(local, server)?;
        tracing::info!("there is far more WAL than data, so a new copy is faster than a rewind");
        server.stop_immediately().await?;
        begin_rebuilding(local, server, None)?;
        return Ok(None);
    }
    check_space_to_rewind(server, &upstream).await?;
    discarded::keep(local, server)?;
    server.stop_fast(local).await?;
    let control = server.instance().control_data().await?;
    if !rewind::can_read_target(major_version(server)?, &control) {
        tracing::info!(
            "this timeline has no checkpoint, which pg_rewind 15 needs: making a new copy"
        );
        begin_rebuilding(local, server, None)?;
        return Ok(None);
    }
    let options = RewindOptions {
        restore_target_wal: offer_archive_to_rewind(local, server, pgconfig).await?,
    };
    let early = disk(|| EarlyWal::hold(&server.instance().data_dir, &control))
        .map_err(|error| StepError::NotSo(format!("cannot open the WAL: {error}")))?;
    begin_rebuilding(local, server, None)?;
    logs::keep(server.instance()).await;
    let (instance, own_files) = (server.instance().clone(), saved_files(local));
    let (sender, progress) = watch::channel(None);
    let task = spawn_owned(async move {
        let mut child = rewind::start(&instance, &source, "postgres", options)?;
        let watched = follow(child.progress(), sender);
        let ended = child.wait().await.map_err(|error| error.with_cause(control.checkpoint));
        watched.abort();
        if matches!(ended?, RewindResult::NotRequired) {
            return Err(CopyError::NoDivergence);
        }
        complete_rewind(&instance, early, &own_files).await?;
        Ok(JobResult::Rewound)
    });
    begin_job(local, PlanStep::Rewind { from }, CopyOrigin::Node(from), progress, task).map(Some)
}

fn upstream_source(local: &LocalMember, from: NodeId) -> Result<CopySource, StepError> {
    let member = local.assignment()?.member(from).cloned();
    let member =
        member.ok_or_else(|| StepError::NotSo(format!("node {from} is not in the cluster")))?;
    disk(|| local.write_passfile())?;
    Ok(local.source(&member))
}

/// A host may have several major versions, and without data the keeper has taken the newest.
async fn use_programs_of(
    local: &mut LocalMember,
    server: &mut LocalServer,
    primary: &PostgresSession,
) -> Result<(), StepError> {
    let number = primary.current_setting("server_version_num").await?;
    let major = number.parse::<u32>().unwrap_or_default() / 10_000;
    use_version(local, server, major).await
}

/// Data of another version are given up first if they have files in tablespaces, since the copy needs those places.
async fn use_version(
    local: &mut LocalMember,
    server: &mut LocalServer,
    major: u32,
) -> Result<(), StepError> {
    if major_version(server)? != major {
        let programs = disk(|| programs_of(major, local.config().bin_dir.as_deref()))?;
        tracing::info!("the copy is of PostgreSQL {major}: using {}", programs.dir().display());
        server.use_programs(programs);
    }
    let data = server.instance().data_dir.clone();
    let was_upgraded = !local.assignment()?.versions.former_systems.is_empty();
    if was_upgraded
        && disk(|| data.major() != Some(major) && !storage::tablespace_links(&data).is_empty())
    {
        server.stop_for_new_data().await?;
        begin_rebuilding(local, server, None)?;
        disk(|| upgrade::empty_tablespaces(&data)).map_err(upgrade::UpgradeError::from)?;
    }
    Ok(())
}

/// The copy methods to try. If the last one did not produce a standby that streams (for example a backup without
/// its WAL), the method after it comes first.
fn copy_methods(local: &LocalMember) -> Vec<CopyMethod> {
    let mut ways = local.config().create_replica.clone();
    let last = local.state().made_by.as_ref();
    let place = ways.iter().position(|way| Some(&way.to_string()) == last);
    ways.rotate_left(place.map_or(0, |place| (place + 1) % local.config().create_replica.len()));
    ways
}

fn major_version(server: &LocalServer) -> Result<u32, StepError> {
    let version = server.instance().programs.version();
    Ok(version.map_err(|error| StepError::NotSo(error.to_string()))?.major)
}

fn copy_request(
    local: &LocalMember,
    server: &LocalServer,
    source: Option<CopySource>,
    options: BackupOptions,
) -> Result<CopyRequest, StepError> {
    let cluster = local.assignment()?.system_identifier.map(|id| id.0.to_string());
    let waldir = options.wal_dir.as_ref().map(|dir| dir.display().to_string());
    let text = |path: &Path| path.display().to_string();
    let mut environment = vec![
        ("PGTANDEM_FORMATION", local.config().formation.to_string()),
        ("PGTANDEM_NODE", local.config().name.to_string()),
        ("PGTANDEM_BIN_DIR", text(server.instance().programs.dir())),
        ("PGPASSFILE", text(&local.passfile())),
    ];
    if let Some(source) = &source {
        environment.extend([
            ("PGTANDEM_PRIMARY_HOST", source.host.clone()),
            ("PGTANDEM_PRIMARY_PORT", source.port.to_string()),
            ("PGTANDEM_PRIMARY_USER", source.user.clone()),
        ]);
    }
    environment.extend(cluster.map(|id| ("PGTANDEM_SYSTEM_IDENTIFIER", id)));
    environment.extend(waldir.map(|dir| ("PGTANDEM_WALDIR", dir)));
    Ok(CopyRequest {
        copy: server.instance().clone(),
        source: source.map(|source| source.conninfo(COPY_APPLICATION_NAME, &[])),
        options,
        archive: local.config().archive.clone(),
        environment,
        backup: StoredBackup::default(),
    })
}

/// pg_rewind reads `restore_command` from the configuration of the target.
async fn offer_archive_to_rewind(
    local: &LocalMember,
    server: &mut LocalServer,
    pgconfig: &mut ServerConfiguration,
) -> Result<bool, StepError> {
    if local.config().archive.is_none() {
        return Ok(false);
    }
    let file = ManagedFile::RESTORING;
    pgconfig.configure(local, server, &file).await?;
    Ok(true)
}

async fn complete_rewind(
    instance: &ServerInstance,
    early: EarlyWal,
    own_files: &SavedFiles,
) -> Result<(), CopyError> {
    own_files.bring_back(instance).await?;
    let (dir, owner) = (instance.data_dir.clone(), instance.owner.clone());
    let control = instance.control_data().await?;
    disk_in_task(move || {
        let history = timelines::own_history(&dir, &control)?;
        early
            .put_back(&dir, &owner)
            .and_then(|()| rewind::end_at_forks(&dir, &owner, &history, control.wal_segment_size))
            .map_err(|error| CopyError::Cannot("restore the WAL", error))?;
        // The server may have been a primary, and must start as a standby.
        dir.set_standby(&owner)?;
        // It may have the settings of the source.
        auto_conf::forget(&dir, &owner, auto_conf::is_of_recovery).map_err(CopyError::from)
    })
    .await?;
    logs::bring_back(instance, &instance.data_dir).await;
    sync(&instance.data_dir).await
}

/// Forwards the progress of the transfer.
fn follow(
    mut from: watch::Receiver<TransferProgress>,
    to: watch::Sender<Option<(u64, u64)>>,
) -> OwnedTask<()> {
    spawn_owned(async move {
        while from.changed().await.is_ok() {
            let progress = *from.borrow();
            to.send_replace(Some((progress.done, progress.total)));
        }
    })
}
