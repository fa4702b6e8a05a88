//! What an adoption would change in the parameters, access rules and variables of a server. Each difference is one that
//! the keeper means and announces, or it prevents the adoption.

use super::AdoptionFindings;
use crate::disk::disk;
use crate::pgconfig::managed::{FIXED, STANDBY_SLOTS};
use fsm::pgsettings::managed::why_refused;
use fsm::pgsettings::secrecy::shown;
use fsm::pgsettings::value::bool_of;
use postgres::config::quote;
use postgres::environment::{self, ServerVariables, VariableChanges, VariableUse};
use postgres::instance::ServerInstance;
use postgres::layout::{self, ConfigDifference, ConfigLayout, DifferenceCause};
use postgres::profile::{ParameterSource, ServerProfile};
use program::causes::in_full;

/// The parameters with commands that the server still runs after its adoption.
const COMMANDS: [&str; 4] = [
    "archive_command",
    "archive_cleanup_command",
    "recovery_end_command",
    "ssl_passphrase_command",
];

/// The parameters with files that a server with TLS needs at its start, and their defaults.
const TLS_FILES: [(&str, &str); 4] = [
    ("ssl_cert_file", "server.crt"),
    ("ssl_key_file", "server.key"),
    ("ssl_ca_file", ""),
    ("ssl_crl_file", ""),
];

impl AdoptionFindings {
    /// `running` is `None` if the server is stopped or does not answer.
    pub(super) async fn rehearse(
        &mut self,
        instance: &ServerInstance,
        layout: &ConfigLayout,
        running: Option<&ServerProfile>,
    ) {
        match layout.rehearse(instance, running, |name| why_refused(name).is_none()).await {
            Ok(all) => all.into_iter().for_each(|difference| self.judge(difference)),
            Err(error) => self.hindrances.push(in_full(&error)),
        }
        let loaded = running.map(ServerProfile::loaded);
        if let Some(file) = disk(|| layout.rules_changed_after(loaded?)) {
            self.hindrances.push(format!(
                "{} has changed after the last reload (content, owner or mode), and the adoption would put it in force: review it, and reload PostgreSQL",
                file.display()
            ));
        }
        for (name, value) in FIXED {
            let present = running.and_then(|server| server.parameters.get(*name));
            if let Some(present) = present.filter(|present| present.value != *value) {
                self.differences
                    .push(format!("change {name} from '{}' to '{value}'", present.value));
            }
        }
        self.differences.push(
            "raise max_replication_slots, and give defaults to some parameters of replication: see docs/reference/settings.md"
                .to_owned(),
        );
        let value_of = |name: &str| match running {
            Some(server) => server.written.get(name).cloned(),
            None => disk(|| layout::setting(&instance.data_dir, name)),
        };
        if let Some(slots) = value_of(STANDBY_SLOTS).filter(|slots| !slots.trim().is_empty()) {
            self.hindrances.push(format!(
                "{STANDBY_SLOTS} names '{slots}', but standbys get new slots, so logical consumers would wait for ever: remove it, and reload. The keeper sets it to the standbys that commits wait for, so do not choose max-data-loss"
            ));
        }
        if value_of("ssl").and_then(|value| bool_of(&value)) == Some(true) {
            for (name, default) in TLS_FILES {
                self.judge_file(
                    instance,
                    name,
                    &value_of(name).unwrap_or_else(|| default.to_owned()),
                );
            }
        }
        match disk(|| layout.variables(self.pid, &instance.owner)) {
            Ok(variables) => {
                let commands: Vec<_> = COMMANDS.into_iter().filter_map(value_of).collect();
                let own = ServerVariables::of_keeper(&instance.owner);
                self.judge_variables(&variables.beside(&own), &commands.join("\n"));
            }
            Err(error) => self.hindrances.push(in_full(&error)),
        }
    }

    /// A copy in place of the link would miss the renewals of a certificate.
    fn judge_file(&mut self, instance: &ServerInstance, name: &str, value: &str) {
        let path = instance.data_dir.join(value);
        let is_link =
            !value.is_empty() && path.starts_with(instance.data_dir.path()) && path.is_symlink();
        if let Some(target) = is_link.then(|| std::fs::read_link(&path).ok()).flatten() {
            self.hindrances.push(format!(
                "{value} is a symbolic link, which a clone would lack: set {name} = {}, and reload; each host needs that file",
                quote(&path.with_file_name("").join(target).to_string_lossy())
            ));
        }
    }

    fn judge(&mut self, difference: ConfigDifference) {
        let hindrance = match difference {
            ConfigDifference::InvalidRule(error) => {
                format!("PostgreSQL would not start with its access rules ({error}): correct them")
            }
            ConfigDifference::Rule(rule) => format!(
                "`{rule}` would be different in the combined access rules: write out the files that it names"
            ),
            ConfigDifference::Parameter { name, before, after, cause } => {
                let [before, after] = [before, after].map(|value| shown(&name, &value));
                let change = format!("{name} from '{before}' to '{after}'");
                let remedy = match cause {
                    DifferenceCause::PendingRestart => {
                        let text = format!("change {change} at the next restart, as its files say");
                        return self.differences.push(text);
                    }
                    DifferenceCause::NotInForce(ParameterSource::Variable) => {
                        "it is from a variable of the server: write it into postgresql.conf"
                    }
                    DifferenceCause::NotInForce(ParameterSource::CommandLine)
                    | DifferenceCause::Combined => {
                        "set it in one place only, in postgresql.conf or by ALTER SYSTEM"
                    }
                    DifferenceCause::NotInForce(
                        ParameterSource::Default | ParameterSource::File | ParameterSource::Other,
                    ) => "its files were edited: reload PostgreSQL, or take the edit back",
                };
                format!("the adoption would change {change}; {remedy}")
            }
        };
        self.hindrances.push(hindrance);
    }

    fn judge_variables(&mut self, changes: &VariableChanges, commands: &str) {
        let kept: Vec<_> = changes.kept.0.keys().cloned().collect();
        for (names, effect) in [
            (
                &kept,
                format!("keep, in {} of each data directory and in no backup,", environment::FILE),
            ),
            (&changes.replaced, "give PostgreSQL the keeper's own values of".to_owned()),
            (&changes.dropped, "start PostgreSQL without".to_owned()),
        ] {
            if !names.is_empty() {
                self.differences.push(format!("{effect} the variables {}", names.join(", ")));
            }
        }
        for VariableUse { name, is_optional } in environment::used_by(commands) {
            let is_given = changes.kept.0.contains_key(name) || environment::is_passed_on(name);
            let is_lost = changes.dropped.iter().any(|dropped| dropped == name)
                || self.pid.is_some_and(|pid| disk(|| environment::ends_with_starter(pid, name)));
            let remedy = if is_lost {
                "which the keeper does not pass on: write its value into that command, or a call such as $(hostname) that yields it"
            } else if self.pid.is_none() && !is_given && !is_optional {
                "whose value is not known: start the server as usual first, or give the keeper that variable"
            } else {
                continue;
            };
            self.hindrances.push(format!("a command of the server uses {name}, {remedy}"));
        }
    }
}
