//! Each time within the shown spans is restored with the rows of that time, from each repository, whatever has happened
//! to the cluster before. `make test-restores` draws further histories.
//!
//! After each event the spans must reach the present again, and only expiry or a loss may move their start.

#![expect(clippy::print_stdout, reason = "the history explains a failure")]

mod events;
mod past;

use crate::archive::backup_commands::listed;
use crate::archive::complete_archive::fill;
use anyhow::{Context as _, Result, ensure};
use events::HistoryEvent;
use past::ClusterPast;
use shared::Timestamp;
use shared::api::BackupStatus;
use shared::backup::TimeSpan;
use sim::random::RandomSource;
use std::time::{Duration, Instant};
use tests::harness::pair::monitor_of;
use tests::harness::repository::BackupRepository;
use tests::harness::versions::{PATH_WITH_LATER_PGBACKREST, PATH_WITH_NEWEST_PGBACKREST};
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{NodeOptions, TestCluster};

/// What a history is drawn for.
#[derive(Clone, Copy, Debug)]
struct HistoryPlan {
    seed: u64,
    past: ClusterPast,
    /// Finds a later pgBackRest than 2.45, which an upgrade needs.
    path: Option<&'static str>,
    nodes: usize,
}

/// A time without a change of the rows.
#[derive(Clone, Debug)]
struct QuietTime {
    span: TimeSpan,
    rows: String,
}

struct DrawnHistory {
    cluster: TestCluster,
    repository: BackupRepository,
    plan: HistoryPlan,
    random: RandomSource,
    /// Oldest first; the last one has not ended.
    times: Vec<QuietTime>,
}

impl HistoryPlan {
    fn options(self, options: NodeOptions) -> Result<NodeOptions> {
        let options = NodeOptions { path: self.path.map(str::to_owned), ..options };
        if self.nodes == 3 { options.with_versions(&[15, 16]) } else { Ok(options) }
    }

    async fn play(self, events: &[HistoryEvent]) -> Result<()> {
        println!("{self:?} {events:?}");
        let repository = BackupRepository::double()?.compact("start-fast=y");
        let options = |number| self.options(repository.options(number)?);
        let cluster = monitor_of(TestCluster::builder().untraced(), options, self.nodes).await?;
        self.past.create(cluster.node("node1")?, &repository)?;
        for node in cluster.nodes() {
            node.start_keeper()?;
            cluster.settled().await?;
        }
        cluster.backed_up().await?;
        cluster.primary().await?.sql().await?.run("create table t (id int)").await?;
        let random = RandomSource::new(self.seed);
        let mut history =
            DrawnHistory { cluster, repository, plan: self, random, times: Vec::new() };
        history.begin_quiet().await?;
        let start = |spans: &[TimeSpan]| spans.first().map(|it| it.from);
        for event in events {
            history.write().await?;
            let before = history.shown().await?.spans;
            println!("  {event:?}");
            Box::pin(event.happen(&mut history)).await.with_context(|| format!("{event:?}"))?;
            let after = history.shown().await?.spans;
            ensure!(
                event.may_shorten()
                    || start(&after)
                        .zip(start(&before))
                        .is_some_and(|(after, before)| after <= before),
                "{event:?}: {before:?} became {after:?}"
            );
        }
        for repository in history.shown().await?.repositories {
            Box::pin(history.restore_elsewhere(repository.number, &repository.spans)).await?;
        }
        let checks = history.cluster.checks();
        if events.iter().any(|it| it.may_shorten()) {
            return checks
                .expecting("could not restore file", "the WAL for a rewind is gone")
                .without_workload()
                .await;
        }
        checks.without_workload().await
    }
}

impl DrawnHistory {
    async fn write(&mut self) -> Result<()> {
        self.end_quiet();
        let insert =
            format!("insert into t select {} from generate_series(1, 1000)", self.times.len());
        self.cluster.primary().await?.sql().await?.run(&insert).await?;
        self.begin_quiet().await
    }

    fn end_quiet(&mut self) {
        if let Some(last) = self.times.last_mut() {
            last.span.until = last.span.until.min(chrono::Utc::now());
        }
    }

    async fn begin_quiet(&mut self) -> Result<()> {
        let rows = rows_of(&self.cluster).await?;
        let span = TimeSpan { from: chrono::Utc::now(), until: Timestamp::MAX_UTC };
        self.times.push(QuietTime { span, rows });
        Ok(())
    }

    /// The status after a new listing, once each repository reaches the present.
    async fn shown(&self) -> Result<BackupStatus> {
        let began = chrono::Utc::now();
        self.cluster.settled().await?;
        fill(self.cluster.primary().await?, 1).await?;
        self.cluster.backed_up().await?;
        self.cluster.pgtandem(&["check"]).await?;
        eventually("spans up to the present", DEADLINE, async || {
            let status = listed(&self.cluster).await?.status;
            let is_current = |until: Timestamp| (began..chrono::Utc::now()).contains(&until);
            let current = status
                .repositories
                .iter()
                .filter(|it| it.spans.last().is_some_and(|it| is_current(it.until)));
            Ok(if current.count() == 2 && status.listed_at > Some(began) {
                Ok(status)
            } else {
                Err(format!("{status:?}"))
            })
        })
        .await
    }

    /// A shown time with its rows. Faults are most likely at the ends of a span.
    fn draw_time(&mut self, spans: &[TimeSpan]) -> Result<(String, QuietTime)> {
        let mut all = Vec::new();
        for (span, quiet) in
            spans.iter().flat_map(|span| self.times.iter().map(move |it| (span, it)))
        {
            let (from, until) = (span.from.max(quiet.span.from), span.until.min(quiet.span.until));
            if from <= until {
                all.extend(
                    [from, from + (until - from) / 2, until]
                        .map(|time| (time.to_rfc3339(), quiet.clone())),
                );
            }
        }
        let drawn = match self.random.below(4) {
            0 => all.first().cloned(),
            1 => all.last().cloned(),
            _ => self.random.pick(&all),
        };
        drawn.with_context(|| format!("no known time in {spans:?}"))
    }

    async fn restore_to(&mut self, time: &str, rows: &str) -> Result<()> {
        self.end_quiet();
        super::restores::restore_to(&self.cluster, time).await?;
        let found = rows_of(&self.cluster).await?;
        ensure!(found == rows, "{time} has {found} in place of {rows}");
        println!("    restored {time}");
        self.begin_quiet().await
    }

    /// As after the loss of all hosts, and of the other repository.
    async fn restore_elsewhere(&mut self, repository: u32, spans: &[TimeSpan]) -> Result<()> {
        let (time, quiet) = self.draw_time(spans)?;
        self.restore_as_new(repository, &time, &quiet.rows).await
    }

    async fn restore_as_new(&self, repository: u32, time: &str, rows: &str) -> Result<()> {
        let mut arguments = self.repository.source(repository)?;
        arguments.push(format!("--restore-to-time={time}"));
        let what = format!("{time} from repo{repository}");
        let options = self.plan.options(NodeOptions { arguments, ..NodeOptions::default() })?;
        let copy =
            TestCluster::builder().untraced().node(options).start().await.context(what.clone())?;
        let found = rows_of(&copy).await?;
        ensure!(found == rows, "{what} has {found} in place of {rows}");
        println!("    restored {what}");
        copy.pass()
    }
}

/// The rows of the table, and the databases that can be used.
async fn rows_of(cluster: &TestCluster) -> Result<String> {
    let sql = "select format('%s %s %s', count(*), array_agg(distinct id), \
               array(select datname from pg_database where datconnlimit <> -2 order by 1)) from t";
    cluster.primary().await?.sql().await?.value(sql, &[]).await
}

impl HistoryPlan {
    const SINGLE: Self = Self { seed: 1, past: ClusterPast::None, path: None, nodes: 1 };

    fn drawn(seed: u64, length: usize) -> (Self, Vec<HistoryEvent>) {
        let mut random = RandomSource::new(seed);
        let past = random.pick(&ClusterPast::ALL).unwrap_or(ClusterPast::None);
        let mut events: Vec<_> =
            (0..length).filter_map(|_| random.pick(HistoryEvent::ALL)).collect();
        let is_newest = seed % 2 == 1;
        events.retain(|it| is_newest || *it != HistoryEvent::UpgradeAndRollback);
        let nodes = if events.contains(&HistoryEvent::UpgradeAndRollback) { 3 } else { 2 };
        (Self { seed, past, path: is_newest.then_some(PATH_WITH_NEWEST_PGBACKREST), nodes }, events)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_one() -> Result<()> {
    let (plan, events) = HistoryPlan::drawn(2, 3);
    plan.play(&events).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes an hour: make test-restores"]
async fn many() -> Result<()> {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
    let end = Instant::now() + Duration::from_mins(number("MINUTES").unwrap_or(60));
    let first = number("SEED").unwrap_or_else(|| chrono::Utc::now().timestamp().unsigned_abs());
    for seed in (first..u64::MAX).take_while(|_| Instant::now() < end) {
        let (plan, events) = HistoryPlan::drawn(seed, 8);
        plan.play(&events).await.with_context(|| format!("SEED={seed}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_before_the_adoption() -> Result<()> {
    HistoryPlan { past: ClusterPast::Failover, ..HistoryPlan::SINGLE }
        .play(&[HistoryEvent::Verify, HistoryEvent::Restore])
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_test_restores_and_an_unmounted_repository() -> Result<()> {
    HistoryPlan { past: ClusterPast::TestRestores, nodes: 2, ..HistoryPlan::SINGLE }
        .play(&[HistoryEvent::RestoreElsewhere, HistoryEvent::Unmounted])
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_database_and_lost_files() -> Result<()> {
    HistoryPlan { seed: 2, ..HistoryPlan::SINGLE }
        .play(&[
            HistoryEvent::DroppedDatabase,
            HistoryEvent::LostSegment,
            HistoryEvent::LostBackupFile,
        ])
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn back_and_forth_with_a_later_pgbackrest() -> Result<()> {
    HistoryPlan { path: Some(PATH_WITH_LATER_PGBACKREST), ..HistoryPlan::SINGLE }
        .play(&[HistoryEvent::BackAndForth])
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_and_its_rollback_expire_nothing() -> Result<()> {
    HistoryPlan { path: Some(PATH_WITH_LATER_PGBACKREST), nodes: 3, ..HistoryPlan::SINGLE }
        .play(&[HistoryEvent::TwoUpgrades])
        .await
}
