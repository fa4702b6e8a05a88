//! Describes a cluster of Patroni in the options of pgtandem.

use super::config::{awaited_standbys, is_off, plain, text};
use super::findings::{TakeoverFindings, TakeoverSummary};
use super::process::ServiceProcess;
use super::{local_config, members, shared_config};
use crate::commands::set::UNFENCED_PRIMARY;
use crate::failure::CommandFailure;
use crate::setup::cluster_file::ClusterOptions;
use crate::setup::host_files::line;
use crate::setup::parameters::ParameterJudge;
use crate::setup::plan::patroni_member::{PatroniMember, node_name};
use crate::setup::values::{self, ListedHost};
use crate::setup::{preflight, refused};
use serde_json::{Value, json};
use shared::host::HostAndPort;
use shared::settings::FormationKey;
use shared::size::ByteSize;
use std::path::Path;

/// These stay in `postgresql.conf`: the archive is handed over later, the keeper has an option for the sockets, and PostgreSQL 13
/// has renamed the last one.
const LEFT: [&str; 5] = [
    "unix_socket_directories",
    "archive_mode",
    "archive_command",
    "archive_library",
    "wal_keep_segments",
];

const DEFAULT_TTL_S: u64 = 30;
/// Patroni's default of `maximum_lag_on_failover`, in bytes.
const DEFAULT_LAG: u64 = 1 << 20;

/// Completes the options. Changes nothing in the cluster.
pub fn describe(
    config: &Path,
    options: &mut ClusterOptions,
) -> Result<TakeoverSummary, CommandFailure> {
    let config = &std::path::absolute(config).unwrap_or_else(|_| config.to_owned());
    let mut local = local_config(config)?;
    if let (Some(process), Some(dir)) =
        (ServiceProcess::of_patroni(config), local.pointer_mut("/postgresql/data_dir"))
    {
        *dir =
            json!(process.directory.join(plain(dir)).components().collect::<std::path::PathBuf>());
    }
    let found = PatroniCluster {
        local,
        shared: shared_config(config)?,
        members: members(config)?,
        judge: ParameterJudge::of,
    };
    let mut summary = found
        .translate(options)
        .map_err(|why| refused("cannot_adopt", format!("no file was written: {why}")))?;
    let findings = TakeoverFindings::of(config, options, "")?;
    findings.carry(options, &mut summary);
    if let Some(names) = findings.report(options, "") {
        let message = format!(
            "no file was written: mend what is in the way, or accept it with --waive {}",
            names.join(",")
        );
        return Err(refused("in_the_way", message));
    }
    preflight::check_data(options, "", &["patroni"])?;
    summary.lines = format!(
        "\n# Each host is taken over from the Patroni with this file.\n{}{}",
        line("patroni", Some(config)),
        summary.lines
    );
    Ok(summary)
}

struct PatroniCluster {
    /// The file of this host.
    local: Value,
    shared: Value,
    members: Vec<PatroniMember>,
    /// Asks the server, once its place is known.
    judge: fn(&ClusterOptions, &str) -> ParameterJudge,
}

impl PatroniCluster {
    fn translate(&self, options: &mut ClusterOptions) -> Result<TakeoverSummary, String> {
        self.check()?;
        let mut summary = TakeoverSummary::default();
        self.add_members(options, &mut summary)?;
        self.add_places(options, &mut summary)?;
        self.add_sync_mode(options, &mut summary);
        self.add_parameters(options, &mut summary);
        self.add_archive(&mut summary);
        summary.carried.push(
            "access rules, certificates and permanent physical slots, as they are".to_owned(),
        );
        self.add_timeout(options, &mut summary);
        Ok(summary)
    }

    /// The file of the host overrides the shared configuration.
    fn value(&self, pointer: &str) -> Option<&Value> {
        [&self.local, &self.shared]
            .into_iter()
            .find_map(|it| it.pointer(pointer).filter(|it| !it.is_null()))
    }

    fn text(&self, pointer: &str) -> Option<String> {
        self.value(pointer).map(plain)
    }

    fn check(&self) -> Result<(), String> {
        for (key, what) in [
            ("/standby_cluster/host", "a standby cluster"),
            ("/standby_cluster/restore_command", "a standby cluster"),
            ("/citus", "Citus"),
        ] {
            if self.value(key).is_some() {
                return Err(format!("pgtandem cannot take over {what} in place"));
            }
        }
        if !self.members.iter().any(PatroniMember::is_leader) {
            return Err("`patronictl list` shows no leader".to_owned());
        }
        match self.members.iter().find(|it| !it.is_running()) {
            Some(it) => Err(format!(
                "{} is '{}' in `patronictl list`: wait until it runs, or repair or remove it",
                it.member, it.state
            )),
            None => Ok(()),
        }
    }

    fn add_members(
        &self,
        options: &mut ClusterOptions,
        summary: &mut TakeoverSummary,
    ) -> Result<(), String> {
        let port = self.members.first().and_then(|it| it.address().1);
        if self.members.iter().any(|it| it.address().1 != port) {
            return Err(
                "the members have different ports: adopt them one by one (docs/start/adopt.md)"
                    .to_owned(),
            );
        }
        options.port = port;
        let mut tagged = Vec::new();
        for member in &self.members {
            let ListedHost { name, host } =
                values::listed_host(&format!("{}={}", member.node(), member.address().0))?;
            options.hosts.push(ListedHost { name, host });
            options.former_slots.push(slot_name(&member.member));
            for (tag, value) in
                member.tags.iter().filter(|it| ![json!(false), Value::Null].contains(it.1))
            {
                let (name, value) = (member.node(), plain(value));
                let Some(setting) = setting_of(tag, &value) else {
                    summary.not_carried.push(format!("the tag {tag} of {name}"));
                    continue;
                };
                summary.carried.push(format!("{tag} of {name}, as {setting}"));
                tagged.push(values::node_value(&format!("{name}.{setting}"))?);
            }
        }
        // The operator's own values come first.
        let given = std::mem::take(&mut options.nodes);
        for value in &tagged {
            options.set_node_value(value);
        }
        for (name, own) in given {
            let table = options.nodes.entry(name).or_default();
            own.of_keeper().iter().for_each(|(key, value)| table.set(key, value));
            table.settings.extend(own.settings);
        }
        // A permanent slot may have the name of a member.
        options
            .former_slots
            .retain(|name| self.value(&format!("/slots/{name}/database")).is_none());
        let hosts: Vec<_> = options.hosts.iter().map(ToString::to_string).collect();
        summary.carried.insert(0, format!("the members {}", hosts.join(", ")));
        Ok(())
    }

    fn add_places(
        &self,
        options: &mut ClusterOptions,
        summary: &mut TakeoverSummary,
    ) -> Result<(), String> {
        let path = |key| {
            self.text(key)
                .filter(|it| !it.is_empty())
                .map(|it| values::path(&it).map_err(|why| format!("{key}: {why}")))
        };
        let pgdata =
            path("/postgresql/data_dir").ok_or("the file has no postgresql.data_dir")??;
        options.waldir =
            options.waldir.take().or_else(|| std::fs::read_link(pgdata.join("pg_wal")).ok());
        options.bin_dir = options.bin_dir.take().or(path("/postgresql/bin_dir").transpose()?);
        let superuser = self.text("/postgresql/authentication/superuser/username");
        options.superuser = options.superuser.take().or(superuser.filter(|it| it != "postgres"));
        let rest_port =
            self.text("/restapi/listen").and_then(|it| Some(HostAndPort::of_listener(&it)?.1));
        options.rest_port = options.rest_port.or(rest_port.filter(|it| *it != 8008));
        summary.carried.push(format!("the data in {}", pgdata.display()));
        summary
            .carried
            .push(format!("the health checks of load balancers, on port {}", options.ports().1));
        (options.pgdata, options.adopt) = (Some(pgdata), true);
        Ok(())
    }

    fn add_sync_mode(&self, options: &mut ClusterOptions, summary: &mut TakeoverSummary) {
        // Patroni ignores these keys in the file of a host.
        let is_on = |key| text(&self.shared, key).is_some_and(|it| !is_off(&it));
        let count = if is_on("synchronous_mode") {
            text(&self.shared, "synchronous_node_count").and_then(|it| it.parse().ok()).or(Some(1))
        } else {
            options.pgdata.as_deref().and_then(awaited_standbys)
        };
        let Some(count) = count else { return self.add_loss_limit(options, summary) };
        let is_strict = is_on("synchronous_mode_strict") || !is_on("synchronous_mode");
        if is_strict || count > 1 {
            options.settings.insert(FormationKey::NumberSyncStandbys, count.to_string());
        }
        summary
            .carried
            .push(format!("synchronous commits, which wait for {count} of the standbys"));
        if !is_strict && self.members.len() > 2 {
            summary.not_carried.push("commits without a standby: they wait if too few are left, unless number-sync-standbys is 0".to_owned());
        }
    }

    fn add_loss_limit(&self, options: &mut ClusterOptions, summary: &mut TakeoverSummary) {
        let modes = [FormationKey::NumberSyncStandbys, FormationKey::MaxDataLoss];
        if modes.iter().any(|key| options.settings.contains_key(key)) {
            return summary
                .not_carried
                .push("asynchronous commits: your own setting applies".to_owned());
        }
        let lag = text(&self.shared, "maximum_lag_on_failover").and_then(|it| it.parse().ok());
        let limit = ByteSize(lag.unwrap_or(DEFAULT_LAG).max(1));
        options.settings.insert(FormationKey::MaxDataLoss, limit.to_string());
        summary.carried.push(format!(
            "asynchronous commits with automatic failover, as max-data-loss={limit}; without that setting, a failover loses no commit. With it, {UNFENCED_PRIMARY}"
        ));
    }

    fn add_parameters(&self, options: &mut ClusterOptions, summary: &mut TakeoverSummary) {
        let judge = (self.judge)(options, "");
        let of = |config: &Value| {
            config
                .pointer("/postgresql/parameters")
                .and_then(Value::as_object)
                .cloned()
                .unwrap_or_default()
        };
        let (local, mut carried) = (of(&self.local), Vec::new());
        for (name, value) in of(&self.shared).iter().filter(|it| !it.1.is_null()) {
            if local.contains_key(name)
                || LEFT.contains(&name.as_str())
                || options.parameters.contains_key(&name.to_ascii_lowercase())
            {
                continue;
            }
            let accepted = values::parameter_name(name)
                .and_then(|name| Ok((judge.spelling(&name, &plain(value))?, name)));
            match accepted {
                Ok((value, name)) => {
                    carried.push(name.clone());
                    options.parameters.insert(name, value);
                }
                Err(why) => {
                    summary.not_carried.push(format!("{why}; postgresql.conf stays as it is"));
                }
            }
        }
        if !carried.is_empty() {
            summary.carried.push(format!("for `pgtandem config show`: {}", carried.join(", ")));
        }
        summary
            .carried
            .push("all other parameters, in the postgresql.conf of each host".to_owned());
    }

    /// The cluster has outlasted each silence that was shorter than what a cycle leaves of its `ttl`.
    fn add_timeout(&self, options: &mut ClusterOptions, summary: &mut TakeoverSummary) {
        if options.settings.contains_key(&FormationKey::NodeTimeout) {
            return summary.not_carried.push("ttl: your own node-timeout applies".to_owned());
        }
        let seconds = |key| self.shared.get(key).and_then(|value| plain(value).parse::<u64>().ok());
        let ttl = seconds("ttl").unwrap_or(DEFAULT_TTL_S);
        let timeout = ttl
            .saturating_sub(seconds("loop_wait").unwrap_or(super::DEFAULT_CYCLE_S))
            .clamp(10, 600);
        options.settings.insert(FormationKey::NodeTimeout, format!("{timeout}s"));
        summary.carried.push(format!("ttl {ttl}, as node-timeout={timeout}s; after a day, `pgtandem check` may advise a shorter one"));
    }

    fn add_archive(&self, summary: &mut TakeoverSummary) {
        let Some(command) = self.text("/postgresql/parameters/archive_command") else { return };
        summary.carried.push("archive_command, as it is".to_owned());
        let words: Vec<_> =
            command.split([' ', '=']).map(|it| it.trim_matches(['"', '\''])).collect();
        let after = |option| words.iter().skip_while(|it| **it != option).nth(1);
        let Some(stanza) = after("--stanza").filter(|_| command.contains("pgbackrest")) else {
            return;
        };
        summary.carried.push(format!(
            "the stanza {stanza} with its backups; the file says how to hand it over later"
        ));
        summary.lines += "\n# To let the keepers archive and take backups: uncomment, apply on each host, and run `pgtandem restart --all`.\n";
        summary.lines += &format!("#{}", line("pgbackrest-stanza", Some(stanza)));
        summary.lines.extend(
            after("--config").map(|path| format!("#{}", line("pgbackrest-config", Some(path)))),
        );
    }
}

/// The value of `nodes` for a tag that is set.
fn setting_of(tag: &str, value: &str) -> Option<String> {
    Some(match tag {
        "nofailover" => "candidate-priority=0".to_owned(),
        "nosync" => "replication-quorum=false".to_owned(),
        "sync_priority" if value.parse::<i64>().ok()? <= 0 => "replication-quorum=false".to_owned(),
        "noloadbalance" => "serve-reads=false".to_owned(),
        "replicatefrom" => format!("replicate-from={}", node_name(value)),
        // Both defaults, 1 and 50, have to mean the same.
        "failover_priority" => match value.parse::<i64>().ok()? {
            ..=0 => "candidate-priority=0".to_owned(),
            priority => format!("candidate-priority={}", priority.min(51) + 49),
        },
        _ => return None,
    })
}

/// As in `pg_replication_slots`, for a name of letters, digits, dots and dashes.
fn slot_name(member: &str) -> String {
    member.to_lowercase().replace(['-', '.'], "_")
}

#[cfg(test)]
mod tests {
    use super::super::yaml;
    use super::*;

    fn judge(_: &ClusterOptions, _: &str) -> ParameterJudge {
        let of_type = |name| json!({ "vartype": name, "enumvals": [], "context": "user" });
        let settings = json!({
            "jit": of_type("bool"), "log_line_prefix": of_type("string"), "max_wal_senders": of_type("integer"),
        });
        let catalogue = serde_json::from_value(json!({ "version": "15", "settings": settings }));
        ParameterJudge { programs: None, catalogue: Some(catalogue.unwrap()) }
    }

    fn cluster(shared: &str, members: Value) -> PatroniCluster {
        let local = "restapi: {listen: '0.0.0.0:8009'}\npostgresql: {data_dir: /srv/none/, parameters: {work_mem: 1MB}}";
        let members = serde_json::from_value(members).unwrap();
        PatroniCluster {
            local: yaml(local).unwrap(),
            shared: yaml(shared).unwrap(),
            members,
            judge,
        }
    }

    fn member(name: &str, role: &str, tags: Value) -> Value {
        let mut row = json!({ "Member": name, "Host": format!("{name}.example.org:5433"), "Role": role, "State": "running" });
        row["Tags"] = tags;
        row
    }

    #[test]
    fn tags_modes_and_parameters_are_translated() {
        let shared = "synchronous_mode: true\nsynchronous_mode_strict: on\nslots: {cdc: {database: shop}}\npostgresql:\n  parameters:\n    work_mem: 2MB\n    \
            jit: false\n    log_line_prefix: '%m '\n    hot_standby: 'on'\n    max_wal_senders: 5\n    archive_command: pgbackrest --stanza=shop archive-push %p";
        let members = json!([
            member("pg-1", "Leader", json!({ "failover_priority": 2, "nosync": false })),
            member(
                "pg-2",
                "Sync Standby",
                json!({ "noloadbalance": true, "rack": "a", "sync_priority": 0 })
            ),
            member(
                "pg-3",
                "Replica",
                json!({ "nofailover": true, "nosync": true, "replicatefrom": "pg-2" })
            ),
        ]);
        let mut options = ClusterOptions::default();
        let summary = cluster(shared, members).translate(&mut options).unwrap();
        let wanted = "nodes.pg-1 = { candidate-priority = 51 }
            nodes.pg-2 = { serve-reads = false, replication-quorum = false }
            nodes.pg-3 = { candidate-priority = 0, replication-quorum = false, replicate-from = 'pg-2' }
            parameters = { jit = false, log_line_prefix = '%m ' }
            settings = { number-sync-standbys = 1, node-timeout = '20s' }";
        let wanted = crate::setup::cluster_file::ClusterFile::parse(wanted).unwrap().options;
        assert_eq!(options.nodes, wanted.nodes);
        assert_eq!(options.parameters, wanted.parameters);
        assert_eq!(options.settings, wanted.settings);
        assert_eq!(
            (options.ports(), options.former_slots.join(" ")),
            ((5433, 8009), "pg_1 pg_2 pg_3".to_owned())
        );
        assert!(summary.lines.contains("#pgbackrest-stanza = \"shop\""), "{summary:?}");
        let left = summary.not_carried.concat();
        assert!(
            ["rack", "hot_standby", "max_wal_senders"].iter().all(|it| left.contains(it)),
            "{left}"
        );
    }

    #[test]
    fn an_asynchronous_cluster_keeps_its_limit() {
        for (shared, limit) in [("ttl: 30", "1MB"), ("maximum_lag_on_failover: 33554432", "32MB")] {
            let mut options = ClusterOptions::default();
            let members = json!([member("a", "Leader", json!({}))]);
            cluster(shared, members).translate(&mut options).unwrap();
            assert_eq!(options.settings[&FormationKey::MaxDataLoss], limit);
        }
    }

    #[test]
    fn commits_that_wait_for_standbys_continue_to() {
        for (shared, conf) in [
            ("{synchronous_mode: true, synchronous_node_count: 2}", ""),
            ("ttl: 30", "synchronous_standby_names = 'ANY 2 (*)'"),
        ] {
            let data = tempfile::tempdir().unwrap();
            std::fs::write(data.path().join("postgresql.conf"), conf).unwrap();
            let mut found = cluster(shared, json!([member("a", "Leader", json!({}))]));
            found.local["synchronous_mode"] = json!(false);
            found.local["postgresql"]["data_dir"] = json!(data.path());
            let mut options = ClusterOptions::default();
            found.translate(&mut options).unwrap();
            assert_eq!(options.settings[&FormationKey::NumberSyncStandbys], "2");
        }
    }

    #[test]
    fn a_cluster_that_is_not_whole_is_refused() {
        let (leader, replica) =
            (member("a", "Leader", json!({})), member("b", "Replica", json!({})));
        let mut stopped = replica.clone();
        stopped["State"] = json!("stopped");
        for (shared, members, why) in [
            ("ttl: 30", json!([replica]), "no leader"),
            ("ttl: 30", json!([leader, stopped]), "b is 'stopped'"),
            ("standby_cluster: {host: x}", json!([leader]), "a standby cluster"),
        ] {
            let refusal =
                cluster(shared, members).translate(&mut ClusterOptions::default()).unwrap_err();
            assert!(refusal.contains(why), "{refusal}");
        }
    }
}
