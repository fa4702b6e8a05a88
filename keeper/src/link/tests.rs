//! Tests the link against a real HTTP server with prepared answers. Like a proxy, it opens no channel.

use super::scripted::ScriptedLink;
use crate::state::attachment::MonitorAttachment;
use anyhow::{Context as _, Result, ensure};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::post;
use client::{ClientCredentials, ClientOptions, MonitorClient, parse_monitor_urls};
use fsm::group::{GroupRecord, GroupSnapshot, GroupView, join};
use fsm::{Millis, Now};
use shared::api::{ApiError, JoinRequest, NodeIdentity};
use shared::goal::AssignmentVersion;
use shared::ids::{Epoch, FormationId, Gen, GroupId, NodeId, Ticket};
use shared::report::{AcceptedAssignment, Lease, NodeReport, ReportAnswer};
use shared::settings::GroupSettings;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

const HANG: Duration = Duration::from_secs(10);

fn formation() -> Result<FormationId> {
    "default".parse().context("a name")
}

fn join_request() -> Result<JoinRequest> {
    Ok(JoinRequest::of_new_node(formation()?, "node1".parse().context("a name")?))
}

/// The monitor's answer to the only node of a new formation.
fn answer() -> Result<ReportAnswer> {
    let record = GroupRecord::new(formation()?, GroupId(0), GroupSettings::default());
    let now = Now { mono: Millis(0), wall: chrono::Utc::now() };
    let joined = join::join(&record, &join_request()?, "secret", now).ok().context("a node")?;
    let record = joined.decision.context("a decision")?.record;
    let view = GroupView::default();
    let group = GroupSnapshot::new(&record, &view, now);
    let assignment = group.assignment(joined.node).context("an assignment")?;
    Ok(ReportAnswer {
        nonce: 0,
        revision: record.revision,
        assignment: assignment.into(),
        lease: None,
        flushed: Vec::new(),
        acknowledged: None,
        awaits_standbys: false,
        keeps_primary: false,
        sync_members: Vec::new(),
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
        archived: shared::report::ArchivedLog::default(),
    })
}

fn report() -> NodeReport {
    NodeReport::of_new_node("")
}

async fn answered(
    State(answer): State<ReportAnswer>,
    Json(report): Json<NodeReport>,
) -> Json<ReportAnswer> {
    Json(ReportAnswer { nonce: report.nonce, ..answer })
}

fn call(monitor: SocketAddr) -> Result<ScriptedLink> {
    call_with(client(monitor)?, report())
}

fn client(monitor: SocketAddr) -> Result<MonitorClient> {
    let monitors = parse_monitor_urls(&format!("http://{monitor}"))?;
    Ok(MonitorClient::new(monitors, ClientOptions::default(), ClientCredentials::default())?)
}

fn call_with(client: MonitorClient, report: NodeReport) -> Result<ScriptedLink> {
    let identity =
        NodeIdentity { formation: formation()?, node_id: NodeId(1), secret: "secret".to_owned() };
    Ok(ScriptedLink::start(client, identity, join_request()?, report))
}

/// A monitor that does not answer gets a second call soon, and then no more than one that does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_monitor_gets_no_storm_of_calls() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let (begun, mut calling) = (Instant::now(), call(listener.local_addr()?)?);
    let late = async |answer, Json(report): Json<NodeReport>| {
        if report.seq < 6 {
            std::future::pending::<()>().await;
        }
        answered(answer, Json(report)).await
    };
    let routes =
        axum::Router::new().route("/v1/nodes/{node}/report", post(late)).with_state(answer()?);
    let monitor = tokio::spawn(async move { axum::serve(listener, routes).await });
    timeout(HANG, calling.state.wait_for(|link_state| link_state.answer.is_some())).await??;
    ensure!(begun.elapsed() >= GroupSettings::default().timers().report_interval() * 4);
    monitor.abort();
    Ok(())
}

/// A monitor that is in quarantine at the second call, and whose answer to the first call is late.
#[derive(Clone)]
struct ForgetfulMonitor {
    answer: ReportAnswer,
    calls: watch::Sender<usize>,
    late: Arc<Notify>,
}

async fn quarantined(
    State(lost): State<ForgetfulMonitor>,
    Json(report): Json<NodeReport>,
) -> std::result::Result<Json<ReportAnswer>, (StatusCode, Json<ApiError>)> {
    lost.calls.send_modify(|calls| *calls += 1);
    if report.seq == 1 {
        lost.late.notified().await;
        return Ok(Json(ReportAnswer { nonce: report.nonce, ..lost.answer }));
    }
    let refused = ApiError {
        code: 6,
        reason: "quarantine".to_owned(),
        message: "the keepers have to be heard first".to_owned(),
        nodes: Vec::new(),
    };
    Err((StatusCode::CONFLICT, Json(refused)))
}

/// An answer of a lost monitor must arrive before this node sends its stored state, or not at all: the record that is
/// rebuilt from the stored states would not contain it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_answer_of_a_lost_monitor_is_ignored() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut calling = call(listener.local_addr()?)?;
    let (calls, mut counted) = watch::channel(0);
    let lost = ForgetfulMonitor { answer: answer()?, calls, late: Arc::default() };
    let late = Arc::clone(&lost.late);
    let routes =
        axum::Router::new().route("/v1/nodes/{node}/report", post(quarantined)).with_state(lost);
    let monitor = tokio::spawn(async move { axum::serve(listener, routes).await });
    timeout(HANG, counted.wait_for(|calls| *calls >= 1)).await??;
    // An urgent change, for which a second call is started while the first is held.
    calling.outgoing.send_replace(Some(NodeReport { streaming: true, ..report() }));
    timeout(HANG, calling.state.wait_for(|link_state| link_state.quarantined)).await??;
    late.notify_one();
    let so_far = *counted.borrow();
    timeout(HANG, counted.wait_for(|calls| *calls >= so_far + 3)).await??;
    let link_state = calling.state.borrow().clone();
    ensure!(link_state.answer.is_none() && link_state.quarantined, "{link_state:?}");
    monitor.abort();
    Ok(())
}

/// A monitor with an old copy of its database treats this node as the primary. Its assignment is rejected, so its
/// answer neither grants a lease nor counts as heard (C24).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_with_an_older_assignment_grants_nothing() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let order = AssignmentVersion { ticket: Ticket(9), generation: Gen(3) };
    let known =
        NodeReport { accepted: Some(AcceptedAssignment { order, epoch: Epoch(2) }), ..report() };
    let mut calling = call_with(client(listener.local_addr()?)?, known)?;
    let old = ReportAnswer { lease: Some(Lease::Unlimited), ..answer()? };
    ensure!(old.assignment.order < order, "{old:?}");
    let routes = axum::Router::new().route("/v1/nodes/{node}/report", post(answered));
    let monitor = tokio::spawn(async move { axum::serve(listener, routes.with_state(old)).await });
    let refused = calling
        .state
        .wait_for(|link_state| link_state.unreachable.is_some() || link_state.answer.is_some());
    let link_state = timeout(HANG, refused).await??.clone();
    ensure!(link_state.answer.is_none() && !link_state.since_attached, "{link_state:?}");
    ensure!(link_state.unreachable.is_some_and(|why| why.contains("ticket 9")));
    ensure!(!calling.lease.right().holds(), "it has granted a lease");
    monitor.abort();
    Ok(())
}

/// A follower that held the report has become the leader, so no monitor has compared the ranks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_of_a_lower_rank_grants_nothing() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let identity =
        NodeIdentity { formation: formation()?, node_id: NodeId(1), secret: "secret".to_owned() };
    let rank = |members| Some(shared::report::MonitorRank { founded: 0, members });
    let join = JoinRequest { monitor_rank: rank(5), ..join_request()? };
    let mut calling =
        ScriptedLink::start(client(listener.local_addr()?)?, identity, join, report());
    let old = ReportAnswer { lease: Some(Lease::Unlimited), monitor_rank: rank(4), ..answer()? };
    let routes = axum::Router::new().route("/v1/nodes/{node}/report", post(answered));
    let monitor = tokio::spawn(async move { axum::serve(listener, routes.with_state(old)).await });
    let refused = calling
        .state
        .wait_for(|link_state| link_state.unreachable.is_some() || link_state.answer.is_some());
    let link_state = timeout(HANG, refused).await??.clone();
    ensure!(link_state.answer.is_none() && !calling.lease.right().holds(), "{link_state:?}");
    monitor.abort();
    Ok(())
}

/// The monitor's own URLs are added to those of the operator, which may be the only ones that work from this host.
/// They are removed after an `attach` to another monitor.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_of_monitors_is_called_too_until_another_is_attached() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let client = client(address)?;
    let mut calling = call_with(client.clone(), report())?;
    // Neither of these answers.
    let (second, other) =
        (TcpListener::bind("127.0.0.1:0").await?, TcpListener::bind("127.0.0.1:0").await?);
    let listed = vec![format!("http://{}", second.local_addr()?)];
    let lists = ReportAnswer { monitors: listed.clone(), ..answer()? };
    let routes = axum::Router::new().route("/v1/nodes/{node}/report", post(answered));
    let monitor =
        tokio::spawn(async move { axum::serve(listener, routes.with_state(lists)).await });
    let link_state = calling.state.wait_for(|link_state| !link_state.listed.urls.is_empty());
    let link_state = timeout(HANG, link_state).await??.clone();
    ensure!(link_state.listed.of(&MonitorAttachment::default()) == Some(&listed[..]));
    let called = || client.monitors().iter().map(ToString::to_string).collect::<Vec<_>>();
    eventually(|| called() == [format!("http://{address}"), listed.join("")]).await?;
    monitor.abort();

    let monitors = vec![format!("http://{}", other.local_addr()?)];
    let attached = MonitorAttachment { monitors, ..MonitorAttachment::default() };
    ensure!(link_state.listed.of(&attached).is_none(), "it is the list of another monitor");
    calling.attachment.send_replace(attached.clone());
    timeout(HANG, calling.state.wait_for(|link_state| link_state.listed.urls.is_empty())).await??;
    eventually(|| called() == attached.monitors).await
}

/// Polls a condition that sends no event.
async fn eventually(so: impl Fn() -> bool) -> Result<()> {
    let observed = async {
        while !so() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(HANG, observed).await.context("it never comes to that")
}
