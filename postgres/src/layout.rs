//! The place of a cluster's configuration, and how it is moved into the data directory.
//!
//! Packages keep `postgresql.conf` and `pg_hba.conf` in `/etc`, and they may include files from anywhere. But
//! standbys are copies of the data directory, and the keeper starts the server there, so the data directory must
//! contain the complete configuration. If it does not, the settings are combined into one `postgresql.conf` and one
//! `pg_hba.conf`. The original files lose nothing.
//!
//! Not here: the managed settings ([`crate::config`]).

mod conf;
mod foreign;
mod outside;
mod own;
mod rehearsal;
mod rules;
mod started;

pub use foreign::fit_to_this_host;
pub use outside::{include_own_settings, link_own_rules};
pub use own::{OwnSettings, own_digest, own_files};
pub use rehearsal::{ConfigDifference, DifferenceCause};

use crate::config;
use crate::datadir::DataDir;
use crate::durable::{self, DurableError, WriteResult};
use crate::environment::ServerVariables;
use crate::instance::ServerInstance;
use crate::owner::SystemUser;
use crate::pidfile::PidFile;
use crate::process;
use crate::run::ProgramError;
use conf::{EffectiveConfig, unreadable};
use rules::CombinedRules;
use started::StartOptions;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

/// Written by `ALTER SYSTEM`; always in the data directory, and read last.
const AUTO: &str = "postgresql.auto.conf";

/// Settings on the command line override all files. The keeper starts the server without them.
const COMMAND_LINE: &str = "from the command line of the server";

/// Settings that the keeper always sets.
const OF_KEEPER: [&str; 3] = ["port", "listen_addresses", "unix_socket_directories"];
/// Settings that managers put on the command line, and that no reload could change anyway.
const FIXED_AT_START: [&str; 12] = [
    "cluster_name",
    "hot_standby",
    "max_connections",
    "max_locks_per_transaction",
    "max_prepared_transactions",
    "max_replication_slots",
    "max_wal_senders",
    "max_worker_processes",
    "shared_buffers",
    "track_commit_timestamp",
    "wal_level",
    "wal_log_hints",
];

/// The directory where Debian and Ubuntu keep the configuration of each cluster: `VERSION/NAME/postgresql.conf`.
const DEBIAN: &str = "/etc/postgresql";

/// Why the configuration cannot be moved into the data directory.
#[derive(Debug, thiserror::Error)]
pub enum LayoutError {
    /// No `postgresql.conf` was found.
    #[error(
        "there is no postgresql.conf in {}, and none is known to belong to it: start the server once as usual, or copy its configuration there",
        .0.display()
    )]
    NoConfig(PathBuf),
    /// A file cannot be read.
    #[error("cannot read {}, which the configuration names: {source}", path.display())]
    Read {
        /// The path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Files include each other.
    #[error("{} is included too deeply: does it include itself?", .0.display())]
    TooDeep(PathBuf),
    /// The new files cannot be tried.
    #[error("cannot try the new configuration in a temporary directory")]
    Rehearsal(#[source] io::Error),
    /// A file cannot be written.
    #[error(transparent)]
    Durable(#[from] DurableError),
    /// The server would not start with the new configuration.
    #[error("the server would not use the configuration in the data directory")]
    Refused(#[from] ProgramError),
}

/// The files that make the configuration in a data directory complete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigLayout {
    /// The `postgresql.conf` that is in effect until then.
    pub config: PathBuf,
    /// The `pg_hba.conf` that is in effect until then.
    pub rules: PathBuf,
    /// The same for `pg_ident.conf`.
    mappings: PathBuf,
    /// Both, and the files and directories that they name.
    rule_files: Vec<PathBuf>,
    /// The files in effect that a clone would lack. The server no longer reads them afterwards.
    pub elsewhere: Vec<PathBuf>,
    /// The new rules have the content of files that the present ones only name.
    combines_rules: bool,
    /// The settings on the command line of the last start.
    command_line: Vec<(String, String)>,
    /// The variables that Debian gives the server at a start.
    packaged_variables: ServerVariables,
    /// The names of the files and their new content.
    files: Vec<(&'static str, Vec<u8>)>,
    /// Lines that have to be removed.
    pub taken_out: Vec<String>,
    /// A running server would not follow the files in the data directory, or could have no standbys.
    pub needs_restart: bool,
    /// Debian's `start.conf`, which controls the start of the cluster at boot.
    start: Option<PathBuf>,
}

/// The certificate that Debian makes for every host. No client can verify it.
const PLACEHOLDER: &str = "ssl-cert-snakeoil.pem";

/// Whether the operator has configured a certificate for the server. Blocks on the disk.
pub fn own_certificate(dir: &DataDir) -> bool {
    // The last of these files counts. Its default is a file in the data directory.
    for path in [AUTO, "postgresql.conf"].map(|name| dir.join(name)).iter().filter(|it| it.exists())
    {
        // A file that cannot be read may name a certificate.
        let Ok(config) = EffectiveConfig::read(path) else { return true };
        if let Some(file) = config.value("ssl_cert_file").filter(|file| !file.is_empty()) {
            return !file.ends_with(PLACEHOLDER);
        }
    }
    dir.join("server.crt").exists()
}

impl ConfigLayout {
    /// Reads the files as the owner of the cluster, who gets their content. Blocks on the disk.
    pub fn of(dir: &DataDir) -> Result<Self, LayoutError> {
        let owner = SystemUser::of(dir.path()).map_err(io::Error::other);
        let read = owner.and_then(|owner| owner.with_permissions(|| Self::read(dir)));
        read.map_err(unreadable(dir.path()))?
    }

    fn read(dir: &DataDir) -> Result<Self, LayoutError> {
        let mut started = StartOptions::of(dir);
        let found = started.find(dir);
        let (config, home) = found.ok_or_else(|| LayoutError::NoConfig(dir.path().into()))?;
        let mut conf = EffectiveConfig::read(&config)?;
        // An earlier keeper may have started the server, with empty recovery targets.
        started.settings.retain(|(name, value)| {
            let is_no_target = name.starts_with("recovery_target") && value.is_empty();
            !OF_KEEPER.contains(&name.as_str()) && !is_no_target
        });
        conf.add(&started.settings, COMMAND_LINE);
        let own = |name: &str| dir.join(name);
        let mut elsewhere = conf.files.clone();
        elsewhere.retain(|path| !is_cloned(path, dir));
        let is_complete = is_same(&config, &own("postgresql.conf"))
            && elsewhere.is_empty()
            && conf.is_as_written();
        let leads = outside::may_lead(&config, dir);
        let needs_restart = !leads && !is_same(&config, &own("postgresql.conf"))
            || started.settings.iter().any(|(name, _)| !FIXED_AT_START.contains(&name.as_str()));
        let mut files = Vec::new();
        if !is_complete {
            files.push(("postgresql.conf", conf.text));
        }
        if own(AUTO).exists() {
            let auto = EffectiveConfig::read(&own(AUTO))?;
            if !auto.taken_out.is_empty() {
                files.push((AUTO, auto.text));
            }
            conf.hba_file = auto.hba_file.or(conf.hba_file);
            conf.ident_file = auto.ident_file.or(conf.ident_file);
            conf.taken_out.extend(auto.taken_out);
            conf.prevents_standbys |= auto.prevents_standbys;
        }
        let start = config.with_file_name("start.conf");
        let variables = fs::read(config.with_file_name("environment")).unwrap_or_default();
        let variables = String::from_utf8_lossy(&variables);
        let variables = variables.lines().filter_map(config::setting).filter(|_| start.exists());
        let packaged_variables =
            variables.map(|(name, value)| (name.into(), value.into())).collect();
        let mut layout = Self {
            rules: conf.hba_file.unwrap_or_else(|| home.join("pg_hba.conf")),
            mappings: conf.ident_file.unwrap_or_else(|| home.join("pg_ident.conf")),
            config,
            rule_files: Vec::new(),
            elsewhere,
            combines_rules: false,
            command_line: started.settings,
            packaged_variables,
            files,
            taken_out: conf.taken_out,
            needs_restart: needs_restart || conf.prevents_standbys,
            start: Some(start).filter(|path| !is_complete && path.exists()),
        };
        layout.add_rules(dir, "pg_hba.conf", &layout.rules.clone(), leads)?;
        layout.add_rules(dir, "pg_ident.conf", &layout.mappings.clone(), leads)?;
        Ok(layout)
    }

    /// With `leads`, the files beside the present `postgresql.conf` can become links to the data directory.
    fn add_rules(
        &mut self,
        dir: &DataDir,
        name: &'static str,
        path: &Path,
        leads: bool,
    ) -> Result<(), LayoutError> {
        let is_own = is_same(path, &dir.join(name));
        let CombinedRules { text, mut files, fault } = CombinedRules::read(path);
        let names_others = files.len() > 1;
        self.rule_files.extend(files.clone());
        files.retain(|file| file.exists() && !is_cloned(file, dir));
        if is_own && files.is_empty() {
            return Ok(());
        }
        fault.map_or(Ok(()), Err)?;
        self.files.push((name, text));
        self.elsewhere.extend(files);
        self.combines_rules |= names_others;
        self.needs_restart |= !is_own && (!leads || path != self.config.with_file_name(name));
        Ok(())
    }

    /// The variables of the running server with this process ID, and those that Debian gives it at a start. Blocks on the
    /// disk.
    pub fn variables(
        &self,
        pid: Option<i32>,
        owner: &SystemUser,
    ) -> Result<ServerVariables, LayoutError> {
        let mut all = self.packaged_variables.clone();
        if let Some(pid) = pid {
            let path = PathBuf::from(format!("/proc/{pid}/environ"));
            all.0.extend(ServerVariables::of_process(pid).map_err(unreadable(&path))?.0);
        }
        // `su` may have left root's home, whose certificates libpq cannot read.
        let is_own = |home: &Path| SystemUser::of(home).is_ok_and(|user| user.uid == owner.uid);
        all.0.retain(|name, value| name != "HOME" || is_own(Path::new(value)));
        Ok(all)
    }

    /// A file of the access rules or of `pg_ident.conf` that has changed after that time. Blocks on the disk.
    pub fn rules_changed_after(&self, time: SystemTime) -> Option<&Path> {
        let time = time.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        let time = (time.as_secs().cast_signed(), i64::from(time.subsec_nanos()));
        // The time of the inode also shows a new link, and a file that `cp -p` or `mv` has put there.
        let is_changed = |file: &&Path| {
            let mut both = [fs::symlink_metadata(file), fs::metadata(file)].into_iter().flatten();
            both.any(|meta| (meta.ctime(), meta.ctime_nsec()) > time)
        };
        self.rule_files.iter().map(PathBuf::as_path).find(is_changed)
    }

    /// Whether the data directory already has the complete configuration.
    pub fn is_complete(&self) -> bool {
        self.files.is_empty()
    }

    /// The names of the files that [`Self::bring_in`] writes.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.files.iter().map(|(name, _)| *name)
    }

    /// Lets PostgreSQL check the new `postgresql.conf` before anything is changed.
    pub async fn check(&self, instance: &ServerInstance) -> Result<(), LayoutError> {
        let Some((_, text)) = self.files.iter().find(|(name, _)| *name == "postgresql.conf") else {
            return Ok(());
        };
        let draft = instance.data_dir.join("postgresql.conf.pgtandem-draft");
        instance.data_dir.write(&draft, text, &instance.owner)?;
        let outcome = instance.configured_by(&draft, "port").await;
        durable::remove(&draft)?;
        outcome?;
        Ok(())
    }

    /// Writes the missing files. Existing files with other content are kept beside them under another name. A running
    /// server continues with its loaded configuration. Blocks on the disk.
    pub fn bring_in(&self, dir: &DataDir, owner: &SystemUser) -> Result<(), LayoutError> {
        // The last file makes the directory complete.
        for (name, text) in self.files.iter().rev() {
            let path = dir.join(name);
            if let Ok(before) = fs::read(&path)
                && before != *text
            {
                dir.write(format!("{name}.before-pgtandem"), &before, owner)?;
            }
            // A write would follow a link, which a clone would lack.
            let new = dir.join(format!("{name}.pgtandem-draft"));
            dir.write(&new, text, owner)?;
            fs::rename(new, &path).map_err(DurableError::io("rename to", &path))?;
            durable::sync_dir(dir.path())?;
        }
        Ok(())
    }

    /// Prevents Debian's scripts from starting the server, since the keeper does that. Blocks on the disk.
    pub fn take_over_start(&self) -> Result<WriteResult, DurableError> {
        let Some(path) = &self.start else { return Ok(WriteResult::Unchanged) };
        let text = b"# The keeper of pgtandem starts this cluster.\ndisabled\n";
        durable::write(path, text, 0o644, &SystemUser::current())
    }
}

/// The file by which Debian takes this directory for a cluster of another major version. The purge of that version's
/// package would delete it. Blocks on the disk.
pub fn outdated_registration(dir: &DataDir) -> Option<PathBuf> {
    let major = dir.major()?.to_string();
    let is_outdated =
        |file: &PathBuf| file.ancestors().nth(2).is_some_and(|it| !it.ends_with(&major));
    registrations(dir, &debian_root()).find(is_outdated)
}

/// The value of a setting in the cluster's own configuration, without the managed file. Blocks on the disk.
pub fn setting(dir: &DataDir, name: &str) -> Option<String> {
    let started = StartOptions::of(dir);
    let (config, _) = started.find(dir)?;
    let configured = started.settings.iter().rev().find(|(found, _)| found == name);
    let in_file = |path: &Path| EffectiveConfig::read(path).ok()?.value(name);
    configured
        .map(|(_, value)| value.clone())
        .or_else(|| in_file(&dir.join(AUTO)))
        .or_else(|| in_file(&config))
}

/// The port of a cluster: that of its running server, or else the configured one. Blocks on the disk.
pub fn port(dir: &DataDir) -> Option<u16> {
    let lock = PidFile::parse(&fs::read_to_string(dir.join("postmaster.pid")).unwrap_or_default());
    let running = lock.filter(|lock| process::is_postgres_of(lock.pid, &dir.canonical()));
    running.and_then(|lock| lock.port).or_else(|| setting(dir, "port")?.parse().ok())
}

/// For a cluster that Debian's scripts have created but not started yet.
fn of_package(dir: &DataDir) -> Option<PathBuf> {
    registrations(dir, &debian_root()).next()
}

fn debian_root() -> PathBuf {
    std::env::var_os("PG_CLUSTER_CONF_ROOT").map_or_else(|| DEBIAN.into(), PathBuf::from)
}

/// The files by which Debian's scripts know this data directory.
fn registrations(dir: &DataDir, root: &Path) -> impl Iterator<Item = PathBuf> {
    let below = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten();
    let clusters = below(root.to_owned()).flat_map(move |version| below(version.path()));
    let files = clusters.map(|cluster| cluster.path().join("postgresql.conf"));
    files.filter(|file| {
        let conf = EffectiveConfig::read(file).ok();
        conf.and_then(|conf| conf.data_directory).is_some_and(|named| is_same(&named, dir.path()))
    })
}

fn is_same(one: &Path, other: &Path) -> bool {
    let found = |path: &Path| fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    one == other || found(one) == found(other)
}

/// Whether a clone of the data directory has this file. `pg_basebackup` leaves out links.
fn is_cloned(path: &Path, dir: &DataDir) -> bool {
    let mut below = path.ancestors().take_while(|part| !is_same(part, dir.path()));
    fs::canonicalize(path).is_ok_and(|real| real.starts_with(dir.canonical()))
        && below.all(|part| !part.is_symlink())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A data directory, and a directory for its configuration.
    fn places() -> (tempfile::TempDir, DataDir, PathBuf) {
        let base = tempfile::tempdir().unwrap();
        let (data, etc) = (base.path().join("data"), base.path().join("etc"));
        fs::create_dir_all(data.join("base")).unwrap();
        fs::create_dir_all(etc.join("conf.d")).unwrap();
        (base, DataDir::new(data), etc)
    }

    fn write(path: PathBuf, text: &str) {
        fs::write(path, text).unwrap();
    }

    #[test]
    fn as_debian_lays_it_out() {
        let (_base, dir, etc) = places();
        let (data, conf) = (dir.path().display(), etc.display());
        let start = format!(
            "/usr/lib/postgresql/15/bin/postgres \"-D\" \"{data}\" \"-c\" \"config_file={conf}/postgresql.conf\"\n"
        );
        write(dir.join("postmaster.opts"), &start);
        let text = format!(
            "data_directory = '{data}'\t# use data in another directory\nhba_file = '{conf}/pg_hba.conf'\nident_file='{conf}/pg_ident.conf'\nwork_mem = 7MB\ninclude_dir = 'conf.d'\n"
        );
        write(etc.join("postgresql.conf"), &text);
        write(etc.join("conf.d/b.conf"), "port = 5433");
        write(etc.join("conf.d/.a.conf"), "port = 1");
        write(etc.join("pg_hba.conf"), "local all all peer\n");
        write(etc.join("pg_ident.conf"), "");
        write(etc.join("start.conf"), "auto\n");
        let layout = ConfigLayout::of(&dir).unwrap();
        assert!(!layout.is_complete() && !layout.needs_restart);
        assert_eq!(layout.taken_out.len(), 3, "{:?}", layout.taken_out);
        layout.bring_in(&dir, &SystemUser::current()).unwrap();
        assert_eq!(layout.take_over_start().unwrap(), WriteResult::Changed);
        assert!(fs::read_to_string(etc.join("start.conf")).unwrap().contains("\ndisabled\n"));
        let brought = fs::read_to_string(dir.join("postgresql.conf")).unwrap();
        assert!(brought.contains("\nwork_mem = 7MB\n") && brought.contains("\nport = 5433\n"));
        assert!(!brought.contains("port = 1"), "{brought}");
        let settings = |text: &str| text.lines().filter(|line| !line.starts_with('#')).count();
        assert_eq!(settings(&brought), 2, "{brought}");
        assert_eq!(fs::read(dir.join("pg_hba.conf")).unwrap(), b"local all all peer\n");
        for _ in 0..2 {
            include_own_settings(&dir, &SystemUser::current()).unwrap();
            link_own_rules(&dir).unwrap();
        }
        write(dir.join("pg_hba.conf"), "managed");
        write(dir.join("postgresql.conf"), "work_mem = 9MB");
        let outside = |name| fs::read_to_string(etc.join(name)).unwrap();
        assert_eq!(outside("pg_hba.conf"), "managed");
        assert_eq!(outside("pg_hba.conf.before-pgtandem"), "local all all peer\n");
        assert_eq!(outside("postgresql.conf").matches("include_if_exists").count(), 1);
        assert_eq!(setting(&dir, "work_mem").as_deref(), Some("9MB"));
        // After a start with this directory, the configuration is complete.
        write(dir.join("postmaster.opts"), &format!("postgres \"-D\" \"{data}\"\n"));
        assert!(ConfigLayout::of(&dir).unwrap().is_complete());
    }

    #[test]
    fn all_in_the_data_directory() {
        let (_base, dir, _) = places();
        write(dir.join("postgresql.conf"), "include_dir 'more'\n");
        fs::create_dir(dir.join("more")).unwrap();
        write(dir.join("more/x.conf"), "work_mem = '8MB'\n");
        for rules in ["pg_hba.conf", "pg_ident.conf"] {
            write(dir.join(rules), "local all @admins peer\n");
        }
        assert!(ConfigLayout::of(&dir).unwrap().is_complete());
    }

    #[test]
    fn a_copy_has_its_own_configuration() {
        let (_base, dir, original) = places();
        for name in ["PG_VERSION", "postgresql.conf", "pg_hba.conf", "pg_ident.conf"] {
            write(original.join(name), "");
            write(dir.join(name), "");
        }
        write(dir.join("postmaster.opts"), &format!("postgres \"-D\" \"{}\"", original.display()));
        assert!(ConfigLayout::of(&dir).unwrap().is_complete());
    }

    #[test]
    fn rules_elsewhere_and_what_stood_there_before() {
        let (_base, dir, etc) = places();
        write(dir.join("postgresql.conf"), &format!("hba_file='{}/h'\n", etc.display()));
        write(dir.join("pg_hba.conf"), "old");
        write(dir.join("pg_ident.conf"), "");
        write(etc.join("h"), "host all @admins all scram-sha-256");
        let refused = ConfigLayout::of(&dir).unwrap_err().to_string();
        assert!(refused.contains("/admins, which the configuration names"), "{refused}");
        write(etc.join("h"), "new");
        let layout = ConfigLayout::of(&dir).unwrap();
        assert_eq!(layout.names().collect::<Vec<_>>(), ["postgresql.conf", "pg_hba.conf"]);
        assert!(layout.needs_restart);
        layout.bring_in(&dir, &SystemUser::current()).unwrap();
        assert_eq!(fs::read(dir.join("pg_hba.conf")).unwrap(), b"new");
        assert_eq!(fs::read(dir.join("pg_hba.conf.before-pgtandem")).unwrap(), b"old");
        assert!(ConfigLayout::of(&dir).unwrap().is_complete());
    }

    #[test]
    fn links_and_directories_that_a_clone_would_lack_are_written_out() {
        let (_base, dir, etc) = places();
        let include = format!("include_dir '{}'\n", etc.join("conf.d").display());
        write(dir.join("postgresql.conf"), &include);
        write(etc.join("h"), "local all all peer\n");
        std::os::unix::fs::symlink(etc.join("h"), dir.join("pg_hba.conf")).unwrap();
        let layout = ConfigLayout::of(&dir).unwrap();
        assert_eq!(layout.elsewhere, [etc.join("conf.d"), dir.join("pg_hba.conf")]);
        assert!(!layout.needs_restart);
        layout.bring_in(&dir, &SystemUser::current()).unwrap();
        assert!(ConfigLayout::of(&dir).unwrap().is_complete());
    }

    #[test]
    fn settings_of_alter_system_are_kept() {
        let (_base, dir, etc) = places();
        for name in ["postgresql.conf", "pg_hba.conf", "pg_ident.conf"] {
            write(dir.join(name), "");
        }
        write(dir.join(AUTO), "work_mem = '8MB'\n");
        assert!(ConfigLayout::of(&dir).unwrap().is_complete());
        let rules = etc.join("h");
        write(rules.clone(), "local all all peer\n");
        let text = format!(
            "wal_level = 'minimal'\nmax_wal_senders = '0'\nhba_file = '{}'\nwork_mem = '8MB'\n",
            rules.display()
        );
        write(dir.join(AUTO), &text);
        let layout = ConfigLayout::of(&dir).unwrap();
        assert_eq!(layout.names().collect::<Vec<_>>(), [AUTO, "pg_hba.conf"]);
        layout.bring_in(&dir, &SystemUser::current()).unwrap();
        let auto = fs::read_to_string(dir.join(AUTO)).unwrap();
        assert_eq!(auto.lines().find(|line| !line.starts_with('#')), Some("work_mem = '8MB'"));
        assert_eq!(fs::read(dir.join("pg_hba.conf")).unwrap(), b"local all all peer\n");
    }

    #[test]
    fn the_certificate_of_an_operator_is_recognized() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(temp.path());
        let write = |name: &str, text: &str| fs::write(temp.path().join(name), text).unwrap();
        assert!(!own_certificate(&dir));
        for (text, is_own) in [
            ("#ssl_cert_file = 'server.crt'\n", false),
            ("ssl = on\nssl_cert_file = '/etc/ssl/certs/ssl-cert-snakeoil.pem'\n", false),
            ("SSL_Cert_File '/etc/ssl/db.pem' # ours\n", true),
            ("include 'missing.conf'\n", true),
        ] {
            write("postgresql.conf", text);
            assert_eq!(own_certificate(&dir), is_own, "{text}");
        }
        write("postgresql.conf", "ssl = true\n");
        write("server.crt", "");
        assert!(own_certificate(&dir));
    }

    /// Containers and other tools start the server in this way.
    #[test]
    fn settings_on_the_command_line_stay() {
        let (_base, dir, _) = places();
        for name in ["pg_hba.conf", "pg_ident.conf"] {
            write(dir.join(name), "");
        }
        write(dir.join("postgresql.conf"), "max_connections = 100\n");
        let options =
            "postgres \"-c\" \"max_connections=300\" \"--wal-level=minimal\" \"-c\" \"x.y=it's\"";
        write(dir.join("postmaster.opts"), options);
        let layout = ConfigLayout::of(&dir).unwrap();
        assert_eq!(layout.names().collect::<Vec<_>>(), ["postgresql.conf"]);
        layout.bring_in(&dir, &SystemUser::current()).unwrap();
        let text = fs::read_to_string(dir.join("postgresql.conf")).unwrap();
        assert!(text.ends_with("x.y = 'it''s'\n"), "{text}");
        assert!(text.contains("\nmax_connections = '300'\n"), "{text}");
        assert_eq!(layout.taken_out, ["wal_level = 'minimal'"]);
        assert_eq!(setting(&dir, "max_connections").as_deref(), Some("300"));
    }

    #[test]
    fn only_a_command_line_that_overrides_reloads_needs_a_restart() {
        let (_base, dir, _) = places();
        let rules = dir.join("pg_hba.conf");
        write(dir.join("postgresql.conf"), &format!("hba_file = '{}'\n", rules.display()));
        for (option, needs_restart) in [
            ("--max_connections=150", false),
            ("--synchronous_standby_names=a", true),
            ("--wal_level=minimal", true),
            ("--recovery_target_time=", false),
        ] {
            write(dir.join("postmaster.opts"), &format!("postgres \"{option}\""));
            assert_eq!(ConfigLayout::of(&dir).unwrap().needs_restart, needs_restart, "{option}");
        }
    }

    #[test]
    fn where_a_cluster_listens() {
        let (_base, dir, _) = places();
        let port = || setting(&dir, "port");
        assert_eq!(port(), None);
        let managed = "include_if_exists = 'pgtandem.conf'";
        write(dir.join("postgresql.conf"), &format!("port = 5433\n#port = 1\n{managed}\n"));
        write(dir.join("pgtandem.conf"), "port = '7'");
        assert_eq!(port().as_deref(), Some("5433"));
        write(dir.join(AUTO), "port = '5434'\n");
        assert_eq!(port().as_deref(), Some("5434"));
        write(dir.join("postmaster.opts"), "postgres \"-D\" \"/d\" \"-p\" \"5435\"\n");
        assert_eq!(port().as_deref(), Some("5435"));
    }
}
