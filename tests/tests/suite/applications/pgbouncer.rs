//! The hooks in `deploy/hooks/` with the real programs: clients of PgBouncer get no error during switchovers.

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use tests::harness::ports::TestPort;
use tests::harness::process::{TestDaemon, command, signal};
use tests::harness::sandbox::give_to_postgres;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{NodeOptions, TestCluster, binaries};
use tokio::process::Command;

const CLIENTS: &str = "8";
/// Longer than the test, which ends pgbench by the signal of its timer.
const SECONDS: &str = "600";
const SWITCHOVERS: usize = 3;

/// A PgBouncer of this test.
struct RunningBouncer {
    dir: tempfile::TempDir,
    port: TestPort,
    daemon: TestDaemon,
}

impl Drop for RunningBouncer {
    fn drop(&mut self) {
        // It may have ended already.
        drop(self.daemon.kill());
    }
}

impl RunningBouncer {
    fn start() -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("pgb-").tempdir_in("/tmp")?;
        fs::set_permissions(dir.path(), Permissions::from_mode(0o755))?;
        give_to_postgres(dir.path())?;
        let port = TestPort::take()?;
        let at = |name: &str| dir.path().join(name);
        fs::write(at("primary.ini"), "; none yet\n")?;
        fs::write(at("users.txt"), "\"postgres\" \"\"\n")?;
        let settings = format!(
            "[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {}\nunix_socket_dir =\nauth_type = trust\nauth_file = {}\nadmin_users = postgres\npool_mode = transaction\ndefault_pool_size = 8\nserver_login_retry = 1\n%include {}\n",
            port.number(),
            at("users.txt").display(),
            at("primary.ini").display()
        );
        fs::write(at("pgbouncer.ini"), settings)?;
        let mut command = command("setpriv".as_ref());
        command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups"]);
        command.arg("/usr/sbin/pgbouncer").arg(at("pgbouncer.ini"));
        let daemon = TestDaemon::start("PgBouncer", command, &at("pgbouncer.log"))?;
        Ok(Self { dir, port, daemon })
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("pgbouncer.log")).unwrap_or_default()
    }

    /// The hook with its settings.
    fn hook(&self, event: &str) -> String {
        format!(
            "{event}=env BOUNCERS=postgres://postgres@127.0.0.1:{}/pgbouncer,{} {}",
            self.port.number(),
            self.dir.path().join("primary.ini").display(),
            example("pgbouncer").display()
        )
    }

    fn pgbench(&self) -> Result<Command> {
        let mut pgbench = Command::from(command(&binaries::postgres("pgbench")?));
        pgbench.args(["--no-vacuum", "--client", CLIENTS, "--jobs", "2", "--time", SECONDS]);
        pgbench.arg("--log").arg("--log-prefix").arg(self.dir.path().join("bench"));
        pgbench.args(["--host", "127.0.0.1", "--port", &self.port.number().to_string()]);
        pgbench.args(["--username", "postgres", "postgres"]).kill_on_drop(true);
        Ok(pgbench)
    }

    /// The longest transaction of a client.
    fn longest(&self) -> Result<Duration> {
        let mut longest = 0;
        for entry in fs::read_dir(self.dir.path())?.flatten() {
            if entry.file_name().to_string_lossy().starts_with("bench.") {
                let text = fs::read_to_string(entry.path())?;
                let times = text.lines().filter_map(|line| line.split(' ').nth(2)?.parse().ok());
                longest = times.chain([longest]).max().unwrap_or_default();
            }
        }
        Ok(Duration::from_micros(longest))
    }
}

fn example(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/hooks").join(name)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchovers_beneath_pgbouncer_cost_no_error() -> Result<()> {
    cost_no_error(NodeOptions::default(), &[&["switchover"][..]; SWITCHOVERS]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_major_upgrade_beneath_pgbouncer_costs_no_error() -> Result<()> {
    let options = NodeOptions::default().with_versions(&[15, 18])?;
    cost_no_error(options, &[&["upgrade", "--to", "18", "--keep", "none"]]).await
}

#[expect(clippy::print_stdout, reason = "what was measured")]
async fn cost_no_error(options: NodeOptions, commands: &[&[&str]]) -> Result<()> {
    let bouncer = RunningBouncer::start()?;
    let hooks = ["pre_demote", "post_promote"].map(|event| bouncer.hook(event));
    let arguments: Vec<_> =
        hooks.into_iter().flat_map(|hook| ["--hook".to_owned(), hook]).collect();
    let node = || NodeOptions { arguments: arguments.clone(), ..options.clone() };
    let builder = TestCluster::builder().node(node()).node(node()).node(node());
    let cluster = builder.starting(&[1]).start().await?;
    cluster.start_keepers(&["node2", "node3"])?;
    cluster.settled().await?;
    let workload = cluster.workload().await?;
    let first = cluster.primary().await?;
    let mut prepare = Command::from(command(&binaries::postgres("pgbench")?));
    prepare.args(["--initialize", "--quiet", "--host", "127.0.0.1", "--username", "postgres"]);
    prepare.args(["--port", &first.port().to_string(), "postgres"]);
    ensure!(prepare.output().await?.status.success(), "pgbench has not prepared its tables");
    let pgbench = bouncer.pgbench()?.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let pid = i32::try_from(pgbench.id().context("no pgbench")?)?;
    let pgbench = tokio::spawn(pgbench.wait_with_output());
    // An error of a client ends pgbench, and its output has the reason.
    let has_clients = async || {
        let sql = cluster.primary().await?.sql().await?;
        let count = async || sql.value::<i64>("select count(*) from pgbench_history", &[]).await;
        let before = count().await?;
        eventually("clients at the primary", DEADLINE, async || {
            let is_done = count().await? > before || pgbench.is_finished();
            Ok(if is_done { Ok(()) } else { Err(format!("still {before} rows")) })
        })
        .await
    };
    has_clients().await?;
    for arguments in commands {
        let begin = Instant::now();
        let result = cluster.perform(arguments).await?;
        println!("to {:?} in {:?}", result.new_primary, begin.elapsed());
        cluster.settled().await?;
        has_clients().await?;
    }
    if !pgbench.is_finished() {
        signal(pid, Signal::ALARM)?;
    }
    let output = pgbench.await?.context("pgbench")?;
    let printed = String::from_utf8_lossy(&output.stdout);
    let complained = String::from_utf8_lossy(&output.stderr);
    println!("{printed}{complained}longest transaction: {:?}", bouncer.longest()?);
    ensure!(output.status.success(), "{printed}{complained}{}", bouncer.log());
    ensure!(printed.contains("number of failed transactions: 0 "), "{printed}");
    for word in ["aborted", "error", "ERROR", "FATAL"] {
        ensure!(!complained.contains(word), "{complained}{}", bouncer.log());
    }
    let paused = bouncer.log().matches("PAUSE").count();
    ensure!(paused >= commands.len(), "it was paused {paused} times: {}", bouncer.log());
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_database_of_a_monitor_can_be_behind_it() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let (server, bouncer) = (cluster.primary().await?, RunningBouncer::start()?);
    let port = bouncer.port.number();
    eventually("PgBouncer", DEADLINE, async || {
        Ok(std::net::TcpStream::connect(("127.0.0.1", port)).map_err(|error| error.to_string()))
    })
    .await?;
    let entry = format!("postgres = host=127.0.0.1 port={} pool_mode=session", server.port());
    fs::write(bouncer.dir.path().join("primary.ini"), format!("[databases]\n{entry}\n"))?;
    bouncer.daemon.signal(Signal::HUP)?;
    let mut init = Command::from(command(&binaries::ours("pgtandem-monitor")?));
    init.arg("init").arg("--data-dir").arg(cluster.sandbox().dir("pooled")?);
    init.arg("--database-url").arg(format!("postgres://postgres@127.0.0.1:{port}/postgres"));
    let output = init.output().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let formations = "select count(*) from pgtandem.group_record";
    ensure!(server.sql().await?.value::<i64>(formations, &[]).await? == 1);
    cluster.pass()
}
