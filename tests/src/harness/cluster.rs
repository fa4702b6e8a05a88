//! A monitor and its nodes.

mod builder;

pub use builder::ClusterBuilder;
pub(crate) use builder::NODE_TIMEOUT;

use super::binaries;
use super::clock::WallClock;
use super::marks;
use super::monitor::ClusterMonitor;
use super::node::{ClusterNode, NodeOptions};
use super::place::ProcessPlace;
use super::process::command;
use super::sandbox::Sandbox;
use super::verdict::logs;
use super::verdict::states;
use super::wait::{DEADLINE, WaitLook, eventually};
use super::workload::ClientWorkload;
use anyhow::{Context as _, Result, ensure};
use shared::Timestamp;
use shared::api::{GroupStatus, NodeStatus};
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// How many lines of each log are shown when a test fails.
const SHOWN_LINES: usize = 30;

/// A monitor and its nodes. Dropping it ends all its processes. Its directory is kept if the test has not passed, or
/// if `KEEP_TEST_DIRS` is set.
#[derive(Debug)]
pub struct TestCluster {
    sandbox: Sandbox,
    monitor: ClusterMonitor,
    further: Vec<ClusterMonitor>,
    nodes: Vec<ClusterNode>,
    passed: AtomicBool,
}

impl TestCluster {
    /// A configuration with generous timers, so that a busy machine causes no failover.
    pub fn builder() -> ClusterBuilder {
        ClusterBuilder::default().generous()
    }

    /// A configuration with the timers that users have: for measurements, and for tests that wait for a timer to pass.
    pub fn timed() -> ClusterBuilder {
        ClusterBuilder::default()
    }

    /// Starts a cluster with this number of nodes, and waits until it has settled.
    pub async fn start(nodes: usize) -> Result<Self> {
        Self::builder().nodes(nodes).start().await
    }

    /// The monitor; of several, the first that is usable.
    pub fn monitor(&self) -> &ClusterMonitor {
        self.monitors().find(|monitor| monitor.is_usable()).unwrap_or(&self.monitor)
    }

    /// All monitors.
    pub fn monitors(&self) -> impl Iterator<Item = &ClusterMonitor> {
        std::iter::once(&self.monitor).chain(&self.further)
    }

    /// Adds a monitor without starting it.
    pub fn add_monitor(&mut self, place: ProcessPlace) -> Result<()> {
        let (number, access) = (self.further.len() + 2, self.monitor.access().clone());
        self.further.push(ClusterMonitor::numbered(&self.sandbox, number, place, access)?);
        Ok(())
    }

    /// The cluster's directory.
    pub fn sandbox(&self) -> &Sandbox {
        &self.sandbox
    }

    /// All nodes.
    pub fn nodes(&self) -> &[ClusterNode] {
        &self.nodes
    }

    /// The node of this name.
    pub fn node(&self, name: &str) -> Result<&ClusterNode> {
        let found = self.nodes.iter().find(|node| node.name() == name);
        found.with_context(|| format!("there is no {name}"))
    }

    /// Starts the keepers of some nodes at once.
    pub fn start_keepers(&self, names: &[&str]) -> Result<()> {
        names.iter().try_for_each(|name| self.node(name)?.start_keeper())
    }

    /// Adds a node without starting it.
    pub fn add_node(&mut self, options: NodeOptions) -> Result<&ClusterNode> {
        let name = format!("node{}", self.nodes.len() + 1);
        self.nodes.push(ClusterNode::new(&self.sandbox, &name, &self.monitor, options)?);
        self.node(&name)
    }

    /// The primary; an error if there is none.
    pub async fn primary(&self) -> Result<&ClusterNode> {
        let status = self.monitor().status().await?;
        let name = status.primary.context("the group has no primary")?;
        self.node(name.as_str())
    }

    /// The running nodes except the primary.
    pub async fn standbys(&self) -> Result<Vec<&ClusterNode>> {
        let primary = self.primary().await?.name();
        Ok(self.nodes.iter().filter(|node| node.is_up() && node.name() != primary).collect())
    }

    /// Starts to write to all nodes.
    pub async fn workload(&self) -> Result<ClientWorkload> {
        let nodes: Vec<_> = self.nodes.iter().map(ClusterNode::address).collect();
        ClientWorkload::start(self.primary().await?.address(), &nodes).await
    }

    /// Waits until all running nodes have settled: there is one primary that waits for all the standbys that it
    /// should, all others stream, and no operation is running. Each of them has reported since the newest fault.
    pub async fn settled(&self) -> Result<GroupStatus> {
        self.settled_within(DEADLINE).await
    }

    /// The same with a different time limit.
    pub async fn settled_within(&self, limit: Duration) -> Result<GroupStatus> {
        let mark = self.newest_mark()?;
        let look = |status: &GroupStatus| {
            let mut unsettled = states::unsettled(status, &self.names_up());
            unsettled.extend(states::silent_since(mark, status, &self.names_up()));
            if unsettled.is_empty() { Ok(()) } else { Err(unsettled.join("; ")) }
        };
        self.wait_within("a settled group", limit, look).await
    }

    /// The time of the newest fault, by the slowest clock of a monitor.
    fn newest_mark(&self) -> Result<Option<Timestamp>> {
        let clocks = self.monitors().filter_map(|monitor| monitor.clock().ok());
        let offsets = clocks.map(WallClock::offset).collect::<Result<Vec<_>>>()?;
        let offset = shared::Span::seconds(offsets.into_iter().min().unwrap_or(0));
        Ok(marks::newest().map(|mark| mark + offset))
    }

    /// Runs one of several scenarios on this cluster, which is settled and accepts writes afterwards.
    pub async fn phase(
        &self,
        name: &str,
        workload: &ClientWorkload,
        scenario: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let whole = async {
            Box::pin(scenario).await?;
            self.settled().await?;
            workload.goes_on().await
        };
        whole.await.with_context(|| format!("in the phase '{name}'"))
    }

    /// Waits until the status satisfies a condition.
    pub async fn wait_until(
        &self,
        what: &str,
        holds: impl Fn(&GroupStatus) -> bool,
    ) -> Result<GroupStatus> {
        let look = |status: &GroupStatus| if holds(status) { Ok(()) } else { Err(String::new()) };
        self.wait_within(what, DEADLINE, look).await
    }

    /// Waits until a node satisfies a condition.
    pub async fn wait_for_node(
        &self,
        name: &str,
        what: &str,
        holds: impl Fn(&NodeStatus) -> bool,
    ) -> Result<GroupStatus> {
        let what = format!("{name}: {what}");
        self.wait_until(&what, |status| node_of(status, name).is_some_and(&holds)).await
    }

    /// Checks that a condition holds for a while.
    pub async fn stays(
        &self,
        what: &str,
        span: Duration,
        holds: impl Fn(&GroupStatus) -> bool,
    ) -> Result<()> {
        let until = Instant::now() + span;
        let watch = eventually(what, span + DEADLINE, async || {
            let status = self.monitor().status().await?;
            ensure!(holds(&status), "not {what} any more: {}", summary(&status));
            Ok(if Instant::now() >= until { Ok(()) } else { Err(String::new()) })
        });
        watch.await
    }

    /// Waits until the status satisfies a condition, with a different time limit and description.
    pub async fn wait_within(
        &self,
        what: &str,
        limit: Duration,
        look: impl Fn(&GroupStatus) -> WaitLook<()>,
    ) -> Result<GroupStatus> {
        let wait = eventually(what, limit, async || {
            self.all_processes_run()?;
            let status = match self.monitor().status().await {
                Ok(status) => status,
                Err(error) => return Ok(Err(format!("no status: {error:#}"))),
            };
            match look(&status) {
                Ok(()) => Ok(Ok(status)),
                Err(seen) => Ok(Err(format!("{seen}\n{}", summary(&status)))),
            }
        });
        wait.await
    }

    /// Ends a test that has no verdict. Even then, no log may have a PANIC or a sign of corruption.
    pub fn pass(&self) -> Result<()> {
        for path in self.sandbox.logs() {
            let damage = logs::damage(&path)?;
            ensure!(damage.is_empty(), "{}: {}", path.display(), damage.join("\n"));
        }
        self.note_passed();
        Ok(())
    }

    /// The directory can be removed.
    pub(super) fn note_passed(&self) {
        self.passed.store(true, Ordering::Relaxed);
    }

    /// The names of the running nodes.
    pub fn names_up(&self) -> Vec<String> {
        let up = self.nodes.iter().filter(|node| node.is_up());
        up.map(|node| node.name().to_owned()).collect()
    }

    /// Fails if a program has ended unexpectedly.
    pub fn all_processes_run(&self) -> Result<()> {
        for monitor in self.monitors() {
            let ended = monitor.unexpected_end()?;
            ensure!(ended.is_none(), "monitor {} has ended: {ended:?}", monitor.name());
        }
        for node in &self.nodes {
            let ended = node.unexpected_end()?;
            ensure!(ended.is_none(), "the keeper of {} has ended: {ended:?}", node.name());
        }
        Ok(())
    }

    /// The information for a failed test.
    fn report(&self) -> String {
        let mut text = format!("left for a look: {}\n", self.sandbox.root().display());
        for arguments in [&["status"][..], &["events", "--count", "60"], &["explain"]] {
            let output = binaries::ours("pgtandem").and_then(|program| {
                let mut timeout = command("timeout".as_ref());
                timeout.arg("5").arg(program).args(["--monitor", &self.monitor().url()]);
                self.monitor().access().of_operator(&mut timeout);
                Ok(timeout.args(arguments).output()?)
            });
            let _ = match output {
                Ok(output) => {
                    let (out, err) = (output.stdout, output.stderr);
                    let lossy = String::from_utf8_lossy;
                    writeln!(text, "--- {}\n{}{}", arguments.join(" "), lossy(&out), lossy(&err))
                }
                Err(error) => writeln!(text, "--- {}: {error:#}", arguments.join(" ")),
            };
        }
        for path in self.sandbox.logs() {
            let tail = logs::tail(&path, SHOWN_LINES);
            let _ = writeln!(text, "--- {}\n{tail}", path.display());
        }
        text
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        let passed = self.passed.load(Ordering::Relaxed);
        if !passed {
            eprintln!("{}", self.report());
        }
        let of_monitors: Vec<_> = self.monitors().filter_map(ClusterMonitor::take_volume).collect();
        let volumes = self.nodes.iter().filter_map(|node| node.volume().ok());
        let volumes = volumes.chain(of_monitors.iter().map(Arc::as_ref));
        for volume in volumes.filter(|volume| volume.is_frozen()) {
            // Processes that wait for a frozen volume cannot be killed. The volume may have thawed already.
            drop(volume.thaw());
        }
        self.sandbox.end_processes();
        // This also removes their volumes, which are mounted in the directory.
        self.nodes.clear();
        drop(of_monitors);
        if passed && std::env::var_os("KEEP_TEST_DIRS").is_none() {
            self.sandbox.remove();
        }
    }
}

/// The node of this name in a status.
pub fn node_of<'a>(status: &'a GroupStatus, name: &str) -> Option<&'a NodeStatus> {
    status.nodes.iter().find(|node| node.name.as_str() == name)
}

/// A status in a few lines.
pub fn summary(status: &GroupStatus) -> String {
    let mut text = format!(
        "revision {} epoch {} phase {} primary {:?} writable {} sync {:?} operation {:?}",
        status.revision,
        status.epoch,
        status.phase,
        status.primary.as_ref().map(ToString::to_string),
        status.writable,
        status.sync,
        status.operation,
    );
    for node in &status.nodes {
        let _ = write!(
            text,
            "\n  {}: {} -> {}, {}, running {}, timeline {:?}, lsn {:?}, step {:?}, {:?}",
            node.name,
            node.reported_state,
            node.goal_state,
            node.health,
            node.pg_running,
            node.timeline.map(|timeline| timeline.0),
            node.lsn.map(|lsn| lsn.to_string()),
            node.step.as_ref().map(|step| &step.name),
            node.warnings,
        );
    }
    text
}
