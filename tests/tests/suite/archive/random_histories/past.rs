//! What a server has been through before its adoption.

use anyhow::Result;
use std::fs;
use tests::harness::ClusterNode;
use tests::harness::repository::BackupRepository;
use tests::harness::sandbox::give_to_postgres;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterPast {
    None,
    /// It is on timeline 2, and has archived elsewhere.
    Failover,
    /// The same in the present stanza, with a backup on each timeline.
    Backups,
    /// Copies of it have archived the timelines 2 and 3.
    TestRestores,
}

impl ClusterPast {
    pub const ALL: [Self; 4] = [Self::None, Self::Failover, Self::Backups, Self::TestRestores];

    pub fn create(self, node: &ClusterNode, repository: &BackupRepository) -> Result<()> {
        let path = format!("--pg1-path={}", node.pgdata().display());
        let push = match self {
            Self::None => return Ok(()),
            Self::Failover => "true".to_owned(),
            Self::Backups | Self::TestRestores => {
                format!("{} {path} archive-push %p", repository.command_line(node.name()).join(" "))
            }
        };
        node.init_by_hand(&format!("archive_mode = on\narchive_command = '{push}'"))?;
        node.start_by_hand()?;
        let (port, socket) = (
            format!("--pg1-port={}", node.port()),
            format!("--pg1-socket-path={}", node.socket_dir().display()),
        );
        let run = |command| repository.pgbackrest(node, &[&path, &port, &socket, command]);
        if self != Self::Failover {
            run("stanza-create")?;
            run("backup")?;
        }
        node.stop_by_hand()?;
        if self == Self::TestRestores {
            let kept = node.dir().join("production");
            fs::rename(node.pgdata(), &kept)?;
            repository.pgbackrest(node, &[&path, "restore"])?;
            for _ in 0..2 {
                promote(node)?;
                node.stop_by_hand()?;
            }
            fs::remove_dir_all(node.pgdata())?;
            return Ok(fs::rename(kept, node.pgdata())?);
        }
        promote(node)?;
        if self == Self::Backups {
            run("backup")?;
        }
        node.stop_by_hand()
    }
}

fn promote(node: &ClusterNode) -> Result<()> {
    let signal = node.pgdata().join("standby.signal");
    fs::write(&signal, "")?;
    give_to_postgres(&signal)?;
    node.start_by_hand()?;
    node.sql_by_hand("postgres", &["select pg_promote()", "checkpoint"])
}
