//! Two sites that share an archive take turns as the active one. A site declares each turn, and its end, in a small
//! file in the archive (docs/internals/safety.md, rule 22).

use crate::Timestamp;
use crate::host::{HostAddress, HostAndPort};
use crate::ids::{SiteTerm, TimelineId};
use crate::lsn::Lsn;
use serde::{Deserialize, Serialize};
use std::str::FromStr;

/// The number of a site, which never changes. Files and timelines of the two sites differ by it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(try_from = "u8", into = "u8")]
#[cfg_attr(test, schemars(extend("enum" = [0, 1])))]
pub enum SiteNumber {
    /// The site that was active first.
    #[default]
    First,
    /// The site that followed it.
    Second,
}

/// A site number other than 0 and 1.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0} is not the number of a site: there are 0 and 1")]
pub struct InvalidSite(pub u8);

impl TryFrom<u8> for SiteNumber {
    type Error = InvalidSite;
    fn try_from(number: u8) -> Result<Self, InvalidSite> {
        match number {
            0 => Ok(Self::First),
            1 => Ok(Self::Second),
            other => Err(InvalidSite(other)),
        }
    }
}

impl From<SiteNumber> for u8 {
    fn from(site: SiteNumber) -> Self {
        match site {
            SiteNumber::First => 0,
            SiteNumber::Second => 1,
        }
    }
}

impl SiteNumber {
    /// The other site.
    #[must_use]
    pub fn other(self) -> Self {
        match self {
            Self::First => Self::Second,
            Self::Second => Self::First,
        }
    }
}

/// Where a log ends. Timeline numbers increase over both sites, so ends can be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LogEnd {
    /// The timeline of the last record.
    pub timeline: TimelineId,
    /// The location behind it.
    pub lsn: Lsn,
}

/// What a site has declared: the content of the file `pgtandem.term.TERM.SITE`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DeclaredTerm {
    /// Above all terms that either site had declared before.
    pub term: SiteTerm,
    /// The name of the site.
    pub site: String,
    /// Whether the site is active from now on, or no longer.
    pub active: bool,
    /// The log up to here has every commit of the earlier turns; `None` if no turn was handed over before.
    pub end: Option<LogEnd>,
    /// How long an active site may go on after it has last found no takeover in the archive; `None`: without a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u64>,
    /// The last earlier term in which this site has served; 0: none. That turn ended all earlier ones of the other site,
    /// which may have missed it.
    #[serde(default)]
    pub served: SiteTerm,
    /// The turn has ended, and an operator asks the other site to begin its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub invites: bool,
}

impl DeclaredTerm {
    /// The name of its file in the archive.
    pub fn file(term: SiteTerm, site: SiteNumber) -> String {
        format!("pgtandem.term.{term}.{}", u8::from(site))
    }
}

/// The newest declaration of each site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SiteTerms {
    /// Of the first site.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first: Option<DeclaredTerm>,
    /// Of the second site.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub second: Option<DeclaredTerm>,
}

impl SiteTerms {
    /// The newest declaration of a site.
    pub fn of(&self, site: SiteNumber) -> Option<&DeclaredTerm> {
        match site {
            SiteNumber::First => self.first.as_ref(),
            SiteNumber::Second => self.second.as_ref(),
        }
    }

    /// Adds a declaration, unless a newer one of the same site is known.
    pub fn learn(&mut self, site: SiteNumber, declared: &DeclaredTerm) {
        let known = match site {
            SiteNumber::First => &mut self.first,
            SiteNumber::Second => &mut self.second,
        };
        if known.as_ref().is_none_or(|known| known.term < declared.term) {
            *known = Some(declared.clone());
        }
    }

    /// Adds everything that is newer in `other`.
    pub fn merge(&mut self, other: &Self) {
        for site in [SiteNumber::First, SiteNumber::Second] {
            if let Some(declared) = other.of(site) {
                self.learn(site, declared);
            }
        }
    }

    /// The highest term that either site has declared; 0 if there is none.
    pub fn newest(&self) -> SiteTerm {
        let terms = [&self.first, &self.second].into_iter().flatten().map(|known| known.term);
        terms.max().unwrap_or_default()
    }

    /// The file of a declaration with that term.
    pub fn newest_file(&self) -> Option<(SiteTerm, SiteNumber)> {
        let sites = [SiteNumber::First, SiteNumber::Second].into_iter();
        sites.filter_map(|site| Some((self.of(site)?.term, site))).max()
    }

    /// The end of the newest log that was handed over.
    pub fn end(&self) -> Option<LogEnd> {
        [&self.first, &self.second].into_iter().flatten().filter_map(|known| known.end).max()
    }

    /// Whether the newest declaration of a site began a turn, and the other site has not taken over since.
    pub fn is_active(&self, site: SiteNumber) -> bool {
        self.of(site).is_some_and(|known| known.active) && !self.is_overtaken(site)
    }

    /// The turn in which a site may still be serving: it has not ended it, and the other site has not served since.
    pub fn open_turn(&self, site: SiteNumber) -> Option<&DeclaredTerm> {
        let served = self.of(site.other()).map_or_default(|other| other.served);
        self.of(site).filter(|own| own.active && own.term >= served)
    }

    /// Whether the other site has taken over from this one, which was active. It may have ended its turn since.
    pub fn is_overtaken(&self, site: SiteNumber) -> bool {
        let Some((own, other)) = self.of(site).zip(self.of(site.other())) else { return false };
        let newest_turn = if other.active { other.term } else { other.served };
        own.active && newest_turn > own.term
    }
}

/// How far a site is: the content of the file `pgtandem.beat.SITE`, which replaces the one before.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SiteBeat {
    /// The name of the site.
    pub site: String,
    /// When it was written, by the clock of its node.
    pub at: Timestamp,
    /// The end of the log.
    pub log: Option<LogEnd>,
    /// The end of what is archived. The other site keeps later WAL that it has from a link.
    #[serde(default)]
    pub archived: Option<LogEnd>,
    /// The addresses of its nodes.
    pub hosts: Vec<SiteHost>,
    /// The declarations that its site knows. Their own files are written once, so they may have expired. Keepers of 0.2.0
    /// omit them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terms: Option<SiteTerms>,
    /// It has replaced no other beat. If the archive replaces none, its age says nothing about the site.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_first: bool,
    /// The timelines with which an operator has set the site back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restores: Vec<TimelineId>,
    /// Why this standby site cannot take over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unable: Option<String>,
}

/// The address of a node at another site.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SiteHost {
    /// The address of its PostgreSQL.
    pub host: String,
    /// Its port.
    pub port: u16,
}

/// Text that is not the address of a server.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a host; write it like 10.1.0.11 or db1.example.com:5433")]
pub struct InvalidSiteHost(String);

impl FromStr for SiteHost {
    type Err = InvalidSiteHost;
    fn from_str(text: &str) -> Result<Self, InvalidSiteHost> {
        let text = text.trim();
        let invalid = || InvalidSiteHost(text.to_owned());
        let HostAndPort { host, port } = HostAndPort::split(text).ok_or_else(invalid)?;
        HostAddress::parse(host).ok_or_else(invalid)?;
        Ok(Self { host: host.to_owned(), port: port.unwrap_or(5432) })
    }
}

impl SiteBeat {
    /// The name of its file in the archive.
    pub fn file(site: SiteNumber) -> String {
        format!("pgtandem.beat.{}", u8::from(site))
    }
}

/// What is known of the other site.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OtherSite {
    /// Its last beat.
    pub beat: SiteBeat,
    /// For how long that has been the last one, while the archive could be read.
    pub unchanged_ms: u64,
}

/// What a keeper does for its site.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, each named where it is used")]
pub struct SiteAssignment {
    /// The name of the site.
    pub name: String,
    /// Its number.
    pub number: SiteNumber,
    /// The declarations that the monitor knows.
    pub terms: SiteTerms,
    /// The site takes over automatically; stored for a monitor that loses its record.
    #[serde(default)]
    pub automatic: bool,
    /// A further standby cluster, which writes nothing to the archive.
    #[serde(default)]
    pub read_only: bool,
    /// An operator has let the site serve before its turn is declared. Meanwhile it has no lease and archives nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_undeclared: bool,
    /// An operator has stopped PostgreSQL on all nodes of the standby cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_shut_down: bool,
    /// Where the leader of a standby cluster also streams from.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub link: Vec<SiteHost>,
    /// The keeper has to declare this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<DeclaredTerm>,
    /// The keeper has to read the archive, and to repeat this number in its report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub question: Option<u64>,
    /// The operator states that the other site is cut off, so its lease need not end.
    #[serde(default)]
    pub fenced: bool,
    /// The site ends its turn: the stopped primary stores the rest of its log.
    #[serde(default)]
    pub hands_over: bool,
    /// The site has begun its turn, and becomes writable after it has replayed the archive.
    #[serde(default)]
    pub takes_over: bool,
}

/// What a keeper has read and done for its site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, each named where it is used")]
pub struct SiteReport {
    /// The declarations in the archive.
    pub terms: SiteTerms,
    /// The last question for which the archive was read.
    pub answered: Option<u64>,
    /// The claim that was completed, and whether it is valid.
    pub declared: Option<ClaimResult>,
    /// The newest timeline in the archive, if it is newer than those in the assignment.
    pub history: Option<crate::history::ServerHistory>,
    /// The archive has the whole log of the stopped primary, which ends here.
    pub stored: Option<LogEnd>,
    /// The archive has no more WAL for this node: since the site has begun its turn, or else in the last seconds.
    pub is_complete: bool,
    /// The keeper has received that the turn has begun, so `is_complete` counts from then.
    pub takes_over: bool,
    /// The archive has later WAL than this node, but no longer the next segment.
    pub has_expired: bool,
    /// `archive_timeout` is 0, so a segment is archived only when it is full.
    pub lacks_archive_timeout: bool,
    /// Nothing stops PostgreSQL if the keeper hangs.
    pub lacks_watchdog: bool,
    /// The other site.
    pub other: Option<OtherSite>,
}

impl SiteReport {
    /// The part of the report of which the monitor has to know at once.
    #[must_use]
    pub fn urgent_part(&self) -> Self {
        Self { other: None, ..self.clone() }
    }
}

/// The result of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ClaimResult {
    /// The declared term.
    pub term: SiteTerm,
    /// Whether the other site had not declared this term or a later one.
    pub is_valid: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn declared(term: u64, active: bool) -> DeclaredTerm {
        DeclaredTerm {
            term: SiteTerm(term),
            site: "tokyo".to_owned(),
            active,
            end: None,
            lease_ms: None,
            invites: false,
            served: SiteTerm(0),
        }
    }

    #[test]
    fn a_later_turn_of_the_other_site_ends_this_one() {
        let mut terms = SiteTerms::default();
        assert_eq!(terms.newest(), SiteTerm(0));
        terms.learn(SiteNumber::First, &declared(1, true));
        assert!(!terms.is_overtaken(SiteNumber::First) && !terms.is_overtaken(SiteNumber::Second));
        terms.learn(SiteNumber::Second, &declared(1, true));
        assert!(!terms.is_overtaken(SiteNumber::First), "both have declared the same term");
        terms.learn(SiteNumber::Second, &declared(2, false));
        assert!(!terms.is_overtaken(SiteNumber::First), "the other site is not active");
        terms.learn(SiteNumber::Second, &declared(3, true));
        terms.learn(SiteNumber::Second, &declared(2, true));
        assert!(terms.is_overtaken(SiteNumber::First) && terms.newest() == SiteTerm(3));
    }

    #[test]
    fn hosts_have_optional_ports() {
        let parse = |text: &str| text.parse::<SiteHost>().map(|it| (it.host, it.port));
        let host = |host: &str, port| Ok((host.to_owned(), port));
        assert_eq!(parse("10.1.0.11"), host("10.1.0.11", 5432));
        assert_eq!(parse(" db1:5433 "), host("db1", 5433));
        assert_eq!(parse("fd00::3"), host("fd00::3", 5432));
        assert_eq!(parse("[fd00::3]:5433"), host("fd00::3", 5433));
        for text in ["", "db1:", "db1:x", "a b", "[fd00::3", "db1:99999"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn damaged_files_of_a_site_are_rejected_or_round_trip() {
        damage::check_json::<DeclaredTerm>("term.json");
        damage::check_json::<SiteBeat>("beat.json");
    }
}
