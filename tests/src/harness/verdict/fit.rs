//! Replays what a real cluster did.
//!
//! Every process of a cluster writes a trace (`fsm::trace`). This module repeats each decision and each plan from its
//! inputs. It looks up each assignment that a keeper followed among those that result from the monitor's records.

use anyhow::{Context as _, Result, bail};
use fsm::Millis;
use fsm::group::GroupSnapshot;
use fsm::group::goals::goal_of;
use fsm::group::{GroupRecord, GroupView};
use fsm::node::plan;
use fsm::node::view::PersistedState;
use fsm::trace::{DecisionCause, KeeperDeed, KeeperLine, MonitorLine, PlannedAction};
use serde::de::DeserializeOwned;
use shared::goal::Assignment;
use shared::ids::{FormationId, NodeId, Revision};
use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::path::Path;

/// The trace of the monitor; all others are of keepers.
const MONITOR: &str = "monitor.jsonl";
/// Further errors are omitted, since they are probably repetitions.
const SHOWN: usize = 10;

/// Lines with their numbers in the file.
type NumberedLines<T> = Vec<(usize, T)>;
/// The time from which an assignment could have been sent to a node.
type AssignedSince = HashMap<(NodeId, Assignment), Millis>;

/// The result of a replay.
#[derive(Debug, Default)]
pub struct TraceFit {
    /// The errors, by line.
    pub wrong: Vec<String>,
    /// The number of repeated decisions.
    pub decisions: usize,
    /// How many passes of keepers.
    pub passes: usize,
    /// How many steps.
    pub steps: usize,
}

/// Replays the traces in a directory.
pub fn check(dir: &Path) -> Result<TraceFit> {
    let mut fit = TraceFit::default();
    let monitor = dir.join(MONITOR);
    let mut paths: Vec<_> = fs::read_dir(dir)?.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths.retain(|path| *path != monitor);
    // The cluster still runs, so the decisions are read after what the keepers have followed.
    let keepers = paths.iter().map(|path| read(path)).collect::<Result<Vec<_>>>()?;
    let decisions = if monitor.exists() { read(&monitor)? } else { Vec::new() };
    let assigned = check_decisions(&decisions, &mut fit);
    for (path, lines) in paths.iter().zip(keepers) {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        check_keeper(&name, &lines, &assigned, &mut fit);
        check_seals(&name, &lines, &mut fit);
        check_steps(&name, &lines, &mut fit);
    }
    fit.wrong.truncate(SHOWN);
    Ok(fit)
}

/// Parses a trace. A killed process may have left an incomplete line, but only as its last one, before the first line
/// of another process.
fn read<T: DeserializeOwned + FirstLine>(path: &Path) -> Result<NumberedLines<T>> {
    let text = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let mut lines: NumberedLines<T> = Vec::new();
    let mut cut = None;
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        if line.is_empty() {
            continue;
        }
        match (serde_json::from_slice::<T>(line), &cut) {
            (Ok(line), None) => lines.push((number, line)),
            (Ok(line), Some(_)) if line.begins() => {
                cut = None;
                lines.push((number, line));
            }
            (_, Some(error)) => bail!("{}:{}: {error}", path.display(), number - 1),
            (Err(error), None) => cut = Some(error),
        }
    }
    Ok(lines)
}

/// Whether a line is the first of a process.
trait FirstLine {
    fn begins(&self) -> bool;
}

impl FirstLine for KeeperLine {
    fn begins(&self) -> bool {
        self.what == KeeperDeed::Started
    }
}

impl FirstLine for MonitorLine {
    fn begins(&self) -> bool {
        self.cause == DecisionCause::Started
    }
}

/// Checks that decisions follow from the rules, keep the invariants, and continue each other. Returns the assignments
/// that could have been sent.
fn check_decisions(lines: &NumberedLines<MonitorLine>, fit: &mut TraceFit) -> AssignedSince {
    let mut assigned = AssignedSince::new();
    // The decisions on the newest stored record, of which one at most is stored; and the records before it.
    let mut open: BTreeMap<&FormationId, Vec<&MonitorLine>> = BTreeMap::new();
    let mut earlier: Vec<&GroupRecord> = Vec::new();
    fit.decisions = lines.len();
    for (number, line) in lines {
        let at = format!("{MONITOR}:{number}");
        if line.decided_again().as_ref() != Some(&line.decision) {
            fit.wrong.push(format!("{at}: {:?} does not decide this", line.cause));
        }
        if line.clone().redacted() != *line {
            fit.wrong.push(format!("{at}: a secret"));
        }
        if let Err(why) = sim::monitor::check(&line.before, &line.decision) {
            fit.wrong.push(format!("{at}: {why}"));
        }
        let open = open.entry(&line.before.formation).or_default();
        if let Some(stored) = open.iter().find(|last| last.decision.record == line.before) {
            tell(&mut assigned, &line.before, stored.now.mono);
            // The answer to a report may reflect its content before a decision follows, also while the last decision is
            // still being stored.
            for record in [&stored.before, &line.before] {
                tell_as_seen(&mut assigned, record, &line.view, stored.now.mono);
            }
            earlier.push(&stored.before);
            *open = vec![line];
            continue;
        }
        match open.last() {
            Some(last) if last.before == line.before => open.push(line),
            Some(last) if line.before.revision != Revision(1) => {
                // A leader that was replaced may still decide, without an effect.
                if !earlier.contains(&&line.before) {
                    fit.wrong.push(format!(
                        "{at}: decided on revision {}, which does not follow on revision {}",
                        line.before.revision, last.decision.record.revision
                    ));
                }
            }
            Some(_) | None => {
                tell(&mut assigned, &line.before, Millis(0));
                *open = vec![line];
            }
        }
    }
    for line in open.values().flatten() {
        tell(&mut assigned, &line.decision.record, line.now.mono);
    }
    assigned
}

/// Removes the parts that depend on the newest reports and are not compared: whether a keeper may stop, and the
/// limits of settings.
fn terms(assignment: &Assignment) -> Assignment {
    let mut terms = Assignment { may_stop: false, ..assignment.clone() };
    terms.settings.limits.clear();
    terms
}

fn tell(assigned: &mut AssignedSince, record: &GroupRecord, at: Millis) {
    tell_as_seen(assigned, record, &GroupView::default(), at);
}

fn tell_as_seen(assigned: &mut AssignedSince, record: &GroupRecord, view: &GroupView, at: Millis) {
    let group = GroupSnapshot::new(record, view, sim::at(at.0));
    for (id, node) in &record.nodes {
        let Some(assignment) = group.assignment(*id).as_ref().map(terms) else { continue };
        // Reports alone end a node's wait for its turn to copy, so no decision shows that moment.
        if record.follows_outside() {
            let (goal, goal_state) = goal_of(record, *id, node);
            let following = Assignment { goal, goal_state, ..assignment.clone() };
            assigned.entry((*id, following)).or_insert(at);
        }
        assigned.entry((*id, assignment)).or_insert(at);
    }
}

/// Checks that plans are those of `fsm`, and that the keeper followed assignments that were sent, in order.
fn check_keeper(
    name: &str,
    lines: &NumberedLines<KeeperLine>,
    assigned: &AssignedSince,
    fit: &mut TraceFit,
) {
    let mut known: Option<&PersistedState> = None;
    for (number, line) in lines {
        let KeeperDeed::Looked(pass) = &line.what else { continue };
        fit.passes += 1;
        let is_planned = if pass.copying {
            pass.next == PlannedAction::Wait("the copy".to_owned())
        } else {
            pass.is(&plan(&pass.view, pass.persisted.as_ref()))
        };
        if !is_planned {
            fit.wrong.push(format!("{name}:{number}: not the plan: {:?}", pass.next));
        }
        let before = known.map(|known| &known.assignment);
        known = pass.persisted.as_ref();
        let Some(taken) = known.map(|known| &known.assignment) else { continue };
        if before == Some(taken) {
            continue;
        }
        if before.is_some_and(|before| before.order > taken.order) {
            fit.wrong.push(format!("{name}:{number}: an older assignment: {:?}", taken.order));
        }
        match assigned.get(&(line.node, terms(taken))) {
            Some(from) if *from <= line.at => {}
            Some(_) => fit.wrong.push(format!("{name}:{number}: followed before it was decided")),
            None => fit.wrong.push(format!(
                "{name}:{number}: {:?} {:?}, which no record gives",
                taken.order, taken.goal
            )),
        }
    }
}

/// The end of a sealed log is final (rule 4): it is read only after the log has ceased to grow.
fn check_seals(name: &str, lines: &NumberedLines<KeeperLine>, fit: &mut TraceFit) {
    let mut sealed = None;
    for (number, line) in lines {
        let now = match &line.what {
            KeeperDeed::Started => None,
            KeeperDeed::Acted(..) => continue,
            KeeperDeed::Looked(pass) => {
                let streaming = pass.view.server.as_ref().is_some_and(|server| server.streaming);
                let is_running = pass.view.process != fsm::node::PostmasterState::Stopped;
                if is_running { pass.view.end.lsn().map(|end| (end, streaming)) } else { None }
            }
        };
        if let (Some((before, _)), Some((end, streaming))) = (sealed, now)
            && (before < end || streaming)
        {
            fit.wrong.push(format!(
                "{name}:{number}: the sealed log ended at {before:?} and ends at {end:?}, streaming: \
                 {streaming}"
            ));
        }
        sealed = now;
    }
}

/// Checks that each step is the one that was planned.
fn check_steps(name: &str, lines: &NumberedLines<KeeperLine>, fit: &mut TraceFit) {
    let mut planned = None;
    for (number, line) in lines {
        match &line.what {
            KeeperDeed::Acted(step, _) => {
                fit.steps += 1;
                if planned != Some(&PlannedAction::Do(step.clone())) {
                    fit.wrong.push(format!("{name}:{number}: {step:?} was not the plan"));
                }
            }
            KeeperDeed::Looked(pass) => planned = Some(&pass.next),
            KeeperDeed::Started => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fsm::group::view::MissingLog;
    use fsm::node::LocalView;
    use fsm::rules;
    use fsm::trace::{LoopPass, StepOutcome};
    use serde::Serialize;
    use shared::ids::Ticket;
    use shared::lsn::{LogPosition, Lsn};
    use shared::state::NodeState;
    use sim::WalkPlan;
    use sim::walk::round;
    use std::fmt::Write as _;

    const NODE: NodeId = NodeId(1);

    /// A constructed trace of a cluster.
    struct SampleTrace {
        monitor: Vec<MonitorLine>,
        keeper: Vec<KeeperLine>,
    }

    fn pass(view: LocalView, persisted: Option<PersistedState>) -> LoopPass {
        let plan = plan(&view, persisted.as_ref());
        let next = PlannedAction::from(&plan.next);
        LoopPass { view, persisted, copying: false, state: plan.state, next }
    }

    fn line(what: KeeperDeed) -> KeeperLine {
        KeeperLine { at: Millis(1_000_000), node: NODE, what }
    }

    /// A settled primary that restarts its keeper, and a monitor that notes a state and restarts.
    fn sample() -> SampleTrace {
        let mut world = WalkPlan::new(1).world(1);
        for _ in 0..60 {
            round(&mut world);
        }
        let now = sim::at(world.now);
        let before = GroupRecord::clone(&world.monitor.record);
        let mut view = GroupView::clone(&world.monitor.view);
        let report = view.nodes.get_mut(&NODE).and_then(|evidence| evidence.report.as_mut());
        report.unwrap().state = NodeState::Draining;
        let decision = rules::step(&GroupSnapshot::new(&before, &view, now), 7).unwrap();
        let cause = DecisionCause::Rule(7);
        let first = MonitorLine { now, cause, view, before, decision };
        let before = first.decision.record.clone();
        let decision = before.monitor_started(now);
        let (cause, view) = (DecisionCause::Started, GroupView::default());
        let second = MonitorLine { now, cause, view, before, decision };
        let machine = world.machines.get(NODE).unwrap();
        let seen = pass(machine.view.clone(), machine.persisted.clone());
        let keeper = vec![KeeperDeed::Started, KeeperDeed::Looked(Box::new(seen))];
        SampleTrace {
            monitor: vec![first.redacted(), second.redacted()],
            keeper: keeper.into_iter().map(line).collect(),
        }
    }

    fn text<T: Serialize>(lines: &[T]) -> String {
        lines.iter().fold(String::new(), |mut text, line| {
            write!(text, "\n{}", serde_json::to_string(line).unwrap()).unwrap();
            text
        })
    }

    impl SampleTrace {
        fn seen(&mut self) -> &mut LoopPass {
            match &mut self.keeper.last_mut().unwrap().what {
                KeeperDeed::Looked(pass) => pass,
                other @ (KeeperDeed::Started | KeeperDeed::Acted(..)) => panic!("{other:?}"),
            }
        }

        fn then(&mut self, what: KeeperDeed) {
            self.keeper.push(line(what));
        }

        fn verdict(&self) -> Vec<String> {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(MONITOR), text(&self.monitor)).unwrap();
            fs::write(dir.path().join("node1.jsonl"), text(&self.keeper)).unwrap();
            check(dir.path()).unwrap().wrong
        }

        fn is_refused(&self, why: &str) {
            let wrong = self.verdict();
            assert!(wrong.iter().any(|line| line.contains(why)), "{why}: {wrong:?}");
        }
    }

    #[test]
    fn what_is_true_fits() {
        assert_eq!(sample().verdict(), Vec::<String>::new());
    }

    #[test]
    fn a_decision_that_was_changed() {
        let mut sample = sample();
        sample.monitor[0].decision.record.ticket = Ticket(99);
        sample.monitor[1].before.ticket = Ticket(99);
        sample.is_refused("monitor.jsonl:2: Rule(7) does not decide this");
    }

    #[test]
    fn a_decision_that_was_left_out() {
        let mut sample = sample();
        sample.monitor[1].before.revision = Revision(1000);
        sample.is_refused("does not follow on revision");
    }

    #[test]
    fn a_secret() {
        let mut sample = sample();
        for line in &mut sample.monitor {
            for node in line.before.nodes.values_mut() {
                "known to all".clone_into(&mut node.secret);
            }
        }
        sample.is_refused("a secret");
    }

    #[test]
    fn a_plan_that_was_changed() {
        let mut sample = sample();
        sample.seen().next = PlannedAction::Wait("nothing".to_owned());
        sample.is_refused("node1.jsonl:3: not the plan");
    }

    #[test]
    fn a_step_that_was_not_planned() {
        let mut sample = sample();
        sample.then(KeeperDeed::Acted(fsm::node::PlanStep::Checkpoint, StepOutcome::Done));
        sample.is_refused("Checkpoint was not the plan");
    }

    #[test]
    fn an_assignment_that_was_never_made() {
        let mut sample = sample();
        sample.seen().persisted.as_mut().unwrap().assignment.order.ticket = Ticket(99);
        sample.is_refused("which no record gives");
    }

    /// A primary whose data was reset is sealed at once, by the answer to its report.
    #[test]
    fn an_assignment_that_a_report_asks_for() {
        let mut sample = sample();
        let mut view = sample.monitor[0].view.clone();
        let line = &mut sample.monitor[1];
        let end = LogPosition { epoch: line.before.epoch, lsn: Lsn(1) };
        view.missing = Some(MissingLog { end, node: NODE, reached: end });
        let report = view.nodes.get_mut(&NODE).and_then(|evidence| evidence.report.as_mut());
        report.unwrap().end = Some(end);
        line.view = view;
        // The record before the last decision is in force until that is stored.
        sample.monitor[0].before.ticket = Ticket(99);
        for at in [0, 1] {
            let (record, view) = (&sample.monitor[at].before, &sample.monitor[1].view);
            let assigned = GroupSnapshot::new(record, view, sim::at(0)).assignment(NODE).unwrap();
            assert_eq!(assigned.goal, shared::goal::NodeGoal::Seal { drain: false });
            sample.seen().persisted.as_mut().unwrap().assignment = assigned;
            let wrong = sample.verdict();
            assert!(!wrong.iter().any(|line| line.contains("which no record gives")), "{wrong:?}");
        }
    }

    #[test]
    fn an_assignment_before_its_decision() {
        let mut sample = sample();
        let next = sample.monitor[1].decision.record.clone();
        let assigned =
            GroupSnapshot::new(&next, &GroupView::default(), sim::at(0)).assignment(NODE).unwrap();
        sample.seen().persisted.as_mut().unwrap().assignment = assigned;
        assert_eq!(sample.verdict(), Vec::<String>::new());
        sample.keeper[1].at = Millis(0);
        sample.is_refused("followed before it was decided");
    }

    #[test]
    fn a_line_cut_by_a_kill() {
        let sample = sample();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node1.jsonl");
        let whole = text(&sample.keeper);
        let cut = &whole[..whole.len() - 9];
        for (written, lines) in [(format!("{cut}{whole}"), 3), (cut.to_owned(), 1)] {
            fs::write(&path, written).unwrap();
            assert_eq!(read::<KeeperLine>(&path).unwrap().len(), lines);
        }
        fs::write(&path, format!("{cut}{}", text(&sample.keeper[1..]))).unwrap();
        assert!(read::<KeeperLine>(&path).is_err(), "the middle of a process");
    }
}
