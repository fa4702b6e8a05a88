//! The procedures of the guides for monitors and security, typed as they are written, with HTTPS and writers.

use crate::control::monitor_members::ends_with;
use crate::data::set_back::warns;
use anyhow::{Context as _, Result, ensure};
use tests::harness::faults::DiskSnapshot;
use tests::harness::manual::ManualShell;
use tests::harness::monitor::ClusterMonitor;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ProcessPlace, TestCluster};

const MONITORS: &str = "reference/by-hand.md";
const TOGETHER: &str = "Start three monitors together";
const SHARED: &str = "A shared database";

fn with_three(mut cluster: TestCluster) -> Result<TestCluster> {
    (0..2).try_for_each(|_| cluster.add_monitor(ProcessPlace::Loopback))?;
    Ok(cluster)
}

fn start_peers(shell: &mut ManualShell, cluster: &TestCluster, names: &[&str]) -> Result<()> {
    names.iter().try_for_each(|name| {
        let monitor = cluster.monitor_named(name)?;
        shell.let_be("OWN-URL", &monitor.url());
        shell.start(
            monitor,
            "pgtandem-monitor run --data-dir DIR --advertise OWN-URL --secrets secrets/monitor-secrets --peers https://10.0.0.11:7432,https://10.0.0.12:7432,https://10.0.0.13:7432",
        )
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_start_together_lose_their_disks_and_move() -> Result<()> {
    const ALL: &[&str] = &["mon1", "mon2", "mon3"];
    let cluster = with_three(TestCluster::builder().nodes(2).untraced().prepare()?)?;
    let mut shell = ManualShell::open(&cluster, MONITORS)?;
    shell.run("pgtandem secrets create secrets").await?;
    ensure!(shell.run("pgtandem secrets create secrets").await.is_err());
    let (join, admin) = (shell.read("secrets/join-token")?, shell.read("secrets/admin-token")?);
    cluster.monitor().access().use_tokens(join, admin);
    start_peers(&mut shell, &cluster, ALL)?;
    cluster.start_nodes().await?;
    cluster.monitors_settled().await?;
    let workload = cluster.workload().await?;
    shell.run("pgtandem login https://10.0.0.11:7432 < secrets/admin-token").await?;
    let calm = cluster.calm().await?;

    // The one that has founded the set does not found another.
    let founder = cluster.monitors().min_by_key(|monitor| monitor.url()).context("no monitor")?;
    founder.lose()?;
    cluster.leader().await?;
    start_peers(&mut shell, &cluster, &[founder.name()])?;
    ends_with(founder, 3, "pgtandem monitors remove").await?;
    shell.let_be("mon2", founder.name());
    shell.run("pgtandem monitors remove mon2 --yes").await?;
    warns(cluster.monitor(), "is in --peers, but has not joined").await?;
    start_peers(&mut shell, &cluster, &[founder.name()])?;
    cluster.monitors_settled().await?;

    cluster.monitors().try_for_each(ClusterMonitor::lose)?;
    start_peers(&mut shell, &cluster, ALL)?;
    cluster.monitors_settled().await?;
    calm.check(&cluster, &workload).await?;

    for monitor in cluster.monitors() {
        monitor.kill()?;
        monitor.moves()?;
    }
    shell.find_monitors(&cluster);
    start_peers(&mut shell, &cluster, ALL)?;
    for node in cluster.nodes() {
        let output = node.keeper_tool("attach")?.args(["--monitor", &founder.url()]).output()?;
        ensure!(output.status.success(), "{output:?}");
    }
    cluster.monitors_settled().await?;
    calm.check(&cluster, &workload).await?;
    shell.has_typed_all(|section| section == TOGETHER)?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_wait_for_one_with_other_secrets_and_have_names_in_order() -> Result<()> {
    let cluster = with_three(TestCluster::builder().untraced().prepare()?)?;
    let mut monitors: Vec<_> = cluster.monitors().collect();
    monitors.sort_by_key(|monitor| monitor.url());
    let urls: Vec<_> = monitors.iter().map(|monitor| monitor.url()).collect();
    let dirs =
        ["ours", "other"].map(|name| format!("{}/{name}", cluster.sandbox().root().display()));
    for dir in &dirs {
        ensure!(cluster.pgtandem(&["secrets", "create", dir]).await?.code == 0);
    }
    let start = |number: usize, dir: &str| {
        let file = format!("{dir}/monitor-secrets");
        monitors[number].takes_only(&["--peers", &urls.join(","), "--secrets", &file]);
        monitors[number].start()
    };
    [(0, 0), (1, 1), (2, 0)].into_iter().try_for_each(|(number, dir)| start(number, &dirs[dir]))?;
    eventually("the cause of the wait", DEADLINE, async || {
        cluster.all_processes_run()?;
        let said = format!("{:?}", monitors[0].list().await);
        Ok(if said.contains(&format!("{} has other --secrets", urls[1])) {
            Ok(())
        } else {
            Err(said)
        })
    })
    .await?;
    monitors[1].kill()?;
    start(1, &dirs[0])?;
    let list = cluster.monitors_settled().await?;
    ensure!(list.monitors.into_iter().filter_map(|it| it.url).eq(urls.clone()));
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_empty_peers_found_nothing_beside_one_with_data() -> Result<()> {
    let cluster = with_three(TestCluster::builder().untraced().prepare()?)?;
    let mut monitors: Vec<_> = cluster.monitors().collect();
    monitors.sort_by_key(|monitor| monitor.url());
    let peers = monitors.iter().map(|monitor| monitor.url()).collect::<Vec<_>>().join(",");
    let dir = format!("{}/secrets", cluster.sandbox().root().display());
    ensure!(cluster.pgtandem(&["secrets", "create", &dir]).await?.code == 0);
    for monitor in &monitors {
        let file = format!("{dir}/monitor-secrets");
        monitor.takes_only(&["--peers", &peers, "--secrets", &file]);
        monitor.start()?;
    }
    cluster.monitors_settled().await?;
    // The third one still takes the founder for its leader, and forwards to it.
    monitors[..2].iter().try_for_each(|monitor| monitor.lose())?;
    monitors[..2].iter().try_for_each(|monitor| monitor.start())?;
    eventually("the cause of the wait", DEADLINE, async || {
        let log = monitors[0].log()?;
        ensure!(log.matches("founds the set").count() == 1, "a second set: {log}");
        let causes = ["its leader has returned without", "needs a majority"];
        Ok(if causes.iter().any(|cause| log.contains(cause)) { Ok(()) } else { Err(log) })
    })
    .await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn monitors_are_added_replaced_and_rescued() -> Result<()> {
    let cluster = with_three(TestCluster::builder().nodes(3).untraced().start().await?)?;
    let [first, second, third] = cluster.monitors().collect::<Vec<_>>()[..] else {
        anyhow::bail!("not three")
    };
    let (mut shell, workload) = (ManualShell::open(&cluster, MONITORS)?, cluster.workload().await?);
    let calm = cluster.calm().await?;
    shell.go_to(Some(first))?;
    for monitor in [second, third] {
        let token = shell.run("pgtandem token create --role monitor --expires 1h").await?;
        shell.export("export PGTANDEM_JOIN_TOKEN=...", &token)?;
        shell.let_be("https://10.0.0.12:7432", &monitor.url());
        shell.start(
            monitor,
            "pgtandem-monitor run --data-dir DIR --advertise https://10.0.0.12:7432 --join https://10.0.0.11:7432",
        )?;
    }
    cluster.monitors_settled().await?;
    ensure!(shell.run("pgtandem monitors").await?.contains("voters 3 of 3 connected"));

    // A login at one monitor works without that one.
    shell.go_to(None)?;
    shell
        .run_with(
            "pgtandem login https://10.0.0.11:7432",
            first.access().admin_token().context("no token")?,
        )
        .await?;
    ensure!(first.stop().await?.success());
    ensure!(shell.run("pgtandem monitors").await?.contains("voters 2 of 3 connected"));
    let backup = DiskSnapshot::take(&first.data_dir())?;
    first.start()?;
    cluster.monitors_settled().await?;
    shell.run("pgtandem monitors transfer").await?;

    ensure!(shell.run("pgtandem monitors remove mon2").await.is_err(), "no other one was added");
    shell.run("pgtandem monitors remove mon2 --yes").await?;
    ends_with(second, 3, "was removed").await?;
    first.lose()?;
    third.lose()?;
    backup.restore()?;
    shell.go_to(Some(first))?;
    shell.run("pgtandem-monitor rescue --data-dir DIR --yes").await?;
    shell.let_be("...", &format!("--advertise {}", first.url()));
    shell.start(first, "pgtandem-monitor run --data-dir DIR ...")?;
    calm.check(&cluster, &workload).await?;
    shell.has_typed_all(|section| ![TOGETHER, SHARED].contains(&section))?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn monitors_share_a_database_that_changes_its_primary() -> Result<()> {
    let database = TestCluster::builder().nodes(2).untraced().start().await?;
    let mut cluster = TestCluster::builder().nodes(2).untraced().prepare()?;
    cluster.add_monitor(ProcessPlace::Loopback)?;
    let mut shell = ManualShell::open(&cluster, MONITORS)?;
    let (standby, primary) = (database.standbys().await?[0], database.primary().await?);
    let url = format!("postgres://postgres@{},{}/postgres", standby.address(), primary.address());
    shell.export("export PGTANDEM_DATABASE_URL=postgres://...", &url)?;
    for monitor in cluster.monitors() {
        shell.let_be("URL", &monitor.url());
        shell.start(
            monitor,
            "pgtandem-monitor run --data-dir DIR --advertise URL --shared-database",
        )?;
        monitor.ready().await?;
    }
    cluster.start_nodes().await?;
    let (workload, calm) = (cluster.workload().await?, cluster.calm().await?);
    database.perform(&["switchover"]).await?;
    cluster.monitors_settled().await?;
    calm.check(&cluster, &workload).await?;
    ensure!(cluster.pgtandem(&["passwords", "rotate"]).await?.code == 0);
    cluster.make_leader(cluster.follower().await?).await?;
    cluster.perform(&["switchover"]).await?;
    shell.has_typed_all(|section| section == SHARED)?;
    cluster
        .checks()
        .expecting("it is a standby", "the database changes its primary")
        .of(workload)
        .await?;
    database.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_secrets_are_replaced_after_a_theft() -> Result<()> {
    let cluster = TestCluster::builder().nodes(3).three_monitors().untraced().start().await?;
    let mut shell = ManualShell::open(&cluster, "guides/security.md")?;
    let workload = cluster.workload().await?;
    shell.go_to(Some(cluster.monitor()))?;
    let token = shell.run("pgtandem token create --role operator --expires 90d").await?;
    shell.go_to(None)?;
    shell.run_with("pgtandem login https://10.0.0.10:7432", &token).await?;
    shell.let_be("...", &token);
    shell.run("PGTANDEM_TOKEN=... pgtandem status").await?;
    ensure!(shell.run("pgtandem passwords rotate").await.is_err(), "an operator has done it");

    shell.go_to(Some(cluster.follower().await?))?;
    let id = token.split('.').nth(2).context("no id")?;
    ensure!(shell.run("pgtandem token list").await?.contains(id));
    shell.let_be(" ID", &format!(" {id}"));
    shell.run("pgtandem token revoke ID").await?;
    let lost = cluster.standbys().await?[0];
    lost.kill_all()?;
    cluster.settled().await?;
    ensure!(cluster.refused(&["passwords", "rotate"]).await? == "not_reporting");
    shell.let_be("NODE", lost.name());
    shell.run("pgtandem drop node NODE --force").await?;
    shell.run("pgtandem passwords rotate").await?;
    ensure!(!cluster.primary().await?.accepts_replicator(&lost.replicator_password()?).await?);

    shell.run("pgtandem tls root > root.crt").await?;
    let former = shell.read("root.crt")?;
    ensure!(shell.run("pgtandem token list").await?.contains(" monitor "));
    shell.run("pgtandem tls rotate-authority").await?;
    ensure!(!shell.run("pgtandem token list").await?.contains(" monitor "));
    shell.run("pgtandem tls rotate-authority --finish").await?;
    shell.run("pgtandem tls root > root.crt").await?;
    ensure!(!shell.read("root.crt")?.contains(&former));
    workload.goes_on().await?;
    // The test of sites types the others.
    shell.has_typed_all(|section| section != "Passwords and sites")?;
    cluster.verdict(workload).await.map(drop)
}
