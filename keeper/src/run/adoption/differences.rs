//! What an adoption would change in the parameters, access rules and variables of a server. Each difference is one that
//! the keeper means and announces, or it prevents the adoption.

use super::AdoptionFindings;
use crate::disk::disk;
use crate::pgconfig::managed::{FIXED, STANDBY_SLOTS};
use fsm::pgsettings::managed::why_refused;
use fsm::pgsettings::secrecy::shown;
use postgres::environment::{self, VariableChanges};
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
        if running.is_some_and(|server| server.are_rules_edited) {
            self.hindrances.push(format!(
                "{} was edited after the last reload, and the adoption would put that in force: review it, and reload PostgreSQL",
                layout.rules.display()
            ));
        }
        for (name, value) in FIXED {
            let present = running.and_then(|server| server.parameters.get(*name));
            if let Some(present) = present.filter(|present| present.value != *value) {
                self.differences
                    .push(format!("change {name} from '{}' to '{value}'", present.value));
            }
        }
        let value_of = |name: &str| match running {
            Some(server) => server.written.get(name).cloned(),
            None => disk(|| layout::setting(&instance.data_dir, name)),
        };
        if let Some(slots) = value_of(STANDBY_SLOTS).filter(|slots| !slots.trim().is_empty()) {
            self.hindrances.push(format!(
                "{STANDBY_SLOTS} names '{slots}', but standbys get new slots, so logical consumers would wait for ever: remove it, and reload. The keeper sets it to the standbys that commits wait for, so do not choose max-data-loss"
            ));
        }
        match disk(|| layout.variables(self.pid)) {
            Ok(variables) => {
                let commands = COMMANDS.map(value_of);
                let changes = variables.beside(&std::env::vars_os().collect());
                self.judge_variables(&changes, &commands.into_iter().flatten().collect::<String>());
            }
            Err(error) => self.hindrances.push(in_full(&error)),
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
                format!("keep, in {} of the data directory and its copies,", environment::FILE),
            ),
            (&changes.replaced, "give PostgreSQL the keeper's own values of".to_owned()),
            (&changes.dropped, "start PostgreSQL without".to_owned()),
        ] {
            if !names.is_empty() {
                self.differences.push(format!("{effect} the variables {}", names.join(", ")));
            }
        }
        let commands = commands.replace("${", "$");
        for name in changes.dropped.iter().filter(|name| commands.contains(&format!("${name}"))) {
            self.hindrances.push(format!(
                "a command of the server uses {name}, which would also act on replication: write its value into that command"
            ));
        }
    }
}
