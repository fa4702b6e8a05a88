//! From the loss of the leader until all scripted keepers have an answer of the next one.

use crate::{BenchOptions, say};
use anyhow::{Context as _, Result, ensure};
use shared::settings::GroupSettings;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tests::fleet::KeeperFleet;
use tests::harness::TestCluster;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, stdin};
use tokio::process::Command;

/// The keepers of one process, each with three connections.
const IN_ONE_PROCESS: usize = 5001;
/// The time for the work that follows the joins.
const CALM: Duration = Duration::from_secs(5);

#[tokio::main]
pub async fn run(options: &BenchOptions) -> Result<()> {
    let cluster = TestCluster::timed().plain().three_monitors().untraced().start().await?;
    let mut fleets = Vec::new();
    for first in (0..options.keepers).step_by(IN_ONE_PROCESS) {
        let mut command = Command::new(std::env::current_exe()?);
        command.args([
            "--fleet",
            &cluster.monitor().url(),
            "--node-timeout",
            &options.node_timeout.to_string(),
        ]);
        command.args(["--keepers", &(options.keepers - first).min(IN_ONE_PROCESS).to_string()]);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("no output")?).lines();
        lines.next_line().await?.context("the keepers have not joined")?;
        fleets.push((child, lines));
    }
    tokio::time::sleep(CALM).await;
    for (child, lines) in &mut fleets {
        child.stdin.as_mut().context("no input")?.write_all(b"\n").await?;
        lines.next_line().await?;
    }
    let term = cluster.monitors_settled().await?.term;
    cluster.leader().await?.kill()?;
    let (killed, killed_at) =
        (Instant::now(), shared::Timestamp::from(std::time::SystemTime::now()));
    for (_, lines) in &mut fleets {
        lines.next_line().await?.context("the keepers have no answers")?;
    }
    let (answered, leader) = (killed.elapsed(), cluster.leader().await?);
    let log = leader.log()?;
    let lines = log.lines().filter(|line| line.contains("this monitor, "));
    let mut times =
        lines.filter_map(|line| line.split(' ').next()?.parse::<shared::Timestamp>().ok());
    let elected =
        times.find_map(|at| (at - killed_at).to_std().ok()).context("no election in the log")?;
    let elections = leader.list().await?.term - term;
    say(&format!(
        "{} keepers: {elected:.2?} from the kill of the leader to the election, then {:.2?} to the last answer; elections: {elections}",
        options.keepers,
        answered.saturating_sub(elected)
    ))?;
    let epochs = leader.metrics().await?;
    ensure!(
        epochs.sum("group_epoch", "") == epochs.sum("group_phase", "serving"),
        "there was a failover"
    );
    cluster.pass()
}

/// Prints a line after the joins, one in answer to a line, and one when all keepers have a newer ticket than then.
#[tokio::main(flavor = "current_thread")]
pub async fn fleet(url: &str, options: &BenchOptions) -> Result<()> {
    let (mut fleet, mut input) = (KeeperFleet::new(url, None)?, BufReader::new(stdin()).lines());
    let settings =
        GroupSettings { node_timeout_ms: options.node_timeout * 1000, ..GroupSettings::default() };
    fleet.grow(options.keepers, &settings).await?;
    say("joined")?;
    input.next_line().await?;
    let before = fleet.tickets();
    say("waiting")?;
    fleet.all_answered(before).await?;
    say("answered")?;
    Ok(input.next_line().await.map(drop)?)
}
