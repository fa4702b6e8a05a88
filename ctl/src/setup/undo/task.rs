//! Collects the facts for `setup undo`, and takes its steps.

use super::settling::{self, SettlingServer};
use super::{UndoOptions, files, patroni_sync};
use crate::failure::CommandFailure;
use crate::operation::{deadline_after, result_of};
use crate::output;
use crate::setup::applied::AppliedRecord;
use crate::setup::cluster::{LiveCluster, listens};
use crate::setup::cluster_file::ClusterFile;
use crate::setup::host_files::KEEPER;
use crate::setup::plan::Agenda;
use crate::setup::plan::facts::{HostStage, UnitState};
use crate::setup::plan::undo::{
    self, ManagedFacts, PrimaryFacts, PrimaryState, UndoFacts, UndoStep,
};
use crate::setup::rounds::SetupTask;
use crate::setup::{leftovers, patroni, services, unusable};
use postgres::datadir::DataDir;
use postgres::durable;
use program::causes::in_full;
use shared::api::{HealthLevel, OperatorAction};
use std::path::Path;
use std::time::Duration;

/// The limit of each wait for the monitors or the keeper.
const TIMEOUT: Duration = Duration::from_secs(30);

pub struct UndoTask<'a> {
    given: &'a UndoOptions,
    cluster: LiveCluster<'a>,
    node: &'a str,
    server: SettlingServer<'a>,
    record: &'a mut AppliedRecord,
    patience: Duration,
    pub has_released: bool,
}

impl SetupTask for UndoTask<'_> {
    type Step = UndoStep;

    async fn agenda(&mut self, taken: &[UndoStep]) -> Result<Agenda<UndoStep>, CommandFailure> {
        let is_active = |unit: &str| services::state(unit) == UnitState::Active;
        let facts = if files::managed(self.server.dir)?.is_some() {
            UndoFacts::Managed(self.observe_managed().await?)
        } else if self.has_released
            || !is_active(KEEPER) && self.record.patroni_unit.as_deref().is_some_and(is_active)
        {
            let patroni = patroni_sync::observe(self.cluster.file, self.node, self.record).await?;
            self.patience = patroni
                .as_ref()
                .map_or(TIMEOUT, |patroni| patroni.cycle.saturating_mul(undo::CYCLES));
            UndoFacts::Released(patroni)
        } else {
            UndoFacts::Unfinished
        };
        Ok(undo::agenda(self.cluster.file, self.node, &facts, taken))
    }

    async fn take(&mut self, step: &UndoStep) -> Result<(), CommandFailure> {
        let file = self.cluster.file;
        match step {
            UndoStep::BeginWayBack => {
                let (client, _) = self.cluster.connect().await?;
                let action = OperatorAction::WayBack { on: true };
                let begun = result_of(
                    &client,
                    &self.cluster.formation,
                    &action,
                    deadline_after(TIMEOUT.as_secs()),
                )
                .await;
                // An operation in its way may take hours, so this is not repeated.
                begun.map(drop).map_err(|failure| CommandFailure::Here(failure.to_api_error()))
            }
            UndoStep::PausePatroni => {
                patroni::set(&file.options.patroni.clone().unwrap_or_default(), "pause=true")?;
                output::note("Patroni was resumed, and is paused again");
                Ok(())
            }
            UndoStep::Release { needs_stream, .. } => {
                self.has_released = true;
                end_keeper(file, &self.server, *needs_stream, self.record)
            }
            UndoStep::DropSlots => leftovers::drop_slots(
                &file.options,
                self.node,
                "slot_name LIKE 'pgtandem\\_%\\_keep'",
            ),
            UndoStep::TurnSyncOff(mode) => patroni_sync::turn_off(file, mode, self.record),
            UndoStep::TurnSyncOn => patroni_sync::turn_on(file, self.record),
        }
    }

    fn patience(&self) -> Duration {
        self.patience
    }
}

impl<'a> UndoTask<'a> {
    pub fn new(
        given: &'a UndoOptions,
        cluster: LiveCluster<'a>,
        node: &'a str,
        dir: &'a DataDir,
        record: &'a mut AppliedRecord,
    ) -> Self {
        Self {
            given,
            cluster,
            node,
            server: SettlingServer::new(dir),
            record,
            patience: TIMEOUT,
            has_released: false,
        }
    }

    async fn observe_managed(&mut self) -> Result<ManagedFacts, CommandFailure> {
        let file = self.cluster.file;
        settling::check_site(self.server.dir)?;
        // A Patroni that cannot read its store stops its primary.
        let is_paused = file.options.patroni.as_deref().map(patroni::is_paused).transpose()?;
        let primary = self.observe_primary().await.map_err(|failure| failure.to_string());
        let silence = self.server.read_report(&self.record.host, file.options.ports().1).await;
        let obstacle = |needs_stream| {
            self.server
                .obstacle(needs_stream)
                .map(|found| silence.clone().or(found.map(|why| why.to_string())))
        };
        Ok(ManagedFacts {
            without_monitors: self.given.without_monitors,
            without_balancer: self.given.without_balancer,
            runs: self.server.dir.join("postmaster.pid").exists(),
            is_patroni_resumed: is_paused == Some(false),
            obstacle: obstacle(false)?,
            stream_obstacle: obstacle(true)?,
            primary,
        })
    }

    async fn observe_primary(&self) -> Result<Option<PrimaryFacts>, CommandFailure> {
        let (client, status) = self.cluster.connect().await?;
        let (primaries, standbys): (Vec<_>, Vec<_>) =
            status.nodes.iter().partition(|node| Some(&node.name) == status.primary.as_ref());
        let Some(primary) = primaries.first() else { return Ok(None) };
        let state = if primary.health == HealthLevel::Ok {
            PrimaryState::WithKeeper
        } else if listens(&primary.host, primary.port).await {
            PrimaryState::Released
        } else {
            PrimaryState::Silent
        };
        // Monitors that have answered are not lost, whatever the operator has stated.
        let explained = client.explain(&self.cluster.formation, None).await;
        Ok(Some(PrimaryFacts {
            name: primary.name.clone(),
            state,
            is_way_back: explained.is_ok_and(|explained| {
                explained.blocked_by.iter().any(|blocker| blocker.code == "way_back")
            }),
            all_standbys_report: standbys.iter().all(|node| node.health == HealthLevel::Ok),
        }))
    }
}

fn end_keeper(
    file: &ClusterFile,
    server: &SettlingServer<'_>,
    needs_stream: bool,
    record: &mut AppliedRecord,
) -> Result<(), CommandFailure> {
    let dir = server.dir;
    let before = std::mem::replace(&mut record.stage, HostStage::Undone);
    record.write(Path::new("/"))?;
    services::stop_alone(KEEPER, "SIGUSR2", || {
        if let Err(refusal) = server.check_still_settled(needs_stream) {
            services::start(KEEPER)?;
            record.stage = before;
            record.write(Path::new("/"))?;
            return Err(refusal);
        }
        files::release(file, &record.host, dir)?;
        for path in [settling::state_file(dir), dir.join("pgtandem.claim")] {
            durable::remove(&path).map_err(|error| unusable(in_full(&error)))?;
        }
        let Some(unit) = &record.patroni_unit else { return Ok(()) };
        services::start(unit)?;
        services::end_exclusion(unit)
    })
}
