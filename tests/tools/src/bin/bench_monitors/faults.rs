//! The leader is lost while clients write.

use crate::{in_short, say};
use anyhow::Result;
use std::time::{Duration, Instant};
use tests::harness::TestCluster;
use tests::harness::distribution::TimeDistribution;
use tests::harness::interruption::{LeaderFault, PrimaryChange};

/// The decisions of a change of the primary.
const STEPS: u64 = 10;

#[tokio::main]
pub async fn kills(rounds: usize) -> Result<()> {
    tokio::try_join!(kills_in("synchronous", rounds), kills_in("asynchronous", rounds)).map(drop)
}

async fn kills_in(group: &str, rounds: usize) -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).three_monitors().untraced().start().await?;
    if group == "asynchronous" {
        cluster.make_asynchronous().await?;
    }
    let workload = cluster.workload().await?;
    workload.hurry();
    let (calm, mut times) = (cluster.calm().await?, TimeDistribution::default());
    for _ in 0..rounds {
        // At any moment between two reports.
        tokio::time::sleep(Duration::from_millis(rand::random_range(0..500))).await;
        let (leader, ticket) = (cluster.leader().await?, cluster.monitor().status().await?.ticket);
        let killed = Instant::now();
        leader.kill()?;
        cluster.wait_until("a take-over", |status| status.ticket > ticket).await?;
        times.0.push(killed.elapsed());
        leader.start()?;
        cluster.monitors_settled().await?;
    }
    calm.check(&cluster, &workload).await?;
    let history = cluster.verdict(workload).await?;
    say(&format!("leader killed, {group} group, until the take-over: {}", in_short(&times)))?;
    say(&format!("  no failed write, no stop, no failover, same tables; {}", history.summary()))
}

pub fn steps() -> Result<()> {
    [LeaderFault::Paused, LeaderFault::Killed].into_iter().try_for_each(steps_with)
}

#[tokio::main]
async fn steps_with(fault: LeaderFault) -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).three_monitors().start().await?;
    let workload = cluster.workload().await?;
    workload.hurry();
    for change in [PrimaryChange::Failover, PrimaryChange::Switchover] {
        for step in 1..=STEPS {
            cluster.interrupt(change, fault, step).await?;
            workload.goes_on().await?;
        }
    }
    let history = cluster.checks().after_interruptions().of(workload).await?;
    say(&format!(
        "leader {fault:?} at {STEPS} steps of both changes: nothing lost; {}",
        history.summary()
    ))
}
