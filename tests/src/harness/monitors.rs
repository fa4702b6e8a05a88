//! Clusters with several monitors.

use super::cluster::TestCluster;
use super::monitor::ClusterMonitor;
use super::wait::{DEADLINE, eventually};
use super::workload::ClientWorkload;
use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupStatus, MonitorList, MonitorState, MonitorStatus};
use sqlx::postgres::PgConnectOptions;
use sqlx::{Connection as _, PgConnection};
use std::collections::BTreeSet;
use std::time::Instant;

impl ClusterMonitor {
    /// A connection to its own PostgreSQL.
    pub async fn database(&self) -> Result<PgConnection> {
        let options = PgConnectOptions::new().socket(self.data_dir().join("socket")).port(5432);
        Ok(PgConnection::connect_with(&options.username("pgtandem").database("pgtandem")).await?)
    }
}

impl TestCluster {
    /// The monitor of this name.
    pub fn monitor_named(&self, name: &str) -> Result<&ClusterMonitor> {
        self.monitors().find(|it| it.name() == name).with_context(|| format!("there is no {name}"))
    }

    /// Starts a monitor with a new token, by the two commands of the manual.
    pub async fn start_joining(&self, monitor: &ClusterMonitor, more: &[&str]) -> Result<()> {
        let created = self.pgtandem(&["token", "create", "--role", "monitor"]).await?;
        ensure!(created.code == 0, "{created:?}");
        let (url, token) = (self.monitor().url(), created.text("token"));
        let join = ["--join", &url, "--join-token", token, "--name", monitor.name()];
        monitor.takes_only(&[&join, more].concat());
        monitor.start()
    }

    /// Lets all monitors join that do not run, at the same time.
    pub async fn join_further(&self) -> Result<MonitorList> {
        for monitor in self.monitors().filter(|monitor| !monitor.is_up()) {
            self.start_joining(monitor, &[]).await?;
        }
        self.monitors_settled().await
    }

    /// Waits until the list of monitors satisfies a condition.
    pub async fn wait_for_monitors(
        &self,
        what: &str,
        holds: impl Fn(&MonitorList) -> bool,
    ) -> Result<MonitorList> {
        eventually(what, DEADLINE, async || {
            self.all_processes_run()?;
            Ok(match self.monitor().list().await {
                Ok(list) if holds(&list) => Ok(list),
                other => Err(format!("{other:?}")),
            })
        })
        .await
    }

    /// Waits until a monitor has this state.
    pub async fn wait_for_state(
        &self,
        monitor: &ClusterMonitor,
        state: MonitorState,
    ) -> Result<()> {
        let is_it = |it: &MonitorStatus| it.name.as_str() == monitor.name() && it.state == state;
        let what = format!("{}: {state}", monitor.name());
        self.wait_for_monitors(&what, |list| list.monitors.iter().any(is_it)).await.map(drop)
    }

    /// Waits until exactly the running monitors are listed, have their votes, and get the reports of all keepers.
    pub async fn monitors_settled(&self) -> Result<MonitorList> {
        for monitor in self.monitors().filter(|monitor| monitor.is_up()) {
            monitor.ready().await?;
        }
        let (count, keepers) =
            (self.monitors().filter(|it| it.is_up()).count(), self.names_up().len());
        let works =
            |it: &MonitorStatus| it.state == MonitorState::Ok && it.keepers >= Some(keepers);
        let is_settled = |list: &MonitorList| {
            let is_complete = list.monitors.len() == count && list.voters + 1 >= count;
            let is_complete = is_complete && (list.voters < 3 || list.tolerates > 0);
            is_complete && list.leader.is_some() && list.monitors.iter().all(works)
        };
        self.wait_for_monitors("monitors that work", is_settled).await
    }

    /// Waits until a usable monitor leads.
    pub async fn leader(&self) -> Result<&ClusterMonitor> {
        let leader = |list: &MonitorList| self.monitor_named(list.leader.as_ref()?.as_str()).ok();
        let leads = |list: &MonitorList| leader(list).is_some_and(ClusterMonitor::is_usable);
        leader(&self.wait_for_monitors("a leader", leads).await?).context("no leader")
    }

    /// A usable monitor that does not lead.
    pub async fn follower(&self) -> Result<&ClusterMonitor> {
        let leader = self.leader().await?.name();
        self.monitors().find(|it| it.is_usable() && it.name() != leader).context("no follower")
    }

    /// Makes a monitor the leader. A busy machine may need several attempts.
    pub async fn make_leader(&self, monitor: &ClusterMonitor) -> Result<()> {
        eventually("a transfer", DEADLINE, async || {
            let answer = self.pgtandem(&["monitors", "transfer", "--to", monitor.name()]).await?;
            Ok(if answer.text("leader") == monitor.name() { Ok(()) } else { Err(answer.stdout) })
        })
        .await
    }

    /// Makes commits wait for no standby, so that the primary depends on the leases of the monitors.
    pub async fn make_asynchronous(&self) -> Result<()> {
        self.perform(&["set", "formation", "number-sync-standbys", "0"]).await?;
        for node in self.nodes() {
            self.perform(&["set", "node", node.name(), "replication-quorum", "false"]).await?;
        }
        let is_async = |it: &GroupStatus| it.sync.members.is_empty() && it.sync.pending.is_none();
        self.wait_until("no synchronous standby", is_async).await.map(drop)
    }

    /// Waits until the running monitors with a database of their own have the same records, events and tokens.
    pub async fn same_on_monitors(&self) -> Result<()> {
        const CONTENT: &str = "SELECT count(*) || ' rows, ' || md5(string_agg(line, '' ORDER BY line)) FROM (
            SELECT r::text FROM pgtandem.group_record AS r UNION ALL SELECT e::text FROM pgtandem.event AS e
            UNION ALL SELECT t::text FROM pgtandem.access_token AS t) AS content (line)";
        let has_own = |it: &&ClusterMonitor| it.is_up() && it.data_dir().join("pgdata").exists();
        if self.monitors().filter(has_own).count() < 2 {
            return Ok(());
        }
        eventually("the same tables on all monitors", DEADLINE, async || {
            let mut found: BTreeSet<String> = BTreeSet::new();
            for monitor in self.monitors().filter(has_own) {
                let Ok(mut sql) = monitor.database().await else {
                    return Ok(Err("no session".to_owned()));
                };
                found.insert(sqlx::query_scalar(CONTENT).fetch_one(&mut sql).await?);
                sql.close().await?;
            }
            Ok(if found.len() == 1 { Ok(()) } else { Err(format!("{found:?}")) })
        })
        .await
    }

    /// Begins a time in which applications must notice nothing.
    pub async fn calm(&self) -> Result<CalmPeriod> {
        let status = self.settled().await?;
        Ok(CalmPeriod { since: Instant::now(), status, postmasters: self.postmasters()? })
    }

    fn postmasters(&self) -> Result<Vec<i32>> {
        self.nodes().iter().map(super::ClusterNode::postmaster).collect()
    }
}

/// The state at the start of a time in which applications must notice nothing.
#[derive(Debug)]
pub struct CalmPeriod {
    since: Instant,
    status: GroupStatus,
    postmasters: Vec<i32>,
}

impl CalmPeriod {
    /// Checks that no write has failed, no PostgreSQL was stopped, and the primary is the same.
    pub async fn check(&self, cluster: &TestCluster, workload: &ClientWorkload) -> Result<()> {
        let status = cluster.settled().await?;
        workload.goes_on().await?;
        ensure!(status.epoch == self.status.epoch, "there was a failover");
        ensure!(cluster.postmasters()? == self.postmasters, "a PostgreSQL was restarted");
        workload.so_far().none_failed_between(self.since, Instant::now())
    }
}
