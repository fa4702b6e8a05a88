//! Stores how much of the log was acknowledged, and reports if the group lacks that (docs/internals/safety.md, rule 19).

use super::LocalNode;
use fsm::node::LocalView;
use shared::lsn::LogPosition;

const WARNING: &str = "history";

impl LocalNode {
    /// `group` is the acknowledged position in the monitor's last answer.
    pub fn note_acknowledged(&mut self, view: &LocalView, group: Option<LogPosition>) {
        if self.store.may_save_in_background()
            && let Some(persisted) = &mut self.state.persisted
            && let Some(own) = group.and_then(|group| persisted.newly_acknowledged(view, group))
        {
            persisted.acknowledged = Some(own);
            self.store.save_in_background(self.state.clone());
        }
    }

    /// A warning, and one event.
    pub fn report_other_history(&mut self) {
        let Some(persisted) = self.persisted() else { return };
        if !persisted.has_other_history() || persisted.assignment.goal.follows().is_none() {
            self.warnings.remove(WARNING);
            return;
        }
        let name = persisted.assignment.member(self.id).map_or(&self.config.name, |own| &own.name);
        let text = format!(
            "the other nodes were set back to an older state, and this one may have the only copy of acknowledged commits. Save what you need, then discard its data with `pgtandem reinit {name}`; to keep them instead, see \"Two histories\" in docs/guides/troubleshooting.md"
        );
        if self.warnings.insert(WARNING, text.clone()).is_none() {
            self.in_force.repaired(text);
        }
    }
}
