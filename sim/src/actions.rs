//! Each action of an operator, with arguments that a simulated group can accept.

use shared::api::OperatorAction;
use shared::application::ApplicationLogin;
use shared::backup::{BackupKind, RestoreTarget};
use shared::ids::{NodeName, SystemIdentifier, TimelineId};
use shared::lsn::Lsn;
use shared::site::SiteHost;
use shared::upgrade::UpgradeOptions;

/// An action, and the command that requests it.
pub type NamedAction = (&'static str, OperatorAction);

/// Those that name a node.
pub fn on_node(node: &NodeName) -> Vec<NamedAction> {
    let node = || node.clone();
    let maintenance = |on| OperatorAction::Maintenance { node: node(), on, allow_failover: true };
    let (key, value) = ("candidate-priority".to_owned(), "60".to_owned());
    vec![
        ("promote", OperatorAction::Promote { node: node() }),
        ("maintenance on", maintenance(true)),
        ("maintenance off", maintenance(false)),
        ("restart", OperatorAction::Restart { node: node() }),
        ("reinit", OperatorAction::Reinit { node: node() }),
        ("set node", OperatorAction::SetNode { node: node(), key, value }),
    ]
}

/// Those that remove a node.
pub fn drops(node: &NodeName) -> Vec<NamedAction> {
    let drop =
        |force| OperatorAction::Drop { node: node.clone(), force, destroy: false, fenced: false };
    vec![("drop", drop(false)), ("drop --force", drop(true))]
}

/// Those on a group that keep all commits.
pub fn on_group() -> Vec<NamedAction> {
    let (key, value) = ("number-sync-standbys".to_owned(), "1".to_owned());
    let changes = [("app.color".to_owned(), Some("red".to_owned()))].into();
    let rules = vec!["host all all samenet scram-sha-256".to_owned()];
    let mut all = vec![
        ("switchover", OperatorAction::Switchover { to: None }),
        ("failover", OperatorAction::Failover { allow_data_loss: false, fenced: false }),
        ("set formation", OperatorAction::SetFormation { key, value, force: false }),
        ("config", OperatorAction::Configure { node: None, changes, if_revision: None, by: None }),
        ("hba", OperatorAction::SetAccessRules { rules, if_revision: None, by: None }),
        ("pause", OperatorAction::Pause),
        ("resume", OperatorAction::Resume),
        ("backup now", OperatorAction::Backup { kind: BackupKind::Full }),
        ("backup verify", OperatorAction::VerifyBackup { node: None }),
        ("accept archive", OperatorAction::AcceptArchive),
        ("accept gap", OperatorAction::AcceptGap),
        ("cancel", OperatorAction::Cancel { id: None }),
    ];
    all.extend(create_application().map(|action| ("app create", action)));
    all
}

/// Those that give a group other data.
pub fn on_data(timeline: TimelineId) -> Vec<NamedAction> {
    let (target, reason) = (RestoreTarget::Lsn(Lsn(1)), "a test".to_owned());
    let options =
        UpgradeOptions { to: 18, dry_run: false, max_outage_ms: 2000, drop_logical: false };
    vec![
        ("failover with loss", OperatorAction::Failover { allow_data_loss: true, fenced: false }),
        (
            "restore",
            OperatorAction::Restore { target, timeline: None, dry_run: false, in_place: false },
        ),
        (
            "restore in place",
            OperatorAction::Restore {
                target: RestoreTarget::Latest,
                timeline: Some(timeline),
                dry_run: false,
                in_place: true,
            },
        ),
        ("accept timeline", OperatorAction::AcceptTimeline { timeline, reason, fenced: false }),
        ("upgrade", OperatorAction::Upgrade { options, keep: None }),
        ("upgrade finish", OperatorAction::FinishUpgrade),
        ("upgrade rollback", OperatorAction::RollBackUpgrade { allow_data_loss: true }),
    ]
}

/// Those on a site. `system` is the identifier in the key of the first one.
pub fn on_site(system: SystemIdentifier) -> Vec<NamedAction> {
    let tokyo = || "tokyo".to_owned();
    let hosts = vec![SiteHost { host: tokyo(), port: 5432 }];
    let follow = OperatorAction::FollowUpgrade { to: 18, site: tokyo(), system_identifier: system };
    vec![
        ("site init", OperatorAction::InitSite { name: tokyo(), lease_ms: None }),
        ("site link", OperatorAction::SetSiteLink { hosts }),
        ("site failover", OperatorAction::SetSiteFailover { automatic: true }),
        ("site demote", OperatorAction::DemoteSite),
        ("site promote", promote_site(false)),
        ("site switchover", OperatorAction::SwitchSite),
        ("site shutdown", OperatorAction::ShutDownSite),
        ("site start", OperatorAction::StartSite),
        ("drill", OperatorAction::BeginDrill { node: None, port: 6000 }),
        ("drill end", OperatorAction::EndDrill),
        ("upgrade --key", follow),
    ]
}

/// `site promote`, without a statement about the other site.
pub fn promote_site(allow_data_loss: bool) -> OperatorAction {
    OperatorAction::PromoteSite {
        allow_data_loss,
        fenced: false,
        lease_ms: None,
        new_archive: false,
    }
}

fn create_application() -> Option<OperatorAction> {
    let login = ApplicationLogin {
        user: "shop".parse().ok()?,
        database: "shop".parse().ok()?,
        verifier: "SCRAM-SHA-256$4096:c2FsdA==$a2V5:a2V5".to_owned(),
        replaces_password: false,
        must_exist: false,
    };
    Some(OperatorAction::CreateApplication { login: Box::new(login), from: Vec::new() })
}
