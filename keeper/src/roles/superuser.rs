//! Runs statements as the superuser in a cluster that lacks the roles of pgtandem. The cluster's own HBA
//! rules admit the superuser over the Unix socket.

use postgres::instance::ServerInstance;
use postgres::programs::PostgresProgram;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;

/// Enough for a few statements.
pub(crate) const LIMIT: Duration = Duration::from_mins(1);

#[derive(Debug, thiserror::Error)]
pub(crate) enum SuperuserError {
    #[error("psql: {0}")]
    Process(#[from] std::io::Error),
    #[error("psql does not exit")]
    Timeout(#[from] tokio::time::error::Elapsed),
    /// With the first line of the error.
    #[error("{0}")]
    Failed(String),
}

/// Creates the database of the keepers if it is missing, and runs the statements that create the roles.
pub(crate) async fn make_roles(
    instance: &ServerInstance,
    name: &str,
    roles: &str,
) -> Result<(), SuperuserError> {
    run(instance, name, "template1", super::OWN_DATABASE).await?;
    run(instance, name, "postgres", roles).await.map(drop)
}

/// The value of `synchronous_standby_names`, and the connected standbys that it names.
pub(crate) async fn sync_standbys(
    instance: &ServerInstance,
    name: &str,
) -> Result<(String, Vec<String>), SuperuserError> {
    let sql = "SELECT application_name FROM pg_catalog.pg_stat_replication WHERE sync_priority > 0 ORDER BY 1;";
    let standbys = run(instance, name, "template1", sql).await?;
    let setting = run(instance, name, "template1", "SHOW synchronous_standby_names;").await?;
    Ok((setting, standbys.lines().map(str::to_owned).collect()))
}

/// Returns the standard output of psql, or the error in one line. The error omits the statement, which may contain a
/// secret.
pub(crate) async fn run(
    instance: &ServerInstance,
    name: &str,
    database: &str,
    sql: &str,
) -> Result<String, SuperuserError> {
    let mut command = postgres::run::command(instance, PostgresProgram::Psql);
    command.args(["-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-d", database]);
    command.arg("-h").arg(&instance.socket_dir).arg("-p").arg(instance.port.to_string());
    command.arg("-U").arg(name).arg("--no-password");
    command.env("PGOPTIONS", postgres::run::unlimited(instance));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // If psql cannot connect, it does not read its input; its error says why.
        drop(stdin.write_all(sql.as_bytes()).await);
    }
    let output = tokio::time::timeout(LIMIT, child.wait_with_output()).await??;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    Err(SuperuserError::Failed(errors.lines().next().unwrap_or_default().to_owned()))
}
