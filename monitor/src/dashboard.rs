//! The HTML of the dashboard, from the same status, explanation and prediction as the operator's command. The script only
//! receives it, and sends actions to the API.

mod connect;
mod curve;
mod group;
mod history;
mod overview;
mod picture;

pub(crate) use group::GroupPage;
pub(crate) use history::GroupHistory;
pub(crate) use overview::{FormationLine, overview};

use maud::{Markup, html};
use shared::api::{FailedCheck, GroupStatus, MonitorList, MonitorState};

/// Path, media type and content.
pub(crate) const FILES: [(&str, &str, &str); 3] = [
    ("/", "text/html; charset=utf-8", include_str!("dashboard/page.html")),
    ("/dashboard/page.css", "text/css; charset=utf-8", include_str!("dashboard/page.css")),
    ("/dashboard/page.js", "text/javascript; charset=utf-8", include_str!("dashboard/page.js")),
];

/// The worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum GroupCondition {
    NotWritable,
    Unheard,
    Degraded,
    Healthy,
    Empty,
}

impl GroupCondition {
    fn of(status: &GroupStatus, failed: &[FailedCheck]) -> Self {
        if status.nodes.is_empty() {
            Self::Empty
        } else if status.takes_writes().is_none() {
            Self::Unheard
        } else if !status.writable && status.standby_cluster.is_none() {
            Self::NotWritable
        } else if !failed.is_empty()
            || status.nodes.iter().any(|node| picture::tone(node) != "good")
        {
            Self::Degraded
        } else {
            Self::Healthy
        }
    }

    fn badge(self) -> Markup {
        match self {
            Self::NotWritable => badge("bad", "not writable"),
            Self::Unheard => badge("warn", "waiting for the primary's report"),
            Self::Degraded => badge("warn", "degraded"),
            Self::Healthy => badge("good", "healthy"),
            Self::Empty => badge("plain", "no nodes"),
        }
    }
}

fn badge(tone: &str, text: &str) -> Markup {
    html! { span.badge.(tone) { (text) } }
}

fn fact(name: &str, value: impl maud::Render) -> Markup {
    html! { div { dt { (name) } dd { (value) } } }
}

fn monitors(list: &MonitorList) -> Markup {
    let all = html! {
        @for monitor in &list.monitors {
            @if monitor.state == MonitorState::Ok {
                (badge("plain", &format!("{} {}", monitor.name, monitor.role.as_str()))) " "
            } @else {
                (badge("bad", &format!("{} {}", monitor.name, monitor.state.as_str()))) " "
            }
        }
    };
    fact("Monitors", all)
}

fn warnings(all: impl IntoIterator<Item: maud::Render>) -> Markup {
    html! { ul.warnings { @for text in all { li { (text) } } } }
}
