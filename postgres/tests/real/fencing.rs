//! The ways to end the service of a primary other than by a shutdown.

use crate::harness::{LIMIT, TestPlace, configure, connect, eventually, start, stop};
use postgres::postmaster::ServerSignal;
use postgres::session::{PostgresSession, SessionTarget};
use rustix::process::{Pid, Signal, kill_process};
use shared::ids::TimelineId;
use std::time::Duration;
use tokio::time::timeout;

#[tokio::test]
async fn a_suspended_server_answers_nothing_and_keeps_its_sessions() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let (server, session) = (start(&instance).await, connect(&instance).await);
    let _suspension = server.suspend().unwrap();
    eventually("the suspension", async || {
        server.is_suspended().then_some(()).ok_or_else(String::new)
    })
    .await;
    let mut query = std::pin::pin!(session.execute("SELECT 1"));
    assert!(timeout(Duration::from_millis(300), &mut query).await.is_err());
    // The kernel does this to a postmaster in the session of a keeper that ends.
    kill_process(Pid::from_raw(server.pid()).unwrap(), Signal::CONT).unwrap();
    assert!(server.is_suspended());
    server.resume().unwrap();
    query.await.unwrap();

    let _suspension = server.suspend().unwrap();
    server.quit_suspended().unwrap();
    session.execute("SELECT 1").await.unwrap_err();
    timeout(LIMIT, server.exited()).await.unwrap();
}

#[tokio::test]
async fn an_abandoned_suspension_ends_the_server_before_any_commit() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let server = start(&instance).await;
    let session = connect(&instance).await;
    assert!(server.stays_suspended());
    let suspension = server.suspend().unwrap();
    eventually("the suspension", async || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
        if status.contains("State:\tT") { Ok(()) } else { Err(status) }
    })
    .await;
    drop(suspension);
    timeout(LIMIT, session.execute("CREATE TABLE late ()")).await.unwrap().unwrap_err();
    timeout(LIMIT, server.exited()).await.unwrap();
}

/// Their kernel would answer the keepalives of their clients for ever.
#[tokio::test]
async fn an_abandoned_suspension_ends_the_sessions_of_a_postmaster_that_dies_or_continues() {
    let ends = async |signal| {
        let place = TestPlace::new();
        let instance = place.cluster("a").await;
        let server = start(&instance).await;
        let session = connect(&instance).await;
        let pid = session.backend_pid().await.unwrap();
        let suspension = server.suspend().unwrap();
        kill_process(Pid::from_raw(server.pid()).unwrap(), signal).unwrap();
        drop(suspension);
        eventually("the end of the session", async || {
            (!postgres::process::is_postgres_of(pid, &instance.data_dir.canonical()))
                .then_some(())
                .ok_or_else(String::new)
        })
        .await;
        timeout(LIMIT, server.exited()).await.unwrap();
    };
    tokio::join!(ends(Signal::KILL), ends(Signal::CONT));
}

#[tokio::test]
async fn an_immediate_shutdown_ends_the_sessions_of_a_hanging_postmaster() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let server = start(&instance).await;
    let session = connect(&instance).await;
    kill_process(Pid::from_raw(server.pid()).unwrap(), Signal::STOP).unwrap();
    server.stop(&[(ServerSignal::ImmediateStop, Duration::from_millis(200))]).await.unwrap_err();
    let committed = session.execute("CREATE TABLE late ()").await;
    server.resume().unwrap();
    timeout(LIMIT, server.exited()).await.unwrap();
    committed.unwrap_err();
}

/// PostgreSQL alone waits 5 s for a child, and for ever if its postmaster is stopped.
#[tokio::test]
async fn an_immediate_shutdown_waits_for_no_stopped_process() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let server = start(&instance).await;
    let session = connect(&instance).await;
    for pid in [session.backend_pid().await.unwrap(), server.pid()] {
        kill_process(Pid::from_raw(pid).unwrap(), Signal::STOP).unwrap();
    }
    server.stop(&[(ServerSignal::ImmediateStop, LIMIT)]).await.unwrap();
}

#[tokio::test]
async fn the_monitor_stops_only_a_synchronous_primary_of_a_former_timeline() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let (server, superuser) = (start(&instance).await, connect(&instance).await);
    superuser.execute("CREATE ROLE pgtandem_monitor LOGIN; CREATE ROLE app LOGIN").await.unwrap();
    superuser.ensure_stop_function().await.unwrap();
    let call = async |user, timeline| {
        let target = SessionTarget::socket(&instance, user, "postgres");
        let session = PostgresSession::connect(&target, LIMIT).await.unwrap();
        session.stop_former_primary(TimelineId(timeline)).await
    };
    call("pgtandem_monitor", 1).await.unwrap();
    connect(&instance).await;
    stop(&server, ServerSignal::FastStop).await;

    configure(&instance, &[("synchronous_standby_names", "gone")]);
    let server = start(&instance).await;
    call("app", 1).await.unwrap_err();
    call("pgtandem_monitor", 0).await.unwrap();
    // The stop may come before the answer.
    drop(call("pgtandem_monitor", 1).await);
    timeout(LIMIT, server.exited()).await.unwrap();
}
