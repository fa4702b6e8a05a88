//! Rule 3: the mark of `restore_command` shows that a standby acknowledges nothing more, before its replay has ended
//! and without SQL.
//!
//! # Section 10
//!
//! - **`restore_command` proves a seal without SQL, and before the end of replay.** The startup process runs it before
//!   each segment that it reads from `pg_wal`, and only while no walreceiver streams. It does not run while a query
//!   holds up replay, and a reload does not shorten that wait.
//! - **An exclusive lock on `pg_class` or `pg_authid` is replayed**, and blocks all logins on the standby. Their titles
//!   end with `waiting`. A promotion by the file `promote` needs no login, and ends the lock.

use crate::commit::SentCommit;
use crate::harness::{end_of_files, eventually};
use crate::node::FactNode;
use crate::rule_3::pair;
use crate::stage::{FACT_LIMIT, FactStage, LOOK, meanwhile};
use postgres::children::{ChildRole, ServerChild};
use postgres::postmaster::ServerSignal;
use postgres::replay_mark::{COMMAND, ReplayMark};
use postgres::session::{PostgresSession, SessionError};
use shared::ids::NodeId;

const SEGMENT: u64 = 16 << 20;

fn seal(node: &mut FactNode) {
    node.write(&[("primary_conninfo", ""), ("restore_command", COMMAND)]);
    ReplayMark::clear(&node.instance.data_dir).unwrap();
    node.server.signal(ServerSignal::Reload).unwrap();
}

fn mark(node: &FactNode) -> Result<ReplayMark, String> {
    ReplayMark::read(&node.instance.data_dir, SEGMENT).ok_or("no mark".to_owned())
}

async fn has_walreceiver(node: &FactNode) -> bool {
    let children = ServerChild::all(node.server.pid()).await;
    children.iter().any(|child| child.role == ChildRole::Walreceiver)
}

/// Starts a query on a standby that reads a table and never ends.
async fn report(node: &FactNode, table: &str) {
    let session = node.connect().await;
    session.execute(&format!("BEGIN; SELECT FROM {table}")).await.unwrap();
    tokio::spawn(async move {
        tokio::time::sleep(FACT_LIMIT).await;
        drop(session);
    });
}

fact!(
    before_the_end_of_replay,
    "10 (seal)",
    "while a query holds up replay, the walreceiver continues and there is no mark; after the query the mark appears at the next segment, and the standby acknowledges nothing more"
);

pub async fn before_the_end_of_replay(stage: &FactStage) {
    let (a, mut b) = pair(stage).await;
    let on_a = a.connect().await;
    on_a.execute("CREATE TABLE first (); CREATE TABLE second ()").await.unwrap();
    let created = a.flushed().await;
    let on_b = b.connect().await;
    eventually("the tables", async || {
        if on_b.replayed().await.unwrap() >= Some(created) { Ok(()) } else { Err(String::new()) }
    })
    .await;
    b.apply(&[("max_standby_streaming_delay", "-1"), ("max_standby_archive_delay", "-1")]).await;
    let first = b.connect().await;
    first.execute("BEGIN; SELECT FROM first").await.unwrap();
    report(&b, "second").await;
    for table in ["first", "second"] {
        on_a.execute(&format!("TRUNCATE {table}")).await.unwrap();
        on_a.switch_wal().await.unwrap();
    }
    on_a.write_record().await.unwrap();
    b.startup_waits_for("relation").await;

    seal(&mut b);
    meanwhile("no mark", async || mark(&b).map_or(Ok(()), |it| Err(format!("{it:?}")))).await;
    SentCommit::probe(&a).await.returns().await;
    let acknowledged = b.received().await.unwrap();

    drop(first);
    eventually("the mark", async || mark(&b)).await;
    assert!(!has_walreceiver(&b).await);
    let end = end_of_files(&b.instance).await;
    assert!(end >= acknowledged, "{end} of {acknowledged}");
    SentCommit::probe(&a).await.waits(&a).await;
    assert!(on_b.replayed().await.unwrap() < Some(end), "the second query holds up replay");
    assert_eq!(end_of_files(&b.instance).await, end);
}

fact!(
    with_a_locked_catalog,
    "10 (seal)",
    "a lock on a catalog reaches a standby and blocks its logins, as their titles show; the mark and the promotion need none, and the promotion ends the lock"
);

pub async fn with_a_locked_catalog(stage: &FactStage) {
    for catalog in ["pg_class", "pg_authid"] {
        let id = if catalog == "pg_class" { 1 } else { 3 };
        let a = stage.primary(id, &[]).await;
        let mut b = stage.standby(id + 1, &a).await;
        let (holder, writer) = (a.connect().await, a.connect().await);
        writer.write_record().await.unwrap();
        holder.execute(&format!("BEGIN; LOCK {catalog}")).await.unwrap();
        writer.write_record().await.unwrap();
        eventually("a login that waits", async || {
            match PostgresSession::connect(&b.target(), LOOK).await {
                Err(SessionError::Timeout { .. }) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        eventually("its title", async || {
            let children = ServerChild::all(b.server.pid()).await;
            let waits = children.iter().any(|child| child.waits_for_lock("pgtandem_keeper"));
            if waits { Ok(()) } else { Err(format!("{children:?}")) }
        })
        .await;

        seal(&mut b);
        eventually("the mark", async || mark(&b)).await;
        assert!(!has_walreceiver(&b).await);
        b.server.promote().await.unwrap();
        eventually("the promotion", async || {
            b.connect().await.flush_lsn().await.map_err(|it| it.to_string())
        })
        .await;
    }
}

fact!(
    at_the_end_of_a_timeline,
    "10 (seal)",
    "a walreceiver at the end of a timeline outlives the mark, and streams on its old connection unless it is ended"
);

pub async fn at_the_end_of_a_timeline(stage: &FactStage) {
    for (id, is_ended) in [(1, false), (3, true)] {
        let mut a = stage.primary(id, &[]).await;
        let mut b = stage.standby(id + 1, &a).await;
        // Holds the startup process before it replays the next timeline from an archive.
        let held = format!(
            "case %f in *.history) exit 1 ;; esac; [ -e hold ] || exit 1; touch held; \
             while [ -e hold ]; do sleep 0.01; done; cp {}/%f %p",
            a.instance.data_dir.join("pg_wal").display()
        );
        b.apply(&[("restore_command", &held), ("wal_retrieve_retry_interval", "50")]).await;
        a.stop(ServerSignal::FastStop).await;
        std::fs::write(a.instance.data_dir.join("standby.signal"), "").unwrap();
        a.start().await;
        a.sees(&b, "streams", |row| row.state == "streaming").await;
        let file = |name| b.instance.data_dir.join(name);
        let (hold, is_held) = (file("hold"), file("held"));
        std::fs::write(&hold, "").unwrap();
        a.promote().await;
        a.connect().await.write_record().await.unwrap();
        eventually("its search", async || is_held.metadata().map_err(|it| it.to_string())).await;
        seal(&mut b);
        b.apply(&[("primary_conninfo", "")]).await;
        std::fs::remove_file(hold).unwrap();
        eventually("the mark", async || mark(&b)).await;
        assert!(has_walreceiver(&b).await);
        if is_ended {
            ServerChild::end_upstream_clients(b.server.pid()).await;
            eventually("its end", async || {
                if has_walreceiver(&b).await { Err("it runs".to_owned()) } else { Ok(()) }
            })
            .await;
        }

        let old = b.id;
        b.id = NodeId(9);
        b.follow(&a, "");
        b.apply(&[("primary_slot_name", "")]).await;
        if !is_ended {
            b.id = old;
        }
        a.connect().await.write_record().await.unwrap();
        a.streams_to(&b).await;
    }
}
