//! The options for the formation that is created at the first start: one for each of its settings.

use clap::builder::{TypedValueParser as _, ValueParser};
use clap::{Arg, ArgMatches, Args, Command, Error, FromArgMatches, value_parser};
use shared::settings::{FormationKey, GroupSettings, parse_duration};
use std::collections::BTreeMap;

/// For `--help`.
const VALUE_NAMES: [(FormationKey, &str); 11] = [
    (FormationKey::KeeperReceiver, "BOOL"),
    (FormationKey::HoldCommits, "BOOL"),
    (FormationKey::MaxDataLoss, "SIZE"),
    (FormationKey::BackupRetention, "N"),
    (FormationKey::Balancer, "HOST[:PORT]"),
    (FormationKey::CertificateNames, "NAME[,NAME]"),
    (FormationKey::ForgetAfter, "TIME"),
    (FormationKey::NodeCount, "N"),
    (FormationKey::FirstNodes, "N"),
    (FormationKey::CrossZoneSync, "BOOL"),
    (FormationKey::PrimaryZone, "ZONE"),
];

/// The given settings. Later changes are made with `pgtandem set formation`.
#[derive(Clone, Debug, Default)]
pub struct FirstSettings(BTreeMap<FormationKey, FirstValue>);

/// A value that was checked.
#[derive(Clone, Debug)]
enum FirstValue {
    Standbys(u32),
    Milliseconds(u64),
    Text(String),
}

impl FirstSettings {
    /// Takes missing settings from `file`.
    #[must_use]
    pub fn or(self, file: Self) -> Self {
        let mut all = file.0;
        all.extend(self.0);
        Self(all)
    }

    /// The settings; relations between them are not checked yet.
    pub fn settings(&self) -> GroupSettings {
        let mut settings = GroupSettings::default();
        for (key, value) in &self.0 {
            match value {
                FirstValue::Standbys(number) => settings.number_sync_standbys = Some(*number),
                FirstValue::Milliseconds(ms) => settings.set_timer(*key, Some(*ms)),
                FirstValue::Text(text) => drop(settings.set_text(*key, text)),
            }
        }
        settings
    }
}

impl Args for FirstSettings {
    fn augment_args(command: Command) -> Command {
        command.args(FormationKey::ALL.iter().copied().map(option))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

fn option(key: FormationKey) -> Arg {
    let (value_name, parser) = if key == FormationKey::NumberSyncStandbys {
        ("N", value_parser!(u32).map(FirstValue::Standbys).into())
    } else if GroupSettings::default().text(key).is_some() {
        let check = move |text: &str| {
            GroupSettings::default().set_text(key, text).map(|()| FirstValue::Text(text.to_owned()))
        };
        let named = VALUE_NAMES.iter().find(|(known, _)| *known == key);
        (named.map_or("SCHEDULE", |(_, name)| name), ValueParser::new(check))
    } else {
        ("TIME", ValueParser::new(parse_duration.map(FirstValue::Milliseconds)))
    };
    Arg::new(key.as_str())
        .long(key.as_str())
        .env(variable(key))
        .value_name(value_name)
        .value_parser(parser)
        .help(format!("{} [default: {}]", key.description(), default(key)))
}

fn variable(key: FormationKey) -> String {
    format!("PGTANDEM_{}", key.as_str().replace('-', "_").to_uppercase())
}

fn default(key: FormationKey) -> String {
    match (key, key.share()) {
        (FormationKey::NumberSyncStandbys, _) => {
            "0, and 1 once two standbys have streamed at the same time".to_owned()
        }
        (FormationKey::NodeTimeout, _) => "3s".to_owned(),
        (_, None) => GroupSettings::default().text(key).unwrap_or_default(),
        (_, Some((1, 1))) => "node-timeout".to_owned(),
        (_, Some((times, 1))) => format!("{times} times node-timeout"),
        (_, Some((times, parts))) => format!("{times}/{parts} of node-timeout"),
    }
}

impl FromArgMatches for FirstSettings {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let value =
            |key: &FormationKey| matches.get_one(key.as_str()).cloned().map(|value| (*key, value));
        Ok(Self(FormationKey::ALL.iter().filter_map(value).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        self.0.extend(Self::from_arg_matches(matches)?.0);
        Ok(())
    }
}
