//! What a container and its volume need of the programs.

use anyhow::{Result, ensure};
use tests::harness::process::command;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, NodeOptions, TestCluster, binaries};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_programs_fit_into_a_pod() -> Result<()> {
    let arguments = vec!["--forward-postgres-log".to_owned()];
    let options = NodeOptions { arguments, ..NodeOptions::default() };
    let cluster = TestCluster::builder().node(options).start().await?;
    let node = cluster.node("node1")?;
    node.stop_keeper().await?;
    cluster.monitor().stop().await?;
    // Kubernetes does this at each start of a pod with `fsGroup`.
    let volumes = [node.pgdata(), node.state_dir(), cluster.monitor().data_dir()];
    ensure!(command("chmod".as_ref()).args(["-R", "g+rwX"]).args(volumes).status()?.success());
    cluster.monitor().start()?;
    cluster.monitor().ready().await?;
    node.start_keeper()?;
    cluster.settled().await?;

    node.sql().await?.run("do $$ begin raise log 'to standard error'; end $$").await?;
    eventually("the line in the keeper's log", DEADLINE, async || {
        let log = node.keeper_log()?;
        Ok(if log.contains("LOG:  to standard error") { Ok(()) } else { Err(log) })
    })
    .await?;
    the_command_needs_only_the_keepers_variables(&cluster, node)?;
    if cluster.monitor().access().is_secure() {
        the_certificate_has_the_names_of_services(&cluster, node).await?;
    }
    cluster.checks().without_workload().await
}

fn the_command_needs_only_the_keepers_variables(
    cluster: &TestCluster,
    node: &ClusterNode,
) -> Result<()> {
    let mut status = command(&binaries::ours("pgtandem")?);
    status.env("PGTANDEM_MONITOR", cluster.monitor().url());
    let output = status.env("PGTANDEM_STATE_DIR", node.state_dir()).arg("status").output()?;
    ensure!(String::from_utf8_lossy(&output.stdout).contains("node1"), "{output:?}");
    Ok(())
}

async fn the_certificate_has_the_names_of_services(
    cluster: &TestCluster,
    node: &ClusterNode,
) -> Result<()> {
    cluster.perform(&["set", "formation", "certificate-names", "db-rw,db-ro"]).await?;
    let root = node.state_dir().join("authorities.pem");
    let connects = async |name: &str| -> Result<bool> {
        let mut psql = command(&binaries::postgres("psql")?);
        let address = format!("host={name} hostaddr=127.0.0.1 port={} user=postgres", node.port());
        psql.args(["-Xwc", "select 1", &address]).env("PGSSLMODE", "verify-full");
        psql.env("PGSSLROOTCERT", &root);
        Ok(tokio::process::Command::from(psql).output().await?.status.success())
    };
    eventually("a verified connection", DEADLINE, async || {
        Ok(if connects("db-ro").await? { Ok(()) } else { Err("rejected".to_owned()) })
    })
    .await?;
    ensure!(connects("db-rw").await? && !connects("another").await?);
    let lost = cluster.pgtandem(&["set", "formation", "certificate-names", "db-rw"]).await?;
    ensure!(lost.code == 1 && lost.stdout.contains("lose the name db-ro"), "{lost:?}");
    Ok(())
}
