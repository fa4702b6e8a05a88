//! The monitor loses its data, or returns as an old copy. It rebuilds its record from the keepers' saved states, and
//! no PostgreSQL is restarted.

use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupStatus, JoinRequest};
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, TestCluster};

/// Longer than the node timeout.
const A_WHILE: Duration = Duration::from_secs(5);
/// The time limit for every command.
const LIMIT: Duration = Duration::from_secs(30);

async fn run(command: Command) -> Result<Output> {
    let mut command = tokio::process::Command::from(command);
    let output = tokio::time::timeout(LIMIT, command.kill_on_drop(true).output()).await;
    Ok(output.with_context(|| format!("it goes on: {command:?}"))??)
}

/// Runs a command that must exit with this code; returns its output.
async fn ends(command: Command, code: i32) -> Result<String> {
    let output = run(command).await?;
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.code() == Some(code), "{:?} instead of {code}: {printed}", output.status);
    Ok(printed)
}

async fn attach(node: &ClusterNode, monitor: &str) -> Result<()> {
    let mut command = node.keeper_tool("attach")?;
    command.args(["--monitor", monitor]);
    ends(command, 0).await?;
    Ok(())
}

fn postmasters(cluster: &TestCluster) -> Result<Vec<i32>> {
    cluster.nodes().iter().filter(|node| node.is_up()).map(ClusterNode::postmaster).collect()
}

/// The primary fails, another node takes over, and the old one returns.
async fn fails_over(cluster: &TestCluster) -> Result<()> {
    let old = cluster.primary().await?;
    old.kill_both()?;
    let status = cluster.settled().await?;
    ensure!(status.primary.is_some_and(|name| name.as_str() != old.name()));
    old.start_keeper()?;
    cluster.settled().await?;
    Ok(())
}

async fn has_event(cluster: &TestCluster, rule: &str) -> Result<()> {
    let events = cluster.monitor().events(0).await?;
    ensure!(events.iter().any(|event| event.rule == rule), "no {rule} among {events:?}");
    Ok(())
}

async fn cluster(nodes: usize) -> Result<TestCluster> {
    TestCluster::timed().plain().nodes(nodes).untraced().start().await
}

/// The operators' settings are restored too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_the_same_address_keepers_come_by_themselves() -> Result<()> {
    let cluster = cluster(3).await?;
    for arguments in [
        &["set", "node", "node3", "candidate-priority", "7"][..],
        &["set", "formation", "stall-timeout", "5s"],
        &["config", "set", "work_mem=8MB"],
    ] {
        let answer = cluster.pgtandem(arguments).await?;
        ensure!(answer.code == 0, "{answer:?}");
    }
    let before = cluster.settled().await?;
    let workload = cluster.workload().await?;
    let pids = postmasters(&cluster)?;
    let begin = Instant::now();
    cluster.monitor().lose()?;
    cluster.monitor().start_adopting()?;
    let after = cluster.settled().await?;
    workload.goes_on().await?;
    workload.so_far().none_failed_between(begin, Instant::now())?;
    ensure!(postmasters(&cluster)? == pids, "a Postgres was restarted");
    ensure!((after.epoch, &after.primary) == (before.epoch, &before.primary), "{after:?}");
    has_event(&cluster, "adopted").await?;
    let priority = after.nodes.iter().find(|node| node.name.as_str() == "node3");
    ensure!(priority.is_some_and(|node| node.candidate_priority == 7), "{after:?}");
    for (arguments, value) in
        [(&["get", "formation", "stall-timeout"][..], "5s"), (&["config", "show"][..], "8MB")]
    {
        let answer = cluster.pgtandem(arguments).await?;
        ensure!(answer.stdout.contains(value) || answer.stdout.contains("5000"), "{answer:?}");
    }
    fails_over(&cluster).await?;
    workload.goes_on().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_another_address_keepers_are_attached() -> Result<()> {
    let cluster = cluster(3).await?;
    let before = cluster.settled().await?;
    let workload = cluster.workload().await?;
    let pids = postmasters(&cluster)?;
    let begin = Instant::now();
    cluster.monitor().lose()?;
    cluster.monitor().moves()?;
    cluster.monitor().start_adopting()?;
    cluster.monitor().ready().await?;
    for node in cluster.nodes() {
        attach(node, &cluster.monitor().url()).await?;
        // A repetition changes nothing.
        attach(node, &cluster.monitor().url()).await?;
    }
    let after = cluster.settled().await?;
    workload.goes_on().await?;
    workload.so_far().none_failed_between(begin, Instant::now())?;
    ensure!(postmasters(&cluster)? == pids, "a Postgres was restarted");
    ensure!((after.epoch, &after.primary) == (before.epoch, &before.primary), "{after:?}");
    // The next process has the old address in its options, and still uses the new one.
    let standby = cluster.standbys().await?.into_iter().next().context("no standby")?;
    standby.kill_keeper()?;
    standby.start_keeper()?;
    cluster.settled().await?;
    fails_over(&cluster).await?;
    workload.goes_on().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// The tokens are lost, but not the need for them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuilt_monitor_needs_tokens_like_the_lost_one() -> Result<()> {
    let cluster = cluster(1).await?;
    let monitor = cluster.monitor();
    let node = cluster.primary().await?;
    for role in ["join", "admin"] {
        ensure!(cluster.pgtandem(&["token", "create", "--role", role]).await?.code == 0);
    }
    eventually("the keeper's note of it", DEADLINE, async || {
        let text = std::fs::read_to_string(node.state_dir().join("keeper.json"))?;
        let state: serde_json::Value = serde_json::from_str(&text)?;
        Ok(if state["needed_tokens"]["operators"] == true { Ok(()) } else { Err(String::new()) })
    })
    .await?;
    let client = tests::harness::access::client()?.build()?;
    let join = JoinRequest::of_new_node("default".parse()?, "stranger".parse()?);
    let is_closed = async || {
        let url = |path| format!("{}/v1/{path}", monitor.url());
        let read = client.get(url("formations")).send().await.ok().map(|answer| answer.status());
        if read != Some(reqwest::StatusCode::UNAUTHORIZED) {
            return Ok(Err(format!("{read:?}")));
        }
        let joined = client.post(url("join")).json(&join).send().await?.text().await?;
        Ok(if joined.contains("were lost with its monitor") { Ok(()) } else { Err(joined) })
    };
    node.kill_keeper()?;
    monitor.lose()?;
    monitor.start_adopting()?;
    node.start_keeper()?;
    eventually("a closed monitor", DEADLINE, &is_closed).await?;
    node.kill_keeper()?;
    monitor.stop().await?;
    monitor.start()?;
    eventually("the same after its restart", DEADLINE, &is_closed).await?;
    cluster.checks().logs_only()
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    let mut command = Command::new("cp");
    let status = command.arg("-a").arg(from).arg(to).status()?;
    ensure!(status.success(), "cp: {status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_notices_what_it_missed() -> Result<()> {
    let cluster = cluster(3).await?;
    let workload = cluster.workload().await?;
    let monitor = cluster.monitor();
    monitor.stop().await?;
    let kept = monitor.data_dir().with_extension("copy");
    copy(&monitor.data_dir(), &kept)?;
    monitor.start()?;
    cluster.settled().await?;
    fails_over(&cluster).await?;
    workload.goes_on().await?;
    let before = cluster.settled().await?;
    let pids = postmasters(&cluster)?;
    monitor.lose()?;
    copy(&kept, &monitor.data_dir())?;
    monitor.start()?;
    let after = cluster.settled().await?;
    for rule in ["record-is-old", "adopted"] {
        has_event(&cluster, rule).await?;
    }
    ensure!((after.epoch, &after.primary) == (before.epoch, &before.primary), "{after:?}");
    ensure!(postmasters(&cluster)? == pids, "a Postgres was restarted");
    fails_over(&cluster).await?;
    workload.goes_on().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// The primary and one standby prove that no other node can have been elected. The third node joins later, without a
/// new copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_is_missing() -> Result<()> {
    let cluster = cluster(3).await?;
    let workload = cluster.workload().await?;
    let missing = cluster.standbys().await?.into_iter().next().context("no standby")?;
    let inode = missing.pgdata_inode()?;
    missing.kill_all()?;
    cluster.settled().await?;
    let primary = cluster.primary().await?;
    let before = primary.postmaster()?;
    cluster.monitor().lose()?;
    cluster.monitor().start_adopting()?;
    let status = cluster.settled().await?;
    ensure!(status.nodes.len() == 3, "{status:?}");
    ensure!(primary.postmaster()? == before, "the primary was restarted");
    workload.goes_on().await?;
    missing.start_keeper()?;
    cluster.settled().await?;
    has_event(&cluster, "latecomer").await?;
    ensure!(missing.pgdata_inode()? == inode, "it was copied again");
    fails_over(&cluster).await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// An empty monitor without `--adopt` rejects unknown keepers, which has no effect on them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_monitor_that_does_not_adopt() -> Result<()> {
    let cluster = cluster(3).await?;
    let workload = cluster.workload().await?;
    let monitor = cluster.monitor();
    let node = cluster.primary().await?;
    let pids = postmasters(&cluster)?;
    let printed = ends(node.keeper_tool("detach")?, 3).await?;
    ensure!(printed.contains("--force") && printed.contains("is running"), "{printed}");
    monitor.lose()?;
    monitor.start()?;
    eventually("a refusal that says what to do", DEADLINE, async || {
        let printed = node.keeper_log()?;
        Ok(if printed.contains("run --adopt") { Ok(()) } else { Err(String::new()) })
    })
    .await?;
    // A keeper that starts meanwhile continues with its saved state.
    let standby = cluster.nodes().iter().find(|other| other.name() != node.name());
    let standby = standby.context("no standby")?;
    standby.kill_keeper()?;
    standby.start_keeper()?;
    workload.goes_on_for(A_WHILE).await?;
    cluster.all_processes_run()?;
    ensure!(monitor.status().await?.nodes.is_empty(), "it has taken them in");
    ensure!(postmasters(&cluster)? == pids, "a Postgres was restarted");
    monitor.lose()?;
    monitor.start_adopting()?;
    cluster.settled().await?;
    monitor.stop().await?;
    let mut again = monitor.command()?;
    again.arg("--adopt");
    let printed = ends(again, 2).await?;
    ensure!(printed.contains("start it without --adopt"), "{printed}");
    monitor.start()?;
    cluster.settled().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// With an asynchronous spec, only the operator's `detach` keeps the primary running without a monitor.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn detached_an_asynchronous_primary_goes_on() -> Result<()> {
    let cluster = cluster(2).await?;
    let workload = cluster.workload().await?;
    let primary = cluster.primary().await?;
    let standby = cluster.standbys().await?.into_iter().next().context("no standby")?;
    standby.kill_all()?;
    cluster.settled().await?;
    let before = primary.postmaster()?;
    let mut detach = primary.keeper_tool("detach")?;
    detach.arg("--force");
    ends(detach, 0).await?;
    cluster.monitor().lose()?;
    workload.goes_on_for(A_WHILE).await?;
    ensure!(primary.postmaster()? == before, "it has fenced itself");
    // It also restarts after a crash.
    primary.crash_postgres().await?;
    workload.goes_on().await?;
    cluster.monitor().moves()?;
    cluster.monitor().start_adopting()?;
    cluster.monitor().ready().await?;
    attach(primary, &cluster.monitor().url()).await?;
    // The missing node might have been elected, so the monitor waits for it, and the primary continues meanwhile.
    let quarantined =
        |status: &GroupStatus| status.warnings.iter().any(|w| w.contains("quarantine"));
    cluster.wait_until("a quarantine", quarantined).await?;
    cluster.stays("in quarantine", A_WHILE, quarantined).await?;
    workload.goes_on().await?;
    attach(standby, &cluster.monitor().url()).await?;
    standby.start_keeper()?;
    cluster.settled().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// The monitor begins with the same secrets again, in which that token is valid.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_token_of_the_secrets_does_not_return() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).untraced().prepare()?;
    let monitor = cluster.monitor();
    let secrets = net::secrets::NewSecrets::create()?;
    let file = cluster.sandbox().dir("secrets")?.join("monitor-secrets");
    std::fs::write(&file, serde_json::to_vec(&secrets.monitors)?)?;
    monitor.takes(&[format!("--secrets={}", file.display()), format!("--peers={}", monitor.url())]);
    monitor.access().use_tokens(secrets.join_token.to_string(), secrets.admin_token.to_string());
    monitor.start()?;
    cluster.start_nodes().await?;
    let id = &secrets.admin_token.id;
    for id in [&secrets.join_token.id, id] {
        ensure!(cluster.pgtandem(&["token", "revoke", id]).await?.code == 0);
    }
    for node in cluster.nodes() {
        eventually("the keeper's note of it", DEADLINE, async || {
            let state = std::fs::read_to_string(node.state_dir().join("keeper.json"))?;
            Ok(if state.contains(id) { Ok(()) } else { Err(state) })
        })
        .await?;
    }
    monitor.lose()?;
    monitor.start()?;
    cluster.settled().await?;
    ensure!(cluster.refused(&["token", "list"]).await? == "bad_token");
    cluster.pass()
}
