//! Carries out the plan of one disturbance, and heals its faults.
//!
//! What must hold: it requires progress only where P8 promises it. A step that the state of its node rules out is skipped.

use super::fault::{FaultKind, FaultOnNode, peers};
use super::moment::{FaultMoment, RecoveryStage, any_status};
use super::plan::{ChaosAct, ChaosStep, DisturbancePlan, FaultEnd, FaultVictim};
use super::strain::{StrainKind, StrainOnNode};
use crate::harness::monitor::ClusterMonitor;
use crate::harness::site::NetworkSite;
use crate::harness::wait::{DEADLINE, eventually};
use crate::harness::{ClientWorkload, ClusterNode};
use anyhow::{Context as _, Result};
use shared::ids::Epoch;
use shared::state::NodeState;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// For how long a stage is awaited beyond the node timeout.
const STAGE_LIMIT: Duration = Duration::from_secs(8);
/// The same beside a slow replay.
const SLOW_STAGE_LIMIT: Duration = Duration::from_secs(20);
/// No step begins later, since a frozen disk thaws after two minutes.
const STEPS_LIMIT: Duration = Duration::from_secs(70);
/// The first commits of a primary: those of this time.
const FIRST_COMMITS: Duration = Duration::from_millis(300);

/// A step that was carried out.
#[derive(Clone, Copy, Debug)]
pub(super) struct DoneAct<'a> {
    pub act: ChaosAct,
    pub node: &'a ClusterNode,
}

struct ActiveFault<'a> {
    kind: FaultKind,
    /// The name of its node or its monitor.
    target: &'a str,
    fault: FaultOnNode<'a>,
}

pub(super) struct RunningDisturbance<'a> {
    site: &'a NetworkSite<'a>,
    workload: &'a ClientWorkload,
    node_timeout: Duration,
    begun: Instant,
    leader: &'a ClusterMonitor,
    follower: &'a ClusterMonitor,
    first_primary: &'a ClusterNode,
    /// By the newest status, like `epoch`.
    primary: &'a ClusterNode,
    epoch: Epoch,
    /// The epoch of the last primary that had a fault.
    lost_epoch: Epoch,
    /// Whether a stage has not come, and no fault has ended since.
    is_stuck: bool,
    faults: Vec<ActiveFault<'a>>,
    strains: Vec<StrainOnNode<'a>>,
    done: Vec<DoneAct<'a>>,
}

impl<'a> RunningDisturbance<'a> {
    pub(super) async fn new(
        site: &'a NetworkSite<'a>,
        workload: &'a ClientWorkload,
        node_timeout: Duration,
    ) -> Result<Self> {
        let cluster = site.cluster();
        let status = cluster.settled().await?;
        let primary = cluster.node(status.primary.context("no primary")?.as_str())?;
        let leader = cluster.leader().await?;
        Ok(Self {
            site,
            workload,
            node_timeout,
            begun: Instant::now(),
            leader,
            follower: cluster.follower().await.unwrap_or(leader),
            first_primary: primary,
            primary,
            epoch: status.epoch,
            lost_epoch: status.epoch,
            is_stuck: false,
            faults: Vec::new(),
            strains: Vec::new(),
            done: Vec::new(),
        })
    }

    /// Returns when all faults have ended.
    pub(super) async fn run(mut self, plan: &DisturbancePlan) -> Result<Vec<DoneAct<'a>>> {
        for step in &plan.steps {
            match step.moment {
                FaultMoment::After(span) => sleep(span).await,
                FaultMoment::At(stage) => self.await_stage(stage).await,
            }
            if self.begun.elapsed() > STEPS_LIMIT {
                break;
            }
            self.carry_out(step).await?;
        }
        match plan.end {
            FaultEnd::After(span) => sleep(span).await,
            FaultEnd::AfterCommit => {
                // All timers have passed by then.
                let span = self.node_timeout * 10 / 3;
                self.workload.goes_on_for(span).await.context("while the fault lasts")?;
            }
            FaultEnd::AfterElection => {
                self.await_stage(RecoveryStage::Commits).await;
                // A second writer needs time to show.
                sleep(self.node_timeout / 2).await;
            }
        }
        self.heal_all().await?;
        Ok(self.done)
    }

    async fn await_stage(&mut self, stage: RecoveryStage) {
        let is_slow =
            self.done.iter().any(|done| done.act == ChaosAct::Strain(StrainKind::SlowReplay));
        let patience = if is_slow { SLOW_STAGE_LIMIT } else { STAGE_LIMIT };
        let limit = self.node_timeout + if self.is_stuck { Duration::ZERO } else { patience };
        let came = stage.comes(self.site.cluster(), self.lost_epoch, limit).await;
        self.is_stuck = came.is_err();
        self.say(&came.map_or_else(|error| error.to_string(), |()| format!("{stage:?}")));
        if stage == RecoveryStage::Commits && !self.is_stuck {
            drop(timeout(self.node_timeout, self.workload.goes_on_for(FIRST_COMMITS)).await);
        }
    }

    async fn carry_out(&mut self, step: &ChaosStep) -> Result<()> {
        let node = self.find(step.victim).await?;
        let monitor =
            if step.victim == FaultVictim::Standby(0) { self.follower } else { self.leader };
        let is_of_monitor = matches!(step.act, ChaosAct::Fault(kind) if kind.is_of_a_monitor());
        let target = if is_of_monitor { monitor.name() } else { node.name() };
        self.say(&format!("{:?}, {target}, epoch {}", step.act, self.epoch));
        match step.act {
            ChaosAct::Fault(kind) => {
                if !self.allows(kind, target) {
                    self.say("skipped");
                    return Ok(());
                }
                let fault = FaultOnNode::between(kind, node, monitor);
                self.cause(ActiveFault { kind, target, fault }).await?;
            }
            ChaosAct::Strain(kind) => {
                self.strains.push(StrainOnNode::begin(kind, node, self.primary, self.site).await?);
            }
            ChaosAct::Detach if self.is_broken(node.name()) => return Ok(()),
            ChaosAct::Detach => {
                let status = node.run_keeper_tool("detach", &[]).await?;
                self.say(&format!("detach: {status}"));
            }
            ChaosAct::Heal => {
                for active in self.faults.extract_if(.., |active| active.target == node.name()) {
                    active.fault.heal(self.site)?;
                    self.is_stuck = false;
                }
                return Ok(());
            }
        }
        self.done.push(DoneAct { act: step.act, node });
        Ok(())
    }

    async fn cause(&mut self, active: ActiveFault<'a>) -> Result<()> {
        if active.target == self.primary.name() {
            self.lost_epoch = self.epoch;
        }
        if active.kind == FaultKind::Switchover {
            // The request may wait for a monitor.
            timeout(STAGE_LIMIT, active.fault.happen(self.site)).await.unwrap_or(Ok(()))?;
            return Ok(());
        }
        match active.fault.happen(self.site).await {
            Err(error) if active.kind.needs_postgres() => self.say(&format!("missed: {error}")),
            happened => happened?,
        }
        self.faults.push(active);
        Ok(())
    }

    async fn find(&mut self, victim: FaultVictim) -> Result<&'a ClusterNode> {
        let cluster = self.site.cluster();
        if let Some(status) = any_status(cluster).await {
            let elected =
                status.nodes.iter().find(|node| node.goal_state == NodeState::PreparePromotion);
            if let Some(name) = elected.map(|node| &node.name).or(status.primary.as_ref()) {
                self.primary = cluster.node(name.as_str())?;
                self.epoch = status.epoch;
            }
        }
        let node = match victim {
            FaultVictim::Primary => Some(self.primary),
            FaultVictim::FirstPrimary => Some(self.first_primary),
            FaultVictim::Standby(number) => {
                peers(self.site, self.first_primary).get(number).copied()
            }
            FaultVictim::Same => self.done.last().map(|done| done.node),
        };
        node.with_context(|| format!("there is no {victim:?}"))
    }

    fn allows(&self, kind: FaultKind, target: &str) -> bool {
        // A clean stop would wait for the end of a strain.
        if kind == FaultKind::StopKeeper && !self.strains.is_empty() {
            return false;
        }
        kind.goes_with_any() || !self.is_broken(target)
    }

    /// Whether its processes or disks have a fault.
    fn is_broken(&self, target: &str) -> bool {
        self.faults.iter().any(|active| active.target == target && !active.kind.goes_with_any())
    }

    async fn heal_all(&mut self) -> Result<()> {
        self.say("all faults end");
        self.strains.drain(..).try_for_each(|strain| strain.end(self.site))?;
        self.faults.drain(..).try_for_each(|active| active.fault.heal(self.site))?;
        let urls: Vec<_> = self.site.cluster().monitors().map(ClusterMonitor::url).collect();
        // A `detach` that has failed by its time limit may have taken effect.
        for done in self.done.iter().filter(|done| done.act == ChaosAct::Detach) {
            eventually("attach", DEADLINE, async || {
                let status =
                    done.node.run_keeper_tool("attach", &["--monitor", &urls.join(",")]).await?;
                Ok(if status.success() { Ok(()) } else { Err(status.to_string()) })
            })
            .await?;
        }
        Ok(())
    }

    /// With the time of the logs.
    fn say(&self, text: &str) {
        let time = chrono::Utc::now().format("%T%.3f");
        eprintln!("  {time} {:>5.1} s  {text}", self.begun.elapsed().as_secs_f64());
    }
}
