//! What has happened in a group: the changes of its primary, and its events.

use fsm::group::timings::FailoverTimings;
use maud::{Markup, html};
use shared::event::GroupEvent;
use shared::span::format_ms;

#[derive(Default)]
pub(crate) struct GroupHistory {
    /// Oldest first.
    pub events: Vec<GroupEvent>,
    /// The events that ended a change, newest first.
    pub changes: Vec<GroupEvent>,
}

impl GroupHistory {
    pub(crate) fn newest(&self) -> u64 {
        self.events.last().map_or(0, |event| event.id)
    }

    pub(super) fn render_changes(&self) -> Markup {
        let changes: Vec<_> =
            self.changes.iter().filter_map(|it| Some((it, FailoverTimings::of(it)?))).collect();
        let longest = changes.iter().map(|(_, timings)| timings.total()).max().unwrap_or(0);
        html! {
            section #changes {
                h2 { "Changes of the primary" }
                @if changes.is_empty() { p { "None recently." } }
                @for (event, timings) in changes {
                    figure {
                        figcaption {
                            strong { (format_ms(timings.total())) }
                            @if let Some(node) = &event.node { " to " (node) }
                            " " (time(event))
                        }
                        (bar(&timings, longest.max(1)))
                    }
                }
            }
        }
    }

    pub(super) fn render_events(&self) -> Markup {
        html! {
            section #events {
                h2 { "Events" }
                @for event in self.events.iter().rev() {
                    details id={ "event-" (event.id) } data-kind=(event.kind) {
                        summary { (time(event)) code { (event.rule) } span { (event.reason) } }
                        pre { (serde_json::to_string_pretty(event).unwrap_or_default()) }
                    }
                }
            }
        }
    }
}

/// All bars have the scale of the longest.
fn bar(timings: &FailoverTimings, longest: u64) -> Markup {
    let parts = timings.stages().into_iter().scan(0, |end, (stage, ms)| {
        *end += ms;
        Some((stage, *end - ms, ms))
    });
    html! {
        svg viewBox={ "0 0 " (longest) " 1" } preserveAspectRatio="none" aria-hidden="true" {
            @for (stage, start, ms) in parts { rect.(stage) x=(start) width=(ms) height="1" {} }
        }
        @for (stage, ms) in timings.stages() {
            small.stage.(stage) { (stage.replace('_', " ")) " " (format_ms(ms)) } " "
        }
    }
}

fn time(event: &GroupEvent) -> Markup {
    html! { time datetime=(event.at.to_rfc3339()) { (event.at.format("%Y-%m-%d %H:%M:%S UTC")) } }
}
