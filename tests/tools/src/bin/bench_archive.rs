//! Measures how fast a backlog of WAL is pushed to a distant S3 server and fetched from it: `make bench-archive`.
//!
//! Each round does both through the keeper, and with pgBackRest's own asynchronous mode and four processes. A push is
//! PostgreSQL's archiver emptying its queue. A fetch is the calls of `restore_command`, without a replay.

use anyhow::{Result, ensure};
use clap::Parser;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};
use tests::harness::repository::{BackupRepository, waiting};
use tests::harness::scratch::{program_as_postgres, run};
use tests::harness::wait::{DEADLINE, eventually_every};
use tests::harness::{ClusterNode, TestCluster};

/// Nearly a segment of rows like those of pgbench.
const ROWS: &str = "truncate t; insert into t select i, 1, 0, '' from generate_series(1, 95000) i";

#[derive(Debug, Parser)]
struct ArchiveOptions {
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The length of each backlog
    #[arg(long, default_value_t = 48)]
    segments: u32,
    /// The delay of each request
    #[arg(long, default_value_t = 50)]
    delay_ms: u32,
}

#[tokio::main]
async fn main() -> Result<()> {
    let options = ArchiveOptions::parse();
    let repository = BackupRepository::on_distant_s3(options.delay_ms)?.compact("");
    let cluster = TestCluster::builder().untraced().node(repository.options(1)?).start().await?;
    cluster.backed_up().await?;
    let node = cluster.primary().await?;
    let sql = node.sql().await?;
    sql.run("create table t (a int, b int, c int, d char(84)) with (autovacuum_enabled = off)")
        .await?;
    let push: String = sql.value("show archive_command", &[]).await?;
    let get = push.replace("wal-push", "wal-get").replace("%p", "%f %p");
    let own = format!(
        "{} --pg1-path={} --spool-path={} --archive-async --process-max=4",
        repository.command_line(node.name()).join(" "),
        node.pgdata().display(),
        cluster.sandbox().dir("spool")?.display()
    );
    let ways =
        [(push, get), (format!("{own} archive-push %p"), format!("{own} archive-get %f %p"))];
    let mut out = std::io::stdout();
    writeln!(out, "| segments a second | pgtandem | pgBackRest | ratio |\n|---|---|---|---|")?;
    for _ in 0..options.rounds {
        let [ours, theirs] = &ways;
        let ours = measure(node, ours, options.segments).await?;
        let theirs = measure(node, theirs, options.segments).await?;
        for (what, (ours, theirs)) in
            ["push", "fetch"].into_iter().zip(ours.into_iter().zip(theirs))
        {
            writeln!(out, "| {what} | {ours:.1} | {theirs:.1} | {:.2} |", ours / theirs)?;
        }
    }
    cluster.pass()
}

/// The rates of both commands.
async fn measure(
    node: &ClusterNode,
    (push, get): &(String, String),
    segments: u32,
) -> Result<[f64; 2]> {
    let sql = node.sql().await?;
    let archive_with = async |command: &str| {
        sql.run(&format!("alter system set archive_command = $${command}$$")).await?;
        sql.run("select pg_reload_conf()").await
    };
    archive_with("").await?;
    while waiting(node)?.len() < usize::try_from(segments)? {
        sql.run(ROWS).await?;
    }
    sql.run("checkpoint").await?;
    let (names, began) = (waiting(node)?, Instant::now());
    ensure!(!names.is_empty());
    let count = f64::from(u32::try_from(names.len())?);
    archive_with(push).await?;
    eventually_every(Duration::from_millis(20), "an empty queue", 10 * DEADLINE, async || {
        Ok(waiting(node)?.pop_first().map_or(Ok(()), Err))
    })
    .await?;
    let (pushed, began) = (began.elapsed(), Instant::now());
    for name in &names {
        let mut command = program_as_postgres(Path::new("/bin/sh"))?;
        command
            .current_dir(node.pgdata())
            .args(["-c", &get.replace("%f", name).replace("%p", "pg_wal/RECOVERYXLOG")]);
        run(command)?;
    }
    Ok([pushed, began.elapsed()].map(|time| count / time.as_secs_f64()))
}
