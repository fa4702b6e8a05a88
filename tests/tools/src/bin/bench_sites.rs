//! Measures changes of the active site: `make bench-sites ROUNDS=20`. Checks that a slow archive with errors causes none:
//! `make test-slow-archive MINUTES=60`.
//!
//! Two sites of three nodes share a pgBackRest repository on this machine. Writers are connected to all nodes. An outage
//! is the longest time in which no writer got an acknowledgement.

use anyhow::{Context as _, Result, bail, ensure};
use shared::api::{GroupStatus, NodeStatus};
use shared::ids::TimelineId;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::{Duration, Instant};
use tests::harness::distribution::TimeDistribution;
use tests::harness::pair::{
    SharedArchive, SitePair, fill_segment, following, has_diverged, has_taken_over, is_standby,
    set_lease, start_keepers,
};
use tests::harness::process::{children_cpu_seconds, working_in};
use tests::harness::repository::{ArchiveDirectory, BackupRepository, is_segment};
use tests::harness::verdict::{read_rows, rows};
use tests::harness::wait::{DEADLINE, eventually_every};
use tests::harness::{ClientWorkload, ClusterNode, TestCluster};

/// Short compared with the measured times.
const POLL: Duration = Duration::from_millis(20);
/// How long the cost of idle sites is measured, in each round.
const IDLE_SPAN: Duration = Duration::from_secs(10);
/// The pause between the writes of the calm run.
const WRITE_PAUSE: Duration = Duration::from_millis(100);

/// What is measured, each on sites of its own.
const CASES: [(&str, SiteCase); 7] = [
    ("handover", SiteCase::Handover),
    ("archive", SiteCase::Archive),
    ("idle", SiteCase::Idle),
    ("loss, fenced", SiteCase::Loss(Takeover::Fenced)),
    ("loss, lease 10s", SiteCase::Loss(Takeover::Command { lease: 10 })),
    ("automatic, lease 10s", SiteCase::Loss(Takeover::Automatic { lease: 10 })),
    ("automatic, lease 20s", SiteCase::Loss(Takeover::Automatic { lease: 20 })),
];

#[derive(Clone, Copy)]
enum SiteCase {
    Handover,
    Archive,
    Idle,
    Loss(Takeover),
}

/// How a lost site is replaced. Leases are in seconds.
#[derive(Clone, Copy)]
enum Takeover {
    Fenced,
    Command { lease: u64 },
    Automatic { lease: u64 },
}

/// The times of a case, by what they measure.
#[derive(Default)]
struct CaseTimes(BTreeMap<&'static str, TimeDistribution>);

impl CaseTimes {
    fn add(&mut self, what: &'static str, time: Duration) -> Result<()> {
        let times = self.0.entry(what).or_default();
        times.0.push(time);
        say(&format!("round {:3}: {what}: {:.3}", times.0.len(), times.newest()))
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let number = |text: &str| text.parse::<u64>().context("a number is needed");
    match arguments.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        [] => measure(20, "").await,
        ["--rounds", rounds] => measure(number(rounds)?, "").await,
        ["--rounds", rounds, "--only", words] => measure(number(rounds)?, words).await,
        ["calm", "--minutes", minutes] => stay_calm(Duration::from_mins(number(minutes)?)).await,
        other => bail!(
            "bench_sites [--rounds N [--only CASE]] or bench_sites calm --minutes N, not {other:?}"
        ),
    }
}

fn say(text: &str) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{text}")?)
}

async fn measure(rounds: u64, only: &str) -> Result<()> {
    let mut table = Vec::new();
    for (name, case) in CASES.into_iter().filter(|(name, _)| name.contains(only)) {
        let sites = SitePair::timed(SharedArchive::Repository(BackupRepository::new()?), 3).await?;
        let times = match case {
            SiteCase::Handover => hand_over(&sites, rounds).await?,
            SiteCase::Archive => fill_archive(&sites, rounds).await?,
            SiteCase::Idle => stay_idle(&sites, rounds).await?,
            SiteCase::Loss(takeover) => lose_sites(&sites, takeover, rounds).await?,
        };
        for (what, times) in times.0 {
            let row = format!("{name}: {what}");
            table.push(format!("{row:<60} {:>6} {}", times.0.len(), times.columns()));
        }
        sites.pass()?;
    }
    ensure!(!table.is_empty(), "the cases are {:?}", CASES.map(|(name, _)| name));
    say(&format!("\n{:<60} {:>6} {}", "seconds", "rounds", TimeDistribution::heads()))?;
    say(&table.join("\n"))
}

/// The active site and the other one, if each round changes them.
fn turns(sites: &SitePair, rounds: u64) -> impl Iterator<Item = (&TestCluster, &TestCluster)> {
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    (0..rounds).map(move |round| if round % 2 == 0 { (tokyo, osaka) } else { (osaka, tokyo) })
}

async fn hand_over(sites: &SitePair, rounds: u64) -> Result<CaseTimes> {
    let nodes: Vec<_> = sites.nodes().map(ClusterNode::address).collect();
    let mut primary = sites.tokyo.primary().await?;
    let workload = ClientWorkload::start(primary.address(), &nodes).await?;
    workload.hurry();
    let mut times = CaseTimes::default();
    for (from, to) in turns(sites, rounds) {
        let began = Instant::now();
        from.perform(&["site", "demote"]).await?;
        to.perform(&["site", "promote"]).await?;
        workload.goes_on().await?;
        times.add("longest time without a commit", workload.so_far().outage_since(began))?;
        let began = Instant::now();
        primary = to.primary().await?;
        fill_segment(primary).await?;
        let timeline = timeline_of(to).await?;
        let is_there =
            |status: &GroupStatus| status.nodes.iter().all(|it| it.timeline == Some(timeline));
        from.wait_until("the new timeline", is_there).await?;
        times.add("the old site is on the new timeline", began.elapsed())?;
    }
    let history = workload.finish().await;
    let wrong = rows::check(&history, &read_rows(&primary.sql().await?).await?);
    say(&format!("{}; lost acknowledged rows: {}", history.summary(), wrong.lost.len()))?;
    ensure!(wrong == rows::WrongRows::default(), "{wrong:?}");
    Ok(times)
}

async fn timeline_of(site: &TestCluster) -> Result<TimelineId> {
    let status = site.monitor().status().await?;
    status.nodes.iter().filter_map(|node| node.timeline).max().context("no timeline")
}

/// From the end of a promotion, with `archive_timeout` 10s.
async fn fill_archive(sites: &SitePair, rounds: u64) -> Result<CaseTimes> {
    let repository = sites.archive.repository()?;
    for site in [&sites.tokyo, &sites.osaka] {
        let set = site.pgtandem(&["config", "set", "archive_timeout=10s"]).await?;
        ensure!(set.code == 0, "{set:?}");
    }
    let mut times = CaseTimes::default();
    for (from, to) in turns(sites, rounds) {
        from.perform(&["site", "demote"]).await?;
        to.perform(&["site", "promote"]).await?;
        let began = Instant::now();
        let timeline = format!("{:08X}", timeline_of(to).await?.0);
        to.primary().await?.sql().await?.run(&format!("create table t{timeline} ()")).await?;
        let is_new_segment = |name: &String| is_segment(name) && name.starts_with(&timeline);
        let (history, segment, backup) = tokio::try_join!(
            until(began, async || Ok(repository.files()?.contains(&format!("{timeline}.history")))),
            until(began, async || Ok(repository.files()?.iter().any(is_new_segment))),
            until(began, async || Ok(is_backed_up(&to.monitor().status().await?))),
        )?;
        times.add("new history file", history)?;
        times.add("first segment", segment)?;
        times.add("backup", backup)?;

        // The backup has just ended a segment, so this commit waits longest.
        let reader = from.node(&following(from).await?)?.sql().await?;
        to.primary().await?.sql().await?.run(&format!("create table seen{timeline} ()")).await?;
        let exists = format!("select to_regclass('seen{timeline}') is not null");
        let visible = until(Instant::now(), async || reader.value(&exists, &[]).await).await?;
        times.add("a commit is visible at the other site", visible)?;
    }
    Ok(times)
}

fn is_backed_up(status: &GroupStatus) -> bool {
    let mut archives = status.nodes.iter().filter_map(|node| node.archive.as_ref());
    archives.any(|archive| archive.backed_up_epoch == Some(status.epoch))
}

/// The time until a condition holds.
async fn until(began: Instant, holds: impl AsyncFn() -> Result<bool>) -> Result<Duration> {
    eventually_every(POLL, "the archive", DEADLINE, async || {
        Ok(if holds().await? { Ok(began.elapsed()) } else { Err("not yet".to_owned()) })
    })
    .await
}

/// The CPU time of all that keepers and servers start, which in an idle site is mostly calls of the archive.
async fn stay_idle(sites: &SitePair, rounds: u64) -> Result<CaseTimes> {
    set_lease(&sites.tokyo, &sites.osaka, 20).await?;
    let used = |site: &TestCluster| -> f64 {
        let processes = site.nodes().iter().flat_map(|node| working_in(node.dir()));
        processes.filter_map(children_cpu_seconds).sum()
    };
    let mut times = CaseTimes::default();
    for _ in 0..rounds {
        let rows =
            [("CPU in 100 s, active", &sites.tokyo), ("CPU in 100 s, standby", &sites.osaka)];
        let before = rows.map(|(_, site)| used(site));
        tokio::time::sleep(IDLE_SPAN).await;
        for ((what, site), before) in rows.into_iter().zip(before) {
            let share = (used(site) - before).max(0.0) / IDLE_SPAN.as_secs_f64();
            times.add(what, Duration::from_secs_f64(100.0 * share))?;
        }
    }
    Ok(times)
}

/// Kills the active site, and lets the other one take over.
async fn lose_sites(sites: &SitePair, takeover: Takeover, rounds: u64) -> Result<CaseTimes> {
    let mut times = CaseTimes::default();
    for (from, to) in turns(sites, rounds) {
        if let Takeover::Command { lease } | Takeover::Automatic { lease } = takeover {
            set_lease(from, to, lease).await?;
        }
        from.nodes().iter().try_for_each(ClusterNode::kill_all)?;
        let began = Instant::now();
        let request: &[_] = match takeover {
            Takeover::Fenced => &["site", "promote", "--allow-data-loss", "--fenced"],
            Takeover::Command { .. } => &["site", "promote", "--allow-data-loss"],
            Takeover::Automatic { .. } => &["site", "failover", "automatic"],
        };
        to.perform(request).await?;
        has_taken_over(to).await?;
        let primary = to.primary().await?;
        primary.sql().await?.run("create table t (); drop table t").await?;
        times.add("first commit", began.elapsed())?;
        to.wait_until("a backup", is_backed_up).await?;
        return_all(from, timeline_of(to).await?).await?;
    }
    Ok(times)
}

/// The nodes of a lost site return. Those with more WAL than the other site get new copies.
async fn return_all(site: &TestCluster, timeline: TimelineId) -> Result<()> {
    start_keepers(site)?;
    let is_compared = |node: &NodeStatus| node.timeline == Some(timeline) || has_diverged(node);
    let are_compared =
        |status: &GroupStatus| is_standby(status) && status.nodes.iter().all(is_compared);
    let status = site.wait_until("compared logs", are_compared).await?;
    for node in status.nodes.iter().filter(|node| has_diverged(node)) {
        site.perform(&["reinit", node.name.as_str()]).await?;
    }
    following(site).await.map(drop)
}

/// One in twenty calls of the archive fails, and the others take two seconds longer. The active site has a lease of 20
/// seconds, and the other one would take over by itself.
async fn stay_calm(span: Duration) -> Result<()> {
    let directory = ArchiveDirectory::new()?;
    let sites = SitePair::timed(SharedArchive::Directory(directory), 2).await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    tokyo.perform(&["site", "promote", "--lease", "20s"]).await?;
    osaka.perform(&["site", "failover", "automatic"]).await?;
    sites.archive.directory()?.disturb()?;
    let primary = tokyo.primary().await?;
    let before = tokyo.monitor().status().await?.epoch;
    let sql = primary.sql().await?;
    sql.run("create table t (at timestamptz default clock_timestamp())").await?;
    let (began, mut last, mut longest, mut writes) =
        (Instant::now(), Instant::now(), Duration::ZERO, 0_u64);
    let mut said = Instant::now();
    while began.elapsed() < span {
        sql.run("insert into t default values").await.context("a write failed")?;
        longest = longest.max(last.elapsed());
        last = Instant::now();
        writes += 1;
        if said.elapsed() > Duration::from_mins(1) {
            said = Instant::now();
            let status = osaka.monitor().status().await?;
            ensure!(status.standby_cluster.is_some(), "osaka has taken over: {status:?}");
            let minutes = began.elapsed().as_secs() / 60;
            say(&format!("{minutes} min: {writes} writes, at most {longest:.3?} between two"))?;
        }
        tokio::time::sleep(WRITE_PAUSE).await;
    }
    let status = tokyo.monitor().status().await?;
    ensure!(status.epoch == before && status.writable, "the primary has changed: {status:?}");
    let takeovers = osaka.monitor().events(0).await?;
    let takeovers = takeovers.iter().filter(|event| event.rule == "site-silent").count();
    say(&format!(
        "{} min with a slow archive and errors: {writes} writes, none failed, at most {longest:.3?} between two; {takeovers} takeovers, no stop",
        span.as_secs() / 60
    ))?;
    ensure!(takeovers == 0, "{takeovers} takeovers");
    sites.pass()
}
