//! Drivers for Java, Go and Python with the strings of `pgtandem app create`, through a failover and a switchover,
//! and with query timeouts while commits wait.

use anyhow::{Result, ensure};
use std::fs::{self, File};
use std::path::Path;
use tests::clients::drivers::{self, NEWEST, PROGRAMS, RETRYING};
use tests::harness::ClusterBuilder;
use tests::harness::TestCluster;
use tests::harness::site::{NetworkSite, host_of};
use tests::harness::wait::{DEADLINE, eventually};
use tests::network::{PacketMatch, TestNetwork, WireQuality};
use tokio::process::Command;

/// The table of the programs of [`RETRYING`], each of which has its own role.
const ORDERS: &str = "create table orders (id int, driver name default current_user, primary key (id, driver)); \
    grant insert on orders to public";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java and Go: make test-drivers"]
async fn write_to_each_primary() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let (workload, dir) = (cluster.workload().await?, cluster.sandbox().dir("drivers")?);
    let (root, mut running) = (format!("--save-root={}/root.crt", dir.display()), Vec::new());
    for (name, script) in PROGRAMS {
        let driver = name.trim_end_matches("_newest");
        let created = cluster.pgtandem(&["app", "create", name, "--client", driver, &root]).await?;
        ensure!(created.code == 0, "{created:?}");
        let built = dir.join(format!("{name}-program"));
        let mut program = Command::from(drivers::command(script, &built, created.text("uri")));
        running.push(program.stdout(File::create(dir.join(name))?).kill_on_drop(true).spawn()?);
    }
    let all_write = async || {
        cluster.settled().await?;
        let end = format!(" {}\n", cluster.primary().await?.port());
        let is_late =
            |name: &&str| !fs::read_to_string(dir.join(name)).is_ok_and(|it| it.ends_with(&end));
        eventually("rows on the primary", 3 * DEADLINE, async || {
            Ok(PROGRAMS
                .map(|(name, _)| name)
                .into_iter()
                .find(is_late)
                .map_or(Ok(()), |name| Err(name.to_owned())))
        })
        .await
    };
    all_write().await?;
    let old = cluster.primary().await?;
    old.kill_both()?;
    all_write().await?;
    // The first host of each string is a standby from here on.
    old.start_keeper()?;
    cluster.settled().await?;
    cluster.perform(&["set", "node", old.name(), "candidate-priority", "0"]).await?;
    cluster.perform(&["switchover"]).await?;
    all_write().await?;
    drop(running);
    for (name, _) in PROGRAMS {
        let acknowledged = fs::read_to_string(dir.join(name))?;
        let rows = cluster
            .pgtandem_as_text(&["psql", "-XAt", "-F ", "-Upostgres", name, "-c", "table numbers"])
            .await?;
        ensure!(
            acknowledged.lines().all(|row| rows.stdout.lines().any(|it| it == row)),
            "{name} lost a row: {rows:?}"
        );
    }
    cluster.verdict(workload).await.map(drop)
}

#[test]
#[ignore = "needs Java and Go: make test-drivers"]
fn timeouts_and_retries_lose_no_row() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site =
            NetworkSite::start(&network, TestCluster::builder(), 3, ClusterBuilder::on).await?;
        let (cluster, workload) = (site.cluster(), site.cluster().workload().await?);
        let (old, standbys) = (cluster.primary().await?, cluster.standbys().await?);
        let (sql, dir) = (old.sql().await?, cluster.sandbox().dir("drivers")?);
        // The commits have to wait until each driver has retried, however slow the machine is.
        cluster.perform(&["pause"]).await?;
        sql.run(ORDERS).await?;
        let mut running = Vec::new();
        for (name, script) in RETRYING {
            sql.run(&format!("create role {name} login")).await?;
            let uri =
                format!("postgresql://{}/postgres?user={name}&sslmode=disable", old.address());
            let built = dir.join(format!("{name}-program"));
            let mut program = Command::from(drivers::command(script, &built, &uri));
            program.stdout(File::create(dir.join(name))?).kill_on_drop(true);
            running.push(program.spawn()?);
            more_answers(&dir, &[name], 1).await?;
        }
        site.cut_between(old, &standbys)?;
        let names = RETRYING.map(|(name, _)| name);
        // A commit that was confirmed before the cut, one that times out, and its retry.
        more_answers(&dir, &names, 3).await?;
        for program in &mut running {
            program.kill().await?;
        }
        old.kill_all()?;
        cluster.perform(&["resume"]).await?;
        cluster.settled().await?;
        let new = cluster.primary().await?.sql().await?;
        let mut wrong = Vec::new();
        for name in names {
            let query = format!("select 'stored ' || id from orders where driver = '{name}'");
            let kept: Vec<String> = new.column(&query).await?;
            let answers = answers(&dir, name)?;
            let (stored, failed): (Vec<_>, Vec<_>) =
                answers.iter().partition(|answer| answer.starts_with("stored "));
            let lost = stored.iter().filter(|answer| !kept.contains(answer)).count();
            // Without both kinds of answers, the driver was not tested.
            if lost > 0 || stored.is_empty() || failed.len() < 2 {
                let stored = stored.len();
                wrong.push(format!("{name}: {lost} of {stored} rows are lost; errors: {failed:?}"));
            }
        }
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
        site.heal_between(old, &standbys)?;
        old.start_keeper()?;
        cluster.verdict(workload).await.map(drop)
    })
}

/// The complete lines that a program of [`RETRYING`] has printed.
fn answers(dir: &Path, name: &str) -> Result<Vec<String>> {
    let text = fs::read_to_string(dir.join(name))?;
    Ok(text
        .split_inclusive('\n')
        .filter_map(|line| line.strip_suffix('\n'))
        .map(str::to_owned)
        .collect())
}

/// Waits until each of these programs has printed this number of further answers.
async fn more_answers(dir: &Path, names: &[&str], more: usize) -> Result<()> {
    let wanted = names.iter().map(|name| Ok((name, answers(dir, name)?.len() + more)));
    for (name, wanted) in wanted.collect::<Result<Vec<_>>>()? {
        eventually(&format!("{more} answers of {name}"), 3 * DEADLINE, async || {
            let answers = answers(dir, name)?;
            Ok(if answers.len() >= wanted { Ok(()) } else { Err(format!("{:?}", answers.last())) })
        })
        .await?;
    }
    Ok(())
}

/// After a silent host, it has a millisecond for each further one, which is enough on loopback.
#[test]
#[ignore = "needs Java: make test-drivers"]
fn a_current_pgjdbc_gets_past_a_silent_host() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site =
            NetworkSite::start(&network, TestCluster::builder(), 3, ClusterBuilder::on).await?;
        let (cluster, workload) = (site.cluster(), site.workload().await?);
        let dir = cluster.sandbox().dir("drivers")?;
        let root = format!("--save-root={}/root.crt", dir.display());
        let created =
            cluster.pgtandem(&["app", "create", "jdbc", "--client", "jdbc", &root]).await?;
        ensure!(created.code == 0, "{created:?}");
        let old = cluster.primary().await?;
        network.drop_packets(&[PacketMatch {
            to: Some(host_of(old)?.address()),
            ..PacketMatch::default()
        }])?;
        old.kill_all()?;
        cluster.settled().await?;
        let distance = WireQuality { delay_ms: 20, rate_kbit: None };
        let wire = network.slow_link(host_of(cluster.primary().await?)?, distance)?;
        let mut java = Command::new("java");
        let jar = format!("{NEWEST}/pgjdbc/postgresql.jar");
        java.args(["-cp", &jar, "JdbcRows.java", created.text("uri")]);
        java.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/clients"));
        let running = java.stdout(File::create(dir.join("rows"))?).kill_on_drop(true).spawn()?;
        eventually("a row", DEADLINE, async || {
            Ok(if fs::metadata(dir.join("rows"))?.len() > 0 {
                Ok(())
            } else {
                Err("none".to_owned())
            })
        })
        .await?;
        drop((running, wire));
        network.drop_packets(&[])?;
        old.start_keeper()?;
        cluster.verdict(workload).await.map(drop)
    })
}
