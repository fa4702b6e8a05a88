//! The agenda of `setup undo`.
//!
//! What must hold: the monitors have recorded the way back before the first keeper ends, and that is the primary's, so
//! that the sync set no longer changes. A keeper ends between two steps, and only beside a settled server. Patroni is paused
//! before it starts. No load balancer loses its checks unasked.

use super::facts::UnitState;
use super::{Agenda, AgendaItem, Awaited};
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::setup::cluster_file::ClusterFile;
use crate::setup::{refused, unusable};
use shared::host::host_port;
use shared::ids::NodeName;
use std::time::Duration;

/// The limit of a wait, in cycles of Patroni. It has to start first.
pub const CYCLES: u32 = 20;
const CYCLES_TO_CHOOSE: u32 = 3;
/// How much later than on a standby the command may begin on the primary.
const HEAD_START: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum UndoStep {
    BeginWayBack,
    PausePatroni,
    /// Ends the keeper, makes the files ordinary, and starts Patroni if there is one.
    Release {
        needs_stream: bool,
        is_primary_lost: bool,
    },
    DropSlots,
    /// With the `synchronous_mode` that Patroni has.
    TurnSyncOff(String),
    TurnSyncOn,
}

/// Who has the server of this host.
#[derive(Debug)]
pub enum UndoFacts {
    Managed(ManagedFacts),
    /// Its files are ordinary, and an earlier run may have been interrupted after that.
    Unfinished,
    /// With what Patroni shows, if there is one.
    Released(Option<ReturnedFacts>),
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct ManagedFacts {
    pub without_monitors: bool,
    pub without_balancer: bool,
    pub runs: bool,
    pub is_patroni_resumed: bool,
    /// Why the server is not settled.
    pub obstacle: Option<String>,
    /// The same if a standby has to stream.
    pub stream_obstacle: Option<String>,
    /// The primary of the cluster, or why no monitor answers.
    pub primary: Result<Option<PrimaryFacts>, String>,
}

#[derive(Debug)]
pub struct PrimaryFacts {
    pub name: NodeName,
    pub state: PrimaryState,
    pub is_way_back: bool,
    pub all_standbys_report: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrimaryState {
    WithKeeper,
    Released,
    Silent,
}

#[derive(Debug)]
pub struct ReturnedFacts {
    pub unit: UnitState,
    pub cycle: Duration,
    /// Patroni answers here, and lists this host in its role.
    pub is_listed: bool,
    pub has_standbys: bool,
    pub shows_synchronous: bool,
    pub mode: SyncMode,
    /// `synchronous_standby_names` of the primary; `None` in a cascade, which does not show it.
    pub names: Option<Result<String, String>>,
}

/// Patroni's `synchronous_mode`.
#[derive(Debug, PartialEq, Eq)]
pub enum SyncMode {
    Off,
    On(String),
    /// `setup undo` has turned it off.
    Suspended,
}

pub fn agenda(
    file: &ClusterFile,
    node: &str,
    facts: &UndoFacts,
    taken: &[UndoStep],
) -> Agenda<UndoStep> {
    let mut agenda = Agenda::new();
    match facts {
        UndoFacts::Managed(facts) => {
            if let Err(refusal) = agenda.release(file, node, facts, taken) {
                agenda.refuse(refusal);
            }
        }
        UndoFacts::Unfinished => {
            agenda.step(UndoStep::Release { needs_stream: false, is_primary_lost: false });
        }
        UndoFacts::Released(patroni) => {
            agenda.once(UndoStep::DropSlots, taken);
            if taken
                .iter()
                .any(|step| matches!(step, UndoStep::Release { is_primary_lost: true, .. }))
            {
                agenda.notes.push("PostgreSQL on the primary does not answer. If it is lost, promote the standby with the highest `select pg_last_wal_receive_lsn()`: Patroni may elect none, and may show no lag for one that lacks commits".to_owned());
            } else if let Some(patroni) = patroni {
                agenda.restore_sync(node, patroni, taken);
            }
        }
    }
    agenda
}

impl Agenda<UndoStep> {
    fn release(
        &mut self,
        file: &ClusterFile,
        node: &str,
        facts: &ManagedFacts,
        taken: &[UndoStep],
    ) -> Result<(), CommandFailure> {
        // No setting proves that there is no load balancer. Patroni answers the same checks.
        if file.options.patroni.is_none() && !facts.without_balancer {
            return Err(checks_would_end(file));
        }
        let has_begun = taken.contains(&UndoStep::BeginWayBack);
        let mut is_primary_lost = false;
        match &facts.primary {
            Ok(None) => {
                return Err(refused("busy", "the cluster has no primary: see `pgtandem status`"));
            }
            Ok(Some(primary)) if primary.name.as_str() == node => {
                self.once(UndoStep::BeginWayBack, taken);
            }
            Ok(Some(_)) if has_begun => {
                return Err(refused(
                    "busy",
                    "the primary has just changed: run this on the host of the new one",
                ));
            }
            Ok(Some(primary)) => is_primary_lost = self.follow(primary)?,
            Err(_) if facts.without_monitors && facts.runs => {}
            Err(_) if facts.without_monitors => {
                let message = "nothing was changed, since PostgreSQL does not run here: on the primary, `pgtandem-keeper detach` starts it";
                return Err(refused("busy", message));
            }
            Err(why) if has_begun => self.wait(Awaited::Monitors, why),
            Err(why) => {
                let message = format!(
                    "nothing was changed, since failover cannot be paused: {why}; if all monitors are gone for good, add --without-monitors"
                );
                return Err(CommandFailure::new(CommandExit::Unreachable, "no_monitor", message));
            }
        }
        if facts.is_patroni_resumed {
            self.step(UndoStep::PausePatroni);
        }
        let needs_stream =
            !is_primary_lost && !facts.without_monitors && file.options.patroni.is_none();
        if let Some(why) = if needs_stream { &facts.stream_obstacle } else { &facts.obstacle } {
            self.wait(Awaited::Keeper("this host".to_owned()), why);
        }
        self.step(UndoStep::Release { needs_stream, is_primary_lost });
        Ok(())
    }

    /// A standby goes after its primary. Returns whether that seems lost when the monitors can no longer replace it.
    fn follow(&mut self, primary: &PrimaryFacts) -> Result<bool, CommandFailure> {
        let name = &primary.name;
        if !primary.is_way_back {
            // The command may have begun there at the same moment.
            self.items.push(AgendaItem::Linger(Awaited::UndoOnPrimary(name.clone()), HEAD_START));
            return Err(refused(
                "primary_first",
                format!("run this on the host of the primary {name} first"),
            ));
        }
        if primary.state == PrimaryState::WithKeeper {
            self.wait(Awaited::UndoOnPrimary(name.clone()), "");
        }
        if primary.state == PrimaryState::Silent && primary.all_standbys_report {
            let message = format!(
                "nothing was changed, since PostgreSQL on the primary {name} does not answer: start it. If its host is off for good, `pgtandem resume --force` elects the standby with the most WAL; then begin again there"
            );
            return Err(refused("no_primary", message));
        }
        Ok(primary.state == PrimaryState::Silent)
    }

    /// Patroni 3.0 empties `synchronous_standby_names` at its start, and sets it only when it chooses another standby than
    /// its store has. So it can show a synchronous standby that no commit waits for.
    fn restore_sync(&mut self, node: &str, patroni: &ReturnedFacts, taken: &[UndoStep]) {
        let was_off = taken.iter().any(|step| matches!(step, UndoStep::TurnSyncOff(_)));
        let for_cycles =
            |count| AgendaItem::Linger(Awaited::PatroniSync, patroni.cycle.saturating_mul(count));
        if patroni.mode == SyncMode::Suspended {
            if was_off && patroni.shows_synchronous {
                self.items.push(for_cycles(CYCLES));
            }
            self.step(UndoStep::TurnSyncOn);
        }
        if let UnitState::Failed(why) = &patroni.unit {
            self.refuse(unusable(format!("Patroni has failed: {why}")));
        }
        if !patroni.is_listed {
            self.wait(Awaited::PatroniMember(node.to_owned()), "");
        }
        let (SyncMode::On(mode), Some(names)) = (&patroni.mode, &patroni.names) else { return };
        match names {
            Ok(names) if !names.is_empty() => {}
            Ok(_) if patroni.shows_synchronous && !was_off => self.step(UndoStep::TurnSyncOff(mode.clone())),
            Ok(_) => {
                // Patroni may have no standby that it can choose.
                self.items.extend(patroni.has_standbys.then(|| for_cycles(CYCLES_TO_CHOOSE)));
                self.notes.push("commits are asynchronous until Patroni runs on a standby that it may wait for".to_owned());
            }
            Err(why) => self.notes.push(format!(
                "commits may be asynchronous, so check that `SHOW synchronous_standby_names` on the primary names a standby; the query failed from here: {why}"
            )),
        }
    }
}

fn checks_would_end(file: &ClusterFile) -> CommandFailure {
    let port = file.options.ports().0;
    let hosts: Vec<_> = file.options.members().iter().map(|it| host_port(it.1, port)).collect();
    let message = format!(
        "nothing was changed, since a load balancer would find no server without the keepers: if you have one, let applications connect to {} with target_session_attrs=read-write, and stop it; then add --without-balancer",
        hosts.join(",")
    );
    refused("health_checks_end", message)
}
