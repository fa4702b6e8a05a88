//! The state of the screen: the group's data, and the user's choices for its display.
//!
//! This module uses neither the terminal nor a clock: times are arguments, on the screen's own clock. The monitor's
//! clock may differ, so only differences between two of its times are used.

use super::feed::WatchUpdate;
use ratatui::style::{Color, Modifier, Style};
use shared::Timestamp;
use shared::api::{GroupStatus, HealthLevel, NodeStatus};
use shared::event::GroupEvent;
use shared::ids::FormationId;
use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// A time since the screen was opened.
pub type ScreenTime = Duration;

/// How many events are kept for scrolling.
const KEPT: usize = 1000;
/// Without data from the monitor for this long, the display is marked as old.
const OLD: Duration = Duration::from_secs(3);

/// Which events were drawn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DrawnEvents {
    /// Whether the oldest event in memory is fully visible.
    pub at_oldest: bool,
    /// The lowest event; `None` if that is the newest.
    pub bottom: Option<u64>,
}

/// The group's data.
#[derive(Clone, Debug, Default)]
pub struct GroupPicture {
    /// The newest status.
    pub status: Option<GroupStatus>,
    /// The newest events, oldest first.
    pub events: VecDeque<GroupEvent>,
    /// When the status arrived.
    came_at: ScreenTime,
    /// When the monitor last sent data: until then, the status was valid.
    true_at: ScreenTime,
}

impl GroupPicture {
    /// The age of a time, in milliseconds, when the data was last valid.
    pub fn age_ms(&self, of: Option<Timestamp>) -> Option<u64> {
        let taken = self.status.as_ref()?.taken_at?;
        let before = taken.signed_duration_since(of?).num_milliseconds();
        Some(u64::try_from(before).unwrap_or_default().saturating_add(self.held_ms()))
    }

    /// For how long the status had been valid, in milliseconds.
    pub fn held_ms(&self) -> u64 {
        let held = self.true_at.saturating_sub(self.came_at);
        u64::try_from(held.as_millis()).unwrap_or(u64::MAX)
    }

    fn add(&mut self, event: GroupEvent) {
        self.events.push_back(event);
        if self.events.len() > KEPT {
            self.events.pop_front();
        }
    }
}

/// The order of the nodes below one upstream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodeOrder {
    /// By name.
    #[default]
    Name,
    /// Nodes with problems first.
    State,
    /// The greatest lag first.
    Lag,
}

impl NodeOrder {
    /// Its name in the footer.
    pub fn word(self) -> &'static str {
        match self {
            Self::Name => "name",
            Self::State => "state",
            Self::Lag => "lag",
        }
    }

    /// The next order.
    pub fn next(self) -> Self {
        match self {
            Self::Name => Self::State,
            Self::State => Self::Lag,
            Self::Lag => Self::Name,
        }
    }
}

/// The state of the screen.
#[derive(Clone, Debug)]
pub struct WatchScreen {
    /// Which formation.
    pub formation: FormationId,
    /// The order of the nodes.
    pub sort: NodeOrder,
    /// Whether the help is shown.
    pub help: bool,
    /// The colours.
    pub theme: ScreenTheme,
    /// The oldest event is visible, so there is nothing to scroll back to.
    at_oldest: bool,
    latest: GroupPicture,
    /// The data of a paused display.
    held: Option<GroupPicture>,
    /// Why the monitor is unavailable.
    trouble: Option<String>,
    /// The last visible event; `None`: always the newest.
    bottom: Option<u64>,
}

impl WatchScreen {
    /// An empty screen.
    pub fn new(formation: FormationId, theme: ScreenTheme) -> Self {
        Self {
            formation,
            theme,
            sort: NodeOrder::default(),
            help: false,
            at_oldest: false,
            latest: GroupPicture::default(),
            held: None,
            trouble: None,
            bottom: None,
        }
    }

    /// Applies an update.
    pub fn take(&mut self, news: WatchUpdate, at: ScreenTime) {
        if let WatchUpdate::Lost(why) = news {
            self.trouble = Some(why);
            return;
        }
        self.trouble = None;
        self.latest.true_at = at;
        match news {
            WatchUpdate::Formation(formation) => {
                let (sort, help) = (self.sort, self.help);
                *self = Self { sort, help, ..Self::new(formation, self.theme) };
                self.latest.true_at = at;
            }
            WatchUpdate::Status(status) => {
                self.latest.status = Some(*status);
                self.latest.came_at = at;
            }
            WatchUpdate::History(events) => self.latest.events = events.into(),
            WatchUpdate::Event(event) => self.latest.add(*event),
            WatchUpdate::Alive | WatchUpdate::Lost(_) => {}
        }
    }

    /// The data to display.
    pub fn picture(&self) -> &GroupPicture {
        self.held.as_ref().unwrap_or(&self.latest)
    }

    /// Pauses or resumes the display.
    pub fn pause(&mut self) {
        self.held = if self.held.is_some() { None } else { Some(self.latest.clone()) };
    }

    /// Whether the user has paused the display.
    pub fn picture_is_held(&self) -> bool {
        self.held.is_some()
    }

    /// For how long the user has paused the display.
    pub fn paused_for(&self, at: ScreenTime) -> Option<Duration> {
        Some(at.saturating_sub(self.held.as_ref()?.true_at))
    }

    /// The age of the data if the monitor is unavailable, and the reason.
    pub fn lost_for(&self, at: ScreenTime) -> Option<(Duration, &str)> {
        let ago = at.saturating_sub(self.latest.true_at);
        match &self.trouble {
            Some(why) => Some((ago, why)),
            None if ago >= OLD => Some((ago, "the monitor does not respond")),
            None => None,
        }
    }

    /// The index of the event for the last line; without events, that of the first to come.
    pub fn shown(&self) -> usize {
        self.bottom_index().unwrap_or_default()
    }

    /// Applies the result of drawing: how far the events can be scrolled.
    pub fn drawn(&mut self, drawn: DrawnEvents) {
        self.at_oldest = drawn.at_oldest;
        self.bottom = drawn.bottom;
    }

    /// Whether the events are scrolled back.
    pub fn is_scrolled(&self) -> bool {
        self.bottom.is_some()
    }

    /// Scrolls back by this number of events.
    pub fn older(&mut self, by: usize) {
        if let Some(index) = self.bottom_index()
            && !self.at_oldest
        {
            self.scroll_to(index.saturating_sub(by));
        }
    }

    /// Scrolls forward by this number of events; at the newest one, new events are shown as they arrive.
    pub fn newer(&mut self, by: usize) {
        if let Some(index) = self.bottom_index() {
            self.scroll_to(index.saturating_add(by));
        }
    }

    fn scroll_to(&mut self, index: usize) {
        let events = &self.picture().events;
        let is_newest = index.saturating_add(1) >= events.len();
        self.bottom = if is_newest { None } else { events.get(index).map(|event| event.id) };
    }

    /// The index of the last visible event; `None` if there are no events.
    fn bottom_index(&self) -> Option<usize> {
        let events = &self.picture().events;
        let newest = events.len().checked_sub(1)?;
        Some(match self.bottom {
            None => newest,
            // If that event has been discarded, use the oldest one.
            Some(id) => events.partition_point(|event| event.id < id).min(newest),
        })
    }
}

/// A node with its position in the tree.
#[derive(Debug)]
pub struct NodeBranch<'a> {
    /// The node.
    pub node: &'a NodeStatus,
    /// The tree lines before its name.
    pub lines: String,
    /// The tree lines before the rows below it.
    pub beside: String,
}

/// The nodes as a tree: the primary first, each node below its upstream. Nodes without a known upstream are at the
/// same level as the primary.
pub fn tree(status: &GroupStatus, sort: NodeOrder) -> Vec<NodeBranch<'_>> {
    let mut order: Vec<_> = status.nodes.iter().collect();
    order.sort_by_cached_key(|node| {
        let is_primary = status.primary.as_ref() == Some(&node.name);
        (!is_primary, node.role != "primary", sort_key(node, sort), node.name.clone())
    });
    let is_there = |node: &NodeStatus| {
        let upstream = node.upstream.as_ref();
        upstream.is_some_and(|name| status.nodes.iter().any(|other| other.name == *name))
    };
    let mut tree = Vec::new();
    let mut seen = BTreeSet::new();
    for root in order.iter().filter(|node| !is_there(node)) {
        grow(&mut tree, &mut seen, &order, (root, String::new(), String::new()));
    }
    // Two nodes that follow each other, which is possible for a moment.
    for root in &order {
        grow(&mut tree, &mut seen, &order, (root, String::new(), String::new()));
    }
    tree
}

fn grow<'a>(
    tree: &mut Vec<NodeBranch<'a>>,
    seen: &mut BTreeSet<u64>,
    order: &[&'a NodeStatus],
    (node, lines, beside): (&'a NodeStatus, String, String),
) {
    if !seen.insert(node.id.0) {
        return;
    }
    let below = |other: &&&NodeStatus| {
        other.upstream.as_ref() == Some(&node.name) && !seen.contains(&other.id.0)
    };
    let children: Vec<&'a NodeStatus> = order.iter().filter(below).copied().collect();
    let trunk = if children.is_empty() { "  " } else { "│ " };
    tree.push(NodeBranch { node, lines, beside: format!("{beside}{trunk}") });
    for (index, child) in children.iter().enumerate() {
        let is_last = index.saturating_add(1) == children.len();
        let (branch, past) = if is_last { ("└ ", "  ") } else { ("├ ", "│ ") };
        let lines = (format!("{beside}{branch}"), format!("{beside}{past}"));
        grow(tree, seen, order, (child, lines.0, lines.1));
    }
}

fn sort_key(node: &NodeStatus, sort: NodeOrder) -> (bool, String, Reverse<u64>) {
    let nothing = (false, String::new(), Reverse(0));
    match sort {
        NodeOrder::Name => nothing,
        NodeOrder::State => {
            let is_well = node.reported_state == node.goal_state && node.health == HealthLevel::Ok;
            (is_well, node.reported_state.to_string(), Reverse(0))
        }
        // An unknown lag sorts as the highest.
        NodeOrder::Lag => (
            false,
            String::new(),
            Reverse(
                node.lag_bytes
                    .unwrap_or(u64::MAX)
                    .saturating_add(node.replay.map_or(0, |it| it.bytes)),
            ),
        ),
    }
}

/// The styles of the screen. They are distinguishable without colours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScreenTheme {
    /// Whether colours are used.
    pub colours: bool,
}

impl ScreenTheme {
    /// Follows `NO_COLOR` (<https://no-color.org>).
    pub fn of_environment() -> Self {
        Self { colours: std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()) }
    }

    /// For headings, lines and times.
    pub const FRAME: Style = Style::new().add_modifier(Modifier::DIM);

    /// For a normal state.
    pub fn good(self) -> Style {
        if self.colours { Style::new().fg(Color::Green) } else { Style::new() }
    }

    /// For a state in transition, or a notable one.
    pub fn notable(self) -> Style {
        if self.colours { Style::new().fg(Color::Yellow) } else { Style::new().bold() }
    }

    /// For a state that needs an operator.
    pub fn bad(self) -> Style {
        if self.colours { Style::new().fg(Color::Red).bold() } else { Style::new().reversed() }
    }
}
