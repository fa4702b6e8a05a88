//! Two clusters at two sites that share an archive and have no other connection.

use super::cluster::node_of;
use super::repository::{ArchiveDirectory, BackupRepository};
use super::sql::SqlSession;
use super::verdict::reigns::ReignOrder;
use super::wait::{DEADLINE, eventually};
use super::{
    ClientWorkload, ClusterBuilder, ClusterNode, ClusterVerdict, NodeOptions, TestCluster,
};
use anyhow::{Context as _, Result, bail, ensure};
use shared::api::{GroupStatus, NodeStatus};
use shared::site::SiteNumber;
use shared::state::NodeState;
use std::fs;
use std::os::unix::fs::MetadataExt as _;

/// The archive numbers the nodes of the second site from here on.
const SECOND: usize = 10;

/// The archive that the sites share.
#[derive(Debug)]
pub enum SharedArchive {
    /// A pgBackRest repository.
    Repository(BackupRepository),
    /// A directory with archive commands.
    Directory(ArchiveDirectory),
}

impl SharedArchive {
    /// The keeper's options for the node with this number.
    pub fn options(&self, number: usize) -> Result<NodeOptions> {
        match self {
            Self::Repository(repository) => repository.options(number),
            Self::Directory(directory) => directory.options_with_backups(),
        }
    }

    /// The archive, if it is a pgBackRest repository.
    pub fn repository(&self) -> Result<&BackupRepository> {
        let Self::Repository(repository) = self else { bail!("the archive is a directory") };
        Ok(repository)
    }

    /// The archive, if it is a directory.
    pub fn directory(&self) -> Result<&ArchiveDirectory> {
        let Self::Directory(directory) = self else { bail!("the archive is a repository") };
        Ok(directory)
    }

    /// Waits for the first backup. Until then, the archive of a new cluster may not exist, and a site needs it.
    pub async fn has_backup(&self, primary: &ClusterNode) -> Result<()> {
        // The S3 server needs most of a minute for the files of a new cluster if it shares the cores.
        eventually("a backup", DEADLINE * 3, async || {
            let has_backup = match self {
                Self::Repository(repository) => !repository.backups(primary)?.is_empty(),
                Self::Directory(directory) => directory.has_backup(),
            };
            Ok(if has_backup { Ok(()) } else { Err("none yet".to_owned()) })
        })
        .await
    }
}

/// Two sites, `tokyo` and `osaka`. The first one is active.
#[derive(Debug)]
pub struct SitePair {
    /// Their archive.
    pub archive: SharedArchive,
    /// The first site.
    pub tokyo: TestCluster,
    /// The site that follows it.
    pub osaka: TestCluster,
}

impl SitePair {
    /// Starts both sites with this many nodes each.
    pub async fn start(archive: SharedArchive, nodes: usize) -> Result<Self> {
        Self::start_as(TestCluster::builder, archive, nodes).await
    }

    /// The same with the timers that users have, for measurements.
    pub async fn timed(archive: SharedArchive, nodes: usize) -> Result<Self> {
        Self::start_as(TestCluster::timed, archive, nodes).await
    }

    /// The same with the builder of each site.
    pub async fn start_as(
        builder: fn() -> ClusterBuilder,
        archive: SharedArchive,
        nodes: usize,
    ) -> Result<Self> {
        let sites = Self::monitors(builder, archive, nodes).await?;
        sites.start_nodes().await?;
        Ok(sites)
    }

    /// Starts only the monitors of both sites.
    pub async fn monitors(
        builder: fn() -> ClusterBuilder,
        archive: SharedArchive,
        nodes: usize,
    ) -> Result<Self> {
        let tokyo = monitor_of(builder(), |number| archive.options(number), nodes).await?;
        let osaka = monitor_of(builder(), |number| archive.options(SECOND + number), nodes).await?;
        Ok(Self { archive, tokyo, osaka })
    }

    /// Starts the first site, and then the second one as its standby cluster.
    pub async fn start_nodes(&self) -> Result<()> {
        start_keepers(&self.tokyo)?;
        self.tokyo.settled().await?;
        let primary = self.tokyo.primary().await?;
        self.archive.has_backup(primary).await?;
        self.tokyo.perform(&["site", "init", "tokyo"]).await?;
        follow(&self.osaka, primary, &["osaka"]).await?;
        following(&self.osaka).await.map(drop)
    }

    /// All nodes of both sites.
    pub fn nodes(&self) -> impl Iterator<Item = &ClusterNode> {
        self.tokyo.nodes().iter().chain(self.osaka.nodes())
    }

    /// Lets the second site stream from the first one too.
    pub async fn link(&self) -> Result<()> {
        let hosts = self.tokyo.nodes().iter().map(|node| node.address().to_string());
        let hosts: Vec<_> = hosts.collect();
        self.osaka.perform(&["site", "link", &hosts.join(",")]).await.map(drop)
    }

    /// The archive fails for a site, or works again.
    pub fn set_broken(&self, site: SiteNumber, is_broken: bool) -> Result<()> {
        let repository = self.archive.repository()?;
        let (site, before) = match site {
            SiteNumber::First => (&self.tokyo, 0),
            SiteNumber::Second => (&self.osaka, SECOND),
        };
        for number in 1..=site.nodes().len() {
            let name = format!("node{}", before + number);
            if is_broken { repository.break_for(&name)? } else { repository.mend(&name)? }
        }
        Ok(())
    }

    /// Starts to write to the nodes of both sites, while the first one is active.
    pub async fn workload(&self) -> Result<ClientWorkload> {
        let nodes: Vec<_> = self.nodes().map(ClusterNode::address).collect();
        ClientWorkload::start(self.tokyo.primary().await?.address(), &nodes).await
    }

    /// The checks of the site that is active at the end. The logs of the other one may have no sign of damage.
    pub async fn checks<'a>(
        &self,
        active: &'a TestCluster,
        workload: &ClientWorkload,
    ) -> Result<ClusterVerdict<'a>> {
        workload.goes_on().await?;
        let other =
            if std::ptr::eq(active, &raw const self.tokyo) { &self.osaka } else { &self.tokyo };
        other.pass()?;
        Ok(active.checks().in_order(ReignOrder::FirstAnswers))
    }

    /// Runs these checks without exceptions.
    pub async fn verdict(&self, active: &TestCluster, workload: ClientWorkload) -> Result<()> {
        self.checks(active, &workload).await?.of(workload).await.map(drop)
    }

    /// See [`TestCluster::pass`].
    pub fn pass(&self) -> Result<()> {
        self.tokyo.pass()?;
        self.osaka.pass()
    }
}

/// Starts the monitor of a site with this many nodes.
pub async fn monitor_of(
    mut builder: ClusterBuilder,
    options: impl Fn(usize) -> Result<NodeOptions>,
    nodes: usize,
) -> Result<TestCluster> {
    for number in 1..=nodes {
        builder = builder.node(options(number)?);
    }
    // A replay knows one cluster only.
    builder.untraced().starting(&[]).start().await
}

/// Starts all keepers of a site.
pub fn start_keepers(site: &TestCluster) -> Result<()> {
    site.nodes().iter().try_for_each(ClusterNode::start_keeper)
}

/// Copies the key of `tokyo` from one of its nodes to a site; returns its path.
pub fn copy_key(from: &ClusterNode, to: &TestCluster) -> Result<String> {
    let key = to.sandbox().dir("site")?.join("tokyo.key");
    let mut print = from.keeper_tool("site-key")?;
    let printed = print.args(["--site", "tokyo"]).stdout(fs::File::create(&key)?).output()?;
    ensure!(printed.status.success(), "{printed:?}");
    ensure!(key.metadata()?.mode() & 0o777 == 0o600, "others can read the key");
    Ok(key.display().to_string())
}

/// Runs `site follow` with these arguments, and starts the keepers.
pub async fn follow(site: &TestCluster, other: &ClusterNode, arguments: &[&str]) -> Result<()> {
    let key = copy_key(other, site)?;
    let followed = site.pgtandem(&[&["site", "follow", "--key", &key], arguments].concat()).await?;
    ensure!(followed.code == 0, "{followed:?}");
    start_keepers(site)
}

/// Gives the active site a lease, and waits until the other one has read that, and a beat.
pub async fn set_lease(active: &TestCluster, standby: &TestCluster, seconds: u64) -> Result<()> {
    let set = active.pgtandem(&["site", "promote", "--lease", &format!("{seconds}s")]).await?;
    ensure!(set.code == 0, "{set:?}");
    let sees = |status: &GroupStatus| {
        let site = status.site.as_ref();
        let lease = site.and_then(|site| site.terms.open_turn(site.number.other())?.lease_ms);
        lease == Some(1000 * seconds) && site.is_some_and(|site| site.other.is_some())
    };
    standby.wait_until("the lease of the other site", sees).await.map(drop)
}

/// Waits until a site has taken over, which may take several leases.
pub async fn has_taken_over(site: &TestCluster) -> Result<()> {
    let serves = |status: &GroupStatus| {
        if status.writable { Ok(()) } else { Err("no writes".to_owned()) }
    };
    site.wait_within("writes at the other site", 2 * DEADLINE, serves).await.map(drop)
}

/// Whether a node has WAL that the other site lacks, and waits for an operator.
pub fn has_diverged(node: &NodeStatus) -> bool {
    node.step.as_ref().is_some_and(|step| step.name.contains("`pgtandem reinit`"))
}

/// Whether a site is a standby cluster.
pub fn is_standby(status: &GroupStatus) -> bool {
    status.standby_cluster.is_some()
}

/// The leader, if all running nodes follow.
fn leader(cluster: &TestCluster, status: &GroupStatus) -> Option<String> {
    let leader = status.standby_cluster.as_ref()?.leader.clone()?;
    let follows = |name: &String| {
        let wanted = if *name == leader { NodeState::StandbyLeader } else { NodeState::Secondary };
        node_of(status, name).is_some_and(|node| node.reported_state == wanted && node.pg_running)
    };
    cluster.names_up().iter().all(follows).then_some(leader)
}

/// Waits until all running nodes follow the other site; returns the leader.
pub async fn following(cluster: &TestCluster) -> Result<String> {
    let follows = |status: &GroupStatus| leader(cluster, status).is_some();
    let status = cluster.wait_until("a standby cluster that follows", follows).await?;
    leader(cluster, &status).context("no leader")
}

/// Fills the present segment, so that it is archived. Returns its name.
pub async fn fill_segment(primary: &ClusterNode) -> Result<String> {
    let sql: SqlSession = primary.sql().await?;
    sql.run("select pg_logical_emit_message(true, 'test', 'a record')").await?;
    sql.value("select pg_walfile_name(pg_switch_wal())", &[]).await
}

impl TestCluster {
    /// Waits for the backup after the last promotion.
    pub async fn backed_up(&self) -> Result<()> {
        let is_done = |status: &GroupStatus| {
            let mut archives = status.nodes.iter().filter_map(|node| node.archive.as_ref());
            archives.any(|archive| archive.backed_up_epoch == Some(status.epoch))
                && status.backups.as_ref().is_some_and(|backups| backups.last_backup_at.is_some())
        };
        self.wait_until("the backup after the promotion", is_done).await.map(drop)
    }

    /// Waits until the active site has read a new beat of the other one on its own timeline, and its archive works.
    pub async fn sees_other_site(&self) -> Result<()> {
        let since = self.monitor().status().await?.taken_at;
        let sees = |status: &GroupStatus| {
            let beat = status.site.as_ref().and_then(|site| Some(&site.other.as_ref()?.beat));
            let log = beat
                .filter(|beat| Some(beat.at) > since && beat.unable.is_none())
                .and_then(|beat| beat.log);
            let mut archives = status.nodes.iter().filter_map(|node| node.archive.as_ref());
            log.is_some_and(|log| {
                status.nodes.iter().all(|node| node.timeline == Some(log.timeline))
            }) && archives.all(|archive| archive.failing.is_empty())
        };
        self.wait_until("a beat of the other site", sees).await.map(drop)
    }
}
