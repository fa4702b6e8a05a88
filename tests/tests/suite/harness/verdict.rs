//! Tests the verdict itself on a real cluster with errors.

use anyhow::{Context as _, Result, ensure};
use tests::harness::TestCluster;

/// An error, and the verdict's message.
const MISTAKES: [(&str, &str); 4] = [
    ("delete from ledger where ctid = (select ctid from ledger order by at limit 1)", "is lost"),
    ("insert into ledger select * from ledger order by at desc limit 1", "is there 2 times"),
    ("insert into ledger (writer, id) values (77, 1)", "never written"),
    ("select no_such_column", "no_such_column\" does not exist"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sees_what_is_wrong() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let workload = cluster.workload().await?;
    workload.acknowledges(20).await?;
    let sql = cluster.primary().await?.sql().await?;
    for (mistake, _) in MISTAKES {
        // One of the statements fails, which is the error in this case.
        drop(sql.run(mistake).await);
    }
    let verdict = cluster.verdict(workload).await.err().context("the verdict finds no fault")?;
    let verdict = format!("{verdict:#}");
    for (mistake, finding) in MISTAKES {
        ensure!(verdict.contains(finding), "'{mistake}' is not seen: {verdict}");
    }
    cluster.pass()
}
