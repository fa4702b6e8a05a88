//! Deletes all data of a node that has left its formation: the data directory, an external WAL directory, incomplete
//! copies beside it, and the keeper's state, in this order.
//!
//! The files that identify the owner of the data are deleted last, so that the deletion can be repeated after any
//! interruption. Data of another cluster, other directories, and a directory with a running server are never touched.
//! In a tablespace, only the directory of this PostgreSQL version is deleted.

use crate::state::KeeperState;
use postgres::datadir::{DataDir, DirectoryContents};
use postgres::durable::remove_tree;
use postgres::owner::SystemUser;
use postgres::upgrade::UpgradeDirs;
use shared::goal::NodeGoal;
use shared::ids::SystemIdentifier;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The files of the keeper in its state directory. The node's identity comes last.
const STATE_FILES: &[&str] = &[
    "postgres.log",
    "pgpass",
    "archive.pgpass",
    "archive.found",
    "archive.sock",
    "archive.json",
    "monitor.json",
    "tablespaces.json",
    "checksums.json",
    "hooks.json",
    "hooks.damaged",
    "upgrade.log",
    postgres::address_cache::FILE,
    crate::state::reserve::FILE,
    "keeper.lock",
    "keeper.json",
];

/// Files may be created while a directory is being deleted.
const TRIES: usize = 3;

/// Why the data was not deleted, or only in part.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DestroyError {
    /// A server is running in the data directory.
    #[error("{} was not destroyed: its server runs as process {pid}; stop it first", path.display())]
    Running {
        path: PathBuf,
        /// The process ID of the server.
        pid: i32,
    },
    /// The data does not belong to this node.
    #[error("{} was not destroyed: {why}", path.display())]
    NotOurs { path: PathBuf, why: String },
    #[error("cannot remove {}: {source}", path.display())]
    Remove { path: PathBuf, source: io::Error },
}

/// Whether the monitor has requested that this node deletes its data when it leaves.
pub(crate) fn is_ordered(state: &KeeperState) -> bool {
    state.persisted.as_ref().is_some_and(|persisted| {
        persisted.assignment.goal == NodeGoal::Dropped && persisted.assignment.orders.destroy > 0
    })
}

/// The exit code after the data was deleted. No state remains that marks the node as dropped, so a service manager
/// that restarted the keeper would make it join as a new node. The systemd unit does not restart after this code.
pub(crate) fn ended() -> ExitCode {
    let is_service = std::env::var_os("NOTIFY_SOCKET").is_some();
    tracing::info!(
        "this node was dropped, and its data was destroyed as requested; the next start of the keeper creates a new node"
    );
    if is_service { ExitCode::from(3) } else { ExitCode::SUCCESS }
}

/// Deletes all data of the node. Blocks on the disk.
pub(crate) fn everything(
    data_dir: &DataDir,
    state_dir: &Path,
    state: &KeeperState,
) -> Result<(), DestroyError> {
    let dirs = UpgradeDirs::new(data_dir, state_dir, &SystemUser::current());
    gone(dirs.new.path(), |_| dirs.discard().and_then(|()| dirs.discard_former()))?;
    let copies = ["new", "old", "waste", "discarded"].map(|what| data_dir.beside(what));
    data(data_dir, state)?;
    for copy in copies {
        gone(&copy, remove_tree)?;
    }
    for file in STATE_FILES {
        gone(&state_dir.join(file), |path| std::fs::remove_file(path))?;
    }
    // The directory may contain other files.
    drop(std::fs::remove_dir(state_dir));
    Ok(())
}

fn data(data_dir: &DataDir, state: &KeeperState) -> Result<(), DestroyError> {
    let path = data_dir.path();
    match data_dir.contents() {
        DirectoryContents::Missing => return Ok(()),
        DirectoryContents::Empty => {
            drop(std::fs::remove_dir(path));
            return Ok(());
        }
        DirectoryContents::Cluster { .. } | DirectoryContents::Unusable { .. } => {}
    }
    if let Some(pid) = postgres::process::postgres_in(&data_dir.canonical()).first() {
        return Err(DestroyError::Running { path: path.to_owned(), pid: *pid });
    }
    is_ours(data_dir, state).map_err(|why| DestroyError::NotOurs { path: path.to_owned(), why })?;
    let wal = data_dir.wal_dir();
    if let Ok(elsewhere) =
        std::fs::canonicalize(&wal).and_then(|real| std::fs::read_link(&wal).map(|_| real))
    {
        gone(&elsewhere, postgres::storage::empty_wal_dir)?;
        drop(std::fs::remove_dir(&elsewhere));
    }
    let version = std::fs::read_to_string(data_dir.join("PG_VERSION"));
    if let (Ok(major), Ok((_, catalogues))) = (version, control(data_dir)) {
        let own = format!("PG_{}_{catalogues}", major.trim());
        for space in postgres::storage::tablespaces(data_dir) {
            gone(&space.join(&own), remove_tree)?;
        }
    }
    let read = |source| DestroyError::Remove { path: path.to_owned(), source };
    for entry in std::fs::read_dir(path).map_err(read)? {
        let entry = entry.map_err(read)?;
        if entry.file_name() != "global" {
            let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
            gone(&entry.path(), |path| {
                if is_dir { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) }
            })?;
        }
    }
    // The control file is in this directory.
    gone(&data_dir.join("global"), remove_tree)?;
    // The disk check may have written a file again. The directory itself may stay, since it may be a mount point.
    for _ in 0..TRIES {
        if remove_tree(path).is_ok() {
            break;
        }
    }
    Ok(())
}

/// The start of the control file: the system identifier, and the versions of the control file and of the catalogs
/// (`ControlFileData` in `pg_control.h`).
fn control(data_dir: &DataDir) -> io::Result<(SystemIdentifier, u32)> {
    use std::io::Read as _;
    let (mut system, mut versions) = ([0; 8], [[0; 4]; 2]);
    let mut file = std::fs::File::open(data_dir.join("global/pg_control"))?;
    file.read_exact(&mut system)?;
    file.read_exact(versions.as_flattened_mut())?;
    let [_, catalogues] = versions.map(u32::from_ne_bytes);
    Ok((SystemIdentifier(u64::from_ne_bytes(system)), catalogues))
}

fn is_ours(data_dir: &DataDir, state: &KeeperState) -> Result<(), String> {
    let found = control(data_dir).map(|(system, _)| system);
    let group = state.persisted.as_ref().and_then(|known| known.assignment.system_identifier);
    let mut former =
        state.persisted.iter().flat_map(|known| &known.assignment.versions.former_systems);
    match (found, group) {
        (Ok(found), _) if former.any(|system| *system == found) => Ok(()),
        (Ok(found), Some(group)) if found == group => Ok(()),
        (Ok(found), Some(group)) => {
            Err(format!("it belongs to cluster {found}, and this node to cluster {group}"))
        }
        (Ok(_), None) => Err("no data of this node are known".to_owned()),
        // An incomplete copy.
        (Err(_), _) if state.rebuilding => Ok(()),
        (Err(error), _) => Err(format!("it is not a cluster: global/pg_control: {error}")),
    }
}

/// Removes a file; it is no error if it does not exist.
fn gone(path: &Path, remove: impl Fn(&Path) -> io::Result<()>) -> Result<(), DestroyError> {
    match remove(path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(DestroyError::Remove { path: path.to_owned(), source })
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    struct TestDisk {
        _temp: tempfile::TempDir,
        data: DataDir,
        state_dir: PathBuf,
        wal: PathBuf,
    }

    /// A cluster with system identifier 7 and an external WAL directory.
    fn disk_of_a_node() -> TestDisk {
        let temp = tempfile::tempdir().unwrap();
        let (pgdata, wal) = (temp.path().join("data"), temp.path().join("wal"));
        let state_dir = temp.path().join("data.pgtandem");
        for dir in [&pgdata.join("base"), &pgdata.join("global"), &wal, &state_dir] {
            fs::create_dir_all(dir).unwrap();
        }
        fs::write(pgdata.join("PG_VERSION"), "15\n").unwrap();
        write_control(&pgdata);
        fs::write(wal.join("000000010000000000000001"), "wal").unwrap();
        std::os::unix::fs::symlink(&wal, pgdata.join("pg_wal")).unwrap();
        for file in STATE_FILES {
            fs::write(state_dir.join(file), "{}").unwrap();
        }
        TestDisk { data: DataDir::new(pgdata), state_dir, wal, _temp: temp }
    }

    /// A control file with system identifier 7 and catalog version 5.
    fn write_control(pgdata: &Path) {
        let mut control = 7_u64.to_ne_bytes().to_vec();
        control.extend([1300_u32, 5].map(u32::to_ne_bytes).as_flattened());
        fs::write(pgdata.join("global/pg_control"), control).unwrap();
    }

    fn state_of(cluster: u64, goal: &NodeGoal) -> KeeperState {
        let assignment = serde_json::json!({
            "order": { "ticket": 1, "generation": 1 },
            "epoch": 1,
            "goal_state": "dropped",
            "goal": goal,
            "members": [],
            "lineage": [],
            "system_identifier": SystemIdentifier(cluster),
            "timers": shared::settings::GroupSettings::default().timers(),
            "may_stop": false,
            "orders": { "destroy": 3 },
        });
        let persisted = serde_json::json!({
            "own": 2, "assignment": assignment, "sealed": null, "promoted": null, "admitted": null,
        });
        KeeperState {
            persisted: Some(serde_json::from_value(persisted).unwrap()),
            ..KeeperState::default()
        }
    }

    #[test]
    fn everything_is_deleted_and_a_repetition_succeeds() {
        let disk = disk_of_a_node();
        let state = state_of(7, &NodeGoal::Dropped);
        everything(&disk.data, &disk.state_dir, &state).unwrap();
        for path in [disk.data.path(), &disk.wal, &disk.state_dir] {
            assert!(!path.exists(), "{}", path.display());
        }
        everything(&disk.data, &disk.state_dir, &state).unwrap();
    }

    #[test]
    fn only_our_directory_in_a_tablespace_is_deleted() {
        let disk = disk_of_a_node();
        let space = disk.wal.with_file_name("space");
        for version in ["PG_15_5", "PG_16_6"] {
            fs::create_dir_all(space.join(version).join("1")).unwrap();
        }
        fs::create_dir(disk.data.join("pg_tblspc")).unwrap();
        std::os::unix::fs::symlink(&space, disk.data.join("pg_tblspc/16385")).unwrap();
        everything(&disk.data, &disk.state_dir, &state_of(7, &NodeGoal::Dropped)).unwrap();
        assert!(!space.join("PG_15_5").exists() && space.join("PG_16_6/1").exists());
    }

    #[test]
    fn an_interrupted_deletion_can_be_completed() {
        let disk = disk_of_a_node();
        fs::remove_file(disk.data.join("PG_VERSION")).unwrap();
        fs::remove_file(disk.data.join("pg_wal")).unwrap();
        everything(&disk.data, &disk.state_dir, &state_of(7, &NodeGoal::Dropped)).unwrap();
        assert!(!disk.data.path().exists());
    }

    #[test]
    fn data_of_others_is_kept() {
        let disk = disk_of_a_node();
        let refused = everything(&disk.data, &disk.state_dir, &state_of(8, &NodeGoal::Dropped));
        assert!(matches!(refused, Err(DestroyError::NotOurs { .. })), "{refused:?}");
        fs::remove_file(disk.data.join("global/pg_control")).unwrap();
        let refused = everything(&disk.data, &disk.state_dir, &state_of(7, &NodeGoal::Dropped));
        assert!(matches!(refused, Err(DestroyError::NotOurs { .. })), "{refused:?}");
        fs::write(disk.wal.join("notes.txt"), "mine").unwrap();
        write_control(disk.data.path());
        let refused = everything(&disk.data, &disk.state_dir, &state_of(7, &NodeGoal::Dropped));
        assert!(refused.unwrap_err().to_string().contains("notes.txt"));
        for path in [disk.data.join("base"), disk.state_dir.join("keeper.json")] {
            assert!(path.exists(), "{}", path.display());
        }
    }

    #[test]
    fn data_is_deleted_only_if_the_goal_requests_it() {
        assert!(is_ordered(&state_of(7, &NodeGoal::Dropped)));
        assert!(!is_ordered(&state_of(7, &NodeGoal::Wait)));
        assert!(!is_ordered(&KeeperState::default()));
    }
}
