//! Generates `docs/start/tutorial.md` from the output of a real cluster. `normal::NormalText` replaces what differs
//! between runs (times, positions, ports, numbers of operations) by fixed values.
//!
//! The page shows the commands for four hosts; the cluster itself runs on loopback.

pub mod normal;

use crate::harness::process::command;
use crate::harness::{TestCluster, binaries};
use anyhow::{Context as _, Result, ensure};
use normal::{KeptDetail, NormalText};
use shared::api::{GroupStatus, NodeStatus};
use tokio::process::Command;

/// The path of the page.
pub const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/start/tutorial.md");

const BEGINNING: &str = "\
# Tutorial

Create a cluster, change its primary, and remove a node. The monitor is `10.0.0.10`, the data hosts are `10.0.0.11` to
`10.0.0.13`. The output is that of a real cluster (`make docs-tutorial`), with fixed times and WAL positions. `N` stands
for the number of an operation, an event or a generation.

This page configures each program [by hand](../reference/by-hand.md), to show the parts. For a cluster that you keep, let
[`cluster.toml`](../../README.md#a-real-cluster) write these files. All `pgtandem` commands are the same there.
";

/// The text so far.
struct FirstHour<'a> {
    cluster: &'a TestCluster,
    text: String,
}

const MONITOR: &str = "https://10.0.0.10:7432";

impl FirstHour<'_> {
    fn chapter(&mut self, title: &str, prose: &str) {
        self.text += &format!("\n## {title}\n\n{prose}\n\n");
    }

    fn prose(&mut self, prose: &str) {
        self.text += &format!("\n{prose}\n\n");
    }

    /// Adds a command that is shown, but done in another way.
    fn typed(&mut self, line: &str) {
        self.text += &format!("    $ {line}\n");
    }

    /// Runs an operator's command, and adds its output once all reports are up to date.
    async fn ask(&mut self, line: &str, detail: KeptDetail) -> Result<()> {
        self.cluster.wait_until("reports of what there is now", is_reported).await?;
        let shown = self.answer(line).await?;
        self.typed(&format!("pgtandem {line}"));
        self.tell(&shown, detail);
        Ok(())
    }

    fn tell(&mut self, shown: &str, detail: KeptDetail) {
        for line in NormalText::of(self.cluster, detail).text(shown).lines() {
            self.text += format!("    {line}").trim_end();
            self.text.push('\n');
        }
    }

    async fn answer(&self, line: &str) -> Result<String> {
        let mut command = command(&binaries::ours("pgtandem")?);
        self.cluster.monitor().access().of_operator(&mut command);
        let mut command = Command::from(command);
        command.env("PGTANDEM_MONITOR", self.cluster.monitor().url()).env("PGTANDEM_USER", "dba");
        command.args(line.split(' ')).kill_on_drop(true);
        let output = command.output().await?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "pgtandem {line}: {}: {errors}", output.status);
        Ok(String::from_utf8(output.stdout)?)
    }
}

/// Whether a streaming node reports the primary's timeline, the primary reports its expected role and no step.
fn is_reported(status: &GroupStatus) -> bool {
    let primary = status.nodes.iter().find(|node| Some(&node.name) == status.primary.as_ref());
    let mut standbys = status
        .nodes
        .iter()
        .filter(|node| node.pg_running && Some(&node.name) != status.primary.as_ref());
    let is_at_rest = primary.is_none_or(|primary| primary.step.is_none());
    is_at_rest
        && standbys.all(|node| {
            let role = if status.sync.members.contains(&node.name) { "quorum" } else { "async" };
            let timeline = primary.and_then(|primary| primary.timeline);
            node.sync_state.as_deref() == Some(role) && node.timeline == timeline
        })
}

/// Runs all commands and returns the page.
pub async fn play() -> Result<String> {
    let cluster =
        TestCluster::timed().nodes(3).starting(&[]).start().await.context("no cluster for it")?;
    let mut play = FirstHour { cluster: &cluster, text: BEGINNING.to_owned() };
    create(&mut play).await?;
    look(&mut play).await?;
    hand_over(&mut play).await?;
    kill(&mut play).await?;
    maintain(&mut play).await?;
    drop_node(&mut play).await?;
    let text = play.text;
    cluster.checks().without_workload().await?;
    Ok(text)
}

async fn create(play: &mut FirstHour<'_>) -> Result<()> {
    play.chapter("Install", "On each host, with PostgreSQL installed:");
    play.typed("make install");
    play.ask("--version", KeptDetail::All).await?;
    play.chapter("Create a cluster", "On the monitor's host:");
    play.typed(&format!("echo 'advertise = \"{MONITOR}\"' >> /etc/pgtandem/monitor.toml"));
    play.typed("systemctl enable --now pgtandem-monitor");
    play.typed("pgtandem token create");
    play.tell("pgt1.Jm0...kZ4.c3fd21.9sX...wQ", KeptDetail::All);
    play.prose("The token lets keepers join, and they recognize the monitor by it. On the first data host:");
    keeper(play, "node1");
    play.cluster.node("node1")?.start_keeper()?;
    play.cluster.settled().await?;
    play.prose("On the monitor's host, or after `pgtandem login` on yours:");
    play.ask("status", KeptDetail::Volatile).await?;
    play.prose("The same on the other two. They are copied from the first, and from then on commits wait for them.");
    keeper(play, "node2");
    keeper(play, "node3");
    for name in ["node2", "node3"] {
        play.cluster.node(name)?.start_keeper()?;
        play.cluster.settled().await?;
    }
    play.text.push('\n');
    play.ask("status", KeptDetail::Volatile).await
}

fn keeper(play: &mut FirstHour<'_>, name: &str) {
    let number = name.trim_start_matches("node");
    play.typed("cat >> /etc/pgtandem/keeper.toml");
    let host = format!("10.0.0.1{number}");
    let token = "pgt1.Jm0...kZ4.c3fd21.9sX...wQ";
    for (key, value) in
        [("monitor", MONITOR), ("name", name), ("host", &host), ("join-token", token)]
    {
        play.tell(&format!("{key} = \"{value}\""), KeptDetail::All);
    }
    play.typed("systemctl enable --now pgtandem-keeper");
}

async fn look(play: &mut FirstHour<'_>) -> Result<()> {
    play.chapter(
        "Connect and configure",
        "What your applications connect to, and what each commit waits for:",
    );
    play.ask("uri --dbname app", KeptDetail::All).await?;
    play.ask("sync", KeptDetail::Volatile).await?;
    play.prose("All settings, with the values in force. `node-timeout` is the one to set, the others follow:");
    play.ask("settings", KeptDetail::All).await?;
    play.prose(
        "`node3` stands in another building. It becomes the primary only when no other node can:",
    );
    play.ask("set node node3 candidate-priority 10", KeptDetail::Volatile).await
}

async fn hand_over(play: &mut FirstHour<'_>) -> Result<()> {
    play.chapter("Switchover", "Planned, without loss; writes wait for a moment:");
    play.cluster.settled().await?;
    play.ask("switchover --to node2", KeptDetail::Volatile).await?;
    play.cluster.settled().await?;
    play.ask("status", KeptDetail::Volatile).await
}

async fn kill(play: &mut FirstHour<'_>) -> Result<()> {
    play.chapter(
        "Failover",
        "The primary dies, on `node2`, and its keeper with it; they stay down for a while:",
    );
    play.typed("systemctl mask --runtime pgtandem-keeper");
    play.typed("pkill -KILL 'pgtandem-keeper|postgres'");
    let dead = play.cluster.node("node2")?;
    dead.kill_both()?;
    play.cluster.settled().await?;
    let gone = |node: &NodeStatus| node.warnings.concat().contains("refuses connections");
    play.cluster.wait_for_node("node2", "seen to be dead", gone).await?;
    play.prose("No action is needed:");
    play.ask("status", KeptDetail::Volatile).await?;
    play.prose("Each decision has an event, with its rule and its reason:");
    let events = play.answer("events --count 500").await?;
    let rules = [" primary-dead ", " elected ", " promoted "];
    let decisions = events.lines().filter(|line| rules.iter().any(|rule| line.contains(rule)));
    let decisions: Vec<_> = decisions.collect();
    let last =
        decisions.iter().rposition(|line| line.contains(" primary-dead ")).unwrap_or_default();
    play.typed("pgtandem events | grep -E ' (primary-dead|elected|promoted) '");
    for line in decisions.iter().skip(last) {
        // Which sign of the failure comes first depends on milliseconds.
        let (line, rest) = line.split_once(" an election: ").unwrap_or((line, ""));
        let cut = if rest.is_empty() { "" } else { " an election: ..." };
        play.tell(&format!("{line}{cut}"), KeptDetail::Volatile);
    }
    play.prose("The dead node still shows the state that it last reported:");
    play.ask("explain node2", KeptDetail::Volatile).await?;
    play.prose("When it runs again it follows the new primary:");
    play.typed("systemctl unmask --runtime pgtandem-keeper && systemctl start pgtandem-keeper");
    dead.start_keeper()?;
    play.cluster.settled().await?;
    play.ask("status", KeptDetail::Volatile).await
}

async fn maintain(play: &mut FirstHour<'_>) -> Result<()> {
    play.chapter("Maintenance", "`node3` gets more memory. It leaves the sync set first:");
    play.ask("maintenance on node3", KeptDetail::Volatile).await?;
    play.ask("sync", KeptDetail::Volatile).await?;
    play.ask("maintenance off node3", KeptDetail::Volatile).await?;
    play.cluster.settled().await?;
    play.ask("sync", KeptDetail::Volatile).await
}

async fn drop_node(play: &mut FirstHour<'_>) -> Result<()> {
    play.chapter(
        "Drop a node",
        "`node3` is needed elsewhere. Its PostgreSQL stops permanently; the data stay:",
    );
    play.ask("drop node node3", KeptDetail::Volatile).await?;
    let status = play.cluster.node("node3")?.keeper_ends().await?;
    ensure!(status.success(), "the keeper of the dropped node: {status}");
    play.cluster.settled().await?;
    play.ask("status", KeptDetail::Volatile).await
}
