//! The link without the rest of a keeper, for tests and benchmarks.

use super::{LinkNews, MonitorLink};
use crate::attachment::MonitorAttachment;
use crate::guard::LeaseGuard;
use crate::health::HealthFindings;
use ctl::client::MonitorClient;
use shared::api::{JoinRequest, NodeIdentity};
use shared::report::NodeReport;
use tokio::sync::watch;

/// A running link. It ends when this is dropped.
#[derive(Debug)]
pub struct ScriptedLink {
    /// The answers.
    pub news: watch::Receiver<LinkNews>,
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
        let (heard, news) = watch::channel(LinkNews::default());
        let (health, lease) = (watch::Sender::default(), LeaseGuard::default());
        let link = MonitorLink {
            client,
            identity,
            join: join.into(),
            attachment: attachment.subscribe(),
            keeper: "scripted".to_owned(),
            outgoing: outgoing.subscribe(),
            health: health.subscribe(),
            heard,
            lease: lease.clone(),
        };
        tokio::spawn(link.run());
        Self { news, outgoing, attachment, lease, _health: health }
    }
}
