//! Several adapters in one process.

use super::memory::{MemoryDisk, MemoryStorage, MemoryWorld};
use crate::leadership::Leadership;
use crate::peers::{ExcludedMonitor, MonitorPeers as _};
use crate::raft::state::ReplicaState;
use crate::raft::{RaftContext, RaftMonitor};
use crate::store::StoreEntry;
use crate::store::replica::{EntryBatch, LeaderTerm, MonitorAddress, MonitorId, StoredReplica};
use shared::api::MonitorState;
use shared::version::SCHEMA;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const STEP: Duration = Duration::from_millis(50);
/// The faults of one seed.
const FAULTS: u64 = 200;

struct MemoryCluster {
    world: MemoryWorld,
    ids: Vec<MonitorId>,
    tasks: BTreeMap<MonitorId, JoinHandle<ExcludedMonitor>>,
    ledger: Arc<Mutex<LeaderLedger>>,
}

#[derive(Default)]
struct LeaderLedger {
    /// When each leader began to decide.
    began: BTreeMap<LeaderTerm, Instant>,
    /// The arrival of the last request that each one could answer.
    answered: BTreeMap<LeaderTerm, Instant>,
    acknowledged: Vec<u64>,
    proposed: u64,
}

fn entry(number: u64) -> StoreEntry {
    StoreEntry::HookCursor {
        formation: "f".parse().unwrap(),
        hook: String::new(),
        delivered: number,
    }
}

impl MemoryCluster {
    async fn start(seed: u64, count: usize) -> Self {
        let (ids, tasks, ledger) = Default::default();
        let mut cluster = Self { world: MemoryWorld::new(seed), ids, tasks, ledger };
        cluster.add(StoredReplica::first(MonitorAddress {
            name: "mon1".to_owned(),
            urls: Vec::new(),
        }));
        for _ in 1..count {
            let id = cluster.add(StoredReplica::joining());
            cluster.leader().await.add_member(id, None, vec![id.to_string()]).await.unwrap();
        }
        cluster.settled(count).await;
        cluster
    }

    fn add(&mut self, stored: StoredReplica) -> MonitorId {
        let id = stored.identity;
        self.ids.push(id);
        self.world.lock().disks.insert(id, MemoryDisk::new(stored));
        self.run(id);
        id
    }

    fn run(&mut self, id: MonitorId) {
        let (world, leadership) = (self.world.clone(), Arc::new(Leadership::default()));
        leadership.set_node_timeout(3000);
        let monitor = RaftMonitor::new(RaftContext {
            others: Vec::new(),
            id,
            urls: vec![id.to_string()],
            database: Arc::new(MemoryStorage { world: world.clone(), id, generation: 0 }),
            network: Arc::new(world.clone()),
            local: Arc::new(world),
            leadership,
        });
        self.world.lock().monitors.insert(id, Arc::clone(&monitor));
        let ledger = Arc::clone(&self.ledger);
        let task = tokio::spawn(async move {
            tokio::select! {
                excluded = Arc::clone(&monitor).run() => excluded,
                never = use_leadership(&monitor, &ledger) => never,
            }
        });
        self.tasks.insert(id, task);
    }

    fn crash(&mut self, id: MonitorId) {
        let Some(task) = self.tasks.remove(&id) else { return };
        task.abort();
        self.disk(id, MemoryDisk::crash);
        let monitor = self.world.lock().monitors.remove(&id).unwrap();
        drop(tokio::spawn(async move { monitor.stop_engine().await }));
    }

    fn disk(&self, id: MonitorId, change: impl FnOnce(&mut MemoryDisk)) {
        change(self.world.lock().disks.get_mut(&id).unwrap());
    }

    fn isolate(&self, id: MonitorId) {
        self.world
            .lock()
            .cut
            .extend(self.ids.iter().flat_map(|other| [(id, *other), (*other, id)]));
    }

    fn heal(&mut self) {
        self.world.lock().cut.clear();
        for id in self.ids.clone() {
            self.disk(id, |disk| disk.delay = Duration::from_millis(2));
            if !self.tasks.contains_key(&id) {
                self.run(id);
            }
        }
    }

    fn leading(&self) -> Option<Arc<RaftMonitor>> {
        let monitors = self.world.lock().monitors.clone().into_values();
        let leaders = monitors.filter(|monitor| monitor.context.leadership.period().is_some());
        leaders.max_by_key(|monitor| monitor.with_state(|state| state.vote))
    }

    async fn until(&self, what: &str, holds: impl Fn() -> bool) {
        let end = Instant::now() + Duration::from_mins(1);
        while !holds() {
            let monitors = self.world.lock().monitors.clone();
            let views = || monitors.values().map(|it| it.view().list()).collect::<Vec<_>>();
            assert!(Instant::now() < end, "waited for {what}: {:#?}", views());
            sleep(STEP).await;
        }
    }

    async fn leader(&self) -> Arc<RaftMonitor> {
        self.until("a leader", || self.leading().is_some()).await;
        self.leading().unwrap()
    }

    async fn settled(&self, voters: usize) {
        let connected = || self.leading().map(|leader| leader.view().list().connected);
        self.until("all voters", || connected() == Some(voters)).await;
    }

    fn leaders(&self) -> usize {
        self.ledger.lock().unwrap().began.len()
    }

    fn disturb(&mut self) {
        let any = || self.ids[usize::try_from(self.world.below(3)).unwrap()];
        let (leader, other) = (self.leading(), any());
        let mut victim = leader.as_ref().map_or(other, |leader| leader.context.id);
        if self.world.below(5) == 0 {
            victim = any();
        }
        match (self.world.below(10), leader) {
            (0..3, _) => self.crash(victim),
            (3, _) => self.disk(victim, MemoryDisk::crash),
            (4, _) => self.disk(victim, |disk| disk.delay = Duration::from_millis(800)),
            (5, _) => self.world.lock().cut.extend([(victim, other)]),
            (6 | 7, Some(leader)) => {
                drop(tokio::spawn(async move { leader.hand_over(other).await }));
            }
            _ => self.isolate(victim),
        }
    }

    /// Checks the whole run, and returns the number of its leaders.
    async fn verdict(mut self) -> usize {
        self.world.lock().problem = 0.0;
        self.heal();
        let before = self.ledger.lock().unwrap().acknowledged.len();
        self.until("a commit", || self.ledger.lock().unwrap().acknowledged.len() > before).await;
        let tables = || -> BTreeSet<_> {
            self.ids.iter().map(|id| self.world.lock().disks[id].table.clone()).collect()
        };
        self.until("the same tables", || tables().len() == 1).await;
        let table = tables().pop_first().unwrap();
        let applied: BTreeSet<_> = table.iter().collect();
        assert_eq!(applied.len(), table.len(), "an entry was applied twice");
        let ledger = std::mem::take(&mut *self.ledger.lock().unwrap());
        assert_eq!(ledger.acknowledged.iter().find(|it| !applied.contains(it)), None, "lost");
        for (term, arrived) in &ledger.answered {
            let next = ledger.began.range(term..).skip(1).map(|(_, began)| began).min();
            assert!(next.is_none_or(|began| arrived < began), "rule 15: {term:?} answered late");
        }
        self.ids.clone().into_iter().for_each(|id| self.crash(id));
        sleep(STEP).await;
        ledger.began.len()
    }
}

/// Answers requests and proposes entries whenever the monitor leads.
async fn use_leadership(monitor: &RaftMonitor, ledger: &Mutex<LeaderLedger>) -> ! {
    let leadership = &monitor.context.leadership;
    loop {
        let period = leadership.role().wait_for(|it| it.period().is_some()).await.unwrap().period();
        let (period, term) = (period.unwrap(), monitor.with_state(|state| state.vote));
        ledger.lock().unwrap().began.entry(term).or_insert_with(Instant::now);
        let answering = async {
            loop {
                let arrived = Instant::now();
                if leadership.confirm(period, arrived).await {
                    ledger.lock().unwrap().answered.insert(term, arrived);
                }
                sleep(STEP).await;
            }
        };
        let proposing = async {
            loop {
                ledger.lock().unwrap().proposed += 1;
                let number = ledger.lock().unwrap().proposed;
                if monitor.propose(&entry(number)).await.is_ok() {
                    ledger.lock().unwrap().acknowledged.push(number);
                }
                sleep(STEP * 4).await;
            }
        };
        tokio::select! {
            () = leadership.ended(period) => {}
            () = answering => {}
            () = proposing => {}
        }
    }
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn leaders_of(seed: u64) -> usize {
    let mut cluster = MemoryCluster::start(seed, 3).await;
    cluster.world.lock().problem = 0.01;
    for _ in 0..FAULTS {
        cluster.disturb();
        sleep(Duration::from_millis(cluster.world.below(900))).await;
        if cluster.world.below(4) > 0 {
            cluster.heal();
        }
    }
    cluster.verdict().await
}

/// `make test-elections` runs more of them. A panic in a task of the engine would only restart it, so it ends the test.
#[test]
fn random_faults() {
    let report = std::panic::take_hook();
    let own = std::thread::current().id();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        if std::thread::current().id() == own {
            std::process::abort();
        }
    }));
    let wanted = std::env::var("ELECTIONS").map_or(500, |number| number.parse().unwrap());
    let (mut leaders, mut seed) =
        (0, std::env::var("SEED").ok().and_then(|it| it.parse().ok()).unwrap_or(0));
    while leaders < wanted {
        seed += 1;
        leaders += leaders_of(seed);
        if seed % 100 == 0 || leaders >= wanted {
            writeln!(std::io::stdout(), "{leaders} leaders elected up to seed {seed}").unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_returns_gets_a_copy_and_holds_no_election() {
    let mut cluster = MemoryCluster::start(1, 3).await;
    cluster.isolate(cluster.ids[2]);
    sleep(Duration::from_mins(2)).await;
    let purged = cluster.leader().await.engine().unwrap().storage.stored().await.unwrap().purged;
    assert!(purged > cluster.world.lock().monitors[&cluster.ids[2]].with_state(|state| state.last));
    cluster.heal();
    assert_eq!(cluster.verdict().await, 1);
}

/// A second term would take another peer timeout, which the lease of a primary may not have left. On a busy host a request
/// for a vote and the end of the own timer are found together; the jumps of the clock cause that.
#[tokio::test(start_paused = true)]
async fn a_lost_leader_is_replaced_in_one_term() {
    let mut cluster = MemoryCluster::start(1, 3).await;
    for round in 0..150 {
        let lost = cluster.leader().await;
        let term = lost.with_state(|state| state.vote.term);
        cluster.crash(lost.context.id);
        while cluster.leading().is_none() {
            tokio::time::advance(Duration::from_millis(15)).await;
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(
            cluster.leader().await.with_state(|state| state.vote.term),
            term + 1,
            "round {round}"
        );
        cluster.heal();
        cluster.settled(3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn slow_disks_keep_their_leader_and_can_elect_one() {
    let mut cluster = MemoryCluster::start(1, 3).await;
    for id in &cluster.ids {
        cluster.disk(*id, |disk| disk.delay = Duration::from_secs(4));
    }
    let leadership = Arc::clone(&cluster.leader().await.context.leadership);
    let period = leadership.period().unwrap();
    for _ in 0..600 {
        let arrived = Instant::now();
        assert!(leadership.confirm(period, arrived).await && arrived.elapsed() < STEP * 3);
    }
    cluster.crash(cluster.ids[0]);
    cluster.until("another leader", || cluster.leaders() == 2).await;
    cluster.verdict().await;
}

#[tokio::test(start_paused = true)]
async fn of_five_two_may_fail_and_be_removed() {
    let mut cluster = MemoryCluster::start(1, 5).await;
    // During the change from three voters to five, an election still needs two of the first three.
    let first = cluster.leader().await;
    cluster.until("two tolerated losses", || first.view().list().tolerates == 2).await;
    for id in cluster.ids.drain(..2).collect::<Vec<_>>() {
        cluster.crash(id);
    }
    cluster.settled(3).await;
    let leader = cluster.leader().await;
    for name in ["mon1", "mon2"] {
        leader.remove(name, false).await.unwrap();
        assert_eq!((leader.view().list().voters, leader.view().list().tolerates), (3, 1));
    }
    cluster.verdict().await;
}

/// During the change from one voter to three, an election still needs the first one.
#[tokio::test(start_paused = true)]
async fn a_loss_is_tolerated_as_soon_as_the_list_says_so() {
    let mut cluster = MemoryCluster::start(1, 1).await;
    let first = cluster.leader().await;
    for _ in 0..2 {
        let id = cluster.add(StoredReplica::joining());
        cluster.disk(id, |disk| disk.delay = STEP * 4);
        first.add_member(id, None, vec![id.to_string()]).await.unwrap();
    }
    cluster.until("a tolerated loss", || first.view().list().tolerates == 1).await;
    cluster.crash(first.context.id);
    cluster.leader().await;
    cluster.verdict().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_counts_a_learner_that_it_has_not_heard_yet() {
    let mut cluster = MemoryCluster::start(1, 3).await;
    let (old, learner) = (cluster.leader().await, cluster.add(StoredReplica::joining()));
    old.add_member(learner, None, vec![learner.to_string()]).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let new = Arc::clone(&cluster.world.lock().monitors[&cluster.ids[1]]);
    cluster.world.lock().far.insert(learner);
    old.hand_over(new.context.id).await.unwrap();
    new.until(ReplicaState::is_established).await;
    new.remove("mon1", false).await.unwrap();
    assert_eq!(new.view().list().voters, 3);
}

/// Here all three are outdated, since they are one program.
#[tokio::test(start_paused = true)]
async fn entries_of_a_newer_schema_are_stored_and_not_applied() {
    let cluster = MemoryCluster::start(1, 3).await;
    let newer = EntryBatch { schema: SCHEMA + 1, entries: vec!["{\"unknown\":1}".to_owned()] };
    drop(cluster.leader().await.engine().unwrap().raft.client_write_ff(newer, None).await);
    sleep(Duration::from_secs(5)).await;
    assert!(cluster.leading().is_none());
    for monitor in cluster.world.lock().monitors.values() {
        assert_eq!(monitor.own_report().state, MonitorState::Outdated);
        assert!(monitor.with_state(|state| state.last > state.applied));
    }
}

/// C41: two of three monitors are set back, and commit entries. The third returns with a longer log, and would
/// otherwise replace entries that they have applied.
#[tokio::test(start_paused = true)]
async fn a_majority_from_snapshots_stays_apart_from_the_monitor_that_went_on() {
    let mut cluster = MemoryCluster::start(1, 3).await;
    let ids = cluster.ids.clone();
    for id in &ids {
        cluster.crash(*id);
    }
    sleep(STEP).await;
    let snapshots = cluster.world.lock().disks.clone();
    for _ in 0..4 {
        cluster.heal();
        cluster.settled(3).await;
        sleep(Duration::from_secs(1)).await;
        for id in &ids {
            cluster.crash(*id);
        }
        sleep(STEP).await;
    }
    for id in &ids[..2] {
        cluster.disk(*id, |disk| disk.clone_from(&snapshots[id]));
        cluster.run(*id);
    }
    cluster.settled(2).await;
    sleep(Duration::from_secs(1)).await;
    let table = |cluster: &MemoryCluster, id| cluster.world.lock().disks[id].table.clone();
    let (restored, later) = (table(&cluster, &ids[0]), table(&cluster, &ids[2]));
    cluster.heal();
    sleep(Duration::from_secs(10)).await;
    let leader = cluster.leader().await;
    assert_eq!(leader.view().other_history, ["mon3"]);
    assert_eq!(leader.view().list().connected, 2);
    assert!(table(&cluster, &ids[0]).starts_with(&restored));
    assert_eq!(table(&cluster, &ids[2]), later);
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_large_packets_is_replaced_if_others_have_them() {
    let cluster = MemoryCluster::start(1, 3).await;
    let leadership = Arc::clone(&cluster.leader().await.context.leadership);
    let period = leadership.period();
    for narrow in [&cluster.ids[2..], &cluster.ids[..]] {
        cluster.world.lock().narrow = narrow.iter().copied().collect();
        sleep(Duration::from_mins(1)).await;
        assert_eq!(leadership.period(), period);
    }
    cluster.world.lock().narrow = [cluster.ids[0]].into();
    sleep(Duration::from_secs(5)).await;
    let began = cluster.ledger.lock().unwrap().began.clone();
    assert_eq!(began.len(), 2, "{began:#?} of {:?}", cluster.ids);
    sleep(Duration::from_mins(1)).await;
    let warnings = cluster.leader().await.view().list().warnings;
    assert!(warnings.iter().any(|it| it.contains("mon1") && it.contains("MTU")), "{warnings:?}");
    cluster.world.lock().narrow.clear();
    assert_eq!(cluster.verdict().await, 2);
}

/// Here no other monitor can win, so the former leader is elected in the end.
#[tokio::test(start_paused = true)]
async fn a_leader_that_could_not_be_used_lets_the_others_try_first() {
    let mut cluster = MemoryCluster::start(1, 3).await;
    let [first, second, third] = cluster.ids[..].try_into().unwrap();
    cluster.world.lock().narrow = [first, second, third].into();
    sleep(Duration::from_secs(10)).await;
    cluster.crash(third);
    // A proposal that lacks only its answer would keep the leader from writing a further entry.
    let commits = || cluster.ledger.lock().unwrap().acknowledged.len();
    let before = commits();
    cluster.until("a commit", || commits() > before).await;
    cluster.isolate(first);
    let last = |id| cluster.world.lock().monitors[&id].with_state(|state| state.last);
    cluster.until("an entry that only the leader has", || last(first) > last(second)).await;
    cluster.crash(first);
    sleep(STEP).await;
    cluster.world.lock().cut.clear();
    cluster.world.lock().narrow.clear();
    cluster.run(first);
    sleep(Duration::from_millis(1800)).await;
    assert!(cluster.leading().is_none());
    assert_eq!(cluster.leader().await.context.id, first);
    assert_eq!(cluster.verdict().await, 2);
}
