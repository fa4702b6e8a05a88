//! Keeps two Services of Kubernetes at the right nodes, by their `EndpointSlice` objects. `fsm::group::routing` decides.
//!
//! What must hold: a former leader cannot undo a change. Each write carries the ticket, which every new leader raises,
//! and the version of the slice that was read. A higher ticket may be that of the cluster that this one was restored
//! from, so such a slice is written only if a majority has confirmed this leader after the read.
//!
//! A selector would need a write to the label of each pod, and a former leader could undo some of those writes.

mod api;

pub(crate) use api::KubernetesApi;

use crate::group::GroupHandle;
use crate::leadership::{LeadPeriod, Leadership};
use api::{EndpointSlice, SliceAuthor};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// The pause after an error, and the longest time between two evaluations.
pub(crate) const RETRY: Duration = Duration::from_millis(500);

/// How often a slice is read again, since other programs may change it.
const COMPARISON: Duration = Duration::from_secs(5);

/// The least time between a change and one for reads: kube-proxy applies changes once a second.
const READS_PAUSE: Duration = Duration::from_secs(1);

/// The names of the slices.
#[derive(Clone, Debug)]
pub(crate) struct ServiceNames {
    pub writes: Option<String>,
    pub reads: Option<String>,
}

/// By the name of a Service, why it may lead to the wrong nodes.
pub(crate) type ServiceProblems = BTreeMap<String, Option<String>>;

/// Writes the slices, until the task of the group ends. The two do not wait for each other's requests.
pub(crate) async fn follow(
    api: &KubernetesApi,
    names: &ServiceNames,
    (group, leadership, period): (&GroupHandle, &Leadership, LeadPeriod),
    problems: &watch::Sender<ServiceProblems>,
) {
    let changed_at = watch::Sender::new(Instant::now());
    let keep = async |name: &Option<String>, is_for_reads: bool| match name {
        Some(name) => {
            let (known, error) = (None, None);
            let changed_at = &changed_at;
            SliceWriter { api, leadership, period, name, is_for_reads, changed_at, known, error }
                .run(group, problems)
                .await;
        }
        None => std::future::pending().await,
    };
    tokio::select! {
        biased;
        () = keep(&names.writes, false) => {}
        () = keep(&names.reads, true) => {}
    }
}

struct SliceWriter<'a> {
    api: &'a KubernetesApi,
    leadership: &'a Leadership,
    period: LeadPeriod,
    name: &'a str,
    is_for_reads: bool,
    /// When either slice was last changed.
    changed_at: &'a watch::Sender<Instant>,
    /// The slice as it was last read or written, so that a change of the primary needs one request.
    known: Option<(EndpointSlice, Instant)>,
    error: Option<String>,
}

impl SliceWriter<'_> {
    async fn run(mut self, group: &GroupHandle, problems: &watch::Sender<ServiceProblems>) {
        let mut seen = group.seen();
        while let Ok((routes, author)) =
            group.inspect(|group| (group.client_routes(), SliceAuthor::of(group.record))).await
        {
            let hosts = if self.is_for_reads { routes.reads } else { routes.writes };
            let error = self.update(hosts, author).await.err().map(|why| {
                format!(
                    "the Service {} of Kubernetes may lead to the wrong nodes: {why}",
                    self.name
                )
            });
            if error != self.error {
                if let Some(error) = &error {
                    tracing::warn!("{error}");
                }
                problems.send_modify(|all| drop(all.insert(self.name.to_owned(), error.clone())));
                self.error = error;
            }
            if self.error.is_some() {
                sleep(RETRY).await;
            } else {
                drop(timeout(RETRY, seen.changed()).await);
            }
        }
    }

    async fn update(
        &mut self,
        hosts: Option<BTreeSet<String>>,
        author: SliceAuthor,
    ) -> Result<(), String> {
        let (mut slice, read_at) = match self.known.take() {
            Some((slice, at)) if at.elapsed() < COMPARISON => (slice, at),
            Some(_) | None => (self.api.read_or_create(self.name).await?, Instant::now()),
        };
        let may_change = !self.is_for_reads || self.changed_at.borrow().elapsed() >= READS_PAUSE;
        if let Some(hosts) = hosts
            && may_change
            && slice.needs(&hosts, &author)?
            && (!slice.is_newer_than(&author)
                || self.leadership.confirm(self.period, Instant::now()).await)
        {
            slice = self.api.write(self.name, &slice, &hosts, &author).await?;
            self.changed_at.send_replace(Instant::now());
            let hosts = Vec::from_iter(hosts).join(", ");
            let hosts = if hosts.is_empty() { "no node" } else { &hosts };
            tracing::info!("the Service {} now leads to {hosts}", self.name);
        }
        self.known = Some((slice, read_at));
        Ok(())
    }
}
