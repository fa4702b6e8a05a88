//! Rule 9, changing the spec: what its signs show while processes of the primary are suspended.
//!
//! # Section 1
//!
//! A held walsender shows its old `sync_priority` (1 or 0) until it resumes, and the new one right after SIGCONT. The
//! others show the new value at once. So `sync_priority` shows whether a walsender has applied a change. It is shown as
//! 0 while `flush_lsn` is NULL. `sync_state` is no sign, since it combines that priority with the setting of the
//! session that reads it. In state `startup` or `catchup` a walsender releases no commit.
//!
//! Look on a new connection: a session inside a long statement still shows its old setting. `pg_stat_replication` shows
//! these columns only to members of `pg_read_all_stats`.
//!
//! # Section 2
//!
//! The checkpointer maintains a shared flag that says whether commits wait at all. Only this flag counts, not the
//! setting of the session that commits.
//!
//! - **From an empty value to BLOCK with the checkpointer held:** a new session shows BLOCK and all priorities are 0,
//!   but commits return at once. A running checkpoint has the same effect, until the checkpointer handles the reload.
//! - After SIGCONT, the next probe waits in `SyncRep`. So a waiting probe is a valid sign.
//! - **From BLOCK to an empty value with the checkpointer held:** waiting commits continue to wait. They return without
//!   a warning after SIGCONT.
//!
//! The smallest commit that waits is `SELECT pg_logical_emit_message(true, 'prefix', '')`: 96 to 120 bytes of WAL and
//! one transaction id, and it touches no table. Clients of logical decoding that request messages see it. These do not
//! wait: this message under `local`; a non-transactional message; `pg_current_xact_id()`; an insert into a temporary or
//! unlogged table; `pg_create_restore_point`; `ALTER SYSTEM`; a rollback.
//!
//! # Section 5
//!
//! Without the WAL record of step (iii), the pause lasts up to `wal_receiver_status_interval`. While all commits wait,
//! no session writes WAL, and the standbys have already replied. A walsender releases commits only when a reply
//! arrives, not at a reload. One small WAL record makes all standbys reply at once. The barrier alone does not show the
//! problem, since it is passed while the commits still wait.
//!
//! # Section 6
//!
//! - A walsender that streams but has received no reply yet has a NULL `flush_lsn`. It shows priority 0 even if it has
//!   not reloaded and its old value names the standby. So a row with a NULL `flush_lsn` is no sign. When it resumes, it
//!   reloads before it reads replies.
//! - A walsender that connects during (i) and receives its first reply under the new value has the priority of the new
//!   value.
//! - After (i) is complete, a new walsender never shows a priority other than 0. *Source*: it handles a pending SIGHUP
//!   before `START_REPLICATION`.
//! - **A base backup or `pg_receivewal` under a member name** keeps a NULL `flush_lsn`, and so delays (i) until it
//!   ends. Keepers run them under another name.
//! - **The name in BLOCK.** A standby that uses an ordinary reserved name, in any letter case, releases commits.
//!   PostgreSQL cuts `application_name` at 63 bytes, but not the names in `synchronous_standby_names`. So no standby
//!   can match a longer name: one that is configured with exactly this name has priority 0.

use crate::commit::SentCommit;
use crate::harness::{eventually, source};
use crate::node::FactNode;
use crate::processes::{HeldProcess, checkpointer};
use crate::stage::{FactStage, any, meanwhile};
use postgres::session::primary::WalsenderRow;
use shared::ids::NodeId;
use shared::spec::{BLOCKING_NAME, SyncSpec};
use std::process::Stdio;

/// In seconds; so long that no standby replies by itself during a test (`stage::FACT_LIMIT`).
const SILENCE: (&str, &str) = ("wal_receiver_status_interval", "600");

fact!(
    held_walsender,
    "1 (sync_priority of a held walsender)",
    "a walsender held across a reload shows its old priority until it goes on, the others the new one"
);

pub async fn held_walsender(stage: &FactStage) {
    let mut a = stage.primary(1, &[]).await;
    let (b, c) = (stage.standby(2, &a).await, stage.standby(3, &a).await);
    let both = any(2, &[&b, &c]);
    let one = any(1, &[&b, &c]);
    a.apply_spec(&both).await;
    a.sees(&b, "counts", |row| row.sync_priority == 1).await;
    let changes =
        [(SyncSpec::blocking_setting(), 0), (one.clone(), 1), (String::new(), 0), (one, 1)];
    for (spec, priority) in changes {
        let held = HeldProcess::new(a.walsender_of(&b).await.unwrap().pid).await;
        a.apply_spec(&spec).await;
        a.sees(&c, "the other one follows", |row| row.sync_priority == priority).await;
        let old = 1 - priority;
        meanwhile("the held walsender's old priority", async || {
            let row = a.walsender_of(&b).await.unwrap();
            let fine = row.sync_priority == old && row.flush_lsn.is_some();
            if fine { Ok(()) } else { Err(format!("{row:?} under '{spec}'")) }
        })
        .await;
        drop(held);
        a.sees(&b, "it follows too", |row| row.sync_priority == priority).await;
    }
}

fact!(
    held_checkpointer,
    "2 (checkpointer and probe)",
    "while the checkpointer is held, commits return under the blocking spec and wait under none, whatever a new connection shows; a probe shows what is"
);

pub async fn held_checkpointer(stage: &FactStage) {
    let mut a = stage.primary(1, &[]).await;
    SentCommit::probe(&a).await.returns().await;

    let held = HeldProcess::new(checkpointer(&a)).await;
    a.apply_spec(&SyncSpec::blocking_setting()).await;
    for _ in 0..3 {
        SentCommit::probe(&a).await.returns().await;
    }
    drop(held);
    let mut waiting = SentCommit::first_that_waits(&a).await;
    waiting.waits(&a).await;

    // For a change to asynchronous replication, only a probe that returns by itself is a proof (C18).
    let held = HeldProcess::new(checkpointer(&a)).await;
    a.apply_spec("").await;
    waiting.waits(&a).await;
    SentCommit::probe(&a).await.waits(&a).await;
    drop(held);
    waiting.returns().await;
    SentCommit::probe(&a).await.returns().await;
}

fact!(
    null_flush,
    "6 (walsenders that connect in between)",
    "a walsender whose flush_lsn is NULL shows priority 0 although the spec in force names it"
);

pub async fn null_flush(stage: &FactStage) {
    let mut a = stage.primary(1, &[]).await;
    let b = stage.standby(2, &a).await;
    let c = NodeId(3);
    let spec = format!("ANY 1 ({}, {})", b.name(), c.application_name());
    a.apply_spec(&spec).await;
    a.sees(&b, "counts", |row| row.sync_priority == 1).await;

    // The standby streams, but does not report its flush position.
    let target = stage.place.path().join("received");
    postgres::durable::create_dir(&target, 0o700, &stage.place.owner).unwrap();
    let mut command = a.instance.owner.command(a.instance.programs.dir().join("pg_receivewal"));
    command.arg("-D").arg(&target).arg("--no-loop");
    command.arg("--dbname").arg(source(&a.instance).conninfo(&c.application_name(), &[]));
    command.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    let mut receiver = command.spawn().unwrap();
    let row_of_c = async || {
        let rows = a.connect().await.replication().await.unwrap();
        rows.into_iter().find(|row| row.application_name == c.application_name())
    };
    let is_silent = |row: &WalsenderRow| row.state == "streaming" && row.flush_lsn.is_none();
    eventually("a walsender without an answer", async || match row_of_c().await {
        Some(row) if is_silent(&row) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    a.connect().await.write_record().await.unwrap();
    meanwhile("a NULL flush_lsn hides the priority", async || match row_of_c().await {
        Some(row) if is_silent(&row) && row.sync_priority == 0 => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    receiver.kill().await.unwrap();
}

fact!(
    blocking_name,
    "6 (walsenders that connect in between)",
    "no standby matches a blocking name of 64 or more bytes; an ordinary reserved name is matched in any letter case"
);

pub async fn blocking_name(stage: &FactStage) {
    let mut a = stage.primary(1, &[]).await;
    let mut b = stage.standby(2, &a).await;
    let upstream = source(&a.instance);

    a.apply_spec("ANY 1 (reserved)").await;
    let mut commit = SentCommit::probe(&a).await;
    commit.waits(&a).await;
    b.apply(&[("primary_conninfo", &upstream.conninfo("ReServed", &[]))]).await;
    eventually("a walsender of that name", async || {
        let rows = a.connect().await.replication().await.unwrap();
        let counts = rows.iter().any(|row| {
            row.application_name == "ReServed" && row.state == "streaming" && row.sync_priority == 1
        });
        if counts { Ok(()) } else { Err(format!("{rows:?}")) }
    })
    .await;
    a.connect().await.write_record().await.unwrap();
    commit.returns().await;

    a.apply_spec(&SyncSpec::blocking_setting()).await;
    b.apply(&[("primary_conninfo", &upstream.conninfo(BLOCKING_NAME, &[]))]).await;
    let cut = &BLOCKING_NAME[..63];
    eventually("a walsender of that name", async || {
        let rows = a.connect().await.replication().await.unwrap();
        let fine = rows.iter().all(|row| {
            row.application_name == cut && row.flush_lsn.is_some() && row.sync_priority == 0
        }) && rows.len() == 1;
        if fine { Ok(()) } else { Err(format!("{rows:?}")) }
    })
    .await;
    SentCommit::probe(&a).await.waits(&a).await;
}

fact!(
    probe,
    "2 (checkpointer and probe)",
    "pg_logical_emit_message(true, ...) waits for standbys under on and remote_apply and not under local; outside of a transaction it never waits"
);

pub async fn probe(stage: &FactStage) {
    const MESSAGE: &str = "SELECT pg_logical_emit_message(true, 'pgtandem', '')";
    const OUTSIDE: &str = "SELECT pg_logical_emit_message(false, 'pgtandem', '')";
    let a = stage.primary(1, &[("synchronous_standby_names", &SyncSpec::blocking_setting())]).await;
    SentCommit::probe(&a).await.waits(&a).await;
    for level in ["on", "remote_apply"] {
        SentCommit::of(&a, level, MESSAGE).await.waits(&a).await;
    }
    SentCommit::of(&a, "local", MESSAGE).await.returns().await;
    SentCommit::of(&a, "on", OUTSIDE).await.returns().await;
    a.connect().await.write_record().await.unwrap();
}

fact!(
    own_record,
    "5 (cost)",
    "after (ii) commits go on waiting for the next answer of the standbys; one record makes them answer at once"
);

pub async fn own_record(stage: &FactStage) {
    let mut a = stage.primary(1, &[]).await;
    let mut b = stage.standby(2, &a).await;
    b.apply(&[SILENCE]).await;
    block(&mut a, &b).await;
    let mut commit = SentCommit::probe(&a).await;
    commit.waits(&a).await;
    a.streams_to(&b).await;

    a.apply_spec(&any(1, &[&b])).await;
    a.sees(&b, "counts", |row| row.sync_priority == 1).await;
    commit.waits(&a).await;
    a.connect().await.write_record().await.unwrap();
    commit.returns().await;
}

/// Step (i) of rule 9 with its signs, for a single standby.
async fn block(a: &mut FactNode, b: &FactNode) {
    a.apply_spec(&SyncSpec::blocking_setting()).await;
    a.sees(b, "the sign of (i)", |row| row.flush_lsn.is_some() && row.sync_priority == 0).await;
    SentCommit::first_that_waits(a).await;
}
