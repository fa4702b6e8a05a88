//! The link without the rest of a keeper, for tests and benchmarks.

use super::MonitorLink;
use super::health::HealthFindings;
use super::state::LinkState;
use crate::fencing::guard::LeaseGuard;
use crate::state::attachment::MonitorAttachment;
use client::MonitorClient;
use program::tasks::spawn_to_end;
use shared::api::{JoinRequest, NodeIdentity};
use shared::report::NodeReport;
use tokio::sync::watch;

/// A running link. It ends when this is dropped.
#[derive(Debug)]
pub struct ScriptedLink {
    /// The answers.
    pub state: watch::Receiver<LinkState>,
    /// The report; a notification sends it at once.
    pub outgoing: watch::Sender<Option<NodeReport>>,
    /// The monitor that an operator has set.
    pub attachment: watch::Sender<MonitorAttachment>,
    /// What the answers have granted.
    pub lease: LeaseGuard,
    _health: watch::Sender<HealthFindings>,
}

impl ScriptedLink {
    /// Begins to send this report.
    pub fn start(
        client: MonitorClient,
        identity: NodeIdentity,
        join: JoinRequest,
        report: NodeReport,
    ) -> Self {
        let (outgoing, attachment) = (watch::Sender::new(Some(report)), watch::Sender::default());
        let (link_state, state) = watch::channel(LinkState::default());
        let (health, lease) = (watch::Sender::default(), LeaseGuard::default());
        let link = MonitorLink {
            balancer_checks: watch::Sender::default().subscribe(),
            client,
            identity,
            keeper: join.process.id.clone(),
            join: join.into(),
            attachment: attachment.subscribe(),
            outgoing: outgoing.subscribe(),
            observed_at: None,
            health: health.subscribe(),
            link_state,
            lease: lease.clone(),
        };
        spawn_to_end(link.run());
        Self { state, outgoing, attachment, lease, _health: health }
    }
}
