//! `pgtandem site status`: one row for each site.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output;
use crate::text::{TextTable, bytes, duration, or_dash};
use serde::Serialize;
use shared::Timestamp;
use shared::api::{ErrorReason, GroupStatus, NodeStatus, SiteStatus};
use shared::ids::SiteTerm;
use shared::site::{DeclaredTerm, SiteNumber};

/// A site, as this one knows it.
#[derive(Debug, Serialize)]
struct SiteRow {
    site: String,
    role: &'static str,
    /// The term of its newest declaration.
    term: Option<SiteTerm>,
    /// When it last wrote to the archive, for the other site.
    last_seen_at: Option<Timestamp>,
    log: Option<String>,
    /// The lease of its turn, in milliseconds.
    lease_ms: Option<u64>,
    /// Whether it takes over automatically.
    failover: Option<&'static str>,
    warnings: Vec<String>,
}

pub(super) async fn show(context: &CommandContext) -> Result<CommandExit, CommandFailure> {
    let status = context.client()?.status(&context.formation, None, 0).await?;
    let Some(site) = &status.site else {
        let reason = ErrorReason::NoSite.as_str();
        let message = "this cluster has no site: see `pgtandem site --help`";
        return Err(CommandFailure::new(CommandExit::Refused, reason, message.to_owned()));
    };
    let mut rows = vec![own(&status, site), other(&status, site, site.number.other())];
    if site.read_only && site.terms.of(site.number).is_some() {
        rows.push(other(&status, site, site.number));
    }
    rows.sort_by_key(|row| row.role);
    if context.json {
        output::json(&rows)?;
        return Ok(CommandExit::Done);
    }
    let headings = ["Site", "Role", "Term", "Last seen", "Log", "Lease", "Failover"];
    let mut table = TextTable::new(&headings);
    for row in rows {
        let age = row.last_seen_at.zip(status.taken_at).map(|(seen, now)| now - seen);
        let age = age.and_then(|age| u64::try_from(age.num_seconds().max(0)).ok());
        table.row(vec![
            row.site,
            row.role.to_owned(),
            or_dash(row.term),
            or_dash(age.map(|seconds| format!("{seconds} s ago"))),
            or_dash(row.log),
            or_dash(row.lease_ms.map(duration)),
            or_dash(row.failover),
        ]);
    }
    output::text(table.render().trim_end())?;
    warn(site)?;
    Ok(CommandExit::Done)
}

/// After a change, which has succeeded even if the monitor no longer answers.
pub(super) async fn show_warnings(context: &CommandContext) -> Result<(), CommandFailure> {
    let status = context.client()?.status(&context.formation, None, 0).await;
    status.ok().and_then(|status| status.site).map_or(Ok(()), |site| warn(&site))
}

fn warn(site: &SiteStatus) -> Result<(), CommandFailure> {
    for warning in &site.warnings {
        output::text(&format!("warning: {warning}"))?;
    }
    Ok(())
}

fn own(status: &GroupStatus, site: &SiteStatus) -> SiteRow {
    let cluster = status.standby_cluster.as_ref();
    let primary = status.primary.as_ref().map(ToString::to_string);
    let speaker = cluster.map_or(primary, |cluster| cluster.leader.clone());
    let node = status.nodes.iter().find(|node| Some(node.name.as_str()) == speaker.as_deref());
    let (declared, failover) = match (site.read_only, site.automatic) {
        (true, _) => (None, "never"),
        (false, true) => (site.terms.of(site.number), "automatic"),
        (false, false) => (site.terms.of(site.number), "manual"),
    };
    SiteRow {
        site: site.name.clone(),
        role: if cluster.is_some() { "standby" } else { "active" },
        term: declared.map(|declared| declared.term),
        last_seen_at: None,
        log: node.and_then(|node| log(node, cluster.is_some())),
        lease_ms: if cluster.is_some() { None } else { lease_of(site, site.number) },
        failover: cluster.map(|_| failover),
        warnings: site.warnings.clone(),
    }
}

fn log(node: &NodeStatus, follows: bool) -> Option<String> {
    let (timeline, lsn) = node.timeline.zip(node.lsn)?;
    if follows {
        return Some(format!("{timeline}:{lsn} replayed"));
    }
    let behind = node.archive.as_ref().and_then(|archive| archive.behind_bytes);
    let behind = behind.map(|count| format!(", {} not in the archive yet", bytes(count)));
    Some(format!("{timeline}:{lsn} written{}", behind.unwrap_or_default()))
}

fn other(status: &GroupStatus, site: &SiteStatus, number: SiteNumber) -> SiteRow {
    let declared = site.terms.of(number);
    let beat = if number == site.number { None } else { site.other.as_ref().map(|it| &it.beat) };
    let followed = status.standby_cluster.as_ref().map(|cluster| &cluster.of);
    let name = declared.map(|it| &it.site).or(beat.map(|beat| &beat.site)).or(followed);
    let role = if site.terms.is_active(number) {
        "active"
    } else if declared.is_some() || beat.is_some() {
        "standby"
    } else {
        "unknown"
    };
    let ended = |it: &DeclaredTerm| {
        if it.active || it.term != site.terms.newest() {
            return None;
        }
        let end = it.end?;
        Some(format!("{}:{} handed over", end.timeline, end.lsn))
    };
    let verb = if role == "active" { "written" } else { "reached" };
    let seen = beat.and_then(|beat| beat.log);
    let seen = seen.map(|log| format!("{}:{} {verb}", log.timeline, log.lsn));
    SiteRow {
        site: or_dash(name),
        role,
        term: declared.map(|declared| declared.term),
        last_seen_at: beat.map(|beat| beat.at),
        log: declared.and_then(ended).or(seen),
        lease_ms: lease_of(site, number),
        failover: None,
        warnings: Vec::new(),
    }
}

/// The lease of an active site.
fn lease_of(site: &SiteStatus, number: SiteNumber) -> Option<u64> {
    if site.terms.is_active(number) { site.terms.of(number)?.lease_ms } else { None }
}
