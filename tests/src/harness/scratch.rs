//! Clusters that an operator has created without pgtandem.

use super::binaries;
use super::node::ClusterNode;
use super::sandbox::{give_to_postgres, postgres_user};
use anyhow::{Context as _, Result, bail};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

impl ClusterNode {
    /// Creates a cluster in the data directory, with additional settings at the end of `postgresql.conf`.
    pub fn init_by_hand(&self, settings: &str) -> Result<()> {
        init_with(self.own_program("initdb")?, &self.pgdata())?;
        let path = self.pgdata().join("postgresql.conf");
        let socket_dir = self.socket_dir();
        let text = format!(
            "{}\nport = {}\nlisten_addresses = '127.0.0.1'\nunix_socket_directories = '{}'\n{settings}\n",
            std::fs::read_to_string(&path)?,
            self.port(),
            socket_dir.display(),
        );
        std::fs::write(&path, text)?;
        give_to_postgres(&path)
    }

    /// Creates the data directory with `pg_upgrade` from that of a stopped primary, for the programs in `bin_dir`.
    pub fn upgrade_by_hand(&self, old: &Self, old_bin_dir: &Path, bin_dir: &Path) -> Result<()> {
        let mut initdb = program_as_postgres(&bin_dir.join("initdb"))?;
        initdb.arg("-D").arg(self.pgdata());
        initdb.args(["-U", "postgres", "-A", "trust", "-k", "--no-sync"]);
        run(initdb)?;
        let mut upgrade = program_as_postgres(&bin_dir.join("pg_upgrade"))?;
        upgrade.current_dir(self.socket_dir()).args(["-U", "postgres", "--no-sync"]);
        upgrade.arg("-b").arg(old_bin_dir);
        upgrade.args(["-o", "-c archive_mode=off"]);
        upgrade.arg("-d").arg(old.pgdata()).arg("-D").arg(self.pgdata());
        run(upgrade)
    }

    /// Starts the server in the data directory without a keeper.
    pub fn start_by_hand(&self) -> Result<()> {
        let log = self.dir().join("by_hand.log");
        self.pg_ctl(&["start", "-w", "-l", &log.display().to_string()])
    }

    /// The same with options of `postgres`, and with variables.
    pub fn start_by_hand_with(&self, options: &str, variables: &[(&str, &str)]) -> Result<()> {
        let mut command = self.own_program("pg_ctl")?;
        command.arg("-D").arg(self.pgdata()).arg("-l").arg(self.dir().join("by_hand.log"));
        command.args(["start", "-w", "-o", options]).envs(variables.iter().copied());
        run(command)
    }

    /// Moves the configuration out of the data directory, as distribution packages do, and starts the server with it.
    /// Returns its directory.
    pub fn start_as_packaged(&self) -> Result<PathBuf> {
        let (data, etc) = (self.pgdata(), self.dir().join("etc"));
        std::fs::create_dir(&etc)?;
        give_to_postgres(&etc)?;
        for name in ["postgresql.conf", "pg_hba.conf", "pg_ident.conf"] {
            std::fs::copy(data.join(name), etc.join(name))?;
            std::fs::remove_file(data.join(name))?;
            give_to_postgres(&etc.join(name))?;
        }
        let config = etc.join("postgresql.conf");
        let places = format!(
            "data_directory = '{}'\nhba_file = '{1}/pg_hba.conf'\nident_file = '{1}/pg_ident.conf'\n",
            data.display(),
            etc.display()
        );
        std::fs::write(&config, std::fs::read_to_string(&config)? + &places)?;
        std::fs::write(etc.join("start.conf"), "auto\n")?;
        let log = self.dir().join("by_hand.log").display().to_string();
        let option = format!("-c config_file={}", config.display());
        self.pg_ctl(&["start", "-w", "-l", &log, "-o", &option])?;
        Ok(etc)
    }

    /// Creates a standby with pg_basebackup from a running server, with its present settings, and starts it.
    pub fn follow_by_hand(&self, primary: &Self) -> Result<()> {
        let mut command = as_postgres("pg_basebackup")?;
        command.args(["-R", "-C", "-S", "by_hand", "-U", "postgres", "-D"]).arg(self.pgdata());
        let address = primary.address();
        command.arg("-h").arg(address.ip().to_string()).args(["-p", &address.port().to_string()]);
        run(command)?;
        let path = self.pgdata().join("postgresql.conf");
        let (port, sockets) = (self.port(), self.socket_dir());
        let own = format!("port = {port}\nunix_socket_directories = '{}'\n", sockets.display());
        std::fs::write(&path, std::fs::read_to_string(&path)? + &own)?;
        self.start_by_hand()
    }

    /// Runs each statement separately in a database of a server without pgtandem's roles.
    pub fn sql_by_hand(&self, database: &str, statements: &[&str]) -> Result<()> {
        let mut command = as_postgres("psql")?;
        command.arg("-h").arg(self.socket_dir()).args(["-p", &self.port().to_string()]);
        command.args(["-XqU", "postgres", "-v", "ON_ERROR_STOP=1", "-d", database]);
        command.args(statements.iter().flat_map(|statement| ["-c", statement]));
        run(command)
    }

    /// Moves the WAL of a stopped server to another directory, and returns its path.
    pub fn move_wal(&self) -> Result<PathBuf> {
        let (inside, outside) = (self.pgdata().join("pg_wal"), self.dir().join("wal_elsewhere"));
        std::fs::rename(&inside, &outside)?;
        std::os::unix::fs::symlink(&outside, &inside)?;
        Ok(outside)
    }

    /// Adds a line to a log file in the data directory, and returns its path.
    pub fn log_in_pgdata(&self, line: &str) -> Result<PathBuf> {
        let dir = self.pgdata().join("log");
        std::fs::create_dir_all(&dir)?;
        let path = dir.join("postgresql.log");
        std::fs::write(&path, line)?;
        give_to_postgres(&dir)?;
        give_to_postgres(&path)?;
        Ok(path)
    }

    /// Stops the server in the data directory.
    pub fn stop_by_hand(&self) -> Result<()> {
        self.pg_ctl(&["stop", "-w", "-m", "fast"])
    }

    fn pg_ctl(&self, arguments: &[&str]) -> Result<()> {
        let mut command = self.own_program("pg_ctl")?;
        command.arg("-D").arg(self.pgdata()).args(arguments);
        run(command)
    }

    fn own_program(&self, name: &str) -> Result<Command> {
        self.first_bin_dir()
            .map_or_else(|| as_postgres(name), |dir| program_as_postgres(&dir.join(name)))
    }
}

/// Creates a cluster with `trust` authentication for all local users.
pub fn init_cluster(dir: &Path) -> Result<()> {
    init_with(as_postgres("initdb")?, dir)
}

fn init_with(mut command: Command, dir: &Path) -> Result<()> {
    command.arg("-D").arg(dir).args(["-U", "postgres", "-A", "trust", "-k", "--no-sync"]);
    run(command)
}

/// A command for a program of PostgreSQL, as its user.
pub fn as_postgres(program: &str) -> Result<Command> {
    program_as_postgres(&binaries::postgres(program)?)
}

/// The same for any program.
pub fn program_as_postgres(program: &Path) -> Result<Command> {
    let mut command = super::process::command(program);
    // A directory that the user postgres can access.
    command.current_dir("/");
    if let Some((uid, gid)) = postgres_user()? {
        // libpq would look for certificates in the home of root.
        command.uid(uid).gid(gid).env_remove("HOME");
    }
    Ok(command)
}

/// Runs a command to its end. It keeps no pipe open that a started server could inherit.
pub fn run(mut command: Command) -> Result<()> {
    let printed = tempfile::tempfile()?;
    command
        .stdin(std::process::Stdio::null())
        .stdout(printed.try_clone()?)
        .stderr(printed.try_clone()?);
    let status = command.status().with_context(|| format!("{command:?}"))?;
    if !status.success() {
        let mut printed = printed;
        let mut text = String::new();
        std::io::Seek::rewind(&mut printed)?;
        std::io::Read::read_to_string(&mut printed, &mut text)?;
        bail!("{command:?}: {status}: {text}");
    }
    Ok(())
}
