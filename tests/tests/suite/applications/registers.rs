//! Registers and lists that several callers share behave like a single copy, whichever node is the primary.

#![expect(clippy::print_stdout, reason = "figures and faults, printed with --no-capture")]

use anyhow::{Context as _, Result, bail, ensure};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tests::harness::history::operations::{
    ClientOperation, FoundValue, INITIAL, OperationCall, OperationReply, tally,
};
use tests::harness::verdict::lists::FinalLists;
use tests::harness::verdict::registers::FinalRegisters;
use tests::harness::verdict::rows::WrongRows;
use tests::harness::verdict::{lists, read_lists, read_registers, registers};
use tests::harness::{InsertOutcome, TestCluster, WorkloadHistory};

const CALLERS: usize = 4;

/// Long enough for some thousand operations.
const A_WHILE: Duration = Duration::from_secs(3);

/// The errors in the operations of a history.
fn wrong(
    operations: Vec<ClientOperation>,
    last: &FinalRegisters,
    items: &FinalLists,
) -> Vec<String> {
    let history = WorkloadHistory::new(Vec::new(), Instant::now()).with_operations(operations);
    let found: [WrongRows; 2] = [registers::check(&history, last), lists::check(&history, items)];
    found.into_iter().flat_map(|wrong| [wrong.lost, wrong.other].concat()).collect()
}

/// A copy of the history with a different outcome of the newest suitable operation.
fn doctored(
    operations: &[ClientOperation],
    another: impl Fn(&ClientOperation, &OperationReply) -> Option<InsertOutcome<OperationReply>>,
) -> Result<Vec<ClientOperation>> {
    let mut doctored = operations.to_vec();
    for operation in doctored.iter_mut().rev() {
        let Some((reply, _)) = operation.reply() else { continue };
        if let Some(outcome) = another(operation, reply) {
            operation.outcome = outcome;
            return Ok(doctored);
        }
    }
    bail!("no operation is fit for it")
}

fn instead(reply: &OperationReply, found: FoundValue) -> InsertOutcome<OperationReply> {
    InsertOutcome::Acknowledged(OperationReply { found, ..*reply })
}

/// Whether a register was certainly written before an operation began.
fn was_written_before(operations: &[ClientOperation], later: &ClientOperation) -> bool {
    let saw_a_value = |earlier: &ClientOperation| {
        let reply = earlier.reply().filter(|(_, ended)| *ended < later.started);
        reply.is_some_and(|(reply, _)| reply.found != FoundValue::Value(INITIAL))
    };
    let same = |earlier: &&ClientOperation| earlier.call.register() == later.call.register();
    operations.iter().filter(same).any(saw_a_value)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn behave_like_a_single_copy() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let mut workload = cluster.workload().await?;
    workload.start_callers(CALLERS);
    workload.goes_on_for(A_WHILE).await?;
    cluster.primary().await?.crash_postgres().await?;
    workload.callers_go_on().await?;
    cluster.settled().await?;
    cluster.perform(&["switchover"]).await?;
    workload.callers_go_on().await?;
    workload.goes_on_for(A_WHILE).await?;
    let old = cluster.primary().await?;
    old.kill_both()?;
    workload.callers_go_on().await?;
    cluster.settled().await?;
    old.start_keeper()?;
    cluster.settled().await?;
    workload.callers_go_on().await?;
    let history = cluster.verdict(workload).await?;
    println!("{}\n{}", history.summary(), tally(history.operations()));
    let replies = history.operations().iter().filter_map(ClientOperation::reply);
    let reigns: BTreeSet<_> = replies.map(|(reply, _)| reply.reign).collect();
    ensure!(reigns.len() > 2, "{reigns:?}");
    let sql = cluster.primary().await?.sql().await?;
    is_not_blind(history.operations(), &read_registers(&sql).await?, &read_lists(&sql).await?)
}

/// Changing one outcome in a valid history must make it invalid.
fn is_not_blind(
    operations: &[ClientOperation],
    last: &FinalRegisters,
    items: &FinalLists,
) -> Result<()> {
    ensure!(wrong(operations.to_vec(), last, items).is_empty());
    let stale = doctored(operations, |operation, reply| {
        let fit = matches!(operation.call, OperationCall::Read(_))
            && was_written_before(operations, operation)
            && reply.found != FoundValue::Value(INITIAL);
        fit.then(|| instead(reply, FoundValue::Value(INITIAL)))
    })?;
    let refused = doctored(operations, |operation, _| {
        let written = FoundValue::Value(operation.call.writes()?);
        let saw_it = |other: &&ClientOperation| {
            other.started != operation.started
                && other.reply().is_some_and(|(reply, _)| reply.found == written)
        };
        operations.iter().find(saw_it).map(|_| InsertOutcome::Refused("doctored".to_owned()))
    })?;
    let shortened = doctored(operations, |_, reply| match &reply.found {
        FoundValue::Items(items) if items.len() > 20 => {
            Some(instead(reply, FoundValue::Items(items.iter().take(2).copied().collect())))
        }
        FoundValue::Items(_) | FoundValue::Value(_) | FoundValue::Nothing => None,
    })?;
    for (doctored, finding) in [
        (stale, "not linearizable"),
        (refused, "was read, but never written"),
        (shortened, "is not in the order of time"),
    ] {
        let wrong = wrong(doctored, last, items);
        ensure!(wrong.iter().any(|text| text.contains(finding)), "{finding}: {wrong:?}");
        println!("{}", wrong.join("\n"));
    }
    Ok(())
}

/// A manual change of the data, and the verdict's message.
const MISTAKES: [(&str, &str); 4] = [
    ("update registers set value = 0", "not linearizable"),
    ("delete from registers where key = 9", "RegisterKey(9) is not there"),
    ("update lists set items = items[2:]", "acknowledged and lost"),
    ("update lists set items = items || items[1]", "twice, at"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manual_changes_are_detected() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let mut workload = cluster.workload().await?;
    workload.start_callers(CALLERS);
    workload.callers_go_on().await?;
    workload.acknowledges(200).await?;
    let sql = cluster.primary().await?.sql().await?;
    for (mistake, _) in MISTAKES {
        sql.run(mistake).await?;
    }
    workload.callers_go_on().await?;
    let verdict = cluster.verdict(workload).await.err().context("the verdict finds no fault")?;
    let verdict = format!("{verdict:#}");
    for (mistake, finding) in MISTAKES {
        ensure!(verdict.contains(finding), "'{mistake}' is not seen: {verdict}");
    }
    cluster.pass()
}
