//! The dashboard in Chromium, used with the keyboard. The screenshots are in `target/tmp`.

use crate::output::readiness::prepend;
use anyhow::{Context as _, Result, ensure};
use std::path::{Path, PathBuf};
use tests::harness::browser::{ENTER, TestBrowser};
use tests::harness::{NodeOptions, TestCluster};

const DESK: (u32, u32) = (1200, 1250);
const PHONE: (u32, u32) = (360, 1300);
/// A keeper's text, which must not become HTML.
const ZONE: &str = "<b>east</b>";

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("dashboard-{name}.png"))
}

/// Returns the id of the token.
async fn log_in(cluster: &TestCluster, browser: &TestBrowser, role: &str) -> Result<String> {
    let token = cluster.pgtandem(&["token", "create", "--role", role]).await?;
    browser.shows("#login:focus-within", "Log in").await?;
    browser.press(&format!("{}{ENTER}", token.text("token"))).await?;
    browser.shows("h1", "healthy").await?;
    Ok(token.text("id").to_owned())
}

async fn confirm(browser: &TestBrowser, action: &str) -> Result<()> {
    browser.choose(&format!("[aria-label='{action}']")).await?;
    browser.shows("dialog", "would be the primary").await?;
    browser.choose("#confirm").await?;
    browser.shows("#result", &format!("{action}: done")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shows_a_failover_and_switches_back() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let old = cluster.primary().await?;
    let (name, card) = (old.name(), format!("#node-{} > article", old.name()));
    let browser = TestBrowser::open(cluster.sandbox(), &cluster.monitor().url()).await?;
    browser.shows("#login:focus-within", "Log in").await?;
    browser.press(&format!("wrong{ENTER}")).await?;
    browser.shows("#connection", "does not accept this token").await?;
    log_in(&cluster, &browser, "viewer").await?;
    ensure!(browser.text("[data-action]").await?.is_empty(), "a viewer has buttons");
    browser.shows("#prediction", &format!("What if {name} died?")).await?;

    browser.shows("#summary.good", "2 standbys follow it").await?;
    browser.shows("#nodes", "replay lag in the last 5 min").await?;
    browser.shows(&card, "PostgreSQL 1").await?;
    browser.choose("[data-copy]").await?;
    browser.shows("#result", "Copied").await?;

    old.freeze()?;
    browser.shows("#summary.bad", "failover in").await?;
    browser.inspect(DESK, "light", &file("silent")).await?;
    old.kill_all()?;
    browser.shows(&card, "failed").await?;
    browser.shows("#changes", "first commit").await?;
    browser.shows("#events", "is elected").await?;
    browser.shows(".tree > li > article h3", cluster.primary().await?.name()).await?;
    browser.inspect(DESK, "dark", &file("failed")).await?;
    old.start_keeper()?;
    cluster.settled().await?;

    browser.choose("#logout").await?;
    let token = log_in(&cluster, &browser, "operator").await?;
    browser.choose(&format!("[aria-label='Begin maintenance of {name}']")).await?;
    browser.shows("dialog :focus", "Cancel").await?;
    browser.inspect(PHONE, "light", &file("confirm")).await?;
    browser.choose("[autofocus]").await?;
    confirm(&browser, &format!("Switch over to {name}")).await?;
    ensure!(cluster.primary().await?.name() == name);
    browser.shows("h1", "healthy").await?;
    browser.inspect(DESK, "light", &file("group")).await?;

    let standby = *cluster.standbys().await?.first().context("no standby")?;
    let restore = prepend(standby, "postgresql.conf", "work_mem = = 1").await?;
    browser
        .shows(&format!("#node-{} > article", standby.name()), "postgresql.conf, line 1")
        .await?;
    browser.shows("h1", "degraded").await?;
    restore().await?;
    browser.shows("h1", "healthy").await?;

    operate_standby(&cluster, &browser, name, standby.name()).await?;

    ensure!(cluster.pgtandem(&["token", "revoke", &token]).await?.code == 0);
    cluster.monitor().kill()?;
    browser.shows("#connection", "out of date").await?;
    cluster.monitor().start()?;
    browser.shows("#login", "Log in").await?;
    browser.close().await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_shows_the_formations_through_a_change_of_the_leader() -> Result<()> {
    let node = NodeOptions { arguments: vec![format!("--zone={ZONE}")], ..NodeOptions::default() };
    let cluster =
        TestCluster::builder().plain().node(node).three_monitors().untraced().start().await?;
    cluster.pgtandem(&["formation", "create", "billing"]).await?;
    let browser =
        TestBrowser::open(cluster.sandbox(), &cluster.monitor_named("mon2")?.url()).await?;
    browser.shows("#formation-billing", "no nodes").await?;
    browser.shows("tbody > :first-child", "node1").await?;
    browser.inspect(DESK, "light", &file("formations")).await?;
    browser.evaluate("document.querySelector('[name=find]').focus()").await?;
    browser.press("defa").await?;
    browser.shows("tbody > :only-child", "default").await?;
    browser.choose("#formation-default a").await?;
    browser.shows("article", ZONE).await?;
    cluster.make_leader(cluster.monitor()).await?;
    cluster.monitor().kill()?;
    browser.shows(".facts", "mon1 unreachable").await?;
    let foreign =
        "performance.getEntriesByType('resource').some(it => !it.name.startsWith(origin))";
    ensure!(browser.evaluate(foreign).await? == false);
    browser.close().await?;
    cluster.pass()
}

async fn operate_standby(
    cluster: &TestCluster,
    browser: &TestBrowser,
    name: &str,
    standby: &str,
) -> Result<()> {
    browser.choose(&format!("[href$='if_dies={standby}']")).await?;
    browser.shows("#prediction", &format!("{name} would be the primary")).await?;
    browser.choose("#events summary").await?;
    confirm(browser, &format!("Begin maintenance of {standby}")).await?;
    browser.shows("h1", "degraded").await?;
    browser.shows("details[open]", "evidence").await?;
    browser.inspect(PHONE, "dark", &file("phone")).await?;
    confirm(browser, &format!("End maintenance of {standby}")).await?;
    for action in [
        format!("Restart {standby}: its sessions end"),
        format!("Reinit {standby}: replace its data by a new copy"),
    ] {
        cluster.settled().await?;
        confirm(browser, &action).await?;
    }
    Ok(())
}
