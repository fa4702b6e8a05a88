//! The site of a group in `status`, and what a change of the active site waits for.

use super::blocker;
use crate::group::GroupSnapshot;
use crate::group::record::{OperationKind, SiteRecord};
use crate::group::sites::ReplayWait;
use crate::node::sites::wait_ms;
use shared::api::{Blocker, SiteStatus};
use shared::ids::NodeId;
use std::collections::BTreeSet;

const ARCHIVE_IS_LOST: &str = "if the archive is lost, `pgtandem site promote --allow-data-loss --fenced --new-archive` continues without it";

pub(super) fn status(group: &GroupSnapshot<'_>) -> Option<SiteStatus> {
    let site = group.record.site.as_ref()?;
    let seen = group.site_reports().filter_map(|report| report.other.as_ref());
    // Requests are decided by what the archiving node has read, and another one may have read a later beat.
    let deciding = group.record.archiver().filter(|id| group.is_reporting(*id));
    let other = deciding
        .and_then(|id| group.site_report(id))
        .map_or_else(|| seen.max_by_key(|other| other.beat.at), |report| report.other.as_ref());
    let own = group.record.archiver().and_then(|id| group.end_of_log(id));
    let lag_bytes = own.zip(other.and_then(|other| other.beat.log)).map(|(own, other)| {
        let follows = group.record.is_following();
        if follows { other.lsn.bytes_since(own.lsn) } else { own.lsn.bytes_since(other.lsn) }
    });
    Some(SiteStatus {
        name: site.name.clone(),
        number: site.number,
        terms: site.terms.clone(),
        automatic: site.automatic,
        other: other.cloned(),
        shut_down: site.is_shut_down,
        lag_bytes,
        read_only: site.read_only,
        warnings: warnings(group, site),
    })
}

fn warnings(group: &GroupSnapshot<'_>, site: &SiteRecord) -> Vec<String> {
    let record = group.record;
    let mut warnings = Vec::new();
    if record.is_following() {
        let other = site.terms.open_turn(site.number.other());
        if let Some(other) = other.filter(|other| site.automatic && other.lease_ms.is_none()) {
            warnings.push(format!(
                "this site cannot take over automatically, since {} has no lease: run `pgtandem site promote --lease 20s` there",
                other.site
            ));
        }
        warnings.extend(group.unfit_log());
        let archives = group.ids().filter_map(|id| group.report(id)?.archive.as_ref());
        if archives.flat_map(|it| &it.failing).any(|it| it.error.contains("ArchiveMismatchError")) {
            warnings.push(format!(
                "the archive has another cluster: {}",
                shared::upgrade::FOLLOW_ADVICE
            ));
        }
        return warnings;
    }
    warnings.extend(group.other_site_unable());
    // pgBackRest hides the beats of another version.
    let read = record.archiver().and_then(|id| group.site_report(id));
    if !record.versions.former_systems.is_empty() && read.is_some_and(|it| it.other.is_none()) {
        warnings.push(
            "no standby site is seen with this major version: one with another protects no new commit until `pgtandem upgrade --to VERSION --key FILE` has run there".to_owned(),
        );
    }
    if site.is_undeclared {
        let remedy = if site.claim.is_some() {
            "`pgtandem status` has the cause"
        } else {
            "its claim was void; if the other site is not active, run `pgtandem site promote --lease none --fenced`"
        };
        warnings.push(format!("this site archives nothing until its turn is declared: {remedy}"));
    }
    let primary = record.primary.and_then(|id| group.site_report(id));
    let is_off =
        record.postgres.formation.get("archive_timeout").is_some_and(|it| it.starts_with('0'));
    if is_off && primary.is_some_and(|report| report.lacks_archive_timeout) {
        warnings.push(
            "archive_timeout is 0, so a commit is archived only when its segment is full: `pgtandem config set archive_timeout=60s` limits what the other site lacks".to_owned(),
        );
    }
    let has_lease = site.terms.of(site.number).is_some_and(|own| own.lease_ms.is_some());
    let is_unguarded = |id: &NodeId| group.site_report(*id).is_some_and(|it| it.lacks_watchdog);
    let unguarded: BTreeSet<_> = group.ids().filter(is_unguarded).collect();
    if has_lease && !unguarded.is_empty() {
        warnings.push(format!(
            "no watchdog on {}: if the primary's keeper hangs, PostgreSQL outlives the lease of this site; start the keepers with --watchdog",
            record.names_of(&unguarded)
        ));
    }
    warnings
}

/// What the beginning or the end of a turn waits for.
pub(super) fn blocked_turn(group: &GroupSnapshot<'_>) -> Option<Blocker> {
    let record = group.record;
    let site = record.site.as_ref()?;
    let cluster = record.standby_cluster();
    let id = record.archiver()?;
    let name = record.name_of(id);
    let (code, text) = match (cluster.and_then(|cluster| cluster.takeover), &site.claim) {
        (None, None) if cluster.is_some() && record.operation.as_ref()?.kind == OperationKind::SwitchSite => (
            "other_site",
            "the other site has not taken over yet: see `pgtandem status` there; `pgtandem site promote` makes this one active again".to_owned(),
        ),
        (None, None) => return None,
        (None, Some(claim)) => {
            ("archive", format!("{name} has not declared term {} in the archive yet", claim.term))
        }
        (Some(takeover), _) if takeover.is_declared => {
            explain_replay(group.replayed_for(&takeover, id).err()?, &name)
        }
        (Some(takeover), Some(_)) if wait_ms(site.number, &site.terms, takeover.fenced) > 0 => (
            "site_lease",
            format!(
                "{name} declares the turn in the archive, and waits until the lease of the other site has ended; if no client reaches that site, `pgtandem site promote --allow-data-loss --fenced` does not wait"
            ),
        ),
        (Some(_), None) if group.lacks_archived_log(id) => {
            ("replay", format!("{name} has not replayed all archived WAL yet; {ARCHIVE_IS_LOST}"))
        }
        (Some(_), _) => explain_replay(ReplayWait::Archive, &name),
    };
    Some(blocker(record, code, &BTreeSet::from([id]), text))
}

fn explain_replay(wait: ReplayWait, name: &str) -> (&'static str, String) {
    match wait {
        ReplayWait::Leader => (
            "replay",
            format!("{name} does not replay the archive yet: see `pgtandem explain {name}`"),
        ),
        ReplayWait::Archive => {
            ("archive", format!("{name} is waiting for the archive; {ARCHIVE_IS_LOST}"))
        }
        ReplayWait::Handover(end) => (
            "replay",
            format!(
                "{name} has not replayed up to {}:{} yet, where the last turn ended; `pgtandem site promote --allow-data-loss` gives up what the archive lacks",
                end.timeline, end.lsn
            ),
        ),
    }
}
