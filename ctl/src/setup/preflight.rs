//! The checks of a host before anything is changed.

use super::cluster_file::{ClusterFile, ClusterOptions, OptionTable};
use super::host_files::{HostFile, KEEPER, pgbackrest_lines};
use super::{output_of, refused, unusable};
use crate::failure::CommandFailure;
use postgres::datadir::DataDir;
use postgres::outside::{OutsideAnswer, OutsidePrimary};
use postgres::owner::SystemUser;
use postgres::programs::ProgramDirectory;
use shared::host::HostAndPort;
use std::fs;
use std::io::Write as _;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::NamedTempFile;

/// The `PATH` of a unit of systemd.
const UNIT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Where packages keep their clusters, two levels further down.
const PACKAGED: [&str; 2] = ["/var/lib/postgresql", "/var/lib/pgsql"];
/// Objects of users have this number or a higher one (`FirstNormalObjectId`).
const FIRST_OF_USERS: u64 = 16_384;
/// The status in `pgbackrest info` if no repository has the stanza.
const MISSING_STANZA: u8 = 1;

/// What `pgtandem-keeper check` prints.
#[derive(Debug, serde::Deserialize)]
pub struct KeeperFindings {
    hindrances: Vec<String>,
    managers: Vec<String>,
    /// The running server has to be restarted once.
    pub needs_restart: bool,
    /// What the keeper will change in its parameters, variables and files.
    pub differences: Vec<String>,
}

pub fn check_programs(files: &[HostFile]) -> Result<(), CommandFailure> {
    let dirs = ["/usr/bin", "/usr/sbin", "/usr/local/bin", "/usr/local/sbin"];
    let is_missing =
        |it: &&HostFile| !dirs.iter().any(|dir| Path::new(dir).join(it.program).exists());
    match files.iter().find(is_missing) {
        Some(file) => Err(unusable(format!("{} is missing: install its package", file.program))),
        None => Ok(()),
    }
}

/// Lets a program check a draft of its file, which refers to drafts of the other files.
pub fn check_options(files: &[HostFile], path: &str) -> Result<(), String> {
    let Some(own) = files.iter().find(|file| file.path == path) else { return Ok(()) };
    let mut options = super::host_files::table(&own.text("", false));
    let mut drafts = Vec::new();
    for (key, value) in &mut options {
        check_on_host(key, value.as_str().unwrap_or_default()).map_err(|why| {
            format!("nothing was changed, since {} cannot use {key} = {value}: {why}", own.program)
        })?;
        let named = value.as_str().and_then(|path| path.strip_prefix('/'));
        if let Some(other) = files.iter().find(|file| Some(file.path) == named) {
            let other = draft(&other.lasting)?;
            *value = other.path().display().to_string().into();
            drafts.push(other);
        }
    }
    let file = draft(&options.to_string())?;
    let checked =
        output_of(Command::new(own.program).args(["systemd", "--config"]).arg(file.path()));
    checked.map(drop).map_err(|said| {
        // The name and the line of the draft would mislead.
        let place = format!("{}: line ", file.path().display());
        let why = said
            .split_once(&place)
            .and_then(|(_, rest)| rest.split_once(' '))
            .map_or(said.as_str(), |(_, why)| why);
        let why = why.trim_start_matches(&format!("{}: ", own.program));
        format!("nothing was changed, since {} rejects its options: {why}", own.program)
    })
}

/// pgBackRest only warns of a misspelt option. Nothing is checked on a machine without it.
pub fn check_pgbackrest(options: &[(String, String)]) -> Result<(), String> {
    if options.is_empty() {
        return Ok(());
    }
    let file = draft(&format!("[global]\n{}\n", pgbackrest_lines(options)))?;
    let mut help = Command::new("pgbackrest");
    let Ok(output) = help.arg("--config").arg(file.path()).args(["help", "backup"]).output() else {
        return Ok(());
    };
    let said = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    let complaint = |line: &str| {
        let (_, text) = line.split_once("WARN: ").or_else(|| line.split_once("ERROR: "))?;
        // The command line of a backup has further options.
        (!text.contains("requires option")).then(|| format!("pgBackRest rejects an option: {text}"))
    };
    said.lines().find_map(complaint).map_or(Ok(()), Err)
}

/// The keeper would create a stanza that it does not find, and archive beside the backups of an adopted cluster.
pub fn check_stanza(file: &ClusterFile, node: &str, host: &str) -> Result<(), CommandFailure> {
    let is_own = file.options.adopt && file.options.pgbackrest.is_empty();
    let (true, Some(stanza)) = (is_own, &file.options.pgbackrest_stanza) else { return Ok(()) };
    let owner = SystemUser::for_data_dir(&file.options.pgdata_of(node))
        .map_err(|it| unusable(it.to_string()))?;
    let mut info = owner.command("pgbackrest");
    let variables = file.options.table_on(OptionTable::Environment, host);
    info.envs(variables.iter().filter_map(|(name, values)| Some((name, values.last()?))));
    info.args(
        file.options.pgbackrest_config.iter().map(|path| format!("--config={}", path.display())),
    );
    info.args([&format!("--stanza={stanza}"), "--output=json", "info"]);
    let printed = output_of(info.as_std_mut()).map_err(|why| {
        unusable(format!("nothing was changed, since `pgbackrest info` failed: {why}"))
    })?;
    let found: serde_json::Value = serde_json::from_str(&printed).unwrap_or_default();
    if found.pointer("/0/status/code") != Some(&MISSING_STANZA.into()) {
        return Ok(());
    }
    Err(unusable(format!(
        "nothing was changed, since pgBackRest on this host does not find the stanza {stanza}: copy its configuration from another host and mount its repository, or run `pgbackrest stanza-create` if it is new"
    )))
}

/// The data that a new node finds. `replaced` are the names of a manager that is taken over.
pub fn check_data(
    options: &ClusterOptions,
    node: &str,
    replaced: &[&str],
) -> Result<KeeperFindings, CommandFailure> {
    let mut check = Command::new(KEEPER);
    // The keeper compares the variables of the server with its own, so it gets those that its unit will have.
    check
        .env_clear()
        .env("PATH", UNIT_PATH)
        .envs(std::env::var_os("LANG").map(|lang| ("LANG", lang)));
    let host =
        options.members().into_iter().find(|(name, _)| name == node).map_or("", |(_, host)| host);
    let variables = options.table_on(OptionTable::Environment, host);
    check.envs(variables.iter().filter_map(|(name, values)| Some((name, values.last()?))));
    check.args(["check", "--json", "--pgdata"]).arg(options.pgdata_of(node));
    if let Some(dir) = options.bin_dir_of(node) {
        check.arg("--bin-dir").arg(dir);
    }
    check.args(options.superuser.iter().map(|name| format!("--superuser={name}")));
    let printed =
        check.output().map_err(|error| unusable(format!("cannot run {KEEPER}: {error}")))?;
    let found: KeeperFindings = serde_json::from_slice(&printed.stdout).map_err(|_| {
        let said = String::from_utf8_lossy(&[printed.stdout, printed.stderr].concat()).into_owned();
        unusable(format!("`{KEEPER} check` failed: {}", said.trim()))
    })?;
    let is_taken_over = |it: &String| {
        found.managers.contains(it) && replaced.iter().any(|name| it.starts_with(name))
    };
    match found.hindrances.iter().find(|it| !is_taken_over(it)) {
        Some(why) => Err(refused("cannot_adopt", format!("nothing was changed: {why}"))),
        None => Ok(found),
    }
}

/// A node that has no data, and will create or clone them.
pub fn check_empty_node(cluster: &ClusterFile) -> Result<(), CommandFailure> {
    let options = &cluster.options;
    let port = options.ports().0;
    if TcpListener::bind(("0.0.0.0", port)).is_err() {
        let message = format!(
            "port {port} is in use: stop that PostgreSQL with `systemctl disable --now postgresql`, or adopt it (docs/start/adopt.md)"
        );
        return Err(refused("port_in_use", message));
    }
    options.locale.as_deref().map_or(Ok(()), check_locale)
}

/// A node that cannot log in at the outside primary would hold up the copies of the others.
pub async fn check_outside(options: &ClusterOptions, node: &str) -> Result<(), CommandFailure> {
    let Some(Ok(outside)) = options.follow.as_deref().map(str::parse::<OutsidePrimary>) else {
        return Ok(());
    };
    let (dir, bin_dir) = (DataDir::new(options.pgdata_of(node)), options.bin_dir_of(node));
    let programs = ProgramDirectory::find_for(&dir, bin_dir.as_deref())
        .map_err(|it| unusable(it.to_string()))?;
    let owner = SystemUser::for_data_dir(dir.path()).map_err(|it| unusable(it.to_string()))?;
    let why = match outside.probe(&programs, &owner).await {
        OutsideAnswer::Runs(_) => return Ok(()),
        OutsideAnswer::Down => "no primary runs there".to_owned(),
        OutsideAnswer::Closed(why) | OutsideAnswer::Unknown(why) => why,
    };
    Err(unusable(format!(
        "nothing was changed, since {} cannot log in at {} for replication: {why}",
        owner.name,
        outside.name()
    )))
}

/// A cluster in the directories of packages that has ever had a table or a database of users.
pub fn used_cluster() -> Option<PathBuf> {
    let below =
        |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path());
    let is_of_users = |path: &PathBuf| {
        let number = path.file_name().and_then(|name| name.to_str()?.parse::<u64>().ok());
        number >= Some(FIRST_OF_USERS)
    };
    let is_used = |dir: &PathBuf| {
        below(dir.join("base")).any(|db| is_of_users(&db) || below(db).any(|it| is_of_users(&it)))
    };
    let first: Vec<_> = PACKAGED.into_iter().flat_map(|dir| below(dir.into())).collect();
    first.clone().into_iter().flat_map(below).chain(first).find(is_used)
}

/// What the programs find out only at their start.
fn check_on_host(key: &str, value: &str) -> std::io::Result<()> {
    if key == "run-as" {
        SystemUser::by_name(value).map_err(std::io::Error::other)?;
    }
    if ["tls-cert", "tls-key", "tls-ca", "rest-cert", "rest-key"].contains(&key) {
        fs::File::open(value)?;
    }
    if let ("listen" | "rest-listen", Some((host, _))) = (key, HostAndPort::of_listener(value))
        && TcpListener::bind((host, 0))?.local_addr()?.ip().is_loopback()
    {
        return Err(std::io::Error::other("the other hosts cannot reach it"));
    }
    Ok(())
}

fn check_locale(locale: &str) -> Result<(), CommandFailure> {
    let plain = |name: &str| name.to_ascii_lowercase().replace('-', "");
    match output_of(Command::new("locale").arg("-a")) {
        Ok(all) if all.lines().all(|it| plain(it) != plain(locale)) => Err(unusable(format!(
            "this host lacks the locale {locale}: install it, and see `locale -a`"
        ))),
        Ok(_) | Err(_) => Ok(()),
    }
}

pub fn draft(text: &str) -> Result<NamedTempFile, String> {
    let file = NamedTempFile::new().and_then(|mut it| it.write_all(text.as_bytes()).map(|()| it));
    file.map_err(|error| format!("cannot write a temporary file: {error}"))
}
