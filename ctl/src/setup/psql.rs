//! Queries by the `psql` of this host's node, as the owner of its data.

use super::applied::content;
use super::cluster_file::ClusterOptions;
use super::output_of;
use postgres::datadir::DataDir;
use postgres::owner::SystemUser;
use postgres::pidfile::PidFile;
use postgres::programs::{PostgresProgram, ProgramDirectory};

/// As the superuser of the node.
pub fn query(options: &ClusterOptions, node: &str, sql: &str) -> Result<String, String> {
    let dir = DataDir::new(options.pgdata_of(node));
    let server =
        PidFile::parse(&content(&dir.join("postmaster.pid")).map_err(|it| it.to_string())?);
    let place = server.and_then(|it| it.socket_dir.zip(it.port));
    let (socket_dir, port) = place.ok_or("PostgreSQL does not run")?;
    let (host, port) = (dir.join(socket_dir).display().to_string(), port.to_string());
    let user = options.superuser.as_deref().unwrap_or("postgres");
    run(options, node, &["-d", "postgres", "-U", user, "-h", &host, "-p", &port, "-c", sql])
}

/// A parameter of the server that the node streams from, by the login of that stream.
pub fn of_upstream(options: &ClusterOptions, node: &str, name: &str) -> Result<String, String> {
    let upstream = query(options, node, "SHOW primary_conninfo")?;
    if upstream.is_empty() || upstream.split(' ').any(|it| it.starts_with("password=")) {
        return Err("the node has no upstream with a password file".to_owned());
    }
    let login = format!("{upstream} replication=true application_name=pgtandem connect_timeout=5");
    run(options, node, &["-d", &login, "-c", &format!("SHOW {name}")])
}

fn run(options: &ClusterOptions, node: &str, arguments: &[&str]) -> Result<String, String> {
    let (dir, bin_dir) = (DataDir::new(options.pgdata_of(node)), options.bin_dir_of(node));
    let programs =
        ProgramDirectory::find_for(&dir, bin_dir.as_deref()).map_err(|it| it.to_string())?;
    let owner = SystemUser::of(dir.path()).map_err(|it| it.to_string())?;
    let mut psql = owner.command(programs.path(PostgresProgram::Psql));
    output_of(psql.arg("-XAtqw").args(arguments).as_std_mut())
}
