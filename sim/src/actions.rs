//! Each action of an operator, with arguments that a simulated group can accept. The walks draw from these lists.

use shared::api::{DeclarationRequest, OperatorAction};
use shared::application::ApplicationLogin;
use shared::backup::{BackupKind, RestoreTarget};
use shared::ids::{NodeName, SystemIdentifier, TimelineId};
use shared::lsn::Lsn;
use shared::settings::FormationKey;
use shared::site::SiteHost;
use shared::upgrade::UpgradeOptions;

/// An action, and the command that requests it.
pub type NamedAction = (&'static str, OperatorAction);

/// Defines the lists, and a `match` with one arm for each of their rows. So the build fails if an action is in no list.
macro_rules! action_lists {
    ($(
        $(#[$doc:meta])*
        $list:ident($($argument:ident: $type:ty)?) {
            $($command:literal => $action:ident $({ $($fields:tt)* })?,)*
        }
    )*) => {
        $(
            $(#[$doc])*
            pub fn $list($($argument: $type)?) -> Vec<NamedAction> {
                vec![$(($command, OperatorAction::$action $({ $($fields)* })?)),*]
            }
        )*

        #[expect(unreachable_patterns, reason = "some actions have several rows")]
        const _: fn(&OperatorAction) = |action| match action {
            $($(OperatorAction::$action { .. })|*)|* => {}
        };
    };
}

action_lists! {
    /// Those that name a node.
    on_node(node: &NodeName) {
        "promote" => Promote { node: node.clone() },
        "maintenance on" => Maintenance { node: node.clone(), on: true, allow_failover: true },
        "maintenance off" => Maintenance { node: node.clone(), on: false, allow_failover: true },
        "restart" => Restart { node: node.clone() },
        "reinit" => Reinit { node: node.clone() },
        "set node" => SetNode {
            node: node.clone(), key: "candidate-priority".into(), value: "60".into()
        },
    }

    /// Those that remove a node.
    drops(node: &NodeName) {
        "drop" => Drop { node: node.clone(), force: false, destroy: false, fenced: false },
        "drop --force" => Drop { node: node.clone(), force: true, destroy: false, fenced: false },
    }

    /// Those on a group that keep all commits.
    on_group() {
        "switchover" => Switchover { to: None },
        "failover" => Failover { allow_data_loss: false, fenced: false },
        "set formation" => SetFormation {
            key: "number-sync-standbys".into(), value: "1".into(), force: false
        },
        "config" => Configure {
            changes: [("app.color".into(), Some("red".into()))].into(),
            node: None, if_revision: None, by: None
        },
        "hba" => SetAccessRules {
            rules: vec!["host all all samenet scram-sha-256".into()], if_revision: None, by: None
        },
        "setup apply" => Declare { request: Box::new(declaration()) },
        "monitor turn" => MonitorTurn { host: "monitor".into(), on: true },
        "pause" => Pause,
        "resume" => Resume,
        "backup now" => Backup { kind: BackupKind::Full },
        "backup verify" => VerifyBackup { node: None },
        "accept archive" => AcceptArchive,
        "accept gap" => AcceptGap,
        "cancel" => Cancel { id: None },
        "app create" => CreateApplication { login: Box::new(login()), from: Vec::new() },
    }

    /// Those that give a group other data.
    on_data(timeline: TimelineId) {
        "failover with loss" => Failover { allow_data_loss: true, fenced: false },
        "restore" => Restore {
            target: RestoreTarget::Lsn(Lsn(1)), timeline: None, dry_run: false, in_place: false
        },
        "restore in place" => Restore {
            target: RestoreTarget::Latest, timeline: Some(timeline), dry_run: false, in_place: true
        },
        "accept timeline" => AcceptTimeline { timeline, reason: "a test".into(), fenced: false },
        "upgrade" => Upgrade { options: UPGRADE, keep: None },
        "upgrade finish" => FinishUpgrade,
        "upgrade rollback" => RollBackUpgrade { allow_data_loss: true },
    }

    /// Those on a site. `system` is the identifier in the key of the first one.
    on_site(system: SystemIdentifier) {
        "site init" => InitSite { name: "tokyo".into(), lease_ms: None },
        "site link" => SetSiteLink { hosts: vec![SiteHost { host: "tokyo".into(), port: 5432 }] },
        "site failover" => SetSiteFailover { automatic: true },
        "site demote" => DemoteSite,
        "site promote" => PromoteSite {
            allow_data_loss: false, fenced: false, lease_ms: None, new_archive: false
        },
        "site switchover" => SwitchSite,
        "site shutdown" => ShutDownSite,
        "site start" => StartSite,
        "drill" => BeginDrill { node: None, port: 6000 },
        "drill end" => EndDrill,
        "upgrade --key" => FollowUpgrade { to: 18, site: "tokyo".into(), system_identifier: system },
    }

    /// Those that begin and end the way back.
    on_way_back() {
        "setup undo" => WayBack { on: true },
        "resume --force" => WayBack { on: false },
    }
}

const UPGRADE: UpgradeOptions =
    UpgradeOptions { to: 18, dry_run: false, max_outage_ms: 2000, drop_logical: false };

/// `site promote`, without a statement about the other site.
pub fn promote_site(allow_data_loss: bool) -> OperatorAction {
    OperatorAction::PromoteSite {
        allow_data_loss,
        fenced: false,
        lease_ms: None,
        new_archive: false,
    }
}

fn declaration() -> DeclarationRequest {
    let mut request = DeclarationRequest::default();
    request.declaration.settings.insert(FormationKey::NumberSyncStandbys, "1".into());
    request.declaration.monitors.insert("monitor".into());
    request
}

#[expect(clippy::expect_used, reason = "constants")]
fn login() -> ApplicationLogin {
    ApplicationLogin {
        user: "shop".parse().expect("a valid name"),
        database: "shop".parse().expect("a valid name"),
        verifier: "SCRAM-SHA-256$4096:c2FsdA==$a2V5:a2V5".to_owned(),
        replaces_password: false,
        must_exist: false,
    }
}
