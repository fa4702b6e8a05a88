//! Measures how long writes stop for a major upgrade under load: `make bench-upgrade`.

use anyhow::{Context as _, Result};
use clap::Parser;
use std::io::{Write as _, stdout};
use std::time::{Duration, Instant};
use tests::harness::load::{BackgroundLoad, RepeatedWork, transfer};
use tests::harness::scratch::{program_as_postgres, run};
use tests::harness::versions::programs_of;
use tests::harness::{ClientWorkload, ClusterNode, NodeOptions, TestCluster};
use tokio_postgres::config::TargetSessionAttrs;

const TO: u32 = 18;

const CLIENTS: usize = 8;

/// Between two transactions of each client.
const INTERVAL: Duration = Duration::from_millis(40);

/// The rules whose events divide the outage, each with the part that it ends.
const PARTS: [(&str, &str); 5] = [
    ("drained", "stop"),
    ("upgrade-converted", "pg_upgrade and package"),
    ("upgrade-decided", "assembly"),
    ("elected", "switch and election"),
    ("operation-done", "promotion"),
];

#[derive(Parser)]
struct BenchOptions {
    /// The old major versions
    #[arg(long, value_delimiter = ',', default_value = "15,17")]
    from: Vec<u32>,
    /// The databases
    #[arg(long, value_delimiter = ',', default_value = "small,tables,large")]
    size: Vec<DatabaseShape>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum DatabaseShape {
    /// 1 GB in pgbench's tables
    Small,
    /// 150 MB, and 1,000 more tables, each with a key and TOAST
    Tables,
    /// 10 GB in pgbench's tables
    Large,
}

#[tokio::main]
async fn main() -> Result<()> {
    let options = BenchOptions::parse();
    for shape in options.size {
        for from in &options.from {
            measure(*from, shape).await?;
        }
    }
    Ok(())
}

async fn measure(from: u32, shape: DatabaseShape) -> Result<()> {
    let options = NodeOptions::default().with_versions(&[from, TO])?;
    let builder = (0..3).fold(TestCluster::timed(), |all, _| all.node(options.clone()));
    let cluster = builder.untraced().start().await?;
    let scale = match shape {
        DatabaseShape::Small => 70,
        DatabaseShape::Tables => 10,
        DatabaseShape::Large => 700,
    };
    cluster.create_pgbench_tables(scale).await?;
    let sql = cluster.primary().await?.sql().await?;
    for number in 0..if shape == DatabaseShape::Tables { 1000 } else { 0 } {
        sql.run(&format!("create table t{number} (id int primary key, body text); insert into t{number} values (1)")).await?;
    }
    // The writes of the bulk load would still be going to the disk.
    rustix::fs::sync();
    // Clients that try the standbys many times a second would take half of the processor from pg_upgrade.
    let (primary, mut load) = (cluster.primary().await?.address(), BackgroundLoad::default());
    for _ in 0..CLIENTS {
        let (nodes, role) = (vec![primary], TargetSessionAttrs::ReadWrite);
        load.start(RepeatedWork { nodes, role, every: INTERVAL, open_for: None }, move || {
            transfer(scale)
        });
    }
    let (workload, to) = (ClientWorkload::start(primary, &[primary]).await?, TO.to_string());
    let rehearsed = cluster.perform(&["upgrade", "--to", &to, "--dry-run"]).await?.reason;
    let predicted = rehearsed.split("about ").nth(1).and_then(|it| it.split(',').next());
    let (began, before) = (Instant::now(), cluster.monitor().newest_event().await?);
    cluster.perform(&["upgrade", "--to", &to, "--keep", "node3"]).await?;
    workload.goes_on().await?;
    let outage = workload.so_far().outage_since(began);
    let parts = parts_after(&cluster, before).await?;
    drop(load);
    let kept = cluster.node("node3")?;
    kept.stop_keeper().await?;
    cluster.perform(&["drop", "node", "node3", "--force"]).await?;
    cluster.has_version(TO).await?;
    cluster.verdict(workload).await?;
    writeln!(
        stdout(),
        "{from} to {TO}, {shape:?}: outage {outage:.2?}, predicted {}, pg_upgrade alone {:.2?}; {parts}",
        predicted.context("no prediction")?,
        pg_upgrade_alone(kept, from)?
    )?;
    Ok(())
}

async fn parts_after(cluster: &TestCluster, before: u64) -> Result<String> {
    let events = cluster.monitor().events(before).await?;
    let time_of = |rule: &str| {
        events
            .iter()
            .find(|it| it.rule == rule)
            .map(|it| it.at)
            .with_context(|| format!("no event {rule}"))
    };
    let (mut last, mut parts) = (time_of("upgrade-checked")?, Vec::new());
    for (rule, part) in PARTS {
        let at = time_of(rule)?;
        parts.push(format!("{part} {} ms", (at - last).num_milliseconds()));
        last = at;
    }
    Ok(parts.join(", "))
}

/// Converts the data of the kept node as the manual of PostgreSQL describes it, without any load.
fn pg_upgrade_alone(kept: &ClusterNode, from: u32) -> Result<Duration> {
    let (old, new) = (kept.pgdata(), kept.dir().join("alone"));
    for name in ["standby.signal", "postgresql.conf", "postgresql.auto.conf"] {
        std::fs::remove_file(old.join(name))?;
    }
    std::fs::write(old.join("postgresql.conf"), "")?;
    std::fs::write(old.join("pg_hba.conf"), "local all all trust\n")?;
    let in_dir = |major: u32, program: &str| {
        let mut command = program_as_postgres(&programs_of(major).join(program))?;
        command.current_dir(kept.socket_dir());
        anyhow::Ok(command)
    };
    for action in ["start", "stop"] {
        let mut pg_ctl = in_dir(from, "pg_ctl")?;
        pg_ctl.args([action, "-w", "-o", "-h '' -k .", "-D"]).arg(&old);
        run(pg_ctl)?;
    }
    let mut initdb = in_dir(TO, "initdb")?;
    initdb.args(["-U", "postgres", "-A", "trust", "-k", "-D"]).arg(&new);
    run(initdb)?;
    rustix::fs::sync();
    let mut upgrade = in_dir(TO, "pg_upgrade")?;
    upgrade.args(["--link", "--jobs", "2", "-U", "postgres", "-b"]).arg(programs_of(from));
    upgrade.arg("-d").arg(&old).arg("-D").arg(&new);
    let began = Instant::now();
    run(upgrade)?;
    Ok(began.elapsed())
}
