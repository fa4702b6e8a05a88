//! The call that corresponds to a report in pg_auto_failover, in its best case: open connections, prepared statements,
//! and one node in each formation. Unlike a report, each call is a commit.

use crate::{CALLERS, SPAN};
use anyhow::{Context as _, Result};
use std::process::Command;
use tests::harness::{NodeOptions, TestCluster, binaries};

const CALL: &str = "\\set id :client_id + 1
SELECT * FROM pgautofailover.node_active('f' || :id::int, :id::bigint, 0, 'single', true, 1, '0/1000000', '')";

/// Calls a second; `None` if the extension is not installed.
pub fn rate(cluster: &mut TestCluster) -> Result<Option<f64>> {
    let pgbench = binaries::postgres("pgbench")?;
    if !pgbench.with_file_name("../lib/pgautofailover.so").exists() {
        return Ok(None);
    }
    let node = cluster.add_node(NodeOptions::default())?;
    node.init_by_hand("shared_preload_libraries = 'pgautofailover'")?;
    node.start_by_hand()?;
    let each = format!("FROM generate_series(1, {CALLERS}) AS n");
    node.sql_by_hand("postgres", &[
        "CREATE ROLE autoctl_node LOGIN",
        "CREATE EXTENSION pgautofailover CASCADE",
        &format!("SELECT pgautofailover.create_formation('f' || n, 'pgsql', 'postgres', true, 0) {each}"),
        &format!("SELECT pgautofailover.register_node('f' || n, '127.0.0.' || n, {}, 'postgres', 'node', n) {each}", node.port()),
    ])?;
    let script = node.dir().join("node_active.sql");
    std::fs::write(&script, CALL)?;
    let options = format!(
        "-n -M prepared -h 127.0.0.1 -p {} -U postgres -c {CALLERS} -T {} -f",
        node.port(),
        SPAN.as_secs()
    );
    let output =
        Command::new(pgbench).args(options.split(' ')).arg(script).arg("postgres").output()?;
    node.stop_by_hand()?;
    anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout)?;
    let rate =
        text.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
    rate.map(Some).context("pgbench has printed no rate")
}
