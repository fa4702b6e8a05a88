//! The state of the whole group: facts above the nodes, and the running operation and warnings below them.

use super::text::{flow, span, wrap};
use crate::commands::status::{in_force_by_name, pending_by_name};
use crate::commands::watch::model::{GroupPicture, ScreenTheme, ScreenTime, WatchScreen};
use crate::text::blocker;
use ratatui::style::{Style, Stylize as _};
use ratatui::text::{Line, Span};
use shared::api::{GroupStatus, OperationStatus};
use shared::report::Lease;

/// Problems with the display, and facts about the group.
pub fn facts(screen: &WatchScreen, at: ScreenTime, cells: usize) -> Vec<Line<'static>> {
    let theme = screen.theme;
    let mut lines = Vec::new();
    let mut banner = |text: String| {
        let pieces = wrap(&text, cells).into_iter();
        lines.extend(pieces.map(|piece| Line::styled(piece, theme.bad())));
    };
    if let Some((ago, why)) = screen.lost_for(at) {
        let ago = span(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX));
        banner(format!("OUTDATED, FROM {ago} AGO: {why}; retrying"));
    }
    if let Some(held) = screen.paused_for(at) {
        let held = span(u64::try_from(held.as_millis()).unwrap_or(u64::MAX));
        banner(format!("PAUSED FOR {held}: press p to continue"));
    }
    let picture = screen.picture();
    let Some(status) = &picture.status else {
        lines.extend(flow(vec![format!("formation {}", screen.formation).bold()], cells));
        return lines;
    };
    lines.extend(flow(group(status, theme), cells));
    if status.standby_cluster.is_none() {
        lines.extend(flow(sync(status, picture, theme), cells));
    }
    lines
}

fn group(status: &GroupStatus, theme: ScreenTheme) -> Vec<Span<'static>> {
    let formation = format!("formation {}", status.formation).bold();
    if let Some(cluster) = &status.standby_cluster {
        let leader = cluster.leader.as_deref().unwrap_or("-");
        let role = format!("standby cluster of {}", cluster.of);
        return vec![formation, role.into(), format!("leader {leader}").into()];
    }
    let mut facts = vec![
        formation,
        format!("phase {}", status.phase).into(),
        format!("epoch {}", status.epoch).into(),
        match &status.primary {
            Some(primary) => format!("primary {primary}").into(),
            None => Span::styled("no primary", theme.bad()),
        },
        match status.takes_writes() {
            Some(true) => Span::styled("writable", theme.good()),
            Some(false) => Span::styled("NOT WRITABLE", theme.bad()),
            None => "writes unknown".into(),
        },
    ];
    if status.paused {
        facts.push(Span::styled("AUTOMATION PAUSED", theme.bad()));
    }
    facts
}

fn sync(status: &GroupStatus, picture: &GroupPicture, theme: ScreenTheme) -> Vec<Span<'static>> {
    let mut facts = vec![format!("sync {}", in_force_by_name(status)).into()];
    if let Some(pending) = pending_by_name(status) {
        facts.push(Span::styled(format!("pending {pending}"), theme.notable()));
    }
    let primary = status.primary.as_ref();
    let primary = primary.and_then(|name| status.nodes.iter().find(|node| node.name == *name));
    if let Some(age) = primary.and_then(|node| picture.age_ms(node.last_report_at)) {
        facts.push(format!("primary reported {} ago", span(age)).into());
    }
    match status.lease_left {
        None => {}
        Some(Lease::Unlimited) => facts.push("lease suspended".into()),
        Some(Lease::For { ms }) => match ms.saturating_sub(picture.held_ms()) {
            0 => facts.push(Span::styled("lease expired", theme.bad())),
            left => facts.push(format!("lease expires in {}", span(left)).into()),
        },
    }
    facts
}

/// The running operation, and the warnings.
pub fn notes(picture: &GroupPicture, theme: ScreenTheme, cells: usize) -> Vec<Line<'static>> {
    let Some(status) = &picture.status else { return Vec::new() };
    let mut lines = Vec::new();
    let mut note = |text: &str, indent: usize, style: Style| {
        let pieces = wrap(&crate::output::targeted(text), cells.saturating_sub(indent)).into_iter();
        let indent = " ".repeat(indent);
        lines.extend(pieces.map(|piece| Line::styled(format!("{indent}{piece}"), style)));
    };
    if let Some(operation) = &status.operation {
        note(&describe(operation, picture), 0, theme.notable());
        for it in &operation.blocked_by {
            note(&format!("waits for: {}", blocker(it)), 2, theme.notable());
        }
    }
    for warning in &status.warnings {
        note(&format!("warning: {warning}"), 0, theme.notable());
    }
    for node in &status.nodes {
        for warning in &node.warnings {
            note(&format!("warning: {}: {warning}", node.name), 0, theme.notable());
        }
    }
    lines
}

fn describe(operation: &OperationStatus, picture: &GroupPicture) -> String {
    let target = operation.target.as_ref().map_or_default(|node| format!(" {node}"));
    let age = picture.age_ms(Some(operation.requested_at)).map(span);
    let age = age.map_or_default(|age| format!(", for {age}"));
    format!(
        "operation {}: {}{target}{age}, phase {}",
        operation.id, operation.kind, operation.phase
    )
}
