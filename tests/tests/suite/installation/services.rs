//! The programs as services: their notifications to systemd, the units that they print, and their duties as the first
//! process of a container.

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use shared::api::NodeStatus;
use shared::state::NodeState;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};
use tests::harness::process::{TestDaemon, command, is_alive, signal, working_in};
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, NodeOptions, TestCluster, binaries};
use tokio::net::UnixDatagram;
use tokio::sync::mpsc;

/// The watchdog timeout of the service manager.
const TIMEOUT: Duration = Duration::from_secs(8);
/// How many keepalives the test waits for.
const SIGNS: usize = 4;

/// The service manager's end of the notification socket.
struct ServiceManager {
    path: PathBuf,
    messages: mpsc::UnboundedReceiver<String>,
    heard: Vec<String>,
}

impl ServiceManager {
    fn listen(cluster: &TestCluster) -> Result<Self> {
        let path = cluster.sandbox().root().join("notify");
        let socket = UnixDatagram::bind(&path)?;
        let (sender, messages) = mpsc::unbounded_channel();
        // Like systemd it always reads: the queue of a socket is short, and a sender waits for room.
        drop(tokio::spawn(async move {
            let mut message = [0; 512];
            while let Ok(length) = socket.recv(&mut message).await {
                let text = String::from_utf8_lossy(message.get(..length).unwrap_or_default());
                drop(sender.send(text.trim_end().to_owned()));
            }
        }));
        Ok(Self { path, messages, heard: Vec::new() })
    }

    /// Starts a program like systemd.
    fn start(&self, cluster: &TestCluster, name: &str, mut command: Command) -> Result<TestDaemon> {
        command.env("NOTIFY_SOCKET", &self.path);
        command.env("WATCHDOG_USEC", TIMEOUT.as_micros().to_string());
        TestDaemon::start(name, command, &cluster.sandbox().log(name))
    }

    async fn hears(&mut self, what: &str) -> Result<()> {
        let deadline = tokio::time::Instant::now() + DEADLINE;
        loop {
            let received = tokio::time::timeout_at(deadline, self.messages.recv()).await;
            let missing = format!("'{what}' was never sent, but {:?}", self.heard);
            let text = received.ok().flatten().context(missing)?;
            self.heard.push(text.clone());
            if text == what {
                return Ok(());
            }
        }
    }

    /// Checks all notifications of a program from its start to its planned stop.
    async fn hears_all(&mut self, mut program: TestDaemon) -> Result<()> {
        self.hears("READY=1").await?;
        self.hears("WATCHDOG=1").await?;
        for _ in 0..SIGNS {
            let last = Instant::now();
            self.hears("WATCHDOG=1").await?;
            let pause = last.elapsed();
            ensure!(pause < TIMEOUT, "systemd would have killed it: no sign for {pause:?}");
        }
        program.signal(Signal::TERM)?;
        self.hears("STOPPING=1").await?;
        let status = program.wait().await?;
        ensure!(status.success(), "{status}");
        // PostgreSQL sends its own notifications to systemd, which must not be mistaken for the keeper's.
        let ready_count = self.heard.iter().filter(|text| *text == "READY=1").count();
        ensure!(ready_count == 1, "{:?}", self.heard);
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keeper_notifies_systemd() -> Result<()> {
    let cluster = TestCluster::builder().nodes(1).starting(&[]).start().await?;
    let mut manager = ServiceManager::listen(&cluster)?;
    let node = cluster.node("node1")?;
    let keeper = manager.start(&cluster, "keeper", node.keeper_command()?)?;
    cluster
        .wait_for_node("node1", "serving", |node| node.reported_state == NodeState::Single)
        .await?;
    manager.hears_all(keeper).await?;
    ensure!(manager.heard.iter().any(|text| text == "STATUS=single"), "{:?}", manager.heard);
    ensure!(!node.has_postgres(), "its Postgres is running");
    cluster.checks().logs_only()
}

/// All its data is removed, including the record that it was dropped: a restart would create a new node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keeper_that_has_destroyed_its_node_is_not_started_again() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).starting(&[1]).untraced().start().await?;
    cluster.settled().await?;
    let manager = ServiceManager::listen(&cluster)?;
    let node = cluster.node("node2")?;
    let mut keeper = manager.start(&cluster, "keeper", node.keeper_command()?)?;
    cluster
        .wait_for_node("node2", "streaming", |node| node.reported_state == NodeState::Secondary)
        .await?;
    cluster.perform(&["drop", "node", "node2", "--destroy"]).await?;
    let ended = keeper.wait().await?.code().context("a signal")?.to_string();
    let unit = unit("pgtandem-keeper", &KEEPER)?;
    let ends = unit.lines().find_map(|line| line.strip_prefix("RestartPreventExitStatus="));
    let ends = ends.context("always started again")?;
    ensure!(ends.split(' ').any(|code| code == ended), "{ended} is none of {ends}");
    ensure!(!node.pgdata().exists() && !node.state_dir().join("keeper.json").exists());
    cluster.checks().logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_monitor_notifies_systemd() -> Result<()> {
    let cluster = TestCluster::builder().start().await?;
    ensure!(cluster.monitor().stop().await?.success());
    let mut manager = ServiceManager::listen(&cluster)?;
    let monitor = manager.start(&cluster, "monitor-service", cluster.monitor().command()?)?;
    manager.hears_all(monitor).await?;
    cluster.checks().logs_only()
}

/// `systemctl reload` loads the operator's changes to PostgreSQL's configuration files.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reload_of_the_keeper_is_one_of_postgres() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let node = cluster.node("node1")?;
    let before = node.postmaster()?;
    let path = node.pgdata().join("postgresql.conf");
    fs::write(&path, format!("work_mem = '7MB'\n{}", fs::read_to_string(&path)?))?;
    node.signal_keeper(Signal::HUP)?;
    eventually("another work_mem", DEADLINE, async || {
        let shown: String = node.sql().await?.value("show work_mem", &[]).await?;
        Ok(if shown == "7MB" { Ok(()) } else { Err(shown) })
    })
    .await?;
    ensure!(node.postmaster()? == before, "Postgres was restarted");
    cluster.checks().without_workload().await
}

fn run(program: &str, arguments: &[&str]) -> Result<Output> {
    Ok(command(&binaries::ours(program)?).args(arguments).output()?)
}

fn unit(program: &str, arguments: &[&str]) -> Result<String> {
    let output = run(program, &[&["systemd"], arguments].concat())?;
    let missing = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} systemd: {}: {missing}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

/// `systemd-analyze verify` prints its warnings, but exits with 0.
fn is_good(name: &str, text: &str) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().join(format!("{name}.service"));
    fs::write(&path, text)?;
    let mut verify = Command::new("systemd-analyze");
    // The manual pages are only installed by `make install`.
    let output = match verify.args(["verify", "--man=no"]).arg(&path).output() {
        // Skipped if systemd is not installed.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        output => output?,
    };
    let missing = String::from_utf8_lossy(&output.stderr);
    let about_it: Vec<_> = missing.lines().filter(|line| line.contains(name)).collect();
    ensure!(output.status.success() && about_it.is_empty(), "{missing}\n{text}");
    Ok(())
}

const KEEPER: [&str; 8] = [
    "--monitor",
    "http://10.0.0.10:7432",
    "--name",
    "node1",
    "--host",
    "10.0.0.11",
    "--pgdata",
    "/srv/pg/a data directory",
];

#[test]
fn systemd_accepts_the_units() -> Result<()> {
    let keeper = unit("pgtandem-keeper", &KEEPER)?;
    is_good("pgtandem-keeper", &keeper)?;
    let expected = r#"run --monitor=http://10.0.0.10:7432 "--pgdata=/srv/pg/a data directory" "#;
    ensure!(keeper.contains(expected), "{keeper}");
    let as_root = unit("pgtandem-keeper", &[&KEEPER[..], &["--user", "root"]].concat())?;
    is_good("pgtandem-keeper", &as_root)?;
    ensure!(as_root.contains("\nUser=root\n") && !as_root.contains("--user"), "{as_root}");
    let monitor = unit("pgtandem-monitor", &["--data-dir", "/srv/monitor"])?;
    is_good("pgtandem-monitor", &monitor)?;
    ensure!(monitor.contains("pgtandem-monitor run --data-dir=/srv/monitor\n"), "{monitor}");
    Ok(())
}

/// The check detects a bad unit.
#[test]
fn a_bad_unit_is_rejected() {
    let unit = "[Service]\nType=notify\nExecStart=relative/path\n";
    let there = Command::new("systemd-analyze").arg("--version").output().is_ok();
    assert_eq!(is_good("pgtandem-bad", unit).is_err(), there);
}

#[test]
fn secrets_are_in_no_unit() -> Result<()> {
    let token = ["--join-token", "very-secret"];
    let output = run("pgtandem-keeper", &[&["systemd"], &KEEPER[..], &token].concat())?;
    ensure!(output.status.code() == Some(1) && output.stdout.is_empty(), "{output:?}");
    let missing = String::from_utf8_lossy(&output.stderr);
    ensure!(missing.contains("--config") && !missing.contains("very-secret"), "{missing}");
    Ok(())
}

/// An orphaned process in a container.
struct OrphanProcess(i32);

impl OrphanProcess {
    /// Started in the process table of `first`, which becomes its parent.
    async fn of(first: i32) -> Result<Self> {
        let mut enter = Command::new("nsenter");
        let target = first.to_string();
        enter.args(["--target", &target, "--pid", "--mount", "sh", "-c", "sleep 1000 & exit"]);
        let before = children(first)?;
        ensure!(enter.status()?.success(), "cannot enter the process table of {first}");
        let pid = eventually("an orphan", DEADLINE, async || {
            let new = children(first)?.into_iter().find(|pid| !before.contains(pid));
            Ok(new.ok_or_else(|| "no node was added".to_owned()))
        });
        Ok(Self(pid.await?))
    }

    /// Its parent has to reap it; otherwise it stays as a zombie.
    async fn ends(&self) -> Result<()> {
        signal(self.0, Signal::KILL)?;
        eventually("the last of an orphan", DEADLINE, async || {
            let path = format!("/proc/{}/stat", self.0);
            Ok(fs::read_to_string(path).map_or(Ok(()), Err))
        })
        .await
    }
}

fn children(parent: i32) -> Result<Vec<i32>> {
    let text = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"))?;
    Ok(text.split_whitespace().filter_map(|pid| pid.parse().ok()).collect())
}

fn copies_of(node: &ClusterNode) -> Vec<i32> {
    let name = |pid: i32| fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    let all = working_in(node.dir()).into_iter();
    all.filter(|pid| name(*pid).trim_end() == "pg_basebackup" && is_alive(*pid)).collect()
}

/// Starts a program as the first process of a container.
fn first_process(name: &str, program: &Command, log: &Path) -> Result<TestDaemon> {
    let mut contained = command("unshare".as_ref());
    contained.args(["--pid", "--fork", "--mount-proc", "--kill-child=KILL"]);
    contained.arg(program.get_program()).args(program.get_args());
    for (name, value) in program.get_envs() {
        if let Some(value) = value {
            contained.env(name, value);
        }
    }
    TestDaemon::start(name, contained, log)
}

async fn first_of(container: &TestDaemon) -> Result<i32> {
    let outside = container.pid()?;
    eventually("a first process", DEADLINE, async || {
        let first = children(outside)?.into_iter().find(|pid| {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            name.starts_with("pgtandem")
        });
        Ok(first.ok_or_else(|| "unshare has no child yet".to_owned()))
    })
    .await
}

/// The first process must not reap the keeper's own children, here a copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keeper_as_the_first_process_takes_in_orphans() -> Result<()> {
    let slow = NodeOptions {
        arguments: ["--max-rate", "4M"].map(str::to_owned).to_vec(),
        ..NodeOptions::default()
    };
    let cluster = TestCluster::builder().nodes(1).node(slow).starting(&[1]).start().await?;
    let node = cluster.node("node2")?;
    let log = cluster.sandbox().log("contained");
    let mut container = first_process("contained", &node.keeper_command()?, &log)?;
    let first = first_of(&container).await?;
    let copy = eventually("a copy", DEADLINE, async || {
        Ok(copies_of(node).first().copied().ok_or_else(|| "there is none".to_owned()))
    })
    .await?;
    OrphanProcess::of(first).await?.ends().await?;
    ensure!(is_alive(copy), "the copy was too fast");
    signal(copy, Signal::KILL)?;
    let is_named = |node: &NodeStatus| node.warnings.iter().any(|w| w.contains("signal: 9"));
    cluster.wait_for_node("node2", "a copy that was killed", is_named).await?;
    let follows = |node: &NodeStatus| node.reported_state == NodeState::Secondary;
    cluster.wait_for_node("node2", "another copy", follows).await?;
    OrphanProcess::of(first).await?.ends().await?;
    signal(first, Signal::TERM)?;
    let status = container.wait().await?;
    ensure!(status.success() && !node.has_postgres(), "{status}");
    cluster.checks().logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_monitor_as_the_first_process_takes_in_orphans() -> Result<()> {
    let cluster = TestCluster::builder().start().await?;
    ensure!(cluster.monitor().stop().await?.success());
    let log = cluster.sandbox().log("contained");
    let mut container = first_process("contained", &cluster.monitor().command()?, &log)?;
    let first = first_of(&container).await?;
    let ready = eventually("a monitor that is ready", DEADLINE, async || {
        Ok(cluster.monitor().status().await.map_err(|error| format!("{error:#}")))
    });
    ready.await?;
    OrphanProcess::of(first).await?.ends().await?;
    signal(first, Signal::TERM)?;
    let status = container.wait().await?;
    ensure!(status.success(), "{status}");
    cluster.checks().logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn systemd_starts_a_keeper_again_whose_disk_is_mounted_late() -> Result<()> {
    ensure!(
        unit("pgtandem-keeper", &KEEPER)?
            .contains("RequiresMountsFor=\"/srv/pg/a data directory\"")
    );
    let cluster = TestCluster::builder().nodes(1).untraced().start().await?;
    let (manager, node) = (ServiceManager::listen(&cluster)?, cluster.primary().await?);
    node.stop_keeper().await?;
    let disk = node.dir().with_extension("disk");
    fs::rename(node.dir(), &disk)?;
    let ended = manager.start(&cluster, "keeper", node.keeper_command()?)?.wait().await?;
    ensure!(ended.code() == Some(6), "{ended}");
    fs::remove_dir_all(node.dir())?;
    fs::rename(disk, node.dir())?;
    node.start_keeper()?;
    cluster.settled().await?;
    cluster.checks().expecting("check that its disk is mounted", "it was not").logs_only()
}
