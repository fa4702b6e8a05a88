//! Collects the findings about the Patroni of this host.
//!
//! What must hold: `setup new` sees one host, so each host repeats this before its first change, and compares the result
//! with the file.

use super::config::{SYNC_NAMES, awaited_standbys, local_config, merge, text};
use super::findings::{TakeoverFindings, TakeoverVerdict};
use super::process::ServiceProcess;
use super::store_clients::StoreWatch;
use super::{keys, neighbours, patronictl, shared_config, unit};
use crate::failure::CommandFailure;
use crate::setup::cluster_file::ClusterOptions;
use crate::setup::host_files::{KEEPER, line};
use crate::setup::{output_of, preflight, refused, services};
use postgres::owner::SystemUser;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// Refuses the takeover of this host while something is in its way.
pub fn check_host(
    config: &Path,
    options: &ClusterOptions,
    host: &str,
) -> Result<(), CommandFailure> {
    // An interrupted run has passed this check, and has ended Patroni.
    if ServiceProcess::of_patroni(config).is_none() {
        return Ok(());
    }
    let findings = TakeoverFindings::of(config, options, host)?;
    let Some(names) = findings.report(options, host) else { return Ok(()) };
    let entry = line("waive", Some([options.waive.clone(), names].concat()));
    Err(refused(
        "in_the_way",
        format!(
            "nothing was changed: mend what is in the way, or accept it with `{}` at the top of the file",
            entry.trim()
        ),
    ))
}

impl TakeoverFindings {
    pub fn of(config: &Path, options: &ClusterOptions, host: &str) -> Result<Self, CommandFailure> {
        let mut all = Self::default();
        let mut effective = shared_config(config)?;
        merge(&mut effective, local_config(config)?);
        let watch = StoreWatch::begin(&effective, options);
        let mut user = String::new();
        let mut directory = PathBuf::from("/");
        let mut replaced = Vec::new();
        if let Some(process) = ServiceProcess::of_patroni(config) {
            let of_keeper = services::systemctl(&["cat", KEEPER]).unwrap_or_default();
            let of_patroni = services::systemctl(&["cat", &process.unit])?;
            unit::sort_lines(&mut all, &of_patroni, &of_keeper, &neighbours::boot_modules());
            unit::sort_variables(
                &mut all,
                &process.variables,
                &services::systemctl(&["show-environment"])?,
            );
            replaced.push(process.unit.clone());
            (user, directory) = (services::property(&process.unit, "User"), process.directory);
        } else {
            all.in_the_way("unit", "no unit of systemd runs Patroni with this configuration here, so its environment is unknown: run this as root on a member, and name what its command line names");
        }
        let data = text(&effective, "postgresql.data_dir").map(|dir| directory.join(dir));
        if data.is_some_and(|dir| awaited_standbys(&dir).is_some()) {
            all.add(SYNC_NAMES, TakeoverVerdict::Synchronous);
        }
        let user = if user.is_empty() { postgres::owner::DEFAULT_USER.to_owned() } else { user };
        let version = patronictl(config, &["version"])?;
        let major =
            version.rsplit(' ').next().and_then(|number| number.split('.').next()?.parse().ok());
        let device = keys::watchdog_device(&effective);
        let has_watchdog = SystemUser::by_name(&user).is_ok_and(|user| {
            output_of(user.command("test").args(["-w", &device]).as_std_mut()).is_ok()
        });
        keys::sort(
            &mut all,
            &effective,
            &keys::PatroniHost { user, directory, major: major.unwrap_or(u32::MAX), has_watchdog },
        );
        neighbours::sort(&mut all, &effective, replaced);
        all.sort_rest(config, &effective);
        let node = options.node_on(host).unwrap_or_default();
        // What else that check finds is refused afterwards.
        if preflight::check_data(options, &node, &["patroni"])
            .is_ok_and(|found| found.needs_restart)
        {
            all.in_the_way("restart", "the keeper would restart PostgreSQL on this host once, which ends its sessions, since an option in postmaster.opts or the place of its configuration files would override the keeper: waive this at a time that suits you");
        }
        watch.end(&mut all);
        Ok(all)
    }

    /// Only the pause needs Patroni's REST interface, and the monitors are started before it.
    fn sort_rest(&mut self, config: &Path, effective: &Value) {
        let [Some(scope), Some(name)] = ["scope", "name"].map(|key| text(effective, key)) else {
            return;
        };
        if effective["pause"] == true {
            return;
        }
        let why = match patronictl(config, &["version", &scope, &name]) {
            Ok(said) => said.split_once("failed to get version: ").map(|(_, why)| why.to_owned()),
            Err(failure) => Some(failure.to_string()),
        };
        if let Some(why) = why {
            self.in_the_way("patronictl", format!("it could not pause Patroni, since it does not reach the REST interface: correct `ctl` or `restapi` in Patroni's configuration ({})", why.trim()));
        }
    }
}
