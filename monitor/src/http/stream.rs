//! Server-sent events: the event log as it grows and, on request, the status as it changes.
//!
//! Log positions and lags change without a new revision, so every observation of the group wakes the clients that
//! follow the status. No status is sent twice, and none within the shortest interval after the previous one.

use super::events::read;
use super::extract::{PathPart, UrlParameters};
use super::{HttpResult, HttpState, UNBUFFERED};
use crate::group::GroupHandle;
use crate::service::MonitorService;
use crate::store::RecordStore;
use axum::response::sse::{Event as SseEvent, KeepAlive};
use axum::response::{IntoResponse, Sse};
use fsm::Millis;
use fsm::advice::status;
use fsm::group::GroupSnapshot;
use serde::Deserialize;
use shared::api::GroupStatus;
use shared::event::GroupEvent;
use shared::ids::{FormationId, NodeId};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// How many events are read at once.
const BATCH: u32 = 256;
/// The delay after a database error.
const PAUSE: Duration = Duration::from_secs(1);
/// The shortest time between two statuses.
const SHORTEST: Duration = Duration::from_millis(250);
/// The interval of keepalive comments. A client that receives nothing for several intervals can treat the connection
/// as lost.
const SIGN_OF_LIFE: Duration = Duration::from_secs(1);

/// `?after=ID&status=true`.
#[derive(Deserialize)]
pub(super) struct StreamParameters {
    after: Option<u64>,
    #[serde(default)]
    status: bool,
}

/// A message to the client.
enum SentPart {
    Event(Arc<GroupEvent>),
    Status(Box<GroupStatus>),
}

impl SentPart {
    /// A status has no id, so a browser's last event id remains that of an event.
    fn into_event(self) -> SseEvent {
        match self {
            Self::Event(event) => SseEvent::default()
                .id(event.id.to_string())
                .event(&event.kind)
                .data(serde_json::to_string(&*event).unwrap_or_default()),
            Self::Status(status) => SseEvent::default()
                .event("status")
                .data(serde_json::to_string(&*status).unwrap_or_default()),
        }
    }
}

/// A client that follows the stream.
struct StreamFollower {
    store: RecordStore,
    group: GroupHandle,
    formation: FormationId,
    after: u64,
    read: VecDeque<Arc<GroupEvent>>,
    pictures: Option<SentStatuses>,
    stopping: watch::Receiver<bool>,
}

impl StreamFollower {
    /// The next message, events first; `None` when the formation is dropped or the process ends.
    async fn next(&mut self) -> Option<SentPart> {
        loop {
            if let Some(event) = self.read.pop_front() {
                self.after = event.id;
                return Some(SentPart::Event(event));
            }
            let mut watched = self.group.watch();
            let after = self.after;
            tokio::select! {
                biased;
                _ = self.stopping.wait_for(|stopping| *stopping) => return None,
                woken = watched.wait_for(|watched| watched.newest_event > after) => { woken.ok()?; }
                status = next_status(self.pictures.as_mut(), &self.group) => {
                    return status.map(Box::new).map(SentPart::Status);
                }
            }
            match read(&self.store, &self.group, (&self.formation, after), BATCH).await {
                Ok(events) if !events.is_empty() => self.read.extend(events),
                Ok(_) | Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    }
}

/// Waits forever if the client did not request the status.
async fn next_status(
    pictures: Option<&mut SentStatuses>,
    group: &GroupHandle,
) -> Option<GroupStatus> {
    match pictures {
        Some(pictures) => pictures.next(group).await,
        None => std::future::pending().await,
    }
}

/// The statuses for a client.
struct SentStatuses {
    service: Arc<MonitorService>,
    seen: watch::Receiver<u64>,
    /// Something was observed since the last status.
    due: bool,
    not_before: Instant,
    last: Option<StatusEssence>,
}

/// The parts of a status that are compared: the mere passing of time is no change.
#[derive(PartialEq)]
struct StatusEssence {
    status: GroupStatus,
    reported: Vec<(NodeId, Millis)>,
}

impl SentStatuses {
    /// Starts with the present status.
    fn new(service: &Arc<MonitorService>, group: &GroupHandle) -> Self {
        Self {
            service: Arc::clone(service),
            seen: group.seen(),
            due: true,
            not_before: Instant::now(),
            last: None,
        }
    }

    /// The next status that differs from the last; `None` when the formation is dropped. Cancel-safe.
    async fn next(&mut self, group: &GroupHandle) -> Option<GroupStatus> {
        loop {
            if !self.due {
                self.seen.changed().await.ok()?;
                self.due = true;
            }
            tokio::time::sleep_until(self.not_before).await;
            // Later observations belong to the next status.
            self.seen.mark_unchanged();
            let inspected = group.inspect(|group| (status_of(group), group.timers));
            let ((mut status, mut essence), timers) = inspected.await.ok()?;
            status.monitors =
                self.service.monitors_for(&timers, !status.nodes.is_empty()).map(Box::new);
            let mut warnings = group.warnings();
            warnings.extend(status.monitors.iter().flat_map(|list| list.warnings.clone()));
            essence.status.warnings.extend_from_slice(&warnings);
            status.warnings.extend(warnings);
            self.due = false;
            self.not_before = Instant::now() + SHORTEST;
            if self.last.as_ref() != Some(&essence) {
                self.last = Some(essence);
                return Some(status);
            }
        }
    }
}

fn status_of(group: &GroupSnapshot<'_>) -> (GroupStatus, StatusEssence) {
    let status = status(group);
    let mut timeless = status.clone();
    timeless.taken_at = None;
    timeless.lease_left = None;
    for node in &mut timeless.nodes {
        node.health_checked_at = None;
        node.last_report_at = None;
    }
    let reported =
        group.view.nodes.iter().map(|(id, evidence)| (*id, evidence.reported_at)).collect();
    (status, StatusEssence { status: timeless, reported })
}

/// `GET .../stream`: from the present on, or after an id.
pub(super) async fn stream(
    service: HttpState,
    path: PathPart,
    UrlParameters(parameters): UrlParameters<StreamParameters>,
    headers: axum::http::HeaderMap,
) -> HttpResult<impl IntoResponse> {
    let formation: FormationId = path.parse("formation")?;
    let group = service.group(&formation)?;
    // A browser that reconnects sends the id of its last event.
    let seen = headers.get("last-event-id").and_then(|id| id.to_str().ok()?.parse().ok());
    let newest = group.watch().borrow().newest_event;
    let follower = StreamFollower {
        store: service.store()?.clone(),
        after: seen.or(parameters.after).unwrap_or(newest),
        pictures: parameters.status.then(|| SentStatuses::new(&service, &group)),
        group,
        formation,
        read: VecDeque::new(),
        stopping: service.stopping(),
    };
    let sent = futures::stream::unfold(follower, |mut follower| async {
        let sent = follower.next().await?;
        Some((Ok::<_, !>(sent.into_event()), follower))
    });
    Ok(([UNBUFFERED], Sse::new(sent).keep_alive(KeepAlive::new().interval(SIGN_OF_LIFE))))
}
