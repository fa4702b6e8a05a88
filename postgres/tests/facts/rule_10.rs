//! Rule 10, connecting: a diverged standby can acknowledge commits (C5), and PostgreSQL
//! rejects a standby whose slot does not exist.
//!
//! # Section 8
//!
//! **C5, a diverged standby.** With A down, commits on C wait. With A started as a diverged standby of C, INSERTs on C
//! are acknowledged, and A has none of them. A slot that exists does not prevent this, nor does
//! `recovery_target_timeline = current`.
//!
//! PostgreSQL refuses A only if its log ends in a later WAL segment than the fork:
//! `requested starting point 0/2000000 on timeline 1 is not in this server's history`. The walreceiver requests WAL
//! from the start of a segment, so a fork in the same segment passes. Commits of C past the end of A's log are not
//! acknowledged.
//!
//! **A missing slot refuses a standby.** If `primary_slot_name` names a slot that does not exist:
//! `ERROR: replication slot "s_a_7" does not exist`. The row remains in `startup` with a NULL `flush_lsn`, and no
//! commit is acknowledged.
//!
//! # Section 14
//!
//! A is the primary, W its standby, and D streams from W through a slot on W. `pg_create_physical_replication_slot` and
//! `pg_replication_slot_advance` work during recovery.
//!
//! - W reports to a role with `pg_read_all_stats`: `pg_is_in_recovery()`, and in `pg_stat_wal_receiver` the `status`
//!   `streaming`, the `slot_name`, and the timeline that it receives, `received_tli`. After its promotion there is no
//!   row.
//! - When W is promoted, **the walsender of D remains the same process**. D follows to the new timeline by itself, and
//!   counts under `ANY 1 (D)` (C20). After the walsender is terminated and the slot dropped, D cannot connect again.
//! - *Source*: a walreceiver requests WAL from the start of its segment, not from its own position. So W accepts a D
//!   that is ahead of it in the same segment, and the first reply of D reports a flush position that W never had.
//!   PostgreSQL refuses D only if a whole segment lies between them
//!   (`requested starting point ... is ahead of the WAL flush position`). The walreceiver then retries. It does not
//!   mean that W lacks WAL.

use crate::commit::SentCommit;
use crate::stage::{FactStage, any, holds, meanwhile};
use postgres::postmaster::ServerSignal;
use postgres::session::PostgresSession;
use postgres::session::slots::SlotCreation;
use shared::ids::{Ticket, TimelineId};
use shared::spec::SyncSpec;

/// More than C will write, within the segment of the fork; otherwise PostgreSQL itself rejects the standby.
const TAIL: &str = "SELECT pg_logical_emit_message(true, '', repeat('x', 1000000))";

fact!(
    diverged_standby,
    "8 (C5)",
    "a diverged standby releases commits that it does not have, with an existing slot; a slot that does not exist refuses it"
);

pub async fn diverged_standby(stage: &FactStage) {
    let mut a = stage.primary(1, &[]).await;
    let mut c = stage.standby(3, &a).await;
    a.connect().await.execute("CREATE TABLE t (n int)").await.unwrap();
    a.streams_to(&c).await;
    c.apply(&[("primary_conninfo", "")]).await;
    let fork = c.sealed().await;

    // A has WAL that no other node has, and C is promoted without it.
    a.connect().await.execute(TAIL).await.unwrap();
    let tail = a.flushed().await;
    a.stop(ServerSignal::ImmediateStop).await;
    c.write(&[("synchronous_standby_names", &any(1, &[&a]))]);
    c.apply(&[("primary_conninfo", "")]).await;
    c.promote().await;
    let mut commit = SentCommit::of(&c, "on", "INSERT INTO t VALUES (1)").await;
    commit.waits(&c).await;

    // Rule 10: the slot of an admission that was not granted.
    let slot = a.id.admission_slot(Ticket(9));
    a.instance.data_dir.set_standby(&a.instance.owner).unwrap();
    a.follow(&c, &slot);
    a.start().await;
    a.logs(&format!("replication slot \"{slot}\" does not exist")).await;
    meanwhile("no answer of A counts", async || match c.walsender_of(&a).await {
        Some(row) if row.flush_lsn.is_some() => Err(format!("{row:?}")),
        Some(_) | None => Ok(()),
    })
    .await;
    commit.waits(&c).await;

    // The hole: the same standby with the slot.
    assert_eq!(c.connect().await.create_slot(&slot, false).await.unwrap(), SlotCreation::Now);
    commit.returns().await;
    SentCommit::of(&c, "on", "INSERT INTO t VALUES (2)").await.returns().await;
    let end = c.flushed().await;
    assert!(fork < end && end < tail, "fork {fork}, C {end}, A {tail}");
    let on_a = a.connect().await;
    assert!(holds(&on_a, "pg_is_in_recovery()").await);
    assert!(holds(&on_a, "NOT EXISTS (SELECT FROM t)").await, "A has the rows");
}

fact!(
    promoted_upstream,
    "14",
    "a slot can be made on a standby, which says what it streams; who streams from it stays connected when it is promoted, and counts"
);

/// C20: only dropping its slot ends an existing walsender.
pub async fn promoted_upstream(stage: &FactStage) {
    let a = stage.primary(1, &[]).await;
    a.connect().await.execute("CREATE TABLE t (n int)").await.unwrap();
    let mut w = stage.standby(2, &a).await;
    let own = w.id.admission_slot(Ticket(3));
    assert_eq!(a.connect().await.create_slot(&own, true).await.unwrap(), SlotCreation::Now);
    w.follow(&a, &own);
    w.apply(&[("primary_slot_name", &own)]).await;
    let session = w.connect().await;
    crate::harness::eventually("what a standby streams", async || {
        let stream = session.stream().await.unwrap();
        let expected = Some((own.clone(), TimelineId(1)));
        if stream.in_recovery && stream.receives == expected {
            Ok(())
        } else {
            Err(format!("{stream:?}"))
        }
    })
    .await;

    let mut d = stage.copy(3, &w).await;
    let slot = d.id.admission_slot(Ticket(4));
    assert_eq!(session.create_slot(&slot, true).await.unwrap(), SlotCreation::Now);
    d.follow(&w, &slot);
    d.apply(&[("primary_slot_name", &slot)]).await;
    let through = |session: PostgresSession| async move {
        let slots = session.slots().await.unwrap();
        slots.into_iter().find_map(|found| found.active_pid)
    };
    crate::harness::eventually("a stream through the slot", async || {
        through(w.connect().await).await.map(drop).ok_or("no process uses it".to_owned())
    })
    .await;
    let before = through(w.connect().await).await;

    w.write(&[("synchronous_standby_names", &SyncSpec::blocking_setting())]);
    w.apply(&[("primary_conninfo", "")]).await;
    w.promote().await;
    let stream = w.connect().await.stream().await.unwrap();
    assert!(!stream.in_recovery && stream.receives.is_none(), "{stream:?}");
    let mut commit = SentCommit::of(&w, "on", "INSERT INTO t VALUES (1)").await;
    commit.waits(&w).await;
    w.streams_to(&d).await;
    assert_eq!(through(w.connect().await).await, before, "the walsender is another one");

    // Without rule 9 (i), this standby could acknowledge commits, whatever log it has.
    w.apply_spec(&any(1, &[&d])).await;
    w.connect().await.write_record().await.unwrap();
    commit.returns().await;
    w.apply_spec(&SyncSpec::blocking_setting()).await;
    let mut commit = SentCommit::of(&w, "on", "INSERT INTO t VALUES (2)").await;
    assert!(w.connect().await.drop_slot(&slot).await.unwrap());
    w.apply_spec(&any(1, &[&d])).await;
    meanwhile("the standby does not return without the slot", async || {
        match w.walsender_of(&d).await {
            Some(row) if row.flush_lsn.is_some() => Err(format!("{row:?}")),
            Some(_) | None => Ok(()),
        }
    })
    .await;
    commit.waits(&w).await;
}
