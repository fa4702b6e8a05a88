//! `pgtandem setup callback`: a hook that calls scripts as Patroni has. The keeper reports a former primary as stopped and
//! then as a standby, so the last role with a server is kept until the next boot.

use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output;
use crate::setup::{refused, unusable};
use postgres::owner::SystemUser;
use std::path::{Path, PathBuf};

const LAST_ROLE: &str = "/run/pgtandem-callback.role";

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
    /// The callback after a start in the same role as before, or the first since the boot
    #[arg(long, value_name = "COMMAND")]
    pub on_start: Option<String>,
    /// The callback after a stop
    #[arg(long, value_name = "COMMAND")]
    pub on_stop: Option<String>,
    /// The callback after a promotion, and after the start of a former primary as a standby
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
        // A late event must not take an address. A repeated one would hold up the next, and Patroni repeats none.
        if role == "primary" && variable("PGTANDEM_ROLE_NOW")? != role
            || variable("PGTANDEM_ATTEMPT")? != "1"
        {
            return Ok(CommandExit::Done);
        }
        let last = std::fs::read_to_string(LAST_ROLE).unwrap_or_default();
        if let Some((command, action, shown)) = self.choose(&last, &role)
            && self.call(command, &[action, shown, &self.scope])? != Some(0)
        {
            output::note(&format!("{} {action} {shown} has failed", program_of(command)));
        }
        if role != "none" {
            crate::user_file::replace(Path::new(LAST_ROLE), role.as_bytes(), 0o600)
                .map_err(|error| unusable(format!("cannot write {LAST_ROLE}: {error}")))?;
        }
        Ok(CommandExit::Done)
    }

    /// The command, with its action and role. After `on_stop`, some script has to undo what that has done.
    fn choose(&self, last: &str, role: &str) -> Option<(&str, &'static str, &'static str)> {
        let (start, change) =
            (("on_start", &self.on_start), ("on_role_change", &self.on_role_change));
        let candidates = match (last, role) {
            (_, "none") => vec![("on_stop", &self.on_stop)],
            ("", "standby") => vec![start],
            ("", _) => vec![start, change],
            _ if last == role => vec![start, ("on_restart", &self.on_restart), change],
            _ => vec![change],
        };
        let shown = match if role == "none" { last } else { role } {
            "primary" if self.master => "master",
            "primary" => "primary",
            _ => "replica",
        };
        candidates
            .into_iter()
            .find_map(|(action, command)| Some((command.as_deref()?, action, shown)))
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

    #[test]
    fn a_demotion_is_a_change_of_the_role_although_the_server_has_stopped() {
        let script = || Some("move".to_owned());
        let mut options = CallbackOptions {
            master: true,
            on_start: script(),
            on_stop: script(),
            on_role_change: script(),
            ..CallbackOptions::default()
        };
        for (last, role, action, shown) in [
            ("", "standby", "on_start", "replica"),
            ("standby", "primary", "on_role_change", "master"),
            ("primary", "none", "on_stop", "master"),
            ("primary", "primary", "on_start", "master"),
            ("primary", "standby", "on_role_change", "replica"),
        ] {
            assert_eq!(options.choose(last, role), Some(("move", action, shown)));
        }
        options.on_start = None;
        assert_eq!(
            options.choose("primary", "primary"),
            Some(("move", "on_role_change", "master"))
        );
    }
}
