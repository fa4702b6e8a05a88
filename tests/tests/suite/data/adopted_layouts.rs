//! An adoption keeps the parameters, access rules and variables of a server, however its files are laid out. It stops
//! at a difference that it does not mean.

use super::adoption::check;
use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use tests::harness::repository::BackupRepository;
use tests::harness::sandbox::give_to_postgres;
use tests::harness::{ClusterNode, NodeOptions, TestCluster};

const LINES: [&str; 9] = [
    "work_mem = 7MB",
    "WORK_MEM '0x2000' # eight",
    "wal_level = hot_standby",
    "wal_level = 'archive'",
    "synchronous_commit = true",
    r#"log_line_prefix = '%m\t\"it''s\" \101 # '"#,
    "datestyle 'german, dmy'",
    r"app.key = 'a\\b'",
    "included.name = here",
];
const RULES: [&str; 5] = [
    "host all @admins 192.0.2.0/24 scram-sha-256",
    "host all includes_reader 192.0.2.0/24 md5",
    "host \"all\",shop \\\n  @admins,dba 192.0.2.0/24 reject # @none",
    "host all all 192.0.2.0/24 ldap ldapserver=a ldapprefix=\"cn=#\"",
    "host all \"@quoted\" 192.0.2.0/24 trust",
];
const VARIABLES: [(&str, &str); 3] =
    [("APP_BUCKET", "s3://a b/$c"), ("APP_KEY", "it's \"x\"\n`id`"), ("APP_EMPTY", "")];
const OBSERVED: &str = "\
    select name || '=' || coalesce(current_setting(name, true), '') from unnest(array['work_mem', 'wal_level', \
        'synchronous_commit', 'log_line_prefix', 'datestyle', 'app.key', 'included.name', 'max_connections']) name \
    union all select concat_ws(' ', type, database, user_name, auth_method, options) from pg_hba_file_rules \
        where address = '192.0.2.0'";

fn add(path: &Path, text: &str) -> Result<()> {
    fs::write(path, format!("{}{text}\n", fs::read_to_string(path).unwrap_or_default()))?;
    give_to_postgres(path)
}

fn directory(path: PathBuf) -> Result<PathBuf> {
    fs::create_dir(&path)?;
    give_to_postgres(&path).map(|()| path)
}

/// Starts a server with a drawn layout.
fn lay_out(node: &ClusterNode, random: &mut StdRng) -> Result<()> {
    node.init_by_hand("")?;
    let mut home = node.pgdata();
    let mut options = Vec::from_iter(random.random_bool(0.5).then(|| "-N 90".to_owned()));
    let is_packaged = random.random_bool(0.5);
    if is_packaged {
        home = node.start_as_packaged()?;
        node.stop_by_hand()?;
        options.push(format!("-c config_file={}", home.join("postgresql.conf").display()));
    }
    let (outside, near) = (directory(node.dir().join("more"))?, directory(home.join("conf.d"))?);
    let mut files = vec![home.join("postgresql.conf")];
    for (directive, file) in [
        ("include_dir 'conf.d'".to_owned(), near.join("a.conf")),
        (format!("include_dir '{}'", outside.display()), outside.join("b.conf")),
        ("include_if_exists 'conf.d/own'".to_owned(), near.join("own")),
    ] {
        if random.random_bool(0.6) {
            add(&home.join("postgresql.conf"), &directive)?;
            files.push(file);
        }
    }
    for line in LINES.sample(random, 6).collect::<Vec<_>>() {
        add(files.choose(random).context("no file")?, line)?;
    }
    add(&home.join("admins"), "dba, \"a #b\" # c\nauditor")?;
    for rule in RULES.sample(random, 3) {
        add(&home.join("pg_hba.conf"), rule)?;
    }
    if fs::read_to_string(node.pgdata().join("PG_VERSION"))?.trim() != "15" {
        add(&directory(home.join("rules.d"))?.join("a.conf"), "host a a 192.0.2.0/24 md5")?;
        add(&home.join("pg_hba.conf"), "include_dir rules.d")?;
    }
    for name in ["postgresql.conf", "pg_hba.conf", "admins"] {
        if !is_packaged && random.random_bool(0.4) {
            let target = outside.join(format!("{name}.linked"));
            fs::rename(home.join(name), &target)?;
            symlink(target, home.join(name))?;
        }
    }
    let variables: Vec<_> = VARIABLES.sample(random, 2).copied().collect();
    node.start_by_hand_with(&options.join(" "), &variables)
}

async fn observe(node: &ClusterNode) -> Result<Vec<String>> {
    let environment = fs::read_to_string(format!("/proc/{}/environ", node.postmaster()?))?;
    ensure!(environment.contains(&format!("PGDATA={}\0", node.pgdata().display())));
    let own = environment.split('\0').filter(|entry| entry.starts_with("APP_"));
    let mut variables: Vec<_> = own.map(str::to_owned).collect();
    variables.sort();
    Ok([node.sql().await?.column(OBSERVED).await?, variables].concat())
}

async fn keeps_its_configuration(seed: u64) -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).starting(&[]).start().await?;
    let first = cluster.node("node1")?;
    lay_out(first, &mut StdRng::seed_from_u64(seed))?;
    let before = observe(first).await?;
    let (code, found) = check(first).await?;
    ensure!(code == 0 && found["changes"].to_string().contains("APP_"), "{found}");
    first.start_keeper()?;
    cluster.settled().await?;
    cluster.perform(&["restart", "node1"]).await?;
    cluster.start_keepers(&["node2"])?;
    cluster.settled().await?;
    cluster.perform(&["switchover", "node2"]).await?;
    let status = cluster.settled().await?;
    for node in cluster.nodes() {
        let after = observe(node).await?;
        ensure!(after == before, "{}: {after:#?}, and before: {before:#?}", node.name());
    }
    ensure!(!format!("{status:?}").contains("was adopted"), "{status:?}");
    cluster.pass()
}

/// `SEED` repeats a layout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drawn_ones_outlast_a_restart_a_clone_and_a_switchover() -> Result<()> {
    let given = std::env::var("SEED").ok().and_then(|text| text.parse().ok());
    let first: u32 = given.unwrap_or_else(rand::random);
    for seed in (u64::from(first)..).take(3) {
        keeps_its_configuration(seed).await.with_context(|| format!("SEED={seed}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_difference_is_announced_or_stops_the_adoption() -> Result<()> {
    let cluster = TestCluster::builder().nodes(1).starting(&[]).start().await?;
    let node = cluster.node("node1")?;
    node.init_by_hand("archive_command = 'push ${PGHOST:-x} $SSH_TTY_2 $PPID'")?;
    node.start_by_hand_with("", &[("PGHOST", "/run"), ("SSH_TTY_2", "x")])?;
    add(&node.pgdata().join("postgresql.conf"), "work_mem = 9MB\nmax_connections = 77")?;
    let (code, found) = check(node).await?;
    let [changes, hindrances] = ["changes", "hindrances"].map(|key| found[key].to_string());
    ensure!(code == 2 && hindrances.contains("work_mem from '4096' to '9216'"), "{found}");
    let is_refused = |name: &str| hindrances.contains(&format!("uses {name}"));
    ensure!(is_refused("PGHOST") && is_refused("SSH_TTY_2") && !is_refused("PPID"), "{found}");
    ensure!(changes.contains("max_connections from '100' to '77' at the next restart"), "{found}");
    ensure!(changes.contains("wal_log_hints from 'off' to 'on'"), "{found}");

    node.stop_by_hand()?;
    add(&node.pgdata().join("postgresql.conf"), "ssl = on\narchive_command = 'push $APP_BUCKET'")?;
    add(&node.pgdata().join("pg_hba.conf"), "host all all nonsense")?;
    symlink("/etc/db.crt", node.pgdata().join("server.crt"))?;
    let hindrances = check(node).await?.1["hindrances"].to_string();
    for cause in ["uses APP_BUCKET", "with its access rules", "ssl_cert_file = '/etc/db.crt'"] {
        ensure!(hindrances.contains(cause), "{hindrances}");
    }

    fs::remove_file(node.pgdata().join("pg_hba.conf"))?;
    add(&node.dir().join("rules"), "local all all trust\nhost all all nowhere/99 trust")?;
    symlink(node.dir().join("rules"), node.pgdata().join("pg_hba.conf"))?;
    let (code, found) = check(node).await?;
    ensure!(code == 2 && found["hindrances"].to_string().contains("line 2"), "{found}");

    // The keeper runs as root, and must not give the owner of the cluster a file of root's.
    let private = tempfile::NamedTempFile::new()?;
    fs::write(node.dir().join("rules"), format!("local all @{} trust", private.path().display()))?;
    let (code, found) = check(node).await?;
    ensure!(code == 2 && found["hindrances"].to_string().contains("denied"), "{found}");
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_server_is_compared_with_the_adopted_one() -> Result<()> {
    let cluster = TestCluster::builder().nodes(1).starting(&[]).start().await?;
    let node = cluster.node("node1")?;
    node.init_by_hand("")?;
    node.start_by_hand_with("", &[("APP_KEY", "a")])?;
    // A keeper from the same shell has the variable too, and the next one does not.
    let mut keeper = tokio::process::Command::from(node.keeper_command()?);
    let mut keeper = keeper.env("APP_KEY", "a").kill_on_drop(true).spawn()?;
    cluster.wait_until("a primary", |status| status.writable).await?;
    keeper.kill().await?;
    node.start_keeper()?;
    cluster.settled().await?;
    cluster.perform(&["restart", "node1"]).await?;
    let warns =
        |node: &shared::api::NodeStatus| node.warnings.concat().contains("variable APP_KEY");
    cluster.wait_for_node("node1", "the warning", warns).await?;
    fs::remove_file(node.pgdata().join("pgtandem.adopted"))?;
    cluster.wait_for_node("node1", "its end", |node| !warns(node)).await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_file_of_the_rules_that_was_not_reloaded_stops_the_adoption() -> Result<()> {
    let cluster = TestCluster::builder().nodes(1).starting(&[]).start().await?;
    let node = cluster.node("node1")?;
    node.init_by_hand("")?;
    let file = |name: &str| node.pgdata().join(name);
    add(&file("pg_hba.conf"), "host all @admins 192.0.2.0/24 trust")?;
    add(&file("admins"), "dba")?;
    add(&file("older"), "guest")?;
    for name in ["pg_hba.conf", "pg_ident.conf", "admins"] {
        node.start_by_hand_with("", &[])?;
        let (code, found) = check(node).await?;
        ensure!(code == 0, "{found}");
        if name == "admins" {
            fs::rename(file("older"), file(name))?;
        } else {
            add(&file(name), "# edited")?;
        }
        let (code, found) = check(node).await?;
        let cause = format!("{name} has changed after");
        ensure!(code == 2 && found["hindrances"].to_string().contains(&cause), "{found}");
        node.stop_by_hand()?;
    }
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn variables_outlast_a_failover_and_reach_no_backup() -> Result<()> {
    let repository = BackupRepository::new()?;
    let builder = TestCluster::builder().untraced().starting(&[]);
    let cluster = builder.node(repository.options(1)?).node(repository.options(2)?).start().await?;
    let first = cluster.node("node1")?;
    first.init_by_hand("archive_mode = on")?;
    first.start_by_hand_with("", &[("APP_KEY", "only-on-the-hosts")])?;
    let before = observe(first).await?;
    first.start_keeper()?;
    cluster.settled().await?;
    cluster.start_keepers(&["node2"])?;
    cluster.settled().await?;
    cluster.backed_up().await?;
    let has = |text: &str| {
        let mut grep = std::process::Command::new("grep");
        grep.args(["-rq", text]).arg(repository.path(1)).status().map(|status| status.success())
    };
    ensure!(has("shared_buffers")? && !has("only-on-the-hosts")?);

    let starts = first.dir().join("starts");
    add(&starts, "")?;
    for node in cluster.nodes() {
        let line = format!("echo \"$PGDATA $APP_KEY\" >> {}", starts.display());
        add(&node.pgdata().join("pgsql_tmp/pgtandem.environment"), &line)?;
    }
    cluster.perform(&["backup", "verify"]).await?;
    ensure!(fs::read_to_string(starts)?.contains("verify only-on-the-hosts"));

    first.kill_all()?;
    cluster
        .wait_until("a failover", |it| {
            it.writable && it.primary.as_ref().is_some_and(|it| it.as_str() == "node2")
        })
        .await?;
    first.start_keeper()?;
    cluster.settled().await?;
    for node in cluster.nodes() {
        ensure!(observe(node).await? == before, "{}", node.name());
    }
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_servers_in_debians_layout_get_the_variables_of_their_files() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).starting(&[]).start().await?;
    let primary = cluster.node("node1")?;
    let standby = cluster.node("node2")?;
    primary.init_by_hand("archive_command = 'push $APP_BUCKET'")?;
    primary.start_by_hand_with("", &[])?;
    standby.follow_by_hand(primary)?;
    for node in [standby, primary] {
        node.stop_by_hand()?;
        let etc = node.start_as_packaged()?;
        node.stop_by_hand()?;
        add(&etc.join("environment"), &format!("APP_BUCKET = 's3://a {}'", node.name()))?;
    }
    for node in [primary, standby] {
        node.start_keeper()?;
        cluster.settled().await?;
        let seen = observe(node).await?;
        ensure!(seen.contains(&format!("APP_BUCKET=s3://a {}", node.name())), "{seen:?}");
    }
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slots_that_logical_consumers_wait_for_stop_the_adoption() -> Result<()> {
    let options = NodeOptions::default().with_versions(&[17])?;
    let cluster = TestCluster::builder().node(options).starting(&[]).start().await?;
    let node = cluster.node("node1")?;
    node.init_by_hand("synchronized_standby_slots = 'former'")?;
    node.start_by_hand_with("", &[])?;
    let (code, found) = check(node).await?;
    let cause = "synchronized_standby_slots names 'former'";
    ensure!(code == 2 && found["hindrances"].to_string().contains(cause), "{found}");
    node.stop_by_hand()?;
    cluster.pass()
}
