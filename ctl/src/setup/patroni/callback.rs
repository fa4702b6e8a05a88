//! `pgtandem setup callback`: a hook that calls scripts as Patroni has. The keeper reports a former primary as stopped and
//! then as a standby, so the last role with a server is kept until the next boot.

use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output;
use crate::setup::{refused, unusable};
use postgres::owner::SystemUser;
use std::path::{Path, PathBuf};

/// The role that the scripts have got last.
const LAST_ROLE: &str = "/run/pgtandem-callback.role";
/// It exists while the scripts of a primary have not succeeded.
const FAILED: &str = "/run/pgtandem-callback.failed";
/// It follows that role while the server is down.
const STOPPED: &str = " stopped";

/// A command, with its action and the keeper's name of the role.
type ScriptCall<'a> = (&'a str, &'static str, &'a str);

#[derive(Debug, Default, clap::Args)]
pub struct CallbackOptions {
    /// The user of the scripts
    #[arg(long)]
    pub user: String,
    /// Their working directory
    #[arg(long, default_value = "/")]
    pub directory: PathBuf,
    /// The name of the cluster, which is the last argument of a callback
    #[arg(long, default_value = "")]
    pub scope: String,
    /// Calls the role of the primary master, as before Patroni 4
    #[arg(long)]
    pub master: bool,
    /// The callback after a start
    #[arg(long, value_name = "COMMAND")]
    pub on_start: Option<String>,
    /// The callback after a stop
    #[arg(long, value_name = "COMMAND")]
    pub on_stop: Option<String>,
    /// The callback after a promotion, and for a former primary
    #[arg(long, value_name = "COMMAND")]
    pub on_role_change: Option<String>,
    /// The callback after a restart, if there is no --on-start
    #[arg(long, value_name = "COMMAND")]
    pub on_restart: Option<String>,
    /// In place of callbacks: runs this without arguments, and fails if it does
    #[arg(long, value_name = "COMMAND")]
    pub script: Option<String>,
}

impl CallbackOptions {
    pub fn with_only(&self, script: String) -> Self {
        Self {
            user: self.user.clone(),
            directory: self.directory.clone(),
            script: Some(script),
            ..Self::default()
        }
    }

    /// The value of the keeper's `hook` that has these options.
    pub fn hook(&self, event: &str) -> String {
        let mut words = vec!["pgtandem", "setup", "callback", "--user", &self.user];
        words.extend(self.master.then_some("--master"));
        for (option, value) in [
            ("--directory", self.directory.to_str().filter(|dir| *dir != "/")),
            ("--scope", Some(self.scope.as_str()).filter(|scope| !scope.is_empty())),
            ("--on-start", self.on_start.as_deref()),
            ("--on-stop", self.on_stop.as_deref()),
            ("--on-role-change", self.on_role_change.as_deref()),
            ("--on-restart", self.on_restart.as_deref()),
            ("--script", self.script.as_deref()),
        ] {
            words.extend(value.into_iter().flat_map(|value| [option, value]));
        }
        format!("{event}={}", shlex::try_join(words).unwrap_or_default())
    }

    pub fn run(&self) -> Result<CommandExit, CommandFailure> {
        if let Some(script) = &self.script {
            return match self.call(script, &[])? {
                Some(0) => Ok(CommandExit::Done),
                _ => {
                    Err(refused("script_failed", "the script from Patroni has failed or timed out"))
                }
            };
        }
        let variable = |name| {
            std::env::var(name).map_err(|_| {
                CommandFailure::bad_value(format!(
                    "{name} is not set: run this as a hook of the keeper"
                ))
            })
        };
        let role = variable("PGTANDEM_ROLE")?;
        // A late event must not take an address.
        if role == "primary" && variable("PGTANDEM_ROLE_NOW")? != role {
            return Ok(CommandExit::Done);
        }
        // Patroni repeats no script, so a further attempt only keeps the warning in `status`.
        if variable("PGTANDEM_ATTEMPT")? == "1" {
            self.announce(&role)?;
        }
        if role == "primary" && Path::new(FAILED).exists() {
            let message = format!(
                "a callback from Patroni has failed, so applications may not reach this primary: run it by hand, and delete {FAILED}"
            );
            return Err(refused("script_failed", message));
        }
        Ok(CommandExit::Done)
    }

    /// The keeper may kill this at any point. A host therefore counts as the primary from before the scripts that may
    /// add an address, until after those that remove it.
    fn announce(&self, role: &str) -> Result<(), CommandFailure> {
        let write = |path: &str, text: &str| {
            crate::user_file::replace(Path::new(path), text.as_bytes(), 0o600)
                .map_err(|error| unusable(format!("cannot write {path}: {error}")))
        };
        let last = std::fs::read_to_string(LAST_ROLE).unwrap_or_default();
        let (calls, next) = self.choose(&last, role);
        if role == "primary" {
            write(LAST_ROLE, &next)?;
            write(FAILED, "")?;
        }
        let mut has_failed = false;
        for (command, action, role) in calls {
            let shown = self.name_of(role);
            if self.call(command, &[action, shown, &self.scope])? != Some(0) {
                output::note(&format!("{} {action} {shown} has failed", program_of(command)));
                has_failed = true;
            }
        }
        if !has_failed {
            drop(std::fs::remove_file(FAILED));
        }
        write(LAST_ROLE, &next)
    }

    /// Patroni's name of a role.
    fn name_of(&self, role: &str) -> &'static str {
        match role {
            "primary" if self.master => "master",
            "primary" => "primary",
            _ => "replica",
        }
    }

    /// The calls for a new role, and the next content of [`LAST_ROLE`].
    fn choose<'a>(&'a self, last: &'a str, role: &'a str) -> (Vec<ScriptCall<'a>>, String) {
        let call = |command: &'a Option<String>, action, role| {
            command.as_deref().map(|command| (command, action, role))
        };
        let change = |role| call(&self.on_role_change, "on_role_change", role);
        let has_stopped = last.ends_with(STOPPED);
        let last = last.trim_end_matches(STOPPED);
        if role == "none" {
            // A former primary may need hours to become a standby, and must not keep an address meanwhile.
            let demotes = last == "primary" && self.on_role_change != self.on_stop;
            let demotion = if demotes { change("standby") } else { None };
            let next = format!("{}{STOPPED}", if demotion.is_some() { "standby" } else { last });
            let stop = call(&self.on_stop, "on_stop", last);
            return (stop.into_iter().chain(demotion).collect(), next);
        }
        let mut calls = Vec::new();
        if has_stopped || last.is_empty() || last == role {
            let restart =
                if last == role { call(&self.on_restart, "on_restart", role) } else { None };
            calls.extend(call(&self.on_start, "on_start", role).or(restart));
        }
        // Without a script for the start, this one has to set up the role.
        let is_due = if last.is_empty() {
            calls.is_empty() && role == "primary"
        } else {
            calls.is_empty() || last != role
        };
        if is_due {
            calls.extend(change(role));
        }
        (calls, role.to_owned())
    }

    /// Returns its exit code. It stays in the process group that the keeper ends.
    fn call(&self, command: &str, arguments: &[&str]) -> Result<Option<i32>, CommandFailure> {
        let program = program_of(command);
        let user = SystemUser::by_name(&self.user).map_err(|error| unusable(error.to_string()))?;
        let mut child = user.command(&program);
        child.args(shlex::Shlex::new(command).skip(1)).args(arguments).current_dir(&self.directory);
        child.process_group(rustix::process::getpgrp().as_raw_pid());
        let status = child.as_std_mut().status();
        status
            .map(|status| status.code())
            .map_err(|error| unusable(format!("cannot run {program}: {error}")))
    }
}

/// The arguments may have a password.
fn program_of(command: &str) -> String {
    shlex::Shlex::new(command).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The calls at each role, with `;` between the roles. `scripts` are those for a start, a stop and a change.
    fn calls(scripts: [Option<&str>; 3], roles: &str) -> String {
        let [on_start, on_stop, on_role_change] = scripts.map(|script| script.map(str::to_owned));
        let options =
            CallbackOptions { on_start, on_stop, on_role_change, ..CallbackOptions::default() };
        let mut last = String::new();
        let at_role = |role| {
            let (calls, next) = options.choose(&last, role);
            let texts: Vec<_> =
                calls.iter().map(|(_, action, role)| format!("{action} {role}")).collect();
            last = next;
            texts.join(", ")
        };
        roles.split(' ').map(at_role).collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn a_demotion_is_a_change_of_the_role_although_the_server_has_stopped() {
        assert_eq!(
            calls([Some("move"); 3], "standby primary none primary none standby"),
            "on_start standby; on_role_change primary; on_stop primary; on_start primary; on_stop primary; \
             on_start standby, on_role_change standby"
        );
    }

    #[test]
    fn a_primary_that_stays_down_gives_up_its_role() {
        assert_eq!(
            calls([None, None, Some("move")], "primary none primary"),
            "on_role_change primary; on_role_change standby; on_role_change primary"
        );
    }

    #[test]
    fn scripts_get_the_names_of_their_patroni() {
        let old = CallbackOptions { master: true, ..CallbackOptions::default() };
        assert_eq!(["primary", "standby"].map(|role| old.name_of(role)), ["master", "replica"]);
        assert_eq!(CallbackOptions::default().name_of("primary"), "primary");
    }

    #[test]
    fn a_start_follows_each_stop() {
        assert_eq!(
            calls([Some("start"), Some("stop"), None], "primary none standby primary"),
            "on_start primary; on_stop primary; on_start standby; "
        );
    }
}
