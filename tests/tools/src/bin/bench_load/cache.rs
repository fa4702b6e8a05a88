//! How long after the first commit of a new primary an application that reads has its throughput again.
//!
//! Before each round the primary reads the whole working set, as one that has served for long. Both standbys boot with an
//! empty memory, and the application then runs for 75 s.

use crate::bench::LoadBench;
use crate::contender::{Contender, HostLayout};
use crate::limits::{HostLimits, forget_pages};
use crate::say;
use crate::size::DatabaseSize;
use crate::table::{ResultColumn, ResultRow};
use anyhow::Result;
use std::time::{Duration, Instant};
use tests::harness::load::{ACCOUNTS_PER_SCALE, BackgroundLoad, RepeatedWork};
use tests::harness::wait::eventually;
use tests::network::TestNetwork;
use tokio::time::sleep;
use tokio_postgres::config::TargetSessionAttrs;

const SIZE: DatabaseSize = DatabaseSize::Full;
const CLIENTS: u32 = 16;
const BEFORE: Duration = Duration::from_secs(65);
/// Follows [`BEFORE`], and gives the throughput to compare with.
const MEASURED: Duration = Duration::from_secs(10);
const STEP: Duration = Duration::from_millis(250);
/// The throughput is that of so many steps.
const WINDOW: usize = 4;
const ACCOUNTS_PER_PAGE: u64 = 61;

#[derive(Clone, Copy, Debug)]
pub struct CacheScenario {
    pub row: ResultRow,
    shared_buffers: &'static str,
    /// Of each host.
    memory: Option<&'static str>,
    /// The application reads one of so many pages.
    stride: u64,
}

impl CacheScenario {
    pub const ALL: [Self; 3] = [
        Self { row: ResultRow::CacheSwitchover, shared_buffers: "2GB", memory: None, stride: 1 },
        Self { row: ResultRow::CacheHostOff, shared_buffers: "2GB", memory: None, stride: 1 },
        Self {
            row: ResultRow::CacheScattered,
            shared_buffers: "192MB",
            memory: Some("500M"),
            stride: 16,
        },
    ];

    /// Runs the rounds on a cluster of its own.
    pub fn measure(self, rounds: usize, column: &mut ResultColumn) -> Result<()> {
        if !HostLimits::are_possible() {
            return say("the rows of the cache need the control groups of version 1");
        }
        let network = TestNetwork::new()?;
        network.block_on(async {
            let parameters = [("shared_buffers", self.shared_buffers.to_owned())];
            let site =
                Contender::start(&network, column.manager, HostLayout::Bare, &parameters).await?;
            SIZE.fill(&site).await?;
            let bench = LoadBench::start(&site, SIZE, BackgroundLoad::default()).await?;
            let limits = site.nodes.iter().map(|node| HostLimits::slow_disk(node, self.memory));
            let limits: Vec<_> = limits.collect::<Result<_>>()?;
            for _ in 0..rounds {
                self.read_working_set(&site).await?;
                boot_standbys(&site, &limits).await?;
                column.add(self.row, Box::pin(self.round(&bench)).await?)?;
            }
            drop(limits);
            bench.conclude().await
        })
    }

    async fn round(self, bench: &LoadBench<'_>) -> Result<Option<Duration>> {
        let (site, readers) = (bench.site, self.readers(bench.site));
        sleep(BEFORE).await;
        let first = readers.completed();
        sleep(MEASURED).await;
        let each_second = (readers.completed() - first) / MEASURED.as_secs();
        let old = site.primary().await?;
        let change = async {
            if self.row == ResultRow::CacheHostOff {
                return site.power_off(old);
            }
            site.switch_over(SIZE.max_wait()).await
        };
        let back = async {
            bench.another_primary_commits().await?;
            anyhow::Ok(throughput_is_back(&readers, each_second).await)
        };
        let (back, ()) = tokio::try_join!(back, change)?;
        say(&format!("{each_second} reads a second before the change"))?;
        drop(readers);
        if !old.host.is_on() {
            site.boot(old)?;
        }
        site.catch_up().await?;
        Ok(back)
    }

    async fn read_working_set(self, site: &Contender<'_>) -> Result<()> {
        let (last, apart) = (SIZE.scale() * ACCOUNTS_PER_SCALE, ACCOUNTS_PER_PAGE * self.stride);
        let balance = "select abalance from pgbench_accounts where aid = n";
        let all = format!("select sum(({balance})) from generate_series(1, {last}, {apart}) n");
        site.primary().await?.sql().await?.run(&all).await
    }

    fn readers(self, site: &Contender<'_>) -> BackgroundLoad {
        let (mut load, role) = (BackgroundLoad::default(), TargetSessionAttrs::ReadWrite);
        let apart = ACCOUNTS_PER_PAGE * self.stride;
        let read = move || {
            let account = rand::random_range(0..SIZE.scale() * ACCOUNTS_PER_SCALE / apart) * apart;
            format!("select abalance from pgbench_accounts where aid = {}", account + 1)
        };
        for _ in 0..CLIENTS {
            let every = Duration::from_micros(1);
            load.start(RepeatedWork { nodes: site.addresses(), role, every, open_for: None }, read);
        }
        load
    }
}

async fn boot_standbys(site: &Contender<'_>, limits: &[HostLimits]) -> Result<()> {
    let apply = || site.nodes.iter().zip(limits).for_each(|(node, limits)| limits.apply(node));
    site.primary().await?.sql().await?.run("checkpoint").await?;
    site.catch_up().await?;
    for standby in site.standbys().await? {
        standby.sql().await?.run("checkpoint").await?;
        site.power_off(standby)?;
        forget_pages(standby)?;
        site.boot(standby)?;
        apply();
        // Until the primary has noticed, the old connection would count as the new one.
        eventually("the boot", SIZE.max_wait(), async || {
            Ok(standby.sql().await.map(drop).map_err(|error| error.to_string()))
        })
        .await?;
        site.catch_up().await?;
    }
    apply();
    Ok(())
}

/// The time until the end of the first second with 0.8 of the earlier throughput.
async fn throughput_is_back(readers: &BackgroundLoad, each_second: u64) -> Option<Duration> {
    let (begun, mut counts) = (Instant::now(), vec![(Instant::now(), readers.completed())]);
    while begun.elapsed() < SIZE.max_wait() {
        sleep(STEP).await;
        let (now, count) = (Instant::now(), readers.completed());
        if let Some((then, earlier)) = counts.iter().rev().nth(WINDOW - 1) {
            let needed = (now - *then).as_millis() * u128::from(each_second) * 8 / 10_000;
            if u128::from(count - earlier) >= needed {
                return Some(now - begun);
            }
        }
        counts.push((now, count));
    }
    None
}
