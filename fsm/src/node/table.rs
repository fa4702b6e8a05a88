//! What a keeper does for each goal, as a table for readers: `pgtandem-keeper rules` prints it, and
//! docs/internals/state-machine.md has it. `plan.rs` and its neighbours decide.

/// One row of the table.
#[derive(Debug, serde::Serialize)]
pub struct StepRow {
    /// The monitor's goal for the node.
    pub goal: &'static str,
    /// What the keeper finds on the node.
    pub observation: &'static str,
    /// What it does then.
    pub step: &'static str,
}

const fn row(goal: &'static str, observation: &'static str, step: &'static str) -> StepRow {
    StepRow { goal, observation, step }
}

/// The first row whose goal and observation match applies.
pub const STEP_TABLE: &[StepRow] = &[
    row(
        "all but maintenance",
        "a standby would replay into the wrong directory, or cannot become consistent",
        "stop (immediate)",
    ),
    row(
        "primary, follow, follow_archive, fast_forward",
        "PostgreSQL has a fault that a restart ends",
        "stop (fast)",
    ),
    row("wait", "any", "nothing"),
    row("dropped", "PostgreSQL runs", "stop (fast)"),
    row("follow", "an operator asked for a new copy", "clone"),
    row(
        "primary, follow, follow_archive",
        "an operator asked for a restart, PostgreSQL responds",
        "restart",
    ),
    row(
        "seal",
        "the copy of a restore is complete, and the primary has drained",
        "install the restored copy",
    ),
    row("maintenance", "PostgreSQL is writable", "stop (immediate)"),
    row("seal", "PostgreSQL is writable and draining", "checkpoint before the stop, once"),
    row(
        "seal",
        "PostgreSQL is writable and draining, a pre_demote hook has not answered yet",
        "wait for it, within its time limit",
    ),
    row("seal", "PostgreSQL is writable", "stop (fast if it drains, else immediate)"),
    row("seal", "standby with an upstream", "configure without upstream, wait for the replay"),
    row("seal", "replay stands still", "release replay"),
    row("seal", "replay still does nothing", "stop (immediate), start as a standby"),
    row(
        "seal",
        "PostgreSQL is stopped",
        "start as a standby without upstream; a drained primary stays down",
    ),
    row("fast_forward", "sealed, behind the target", "configure with the source as upstream"),
    row("fast_forward", "target reached", "configure without upstream, wait for the replay"),
    row("follow", "empty or incomplete data directory", "clone"),
    row("follow", "PostgreSQL is writable", "stop (immediate)"),
    row(
        "follow",
        "restored from a backup, and the archive may have newer WAL",
        "configure with the archive and without upstream, start as a standby",
    ),
    row(
        "follow",
        "the upstream lacks WAL, and the archive may have it",
        "catch up from the archive: no upstream, no admission",
    ),
    row(
        "follow",
        "the archive has no newer WAL",
        "configure without it, wait for the replay; clone if it never became consistent",
    ),
    row("follow", "the upstream lacks WAL, and so does the archive", "clone"),
    row("follow", "commits wait for its stream, and its replay stands still", "release replay"),
    row("follow", "end of the log unknown", "seal"),
    row("follow", "log is a prefix of the upstream's history", "admission, configure, stream"),
    row(
        "follow",
        "log on a timeline that was accepted as another node's, or that diverged and reached a number of the group's",
        "clone",
    ),
    row("follow", "log has diverged", "stop (fast), rewind; clone if that fails"),
    row(
        "follow",
        "a copy or a rewind is needed, the upstream is a standby",
        "wait for the primary as its upstream",
    ),
    row("follow_archive", "the site is shut down", "stop (fast)"),
    row("follow_archive", "the other site has given up WAL of this node by a restore", "restore"),
    row("follow_archive", "empty or incomplete data directory", "restore"),
    row("follow_archive", "an operator asked for a new copy", "restore"),
    row("follow_archive", "PostgreSQL is writable", "stop (immediate)"),
    row("follow_archive", "the log was written in an active site, its end is unknown", "seal"),
    row(
        "follow_archive",
        "the log was written in an active site, and the other site continues it",
        "catch up from the archive",
    ),
    row(
        "follow_archive",
        "the log was written in an active site, and has WAL that the other site lacks",
        "wait for an operator",
    ),
    row(
        "follow_archive",
        "anything else",
        "configure with the archive, and with the leader as upstream; start as a standby",
    ),
    row("primary of the first epoch", "empty or incomplete data directory", "initdb"),
    row("primary of the first epoch", "cluster that pgtandem did not create", "adopt"),
    row("primary", "sealed standby that was promoted manually", "wait for another primary"),
    row(
        "primary",
        "sealed standby, a pre_promote hook has not answered yet, or rejects",
        "wait for it, within its time limit; run it again later",
    ),
    row(
        "primary",
        "sealed standby that has replayed its log",
        "promote onto the reserved timeline, confirm promotion",
    ),
    row("primary", "promoted, stopped, lease held", "start as the primary"),
    row(
        "primary",
        "promoted, running",
        "block commits, set sync spec, wait for the barrier, checkpoint",
    ),
    row("primary", "lease expired", "stop immediately (the guard), then wait for the monitor"),
];
