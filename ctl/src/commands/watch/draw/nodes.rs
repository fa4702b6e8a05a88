//! The nodes as a tree. Columns that do not fit are dropped, the least important first. The line below a node shows
//! its present step.

use super::text::{clean, span, width};
use crate::commands::watch::model::{GroupPicture, NodeBranch, NodeOrder, ScreenTheme, tree};
use crate::text::{bytes, host_port, or_dash, replay_bytes};
use ratatui::style::Stylize as _;
use ratatui::text::{Line, Span};
use shared::api::HealthLevel;
use shared::report::StepView;

/// The minimum width for two cells between columns.
const ROOMY: usize = 60;
/// The longest and the shortest progress bar.
const BAR: (usize, usize) = (30, 5);

/// A column.
struct NodeColumn {
    title: &'static str,
    /// Columns with the highest numbers are dropped first.
    rank: u8,
    /// Numbers are right-aligned.
    is_number: bool,
    cell: fn(&NodeBranch<'_>, &GroupPicture, ScreenTheme) -> Line<'static>,
}

const COLUMNS: [NodeColumn; 11] = [
    NodeColumn { title: "Node", rank: 0, is_number: false, cell: name },
    NodeColumn { title: "State", rank: 1, is_number: false, cell: state },
    NodeColumn { title: "Timeline:LSN", rank: 5, is_number: false, cell: position },
    NodeColumn { title: "Lag", rank: 2, is_number: true, cell: lag_bytes },
    NodeColumn { title: "Replay", rank: 3, is_number: true, cell: replay },
    NodeColumn { title: "Behind", rank: 4, is_number: true, cell: lag_time },
    NodeColumn { title: "Health", rank: 6, is_number: false, cell: health },
    NodeColumn { title: "Heard", rank: 7, is_number: true, cell: heard },
    NodeColumn { title: "Sync", rank: 8, is_number: false, cell: sync },
    NodeColumn { title: "Priority", rank: 9, is_number: true, cell: priority },
    NodeColumn { title: "Host:Port", rank: 10, is_number: false, cell: address },
];

/// The lines of all nodes, with headings.
pub fn lines(
    picture: &GroupPicture,
    sort: NodeOrder,
    theme: ScreenTheme,
    cells: usize,
) -> Vec<Line<'static>> {
    let Some(status) = &picture.status else { return Vec::new() };
    let tree = tree(status, sort);
    if tree.is_empty() {
        return vec![Line::styled("no nodes yet", ScreenTheme::FRAME)];
    }
    let gap = if cells < ROOMY { 1 } else { 2 };
    let shown = fitting(&tree, picture, theme, (cells, gap));
    let mut lines = vec![row(
        shown.iter().map(|(column, _, width)| {
            (Line::styled(column.title, ScreenTheme::FRAME), column.is_number, *width)
        }),
        gap,
    )];
    for (index, branch) in tree.iter().enumerate() {
        let own = shown.iter().filter_map(|(column, values, width)| {
            Some((values.get(index)?.clone(), column.is_number, *width))
        });
        lines.push(row(own, gap));
        lines.extend(branch.node.step.as_ref().map(|step| {
            doing(step, branch, picture.age_ms(branch.node.last_report_at), (theme, cells))
        }));
    }
    lines
}

/// A visible column with its values and width.
type ShownColumn = (&'static NodeColumn, Vec<Line<'static>>, usize);

/// The columns that fit, in their order.
fn fitting(
    tree: &[NodeBranch<'_>],
    picture: &GroupPicture,
    theme: ScreenTheme,
    (cells, gap): (usize, usize),
) -> Vec<ShownColumn> {
    let measure = |column: &'static NodeColumn| {
        let values: Vec<_> =
            tree.iter().map(|branch| (column.cell)(branch, picture, theme)).collect();
        let widest = values.iter().map(Line::width).max().unwrap_or_default();
        (column, values, widest.max(width(column.title)))
    };
    let mut all: Vec<ShownColumn> = COLUMNS.iter().map(measure).collect();
    let mut by_rank: Vec<_> = all.iter().map(|(column, _, width)| (column.rank, *width)).collect();
    by_rank.sort_unstable();
    let mut used = 0;
    let fit = by_rank.iter().take_while(|(_, width)| {
        used += width + gap;
        used <= cells + gap
    });
    // Name and state are always shown, truncated if necessary.
    let fit = u8::try_from(fit.count()).unwrap_or(u8::MAX).max(2);
    all.retain(|(column, ..)| column.rank < fit);
    all
}

fn row(values: impl Iterator<Item = (Line<'static>, bool, usize)>, gap: usize) -> Line<'static> {
    let mut line = Line::default();
    for (index, (value, is_number, width)) in values.enumerate() {
        let padding = " ".repeat(width.saturating_sub(value.width()));
        if index > 0 {
            line.push_span(" ".repeat(gap));
        }
        if is_number {
            line.push_span(padding.clone());
        }
        let style = value.style;
        for span in value.spans {
            line.push_span(span.patch_style(style));
        }
        if !is_number {
            line.push_span(padding);
        }
    }
    line
}

fn name(branch: &NodeBranch<'_>, _: &GroupPicture, _: ScreenTheme) -> Line<'static> {
    let name = branch.node.name.to_string();
    let name = if branch.node.role == "primary" { name.bold() } else { name.into() };
    Line::from(vec![Span::styled(branch.lines.clone(), ScreenTheme::FRAME), name])
}

fn state(branch: &NodeBranch<'_>, _: &GroupPicture, theme: ScreenTheme) -> Line<'static> {
    let (reported, goal) = (branch.node.reported_state, branch.node.goal_state);
    if reported == goal {
        Line::raw(reported.to_string())
    } else {
        Line::styled(format!("{reported} → {goal}"), theme.notable())
    }
}

fn position(branch: &NodeBranch<'_>, _: &GroupPicture, _: ScreenTheme) -> Line<'static> {
    Line::raw(format!("{}:{}", or_dash(branch.node.timeline), or_dash(branch.node.lsn)))
}

fn lag_bytes(branch: &NodeBranch<'_>, _: &GroupPicture, _: ScreenTheme) -> Line<'static> {
    Line::raw(or_dash(branch.node.lag_bytes.map(bytes)))
}

fn replay(branch: &NodeBranch<'_>, _: &GroupPicture, theme: ScreenTheme) -> Line<'static> {
    let text = replay_bytes(branch.node.replay);
    if branch.node.replay.is_some_and(|replay| replay.is_notable()) {
        Line::styled(text, theme.notable())
    } else {
        Line::raw(text)
    }
}

fn lag_time(branch: &NodeBranch<'_>, _: &GroupPicture, _: ScreenTheme) -> Line<'static> {
    Line::raw(or_dash(branch.node.lag_ms.map(span)))
}

fn health(branch: &NodeBranch<'_>, _: &GroupPicture, theme: ScreenTheme) -> Line<'static> {
    let style = match branch.node.health {
        HealthLevel::Ok => theme.good(),
        HealthLevel::Bad => theme.bad(),
        HealthLevel::Unknown => theme.notable(),
    };
    Line::styled(branch.node.health.as_str(), style)
}

fn heard(branch: &NodeBranch<'_>, picture: &GroupPicture, _: ScreenTheme) -> Line<'static> {
    Line::raw(or_dash(picture.age_ms(branch.node.last_report_at).map(span)))
}

fn sync(branch: &NodeBranch<'_>, _: &GroupPicture, _: ScreenTheme) -> Line<'static> {
    Line::raw(clean(&or_dash(branch.node.sync_state.as_ref())))
}

fn priority(branch: &NodeBranch<'_>, _: &GroupPicture, _: ScreenTheme) -> Line<'static> {
    Line::raw(branch.node.candidate_priority.to_string())
}

fn address(branch: &NodeBranch<'_>, _: &GroupPicture, _: ScreenTheme) -> Line<'static> {
    Line::raw(clean(&host_port(&branch.node.host, branch.node.port)))
}

/// The node's present step, with a progress bar if the progress is known.
fn doing(
    step: &StepView,
    branch: &NodeBranch<'_>,
    age_ms: Option<u64>,
    (theme, cells): (ScreenTheme, usize),
) -> Line<'static> {
    let elapsed = span(step.elapsed_ms.saturating_add(age_ms.unwrap_or_default()));
    let name = clean(&step.name);
    let beside = Span::styled(branch.beside.clone(), ScreenTheme::FRAME);
    let Some((done, total)) = step.progress else {
        let text = format!("{name}, for {elapsed}");
        return Line::from(vec![beside, Span::styled(text, theme.notable())]);
    };
    let done_percent = done.saturating_mul(100).checked_div(total).unwrap_or_default().min(100);
    let time_left = branch.node.step_time_left().map(|left| format!(", {left}"));
    let percent = format!(" {done_percent} %{}", time_left.unwrap_or_default());
    let before = format!("{name} ");
    let after = format!("{percent}  {} of {}, for {elapsed}", bytes(done), bytes(total));
    let left = cells.saturating_sub(width(&branch.beside) + width(&before));
    let (most, least) = BAR;
    // If there is no space for both, the bar is shown without the figures.
    let after = if left >= width(&after) + least { after } else { percent };
    let room = left.saturating_sub(width(&after)).min(most);
    let [full, empty] = bar(done, total, room);
    Line::from(vec![
        beside,
        Span::styled(before, theme.notable()),
        Span::styled(full, theme.good()),
        Span::styled(empty, ScreenTheme::FRAME),
        Span::styled(after, theme.notable()),
    ])
}

/// The full and the empty part of a progress bar.
fn bar(done: u64, total: u64, cells: usize) -> [String; 2] {
    let wide = u64::try_from(cells).unwrap_or_default();
    let full = done.saturating_mul(wide).checked_div(total).unwrap_or_default();
    let full = usize::try_from(full).unwrap_or(cells).min(cells);
    ["█".repeat(full), "░".repeat(cells - full)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars() {
        assert_eq!(bar(0, 10, 4), ["", "░░░░"]);
        assert_eq!(bar(5, 10, 4), ["██", "░░"]);
        assert_eq!(bar(11, 10, 4), ["████", ""]);
        assert_eq!(bar(1, 0, 4), ["", "░░░░"]);
        assert_eq!(bar(u64::MAX, u64::MAX, 4).concat().chars().count(), 4);
    }
}
