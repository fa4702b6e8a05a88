//! The rotation of the roles' passwords. The monitor only stores them: each keeper gets them with its next answer, and
//! that of the primary changes the roles.

use super::MonitorService;
use crate::error::store_failed;
use crate::group::GroupHandle;
use crate::store::StoreEntry;
use fsm::group::{GroupRecord, GroupSnapshot};
use fsm::operations::conflicts::WantedWork;
use net::token::new_secret;
use shared::api::{ApiError, ErrorReason, PasswordChange, RolePasswords, RotatePasswords};
use shared::ids::{FormationId, NodeId, NodeName};
use shared::report::HeldPasswords;

impl MonitorService {
    /// Gives a formation new passwords, or those of another site.
    pub(crate) async fn rotate_passwords(
        &self,
        formation: &FormationId,
        wanted: RotatePasswords,
    ) -> Result<(), ApiError> {
        let (group, _replacing) = (self.group(formation)?, self.replacing.lock().await);
        let passwords = wanted.key.as_ref().map_or_else(new_passwords, |key| key.passwords.clone());
        let checked = group.inspect(move |group| {
            check_sites(group.record, &wanted)?;
            group.allows(WantedWork::Passwords)?;
            check_keepers(group)
        });
        checked.await??;
        let entry = StoreEntry::PasswordsChanged {
            formation: formation.clone(),
            passwords: passwords.clone(),
        };
        self.store()?.apply(&entry).await.map_err(|error| store_failed(&error))?;
        group.context().passwords.set(passwords);
        Ok(())
    }
}

/// How far the present passwords have come.
pub(crate) async fn password_change(group: &GroupHandle) -> Result<PasswordChange, ApiError> {
    let tag = group.context().passwords.present().tag();
    let change = group.inspect(move |group| {
        let is_standby_cluster = group.record.is_following();
        let has_them =
            |held: HeldPasswords| held.tag == tag && (is_standby_cluster || !held.is_pending);
        let waiting_for = names_of(group, |id| !held_by(group, id).is_some_and(has_them));
        PasswordChange { done: waiting_for.is_empty(), waiting_for, is_standby_cluster }
    });
    change.await
}

pub(super) fn new_passwords() -> RolePasswords {
    RolePasswords { replicator: new_secret(), monitor: new_secret(), keeper: new_secret() }
}

fn held_by(group: &GroupSnapshot<'_>, id: NodeId) -> Option<HeldPasswords> {
    group.report(id)?.readiness.as_ref()?.passwords
}

fn names_of(group: &GroupSnapshot<'_>, is_meant: impl Fn(NodeId) -> bool) -> Vec<NodeName> {
    let nodes = group.record.nodes.iter().filter(|(id, _)| is_meant(**id));
    nodes.map(|(_, node)| node.name.clone()).collect()
}

/// A server that runs without its keeper would stay with the former passwords, and one that has left the house must not
/// learn the new ones.
fn check_keepers(group: &GroupSnapshot<'_>) -> Result<(), ApiError> {
    if let Some(why) = group.record.quarantine() {
        let message = format!("{why}: wait for the end of the quarantine");
        return Err(ApiError::new(ErrorReason::NotInQuarantine, message));
    }
    let refuse = |reason, names: Vec<NodeName>, what: &str| {
        let Some(first) = names.first() else { return Ok(()) };
        let message = format!("the keeper of {first} {what}");
        Err(ApiError::about(reason, message, &names.iter().collect::<Vec<_>>()))
    };
    refuse(
        ErrorReason::NotReporting,
        names_of(group, |id| !group.is_reporting(id)),
        "does not report: start it, or drop the node if it is lost, since its secret would get the new passwords",
    )
}

/// All sites replay the roles of the active one, so their keepers need the passwords first.
fn check_sites(record: &GroupRecord, wanted: &RotatePasswords) -> Result<(), ApiError> {
    let refuse = |message: &str| Err(ApiError::new(ErrorReason::OtherCluster, message));
    let is_active = record.site.is_some() && !record.is_following();
    match &wanted.key {
        None if is_active && !wanted.alone => refuse(
            "other sites have the same roles: rotate the passwords at a standby site first, and use its site key here with --key; if there is none, use --alone",
        ),
        Some(key) if record.system_identifier.is_some_and(|own| own != key.system_identifier) => {
            refuse("this is the key of another cluster: use that of a site of this one")
        }
        Some(key) if record.site.as_ref().is_some_and(|own| own.name == key.site) => {
            refuse("this is the key of this site: use that of the site that has the new passwords")
        }
        Some(key) if !key.passwords.are_usable() => Err(ApiError::new(
            ErrorReason::BadValue,
            "the passwords in this key were changed: use the output of 'pgtandem-keeper site-key'",
        )),
        Some(_) | None => Ok(()),
    }
}
