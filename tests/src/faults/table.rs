//! The faults, and where each one is tried.

use super::host::HostDisk::{Data, State, Store, Tablespace, Wal};
use super::host::HostProgram::{Keeper, Monitor};
use super::inject::LastingFault::{
    self, Behind, Command, Drop, Freeze, FreezeServer, Full, Hang, HoldRecoveryEnd, Kill,
    KillServer, LogWrites, Lose, Mute, NewAddress, NoFiles, NoProcesses, NonlocalBind, OwnHaproxy,
    Port, PowerOff, ReadOnly, Reload, RemoveDatabase, RemoveSocket, Resolvers, Restart, SlowDisk,
    SlowDisks, Stop, SwitchAway, Unchecked, Wire,
};
use super::inject::PacketWay::{In, Out};
use super::server::ServerProcess::{Checkpointer, Postmaster, Startup, Summarizer, Walreceiver};
use crate::network::WireQuality;
use FaultPlace::{Both, Everywhere, Leader, Primary, Standby};
use std::time::Duration;

/// The host that has the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultPlace {
    /// That of the primary, whose monitor follows.
    Primary,
    /// That of a standby, whose monitor follows.
    Standby,
    /// That of the leading monitor, and of a standby.
    Leader,
    /// That of the primary and the leading monitor.
    Both,
    Everywhere,
}

impl FaultPlace {
    pub(super) fn name(self) -> &'static str {
        match self {
            Primary => "primary",
            Standby => "standby",
            Leader => "leader",
            Both => "both",
            Everywhere => "all",
        }
    }
}

#[derive(Debug)]
pub(super) struct FaultRow {
    pub name: &'static str,
    pub text: &'static str,
    pub places: &'static [FaultPlace],
    pub faults: &'static [LastingFault],
    /// `status` names the cause with one of these texts. Empty: there is nothing to repair.
    pub causes: &'static [&'static str],
    /// These begin after `check`, just before the primary's host is lost.
    pub late: &'static [LastingFault],
}

impl FaultRow {
    pub(super) fn needs_slow_drives(&self) -> bool {
        self.faults.iter().any(|fault| matches!(fault, SlowDisks(_) | SlowDisk(..)))
    }

    pub(super) fn needs_summarizer(&self) -> bool {
        self.late.iter().any(|fault| matches!(fault, Stop(Summarizer)))
    }

    /// The nodes of a pair have no monitor beside them, and its only candidate cannot give way.
    pub(super) fn suits_pair(&self, place: FaultPlace) -> bool {
        NODES.contains(&place) && self.causes != MONITOR && self.late.is_empty()
    }

    /// P8 leaves out heavy packet loss at the host of both the primary and the leading monitor (rule 27).
    pub(super) fn is_promised(&self, place: FaultPlace) -> bool {
        place != Both || !self.faults.iter().any(|fault| matches!(fault, Lose(..)))
    }

    /// How much longer than P8's limit the failover after this fault may take.
    pub(super) fn allowance(&self, place: FaultPlace) -> Duration {
        match (self.faults, self.late) {
            // That candidate has to restart and replay before the next one can fetch from it.
            (_, [HoldRecoveryEnd]) => Duration::from_secs(3),
            // PostgreSQL on the only standby that is left fetches its present segment again.
            ([Wire(WireQuality { rate_kbit: Some(rate), .. })], _) if place == Leader => {
                Duration::from_secs(u64::from(SEGMENT_KBIT / rate))
            }
            _ => Duration::ZERO,
        }
    }

    /// Whether the cluster can be used again.
    pub(super) fn can_end(&self) -> bool {
        let stays = |fault: &LastingFault| {
            matches!(fault, ReadOnly(_) | NewAddress | LogWrites | Mute | Command(_))
                || matches!(fault, NonlocalBind | RemoveSocket | RemoveDatabase)
        };
        !self.faults.iter().any(stays)
    }
}

/// 16 MB, and a quarter more for headers and the new WAL.
const SEGMENT_KBIT: u32 = 168_000;

const ALL: &[FaultPlace] = &[Primary, Standby, Leader, Both];
const NODES: &[FaultPlace] = &[Primary, Standby];
/// The leader's host also shows the effect on a standby.
const DECIDING: &[FaultPlace] = &[Primary, Leader];
const PRIMARY: &[FaultPlace] = &[Primary];
const LEADER: &[FaultPlace] = &[Leader];
const EVERYWHERE: &[FaultPlace] = &[Everywhere];

const GONE: &[&str] = &["is down", "not report"];
const MTU: &[&str] = &["MTU"];
const STREAM: &[&str] = &["cannot log in", "no answer from", "firewall", "not reachable"];
const MONITOR: &[&str] = &["monitor mon"];
const RESOLVER: &[&str] = &["name servers"];
const SERVER: &[&str] = &["PostgreSQL", "postgres"];
const FULL: &[&str] = &["full", "No space", " free"];
const DISK: &[&str] = &["disk", "storage", "Read-only", "cannot write"];

const fn row(
    name: &'static str,
    text: &'static str,
    places: &'static [FaultPlace],
    faults: &'static [LastingFault],
    causes: &'static [&'static str],
) -> FaultRow {
    FaultRow { name, text, places, faults, causes, late: &[] }
}

/// The preferred standby meets a fault that `check` could not see.
const fn candidate(
    name: &'static str,
    text: &'static str,
    late: &'static [LastingFault],
) -> FaultRow {
    FaultRow { late, ..row(name, text, &[Standby], &[], &[]) }
}

#[rustfmt::skip]
pub(super) const ROWS: &[FaultRow] = &[
    row("host-off", "the host loses power", ALL, &[PowerOff], GONE),
    row("host-off-after-reload", "the same, just after a reload of HAProxy", PRIMARY, &[Reload, PowerOff], GONE),
    row("cut-off", "no packets to and from the other hosts", ALL, &[Drop(In, 0), Drop(Out, 0)], GONE),
    row("deaf", "no packets from the other hosts", DECIDING, &[Drop(In, 0)], GONE),
    row("mute", "no packets to the other hosts", DECIDING, &[Drop(Out, 0)], GONE),
    row("large-packets", "no packets above 1,400 bytes to and from the other hosts", ALL, &[Drop(In, 1400), Drop(Out, 1400)], MTU),
    row("large-packets-in", "the same, only from them", DECIDING, &[Drop(In, 1400)], MTU),
    row("large-packets-out", "the same, only to them", DECIDING, &[Drop(Out, 1400)], MTU),
    row("packet-loss", "40 % of the packets to and from the other hosts are lost", ALL, &[Lose(In, 40), Lose(Out, 40)], &["lost packets", "not report"]),
    row("port-5432", "port 5432 is blocked for the other hosts", NODES, &[Port(In, 5432)], STREAM),
    row("port-5432-out", "port 5432 of the other hosts is blocked", &[Standby], &[Port(Out, 5432)], STREAM),
    row("port-7432", "port 7432 is blocked for the other hosts", DECIDING, &[Port(In, 7432)], MONITOR),
    row("port-7432-out", "port 7432 of the other hosts is blocked", DECIDING, &[Port(Out, 7432)], MONITOR),
    row("port-8008", "port 8008 is blocked, also for HAProxy", NODES, &[Port(In, 8008), Unchecked], &["load balancer", "HAProxy"]),
    row("port-8008-members", "port 8008 is open only for HAProxy", PRIMARY, &[Port(In, 8008)], &[]),
    row("port-8008-nonlocal-bind", "port 8008 is open only for a HAProxy on its own host, with `ip_nonlocal_bind`", PRIMARY, &[NonlocalBind, OwnHaproxy, Port(In, 8008), Unchecked], &["load balancer", "HAProxy"]),
    row("delay", "round trips take 80 ms", DECIDING, &[Wire(WireQuality { delay_ms: 40, rate_kbit: None })], &[]),
    row("thin-link", "the link has 2 Mbit/s", DECIDING, &[Wire(WireQuality { delay_ms: 0, rate_kbit: Some(2000) })], &[]),
    row("network-away", "the switch is away for 2.5 s", EVERYWHERE, &[SwitchAway(Duration::from_millis(2500))], &[]),
    row("first-resolver", "the first name server is dead, and the host loses power", &[Primary, Both], &[Resolvers(1), PowerOff], RESOLVER),
    row("all-resolvers", "both name servers are dead, and the host loses power", &[Both], &[Resolvers(2), PowerOff], RESOLVER),
    row("start-without-resolvers", "both name servers are dead, and monitors and keepers restart", EVERYWHERE, &[Resolvers(2), Restart(Monitor), Restart(Keeper)], RESOLVER),
    row("keeper-dead", "the keeper is dead", NODES, &[Kill(Keeper)], GONE),
    row("keeper-frozen", "the keeper is frozen", NODES, &[Freeze(Keeper)], GONE),
    row("keeper-without-files", "the keeper can open no file or socket", PRIMARY, &[NoFiles(Keeper)], &["open files"]),
    row("log-unwritable", "monitors and keepers cannot write their logs", EVERYWHERE, &[Mute, Restart(Monitor), Restart(Keeper)], &[]),
    row("socket-removed", "the socket file of PostgreSQL is removed", NODES, &[RemoveSocket], &["socket"]),
    row("database-removed", "the files of another database are removed", NODES, &[RemoveDatabase, Command(&["check"])], &["database other"]),
    row("process-limit", "PostgreSQL cannot start a process", PRIMARY, &[NoProcesses], &[]),
    row("process-limit", "PostgreSQL cannot start a process", &[Standby], &[NoProcesses, Command(&["check"])], &["cannot start a process"]),
    row("checkpointer-stopped", "the checkpointer is stopped", &[Standby], &[Stop(Checkpointer), Command(&["check"])], &["is stopped"]),
    row("postgres-dead", "PostgreSQL is dead, and cannot start", NODES, &[KillServer(Keeper)], SERVER),
    row("postgres-frozen", "PostgreSQL is frozen", NODES, &[FreezeServer(Keeper)], SERVER),
    row("monitor-dead", "the monitor is dead", LEADER, &[Kill(Monitor)], MONITOR),
    row("monitor-frozen", "the monitor is frozen", LEADER, &[Freeze(Monitor)], MONITOR),
    row("monitor-without-files", "the monitor can open no file or socket", LEADER, &[NoFiles(Monitor)], MONITOR),
    row("store-dead", "the monitor's database is dead, and cannot start", LEADER, &[KillServer(Monitor)], MONITOR),
    row("store-frozen", "the monitor's database is frozen", LEADER, &[FreezeServer(Monitor)], MONITOR),
    row("store-hangs", "the monitor's disk hangs", LEADER, &[Hang(Store)], MONITOR),
    row("store-full", "the monitor's disk is full", LEADER, &[Full(Store)], MONITOR),
    row("data-full", "the disk of the data is full", NODES, &[Full(Data)], FULL),
    row("wal-full", "the disk of the WAL is full", PRIMARY, &[Full(Wal)], FULL),
    row("state-full", "the disk of the keeper's state is full", NODES, &[Full(State)], FULL),
    row("tablespace-full", "the disk of a tablespace is full", PRIMARY, &[Full(Tablespace)], FULL),
    row("data-hangs", "the disk of the data hangs", PRIMARY, &[Hang(Data)], DISK),
    row("wal-hangs", "the disk of the WAL hangs", NODES, &[Hang(Wal)], DISK),
    row("state-hangs", "the disk of the keeper's state and of PostgreSQL's log hangs", PRIMARY, &[LogWrites, Hang(State)], DISK),
    row("tablespace-hangs", "the disk of a tablespace hangs", PRIMARY, &[Hang(Tablespace)], DISK),
    row("data-read-only", "the disk of the data is read-only", PRIMARY, &[ReadOnly(Data)], DISK),
    row("wal-read-only", "the disk of the WAL is read-only", PRIMARY, &[ReadOnly(Wal)], DISK),
    row("tablespace-read-only", "the disk of a tablespace is read-only", PRIMARY, &[ReadOnly(Tablespace)], DISK),
    row("store-read-only", "the monitor's disk is read-only", LEADER, &[ReadOnly(Store)], MONITOR),
    row("new-address", "the name gets another address", NODES, &[NewAddress], &["address", "load balancer"]),
    row("state-slow", "each flush of the keeper's state takes 12 s", &[Standby], &[SlowDisk(State, Duration::from_secs(12))], &["cannot write"]),
    row("disks-slow", "each flush takes 1.2 s", &[Primary, Everywhere], &[SlowDisks(Duration::from_millis(1200))], DISK),
    candidate("hangs-at-seal", "the candidate's walreceiver is stopped", &[Stop(Walreceiver)]),
    candidate("hangs-at-replay", "the candidate's startup process is stopped", &[Stop(Startup)]),
    candidate("hangs-at-fetch", "the candidate lacks WAL, and reaches no port 5432 until a node is elected", &[Behind, Port(Out, 5432)]),
    candidate("hangs-at-request", "the candidate's postmaster is stopped", &[Stop(Postmaster)]),
    candidate("hangs-at-summary", "the candidate's WAL summarizer is stopped, on PostgreSQL 18", &[Stop(Summarizer)]),
    candidate("hangs-at-recovery-end", "the candidate's `recovery_end_command` does not end", &[HoldRecoveryEnd]),
    candidate("hangs-at-sync-set", "the candidate's PostgreSQL cannot start a process", &[NoProcesses]),
    candidate("hangs-at-checkpoint", "the candidate's checkpointer is stopped", &[Stop(Checkpointer)]),
];
