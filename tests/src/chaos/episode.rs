//! One episode: a cluster, its disturbances, and the verdict.

use super::audit::CommitAudit;
use super::disturbance::RunningDisturbance;
use super::fault::FaultKind;
use super::plan::{ChaosAct, DisturbancePlan, EpisodePlan, draw_span};
use super::setup::MonitorLayout;
use super::snapshots::HostSnapshots;
use super::strain::{self, StrainKind};
use super::tally::ChaosTally;
use crate::harness::site::NetworkSite;
use crate::harness::template::ConfigTemplate;
use crate::harness::verdict::reigns::ReignOrder;
use crate::harness::{ClientWorkload, ClusterVerdict};
use crate::network::TestNetwork;
use anyhow::{Context as _, Result, ensure};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use std::time::{Duration, Instant};

/// How long a cluster may take to recover. A full copy of a busy database takes longest.
pub(super) const RECOVERY: Duration = Duration::from_mins(6);

/// Log lines that the faults cause.
pub(super) const EXPECTED: &[(&str, &str)] = &[
    ("the lease has expired", "a primary that is cut off fences itself"),
    ("this node cannot serve", "a Postgres or a disk that stands still"),
    ("cannot stop PostgreSQL", "processes wait for a frozen disk"),
];

/// What programs log about a disk that has failed, PostgreSQL also in a PANIC.
const DISK_ERRORS: [&str; 3] =
    ["cannot write the keeper's state", "Read-only file system", "Input/output error"];

/// Rewinds that have not begun. No copy follows them.
const UNREACHED_SOURCE: [&str; 3] = [
    "rewind failed, retrying: cannot connect",
    "rewind failed, retrying: no answer",
    "which does not belong to epoch",
];

/// Runs an episode. It ends early after the disturbance in which `until` passes.
pub fn episode(plan: &EpisodePlan, until: Option<Instant>, tally: &mut ChaosTally) -> Result<()> {
    let setup = &plan.setup;
    eprintln!("seed {}: {setup:?}", plan.seed);
    let network = TestNetwork::new()?;
    network.block_on(Box::pin(async {
        let site = setup.start(&network).await?;
        let cluster = site.cluster();
        // Recovery copies the template again, so it must be one that autovacuum does not change.
        let create =
            format!("create database {} template template0 strategy file_copy", strain::DATABASE);
        cluster.primary().await?.sql().await?.run(&create).await?;
        let workload = setup.workload(&site).await?;
        let clients = match setup.busy {
            Some(busy) => Some(busy.start(cluster).await?),
            None => None,
        };
        // No failover may lose the tables.
        cluster.standbys_catch_up().await?;
        setup.configure(cluster).await?;
        let before = cluster.settled().await?;
        let managed = if setup.has_templates { cluster.nodes() } else { &[] };
        let templates = managed.iter().map(|node| Ok(ConfigTemplate::of(node)?.repeat()));
        let templates = templates.collect::<Result<Vec<_>>>()?;
        let audit = CommitAudit::of(setup);
        let mut running = RunningEpisode { plan, site: &site, workload, audit, acts: Vec::new() };
        running.disturb_all(until, tally).await?;
        let is_cut_short = until.is_some_and(|until| Instant::now() >= until);
        for template in templates {
            ensure!(template.finish() > 0 || is_cut_short, "a template was never applied");
        }
        if let Some(clients) = clients {
            clients.finish(cluster).await?;
        }
        let after = cluster.settled().await?;
        tally.lost(running.audit.check_rows(cluster, &running.workload.so_far()).await?);
        let history = running.verdict().of(running.workload).await?;
        tally.passed(&history, after.epoch.0.saturating_sub(before.epoch.0));
        Ok(())
    }))
}

struct RunningEpisode<'a> {
    plan: &'a EpisodePlan,
    site: &'a NetworkSite<'a>,
    workload: ClientWorkload,
    audit: CommitAudit,
    /// All that was done so far.
    acts: Vec<ChaosAct>,
}

impl<'a> RunningEpisode<'a> {
    async fn disturb_all(&mut self, until: Option<Instant>, tally: &mut ChaosTally) -> Result<()> {
        let plan = self.plan;
        let has_snapshots = plan.setup.monitors == MonitorLayout::BesideNodes;
        let mut random = StdRng::seed_from_u64(plan.seed);
        let mut snapshots = HostSnapshots::default();
        if has_snapshots {
            for node in self.site.cluster().nodes() {
                snapshots.take(self.site, node).await?;
            }
        }
        for disturbance in &plan.disturbances {
            self.disturb(disturbance, tally).await.with_context(|| disturbance.to_string())?;
            if has_snapshots {
                let span = draw_span(&mut random, &plan.setup);
                snapshots
                    .take_or_restore((self.site, &self.workload), &mut random, span, tally)
                    .await?;
            }
            if until.is_some_and(|until| Instant::now() >= until) {
                break;
            }
        }
        Ok(())
    }

    /// Causes the faults, heals them, waits until the cluster has recovered, and checks the commits.
    async fn disturb(&mut self, plan: &DisturbancePlan, tally: &mut ChaosTally) -> Result<()> {
        eprintln!("{plan}");
        let node_timeout = self.plan.setup.node_timeout();
        let running = RunningDisturbance::new(self.site, &self.workload, node_timeout).await?;
        let begun = Instant::now();
        let done = running.run(plan).await?;
        let recovered = self.recover().await;
        let history = self.workload.so_far();
        self.audit.excuse(&done, begun, &history);
        // A second writer may be why it has not recovered.
        self.audit.check_writers(&history)?;
        recovered?;
        let outage = history.outage_since(begun);
        eprintln!("  no acknowledgement for {outage:?}, settled after {:?}", begun.elapsed());
        self.audit.check_rows(self.site.cluster(), &history).await?;
        let acts: Vec<_> = done.iter().map(|done| done.act).collect();
        tally.disturbed(&acts, outage);
        self.acts.extend(acts);
        Ok(())
    }

    async fn recover(&self) -> Result<()> {
        self.site.cluster().settled_within(RECOVERY).await?;
        self.site.cluster().monitors_settled().await?;
        self.workload.goes_on().await
    }

    fn verdict(&self) -> ClusterVerdict<'a> {
        let mut verdict = self.site.cluster().checks();
        if self.plan.setup.max_data_loss.is_some() {
            // The audit has checked both.
            verdict = verdict.accepting_loss().in_order(ReignOrder::Overlapping);
        }
        for (text, why) in EXPECTED {
            verdict = verdict.expecting(text, why);
        }
        for text in UNREACHED_SOURCE {
            verdict = verdict.expecting(text, "the next fault has hit the new primary");
        }
        if self.plan.setup.busy.is_some() {
            verdict = verdict.expecting(
                "rewind failed: a checkpoint after the fork",
                "there is no archive, and the load writes more than wal_keep_size",
            );
        }
        let fails_a_disk = |act: &ChaosAct| {
            matches!(
                act,
                ChaosAct::Fault(FaultKind::FailDisk(_)) | ChaosAct::Strain(StrainKind::FailedFlush)
            )
        };
        if self.acts.iter().any(fails_a_disk) {
            for text in DISK_ERRORS {
                verdict = verdict.expecting_damage(text, "a disk has failed");
            }
        }
        if self.acts.contains(&ChaosAct::Fault(FaultKind::FillDisk)) {
            verdict = verdict.expecting_damage("No space left on device", "a disk was full");
            verdict = verdict.expecting("retrying: a rewind needs", "it waits for space");
        }
        verdict.expecting_damage(
            "LLVMJitContext in use count not 0 at exit",
            "a report was being compiled when its postmaster was killed",
        )
    }
}
