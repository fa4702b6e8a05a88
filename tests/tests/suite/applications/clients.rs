//! Real clients, all running concurrently, during a failover and a switchover.

use anyhow::{Result, ensure};
use std::fs;
use tests::clients::account::{ClientAccount, now};
use tests::clients::{
    ALL, ClientFleet, ClientKind, ClientTls, finds, finds_by_tls, rows, uris, uris_of,
};
use tests::harness::certificates::{CertificateAuthority, text};
use tests::harness::sandbox::give_to_postgres;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, TestCluster};

/// All acknowledgements are true, every client that lost its server got an error, and a cancelled commit counts as
/// unknown.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn find_the_new_primary() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let mut standbys = Vec::new();
    for client in ALL {
        standbys.push((client, uris(&cluster, client, &["--role", "standby"]).await?));
    }
    let clients = ClientFleet::start(&cluster).await?;
    let thaw = cancel_commits(&cluster).await?;
    eventually("an unknown result for each client", DEADLINE, async || {
        let other = clients.accounts()?.into_iter().find(|(_, account)| !account.has_unknown());
        Ok(other.map_or(Ok(()), |(client, it)| Err(format!("{}: {}", client.name(), it.last()))))
    })
    .await?;
    thaw();
    clients.go_on().await?;
    cluster.settled().await?;

    let (old, workload) = (cluster.primary().await?, cluster.workload().await?);
    // psql connects for each row, and would not notice a failover between two of them.
    let holder = old.sql().await?;
    holder.run("begin; lock client_rows in share mode").await?;
    let waiting = "pg_locks where relation = 'client_rows'::regclass and not granted";
    holder.wait_until(&format!("select count(*) >= {} from {waiting}", ALL.len())).await?;
    let fault = now()?;
    old.kill_both()?;
    cluster.settled().await?;
    clients.go_on().await?;
    let there = rows(cluster.primary().await?).await?;
    for (client, account) in clients.accounts()? {
        let recovery = account.recovery(client.name(), &there, fault, old.port());
        let noticed = recovery.is_some_and(|r| r.failed + r.unreachable > 0);
        ensure!(noticed, "{} has not noticed: {recovery:?}", client.name());
    }

    old.start_keeper()?;
    cluster.settled().await?;
    clients.go_on().await?;
    cluster.perform(&["switchover"]).await?;
    cluster.settled().await?;
    clients.go_on().await?;

    // The URIs are from before the failover: a former standby may be the primary.
    for (client, uris) in standbys {
        let found = finds(client, &uris).await?;
        ensure!(found == "standby", "{} by {uris:?} finds a {found}", client.name());
    }
    let accounts = clients.finish().await?;
    are_true(&cluster, &accounts).await?;
    cluster.verdict(workload).await.map(drop)
}

/// Without the library, the server answers COMMIT after a warning. sqlx does not pass the warning to the program.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_the_warning_of_a_cancelled_commit() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    cluster.perform(&["set", "formation", "hold-commits", "false"]).await?;
    let sql = cluster.primary().await?.sql().await?;
    sql.wait_until("select current_setting('session_preload_libraries') = ''").await?;
    let clients = ClientFleet::start(&cluster).await?;
    cancel_commits(&cluster).await?();
    clients.go_on().await?;
    for (client, account) in clients.accounts()? {
        let is_notified = client != ClientKind::Sqlx;
        ensure!(account.was_warned() == is_notified, "{}: {}", client.name(), account.last());
    }
    are_true(&cluster, &clients.finish().await?).await?;
    cluster.checks().without_workload().await
}

/// Freezes the standbys, and cancels a commit of each client. Returns the function that lets the standbys continue.
async fn cancel_commits(cluster: &TestCluster) -> Result<impl FnOnce()> {
    const WAIT: &str = "from pg_stat_activity \
        where wait_event = 'SyncRep' and query like 'insert into client_rows%'";
    let standbys = cluster.standbys().await?;
    let sql = cluster.primary().await?.sql().await?;
    standbys.iter().try_for_each(|standby| standby.freeze_postgres())?;
    let all_wait = eventually("all clients to wait for a standby", DEADLINE, async || {
        let count: i64 = sql.value(&format!("select count(*) {WAIT}"), &[]).await?;
        Ok(if usize::try_from(count)? == ALL.len() { Ok(()) } else { Err(format!("{count} wait")) })
    });
    all_wait.await?;
    let since: String = sql.value("select clock_timestamp()::text", &[]).await?;
    sql.column::<bool>(&format!("select pg_cancel_backend(pid) {WAIT}")).await?;
    // If the standby continued too early, it would confirm the commits that are to be cancelled.
    let held = "current_setting('session_preload_libraries') <> ''";
    sql.wait_until(&format!(
        "select {held} or not exists (select {WAIT} and query_start < '{since}')"
    ))
    .await?;
    Ok(move || standbys.iter().for_each(|standby| standby.thaw_postgres()))
}

/// One node is enough to test the parameters of the connection string.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_string_is_read_as_it_is_meant() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    names_may_be_odd(&cluster).await?;
    tls_is_as_the_string_says(&cluster).await?;
    cluster.checks().without_workload().await
}

/// Databases and users may have unusual names. node-postgres does not support some of them, so these are skipped.
async fn names_may_be_odd(cluster: &TestCluster) -> Result<()> {
    const USER: &str = "o'neil@x:/?#[]% ö\"";
    const EVERY: &str = "a&b=c;d+e,f@g:h$ %41 ö'";
    const MOST: &str = "a&b/c?d#e %2F";
    let sql = cluster.primary().await?.sql().await?;
    let quoted = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
    sql.run(&format!("create role {} login", quoted(USER))).await?;
    for name in [EVERY, MOST] {
        sql.run(&format!("create database {}", quoted(name))).await?;
    }
    for client in ALL {
        for name in [EVERY, MOST] {
            if name == MOST && client == ClientKind::NodePostgres {
                continue;
            }
            let uris = uris_of(cluster, client, USER, &["--dbname", name]).await?;
            let found = finds(client, &uris).await;
            ensure!(found.is_ok(), "{} by {uris:?}: {found:?}", client.name());
        }
    }
    Ok(())
}

/// The certificates come from the connection string, unknown authorities are rejected, and the client sends its own
/// certificate.
async fn tls_is_as_the_string_says(cluster: &TestCluster) -> Result<()> {
    const USER: &str = "certified";
    let own = CertificateAuthority::new(cluster.sandbox().dir("own")?, "authority")?;
    let other = CertificateAuthority::new(cluster.sandbox().dir("other")?, "stranger")?;
    speak_tls(cluster.primary().await?, &own).await?;
    let certificate = own.sign(USER, "extendedKeyUsage=clientAuth")?;
    for client in ALL {
        let name = client.name();
        for (authority, is_believed) in [(&own, true), (&other, false)] {
            let tls = ClientTls { root: authority.root(), own: None };
            let found = finds_by_tls(cluster, client, "postgres", tls).await;
            ensure!(found.is_ok() == is_believed, "{name} by {tls:?}: {found:?}");
            let why = found.err().map_or_default(|error| format!("{error:#}"));
            ensure!(is_believed || why.contains("certificate"), "{name}: {why}");
        }
        for (certificate, is_let_in) in [(Some(&certificate), true), (None, false)] {
            let tls = ClientTls { root: own.root(), own: certificate };
            let found = finds_by_tls(cluster, client, USER, tls).await;
            ensure!(found.is_ok() == is_let_in, "{name} by {tls:?}: {found:?}");
        }
        let plain = finds(client, &uris(cluster, client, &["--sslmode", "disable"]).await?).await;
        ensure!(plain.is_ok(), "{name} without TLS: {plain:?}");
    }
    Ok(())
}

/// The server has a certificate for its address; one user needs a client certificate.
async fn speak_tls(node: &ClusterNode, authority: &CertificateAuthority) -> Result<()> {
    let server = authority.sign("server", "subjectAltName=IP:127.0.0.1")?;
    [&server.file, &server.key].iter().try_for_each(|path| give_to_postgres(path))?;
    let rules = node.pgdata().join("pg_hba.conf");
    let others = fs::read_to_string(&rules)?;
    fs::write(
        &rules,
        format!("hostssl all certified all cert\nhostnossl all certified all reject\n{others}"),
    )?;
    let sql = node.sql().await?;
    sql.run("create role certified login").await?;
    for (setting, value) in [
        ("ssl_cert_file", text(&server.file)?),
        ("ssl_key_file", text(&server.key)?),
        ("ssl_ca_file", text(authority.root())?),
        ("ssl", "on"),
    ] {
        sql.run(&format!("alter system set {setting} = '{value}'")).await?;
    }
    sql.run("select pg_reload_conf()").await
}

/// Every acknowledged row exists exactly once.
async fn are_true(cluster: &TestCluster, accounts: &[(ClientKind, ClientAccount)]) -> Result<()> {
    cluster.settled().await?;
    let there = rows(cluster.primary().await?).await?;
    let wrong = accounts.iter().flat_map(|(client, account)| account.wrong(client.name(), &there));
    let wrong: Vec<_> = wrong.collect();
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}
