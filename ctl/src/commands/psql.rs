//! `pgtandem psql`. The server is passed in variables, so that psql's own arguments name user and database.

use crate::config::StoredNode;
use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output;
use postgres::owner::SystemUser;
use shared::api::{GroupStatus, HealthLevel, NodeStatus};
use shared::ids::NodeName;
use shared::state::NodeState;
use std::ffi::OsString;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

/// Opens psql on the primary or on a standby
///
/// On the host of that node, root logs in as the owner of the cluster unless a user is named, and psql opens files as
/// that owner. On the host of a standby, root gets a read-only session there instead. Elsewhere psql needs a user and its
/// password. The exit code is that of psql.
#[derive(Debug, clap::Args)]
pub struct PsqlCommand {
    /// A standby: the one on this host, or else the one with the least lag
    #[arg(long)]
    standby: bool,
    /// This node
    #[arg(long, conflicts_with = "standby")]
    node: Option<NodeName>,
    /// The arguments of psql, such as -U shop shop; they come last
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

impl PsqlCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let client = context.client()?;
        let status = client.status(&context.formation, None, 0).await?;
        let local = |node: &NodeStatus| {
            context.node.as_ref().filter(|stored| {
                stored
                    .identity
                    .as_ref()
                    .is_some_and(|own| own.node_id == node.id && own.formation == status.formation)
            })
        };
        let mut node = self.choose(&status, |node| local(node).is_some())?;
        let own = status.nodes.iter().find(|own| local(own).is_some() && own.id != node.id);
        let own = own.filter(|own| own.pg_running && self.has_only_the_socket());
        if let Some(own) = own {
            output::note(&format!(
                "note: this session is read-only, on the standby {}; for the primary {}, name a user with -U, or run this on {}",
                own.name, node.name, node.host
            ));
            node = own;
        }
        let failed = |error: io::Error| {
            CommandFailure::new(
                CommandExit::Configuration,
                "psql",
                format!("cannot run psql: {error}; is PostgreSQL's client installed?"),
            )
        };
        let mut psql = Command::new("psql");
        psql.args(&self.arguments)
            .env_remove("PGHOSTADDR")
            .env_remove("PGSERVICE")
            .env_remove("PGTANDEM_TOKEN");
        psql.env("PGHOST", &node.host).env("PGPORT", node.port.to_string());
        if self.node.is_none() && own.is_none() {
            psql.env("PGTARGETSESSIONATTRS", if self.standby { "standby" } else { "primary" });
        }
        let root = tempfile::NamedTempFile::new().map_err(failed)?;
        let mut lacks_user = !self.names_user();
        if let Some(stored) = local(node)
            && lacks_user
        {
            by_socket(&mut psql, stored).map_err(failed)?;
            lacks_user = false;
        } else if node.certified {
            std::fs::write(&root, client.authority().await?).map_err(failed)?;
            psql.env("PGSSLMODE", "verify-full").env("PGSSLROOTCERT", root.path());
        }
        // Ctrl-C is for psql.
        let _interrupts = signal(SignalKind::interrupt()).map_err(failed)?;
        let code = psql.status().await.map_err(failed)?.code().unwrap_or(1);
        if code == 2 && lacks_user {
            output::note(&format!(
                "pgtandem: name a user with -U, or run this as root on the host of {} ({}), with --config if its keeper.toml is not in /etc/pgtandem",
                node.name, node.host
            ));
        }
        Ok(if code == 0 {
            CommandExit::Done
        } else {
            CommandExit::of_error(code.try_into().unwrap_or(1))
        })
    }

    fn choose<'a>(
        &self,
        status: &'a GroupStatus,
        is_local: impl Fn(&NodeStatus) -> bool,
    ) -> Result<&'a NodeStatus, CommandFailure> {
        let named = |name: &NodeName| status.nodes.iter().find(|node| node.name == *name);
        let none = |exit, reason, what: &str| {
            CommandFailure::new(
                exit,
                reason,
                format!("cluster {} has no {what}: see `pgtandem status`", status.formation),
            )
        };
        if let Some(name) = &self.node {
            return named(name).ok_or_else(|| {
                none(CommandExit::BadArguments, "unknown_node", &format!("node {name}"))
            });
        }
        if !self.standby {
            return status
                .primary
                .as_ref()
                .and_then(named)
                .ok_or_else(|| none(CommandExit::Refused, "no_primary", "primary"));
        }
        let follows = |node: &&NodeStatus| {
            node.health == HealthLevel::Ok
                && [NodeState::Secondary, NodeState::StandbyLeader].contains(&node.reported_state)
        };
        let best = status
            .nodes
            .iter()
            .filter(follows)
            .min_by_key(|node| (!is_local(node), node.lag_bytes.unwrap_or(u64::MAX)));
        best.ok_or_else(|| none(CommandExit::Refused, "no_standby", "standby that is ready"))
    }

    /// Root asks for the primary, and has no login for another host.
    fn has_only_the_socket(&self) -> bool {
        let user = SystemUser::current();
        let has_password =
            ["PGPASSWORD", "PGPASSFILE"].iter().any(|it| std::env::var_os(it).is_some())
                || user.home.join(".pgpass").exists();
        user.uid == 0 && !has_password && !self.names_user() && !self.standby && self.node.is_none()
    }

    /// Also as the last of several short options, such as `-AtU`.
    fn names_user(&self) -> bool {
        let is_user = |word: &str| {
            let short = word
                .strip_prefix('-')
                .map(|rest| rest.trim_start_matches(|c| "1AEHSWXabenqstwxz".contains(c)));
            word.starts_with("--user") || short.is_some_and(|rest| rest.starts_with('U'))
        };
        std::env::var_os("PGUSER").is_some()
            || self.arguments.iter().any(|word| is_user(&word.to_string_lossy()))
    }
}

fn by_socket(psql: &mut Command, node: &StoredNode) -> io::Result<()> {
    let owner = SystemUser::of(&node.state_dir).map_err(io::Error::other)?;
    // The keeper uses its state directory if it cannot write to the usual one.
    let mut files = std::fs::read_dir(&node.state_dir)?.flatten();
    let is_own = files.any(|file| file.file_name().to_string_lossy().starts_with(".s.PGSQL."));
    let usual = Some(Path::new("/var/run/postgresql")).filter(|dir| dir.is_dir() && !is_own);
    psql.env("PGHOST", node.socket_dir.as_deref().or(usual).unwrap_or(&node.state_dir));
    // psql warns if it cannot enter its directory, such as /root.
    if std::fs::metadata(".").is_ok_and(|dir| dir.uid() != owner.uid && dir.mode() & 0o001 == 0) {
        psql.current_dir("/");
        if io::IsTerminal::is_terminal(&io::stderr()) {
            output::note(&format!(
                "note: psql runs as {}, who cannot use this directory: pass files with < and >",
                owner.name
            ));
        }
    }
    psql.env("HOME", &owner.home).uid(owner.uid).gid(owner.gid);
    Ok(())
}
