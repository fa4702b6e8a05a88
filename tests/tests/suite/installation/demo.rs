//! `pgtandem demo`.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::time::Duration;
use tests::harness::binaries;
use tests::harness::process::{command, working_in};
use tests::harness::sandbox::Sandbox;
use tokio::process::Command;

const LIMIT: Duration = Duration::from_mins(3);

/// The demo prints its measurements and removes everything.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shows_a_failover() -> Result<()> {
    run(&[]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kills_the_leader_of_three_monitors_too() -> Result<()> {
    let figures = run(&["--monitors", "3", "--nodes", "2"]).await?;
    ensure!(figures.get("killed_monitor").is_some_and(Value::is_string), "{figures}");
    Ok(())
}

async fn run(arguments: &[&str]) -> Result<Value> {
    let sandbox = Sandbox::new()?;
    let dir = sandbox.root().join("tmp");
    std::fs::create_dir(&dir)?;
    let mut demo = Command::from(command(&binaries::ours("pgtandem")?));
    demo.args(["demo", "--json"]).args(arguments).env("TMPDIR", &dir).kill_on_drop(true);
    let output = tokio::time::timeout(LIMIT, demo.output()).await;
    let left = working_in(&dir);
    sandbox.end_processes();
    let output = output.context("it does not end")??;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{:?}: {errors}", output.status);
    let figures: Value = serde_json::from_slice(&output.stdout)?;
    let number = |name: &str| figures.get(name).and_then(Value::as_f64).context(name.to_owned());
    ensure!(number("lost")? == 0.0 && number("acknowledged")? > 0.0, "{figures}");
    ensure!(number("outage_s")? < 10.0, "{figures}");
    ensure!(left.is_empty(), "it left processes running: {left:?}");
    let files: Vec<_> = std::fs::read_dir(&dir)?.flatten().map(|entry| entry.path()).collect();
    ensure!(files.is_empty(), "it left files: {files:?}");
    sandbox.remove();
    Ok(figures)
}
