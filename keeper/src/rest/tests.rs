//! Tests the real router on a real listener with requests as load balancers send them.

use super::snapshot::NodeSnapshot;
use super::{SnapshotSource, serve_from};
use crate::link::state::LinkState;
use crate::state::attachment::MonitorAttachment;
use anyhow::{Context as _, Result, ensure};
use fsm::group::{GroupRecord, GroupSnapshot, GroupView, join};
use fsm::node::virtual_ip::AddressRole;
use fsm::{Millis, Now};
use shared::api::JoinRequest;
use shared::goal::{Assignment, NodeGoal, StandbyUpstream};
use shared::ids::{Epoch, Gen, GroupId, NodeId};
use shared::lsn::Lsn;
use shared::report::{ArchivedLog, NodeReport, PostgresView, ReportAnswer};
use shared::settings::GroupSettings;
use shared::spec::SyncSpec;
use shared::state::NodeState;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

const HANG: Duration = Duration::from_secs(10);
const OWN: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);
const NOW: Millis = Millis(1_000_000);
/// The end of the upstream's log.
const END: u64 = 100 << 20;

fn assignment() -> Result<Assignment> {
    let record = GroupRecord::new("default".parse()?, GroupId(0), GroupSettings::default());
    let now = Now { mono: Millis(0), wall: chrono::Utc::now() };
    let request = JoinRequest::of_new_node("default".parse()?, "node1".parse()?);
    let joined = join::join(&record, &request, "secret", now).ok().context("a node")?;
    let record = joined.decision.context("a decision")?.record;
    let view = GroupView::default();
    GroupSnapshot::new(&record, &view, now).assignment(joined.node).context("an assignment")
}

fn snapshot(goal: NodeGoal, goal_state: NodeState, postgres: PostgresView) -> Result<NodeSnapshot> {
    let assignment = Assignment { goal, goal_state, epoch: Epoch(4), ..assignment()? };
    let answer = ReportAnswer {
        nonce: 0,
        revision: shared::ids::Revision(1),
        assignment: assignment.into(),
        lease: None,
        flushed: vec![(OTHER, Lsn(END))],
        acknowledged: None,
        awaits_standbys: false,
        keeps_primary: false,
        sync_members: vec![OWN],
        monitors: Vec::new(),
        report_to: Vec::new(),
        authority: None,
        renews_certificate: false,
        wants_catalogue: false,
        stretches: false,
        slots: None,
        archiver: None,
        check: None,
        monitor_rank: None,
        needed_tokens: None,
        passwords: None,
        archived: ArchivedLog::default(),
    };
    let link_state = LinkState { answer: Some(answer), at: Some(NOW), ..LinkState::default() };
    let report = NodeReport { state: goal_state, postgres, ..NodeReport::of_new_node("") };
    Ok(NodeSnapshot {
        key: "secret".to_owned(),
        balancer_checks: tokio::sync::watch::Sender::default(),
        word: tokio::sync::watch::Sender::default(),
        reads: fsm::node::readers::ReadService::default(),
        defers_connections: false,
        serves_reads: true,
        certificate: None,
        id: OWN,
        name: "node1".to_owned(),
        primary_epoch: None,
        granted: true,
        is_writable: false,
        has_server: true,
        lease_end: None,
        right: None,
        in_force: None,
        is_unhealthy: false,
        hangs: false,
        is_stalled: false,
        report: Some(report),
        link_state,
        attachment: MonitorAttachment::default(),
        passwords: tokio::sync::watch::channel(crate::roles::KnownLogins::default()).1,
        step_limit_ms: None,
        observed_at: NOW.minus(100),
        now: NOW,
    })
}

fn primary() -> Result<NodeSnapshot> {
    let spec = SyncSpec {
        generation: Gen(1),
        epoch: Epoch(4),
        primary: OWN,
        required: 1,
        standbys: BTreeSet::from([OTHER]),
    };
    let goal = NodeGoal::Primary { timeline: None, spec };
    let postgres = PostgresView {
        running: true,
        in_recovery: Some(false),
        lsn: Some(Lsn(END)),
        ..PostgresView::default()
    };
    Ok(NodeSnapshot {
        primary_epoch: Some(Epoch(4)),
        ..snapshot(goal, NodeState::Primary, postgres)?
    })
}

/// A standby in the sync set with a lag of this many bytes.
fn standby(behind: u64) -> Result<NodeSnapshot> {
    let goal = NodeGoal::Follow { upstream: StandbyUpstream::Primary { node: OTHER } };
    let postgres = PostgresView {
        running: true,
        in_recovery: Some(true),
        received: Some(Lsn(END)),
        replayed: Some(Lsn(END - behind)),
        upstream_end: Some(Lsn(END)),
        ..PostgresView::default()
    };
    let mut snapshot = snapshot(goal, NodeState::Secondary, postgres)?;
    change(&mut snapshot, |report| report.streaming = true);
    Ok(snapshot)
}

fn change(snapshot: &mut NodeSnapshot, change: impl FnOnce(&mut NodeReport)) {
    if let Some(report) = &mut snapshot.report {
        change(report);
    }
}

fn change_answer(snapshot: &mut NodeSnapshot, change: impl FnOnce(&mut ReportAnswer)) {
    if let Some(answer) = &mut snapshot.link_state.answer {
        change(answer);
    }
}

fn with(mut snapshot: NodeSnapshot, change: impl FnOnce(&mut NodeSnapshot)) -> NodeSnapshot {
    change(&mut snapshot);
    snapshot
}

/// The status and the body of an answer. The request uses HTTP/1.0 without a host, as old load balancers do.
async fn ask(snapshot: &NodeSnapshot, method: &str, path: &str) -> Result<(u16, String)> {
    say(snapshot, &format!("{method} {path} HTTP/1.0\r\n\r\n")).await
}

/// The same for a complete request.
async fn say(snapshot: &NodeSnapshot, question: &str) -> Result<(u16, String)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let snapshot = snapshot.clone();
    let source: SnapshotSource = Arc::new(move || snapshot.clone());
    let uncertified = tokio::sync::watch::Sender::new(None).subscribe();
    let server = tokio::spawn(serve_from(listener, source, uncertified));
    let asked = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(question.as_bytes()).await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        anyhow::Ok(text)
    };
    let text = timeout(HANG, asked).await??;
    server.abort();
    let status = text.split_whitespace().nth(1).context("no status")?.parse()?;
    let (_, body) = text.split_once("\r\n\r\n").context("no end of the head")?;
    Ok((status, body.to_owned()))
}

/// Each path returns the same status for every method, and only GET has a body.
async fn status(snapshot: &NodeSnapshot, path: &str) -> Result<u16> {
    let (status, body) = ask(snapshot, "GET", path).await?;
    ensure!(!body.is_empty() || status == 404, "GET {path}: no body");
    for method in ["HEAD", "OPTIONS"] {
        let (other, body) = ask(snapshot, method, path).await?;
        ensure!(other == status, "{method} {path}: {other}, and GET: {status}");
        ensure!(body.is_empty(), "{method} {path}: {body}");
    }
    Ok(status)
}

const PRIMARY: [&str; 5] = ["/", "/master", "/primary", "/read-write", "/leader"];
const ALL: [&str; 17] = [
    "/master",
    "/",
    "/primary",
    "/read-write",
    "/leader",
    "/standby-leader",
    "/replica",
    "/read-only",
    "/sync",
    "/synchronous",
    "/read-only-sync",
    "/quorum",
    "/read-only-quorum",
    "/async",
    "/asynchronous",
    "/readiness",
    "/health",
];

/// Exactly these paths of [`ALL`] return 200, the others 503.
async fn answers(what: &str, snapshot: Result<NodeSnapshot>, expected: &[&str]) -> Result<()> {
    let snapshot = snapshot?;
    for path in ALL {
        let wanted = if expected.contains(&path) { 200 } else { 503 };
        let found = status(&snapshot, path).await?;
        ensure!(found == wanted, "{what}: {path} is {found}, not {wanted}");
    }
    Ok(())
}

#[tokio::test]
async fn the_leader_of_a_standby_cluster_has_the_paths_of_patroni() -> Result<()> {
    let postgres =
        PostgresView { running: true, in_recovery: Some(true), ..PostgresView::default() };
    let leader = snapshot(
        NodeGoal::FollowArchive { leader: Some(OWN) },
        NodeState::StandbyLeader,
        postgres,
    )?;
    for (path, wanted) in [("/leader", 200), ("/standby_leader", 200), ("/master", 503)] {
        ensure!(status(&leader, path).await? == wanted, "{path}");
    }
    Ok(())
}

#[test]
fn haproxy_is_notified_before_a_stop() -> Result<()> {
    for (snapshot, words) in [
        (primary()?, "up ready"),
        (with(primary()?, |it| it.defers_connections = true), "up drain"),
        (with(primary()?, |it| it.is_unhealthy = true), "up ready"),
        (with(primary()?, |it| (it.is_unhealthy, it.hangs) = (true, true)), "down"),
    ] {
        let answer = super::agent::answer(&snapshot, true);
        let phrase = answer.extensions().get::<hyper::ext::ReasonPhrase>().context("no phrase")?;
        ensure!(
            phrase.as_bytes() == words.as_bytes()
                && snapshot.balancer_checks.borrow().kind(NOW)
                    == Some(shared::report::BalancerKind::Haproxy)
        );
    }
    Ok(())
}

#[tokio::test]
async fn paths_of_a_primary() -> Result<()> {
    let reads = ["/read-only", "/read-only-sync", "/read-only-quorum", "/readiness", "/health"];
    let all = [&PRIMARY[..], &reads].concat();
    answers("a primary", primary(), &all).await?;
    answers(
        "its lease is over",
        primary().map(|m| with(m, |m| m.primary_epoch = None)),
        &["/health"],
    )
    .await?;
    let ended = with(primary()?, |m| m.has_server = false);
    answers("its server has ended, or is being stopped", Ok(ended), &[]).await?;
    answers(
        "its server stands still",
        primary().map(|m| with(m, |m| (m.is_unhealthy, m.hangs) = (true, true))),
        &[],
    )
    .await?;
    let drains = |m: &mut NodeSnapshot| {
        change_answer(m, |a| {
            Arc::make_mut(&mut a.assignment).goal = NodeGoal::Seal { drain: true }
        });
    };
    answers("it writes the checkpoint before its stop", primary().map(|m| with(m, drains)), &all)
        .await?;
    let stops = with(with(primary()?, drains), |m| m.primary_epoch = None);
    answers("it is to stop", Ok(stops), &["/health"]).await?;
    let newer = |m: &mut NodeSnapshot| {
        change_answer(m, |a| Arc::make_mut(&mut a.assignment).epoch = Epoch(5));
    };
    answers("not of this epoch yet", primary().map(|m| with(m, newer)), &["/health"]).await?;
    // The lease ends by itself: a long step, a slow answer and a lost monitor change nothing.
    let busy = with(primary()?, |m| m.observed_at = NOW.minus(20_000));
    let all_but_health: Vec<_> = all.iter().copied().filter(|path| *path != "/health").collect();
    answers("it is busy", Ok(busy), &all_but_health).await?;
    let silent = |m: &mut NodeSnapshot| {
        m.link_state = LinkState::default();
        change(m, |report| report.postgres = PostgresView::default());
    };
    answers("one look was in vain", primary().map(|m| with(m, silent)), &all_but_health).await
}

#[tokio::test]
async fn a_standby() -> Result<()> {
    let sync = ["/sync", "/synchronous", "/quorum", "/read-only-sync", "/read-only-quorum"];
    let both = ["/replica", "/read-only", "/readiness", "/health"];
    answers("of the sync set", standby(0), &[&both[..], &sync].concat()).await?;
    let other = with(standby(0)?, |m| change_answer(m, |answer| answer.sync_members = vec![OTHER]));
    let replica = [&both[..], &["/async", "/asynchronous"]].concat();
    answers("of no sync set", Ok(other), &replica).await?;
    let alone = with(standby(0)?, |m| m.link_state = LinkState::default());
    answers("the monitor is not heard", Ok(alone), &replica).await
}

/// These hold whatever PostgreSQL and the last report say.
#[tokio::test]
async fn a_standby_that_must_not_get_clients() -> Result<()> {
    let goal = |goal, state| {
        move |m: &mut NodeSnapshot| {
            change_answer(m, |answer| {
                (
                    Arc::make_mut(&mut answer.assignment).goal,
                    Arc::make_mut(&mut answer.assignment).goal_state,
                ) = (goal, state);
            });
        }
    };
    let cases: Vec<(&str, NodeSnapshot)> = vec![
        ("sealed", with(standby(0)?, goal(NodeGoal::Seal { drain: false }, NodeState::ReportLsn))),
        ("in maintenance", with(standby(0)?, goal(NodeGoal::Maintenance, NodeState::Maintenance))),
        ("leaves", with(standby(0)?, |m| change(m, |report| report.leaving = true))),
        ("does not stream", with(standby(0)?, |m| change(m, |report| report.streaming = false))),
    ];
    for (what, snapshot) in cases {
        answers(what, Ok(snapshot), &["/health"]).await?;
    }
    let before = with(standby(0)?, |m| {
        let upstream = StandbyUpstream::Primary { node: OTHER };
        goal(NodeGoal::Follow { upstream }, NodeState::WaitMaintenance)(m);
    });
    answers("on its way to maintenance", Ok(before), &["/health"]).await?;
    // By default an observation is outdated after 2.5 s, because the keeper or its PostgreSQL is frozen.
    let young = with(standby(0)?, |m| m.observed_at = NOW.minus(2500));
    ensure!(status(&young, "/replica").await? == 200);
    let old = with(standby(0)?, |m| m.observed_at = NOW.minus(2501));
    answers("an old look", Ok(old), &[]).await?;
    answers("no report yet", standby(0).map(|m| with(m, |m| m.report = None)), &[]).await
}

#[tokio::test]
async fn the_lag_of_a_standby_is_limited() -> Result<()> {
    let behind = standby(10 << 20)?;
    for path in ["/replica", "/read-only", "/sync", "/quorum", "/readiness"] {
        for (lag, expected) in [
            ("10485760", 200),
            ("10485759", 503),
            ("10240kB", 200),
            ("10mb", 200),
            ("9MB", 503),
            ("1GB", 200),
            ("", 400),
            ("10", 503),
            ("10parsecs", 400),
            ("-1", 400),
        ] {
            let path = format!("{path}?lag={lag}");
            let found = status(&behind, &path).await?;
            ensure!(found == expected, "{path}: {found}, not {expected}");
        }
    }
    ensure!(status(&behind, "/replica?lag=1MB&mode=write").await? == 200);
    ensure!(status(&behind, "/replica?lag=1MB&mode=apply").await? == 503);
    ensure!(status(&behind, "/replica?mode=some").await? == 400);
    ensure!(status(&behind, "/async?lag=1GB").await? == 503);
    ensure!(status(&standby(17 << 20)?, "/readiness").await? == 503);
    ensure!(status(&standby(16 << 20)?, "/readiness").await? == 200);
    // A primary has no lag, and its paths do not check it.
    ensure!(status(&primary()?, "/read-only?lag=0").await? == 200);
    ensure!(status(&primary()?, "/primary?lag=some").await? == 200);
    Ok(())
}

/// The lag comes from the stream and from the monitor. Without either, it exceeds any limit.
#[tokio::test]
async fn the_lag_uses_the_stream_and_the_monitor() -> Result<()> {
    let by_stream = with(standby(5)?, |m| m.link_state.at = Some(NOW.minus(10_000)));
    ensure!(status(&by_stream, "/replica?lag=5").await? == 200);
    ensure!(status(&by_stream, "/replica?lag=4").await? == 503);
    let by_monitor = with(standby(5)?, |m| {
        change(m, |report| report.postgres.upstream_end = Some(Lsn(END - 5)));
    });
    ensure!(status(&by_monitor, "/replica?lag=4").await? == 503);
    let without_source =
        with(by_stream, |m| change(m, |report| report.postgres.upstream_end = None));
    ensure!(status(&without_source, "/replica?lag=1GB").await? == 503);
    ensure!(status(&without_source, "/replica").await? == 200);
    Ok(())
}

#[tokio::test]
async fn other_query_parameters() -> Result<()> {
    ensure!(status(&standby(0)?, "/replica?replication_state=streaming").await? == 200);
    ensure!(status(&standby(0)?, "/replica?replication_state=starting").await? == 503);
    ensure!(status(&standby(0)?, "/replica?tag_zone=east").await? == 503);
    ensure!(status(&primary()?, "/primary?tag_zone=east").await? == 200);
    ensure!(status(&standby(0)?, "/no-such-path").await? == 404);
    ensure!(ask(&standby(0)?, "POST", "/primary").await?.0 == 405);
    Ok(())
}

/// Requests as HAProxy (with and without an HTTP version), curl and proxies send them, also with careless spelling.
#[tokio::test]
async fn requests_in_all_forms_are_answered() -> Result<()> {
    let (yes, no) = (primary()?, standby(0)?);
    for question in [
        "OPTIONS /primary HTTP/1.0\r\n\r\n",
        "OPTIONS /primary HTTP/1.1\r\nConnection: close\r\n\r\n",
        "OPTIONS /primary HTTP/1.1\r\nHost: node1\r\nConnection: close\r\n\r\n",
        "GET /primary? HTTP/1.0\r\n\r\n",
        "GET /primary?lag&=&%ff=%zz HTTP/1.0\r\n\r\n",
        "GET http://10.0.0.1:8008/primary HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n",
        "GET /primary HTTP/1.0\r\nContent-Length: 3\r\n\r\nabc",
    ] {
        ensure!(say(&yes, question).await?.0 == 200, "{question}");
        ensure!(say(&no, question).await?.0 == 503, "{question}");
    }
    for query in ["lag=%31MB", "lag=1+MB", "lag=1MB&lag=0", "&&lag=1MB&x=%ff"] {
        ensure!(status(&no, &format!("/replica?{query}")).await? == 200, "{query}");
    }
    for query in ["lag", "lag=", "lag=%ff", "lag=1MB&mode", "lag=0&lag=some"] {
        ensure!(status(&no, &format!("/replica?{query}")).await? == 400, "{query}");
    }
    for question in ["GET\r\n\r\n", "options /primary HTTP/1.0\r\n\r\n", "GET / HTTP/9\r\n\r\n"] {
        ensure!(say(&yes, question).await?.0 != 200, "{question}");
    }
    Ok(())
}

/// A primary without contact to the monitor may have been replaced since its standbys last streamed. One with a
/// granted lease has not been replaced, whatever the age of its last observation.
#[tokio::test]
async fn a_primary_with_proof_by_standbys_only() -> Result<()> {
    for (granted, age, expected) in
        [(true, 501, 200), (true, 20_000, 200), (false, 500, 200), (false, 501, 503)]
    {
        let snapshot =
            with(primary()?, |it| (it.granted, it.observed_at) = (granted, NOW.minus(age)));
        ensure!(status(&snapshot, "/primary").await? == expected, "{granted} {age}");
    }
    Ok(())
}

#[tokio::test]
async fn a_stuck_loop_is_reported() -> Result<()> {
    let observed = |age, limit| {
        standby(0).map(|m| with(m, |m| (m.observed_at, m.step_limit_ms) = (NOW.minus(age), limit)))
    };
    ensure!(status(&observed(30_000, None)?, "/liveness").await? == 200);
    ensure!(status(&observed(30_001, None)?, "/liveness").await? == 503);
    ensure!(status(&observed(90_000, Some(60_000))?, "/liveness").await? == 200);
    ensure!(status(&observed(90_001, Some(60_000))?, "/liveness").await? == 503);
    Ok(())
}

#[tokio::test]
async fn documents() -> Result<()> {
    let json = async |snapshot: &NodeSnapshot, path: &str| -> Result<serde_json::Value> {
        Ok(serde_json::from_str(&ask(snapshot, "GET", path).await?.1)?)
    };
    let document = json(&primary()?, "/primary").await?;
    ensure!(document["role"] == "primary" && document["epoch"] == 4, "{document}");
    let document = json(&standby(7)?, "/replica").await?;
    ensure!(document["role"] == "replica" && document["lag_bytes"] == 7, "{document}");
    let node = json(&standby(7)?, "/node").await?;
    ensure!(node["node_id"] == 1 && node["serves"] == false, "{node}");
    ensure!(node["goal_state"] == "secondary" && node["monitor"]["reachable"] == true, "{node}");
    let cluster = json(&primary()?, "/cluster").await?;
    ensure!(cluster["members"][0]["role"] == "leader", "{cluster}");
    for path in ["/node", "/cluster", "/metrics", "/liveness"] {
        ensure!(status(&primary()?, path).await? == 200, "{path}");
    }
    Ok(())
}

/// No metric may be declared twice: Prometheus rejects that.
#[tokio::test]
async fn metrics() -> Result<()> {
    let replica = |node| shared::report::ReplicaRow {
        node,
        state: "streaming".to_owned(),
        slot: None,
        flushed: None,
        replayed: None,
        sync_state: "quorum".to_owned(),
        stalled_ms: 5,
        replay_lag_ms: None,
    };
    let primary = with(primary()?, |m| {
        change(m, |report| report.replicas = vec![replica(OTHER), replica(NodeId(3))]);
    });
    let text = ask(&primary, "GET", "/metrics").await?.1;
    ensure!(text.contains("\npgtandem_keeper_serves_as_primary 1\n"), "{text}");
    ensure!(text.contains("pgtandem_keeper_replica_stalled_ms{node_id=\"3\"} 5\n"), "{text}");
    let mut types: Vec<_> = text.lines().filter(|line| line.starts_with("# TYPE")).collect();
    let count = types.len();
    types.sort_unstable();
    types.dedup();
    ensure!(count == types.len(), "{text}");
    let text = ask(&standby(9)?, "GET", "/metrics").await?.1;
    ensure!(text.contains("\npgtandem_keeper_lag_bytes 9\n"), "{text}");
    Ok(())
}

#[tokio::test]
async fn a_standby_that_serves_no_reads_is_only_ready() -> Result<()> {
    let spare = with(standby(0)?, |it| it.serves_reads = false);
    for (path, code) in [("/replica", 503), ("/read-only", 503), ("/readiness", 200)] {
        ensure!(status(&spare, path).await? == code, "{path}");
    }
    Ok(())
}

#[tokio::test]
async fn readers_stay_on_a_promoted_standby_only_for_a_while() -> Result<()> {
    ensure!(status(&primary()?, "/replica?sessions").await? == 503);
    let promoted = with(primary()?, |it| it.reads.followed_at = Some(NOW));
    ensure!(status(&promoted, "/replica?sessions").await? == 200);
    ensure!(status(&promoted, "/replica?stale").await? == 503);
    let later = with(promoted, |it| it.now = NOW.plus(600_000));
    ensure!(status(&later, "/replica?sessions").await? == 503);
    Ok(())
}

#[test]
fn a_suspended_primary_does_not_prolong_its_claim_to_the_virtual_ip() -> Result<()> {
    for (lease_end, role) in [(NOW.plus(1), AddressRole::LatePrimary), (NOW, AddressRole::Unknown)]
    {
        let mut late = primary()?;
        late.is_writable = true;
        late.primary_epoch = None;
        late.lease_end = Some(lease_end);
        ensure!(late.address_role() == role);
    }
    Ok(())
}

#[tokio::test]
async fn writers_stay_while_a_lease_is_renewed_late() -> Result<()> {
    let late = with(primary()?, |late| {
        late.is_writable = true;
        late.primary_epoch = None;
        late.lease_end = Some(NOW);
    });
    ensure!(status(&late, "/primary").await? == 503);
    ensure!(status(&late, "/primary?sessions").await? == 200);
    let too_late = with(late, |late| late.now = NOW.plus(3000));
    ensure!(status(&too_late, "/primary?sessions").await? == 503);
    let stalled = with(too_late, |late| late.is_stalled = true);
    ensure!(status(&stalled, "/primary").await? == 503);
    ensure!(status(&stalled, "/primary?sessions").await? == 200);
    ensure!(stalled.address_role() == AddressRole::StalledPrimary);
    ensure!(status(&standby(0)?, "/primary?sessions").await? == 503);
    Ok(())
}
