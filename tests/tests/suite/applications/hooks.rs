//! Hooks: events are sent at least once and in order, whichever process is killed. Nothing waits for them, and a
//! hook can prevent a promotion.

use anyhow::{Context as _, Result, ensure};
use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use serde_json::Value;
use shared::api::{GroupStatus, OperationOutcome, OperationResult};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{NodeOptions, TestCluster};
use tokio::net::TcpListener;

/// A web server that receives the hooks' requests.
#[derive(Clone, Default)]
struct HookReceiver(Arc<Mutex<ReceivedPost>>);

#[derive(Default)]
struct ReceivedPost {
    /// It answers every request with 503 at present.
    refuses: bool,
    refused: usize,
    /// The accepted notices, in order of arrival.
    taken: Vec<Value>,
}

impl HookReceiver {
    /// Starts the server; returns its URL.
    async fn start(&self) -> Result<String> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}/hook", listener.local_addr()?);
        let receiver = self.clone();
        let take = move |headers: HeaderMap, body: String| async move {
            let sent: Value = serde_json::from_str(&body).unwrap_or_default();
            let key = headers.get("idempotency-key").and_then(|key| key.to_str().ok());
            let mut received = receiver.get();
            if received.refuses
                || key.is_none()
                || key != sent.get("event_id").and_then(Value::as_str)
            {
                received.refused += 1;
                return StatusCode::SERVICE_UNAVAILABLE;
            }
            received.taken.push(sent);
            StatusCode::NO_CONTENT
        };
        let router = Router::new().route("/hook", axum::routing::post(take));
        tokio::spawn(async move { axum::serve(listener, router).await });
        Ok(url)
    }

    fn get(&self) -> MutexGuard<'_, ReceivedPost> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The notices of one node about one event, without repetitions, in order of first arrival.
    fn sent_by(&self, node: &str, event: &str) -> Vec<Value> {
        let mut seen = BTreeSet::new();
        let of_it = |sent: &&Value| sent["node"] == node && sent["event"] == event;
        let received = self.get();
        let first = |sent: &&Value| seen.insert(sent["event_id"].to_string());
        received.taken.iter().filter(of_it).filter(first).cloned().collect()
    }
}

fn with(arguments: &[String]) -> NodeOptions {
    let mut options = NodeOptions::default();
    for hook in arguments {
        options.arguments.extend(["--hook".to_owned(), hook.clone()]);
    }
    options.arguments.extend(["--hook-timeout".to_owned(), "3".to_owned()]);
    options
}

/// Each change continues the previous one, and the numbers increase.
fn is_consistent(sent: &[Value]) -> Result<()> {
    let mut role = "none".to_owned();
    let mut last = 0;
    for sent in sent {
        let text = |field: &str| sent[field].as_str().unwrap_or_default().to_owned();
        let number = text("event_id").rsplit('-').next().unwrap_or_default().parse::<u64>()?;
        ensure!(number > last, "out of order: {sent}");
        ensure!(text("old_role") == role, "something is missing before {sent}");
        ensure!(sent["missed"] == 0, "{sent}");
        (role, last) = (text("role"), number);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_event_is_delivered_and_nothing_waits() -> Result<()> {
    let receiver = HookReceiver::default();
    let url = receiver.start().await?;
    let hooks = [
        format!("on_role_change={url}"),
        format!("post_promote={url}"),
        // The hooks hang, and are killed repeatedly.
        "on_role_change=sh -c 'echo it begins; sleep 20; echo it ends'".to_owned(),
        "pre_promote=sleep 20".to_owned(),
    ];
    let builder = TestCluster::builder().node(with(&hooks)).node(with(&hooks));
    let cluster = builder.starting(&[1]).start().await?;
    cluster.start_keepers(&["node2"])?;
    cluster.settled().await?;
    let history = HookReceiver::default();
    cluster.monitor().takes(&["--hook".to_owned(), format!("any={}", history.start().await?)]);
    ensure!(cluster.monitor().stop().await?.success());
    cluster.monitor().start()?;
    cluster.settled().await?;
    let workload = cluster.workload().await?;
    history.get().refuses = true;
    let (old, new) = (cluster.node("node1")?, cluster.node("node2")?);
    // From here on all requests are rejected.
    receiver.get().refuses = true;
    old.kill_all()?;
    cluster.settled().await?;
    ensure!(cluster.primary().await?.name() == new.name(), "no node was promoted");
    let log = new.keeper_log()?;
    ensure!(log.contains("it begins") && !log.contains("it ends"), "the hook did not hang: {log}");
    ensure!(
        log.contains("continuing without it"),
        "the hook that comes before did not hang: {log}"
    );
    let warns = |all: &[String]| all.iter().any(|text| text.contains("failed for event"));
    cluster.wait_for_node("node2", "a warning", |node| warns(&node.warnings)).await?;
    let is_warned = |status: &GroupStatus| warns(&status.warnings);
    cluster.wait_until("a warning of the monitor's hook", is_warned).await?;
    // Killed before anything was sent.
    eventually("an attempt", DEADLINE, async || {
        Ok(if receiver.get().refused > 2 { Ok(()) } else { Err("none".to_owned()) })
    })
    .await?;
    new.kill_keeper()?;
    cluster.monitor().kill()?;
    (receiver.get().refuses, history.get().refuses) = (false, false);
    cluster.monitor().start()?;
    cluster.monitor().ready().await?;
    new.start_keeper()?;
    old.start_keeper()?;
    cluster.settled().await?;
    for (node, last) in [(old, "standby"), (new, "primary")] {
        eventually("all of it", DEADLINE, async || {
            let sent = receiver.sent_by(node.name(), "on_role_change");
            let there = sent.last().is_some_and(|sent| sent["role"] == last);
            let promoted = receiver.sent_by(node.name(), "post_promote").len();
            let there = there && promoted == 1;
            Ok(if there { Ok(()) } else { Err(format!("{sent:?}, promoted {promoted} times")) })
        })
        .await?;
        is_consistent(&receiver.sent_by(node.name(), "on_role_change"))?;
    }
    let promoted = receiver.sent_by(new.name(), "post_promote");
    let port = u64::from(new.port());
    ensure!(promoted[0]["primary_port"] == port && promoted[0]["epoch"] == 2, "{promoted:?}");
    let newest = cluster.monitor().events(0).await?.last().context("no events")?.id;
    eventually("the whole history", DEADLINE, async || {
        let last = history.get().taken.last().and_then(|sent| sent["id"].as_u64());
        Ok(if last >= Some(newest) { Ok(()) } else { Err(format!("{last:?} of {newest}")) })
    })
    .await?;
    has_no_gap(&history.get().taken)?;
    cluster.wait_until("no warning any more", |status| !is_warned(status)).await?;
    cluster.verdict(workload).await.map(drop)
}

/// Each event follows the previous one, or is a repetition.
fn has_no_gap(sent: &[Value]) -> Result<()> {
    let ids: Vec<_> = sent.iter().filter_map(|sent| sent["id"].as_u64()).collect();
    ensure!(ids.len() == sent.len() && ids.len() > 10, "{sent:?}");
    for (before, after) in ids.iter().zip(ids.iter().skip(1)) {
        ensure!(after == before || *after == before + 1, "{ids:?}");
    }
    Ok(())
}

/// A hook that prevents a promotion as long as a file with the node's name exists.
fn veto(dir: &Path) -> String {
    let dir = dir.display();
    format!(
        "pre_promote=sh -c 'test ! -e {dir}/$PGTANDEM_NODE || {{ echo \"not $PGTANDEM_NODE\"; exit 1; }}'"
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hook_can_prevent_a_promotion() -> Result<()> {
    let dir = tempfile::tempdir()?;
    // Longer than a lease: the standbys prove meanwhile that the old primary is still the primary.
    let hooks = [veto(dir.path()), "pre_demote=sleep 2.5".to_owned()];
    let builder = TestCluster::timed().node(with(&hooks)).node(with(&hooks)).node(with(&hooks));
    let cluster = builder.starting(&[1]).start().await?;
    cluster.start_keepers(&["node2", "node3"])?;
    cluster.settled().await?;
    let workload = cluster.workload().await?;
    let refuse = |name: &str, refuses: bool| {
        let path = dir.path().join(name);
        if refuses { fs::write(path, "") } else { fs::remove_file(path) }
    };
    // A switchover to a named node: a primary serves afterwards, and the answer says why it is not the requested one.
    refuse("node2", true)?;
    let answer = cluster.pgtandem(&["switchover", "--to", "node2"]).await?;
    let result: OperationResult =
        serde_json::from_value(answer.json.clone()).with_context(|| format!("{answer:?}"))?;
    ensure!(result.outcome == OperationOutcome::Failed, "{result:?}");
    ensure!(
        result.reason.contains(
            "node2 was elected, but its pre_promote hook rejects the promotion: not node2"
        ),
        "{result:?}"
    );
    let status = cluster.settled().await?;
    ensure!(status.primary.is_some_and(|name| name.as_str() != "node2"));
    workload.goes_on().await?;
    // A failover: the other standby takes over, although this one has the higher priority.
    cluster.perform(&["set", "node", "node2", "candidate-priority", "90"]).await?;
    let old = cluster.primary().await?;
    old.kill_all()?;
    let status = cluster.settled().await?;
    let primary = status.primary.context("no primary")?.to_string();
    ensure!(primary != "node2" && primary != old.name(), "{primary} was promoted");
    workload.goes_on().await?;
    old.start_keeper()?;
    cluster.settled().await?;
    // All hooks object: the group waits, status shows the reason, and it continues when one hook agrees.
    for name in ["node1", "node2", "node3"] {
        refuse(name, true)?;
    }
    cluster.node(&primary)?.kill_all()?;
    eventually("a group that says who refuses", DEADLINE, async || {
        let blocked = cluster.monitor().explain().await?.blocked_by;
        let found = blocked.iter().any(|it| it.code == "vetoed" && it.text.contains("not node"));
        Ok(if found { Ok(()) } else { Err(format!("{blocked:?}")) })
    })
    .await?;
    for name in ["node1", "node2", "node3"] {
        refuse(name, false)?;
    }
    cluster.settled().await?;
    cluster.node(&primary)?.start_keeper()?;
    cluster.settled().await?;
    workload.goes_on().await?;
    cluster.verdict(workload).await?;
    Ok(())
}
