//! The page of the manual.

use super::CellResult;
use super::cell::PROMISE;
use std::time::Duration;

/// Where it is.
pub const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/faults.md");

/// A shorter outage alone gets no row.
const NOTICED: Duration = Duration::from_secs(1);

const HEAD: &str = "# Lasting faults

`make docs-faults` writes this page. It causes one fault at a time, and measures while the fault stays.
`make docs-faults ONLY=keeper-dead/primary,port` runs the cells with these texts in their names, and writes no page.

The cluster has three hosts with a keeper and a monitor each, HTTPS, host names and default timers. In the cells with `pair-`,
two hosts have a keeper, and the third one has the only monitor.
One client writes through HAProxy, which runs on a fourth host, and one has all hosts in its connection string. Each
commits 20 times a second, keeps its session like a pool, and has no time limit for statements.

| column | meaning |
|---|---|
| at | the host of the `primary`, of a `standby`, of the `leader` of the monitors and a standby, of `both` primary and leader, or `all` hosts |
| HAProxy, all hosts | the longest time without a commit of that client; bold if it is above three times `node-timeout` |
| changes | how often the primary changed |
| cause | whether `pgtandem status` named what had failed; a dash if there is nothing to repair |
| ready | if `pgtandem check` then passed, the primary's host lost power too: the longer outage of the two clients |

A standby with a fault has the highest `candidate-priority`. The faults `hangs-at-…` begin only after `check`, and each holds up
one step of the promotion.

Each other fault stays for at least 9 s. A cell fails if a commit is lost, writes are not back 9 s after either fault, the primary changes
more than twice or needlessly, or the monitors store no decision. It also fails if the cluster does not recover after a
fault that can be undone. `packet-loss` at `both` is [no part of P8](../internals/safety.md#rule-27-service), and has 30 s.
`hangs-at-recovery-end` has 12 s, since that candidate has to restart and replay before the next one can fetch from it.
`thin-link` at `leader` has 93 s after the second fault, [for one segment](limits.md#failures).

The table leaves out cells that passed with an outage below 1 s and no change of the primary, unless the cause was not named or `check` passed.
These are most faults of a standby or a monitor. `tests/src/faults/table.rs` has all cells.
";

/// The whole page.
pub fn render(results: &[CellResult]) -> String {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let failed = results.iter().filter(|result| result.failure.is_some()).count();
    format!(
        "{HEAD}\n## Results\n\n{} cells, of which {failed} failed. Debug builds, two clusters at a time, on one machine with {cores} cores.\n\n\
         | name | fault | at | HAProxy | all hosts | changes | cause | ready |\n|---|---|---|--:|--:|--:|---|--:|\n{}",
        results.len(),
        results.iter().filter(|result| has_row(result)).map(line).collect::<String>()
    )
}

fn has_row(result: &CellResult) -> bool {
    result.failure.is_some()
        || result.changes > 0
        || result.second_outage.is_some()
        || !result.is_explained()
        || result.outages.iter().any(|outage| *outage >= NOTICED)
}

fn line(result: &CellResult) -> String {
    let row = result.cell.row;
    let place = result.cell.place_name();
    let show = |outage: Duration| {
        let mark = if outage > PROMISE { "**" } else { "" };
        format!("{mark}{:.1} s{mark}", outage.as_secs_f64())
    };
    let [held, direct] = result.outages.map(show);
    let ready = result.second_outage.map_or_else(|| "no".to_owned(), show);
    let changes =
        if result.failure.is_some() { "**failed**".to_owned() } else { result.changes.to_string() };
    let cause = match result.cause {
        Some(_) => "yes",
        None if row.causes.is_empty() => "-",
        None => "no",
    };
    format!(
        "| `{}` | {} | {place} | {held} | {direct} | {changes} | {cause} | {ready} |\n",
        row.name, row.text
    )
}
