//! The dashboard's files, which contain no data, and the stream of its content, which needs the role viewer.

use super::explanations::on_a_copy;
use super::extract::UrlParameters;
use super::{HttpResult, HttpState};
use crate::access::Requester;
use crate::dashboard::{self, FormationLine, GroupHistory, GroupPage};
use crate::group::GroupHandle;
use crate::service::MonitorService;
use crate::verdict::MonitorVerdict;
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::response::sse::Event;
use axum::response::{IntoResponse, Sse};
use axum::routing::get;
use axum::{Extension, Router};
use fsm::group::GroupSnapshot;
use futures::StreamExt as _;
use futures::stream::{iter, unfold};
use maud::Markup;
use serde::Deserialize;
use shared::advice::AdviceTarget;
use shared::api::{ApiError, TokenRole};
use shared::ids::{FormationId, NodeName};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The page loads nothing from other hosts, and no other page can frame its buttons.
const POLICY: &str = "default-src 'self'; img-src data:; base-uri 'none'; frame-ancestors 'none'";
/// A decision is shown at once. Positions and ages change continuously, and are shown at this interval.
const REFRESH: Duration = Duration::from_secs(1);
/// The limits of the pause after each content, which is ten times what it took.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(3));
/// The browser then connects again, and its token is checked.
const STREAM_SPAN: Duration = Duration::from_secs(30);
const EVENTS: u32 = 40;
const CHANGES: u32 = 5;

pub(super) fn files() -> Router<Arc<MonitorService>> {
    dashboard::FILES.into_iter().fold(Router::new(), |router, (path, kind, text)| {
        let headers =
            [(CONTENT_TYPE, kind), (CONTENT_SECURITY_POLICY, POLICY), (CACHE_CONTROL, "no-cache")];
        router.route(path, get((headers, text)))
    })
}

/// `?formation=NAME&if_dies=NODE`, or `?find=TEXT` for the list.
#[derive(Deserialize)]
pub(super) struct PageParameters {
    formation: Option<FormationId>,
    if_dies: Option<NodeName>,
    find: Option<String>,
}

/// `GET /dashboard/stream`: each event is the whole content, as HTML.
pub(super) async fn stream(
    service: HttpState,
    Extension(requester): Extension<Requester>,
    UrlParameters(mut wanted): UrlParameters<PageParameters>,
) -> HttpResult<impl IntoResponse> {
    if wanted.formation.is_none()
        && wanted.find.is_none()
        && let [(only, _)] = &service.groups()?[..]
    {
        wanted.formation = Some(only.clone());
    }
    let group = wanted.formation.as_ref().map(|name| service.group(name)).transpose()?;
    let (mut stopping, may_act) =
        (service.stopping(), requester.role.includes(TokenRole::Operator));
    let history = GroupHistory::default();
    let mut page =
        OpenPage { service: service.0, group, wanted, may_act, history, took: Duration::ZERO };
    let first = page.render().await?;
    let later = unfold(page, |mut page| async {
        page.changed().await;
        Some((page.render().await.ok()?, page))
    });
    let ended = async move { drop(timeout(STREAM_SPAN, stopping.wait_for(|it| *it)).await) };
    let event = |content: Markup| Ok::<_, !>(Event::default().data(content.0.replace('\r', "")));
    Ok(([super::UNBUFFERED], Sse::new(iter([first]).chain(later).take_until(ended).map(event))))
}

struct OpenPage {
    service: Arc<MonitorService>,
    /// `None`: the list of formations.
    group: Option<GroupHandle>,
    wanted: PageParameters,
    may_act: bool,
    history: GroupHistory,
    took: Duration,
}

impl OpenPage {
    async fn changed(&self) {
        sleep((self.took * 10).clamp(PAUSE.0, PAUSE.1)).await;
        let Some(group) = &self.group else { return sleep(REFRESH).await };
        drop(
            timeout(REFRESH, group.watch().wait_for(|it| it.newest_event > self.history.newest()))
                .await,
        );
    }

    async fn render(&mut self) -> Result<Markup, ApiError> {
        let begun = Instant::now();
        let content = if let Some(group) = self.group.clone() {
            self.render_group(&group).await?
        } else {
            let verdict = Arc::new(MonitorVerdict::of(&self.service));
            let lines =
                self.service.inspect_all(move |group| FormationLine::of(group, &verdict)).await?;
            dashboard::overview(
                lines,
                self.wanted.find.as_deref().unwrap_or_default(),
                &self.service.monitor_list(),
            )
        };
        self.took = begun.elapsed();
        Ok(content)
    }

    async fn render_group(&mut self, group: &GroupHandle) -> Result<Markup, ApiError> {
        let if_dies = self.wanted.if_dies.clone();
        let verdict = MonitorVerdict::of(&self.service);
        let page =
            move |group: &GroupSnapshot<'_>| Ok(GroupPage::of(group, if_dies.as_ref(), &verdict));
        let mut page = on_a_copy(group, page).await?;
        page.lags = self.service.lags.of(&page.status.formation);
        self.service.complete_status(group, &mut page.status, &page.timers);
        if self.service.readiness().ready
            && group.watch().borrow().newest_event > self.history.newest()
        {
            let (store, name) = (self.service.store()?, &page.status.formation);
            let read = async {
                tokio::try_join!(
                    store.newest_events(name, EVENTS),
                    store.newest_changes(name, CHANGES)
                )
            };
            if let Ok(Ok((events, changes))) = timeout(REFRESH, read).await {
                self.history = GroupHistory { events, changes };
            }
        }
        let mut content = page.render(&self.history, self.may_act);
        if self.service.groups()?.len() > 1 || page.status.formation.as_str() != "default" {
            content.0 = AdviceTarget::of_formation(&page.status.formation).complete(&content.0);
        }
        Ok(content)
    }
}
