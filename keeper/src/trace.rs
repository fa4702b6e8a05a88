//! Records what the keeper observes, plans and does, one line each, for tests that replay it. Active only if an
//! environment variable names a file.

use crate::clock;
use crate::disk::disk;
use crate::error::StepError;
use fsm::node::view::PersistedState;
use fsm::node::{LocalView, NodePlan, PlanStep};
use fsm::trace::{KeeperDeed, KeeperLine, LoopPass, PlannedAction, StepOutcome};
use shared::ids::NodeId;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};

/// Contains the name of the file. It is not an option, since only tests use it.
const VARIABLE: &str = "PGTANDEM_TRACE";

/// An open trace file. Repeated lines are written only once.
#[derive(Debug)]
pub struct KeeperTrace {
    file: File,
    node: NodeId,
    pass: Option<LoopPass>,
    act: Option<(PlanStep, StepOutcome)>,
}

impl KeeperTrace {
    /// Starts a trace if the variable is set.
    pub fn begin(node: NodeId) -> Option<Self> {
        let path = std::env::var_os(VARIABLE)?;
        let file = OpenOptions::new().create(true).append(true).open(&path);
        let file = file
            .inspect_err(|error| tracing::warn!("cannot write a trace to {path:?}: {error}"))
            .ok()?;
        let mut trace = Self { file, node, pass: None, act: None };
        trace.write(KeeperDeed::Started);
        Some(trace)
    }

    /// Records a pass of the loop: the observed state and the plan.
    pub fn planned(
        &mut self,
        view: &LocalView,
        persisted: Option<&PersistedState>,
        plan: &NodePlan,
        copying: bool,
    ) {
        let pass = LoopPass {
            view: view.clone(),
            persisted: persisted.cloned(),
            copying,
            state: plan.state,
            next: PlannedAction::from(&plan.next),
        };
        if self.pass.as_ref() != Some(&pass) {
            self.pass = Some(pass.clone());
            self.act = None;
            self.write(KeeperDeed::Looked(Box::new(pass)));
        }
    }

    /// Records the result of the step in this pass.
    pub fn acted(&mut self, step: &PlanStep, result: &Result<(), StepError>) {
        let outcome = match result {
            Ok(()) => StepOutcome::Done,
            Err(StepError::NotYet(_)) => StepOutcome::NotYet,
            Err(_) => StepOutcome::Failed,
        };
        let act = (step.clone(), outcome);
        if self.act.as_ref() != Some(&act) {
            self.act = Some(act.clone());
            self.write(KeeperDeed::Acted(act.0, act.1));
        }
    }

    fn write(&mut self, what: KeeperDeed) {
        let line = KeeperLine { at: clock::now(), node: self.node, what };
        if let Err(error) = disk(|| append(&mut self.file, &line)) {
            tracing::warn!("the trace has a gap: {error}");
        }
    }
}

/// Writes the line in a single call, starting with the line break: if the process is killed during the write, only
/// this line is damaged.
fn append(file: &mut File, line: &KeeperLine) -> io::Result<()> {
    let mut text = b"\n".to_vec();
    serde_json::to_writer(&mut text, line)?;
    file.write_all(&text)
}
