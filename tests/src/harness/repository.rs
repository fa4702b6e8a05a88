//! Archives for WAL and backups: a local pgBackRest repository, and a directory for archive commands. They are
//! created before the cluster, since the keepers get their options at the start.

mod directory;

pub use directory::ArchiveDirectory;

use super::binaries;
use super::certificates::CertificateAuthority;
use super::node::{ClusterNode, NodeOptions};
use super::sandbox::{give_to_postgres, postgres_user};
use super::sql::SqlSession;
use super::verdict::logs;
use anyhow::{Context as _, Result, bail, ensure};
use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The bucket of the S3 server.
const BUCKET: &str = "archive";
/// The stanza.
const STANZA: &str = "main";
/// The port of a restored server, which listens only on a socket in its own directory.
const PORT: u16 = 5432;

/// A pgBackRest repository. Each node has its own configuration file, so the repository can fail for a single node.
#[derive(Debug)]
pub struct BackupRepository {
    dir: tempfile::TempDir,
    /// Whether there is a second repository, which never fails.
    is_double: bool,
    /// The repository is in a bucket.
    s3: Option<S3Server>,
    /// Further lines of each configuration.
    more: String,
}

/// An S3 server with one bucket. It ends when this is dropped.
#[derive(Debug)]
struct S3Server {
    process: Child,
    port: u16,
    certificate: PathBuf,
}

impl S3Server {
    fn start(dir: &Path, delay_ms: u32) -> Result<Self> {
        let authority = CertificateAuthority::new(dir.to_owned(), "s3-authority")?;
        // pgBackRest accepts only certificates with a host name.
        let own = authority.sign("s3", "subjectAltName=DNS:localhost")?;
        let certificate = authority.root().to_owned();
        let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/s3_server.py");
        let mut process = Command::new("python3")
            .env("PYTHONPATH", "/opt/pgtandem-test/clients/s3")
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .env("DELAY_MS", delay_ms.to_string())
            .args([&program, &own.file, &own.key])
            .arg(BUCKET)
            .stdout(Stdio::piped())
            .stderr(File::create(dir.join("s3.err"))?)
            .spawn()?;
        let mut line = String::new();
        let output = process.stdout.take().context("no output")?;
        BufReader::new(output).read_line(&mut line)?;
        let port = line.trim().parse();
        let port = port.with_context(|| logs::tail(&dir.join("s3.err"), 5))?;
        Ok(Self { process, port, certificate })
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

impl BackupRepository {
    /// Creates an empty repository.
    pub fn new() -> Result<Self> {
        let dir = scratch()?;
        for name in ["repo", "second", "log", "lock"] {
            directory(&dir.path().join(name))?;
        }
        Ok(Self { dir, is_double: false, s3: None, more: "compress-type=none\n".to_owned() })
    }

    /// Creates two repositories, of which the first can fail.
    pub fn double() -> Result<Self> {
        Ok(Self { is_double: true, ..Self::new()? })
    }

    /// Creates an empty repository in a bucket of an S3 server.
    pub fn on_s3() -> Result<Self> {
        Self::on_distant_s3(0)
    }

    /// The same with a delay for each request.
    pub fn on_distant_s3(delay_ms: u32) -> Result<Self> {
        let repository = Self::new()?;
        let server = S3Server::start(repository.dir.path(), delay_ms)?;
        Ok(Self { s3: Some(server), ..repository })
    }

    /// With few and small files, and these further lines in each configuration.
    #[must_use]
    pub fn compact(self, lines: &str) -> Self {
        let second = if self.is_double { "repo2-bundle=y\n" } else { "" };
        Self { more: format!("compress-type=lz4\nrepo1-bundle=y\n{second}{lines}\n"), ..self }
    }

    /// The directory of the first or the second repository.
    pub fn path(&self, number: u32) -> PathBuf {
        self.dir.path().join(if number == 1 { "repo" } else { "second" })
    }

    /// Leaves an empty directory in the place of the first repository, until [`Self::mount`].
    pub fn unmount(&self) -> Result<()> {
        fs::rename(self.path(1), self.dir.path().join("unmounted"))?;
        directory(&self.path(1))
    }

    /// Fails if a stanza was created meanwhile.
    pub fn mount(&self) -> Result<()> {
        ensure!(
            !self.path(1).join("archive/main/archive.info").exists(),
            "a second repository was begun"
        );
        fs::remove_dir_all(self.path(1))?;
        Ok(fs::rename(self.dir.path().join("unmounted"), self.path(1))?)
    }

    /// The files of a repository whose paths contain this text, in order.
    pub fn find(&self, number: u32, text: &str) -> Result<Vec<PathBuf>> {
        let pattern = format!("*{text}*");
        let found = Command::new("find")
            .arg(self.path(number))
            .args(["-type", "f", "-path", &pattern])
            .output()?;
        let paths: BTreeSet<_> =
            String::from_utf8(found.stdout)?.lines().map(PathBuf::from).collect();
        Ok(paths.into_iter().collect())
    }

    /// The keeper's arguments for a new group that reads only one repository.
    pub fn source(&self, number: u32) -> Result<Vec<String>> {
        let (path, config) = (self.path(number), self.config("source"));
        let locks = self.dir.path().join("lock/source");
        fs::write(
            &config,
            format!(
                "[global]\nrepo1-path={}\nlock-path={}\nlog-level-file=off\n",
                path.display(),
                locks.display()
            ),
        )?;
        Ok(["--restore-stanza", STANZA, "--restore-config", &config.display().to_string()]
            .map(str::to_owned)
            .into())
    }

    /// The keeper's options for the node with this number.
    pub fn options(&self, number: usize) -> Result<NodeOptions> {
        let name = format!("node{number}");
        self.mend(&name)?;
        let config = self.config(&name).display().to_string();
        let arguments = ["--pgbackrest-stanza", STANZA, "--pgbackrest-config", &config];
        let arguments = arguments.map(str::to_owned).into();
        Ok(NodeOptions { arguments, ..NodeOptions::default() })
    }

    /// Makes all work of the node with this name fail.
    pub fn break_for(&self, name: &str) -> Result<()> {
        self.write(name, &self.dir.path().join("gone/repo"))
    }

    /// Configures a further repository for this node, which has no stanza yet.
    pub fn add_empty(&self, name: &str) -> Result<()> {
        let text = fs::read_to_string(self.config(name))?;
        let path = self.dir.path().join("added");
        directory(&path)?;
        Ok(fs::write(self.config(name), format!("{text}repo2-path={}\n", path.display()))?)
    }

    /// Ends the failure.
    pub fn mend(&self, name: &str) -> Result<()> {
        self.write(name, &self.dir.path().join("repo"))
    }

    fn config(&self, name: &str) -> PathBuf {
        self.dir.path().join(format!("{name}.conf"))
    }

    fn write(&self, name: &str, repo: &Path) -> Result<()> {
        let at = |what: &str| self.dir.path().join(what).display().to_string();
        let repo = if self.s3.is_some() { Path::new("/hippo") } else { repo };
        let mut text = format!(
            "[global]\nrepo1-path={}\nrepo1-retention-full=9\nlog-path={}\nlock-path={}\n{}",
            repo.display(),
            at("log"),
            at(&format!("lock/{name}")),
            self.more,
        );
        if let Some(S3Server { port, certificate, .. }) = &self.s3 {
            text += &format!(
                "repo1-type=s3\nrepo1-s3-bucket={BUCKET}\nrepo1-s3-endpoint=localhost\nrepo1-storage-port={port}\nrepo1-s3-region=us-east-1\nrepo1-s3-key=key\nrepo1-s3-key-secret=secret\nrepo1-s3-uri-style=path\nrepo1-storage-ca-file={}\n",
                certificate.display()
            );
        }
        if self.is_double {
            text += &format!("repo2-path={}\nrepo2-retention-full=9\n", at("second"));
        }
        fs::write(self.config(name), text)?;
        fs::set_permissions(self.config(name), Permissions::from_mode(0o644))?;
        Ok(())
    }

    /// The pgBackRest command line for a node, without the subcommand.
    pub fn command_line(&self, name: &str) -> Vec<String> {
        let config = format!("--config={}", self.config(name).display());
        vec!["pgbackrest".to_owned(), format!("--stanza={STANZA}"), config]
    }

    /// Runs pgBackRest for a node.
    pub fn pgbackrest(&self, node: &ClusterNode, arguments: &[&str]) -> Result<String> {
        let line = self.command_line(node.name());
        let (program, options) = line.split_first().context("no command")?;
        let mut command = as_postgres(program)?;
        command.args(options).args(arguments);
        let output = command.output()?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (out, err) = (text(&output.stdout), text(&output.stderr));
        ensure!(output.status.success(), "pgbackrest {arguments:?}: {}: {out}{err}", output.status);
        Ok(out)
    }

    /// The first segment that each backup needs, in order.
    pub fn backups(&self, node: &ClusterNode) -> Result<Vec<String>> {
        let text = self.pgbackrest(node, &["--output=json", "info"])?;
        let info: serde_json::Value = serde_json::from_str(&text)?;
        let backups = info.pointer("/0/backup").and_then(|found| found.as_array());
        let backups = backups.map_or(&[][..], Vec::as_slice);
        let start =
            |it: &serde_json::Value| Some(it.pointer("/archive/start")?.as_str()?.to_owned());
        backups.iter().map(|it| start(it).with_context(|| format!("{it}"))).collect()
    }

    /// Restores the first backup and all archived WAL, and starts a server without a keeper, as in
    /// docs/guides/backups.md. It runs until it is dropped.
    pub fn restored(&self, node: &ClusterNode) -> Result<RestoredServer> {
        let label = self.backup_label(node)?;
        let dir = self.dir.path().join("restored");
        directory(&dir)?;
        fs::set_permissions(&dir, Permissions::from_mode(0o700))?;
        let path = format!("--pg1-path={}", dir.display());
        self.pgbackrest(
            node,
            &[&path, &format!("--set={label}"), "--archive-mode=off", "restore"],
        )?;
        let restored = RestoredServer { dir, sockets: self.dir.path().join("lock") };
        restored.start("")?;
        Ok(restored)
    }

    /// A restore by hand that runs a statement, and then stores its timeline 2 and a backup in this repository.
    pub async fn add_foreign_backup(&self, node: &ClusterNode, statement: &str) -> Result<()> {
        let restored = self.restored(node)?;
        restored.sql().await?.wait_until("select not pg_is_in_recovery()").await?;
        restored.pg_ctl(&["stop"])?;
        let path = format!("--pg1-path={}", restored.dir.display());
        let push = format!("{} {path} archive-push %p", self.command_line(node.name()).join(" "));
        restored.start(&format!(
            "-c archive_mode=on -c 'archive_command={push}' -c synchronous_standby_names="
        ))?;
        restored.sql().await?.run(statement).await?;
        let history = restored.dir.join("pg_wal/00000002.history").display().to_string();
        self.pgbackrest(node, &[&path, "archive-push", &history])?;
        let port = format!("--pg1-port={PORT}");
        let socket = format!("--pg1-socket-path={}", restored.sockets.display());
        let backup = ["--type=full", "--start-fast", "--no-expire-auto", "backup"];
        self.pgbackrest(node, &[&[path.as_str(), &port, &socket], &backup[..]].concat()).map(drop)
    }

    fn backup_label(&self, node: &ClusterNode) -> Result<String> {
        let text = self.pgbackrest(node, &["--output=json", "info"])?;
        let info: serde_json::Value = serde_json::from_str(&text)?;
        let label = info.pointer("/0/backup/0/label").and_then(|label| label.as_str());
        Ok(label.with_context(|| format!("no backup: {info}"))?.to_owned())
    }

    /// The path of a history file.
    pub fn history_file(&self, timeline: u32) -> Result<PathBuf> {
        let mut entries =
            fs::read_dir(self.dir.path().join("repo/archive").join(STANZA))?.flatten();
        let dir = entries.find(|entry| entry.path().is_dir()).context("nothing is archived")?;
        Ok(dir.path().join(format!("{timeline:08X}.history")))
    }

    /// Takes the lock that a backup on the node's host holds until its end: `stanza-create` and other backups fail
    /// meanwhile.
    pub fn backup_lock(&self, name: &str) -> Result<Vec<File>> {
        let dir = self.dir.path().join("lock").join(name);
        if !dir.exists() {
            directory(&dir)?;
        }
        let lock = |suffix| {
            let path = dir.join(format!("{STANZA}-backup{suffix}.lock"));
            loop {
                let file = File::options().create(true).append(true).open(&path)?;
                file.lock()?;
                // pgBackRest removes the file before it releases its own lock.
                if std::os::unix::fs::MetadataExt::nlink(&file.metadata()?) > 0 {
                    give_to_postgres(&path)?;
                    return Ok(file);
                }
            }
        };
        // Later versions have one for each repository.
        ["", "-1"].into_iter().map(lock).collect()
    }

    /// The files of the archive, by their names in `pg_wal`.
    pub fn files(&self) -> Result<BTreeSet<String>> {
        let mut found = BTreeSet::new();
        collect(&self.dir.path().join("repo/archive"), &mut found)?;
        Ok(found)
    }
}

/// A server on restored data.
#[derive(Debug)]
pub struct RestoredServer {
    dir: PathBuf,
    sockets: PathBuf,
}

impl RestoredServer {
    /// A session with the server.
    pub async fn sql(&self) -> Result<SqlSession> {
        SqlSession::connect_locally(&self.sockets, PORT).await
    }

    fn start(&self, more: &str) -> Result<()> {
        let sockets = self.sockets.display();
        let options = format!("-p {PORT} -k {sockets} -c listen_addresses= -c ssl=off {more}");
        let log = self.dir.join("restored.out");
        self.pg_ctl(&["start", "-w", "-o", &options, "-l", &log.display().to_string()])
    }

    fn pg_ctl(&self, arguments: &[&str]) -> Result<()> {
        let mut command = as_postgres(&binaries::postgres("pg_ctl")?.display().to_string())?;
        command.arg("-D").arg(&self.dir).args(arguments);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let status = command.status()?;
        let log = logs::tail(&self.dir.join("restored.out"), 20);
        ensure!(status.success(), "pg_ctl {arguments:?}: {status}: {log}");
        Ok(())
    }
}

impl Drop for RestoredServer {
    fn drop(&mut self) {
        // It may not have started.
        drop(self.pg_ctl(&["stop", "-m", "immediate"]));
    }
}

/// The files of a node that are ready to be archived.
pub fn waiting(node: &ClusterNode) -> Result<BTreeSet<String>> {
    let dir = node.pgdata().join("pg_wal/archive_status");
    let names = fs::read_dir(dir)?.flatten().map(|entry| entry.file_name());
    let names = names.filter_map(|name| name.to_str()?.strip_suffix(".ready").map(str::to_owned));
    Ok(names.collect())
}

/// The numbers of the segments that are missing between the first and the last archived one, on any timeline, for
/// segments of 16 MB.
pub fn holes(files: &BTreeSet<String>) -> Result<Vec<u64>> {
    let mut numbers = BTreeSet::new();
    for name in files.iter().filter(|name| is_segment(name)) {
        let part = |range| u64::from_str_radix(name.get(range).unwrap_or_default(), 16);
        numbers.insert(part(8..16)? * 256 + part(16..24)?);
    }
    let (Some(first), Some(last)) = (numbers.first(), numbers.last()) else {
        bail!("no segments: {files:?}")
    };
    Ok((*first..*last).filter(|number| !numbers.contains(number)).collect())
}

/// Whether this is the name of a segment.
pub fn is_segment(name: &str) -> bool {
    name.len() == 24 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Collects file names without the suffixes of pgBackRest, a checksum and the compression. Incomplete files are
/// ignored.
fn collect(dir: &Path, found: &mut BTreeSet<String>) -> Result<()> {
    for entry in fs::read_dir(dir).into_iter().flatten() {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            collect(&entry.path(), found)?;
        } else if let Some(name) = entry.file_name().to_str()
            && !name.starts_with('.')
            && !name.ends_with(".pgbackrest.tmp")
        {
            found.insert(name.split('-').next().unwrap_or(name).to_owned());
        }
    }
    Ok(())
}

fn scratch() -> Result<tempfile::TempDir> {
    let dir =
        tempfile::Builder::new().prefix("pgt-archive-").tempdir_in(super::sandbox::test_dir())?;
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755))?;
    Ok(dir)
}

fn directory(path: &Path) -> Result<()> {
    fs::create_dir(path)?;
    give_to_postgres(path)
}

fn as_postgres(program: &str) -> Result<Command> {
    let mut command = Command::new(program);
    command.current_dir("/").env("LC_ALL", "C");
    if let Some((uid, gid)) = postgres_user()? {
        command.uid(uid).gid(gid);
    }
    Ok(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hole_is_found() {
        let names =
            ["000000010000000000000001", "0000000300000000000000FF", "000000030000000100000001"];
        let mut files: BTreeSet<_> = names.map(str::to_owned).into();
        assert_eq!(holes(&files).unwrap().len(), 0xFE);
        files.extend((2..0xFF).map(|number| format!("0000000100000000{number:08X}")));
        files.insert("000000030000000100000000.partial".to_owned());
        assert_eq!(holes(&files).unwrap(), [0x100]);
        assert!(holes(&BTreeSet::new()).is_err());
    }
}
