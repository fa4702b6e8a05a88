//! Sorts all that belongs to the Patroni of this host: it is carried over, harmless, or in the way.
//!
//! What must hold: what is unknown is in the way.

use crate::output;
use crate::setup::cluster_file::{ALL_HOSTS, ClusterOptions, OptionTable};
use crate::setup::host_files::line;
use shared::settings::FormationKey;
use shared::size::ByteSize;
use shared::virtual_ip::VirtualIp;
use std::collections::BTreeMap;
use std::fmt;

/// What a takeover keeps, and what it does not.
#[derive(Debug, Default)]
pub struct TakeoverSummary {
    pub carried: Vec<String>,
    pub not_carried: Vec<String>,
    /// The keys that concern only Patroni.
    pub harmless: Vec<String>,
    /// Further lines for the file of the cluster.
    pub lines: String,
}

impl fmt::Display for TakeoverSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (title, lines) in
            [("carried over", &self.carried), ("not carried over", &self.not_carried)]
        {
            if !lines.is_empty() {
                writeln!(f, "{title}:\n  {}\n", lines.join("\n  "))?;
            }
        }
        if !self.harmless.is_empty() {
            writeln!(f, "harmless:\n  {}\n", self.harmless.join(", "))?;
        }
        Ok(())
    }
}

/// By the names with which the operator waives them.
#[derive(Debug, Default)]
pub struct TakeoverFindings(pub BTreeMap<String, TakeoverVerdict>);

#[derive(Debug, PartialEq, Eq)]
pub enum TakeoverVerdict {
    /// The file needs these entries for it.
    Carried(Vec<NeededEntry>),
    Harmless,
    /// It does no harm, but the operator will notice this.
    Ends(&'static str),
    /// Commits wait for standbys, and the file must not end that.
    Synchronous,
    /// With the harm and the remedy.
    InTheWay(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NeededEntry {
    VirtualIp(VirtualIp),
    Keeper(&'static str, String),
    Variable(String, String),
}

impl TakeoverFindings {
    pub fn add(&mut self, name: &str, verdict: TakeoverVerdict) {
        if !matches!(self.0.get(name), Some(TakeoverVerdict::InTheWay(_))) {
            self.0.insert(name.to_owned(), verdict);
        }
    }

    /// One name waives all of its causes, so each is shown.
    pub fn in_the_way(&mut self, name: &str, text: impl Into<String>) {
        let text = text.into();
        let Some(TakeoverVerdict::InTheWay(known)) = self.0.get_mut(name) else {
            return self.add(name, TakeoverVerdict::InTheWay(text));
        };
        if !known.contains(&text) {
            *known += &format!("\n    also: {text}");
        }
    }

    /// Adds what is carried over to the options of a new file, unless it is waived.
    pub fn carry(&self, options: &mut ClusterOptions, summary: &mut TakeoverSummary) {
        for (name, verdict) in &self.0 {
            match verdict {
                TakeoverVerdict::Synchronous => {}
                TakeoverVerdict::Harmless => summary.harmless.push(name.clone()),
                TakeoverVerdict::Ends(text) => summary.not_carried.push(format!("{name}: {text}")),
                TakeoverVerdict::Carried(entries) if !options.waive.contains(name) => {
                    let mut places: Vec<_> =
                        entries.iter().map(|entry| entry.add_to(options)).collect();
                    places.dedup();
                    summary.carried.push(format!("{name}, as {}", places.join(" and ")));
                }
                TakeoverVerdict::Carried(_) | TakeoverVerdict::InTheWay(_) => {
                    summary.not_carried.push(format!("{name}, which is waived"));
                }
            }
        }
    }

    /// Prints what is in the way, and returns its names.
    pub fn report(&self, options: &ClusterOptions, host: &str) -> Option<Vec<String>> {
        let obstacles = self.obstacles(options, host);
        if obstacles.is_empty() {
            return None;
        }
        output::note("in the way:");
        for (name, text) in &obstacles {
            output::note(&format!("  {name}: {text}"));
        }
        Some(obstacles.into_keys().collect())
    }

    pub fn obstacles(&self, options: &ClusterOptions, host: &str) -> BTreeMap<String, String> {
        let open = self.0.iter().filter(|(name, _)| !options.waive.contains(name));
        open.filter_map(|(name, verdict)| Some((name.clone(), verdict.harm(options, host)?)))
            .collect()
    }
}

impl TakeoverVerdict {
    /// What a takeover by this file would break on this host, with the remedy.
    fn harm(&self, options: &ClusterOptions, host: &str) -> Option<String> {
        match self {
            Self::Harmless | Self::Ends(_) => None,
            Self::Synchronous => has_loss_limit(options).then(|| {
                "commits wait for a standby now, and with max-data-loss a failover could lose them: \
                 remove that setting"
                    .to_owned()
            }),
            Self::InTheWay(text) => Some(text.clone()),
            Self::Carried(entries) => {
                let missing: Vec<_> =
                    entries.iter().filter_map(|entry| entry.remedy(options, host)).collect();
                let list = missing.join(", and ");
                (!missing.is_empty())
                    .then(|| format!("the file does not carry it over for this host: add {list}"))
            }
        }
    }
}

fn has_loss_limit(options: &ClusterOptions) -> bool {
    let limit = options.settings.get(&FormationKey::MaxDataLoss);
    limit.is_some_and(|size| size.parse::<ByteSize>().is_ok())
}

impl NeededEntry {
    /// Returns its place in the file.
    fn add_to(&self, options: &mut ClusterOptions) -> String {
        let (table, name, key, value) = match self {
            Self::VirtualIp(ip) => {
                return format!("virtual-ip {}", options.virtual_ip.get_or_insert(*ip));
            }
            Self::Keeper(key, value) => (&mut options.keeper, "keeper", *key, value),
            Self::Variable(key, value) => {
                (&mut options.environment, "environment", key.as_str(), value)
            }
        };
        let entries = table.entry(ALL_HOSTS.to_owned()).or_default();
        entries.entry(key.to_owned()).or_default().push(value.clone());
        format!("{key} in [{name}]")
    }

    /// `None` if the file has it. The value of a variable may be a secret.
    fn remedy(&self, options: &ClusterOptions, host: &str) -> Option<String> {
        let lacks = |table, key: &str, value| {
            options.table_on(table, host).get(key).is_none_or(|all| !all.contains(value))
        };
        let node = options.node_on(host).unwrap_or_default();
        match self {
            Self::VirtualIp(ip) => {
                (options.virtual_ip != Some(*ip)).then(|| format!("virtual-ip = \"{ip}\""))
            }
            Self::Keeper(key, value) => lacks(OptionTable::Keeper, key, value)
                .then(|| format!("`{}` to [keeper.{node}]", line(key, Some(value)).trim())),
            Self::Variable(name, value) if name == "PATH" => {
                lacks(OptionTable::Environment, name, value).then(|| {
                    format!("`{}` to [environment.{node}]", line(name, Some(value)).trim())
                })
            }
            Self::Variable(name, value) => lacks(OptionTable::Environment, name, value)
                .then(|| format!("its value to [environment.{node}]")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::cluster_file::ClusterFile;
    use crate::setup::patroni::config::SYNC_NAMES;

    #[test]
    fn a_limit_of_loss_is_in_the_way_of_synchronous_commits() {
        let mut all = TakeoverFindings::default();
        all.add(SYNC_NAMES, TakeoverVerdict::Synchronous);
        let mut options = ClusterOptions::default();
        assert!(all.obstacles(&options, "a").is_empty());
        options.settings.insert(FormationKey::MaxDataLoss, "1MB".to_owned());
        assert!(all.obstacles(&options, "a").contains_key(SYNC_NAMES));
    }

    #[test]
    fn each_cause_of_a_name_is_shown_once() {
        let mut all = TakeoverFindings::default();
        for cause in ["one", "two", "one"] {
            all.in_the_way("unit", cause);
        }
        assert_eq!(all.obstacles(&ClusterOptions::default(), "a")["unit"], "one\n    also: two");
    }

    #[test]
    fn the_written_file_suits_only_a_host_with_the_same_findings() {
        let with_key = |key: &str| {
            let mut all = TakeoverFindings::default();
            all.add(
                "key",
                TakeoverVerdict::Carried(vec![NeededEntry::Variable(
                    "KEY".to_owned(),
                    key.to_owned(),
                )]),
            );
            all.add(
                "address",
                TakeoverVerdict::Carried(vec![NeededEntry::VirtualIp(
                    "10.0.0.9/24".parse().unwrap(),
                )]),
            );
            all.add(
                "hooks",
                TakeoverVerdict::Carried(
                    ["a='x y'", "b=c"]
                        .map(|hook| NeededEntry::Keeper("hook", hook.to_owned()))
                        .into(),
                ),
            );
            all.in_the_way("waived", "harm");
            all
        };
        let mut options =
            ClusterFile::parse("hosts = ['a', 'b', 'c']\nwaive = ['waived']").unwrap().options;
        with_key("secret").carry(&mut options, &mut TakeoverSummary::default());
        let dir = tempfile::tempdir().unwrap();
        let [path, secrets] = ["cluster", "hidden"].map(|name| dir.path().join(name));
        options.create(&path, Some(&secrets), "").unwrap();
        assert!(!std::fs::read_to_string(&path).unwrap().contains("KEY"));

        let options = ClusterFile::read(&path).unwrap().options;
        assert_eq!(with_key("secret").obstacles(&options, "b"), BTreeMap::new());
        let other = with_key("other").obstacles(&options, "b");
        assert!(
            other.len() == 1 && other["key"].ends_with("its value to [environment.node2]"),
            "{other:?}"
        );
    }
}
