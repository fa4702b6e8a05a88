//! The trial of a service's new files.
//!
//! What must hold: a service that has worked gets its former files back if it cannot start with the new ones.

use super::Awaited;
use super::apply::{ApplyPlanner, ApplyStep};
use super::facts::{DeclarationAnswer, ServiceFacts, UnitState};
use crate::setup::unusable;

impl ApplyPlanner<'_> {
    pub(super) fn judge_trial(&mut self, service: &ServiceFacts) {
        let unit = service.unit;
        if service.former_files == 0 || service.is_outdated {
            return;
        }
        let cause = match &service.state {
            UnitState::Failed(why) => why,
            _ if !service.last_error.is_empty() => &service.last_error,
            UnitState::Active => return self.agenda.step(ApplyStep::KeepFiles(unit)),
            UnitState::Changing => return self.agenda.wait(Awaited::Start(unit), ""),
            UnitState::Inactive => return,
        };
        self.agenda.step(ApplyStep::RestoreFiles(unit, cause.clone()));
    }

    /// Ends a run that has restored files. Returns whether this is one.
    pub(super) fn end_failed_trial(&mut self) -> bool {
        let restored = self.taken.iter().find_map(|step| {
            let ApplyStep::RestoreFiles(unit, cause) = step else { return None };
            Some((self.facts.service(*unit)?, cause))
        });
        let Some((ServiceFacts { unit, state, .. }, cause)) = restored else { return false };
        if !state.runs() {
            self.agenda.once(ApplyStep::Start(*unit), self.taken);
        }
        if *state != UnitState::Active {
            self.agenda.linger(Awaited::Start(*unit));
        }
        let mut remedy = "correct the file, and apply it again";
        if let Ok(cluster) = &self.facts.cluster
            && let DeclarationAnswer::Accepted(difference) = &cluster.answer
        {
            let host = self.facts.host.as_str();
            if difference.monitor_turn.as_deref() == Some(host) {
                self.await_monitors(cluster, &[host]);
                self.agenda.step(ApplyStep::ReturnTurn);
            }
            if !difference.is_new {
                remedy = "correct the file, and apply it with --revert";
            }
        }
        self.agenda.refuse(unusable(format!(
            "{unit} cannot start with its new files, and has its former ones again: {cause}; {remedy}"
        )));
        true
    }
}
