//! The options that select a cluster, as they were typed. Those from a variable or a file apply to the next command too.

use crate::failure::CommandFailure;
use clap::ArgMatches;
use clap::parser::ValueSource;
use shared::advice::{AdviceTarget, CommandScope};
use shared::ids::FormationId;

/// Each option with its value, quoted for a shell.
#[derive(Debug, Default)]
pub struct TypedTarget {
    formation: Option<String>,
    monitor: Option<String>,
    config: Option<String>,
}

impl TypedTarget {
    /// Refuses an option that the command would ignore.
    pub fn of(matches: &ArgMatches) -> Result<Self, CommandFailure> {
        let typed = |name: &str| {
            if matches.value_source(name)? != ValueSource::CommandLine {
                return None;
            }
            let values: Vec<_> = matches.get_raw(name)?.map(|it| it.to_string_lossy()).collect();
            Some(format!("--{name} {}", shlex::try_quote(&values.join(",")).ok()?))
        };
        let target = Self {
            formation: typed("formation"),
            monitor: typed("monitor"),
            config: typed("config"),
        };
        let Some((command, inner)) = matches.subcommand() else { return Ok(target) };
        // The chart's Job runs that one beside no file.
        let scope = match inner.subcommand_name() {
            Some("declare") => CommandScope::Cluster,
            Some(_) | None => CommandScope::of(command),
        };
        if scope == CommandScope::Host && target.monitor.is_some() {
            let message = format!("{command} takes no --monitor: leave it out");
            return Err(CommandFailure::bad_value(message));
        }
        if scope < CommandScope::Cluster {
            target.refuse_formation(&format!("{command} is not for one cluster"))?;
        }
        Ok(target)
    }

    pub fn refuse_formation(&self, why: &str) -> Result<(), CommandFailure> {
        match self.formation {
            Some(_) => Err(CommandFailure::bad_value(format!("{why}; leave out --formation"))),
            None => Ok(()),
        }
    }

    /// What advice needs. It names each cluster but the default one, since it may be pasted on another host.
    pub fn for_advice(&self, formation: &FormationId) -> AdviceTarget {
        let monitors = self.monitor.clone().or(self.config.clone()).unwrap_or_default();
        if self.formation.is_none() && formation.as_str() == "default" {
            return AdviceTarget { monitors, ..AdviceTarget::default() };
        }
        AdviceTarget { monitors, ..AdviceTarget::of_formation(formation) }
    }
}
