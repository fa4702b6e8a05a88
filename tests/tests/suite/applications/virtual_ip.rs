//! The address that follows the primary.

use anyhow::{Result, ensure};
use tests::clients::{ClientKind, uris};
use tests::harness::site::NetworkSite;
use tests::harness::sql::SqlSession;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterBuilder, TestCluster};
use tests::network::{TestNetwork, VIRTUAL_IP};

#[test]
fn follows_a_switchover_and_a_lost_host() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site = NetworkSite::start(
            &network,
            TestCluster::builder(),
            3,
            ClusterBuilder::with_virtual_ip_on,
        )
        .await?;
        let cluster = site.cluster();
        let workload = cluster.workload().await?;
        commits_there().await?;
        cluster.perform(&["switchover"]).await?;
        commits_there().await?;
        cluster.settled().await?;
        let printed = uris(cluster, ClientKind::Sqlx, &[]).await?;
        ensure!(
            printed == [format!("postgres://postgres@{VIRTUAL_IP}:5432/postgres")],
            "{printed:?}"
        );
        let old = cluster.primary().await?;
        old.power_off()?;
        commits_there().await?;
        old.power_on()?;
        old.start_keeper()?;
        cluster.settled().await?;
        commits_there().await?;
        cluster.verdict(workload).await.map(drop)
    })
}

async fn commits_there() -> Result<()> {
    eventually("a commit at the virtual IP", DEADLINE, async || {
        let commit = async {
            let session = SqlSession::connect((VIRTUAL_IP, 5432).into()).await?;
            session.run("select pg_logical_emit_message(true, '', '')").await
        };
        Ok(commit.await.map_err(|error| format!("{error:#}")))
    })
    .await
}
