//! Measures the cost of an idle cluster: `make bench-idle IDLE_SECONDS=60`.
//!
//! Three nodes run on this machine with TLS and without clients, under one monitor and then under three.
//! The program measures the CPU time of
//! each keeper and of all processes of each PostgreSQL, including children that have ended. Then it measures the same
//! servers without their keepers.

use anyhow::Result;
use clap::Parser;
use rustix::process::Signal;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tests::harness::process::{cpu_seconds, servers_in, working_in};
use tests::harness::{ClusterNode, TestCluster};

/// By then, autovacuum has analyzed the catalogs of a new cluster, and vacuumed their statistics.
const CALM: Duration = Duration::from_mins(3);

#[derive(Debug, Parser)]
struct IdleOptions {
    /// The duration of each measurement
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Another node-timeout than the default, such as 10s
    #[arg(long)]
    node_timeout: Option<String>,
}

#[tokio::main]
async fn main() -> Result<()> {
    let options = IdleOptions::parse();
    let builder = TestCluster::timed().nodes(3).untraced();
    run(builder.clone().start().await?, &options).await?;
    run(builder.three_monitors().start().await?, &options).await
}

async fn run(cluster: TestCluster, options: &IdleOptions) -> Result<()> {
    let span = Duration::from_secs(options.seconds);
    if let Some(timeout) = &options.node_timeout {
        cluster.perform(&["set", "formation", "node-timeout", timeout]).await?;
    }
    let primary = cluster.primary().await?.name();
    let mut all = Vec::new();
    for node in cluster.nodes() {
        let role = if node.name() == primary { "primary" } else { "standby" };
        all.push(MeasuredProgram::new(&format!("{role} {}", node.name()), node.dir()));
    }
    let leader = cluster.leader().await?.name();
    for monitor in cluster.monitors() {
        let role = if monitor.name() == leader { "leader" } else { "follower" };
        all.push(MeasuredProgram::new(&format!("{role} {}", monitor.name()), &monitor.data_dir()));
    }

    tokio::time::sleep(CALM).await;
    let before = wal_end(&cluster).await?;
    let with_keepers = measure(&all, span).await?;
    say(&format!("WAL written: {} bytes", wal_end(&cluster).await? - before))?;
    // A running monitor would probe the nodes without keepers.
    for monitor in cluster.monitors() {
        monitor.kill()?;
    }
    for node in cluster.nodes() {
        leave_postgres(node).await?;
    }
    let alone = measure(&all, span).await?;

    say("CPU seconds a minute, idle")?;
    say(&format!("{:<18} {:>10} {:>10} {:>16}", "", "program", "PostgreSQL", "PostgreSQL alone"))?;
    for ((measured, cost), alone) in all.iter().zip(with_keepers).zip(alone) {
        let (name, program, postgres) = (&measured.name, cost.program, cost.postgres);
        say(&format!("{name:<18} {program:>10.2} {postgres:>10.2} {:>16.2}", alone.postgres))?;
    }
    cluster.pass()
}

/// One of our programs and its PostgreSQL.
struct MeasuredProgram {
    name: String,
    dir: PathBuf,
}

/// CPU seconds: at one moment since the start, or of a minute.
#[derive(Clone, Copy)]
struct CpuCost {
    program: f64,
    postgres: f64,
}

impl MeasuredProgram {
    fn new(name: &str, dir: &Path) -> Self {
        Self { name: name.to_owned(), dir: dir.to_owned() }
    }

    fn look(&self) -> CpuCost {
        let servers = servers_in(&self.dir);
        let is_program = |pid: &i32| {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            name.starts_with("pgtandem-")
        };
        let programs = working_in(&self.dir).into_iter().filter(is_program);
        CpuCost {
            program: programs.filter_map(cpu_seconds).sum(),
            postgres: servers.into_iter().filter_map(cpu_seconds).sum(),
        }
    }
}

async fn measure(all: &[MeasuredProgram], span: Duration) -> Result<Vec<CpuCost>> {
    let begin = Instant::now();
    let before: Vec<_> = all.iter().map(MeasuredProgram::look).collect();
    tokio::time::sleep(span).await;
    let after: Vec<_> = all.iter().map(MeasuredProgram::look).collect();
    let minutes = begin.elapsed().as_secs_f64() / 60.0;
    let cost = |(before, after): (&CpuCost, &CpuCost)| CpuCost {
        program: (after.program - before.program) / minutes,
        postgres: (after.postgres - before.postgres) / minutes,
    };
    Ok(before.iter().zip(&after).map(cost).collect())
}

async fn wal_end(cluster: &TestCluster) -> Result<i64> {
    let sql = cluster.primary().await?.sql().await?;
    sql.value("select (pg_current_wal_insert_lsn() - '0/0')::bigint", &[]).await
}

/// Stops the keeper and leaves its PostgreSQL running.
async fn leave_postgres(node: &ClusterNode) -> Result<()> {
    node.signal_keeper(Signal::USR2)?;
    node.keeper_ends().await?;
    Ok(())
}

fn say(text: &str) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{text}")?)
}
