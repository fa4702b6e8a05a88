//! The options of a node: by flag, by environment, and in a TOML file, in that order.

pub(crate) mod address;
pub(crate) mod application;
pub(crate) mod config;
pub(crate) mod create;
pub mod hook_events;
pub(crate) mod new_cluster;
pub(crate) mod reach;
pub(crate) mod restore;
pub(crate) mod values;

use crate::engine;
use crate::failure::KeeperFailure;
use clap::Args;
use clap::builder::BoolishValueParser;
use client::parse_monitor_urls;
use config::{HbaOptions, KeeperConfig, PostgresTls};
use postgres::outside::OutsidePrimary;
use program::file::OtherKeys;
use program::logging::LogFormat;
use shared::api::ApiError;
use shared::host::HostAddress;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use values::PortOption;

/// Options of the node; all can be given as `PGTANDEM_*` or in the file of `--config`.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct KeeperOptions {
    /// A TOML file with any of these options [default: /etc/pgtandem/keeper.toml, unless --pgdata is given].
    #[arg(long, env = "PGTANDEM_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// The monitor: URL[,URL...], such as `http://monitor:7432`.
    #[arg(long, env = "PGTANDEM_MONITOR")]
    pub(crate) monitor: Option<String>,
    /// The data directory; created if it is missing.
    #[arg(long, env = "PGTANDEM_PGDATA")]
    pub(crate) pgdata: Option<PathBuf>,
    /// The node's name.
    #[arg(long, env = "PGTANDEM_NAME")]
    pub(crate) name: Option<String>,
    /// The address at which clients and the other nodes reach this PostgreSQL.
    #[arg(long, env = "PGTANDEM_HOST")]
    pub(crate) host: Option<String>,
    /// Its port [default: that of the cluster in PGDATA, else 5432].
    #[arg(long, env = "PGTANDEM_PORT")]
    pub(crate) port: Option<PortOption>,
    /// `listen_addresses` of PostgreSQL [default: `*` with a virtual IP or if the cluster in PGDATA has that, else the host, and
    /// localhost].
    #[arg(long, env = "PGTANDEM_LISTEN_ADDRESSES")]
    pub(crate) listen_addresses: Option<String>,
    /// The cluster [default: default].
    #[arg(long, env = "PGTANDEM_FORMATION")]
    pub(crate) formation: Option<String>,
    /// 0 to 100; of equally fit nodes, the highest is promoted; 0: only by an operator [default: 50].
    #[arg(long, env = "PGTANDEM_CANDIDATE_PRIORITY")]
    pub(crate) candidate_priority: Option<u8>,
    /// Whether commits may wait for this node [default: true].
    #[arg(long, env = "PGTANDEM_REPLICATION_QUORUM", value_parser = BoolishValueParser::new())]
    pub(crate) replication_quorum: Option<bool>,
    /// The part of the platform that may fail as a whole, such as a data center.
    #[arg(long, env = "PGTANDEM_ZONE")]
    pub(crate) zone: Option<String>,
    /// The machine that this container runs on. `pgtandem check` warns of two nodes on one.
    #[arg(long, env = "PGTANDEM_MACHINE", value_name = "NAME")]
    pub(crate) machine: Option<String>,
    /// Without a state, this node takes the place of a lost one with its name or address, and waits until that is
    /// safe. A node that was forgotten or dropped by force joins again [default: false].
    #[arg(long, env = "PGTANDEM_REPLACE", value_name = "BOOL", value_parser = BoolishValueParser::new())]
    #[arg(num_args = 0..=1, default_missing_value = "true")]
    pub(crate) replace: Option<bool>,
    /// Copies the log of PostgreSQL into that of the keeper, for containers [default: false].
    #[arg(long, env = "PGTANDEM_FORWARD_POSTGRES_LOG", value_name = "BOOL", value_parser = BoolishValueParser::new())]
    #[arg(num_args = 0..=1, default_missing_value = "true")]
    pub(crate) forward_postgres_log: Option<bool>,
    /// A join token, if the monitor requires one.
    #[arg(long, env = "PGTANDEM_JOIN_TOKEN", hide_env_values = true)]
    pub(crate) join_token: Option<String>,
    /// The directory of PostgreSQL's binaries, or those of several versions as DIR:DIR [default: those of the data's version, else PATH, then the newest installed].
    #[arg(long, env = "PGTANDEM_BIN_DIR")]
    pub(crate) bin_dir: Option<PathBuf>,
    /// The directory of the unix socket [default: /var/run/postgresql if it can be written, else the state directory].
    #[arg(long, env = "PGTANDEM_SOCKET_DIR")]
    pub(crate) socket_dir: Option<PathBuf>,
    /// The directory of WAL [default: in the data directory].
    #[arg(long, env = "PGTANDEM_WALDIR")]
    pub(crate) waldir: Option<PathBuf>,
    /// The directory of the keeper's state [default: PGDATA with .pgtandem appended].
    #[arg(long, env = "PGTANDEM_STATE_DIR")]
    pub(crate) state_dir: Option<PathBuf>,
    /// The address of the REST interface for load balancers [default: 0.0.0.0:8008, or `[::]:8008` if the host is an
    /// IPv6 address].
    #[arg(long, env = "PGTANDEM_REST_LISTEN")]
    pub(crate) rest_listen: Option<String>,
    #[command(flatten)]
    pub(crate) reach: reach::ReachOptions,
    /// Whether load balancers may send reads to this node while it is a standby [default: true].
    #[arg(long, env = "PGTANDEM_SERVE_READS", value_name = "BOOL", value_parser = BoolishValueParser::new())]
    pub(crate) serve_reads: Option<bool>,
    /// A new cluster follows this outside primary, such as 'host=db1 user=replicator', until
    /// `pgtandem site promote`.
    #[arg(long, env = "PGTANDEM_FOLLOW", value_name = "CONNINFO", hide_env_values = true)]
    pub(crate) follow: Option<String>,
    /// A database to create with a new cluster.
    #[arg(long, env = "PGTANDEM_DBNAME")]
    pub(crate) dbname: Option<String>,
    #[command(flatten)]
    pub(crate) application: application::ApplicationOptions,
    #[command(flatten)]
    pub(crate) new_cluster: new_cluster::NewClusterOptions,
    /// The managed block of `pg_hba.conf`: manage (a line per node), lan (own networks) or skip.
    #[arg(long, env = "PGTANDEM_HBA", value_enum)]
    pub(crate) hba: Option<HbaOptions>,
    /// Who configures the encryption of connections to PostgreSQL [default: manage, if the monitor has an https://
    /// address and the cluster no certificate of its own].
    #[arg(long, env = "PGTANDEM_POSTGRES_TLS", value_enum)]
    pub(crate) postgres_tls: Option<PostgresTls>,
    /// The method of initdb's own lines in `pg_hba.conf` [default: peer and scram-sha-256].
    #[arg(long, env = "PGTANDEM_AUTH")]
    pub(crate) auth: Option<String>,
    /// The maximum rate of a clone, in bytes a second, such as 100M [default: none, or 60% of a link below 30 MB a second].
    #[arg(long, env = "PGTANDEM_MAX_RATE", value_parser = values::rate)]
    pub(crate) max_rate: Option<String>,
    /// How much WAL any replication slot may keep [default: as in postgresql.conf, else 16GB for those of standbys].
    #[arg(long, env = "PGTANDEM_MAX_SLOT_WAL_KEEP_SIZE", value_parser = values::size)]
    pub(crate) max_slot_wal_keep_size: Option<String>,
    /// The superuser of the cluster [default: postgres].
    #[arg(long, env = "PGTANDEM_SUPERUSER")]
    pub(crate) superuser: Option<String>,
    /// The user that runs PostgreSQL if the keeper is root [default: the owner of PGDATA, else postgres].
    #[arg(long, env = "PGTANDEM_RUN_AS")]
    pub(crate) run_as: Option<String>,
    /// A watchdog device such as `/dev/watchdog`, which resets the host if it freezes while it is the primary. If it
    /// cannot be opened, the keeper warns and continues without it.
    #[arg(long, env = "PGTANDEM_WATCHDOG", value_name = "DEVICE")]
    pub(crate) watchdog: Option<PathBuf>,
    /// Archives WAL and takes backups with pgBackRest, under this stanza.
    #[arg(long, env = "PGTANDEM_PGBACKREST_STANZA", value_name = "NAME")]
    pub(crate) pgbackrest_stanza: Option<String>,
    /// The configuration file of pgBackRest [default: its own default].
    #[arg(long, env = "PGTANDEM_PGBACKREST_CONFIG", value_name = "FILE")]
    pub(crate) pgbackrest_config: Option<PathBuf>,
    /// Archives WAL with this command: it stores the file %p durably as %f, never overwrites, and succeeds if the
    /// same file exists.
    #[arg(long, env = "PGTANDEM_ARCHIVE_PUSH", value_name = "COMMAND")]
    pub(crate) archive_push: Option<String>,
    /// Fetches the file %f of the archive to %p; exits with 1 if it does not exist.
    #[arg(long, env = "PGTANDEM_ARCHIVE_GET", value_name = "COMMAND")]
    pub(crate) archive_get: Option<String>,
    /// Takes a backup: after each promotion, by the schedule, and for `pgtandem backup now`.
    #[arg(long, env = "PGTANDEM_ARCHIVE_BACKUP", value_name = "COMMAND")]
    pub(crate) archive_backup: Option<String>,
    /// Runs a command, or posts to an http:// or https:// URL, at an event of this node: `on_role_change`,
    /// `on_latest_role`, `pre_promote` (may reject the promotion), `post_promote`, `pre_demote` or `on_fence`. May be given several
    /// times; in the environment one a line, in the file as a list. A command runs as the keeper's user and without a
    /// shell.
    #[arg(long, env = "PGTANDEM_HOOK", value_name = "EVENT=COMMAND|URL", value_delimiter = '\n')]
    #[arg(hide_env_values = true)]
    pub(crate) hook: Option<Vec<String>>,
    /// The time limit of a hook, in seconds [default: 10].
    #[arg(long, env = "PGTANDEM_HOOK_TIMEOUT", value_name = "SECONDS", value_parser = values::seconds)]
    pub(crate) hook_timeout: Option<u64>,
    /// The certificates (PEM) of trusted CAs for https:// hooks [default: those of this host].
    #[arg(long, env = "PGTANDEM_HOOK_CA_FILE", value_name = "FILE")]
    pub(crate) hook_ca_file: Option<PathBuf>,
    /// How a standby is cloned: basebackup, pgbackrest, or a command, which begins with `/`. Several are
    /// tried in this order [default: basebackup].
    #[arg(long, env = "PGTANDEM_CREATE_REPLICA", value_name = "WAY", value_delimiter = ';')]
    pub(crate) create_replica: Vec<String>,
    /// Seconds without progress after which the next of them is tried [default: 300].
    #[arg(long, env = "PGTANDEM_CREATE_REPLICA_TIMEOUT", value_name = "SECONDS", value_parser = values::seconds)]
    pub(crate) create_replica_timeout: Option<u64>,
    #[command(flatten)]
    pub(crate) restore: restore::RestoreOptions,
    /// As the file says; the flag is one of all commands.
    #[arg(skip)]
    pub(crate) log_format: Option<LogFormat>,
}

/// What a file of options has.
#[derive(Debug, Args)]
pub(crate) struct KeeperFile {
    #[command(flatten)]
    pub(crate) options: KeeperOptions,
    /// As the flag of all commands.
    #[arg(long)]
    pub(crate) log_format: Option<LogFormat>,
}

/// What the commands need that only look.
#[derive(Debug)]
pub(crate) struct LocalOptions {
    pub(crate) pgdata: PathBuf,
    pub(crate) state_dir: PathBuf,
    pub(crate) rest_listen: String,
    pub(crate) monitor: Option<String>,
}

impl KeeperOptions {
    /// Where nothing is joined, what a group wants to know of a node may be missing.
    pub(crate) fn for_a_look(&self) -> Result<Self, ApiError> {
        let mut all = self.merged()?;
        let stand_in = |text: &str| Some(text.to_owned());
        all.monitor = all.monitor.or_else(|| stand_in("http://localhost:7432"));
        all.name = all.name.or_else(|| stand_in("node"));
        all.host = all.host.or_else(|| stand_in("localhost"));
        Ok(all)
    }

    /// With what the file says where neither flag nor environment does. The host's own file describes one node: it
    /// does not count for another data directory.
    pub(crate) fn merged(&self) -> Result<Self, ApiError> {
        let path = match (&self.config, &self.pgdata) {
            (Some(path), _) => Some(path.clone()),
            (None, None) => program::file::of_host("keeper.toml"),
            (None, Some(_)) => None,
        };
        let Some(path) = path else { return Ok(self.clone()) };
        let KeeperFile { options: file, log_format } =
            program::file::read(&path, OtherKeys::Rejected)
                .map_err(|why| KeeperFailure::BadConfiguration.error(why))?;
        let own = self.clone();
        Ok(Self {
            config: None,
            monitor: own.monitor.or(file.monitor),
            pgdata: own.pgdata.or(file.pgdata),
            name: own.name.or(file.name),
            host: own.host.or(file.host),
            port: own.port.filter(|port| port.0.is_some()).or(file.port),
            listen_addresses: own.listen_addresses.or(file.listen_addresses),
            formation: own.formation.or(file.formation),
            candidate_priority: own.candidate_priority.or(file.candidate_priority),
            replication_quorum: own.replication_quorum.or(file.replication_quorum),
            zone: own.zone.or(file.zone),
            machine: own.machine.or(file.machine),
            replace: own.replace.or(file.replace),
            forward_postgres_log: own.forward_postgres_log.or(file.forward_postgres_log),
            join_token: own.join_token.or(file.join_token),
            bin_dir: own.bin_dir.or(file.bin_dir),
            socket_dir: own.socket_dir.or(file.socket_dir),
            waldir: own.waldir.or(file.waldir),
            state_dir: own.state_dir.or(file.state_dir),
            rest_listen: own.rest_listen.or(file.rest_listen),
            reach: own.reach.or(file.reach),
            follow: own.follow.or(file.follow),
            dbname: own.dbname.or(file.dbname),
            application: own.application.or(file.application),
            new_cluster: own.new_cluster.or(file.new_cluster),
            serve_reads: own.serve_reads.or(file.serve_reads),
            hba: own.hba.or(file.hba),
            postgres_tls: own.postgres_tls.or(file.postgres_tls),
            auth: own.auth.or(file.auth),
            max_rate: own.max_rate.or(file.max_rate),
            max_slot_wal_keep_size: own.max_slot_wal_keep_size.or(file.max_slot_wal_keep_size),
            superuser: own.superuser.or(file.superuser),
            run_as: own.run_as.or(file.run_as),
            watchdog: own.watchdog.or(file.watchdog),
            pgbackrest_stanza: own.pgbackrest_stanza.or(file.pgbackrest_stanza),
            pgbackrest_config: own.pgbackrest_config.or(file.pgbackrest_config),
            archive_push: own.archive_push.or(file.archive_push),
            archive_get: own.archive_get.or(file.archive_get),
            archive_backup: own.archive_backup.or(file.archive_backup),
            hook: own.hook.or(file.hook),
            hook_timeout: own.hook_timeout.or(file.hook_timeout),
            hook_ca_file: own.hook_ca_file.or(file.hook_ca_file),
            create_replica: if own.create_replica.is_empty() {
                file.create_replica
            } else {
                own.create_replica
            },
            create_replica_timeout: own.create_replica_timeout.or(file.create_replica_timeout),
            restore: own.restore.or(file.restore),
            log_format,
        })
    }

    pub(crate) fn local(&self) -> Result<LocalOptions, ApiError> {
        let options = self.merged()?;
        let pgdata = absolute(options.pgdata.clone().ok_or_else(|| missing("--pgdata"))?)?;
        Ok(LocalOptions {
            state_dir: absolute(options.state_dir.unwrap_or_else(|| beside(&pgdata)))?,
            rest_listen: options.rest_listen.unwrap_or_else(|| "127.0.0.1:8008".to_owned()),
            monitor: options.monitor,
            pgdata,
        })
    }

    pub(crate) fn validate(&self, protocol: u32) -> Result<KeeperConfig, ApiError> {
        let options = self.merged()?;
        let monitor = options.monitor.ok_or_else(|| missing("--monitor"))?;
        let monitors = parse_monitor_urls(&monitor).map_err(bad_value)?;
        let pgdata = absolute(options.pgdata.ok_or_else(|| missing("--pgdata"))?)?;
        let name = options.name.ok_or_else(|| missing("--name"))?;
        let host = options.host.ok_or_else(|| missing("--host"))?;
        check_host(&host)?;
        let state_dir = absolute(options.state_dir.unwrap_or_else(|| beside(&pgdata)))?;
        let rest_listen = rest_listen(options.rest_listen.as_deref(), &host)?;
        let port = options.port.and_then(|port| port.0);
        let port = port.or_else(|| address::present_port(&pgdata, &state_dir)).unwrap_or(5432);
        let reach = options.reach.validate(&host)?;
        let sockets = reach.socket_dirs(&pgdata).into_iter().next().or(options.socket_dir);
        let addresses = options.listen_addresses.or_else(|| address::everywhere(&pgdata, &reach));
        let formation = options.formation.unwrap_or_else(|| "default".to_owned());
        let archive = engine::ArchiveOptions {
            stanza: options.pgbackrest_stanza,
            config: options.pgbackrest_config.map(absolute).transpose()?,
            push: options.archive_push,
            get: options.archive_get,
            backup: options.archive_backup,
        };
        let (origin, archive) = (options.restore.validate(&archive)?, archive.validate()?);
        let hooks = parse_hooks(&options.hook.unwrap_or_default())?;
        let hook_web = hooks::WebSender::new(&hooks, options.hook_ca_file.as_deref());
        Ok(KeeperConfig {
            create_replica: create::ways(&options.create_replica, archive.as_ref())?,
            create_replica_timeout: create::max_wait(options.create_replica_timeout)?,
            archive,
            origin,
            follow: outside_primary(options.follow.as_deref())?,
            protocol,
            monitors,
            formation: formation.parse().map_err(bad_value)?,
            name: name.parse().map_err(bad_value)?,
            port,
            listens_by_default: addresses.is_none(),
            listen_addresses: addresses.unwrap_or_else(|| listen(&host)),
            reach,
            host,
            socket_dir: absolute(sockets.unwrap_or_else(|| socket_dir(&state_dir)))?,
            waldir: options.waldir.map(absolute).transpose()?,
            bin_dir: options.bin_dir.map(absolute).transpose()?,
            pgdata,
            state_dir,
            rest_listen,
            candidate_priority: candidate_priority(options.candidate_priority)?,
            replication_quorum: options.replication_quorum.unwrap_or(true),
            zone: options.zone.filter(|zone| !zone.is_empty()),
            machine: options.machine,
            replaces: options.replace.unwrap_or(false),
            forwards_postgres_log: options.forward_postgres_log.unwrap_or(false),
            join_token: options.join_token,
            application: options.application.validate(options.dbname.as_deref())?,
            dbname: options.dbname,
            new_cluster: options.new_cluster,
            serves_reads: options.serve_reads.unwrap_or(true),
            hba: options.hba.unwrap_or_default(),
            postgres_tls: options.postgres_tls,
            auth: options.auth,
            max_rate: options.max_rate,
            max_slot_wal_keep_size: options.max_slot_wal_keep_size,
            superuser: options.superuser.unwrap_or_else(|| "postgres".to_owned()),
            run_as: options.run_as,
            watchdog: options.watchdog.map(absolute).transpose()?,
            hooks,
            hook_web: hook_web.map_err(bad_value)?,
            hook_timeout: hook_timeout(options.hook_timeout)?,
        })
    }
}

fn bad_value(error: impl std::fmt::Display) -> ApiError {
    KeeperFailure::BadValue.error(format!("{error}"))
}

/// The error does not repeat the text, which may have a password.
fn outside_primary(given: Option<&str>) -> Result<Option<OutsidePrimary>, ApiError> {
    let parsed = given.filter(|text| !text.is_empty()).map(str::parse).transpose();
    parsed.map_err(|why| KeeperFailure::BadValue.error(format!("cannot use --follow: {why}")))
}

fn check_host(host: &str) -> Result<(), ApiError> {
    let wrong = || format!("--host '{host}' is neither a host name nor a full address");
    HostAddress::parse(host).map(drop).ok_or_else(|| KeeperFailure::BadValue.error(wrong()))
}

fn candidate_priority(given: Option<u8>) -> Result<u8, ApiError> {
    match given.unwrap_or(50) {
        priority if priority > 100 => {
            let text = format!("candidate priority must be from 0 to 100, and is {priority}");
            Err(KeeperFailure::BadValue.error(text))
        }
        priority => Ok(priority),
    }
}

fn parse_hooks(texts: &[String]) -> Result<Vec<hooks::Hook>, ApiError> {
    hooks::Hook::parse_all(texts, &hook_events::EVENTS)
        .map_err(|error| KeeperFailure::BadValue.error(error.to_string()))
}

fn hook_timeout(seconds: Option<u64>) -> Result<Duration, ApiError> {
    let Some(seconds) = seconds else { return Ok(hook_events::DEFAULT_LIMIT) };
    let limit = Duration::from_secs(seconds);
    if limit.is_zero() || limit > hook_events::LONGEST_LIMIT {
        let longest = hook_events::LONGEST_LIMIT.as_secs();
        let text = format!("hook timeout must be from 1 to {longest} seconds, and is {seconds}");
        return Err(KeeperFailure::BadValue.error(text));
    }
    Ok(limit)
}

pub(crate) fn missing(option: &str) -> ApiError {
    let variable = option.trim_start_matches('-').replace('-', "_").to_uppercase();
    KeeperFailure::MissingOption.error(format!(
        "{option} is missing (or PGTANDEM_{variable}, or its line in /etc/pgtandem/keeper.toml)"
    ))
}

fn absolute(path: impl AsRef<Path>) -> Result<PathBuf, ApiError> {
    let path = path.as_ref();
    std::path::absolute(path).map_err(|error| {
        KeeperFailure::BadValue.error(format!("'{}' is not a path: {error}", path.display()))
    })
}

fn beside(pgdata: &Path) -> PathBuf {
    let mut name = pgdata.file_name().unwrap_or_default().to_owned();
    name.push(".pgtandem");
    pgdata.with_file_name(name)
}

fn socket_dir(state_dir: &Path) -> PathBuf {
    let usual = PathBuf::from("/var/run/postgresql");
    let is_writable = rustix::fs::access(&usual, rustix::fs::Access::WRITE_OK).is_ok();
    if usual.is_dir() && is_writable { usual } else { state_dir.to_owned() }
}

pub(crate) fn listen(host: &str) -> String {
    match host {
        "localhost" | "127.0.0.1" => host.to_owned(),
        other => format!("{other},localhost"),
    }
}

/// Where the monitor, the other nodes and load balancers look for it: at the host's address.
fn rest_listen(given: Option<&str>, host: &str) -> Result<SocketAddr, ApiError> {
    let rest = given.unwrap_or(if host.contains(':') { "[::]:8008" } else { "0.0.0.0:8008" });
    rest.parse().map_err(|_| {
        let text = format!("'{rest}' is not an address to listen on; write it like 0.0.0.0:8008");
        KeeperFailure::BadValue.error(text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_an_ipv6_address_is_asked_by_ipv6() {
        assert_eq!(rest_listen(None, "10.0.0.11").unwrap().to_string(), "0.0.0.0:8008");
        assert_eq!(rest_listen(None, "db1.example.org").unwrap().to_string(), "0.0.0.0:8008");
        let address = rest_listen(None, "fd00::3").unwrap();
        assert!(address.is_ipv6() && address.ip().is_unspecified());
    }
}
