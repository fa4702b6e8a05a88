//! The metrics of a real cluster, and the files in `deploy/monitoring` that use them, checked by `promtool`.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tests::harness::TestCluster;
use tests::harness::metrics::ScrapedMetrics;
use tests::harness::wait::{DEADLINE, eventually};

/// These exist only during a copy, or with an archive or sites, whose tests read them.
const OCCASIONAL: &[&str] = &[
    "group_backup_timestamp_seconds",
    "group_backup_next_timestamp_seconds",
    "group_backup_failed",
    "group_backup_verify_failed",
    "group_restorable_from_timestamp_seconds",
    "group_site_lag_bytes",
    "group_site_silent_seconds",
    "node_archive_oldest_seconds",
    "node_copy_done_bytes",
    "node_copy_size_bytes",
    "node_unarchived_commit_seconds",
];

fn deployed(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/monitoring").join(name)
}

fn promtool(command: [&str; 2], file: &Path) -> Result<()> {
    let mut promtool = Command::new("promtool");
    promtool.args(command).stdin(fs::File::open(file)?);
    let output = promtool.args((command != ["check", "metrics"]).then_some(file)).output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
    Ok(())
}

#[test]
fn alerts_fire_and_the_queries_of_grafana_are_valid() -> Result<()> {
    promtool(["check", "rules"], &deployed("alerts.yaml"))?;
    promtool(["test", "rules"], &deployed("alerts-test.yaml"))?;
    let board: Value = serde_json::from_slice(&fs::read(deployed("grafana.json"))?)?;
    let panels = board["panels"].as_array().context("no panels")?;
    let queries = panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let rules: Vec<_> = queries
        .zip(0..)
        .map(|(it, n)| json!({ "record": format!("q{n}"), "expr": it["expr"] }))
        .collect();
    ensure!(rules.len() >= panels.len());
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, json!({ "groups": [{ "name": "grafana", "rules": rules }] }).to_string())?;
    promtool(["check", "rules"], file.path())
}

async fn has(
    cluster: &TestCluster,
    name: &str,
    labels: &str,
    holds: impl Fn(f64) -> bool,
) -> Result<()> {
    eventually(name, DEADLINE, async || {
        let metrics = cluster.monitor().metrics().await?;
        Ok(if metrics.sum(name, labels).is_some_and(&holds) { Ok(()) } else { Err(metrics.0) })
    })
    .await
}

/// The format is valid, each family is in the manual, and the files use no other names.
fn check_names(scrapes: &[ScrapedMetrics]) -> Result<()> {
    let manual = fs::read_to_string(deployed("../../docs/reference/metrics.md"))?;
    for scrape in scrapes {
        // Two released names have another unit than promtool wants.
        let text: String =
            scrape.0.split_inclusive('\n').filter(|line| !line.contains("_ms")).collect();
        let file = tempfile::NamedTempFile::new()?;
        fs::write(&file, text)?;
        promtool(["check", "metrics"], file.path())?;
        for name in
            scrape.0.lines().filter_map(|it| it.strip_prefix("# TYPE pgtandem_")?.split(' ').next())
        {
            let short = ["group_", "node_", "keeper_"].iter().find_map(|it| name.strip_prefix(it));
            ensure!(
                manual.contains(&format!("`{}`", short.unwrap_or(name))),
                "{name} is not in the manual"
            );
        }
    }
    let used = fs::read_to_string(deployed("alerts.yaml"))?
        + &fs::read_to_string(deployed("grafana.json"))?;
    for name in used
        .split(|it: char| !it.is_alphanumeric() && it != '_')
        .filter_map(|it| it.strip_prefix("pgtandem_"))
    {
        let exists = scrapes.iter().any(|scrape| scrape.sum(name, "").is_some());
        ensure!(exists || OCCASIONAL.contains(&name), "there is no metric {name}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_and_wal_at_risk_are_measured() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    has(&cluster, "node_sync_member", "", |members| members > 1.0).await?;
    let old = cluster.primary().await?;
    old.kill_both()?;
    cluster.settled().await?;
    let primary = cluster.primary().await?;
    for (name, labels) in [
        ("primary_changes_total", r#"cause="primary-dead",outcome="new_primary""#),
        ("decisions_total", r#"rule="elected""#),
        ("change_stage_seconds_sum", r#"stage="promote""#),
        ("write_outage_seconds_count", ""),
        ("node_disk_free_bytes", ""),
    ] {
        has(&cluster, name, labels, |value| value > 0.0).await?;
    }
    old.start_keeper()?;
    cluster.verdict(workload).await?;
    has(&cluster, "group_at_risk_bytes", "", |bytes| bytes < 1.0).await?;
    let standby = *cluster.standbys().await?.first().context("no standby")?;

    cluster.make_asynchronous().await?;
    primary.hold_wal_back(None).await?;
    primary.sql().await?.run("create table many as select generate_series(1, 50000)").await?;
    for name in ["group_at_risk_bytes", "node_lag_bytes", "node_wal_retained_bytes"] {
        has(&cluster, name, "", |bytes| bytes > 1e6).await?;
    }
    check_names(&[
        cluster.monitor().metrics().await?,
        primary.metrics().await?,
        standby.metrics().await?,
    ])?;
    cluster.pass()
}
