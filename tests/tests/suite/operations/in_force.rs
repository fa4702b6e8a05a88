//! What pgtandem has set up stays in force when others change the host or the settings.

use anyhow::{Result, ensure};
use rustix::process::Signal;
use std::fs;
use std::process::Command;
use tests::harness::process::TestDaemon;
use tests::harness::sandbox::give_to_postgres;
use tests::harness::template::ConfigTemplate;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, NodeOptions, TestCluster};

/// The directory in which `make setup` installs this version.
const NEWER: &str = "/opt/pgtandem-test/18/bin";

const IS_SYNCHRONOUS: &str = "select current_setting('synchronous_standby_names') like 'ANY 1%'";

/// Waits for an event with this text.
pub async fn has_event(cluster: &TestCluster, text: &str) -> Result<()> {
    eventually(&format!("an event with '{text}'"), DEADLINE, async || {
        let events = cluster.pgtandem(&["events", "--count", "500"]).await?.stdout;
        Ok(events.contains(text).then_some(()).ok_or_else(String::new))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn templates_and_hardening_scripts_are_undone() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let (primary, workload) = (cluster.primary().await?, cluster.workload().await?);
    let sql = primary.sql().await?;
    let template = async {
        // The reload comes before the keeper can have put anything back.
        primary.freeze_keeper()?;
        let loaded: String = sql.value("select pg_conf_load_time()::text", &[]).await?;
        ConfigTemplate::of(primary)?.apply()?;
        sql.wait_until(&format!("select pg_conf_load_time() > '{loaded}'")).await?;
        let waits: bool = sql.value(IS_SYNCHRONOUS, &[]).await?;
        primary.thaw_keeper()?;
        ensure!(waits, "commits wait for no standby");
        fs::remove_file(primary.state_dir().join("node.pem"))?;
        for text in ["postgresql.conf did not end", "pg_hba.conf did not begin", "certificate was"]
        {
            has_event(&cluster, text).await?;
        }
        Ok(())
    };
    cluster.phase("a template", &workload, template).await?;
    let alter_system = async {
        sql.run("alter system set synchronous_standby_names = ''").await?;
        sql.run("select pg_reload_conf()").await?;
        has_event(&cluster, "ALTER SYSTEM had overridden").await?;
        sql.wait_until(IS_SYNCHRONOUS).await
    };
    cluster.phase("ALTER SYSTEM", &workload, alter_system).await?;
    let hardening = async {
        sql.run(
            "revoke connect on database postgres from public; drop owned by pgtandem_replicator; \
             alter role pgtandem_monitor valid until '2020-01-01'; \
             alter role pgtandem_keeper password 'rotated'",
        )
        .await?;
        // The health check of the keeper may be the first to need a new login, but its own session stays.
        cluster.pgtandem(&["check"]).await?;
        for text in ["another password", "lacked CONNECT", "VALID UNTIL"] {
            has_event(&cluster, text).await?;
        }
        sql.run("alter role pgtandem_keeper nologin").await?;
        sql.run("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'pgtandem_keeper'")
            .await?;
        sql.wait_until("select rolcanlogin from pg_roles where rolname = 'pgtandem_keeper'").await
    };
    cluster.phase("a hardening script", &workload, hardening).await?;
    let dropped = async {
        sql.run("drop owned by pgtandem_keeper; drop role pgtandem_keeper").await?;
        // The sessions of the dropped role have no name.
        let are_new = "select bool_and(usename is not null) and bool_or(usename = 'pgtandem_keeper') \
                       from pg_stat_activity where backend_type = 'client backend'";
        sql.wait_until(are_new).await
    };
    cluster.phase("DROP ROLE", &workload, dropped).await?;
    cluster.perform(&["switchover"]).await?;
    let checks = cluster.checks().expecting("permission denied", "a session of the dropped role");
    checks.of(workload).await.map(drop)
}

/// The keeper has not started this server, so it reads only `postgresql.conf`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_adopted_primary_without_its_sync_set_counts_as_asynchronous() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).starting(&[]).start().await?;
    let (primary, standby) = (cluster.node("node1")?, cluster.node("node2")?);
    primary.init_by_hand("default_transaction_read_only = on")?;
    primary.start_by_hand()?;
    for node in [primary, standby] {
        node.start_keeper()?;
        cluster.settled().await?;
    }
    let sql = primary.sql().await?;
    let stream = "select pid from pg_stat_replication where state = 'streaming'";
    let walsender: i32 = sql.value(stream, &[]).await?;
    tests::harness::process::signal(walsender, Signal::STOP)?;
    ConfigTemplate::of(primary)?.apply()?;
    has_event(&cluster, "no other node is promoted automatically until").await?;
    drop(tests::harness::process::signal(walsender, Signal::CONT));
    cluster.settled().await?;
    sql.wait_until(IS_SYNCHRONOUS).await?;
    cluster.checks().without_workload().await
}

/// Gives a node a setting in an included file and a certificate file of its own.
fn make_own(node: &ClusterNode) -> Result<()> {
    let (data, name) = (node.pgdata(), node.name());
    fs::create_dir(data.join("conf.d"))?;
    let config = fs::read_to_string(data.join("postgresql.conf"))?;
    fs::write(data.join("postgresql.conf"), format!("include_dir 'conf.d'\n{config}"))?;
    for (file, text) in [
        (format!("conf.d/{name}.conf"), format!("cluster_name = '{name}'\n")),
        ("server.key".to_owned(), name.to_owned()),
        ("pg_ident.conf".to_owned(), format!("map {name} {name}\n")),
    ] {
        fs::write(data.join(&file), text)?;
        give_to_postgres(&data.join(file))?;
    }
    give_to_postgres(&data.join("conf.d"))
}

async fn has_own(node: &ClusterNode) -> Result<()> {
    let (data, name) = (node.pgdata(), node.name());
    let shown: String = node.sql().await?.value("show cluster_name", &[]).await?;
    ensure!(shown == name && fs::read_dir(data.join("conf.d"))?.count() == 1, "it is {shown}");
    for file in ["server.key", "pg_ident.conf"] {
        ensure!(fs::read_to_string(data.join(file))?.contains(name), "{file} was replaced");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rewind_and_a_copy_keep_the_files_of_the_host() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let (old, workload) = (cluster.primary().await?, cluster.workload().await?);
    cluster.nodes().iter().try_for_each(make_own)?;
    crate::data::catching_up::die_with_extra_rows(old).await?;
    cluster.settled().await?;
    old.start_keeper()?;
    cluster.settled().await?;
    ensure!(old.keeper_log()?.contains("rewind completed"), "it was not rewound");
    has_own(old).await?;
    cluster.perform(&["reinit", old.name()]).await?;
    has_own(old).await?;
    // A new copy is also the remedy for files that PostgreSQL rejects.
    fs::write(old.pgdata().join(format!("conf.d/{}.conf", old.name())), "no setting")?;
    cluster.perform(&["reinit", old.name()]).await?;
    has_event(&cluster, "own-files.rejected").await?;
    cluster.verdict(workload).await.map(drop)
}

/// As after `RemoveIPC` of systemd-logind. With `mmap`, the shared memory is in the data directory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_ends_each_new_session_is_restarted() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    cluster.perform(&["config", "set", "dynamic_shared_memory_type=mmap"]).await?;
    cluster.perform(&["restart", "node1"]).await?;
    let node = cluster.primary().await?;
    let tables =
        "select format('create table t%s (a int primary key)', i) from generate_series(1, 50) i";
    let sql = node.sql().await?;
    sql.run(&sql.column::<String>(tables).await?.join(";")).await?;
    sql.run("select pg_stat_force_next_flush()").await?;
    for file in fs::read_dir(node.pgdata().join("pg_dynshmem"))? {
        fs::remove_file(file?.path())?;
    }
    ensure!(node.sql().await.is_err(), "new sessions still work");
    has_event(&cluster, "the keeper restarts PostgreSQL").await?;
    // That event precedes the stop, so the group still looks settled.
    eventually("a new session", DEADLINE, async || {
        Ok(node.sql().await.map(drop).map_err(|error| format!("{error:#}")))
    })
    .await?;
    cluster.settled().await?;
    let checks = cluster.checks().expecting("this node cannot serve", "it has no shared memory");
    checks.without_workload().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_standby_takes_the_programs_of_the_primary() -> Result<()> {
    let mut cluster = TestCluster::start(1).await?;
    let mut command = cluster.add_node(NodeOptions::default())?.keeper_command()?;
    command.env("PATH", format!("{NEWER}:{}", std::env::var("PATH")?));
    let mut keeper = TestDaemon::start("newer", command, &cluster.sandbox().log("newer"))?;
    cluster.wait_until("a standby", |status| status.sync.required == 1).await?;
    keeper.signal(Signal::TERM)?;
    keeper.wait().await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_is_run_by_its_version_after_a_newer_one_is_installed() -> Result<()> {
    ensure!(fs::exists(NEWER)?, "{NEWER} is missing: `make setup` installs it");
    let cluster = TestCluster::start(1).await?;
    let (node, monitor) = (cluster.primary().await?, cluster.monitor());
    let version =
        async || -> Result<String> { node.sql().await?.value("show server_version", &[]).await };
    let before = version().await?;
    node.stop_keeper().await?;
    monitor.stop().await?;

    let path = format!("{NEWER}:{}", std::env::var("PATH")?);
    let start = |name: &str, mut command: Command| {
        command.env("PATH", &path);
        TestDaemon::start(name, command, &cluster.sandbox().log(name))
    };
    let second_monitor = start("monitor-again", monitor.command()?)?;
    monitor.ready().await?;
    let second_keeper = start("keeper-again", node.keeper_command()?)?;
    let after = eventually("a server that answers", DEADLINE, async || {
        Ok(version().await.map_err(|error| format!("{error:#}")))
    });
    ensure!(after.await? == before, "the version has changed");
    for mut program in [second_keeper, second_monitor] {
        program.signal(Signal::TERM)?;
        program.wait().await?;
    }
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tls_setting_applies_beside_the_certificate_of_the_node() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let sql = cluster.primary().await?.sql().await?;
    let settings = "select current_setting('ssl_min_protocol_version') \
        || ' ' || current_setting('ssl') || ' ' || current_setting('ssl_cert_file')";
    let becomes = async |begin: &str| {
        eventually(begin, DEADLINE, async || {
            let found: String = sql.value(settings, &[]).await?;
            Ok(found.strip_prefix(begin).map(str::to_owned).ok_or(found))
        })
        .await
    };
    let certificate = becomes("TLSv1.2 on ").await?;
    cluster.perform(&["config", "set", "ssl_min_protocol_version=TLSv1.3"]).await?;
    let after = becomes("TLSv1.3 ").await?;
    ensure!(after == format!("on {certificate}"), "ssl is {after}");
    cluster.perform(&["config", "set", "ssl=off"]).await?;
    becomes("TLSv1.3 off ").await?;
    cluster.checks().without_workload().await
}
