//! Power cuts that lose what was not flushed.

use anyhow::{Context as _, Result, ensure};
use postgres::datadir::DataDir;
use postgres::owner::SystemUser;
use postgres::upgrade::UpgradeDirs;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::Path;
use tests::harness::process::command;
use tests::harness::site::NetworkSite;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{
    ClusterBuilder, FileSystem, TestCluster, TestVolume, VolumeOptions, binaries,
};
use tests::network::TestNetwork;

fn xfs() -> VolumeOptions {
    VolumeOptions::of(512).formatted(FileSystem::Xfs)
}

fn cut(volume: &TestVolume) -> Result<()> {
    volume.power_off()?;
    volume.power_on()
}

/// First the keeper has not seen it, then it has.
#[test]
fn a_node_returns_with_a_new_tablespace() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let add = |builder: ClusterBuilder, host: &_| builder.on(host).on_disks(xfs());
        let site = NetworkSite::start(&network, TestCluster::builder(), 1, add).await?;
        let (cluster, node) = (site.cluster(), site.cluster().primary().await?);
        let is_known = async |wanted| {
            eventually("the keeper's list of tablespaces", DEADLINE, async || {
                let text = fs::read_to_string(node.state_dir().join("tablespaces.json"))
                    .unwrap_or_default();
                Ok(if text.contains("directory") == wanted { Ok(()) } else { Err(text) })
            })
            .await
        };
        for is_seen in [false, true] {
            node.freeze_keeper()?;
            node.create_tablespace().await?;
            node.sql().await?.run("create table t tablespace space as select 42").await?;
            if is_seen {
                node.thaw_keeper()?;
                is_known(true).await?;
            }
            node.volume()?.sync()?;
            node.power_off()?;
            node.power_on()?;
            node.start_keeper()?;
            cluster.settled().await?;
            let sql = node.sql().await?;
            ensure!(sql.value::<i32>("table t", &[]).await? == 42);
            sql.run("drop table t").await?;
            sql.run("drop tablespace space").await?;
            is_known(false).await?;
        }
        cluster.checks().logs_only()
    })
}

#[test]
fn a_node_starts_with_the_link_of_a_dropped_tablespace() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let add = |builder: ClusterBuilder, host: &_| builder.on(host).on_disks(xfs());
        let site = NetworkSite::start(&network, TestCluster::builder(), 1, add).await?;
        let (cluster, node) = (site.cluster(), site.cluster().primary().await?);
        node.create_tablespace().await?;
        let list = node.state_dir().join("tablespaces.json");
        eventually("the keeper's list of tablespaces", DEADLINE, async || {
            Ok(fs::metadata(&list).map(drop).map_err(|error| error.to_string()))
        })
        .await?;
        let links = || postgres::storage::tablespace_links(&DataDir::new(node.pgdata()));
        let sql = node.sql().await?;
        sql.run("checkpoint").await?;
        let link = links().pop().context("no link")?;
        let location = fs::read_link(&link)?;
        node.freeze_keeper()?;
        sql.run("drop tablespace space").await?;
        // Only the disk of the tablespace has stored the change.
        symlink(location, link)?;
        node.kill_all()?;
        node.start_keeper()?;
        cluster.settled().await?;
        ensure!(links().is_empty());
        cluster.checks().logs_only()
    })
}

#[test]
fn an_upgrade_has_flushed_the_other_disks() -> Result<()> {
    let temp = tempfile::tempdir()?;
    let volume = TestVolume::with(&temp.path().join("v"), xfs())?;
    let (wal, space) = (volume.dir().join("wal"), volume.dir().join("space"));
    let (data, owner) = (DataDir::new(temp.path().join("data")), SystemUser::by_name("postgres")?);
    let dirs = UpgradeDirs::new(&data, temp.path(), &owner);
    let old_files = space.join("PG_15_1");
    for dir in [
        &data.join("global"),
        &data.join("pg_tblspc"),
        &dirs.new.join("pg_tblspc"),
        &dirs.new.wal_dir(),
        &wal,
        &old_files,
    ] {
        fs::create_dir_all(dir)?;
    }
    fs::write(data.join("PG_VERSION"), "15")?;
    fs::write(dirs.new.join("PG_VERSION"), "18")?;
    fs::write(dirs.new.wal_dir().join("segment"), "WAL")?;
    symlink(&wal, data.wal_dir())?;
    symlink(&space, data.join("pg_tblspc/1"))?;
    volume.sync()?;
    dirs.mark_ready(b"")?;
    dirs.begin_switch()?;
    dirs.complete_switch()?;
    cut(&volume)?;
    ensure!(fs::metadata(wal.join("segment"))?.uid() == owner.uid, "root owns the WAL");
    dirs.discard_former()?;
    cut(&volume)?;
    ensure!(!old_files.exists(), "files have returned to which no link leads");
    Ok(())
}

#[test]
fn an_archive_in_a_directory_keeps_the_last_beat() -> Result<()> {
    let temp = tempfile::tempdir()?;
    let (volume, file) =
        (TestVolume::with(&temp.path().join("v"), xfs())?, temp.path().join("beat"));
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/archive/to-directory");
    for (what, text) in [("init", ""), ("push", "first"), ("push", "second")] {
        fs::write(&file, text)?;
        ensure!(
            command(&script)
                .arg(what)
                .args([volume.dir(), &file])
                .arg("pgtandem.beat.0")
                .status()?
                .success()
        );
    }
    cut(&volume)?;
    ensure!(fs::read_to_string(volume.dir().join("pgtandem.beat.0"))? == "second");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_files_of_an_operator_are_whole() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let home = TestVolume::with(&cluster.sandbox().root().join("home"), xfs())?;
    let (url, token) =
        (cluster.monitor().url(), cluster.monitor().access().admin_token().unwrap_or_default());
    let login = ["login", &url, "--token", token];
    let run_and_cut = |arguments: &[&str]| {
        let mut pgtandem = command(&binaries::ours("pgtandem")?);
        let output = pgtandem
            .env_clear()
            .env("HOME", home.dir())
            .current_dir(home.dir())
            .args(arguments)
            .output()?;
        ensure!(output.status.success(), "{output:?}");
        cut(&home)
    };
    run_and_cut(&login)?;
    run_and_cut(&["app", "create", "shop", "--save-root", "root.crt"])?;
    ensure!(fs::read_to_string(home.dir().join("root.crt"))?.contains("END CERTIFICATE"));
    // An earlier release may have left this.
    fs::write(home.dir().join(".config/pgtandem/login.json"), [0; 100])?;
    run_and_cut(&login)?;
    cluster.checks().logs_only()
}
