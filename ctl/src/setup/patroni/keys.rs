//! Sorts the keys of Patroni's configuration. Pure.

use super::callback::CallbackOptions;
use super::config::{is_off, plain, text};
use super::findings::TakeoverVerdict::{Carried, Ends, Harmless};
use super::findings::{NeededEntry, TakeoverFindings};
use serde_json::Value;
use std::path::PathBuf;

/// These have a rule below, or in [`super::translation`].
const READ: &str = "name scope tags ttl loop_wait maximum_lag_on_failover synchronous_mode synchronous_mode_strict \
    synchronous_node_count slots standby_cluster watchdog restapi.listen restapi.certfile restapi.keyfile \
    restapi.verify_client postgresql.listen postgresql.connect_address postgresql.data_dir postgresql.config_dir \
    postgresql.bin_dir postgresql.custom_conf postgresql.authentication postgresql.parameters postgresql.pg_hba \
    postgresql.pg_ident postgresql.pre_promote postgresql.before_stop postgresql.callbacks.on_start \
    postgresql.callbacks.on_stop postgresql.callbacks.on_role_change postgresql.callbacks.on_restart \
    postgresql.callbacks.on_reload";

/// These concern only Patroni itself, or a task that the keeper does in its own way.
const HARMLESS: &str = "namespace bootstrap log loglevel logformat ctl etcd etcd3 consul zookeeper exhibitor pause \
    thread_pool_size thread_stack_size retry_timeout failsafe_mode check_timeline max_timelines_history \
    maximum_lag_on_syncnode member_slots_ttl ignore_slots primary_start_timeout master_start_timeout primary_stop_timeout \
    master_stop_timeout primary_race_backoff restapi.connect_address restapi.authentication restapi.username restapi.password restapi.allowlist \
    restapi.allowlist_include_members restapi.cafile restapi.ciphers restapi.request_queue_size restapi.thread_pool_size \
    restapi.server_tokens restapi.http_extra_headers restapi.https_extra_headers postgresql.pgpass postgresql.database \
    postgresql.krbsrvname postgresql.proxy_address postgresql.use_slots postgresql.use_pg_rewind postgresql.rewind \
    postgresql.use_unix_socket postgresql.use_unix_socket_repl postgresql.pg_ctl_timeout \
    postgresql.remove_data_directory_on_rewind_failure postgresql.remove_data_directory_on_diverged_timelines \
    postgresql.recovery_conf.recovery_target_timeline postgresql.recovery_conf.standby_mode";

const METHODS: [&str; 2] = ["create_replica_methods", "create_replica_method"];
/// Patroni sets no limit for its scripts.
const SCRIPT_SECONDS: &str = "120";
/// A promotion continues without a hook that times out, and `pre_promote` may be the only fence.
const FAILING_IN_TIME: &str = "timeout --foreground -s KILL 110";

pub struct PatroniHost {
    pub user: String,
    /// For relative paths.
    pub directory: PathBuf,
    pub major: u32,
    /// That user may open the device.
    pub has_watchdog: bool,
}

pub fn sort(all: &mut TakeoverFindings, config: &Value, host: &PatroniHost) {
    let lists = METHODS.iter().filter_map(|key| config.get("postgresql")?.get(key)?.as_array());
    let methods: Vec<_> = lists
        .flatten()
        .map(plain)
        .chain(["basebackup".to_owned()])
        .map(|name| format!("postgresql.{name}"))
        .collect();
    sort_table(all, "", config, &methods);
    sort_rest(all, config, host);
    sort_scripts(all, config, host);
    if host.has_watchdog && !text(config, "watchdog.mode").is_some_and(|mode| is_off(&mode)) {
        all.add(
            "watchdog",
            Carried(vec![NeededEntry::Keeper("watchdog", watchdog_device(config))]),
        );
    } else if config.get("watchdog").is_some() {
        all.add("watchdog", Harmless);
    }
    // A host that is added later needs them too.
    let sockets = "postgresql.parameters.unix_socket_directories";
    if let Some(list) = text(config, sockets) {
        all.add(sockets, Carried(vec![NeededEntry::Keeper("socket-directories", list)]));
    }
    if text(config, "consul.register_service").is_some_and(|value| !is_off(&value)) {
        all.in_the_way("consul.register_service", "its names in Consul would end: register services whose HTTP checks are /primary and /replica of each host, and turn it off");
    }
    let slots = config.get("slots").and_then(Value::as_object).into_iter().flatten();
    for (name, _) in slots.filter(|(_, slot)| slot.get("database").is_some()) {
        all.in_the_way(&format!("slots.{name}"), "this logical slot would be lost at the next change of the primary, unless it has the option failover of PostgreSQL 17: set that, or be ready to let its consumer begin again");
    }
}

pub fn watchdog_device(config: &Value) -> String {
    text(config, "watchdog.device").unwrap_or_else(|| "/dev/watchdog".to_owned())
}

fn sort_table(all: &mut TakeoverFindings, prefix: &str, table: &Value, methods: &[String]) {
    for (key, value) in
        table.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null())
    {
        let name = format!("{prefix}{key}");
        let is_in = |list: &str| list.split_whitespace().any(|known| known == name);
        match name.as_str() {
            _ if is_in(READ) => {}
            _ if is_in(HARMLESS) => all.add(&name, Harmless),
            _ if methods.contains(&name) || METHODS.contains(&key.as_str()) => {
                all.add("postgresql.create_replica_methods", Ends("pg_basebackup clones the standbys, unless [keeper] has create-replica; max-rate limits it"));
            }
            "restapi" | "postgresql" | "postgresql.callbacks" | "postgresql.recovery_conf" => sort_table(all, &format!("{name}."), value, methods),
            "postgresql.recovery_conf.restore_command" => all.add(&name, Ends("standbys read the archive again once the keepers have it")),
            "postgresql.recovery_conf.recovery_min_apply_delay" => all.in_the_way(&name, "this standby is delayed: give its node replay-delay, candidate-priority = 0 and replication-quorum = false"),
            "restapi.keyfile_password" => all.in_the_way(&name, "the keeper reads no encrypted key: store it without the password"),
            "raft" => all.in_the_way(&name, "this store would end with the members, and the takeover needs it: pause and stop Patroni yourself, and adopt the cluster (docs/start/adopt.md)"),
            _ => all.in_the_way(&name, "this key is unknown, and its effect would end: remove it, or check that nothing needs it"),
        }
    }
}

fn sort_rest(all: &mut TakeoverFindings, config: &Value, host: &PatroniHost) {
    let file = |key, option| {
        Some(NeededEntry::Keeper(
            option,
            host.directory.join(text(config, key)?).display().to_string(),
        ))
    };
    if let Some(certificate) = file("restapi.certfile", "rest-cert") {
        all.add(
            "restapi.certfile",
            Carried([certificate].into_iter().chain(file("restapi.keyfile", "rest-key")).collect()),
        );
    }
    if text(config, "restapi.verify_client").as_deref() == Some("required") {
        all.in_the_way("restapi.verify_client", "the keeper would show its role and metrics to clients without a certificate: limit the port by a firewall");
    }
    let everywhere = ["0.0.0.0:", "*:", ":", "[::]:"];
    if text(config, "restapi.listen")
        .is_some_and(|at| !everywhere.iter().any(|any| at.starts_with(any)))
    {
        all.add("the address of restapi.listen", Ends("the keeper shows its role and metrics on all addresses of the host; rest-listen in [keeper.NODE] limits that"));
    }
    all.add(
        "the patroni_* metrics",
        Ends("they end, and so do the alerts on them; see docs/guides/monitoring.md"),
    );
}

fn sort_scripts(all: &mut TakeoverFindings, config: &Value, host: &PatroniHost) {
    let script = |key: &str| text(config, &format!("postgresql.{key}"));
    let options = CallbackOptions {
        user: host.user.clone(),
        directory: host.directory.clone(),
        scope: text(config, "scope").unwrap_or_default(),
        master: host.major < 4,
        on_start: script("callbacks.on_start"),
        on_stop: script("callbacks.on_stop"),
        on_role_change: script("callbacks.on_role_change"),
        on_restart: script("callbacks.on_restart"),
        script: None,
    };
    let called = [&options.on_start, &options.on_stop, &options.on_role_change];
    for key in ["callbacks.on_restart", "callbacks.on_reload"] {
        if script(key).is_some() && !called.contains(&&script(key)) {
            all.in_the_way(
                &format!("postgresql.{key}"),
                "no hook has this event: let on_start do its work",
            );
        }
    }
    let mut hooks = Vec::new();
    if called.iter().any(|command| command.is_some()) {
        hooks.push(("callbacks", options.hook("on_latest_role")));
    }
    for (key, event) in [("pre_promote", "pre_promote"), ("before_stop", "pre_demote")] {
        hooks.extend(script(key).map(|command| {
            (key, options.with_only(format!("{FAILING_IN_TIME} {command}")).hook(event))
        }));
    }
    let mut limit = Some(NeededEntry::Keeper("hook-timeout", SCRIPT_SECONDS.to_owned()));
    for (key, hook) in hooks {
        all.add(
            &format!("postgresql.{key}"),
            Carried([NeededEntry::Keeper("hook", hook)].into_iter().chain(limit.take()).collect()),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::super::config::yaml;
    use super::super::findings::TakeoverVerdict::InTheWay;
    use super::*;

    fn sorted(config: &str) -> TakeoverFindings {
        let host = PatroniHost {
            user: "pg".to_owned(),
            directory: "/".into(),
            major: 3,
            has_watchdog: true,
        };
        let mut all = TakeoverFindings::default();
        sort(&mut all, &yaml(config).unwrap(), &host);
        all
    }

    #[test]
    fn what_is_unknown_or_would_stop_an_application_is_in_the_way() {
        let all = sorted("{ttl: 30, future: 1, log: {level: INFO}, consul: {register_service: true}, slots: {barman: {}, cdc: {database: shop}},
            postgresql: {future: 1, create_replica_methods: [wal_g], wal_g: {command: x}, callbacks: {on_start: a, on_restart: a, on_reload: b}}}");
        let names: Vec<_> = all
            .0
            .iter()
            .filter(|(_, verdict)| matches!(verdict, InTheWay(_)))
            .map(|(name, _)| name)
            .collect();
        assert_eq!(
            names,
            [
                "consul.register_service",
                "future",
                "postgresql.callbacks.on_reload",
                "postgresql.future",
                "slots.cdc"
            ]
        );
    }

    #[test]
    fn the_watchdog_and_the_certificate_are_carried_over() {
        let all = sorted("restapi: {certfile: rest.pem}");
        let option = |key, value: &str| Carried(vec![NeededEntry::Keeper(key, value.to_owned())]);
        assert_eq!(all.0["watchdog"], option("watchdog", "/dev/watchdog"));
        assert_eq!(all.0["restapi.certfile"], option("rest-cert", "/rest.pem"));
        assert_eq!(sorted("watchdog: {mode: off}").0["watchdog"], Harmless);
    }
}
