//! The volumes of a node.

use super::{TestVolume, VolumeOptions};
use crate::harness::sandbox::{Sandbox, give_to_postgres};
use crate::network::NetworkHost;
use anyhow::Result;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Which part of a node is on a separate volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodeStorage {
    /// None: everything is in the node's directory.
    #[default]
    Directory,
    /// The data directory and the copies beside it, on a volume of this size in megabytes.
    Data(u32),
    /// Only the WAL, on a volume of this size in megabytes.
    Wal(u32),
    /// Each [`NodeDisk`] is a volume.
    Disks(VolumeOptions),
}

/// What a volume of a node holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeDisk {
    /// The data directory and the copies beside it.
    Data,
    /// The WAL.
    Wal,
    /// The keeper's state.
    State,
    /// An empty directory for a tablespace. Each host has its own under the same path.
    Tablespace,
}

impl NodeDisk {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Data, Self::Wal, Self::State, Self::Tablespace];

    fn name(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Wal => "wal",
            Self::State => "state",
            Self::Tablespace => "space",
        }
    }
}

#[derive(Debug)]
pub(crate) struct NodeVolumes {
    volumes: BTreeMap<NodeDisk, TestVolume>,
    /// Where its host mounts the volume of the tablespace.
    shared_mount: Option<PathBuf>,
}

impl NodeVolumes {
    pub(crate) fn new(
        storage: NodeStorage,
        sandbox: &Sandbox,
        dir: &Path,
        host: Option<&NetworkHost>,
    ) -> Result<Self> {
        let single = |megabytes| TestVolume::new(&dir.join("volume"), megabytes);
        let volumes = match storage {
            NodeStorage::Directory => BTreeMap::new(),
            NodeStorage::Data(megabytes) => [(NodeDisk::Data, single(megabytes)?)].into(),
            NodeStorage::Wal(megabytes) => [(NodeDisk::Wal, single(megabytes)?)].into(),
            NodeStorage::Disks(options) => {
                let disks = NodeDisk::ALL.map(|disk| Ok((disk, prepare(disk, dir, options)?)));
                disks.into_iter().collect::<Result<_>>()?
            }
        };
        let mut new = Self { volumes, shared_mount: None };
        if let Some(host) = host {
            new.all().try_for_each(|volume| volume.show(host))?;
            if new.get(NodeDisk::Tablespace).is_some() {
                new.shared_mount = Some(sandbox.dir("space-disk")?);
            }
            new.mount_tablespace(host)?;
        }
        Ok(new)
    }

    pub(crate) fn get(&self, disk: NodeDisk) -> Option<&TestVolume> {
        self.volumes.get(&disk)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &TestVolume> {
        self.volumes.values()
    }

    /// The directory of this part as the node's programs see it, if it is on a volume.
    pub(crate) fn place(&self, disk: NodeDisk) -> Option<PathBuf> {
        let shared = if disk == NodeDisk::Tablespace { self.shared_mount.as_deref() } else { None };
        Some(shared.unwrap_or(self.get(disk)?.dir()).join(disk.name()))
    }

    pub(crate) fn mount_tablespace(&self, host: &NetworkHost) -> Result<()> {
        let mount = self.get(NodeDisk::Tablespace).zip(self.shared_mount.as_ref());
        mount.map_or(Ok(()), |(volume, dir)| host.mount(volume.device(), dir))
    }
}

fn prepare(disk: NodeDisk, node_dir: &Path, options: VolumeOptions) -> Result<TestVolume> {
    let volume = TestVolume::with(&node_dir.join(format!("{}-disk", disk.name())), options)?;
    let own = volume.dir().join(disk.name());
    if matches!(disk, NodeDisk::State | NodeDisk::Tablespace) {
        fs::create_dir(&own)?;
        give_to_postgres(&own)?;
    }
    if disk == NodeDisk::State {
        // The verdict needs all lines, and a failed test keeps no volume.
        let log = node_dir.join("postgres.log");
        fs::write(&log, "")?;
        std::os::unix::fs::symlink(log, own.join("postgres.log"))?;
    }
    volume.sync()?;
    Ok(volume)
}
