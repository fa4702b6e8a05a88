//! The settings of a formation. Operators usually set only `node-timeout`; the other timers are derived from it
//! unless they are set. The relations between timers that safety and stability require are checked here.

mod platform;

pub use platform::PlatformSettings;

use crate::backup::BackupSettings;
use crate::balancer::BalancerAddress;
use crate::named::named;
use crate::size::ByteSize;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The pattern of the settings that are neither a time nor `number-sync-standbys`, and of those named.
macro_rules! text_keys {
    ($($more:ident),*) => {
        $(FormationKey::$more |)* FormationKey::BackupFull
            | FormationKey::BackupIncremental
            | FormationKey::BackupRetention
            | FormationKey::BackupVerify
            | FormationKey::Balancer
            | FormationKey::CertificateNames
            | FormationKey::ForgetAfter
            | FormationKey::KeeperReceiver
            | FormationKey::HoldCommits
            | FormationKey::MaxDataLoss
            | FormationKey::NodeCount
            | FormationKey::FirstNodes
            | FormationKey::CrossZoneSync
            | FormationKey::PrimaryZone
    };
}

/// Defines [`GroupSettings`], [`GroupTimers`] and [`FormationKey`] from one table, with a row for each timer that is
/// derived from `node-timeout` unless it is set.
macro_rules! timers {
    ($(
        $(#[doc = $doc:literal])*
        $field:ident, $key:ident => $name:literal, $description:literal,
        $times:literal / $parts:literal, $least:literal..=$most:literal;
    )*) => {
        /// The stored settings: `None` means the default, or derived from `node-timeout`.
        #[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
        #[cfg_attr(test, derive(schemars::JsonSchema))]
        #[serde(default)]
        pub struct GroupSettings {
            /// How many standbys each commit waits for; `None`: 0 with up to two data nodes, else 1.
            pub number_sync_standbys: Option<u32>,
            /// If set, commits are asynchronous, and an automatic failover may give up so many bytes of WAL.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub max_data_loss: Option<ByteSize>,
            /// How long a node may be silent before it can be considered dead, in milliseconds.
            pub node_timeout_ms: u64,
            $(#[doc = $description] pub $field: Option<u64>,)*
            /// `keeper-receiver` is false.
            #[serde(skip_serializing_if = "std::ops::Not::not")]
            pub is_keeper_receiver_off: bool,
            /// `hold-commits` is false.
            #[serde(skip_serializing_if = "std::ops::Not::not")]
            pub is_commit_hold_off: bool,
            /// The schedules and the retention of backups.
            #[serde(skip_serializing_if = "BackupSettings::is_default")]
            pub backups: BackupSettings,
            /// Where applications reach the load balancer.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub balancer: Option<Box<BalancerAddress>>,
            /// For machines that are replaced, and for zones.
            #[serde(skip_serializing_if = "PlatformSettings::is_default")]
            pub platform: Arc<PlatformSettings>,
        }

        /// The timers in force.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
        #[cfg_attr(test, derive(schemars::JsonSchema))]
        pub struct GroupTimers {
            /// See [`GroupSettings::node_timeout_ms`].
            pub node_timeout_ms: u64,
            $(#[doc = $description] $(#[doc = $doc])* #[serde(default)] pub $field: u64,)*
        }

        named! {
            /// A setting of a formation, by the name that people use.
            FormationKey {
                /// How many standbys every commit waits for
                NumberSyncStandbys => "number-sync-standbys",
                /// Silence after which a node may be considered gone; the other times follow from it
                NodeTimeout => "node-timeout",
                $(#[doc = $description] $key => $name,)*
                /// Makes commits asynchronous: how much WAL an automatic failover may lose
                MaxDataLoss => "max-data-loss",
                /// Whether a standby's keeper confirms commits while its PostgreSQL still replays
                KeeperReceiver => "keeper-receiver",
                /// Whether a commit still waits for its standbys after a cancel or the end of its session
                HoldCommits => "hold-commits",
                /// When full backups are taken, as for cron and in UTC
                BackupFull => "backup-full",
                /// When incremental backups are taken, as for cron and in UTC
                BackupIncremental => "backup-incremental",
                /// How many full backups are kept; none: as pgBackRest is configured
                BackupRetention => "backup-retention",
                /// When a standby restores the newest backup for a test, as for cron and in UTC
                BackupVerify => "backup-verify",
                /// Name and port of the load balancer, for certificates and connection strings
                Balancer => "balancer",
                /// Further names for the certificates of the nodes, separated by commas
                CertificateNames => "certificate-names",
                /// How long a node may be dead before it is dropped
                ForgetAfter => "forget-after",
                /// How many nodes the platform runs: a dead node is dropped once so many others report
                NodeCount => "node-count",
                /// How many nodes must have joined before an empty cluster is created
                FirstNodes => "first-nodes",
                /// Whether commits wait for standbys outside the primary's zone
                CrossZoneSync => "cross-zone-sync",
                /// The zone whose nodes an election prefers
                PrimaryZone => "primary-zone",
            }
        }

        impl FormationKey {
            /// The derived value as a fraction of `node-timeout`: numerator and denominator.
            pub const fn share(self) -> Option<(u64, u64)> {
                match self {
                    text_keys!(NumberSyncStandbys, NodeTimeout) => None,
                    $(Self::$key => Some(($times, $parts)),)*
                }
            }

            /// The shortest and the longest time, in milliseconds.
            const fn range(self) -> Option<(u64, u64)> {
                match self {
                    text_keys!(NumberSyncStandbys) => None,
                    Self::NodeTimeout => Some((300, 3_600_000)),
                    $(Self::$key => Some(($least, $most)),)*
                }
            }
        }

        impl GroupSettings {
            /// The timers in force: the values that are set, and the derived ones for the rest.
            pub fn timers(&self) -> GroupTimers {
                let node_timeout_ms = self.node_timeout_ms;
                let derived = |times: u64, parts| node_timeout_ms.saturating_mul(times) / parts;
                GroupTimers {
                    node_timeout_ms,
                    $($field: self.$field.unwrap_or(derived($times, $parts)),)*
                }
            }

            /// Sets or resets a timer.
            pub fn set_timer(&mut self, key: FormationKey, ms: Option<u64>) {
                match key {
                    text_keys!(NumberSyncStandbys) => {}
                    FormationKey::NodeTimeout => {
                        self.node_timeout_ms = ms.unwrap_or(DEFAULT_NODE_TIMEOUT_MS);
                    }
                    $(FormationKey::$key => self.$field = ms,)*
                }
            }

            /// Whether the operator set it.
            pub fn is_set(&self, key: FormationKey) -> bool {
                match key {
                    FormationKey::NumberSyncStandbys => self.number_sync_standbys.is_some(),
                    FormationKey::NodeTimeout => self.node_timeout_ms != DEFAULT_NODE_TIMEOUT_MS,
                    $(FormationKey::$key => self.$field.is_some(),)*
                    text_keys!() => self.text(key) != Self::default().text(key),
                }
            }
        }

        impl Default for GroupSettings {
            fn default() -> Self {
                Self {
                    number_sync_standbys: None,
                    max_data_loss: None,
                    is_keeper_receiver_off: false,
                    is_commit_hold_off: false,
                    node_timeout_ms: DEFAULT_NODE_TIMEOUT_MS,
                    $($field: None,)*
                    backups: BackupSettings::default(),
                    balancer: None,
                    platform: Arc::default(),
                }
            }
        }

        impl GroupTimers {
            /// The time in milliseconds; `None` if the setting is not a time.
            pub fn get(&self, key: FormationKey) -> Option<u64> {
                match key {
                    text_keys!(NumberSyncStandbys) => None,
                    FormationKey::NodeTimeout => Some(self.node_timeout_ms),
                    $(FormationKey::$key => Some(self.$field),)*
                }
            }
        }
    };
}

const DEFAULT_NODE_TIMEOUT_MS: u64 = 3000;

timers! {
    /// Some five reports may be lost before a node is suspected.
    report_interval_ms, ReportInterval => "report-interval",
    "How often a keeper reports at least", 1 / 6, 50..=600_000;

    /// A cut-off primary has stopped before anyone is promoted for silence.
    lease_ms, Lease => "lease",
    "How long a primary may go on after its last proof that it still is the primary", 2 / 3, 100..=3_600_000;

    restart_budget_ms, RestartBudget => "restart-budget",
    "How long a crashed PostgreSQL may take to come back before a failover is faster", 1 / 3, 0..=3_600_000;

    stall_timeout_ms, StallTimeout => "stall-timeout",
    "How long a standby may hold up commits before it leaves the sync set", 1 / 1, 100..=3_600_000;

    election_grace_ms, ElectionGrace => "election-grace",
    "How long an election that could be decided waits for nodes that have not answered", 1 / 6, 0..=600_000;

    /// A checkpoint that advances does not count, however long it takes.
    drain_timeout_ms, DrainTimeout => "drain-timeout",
    "How long the old primary of a switchover may make no progress before it is stopped at once", 10 / 1, 1000..=86_400_000;

    /// A preferred node is worth some seconds of outage. 0 in an assignment of an earlier release.
    max_replay_time_ms, MaxReplayTime => "max-replay-time",
    "How long a node may need to replay its WAL before an election passes it over", 10 / 3, 1000..=86_400_000;
}

named! {
    /// A setting of a node, by the name that people use.
    NodeKey {
        /// 0 to 100; of equally fit nodes, the highest is promoted; 0: only by an operator
        CandidatePriority => "candidate-priority",
        /// Whether it may be in the sync set: true or false
        ReplicationQuorum => "replication-quorum",
        /// The standby to replicate from if possible; none: the primary
        ReplicateFrom => "replicate-from",
        /// How long it waits before it replays a commit, such as 1h; 0: no delay
        ReplayDelay => "replay-delay",
        /// Whether it reads the primary's cached blocks into its memory: true or false
        WarmCache => "warm-cache",
        /// The part of the platform that may fail as a whole, such as a data center
        Zone => "zone",
        /// Its name
        Name => "name",
        /// The address of its PostgreSQL
        Host => "host",
        /// The port of its PostgreSQL
        Port => "port",
    }
}

/// A time in the largest unit that [`parse_duration`] reads back exactly.
pub fn duration_text(ms: u64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1000, "s"), (1, "ms")];
    let unit = units.into_iter().find(|(factor, _)| ms >= *factor && ms.is_multiple_of(*factor));
    unit.map_or_else(|| "0".to_owned(), |(factor, name)| format!("{}{name}", ms / factor))
}

/// Parses a time such as `500ms`, `3s`, `1min`, `24h` or `90d` into milliseconds.
pub fn parse_duration(text: &str) -> Result<u64, InvalidDuration> {
    let trimmed = text.trim();
    let digits = trimmed.find(|c: char| !c.is_ascii_digit()).unwrap_or(trimmed.len());
    let (number, unit) = trimmed.split_at(digits);
    let factor: u64 = match unit.trim() {
        "ms" => 1,
        "s" => 1000,
        "min" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return Err(InvalidDuration(trimmed.to_owned())),
    };
    let number: Option<u64> = number.parse().ok();
    let ms = number.and_then(|number| number.checked_mul(factor));
    ms.ok_or_else(|| InvalidDuration(trimmed.to_owned()))
}

/// For a switch that is on by default. `none` would read as "off", and must not turn it on.
fn is_off(text: &str) -> Result<bool, String> {
    match text.trim() {
        "true" | "default" => Ok(false),
        "false" => Ok(true),
        other => Err(format!("'{other}' is not true or false")),
    }
}

/// 0 could be meant as "lose nothing", which asynchronous commits cannot keep.
fn parse_loss(text: &str) -> Result<ByteSize, String> {
    match text.parse() {
        Ok(ByteSize(0)) => Err(
            "asynchronous commits can always be lost: give a size such as 16MB, or none for synchronous commits"
                .to_owned(),
        ),
        Ok(size) => Ok(size),
        Err(error) => Err(format!("{error}, or none")),
    }
}

/// Text that is not a duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a duration; write it like 500ms, 3s, 1min, 24h or 90d")]
pub struct InvalidDuration(String);

/// Settings that are outside their range or contradict each other.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSettings {
    /// A timer outside its range.
    #[error("{name} must be between {min} ms and {max} ms, and is {value} ms")]
    Range {
        /// The name of the timer.
        name: &'static str,
        /// The minimum.
        min: u64,
        /// The maximum.
        max: u64,
        /// The rejected value.
        value: u64,
    },
    /// Commits cannot be both asynchronous and synchronous.
    #[error(
        "max-data-loss makes commits asynchronous, and number-sync-standbys {0} makes them wait: set one of them to default"
    )]
    TwoModes(u32),
    /// Two timers that contradict each other.
    #[error("{lesser} ({lesser_ms} ms) must be at most {share}{greater} ({greater_ms} ms): {why}")]
    Relation {
        /// The timer that must be smaller.
        lesser: &'static str,
        /// Its value.
        lesser_ms: u64,
        /// The timer that must be larger.
        greater: &'static str,
        /// Its value.
        greater_ms: u64,
        /// The allowed fraction of the larger one, such as `half of `.
        share: &'static str,
        /// The reason for the rule.
        why: &'static str,
    },
}

impl GroupSettings {
    /// The value of a setting that is neither a time nor `number-sync-standbys`.
    pub fn text(&self, key: FormationKey) -> Option<String> {
        if key == FormationKey::Balancer {
            return Some(
                self.balancer.as_ref().map_or_else(|| "none".to_owned(), ToString::to_string),
            );
        }
        if key == FormationKey::MaxDataLoss {
            return Some(self.max_data_loss.map_or_else(|| "none".to_owned(), |it| it.to_string()));
        }
        if key == FormationKey::KeeperReceiver {
            return Some((!self.is_keeper_receiver_off).to_string());
        }
        if key == FormationKey::HoldCommits {
            return Some((!self.is_commit_hold_off).to_string());
        }
        self.backups.get(key).or_else(|| self.platform.get(key))
    }

    /// Sets such a setting. `default` and `none` reset it.
    pub fn set_text(&mut self, key: FormationKey, text: &str) -> Result<(), String> {
        if BackupSettings::KEYS.contains(&key) {
            return self.backups.set(key, text).map_err(|error| error.to_string());
        }
        if key == FormationKey::KeeperReceiver {
            self.is_keeper_receiver_off = is_off(text)?;
            return Ok(());
        }
        if key == FormationKey::HoldCommits {
            self.is_commit_hold_off = is_off(text)?;
            return Ok(());
        }
        let value = Some(text.trim()).filter(|value| !["default", "none"].contains(value));
        if key == FormationKey::MaxDataLoss {
            self.max_data_loss = value.map(parse_loss).transpose()?;
            return Ok(());
        }
        if key != FormationKey::Balancer {
            return Arc::make_mut(&mut self.platform).set(key, value);
        }
        let address = value.map(str::parse::<BalancerAddress>).transpose();
        self.balancer = address.map_err(|error| error.to_string())?.map(Box::new);
        Ok(())
    }

    /// The names that the certificate of each node has beside its own address.
    pub fn shared_names(&self) -> impl Iterator<Item = &String> {
        self.balancer_host().into_iter().chain(&self.platform.certificate_names)
    }

    /// The name of the load balancer, for the certificates of the nodes.
    pub fn balancer_host(&self) -> Option<&String> {
        self.balancer.as_ref().map(|it| &it.host)
    }

    /// The settings that result in these timers.
    #[must_use]
    pub fn with_timers(&self, timers: &GroupTimers) -> Self {
        let number_sync_standbys = self.number_sync_standbys;
        let node_timeout_ms = timers.node_timeout_ms;
        let mut settings = Self { number_sync_standbys, node_timeout_ms, ..Self::default() };
        let plain = settings.timers();
        for key in FormationKey::ALL.iter().copied().filter(|key| key.share().is_some()) {
            // An earlier release does not send the timers that it lacks.
            let is_valid = |ms: &u64| key.range().is_none_or(|(least, _)| *ms >= least);
            let given = timers.get(key).filter(is_valid);
            settings.set_timer(key, given.filter(|ms| plain.get(key) != Some(*ms)));
        }
        settings
    }

    /// Checks the ranges and the relations that safety and stability require.
    pub fn validate(&self) -> Result<(), InvalidSettings> {
        if let (Some(_), Some(number @ 1..)) = (self.max_data_loss, self.number_sync_standbys) {
            return Err(InvalidSettings::TwoModes(number));
        }
        let timers = self.timers();
        for key in FormationKey::ALL {
            if let (Some(value), Some((min, max))) = (timers.get(*key), key.range())
                && !(min..=max).contains(&value)
            {
                return Err(InvalidSettings::Range { name: key.as_str(), min, max, value });
            }
        }
        relations(&timers).iter().try_for_each(TimerRelation::check)
    }
}

/// A timer with its name.
type NamedTimer = (&'static str, u64);

/// `lesser` is at most `share` of `greater`.
struct TimerRelation {
    lesser: NamedTimer,
    greater: NamedTimer,
    /// Numerator, denominator, and in words.
    share: (u64, u64, &'static str),
    why: &'static str,
}

impl TimerRelation {
    fn check(&self) -> Result<(), InvalidSettings> {
        let ((lesser, lesser_ms), (greater, greater_ms)) = (self.lesser, self.greater);
        let (numerator, denominator, share) = self.share;
        if lesser_ms.saturating_mul(denominator) <= greater_ms.saturating_mul(numerator) {
            return Ok(());
        }
        let why = self.why;
        Err(InvalidSettings::Relation { lesser, lesser_ms, greater, greater_ms, share, why })
    }
}

/// The relations that must hold between the timers. `restart-budget` is not restricted: the keeper reports while it
/// waits for a crashed PostgreSQL, so any value is safe.
fn relations(timers: &GroupTimers) -> [TimerRelation; 6] {
    let node_timeout = ("node-timeout", timers.node_timeout_ms);
    let report_interval = ("report-interval", timers.report_interval_ms);
    let lease = ("lease", timers.lease_ms);
    [
        TimerRelation {
            lesser: lease,
            greater: node_timeout,
            share: (9, 10, "nine tenths of "),
            why: "a primary that has been cut off must have stopped before another is promoted",
        },
        TimerRelation {
            lesser: report_interval,
            greater: lease,
            share: (1, 2, "half of "),
            why: "one lost report must not cost the primary its lease",
        },
        TimerRelation {
            lesser: report_interval,
            greater: node_timeout,
            share: (1, 3, "a third of "),
            why: "a silent node is probed after two of them, and a probe may take the last third",
        },
        TimerRelation {
            lesser: report_interval,
            greater: ("stall-timeout", timers.stall_timeout_ms),
            share: (1, 2, "half of "),
            why: "a standby must not leave the sync set for one report that is late",
        },
        TimerRelation {
            lesser: ("election-grace", timers.election_grace_ms),
            greater: node_timeout,
            share: (1, 1, ""),
            why: "a node that has been silent for as long counts as gone, and need not be waited for",
        },
        TimerRelation {
            lesser: node_timeout,
            greater: ("drain-timeout", timers.drain_timeout_ms),
            share: (1, 1, ""),
            why: "a primary that fails while it stops must be detected before the switchover gives up",
        },
    ]
}

impl GroupTimers {
    /// [`GroupTimers::lease_ms`] as a duration.
    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms)
    }

    /// The maximum age of a fresh report, in milliseconds: one report may be late or lost.
    pub fn fresh_report_ms(&self) -> u64 {
        self.report_interval_ms.saturating_mul(2)
    }

    /// The interval of healthy standbys on a monitor with many nodes. The rest of the node timeout is for a probe.
    pub fn stretched_interval_ms(&self) -> u64 {
        (self.node_timeout_ms / 3 * 2)
            .min(self.report_interval_ms.saturating_mul(4))
            .max(self.report_interval_ms)
    }

    /// [`GroupTimers::report_interval_ms`] as a duration.
    pub fn report_interval(&self) -> Duration {
        Duration::from_millis(self.report_interval_ms)
    }

    /// [`GroupTimers::node_timeout_ms`] as a duration.
    pub fn node_timeout(&self) -> Duration {
        Duration::from_millis(self.node_timeout_ms)
    }
}

/// The plain values of [`NodeKey`]. The record and the keepers' copy of it have them as a whole.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodePreferences {
    /// The node's location, such as a data center.
    pub zone: Option<String>,
    /// From 0 to 100. With 0 the node is never promoted automatically.
    pub candidate_priority: u8,
    /// Whether it may be in the sync set.
    pub replication_quorum: bool,
    /// Its `recovery_min_apply_delay`; `None`: that of its own files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay_delay_ms: Option<u64>,
    /// Its setting `warm-cache` is false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_own_cache: bool,
}

impl NodePreferences {
    /// Those of a node that joins with these options.
    pub fn new(zone: Option<String>, candidate_priority: u8, replication_quorum: bool) -> Self {
        Self {
            zone,
            candidate_priority,
            replication_quorum,
            replay_delay_ms: None,
            keeps_own_cache: false,
        }
    }

    /// Whether the node, as a standby, keeps the primary's working set in memory.
    pub fn warms_cache(&self) -> bool {
        self.candidate_priority > 0 && !self.keeps_own_cache
    }

    /// Whether neither a commit nor an automatic failover waits for this node.
    pub fn is_spare(&self) -> bool {
        self.candidate_priority == 0 && !self.replication_quorum
    }
}

impl Default for NodePreferences {
    fn default() -> Self {
        Self::new(None, 50, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Any time, the limits of its type included.
    fn time() -> impl Strategy<Value = u64> {
        prop_oneof![0..100_000_u64, any::<u64>(), Just(u64::MAX)]
    }

    proptest! {
        #[test]
        fn damaged_durations_are_rejected_or_round_trip(
            text in damage::near(&["500ms", "3s", " 1 min", "18446744073709551615ms"]),
        ) {
            if let Ok(ms) = parse_duration(&text) {
                prop_assert_eq!(parse_duration(&format!("{ms}ms")), Ok(ms));
            }
        }

        #[test]
        fn damaged_timers_are_rejected(
            node_timeout_ms in time(),
            others in prop::collection::vec(prop::option::weighted(0.3, time()), 0..9),
        ) {
            let mut settings = GroupSettings { node_timeout_ms, ..GroupSettings::default() };
            for (key, ms) in FormationKey::ALL.iter().zip(others) {
                if key.share().is_some() {
                    settings.set_timer(*key, ms);
                }
            }
            if settings.validate().is_ok() {
                let timers = settings.timers();
                prop_assert!(timers.report_interval_ms < timers.lease_ms);
                prop_assert!(timers.lease_ms < timers.node_timeout_ms);
            }
        }
    }

    #[test]
    fn profiles_are_valid() {
        for node_timeout_ms in [1000, 3000, 10_000] {
            GroupSettings { node_timeout_ms, ..GroupSettings::default() }.validate().unwrap();
        }
    }

    #[test]
    fn a_lease_that_outlives_the_node_timeout_is_refused() {
        let settings = GroupSettings { lease_ms: Some(3000), ..GroupSettings::default() };
        assert!(matches!(
            settings.validate(),
            Err(InvalidSettings::Relation { lesser: "lease", .. })
        ));
        let settings = GroupSettings { report_interval_ms: Some(1500), ..GroupSettings::default() };
        assert!(settings.validate().is_err());
    }

    fn relation(change: impl FnOnce(&mut GroupSettings)) -> Option<(&'static str, &'static str)> {
        let mut settings = GroupSettings::default();
        change(&mut settings);
        match settings.validate() {
            Ok(()) => None,
            Err(InvalidSettings::Relation { lesser, greater, .. }) => Some((lesser, greater)),
            Err(error @ (InvalidSettings::Range { .. } | InvalidSettings::TwoModes(_))) => {
                panic!("{error}")
            }
        }
    }

    #[test]
    fn each_relation_is_checked_and_its_limit_is_allowed() {
        assert_eq!(relation(|s| s.lease_ms = Some(2700)), None);
        assert_eq!(relation(|s| s.lease_ms = Some(2701)), Some(("lease", "node-timeout")));
        assert_eq!(relation(|s| s.report_interval_ms = Some(1000)), None);
        let late = |s: &mut GroupSettings| s.report_interval_ms = Some(1001);
        assert_eq!(relation(late), Some(("report-interval", "lease")));
        let late = |s: &mut GroupSettings| {
            (s.lease_ms, s.report_interval_ms) = (Some(2700), Some(1001));
        };
        assert_eq!(relation(late), Some(("report-interval", "node-timeout")));
        assert_eq!(relation(|s| s.stall_timeout_ms = Some(1000)), None);
        let stalled = |s: &mut GroupSettings| s.stall_timeout_ms = Some(999);
        assert_eq!(relation(stalled), Some(("report-interval", "stall-timeout")));
        assert_eq!(relation(|s| s.election_grace_ms = Some(3000)), None);
        let slow = |s: &mut GroupSettings| s.election_grace_ms = Some(3001);
        assert_eq!(relation(slow), Some(("election-grace", "node-timeout")));
        assert_eq!(relation(|s| s.drain_timeout_ms = Some(3000)), None);
        let hasty = |s: &mut GroupSettings| s.drain_timeout_ms = Some(2999);
        assert_eq!(relation(hasty), Some(("node-timeout", "drain-timeout")));
        assert_eq!(relation(|s| s.restart_budget_ms = Some(600_000)), None);
    }

    /// A timer that is set keeps its value when `node-timeout` changes.
    #[test]
    fn what_was_set_before_is_part_of_it() {
        let shorter = |s: &mut GroupSettings| (s.lease_ms, s.node_timeout_ms) = (Some(2000), 1000);
        assert_eq!(relation(shorter), Some(("lease", "node-timeout")));
        let longer = |s: &mut GroupSettings| {
            (s.drain_timeout_ms, s.node_timeout_ms) = (Some(5000), 10_000);
        };
        assert_eq!(relation(longer), Some(("node-timeout", "drain-timeout")));
        let settings = GroupSettings { lease_ms: Some(2900), ..GroupSettings::default() };
        assert_eq!(
            settings.validate().unwrap_err().to_string(),
            "lease (2900 ms) must be at most nine tenths of node-timeout (3000 ms): a primary that has been cut off must have stopped before another is promoted"
        );
    }

    /// The derived timers are valid for every `node-timeout`.
    #[test]
    fn the_defaults_fit_everywhere() {
        for node_timeout_ms in (300..=3_600_000).step_by(301) {
            let settings = GroupSettings { node_timeout_ms, ..GroupSettings::default() };
            assert_eq!(settings.validate(), Ok(()), "{node_timeout_ms}");
        }
    }
}
