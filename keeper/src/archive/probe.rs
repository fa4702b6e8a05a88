//! Tries regularly, and for `pgtandem check`, what this node needs of the archive as a primary: whose it is, and whether
//! files can be stored and read back. `fsm::node::owner` decides what follows from the owner.

use super::condition::FailingWork;
use super::direct;
use super::gate::ArchiveGate;
use super::stanza;
use crate::engine::error::ArchiveError;
use fsm::node::archive::{is_confirmed_primary, is_undeclared};
use fsm::node::owner::ArchiveOwner;
use fsm::node::view::PersistedState;
use shared::Timestamp;
use shared::backoff::RetryDelays;
use shared::ids::SiteTerm;
use shared::site::{DeclaredTerm, SiteBeat, SiteNumber};
use std::sync::Arc;
use std::time::Duration;

/// Has the name of the owner. Like the other files here it is named as a beat, since push commands replace those.
const OWNER: &str = "pgtandem.beat.owner";
/// The name of a WAL file that no archive has.
const NO_FILE: &str = "FFFFFFFF.history";
/// Each probe starts some programs.
const INTERVAL: Duration = Duration::from_mins(5);
/// The first and the longest pause after a failure. Archiving may wait for the next probe.
const RETRY: RetryDelays = RetryDelays::from_millis(1000, 10_000);
/// So many failures in a row are reported. A new archive fails until the primary has created its stanza.
const LASTING: u32 = 5;

/// With the longest lease, a site writes two beats in this time.
const LIVING_MINUTES: i64 = 10;

/// Runs until the keeper ends.
pub(super) async fn run_loop(gate: Arc<ArchiveGate>) {
    let mut failures = 0;
    loop {
        let occasion = occasion_of(&gate);
        let check = gate.orders.borrow().as_ref().and_then(|orders| orders.check);
        let mut result = probe(&gate).await;
        let mut is_unreadable = false;
        if result.is_err() {
            is_unreadable =
                direct::fetch(&gate, NO_FILE).await.is_err_and(|error| !error.is_partly_read());
            result = stanza::why_missing(&gate).await.map_or(result, Err);
        }
        let result = result.map_err(|error| error.to_string());
        failures = if result.is_ok() { 0 } else { LASTING.min(failures + 1) };
        gate.condition.send_modify(|condition| {
            let is_due =
                failures == LASTING || condition.checked != check || condition.probe.is_some();
            condition.probe = if is_due { result.err() } else { None };
            (condition.checked, condition.is_unreadable) = (check, is_due && is_unreadable);
        });
        let pause = if failures == 0 { INTERVAL } else { RETRY.after(failures) };
        drop(tokio::time::timeout(pause, next_occasion(&gate, occasion)).await);
    }
}

/// What causes a probe and a listing at once if it changes: the role of this node, and the monitor's orders.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct ProbeOccasion(Option<[bool; 4]>, Option<(Option<u64>, bool, Option<Timestamp>)>);

pub(super) async fn next_occasion(gate: &ArchiveGate, before: ProbeOccasion) {
    let (mut facts, mut orders) = (gate.facts.clone(), gate.orders.subscribe());
    while occasion_of(gate) == before {
        tokio::select! {
            Ok(()) = facts.changed() => {}
            _ = orders.changed() => {}
        }
    }
}

pub(super) fn occasion_of(gate: &ArchiveGate) -> ProbeOccasion {
    let role = gate.facts.borrow().as_ref().map(|facts| {
        let assignment = &facts.persisted.assignment;
        [
            assignment.archive.is_some(),
            assignment.site.is_some(),
            writes(&facts.persisted),
            facts.rebuilding,
        ]
    });
    let orders = gate.orders.borrow();
    ProbeOccasion(
        role,
        orders.as_ref().map(|orders| {
            (
                orders.check,
                orders.assigned.listed.is_some(),
                orders.assigned.failed_tests.last().map(|(_, at)| *at),
            )
        }),
    )
}

pub(super) fn writes(persisted: &PersistedState) -> bool {
    is_confirmed_primary(persisted) && !is_undeclared(persisted)
}

async fn probe(gate: &ArchiveGate) -> Result<(), ArchiveError> {
    // pgBackRest needs the control file.
    let facts = gate.facts.borrow().clone().filter(|facts| !facts.rebuilding);
    let Some(persisted) = facts.map(|facts| facts.persisted) else { return Ok(()) };
    // The first primary creates the stanza.
    if persisted.assignment.follows_outside()
        || persisted.own.is_some_and(|own| persisted.assignment.versions.keeps(own))
    {
        return Ok(());
    }
    check_owner(gate).await?;
    let site = persisted.assignment.site.as_deref();
    // Commands need to store other files than WAL only for sites.
    let may_write =
        site.map_or(gate.archive.is_pgbackrest(), |site| !site.read_only && !site.is_undeclared);
    if may_write && persisted.assignment.archive.is_some() {
        let number = site.map_or(0, |site| u8::from(site.number));
        let file = format!("pgtandem.beat.probe.{number}.{}", persisted.own.unwrap_or_default());
        store_checked(gate, &file, &chrono::Utc::now().to_rfc3339()).await?;
    }
    let stanza = gate.archive.stanza().map(str::to_owned);
    if gate.condition.borrow().known.stanza != stanza {
        gate.remember(|known| known.stanza = stanza).await;
    }
    Ok(())
}

/// Reads whose archive it is, and fails if it is not this group's. The primary names its group there.
pub(super) async fn check_owner(gate: &ArchiveGate) -> Result<(), ArchiveError> {
    let _naming = gate.naming.lock().await;
    let Some(persisted) = gate.persisted() else { return Ok(()) };
    let Some(own) = persisted.assignment.archive.as_ref().map(|it| &it.owner) else {
        return Ok(());
    };
    let has_site = persisted.assignment.site.is_some();
    if has_site && !writes(&persisted) {
        return Ok(());
    }
    let mut result =
        read_owner(gate).await.map(|owner| gate.condition.send_modify(|it| it.owner = owner));
    let owner = gate.condition.borrow().owner.clone();
    if result.is_ok() && !owner.admits(&persisted) {
        let whose = if let ArchiveOwner::Named(name) = &owner { name } else { "a site" };
        result = Err(ArchiveError::OtherOwner(whose.to_owned()));
    } else if result.is_ok()
        && writes(&persisted)
        && gate.lease.serves()
        && owner != ArchiveOwner::Named(own.clone())
    {
        let named = store_checked(gate, OWNER, own).await;
        if gate.archive.is_pgbackrest() {
            result = named;
        }
    }
    let blocks = is_confirmed_primary(&persisted) && !owner.admits(&persisted);
    gate.condition.send_modify(|condition| {
        let error = if blocks { result.as_ref().err().map(ToString::to_string) } else { None };
        condition.unowned =
            error.map(|error| FailingWork::again(condition.unowned.as_ref(), error));
    });
    result
}

/// An operator has stated that the former owner is gone.
pub(super) async fn claim(gate: &ArchiveGate, own: &str) -> Result<(), ArchiveError> {
    for site in [SiteNumber::First, SiteNumber::Second] {
        let text = direct::fetch(gate, &SiteBeat::file(site)).await?.unwrap_or_default();
        if let Ok(beat) = serde_json::from_slice::<SiteBeat>(&text)
            && (chrono::Utc::now() - beat.at).num_minutes() < LIVING_MINUTES
        {
            return Err(ArchiveError::InUse { site: beat.site, minutes: LIVING_MINUTES });
        }
    }
    let naming = gate.naming.lock().await;
    store_checked(gate, OWNER, own).await?;
    drop(naming);
    check_owner(gate).await
}

async fn read_owner(gate: &ArchiveGate) -> Result<ArchiveOwner, ArchiveError> {
    let unreadable = |why| ArchiveError::cannot("read the archive", why);
    let mut found = direct::fetch(gate, OWNER).await;
    if found.is_err() && !gate.archive.is_pgbackrest() {
        direct::fetch(gate, NO_FILE).await.map_err(unreadable)?;
        found = direct::fetch(gate, OWNER).await;
        if found.is_err() {
            direct::fetch(gate, NO_FILE).await.map_err(unreadable)?;
            // The command accepts only the names of WAL files, unless it has returned this one before.
            let before = gate.condition.borrow().owner.clone();
            return Ok(if before == ArchiveOwner::Unknown {
                ArchiveOwner::Unnamed
            } else {
                before
            });
        }
    }
    if let Some(name) = found.map_err(unreadable)? {
        return Ok(ArchiveOwner::Named(
            String::from_utf8_lossy(&name).trim().chars().take(100).collect(),
        ));
    }
    // Sites of an earlier release name no owner.
    for file in
        [SiteBeat::file(SiteNumber::First), DeclaredTerm::file(SiteTerm(1), SiteNumber::First)]
    {
        if direct::fetch(gate, &file).await.map_err(unreadable)?.is_some() {
            return Ok(ArchiveOwner::Sites);
        }
    }
    Ok(ArchiveOwner::Unnamed)
}

async fn store_checked(gate: &ArchiveGate, file: &str, line: &str) -> Result<(), ArchiveError> {
    let content = format!("{line}\n").into_bytes();
    direct::store(gate, file, content.clone()).await?;
    if direct::fetch(gate, file).await? == Some(content) {
        return Ok(());
    }
    Err(ArchiveError::StaleRead(file.to_owned()))
}
