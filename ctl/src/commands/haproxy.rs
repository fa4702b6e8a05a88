//! `pgtandem haproxy`. `plan` derives the values from the formation, `config` writes the configuration.
//!
//! The output depends only on the formation's nodes, its timers and the arguments. It does not depend on which node
//! is the primary, so the same formation always gives the same file.

mod config;
mod plan;
pub mod running;

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output;
use plan::{HaproxyChoices, HaproxyPlan, HaproxyServer, HostPort, ListenAddress, RunAs};
use postgres::owner::SystemUser;
use serde_json::{Value, json};
use shared::balancer::DEFAULT_PORT;
use shared::ids::InvalidName;
use shared::settings::{GroupTimers, parse_duration};
use shared::size::ByteSize;

/// Prints a configuration of HAProxy for the cluster
#[derive(Debug, clap::Args)]
pub struct HaproxyCommand {
    /// Address for writes, forwarded to the primary [default: *:5000, or the port of the setting balancer]
    #[arg(long, value_name = "ADDR:PORT")]
    listen_rw: Option<ListenAddress>,
    /// Address for reads, forwarded to a standby, or to the primary if no standby is available [default: *:5001, or
    /// the port after that of the setting balancer]
    #[arg(long, value_name = "ADDR:PORT")]
    listen_ro: Option<ListenAddress>,
    /// Maximum lag of a standby that serves reads
    #[arg(long, value_name = "SIZE", default_value = "16MB", allow_negative_numbers = true)]
    max_lag: ByteSize,
    /// Interval between health checks of each keeper [default: a quarter of the cluster's lease]
    #[arg(long, value_name = "DURATION", value_parser = duration, allow_negative_numbers = true)]
    check_interval: Option<u64>,
    /// Address of HAProxy's statistics page [default: none]
    #[arg(long, value_name = "ADDR:PORT")]
    stats: Option<ListenAddress>,
    /// The user that HAProxy runs as when root starts it [default: haproxy, if this host has that user and you are root]
    #[arg(long, value_name = "USER[:GROUP]")]
    run_as: Option<RunAs>,
    /// Time limit for connecting to a node, and the pause between two attempts; longer than a round trip to any node
    /// [default: 100ms]
    #[arg(long, value_name = "DURATION", value_parser = duration, allow_negative_numbers = true)]
    connect_timeout: Option<u64>,
    /// For how long sessions continue after a reload of HAProxy, which no longer checks their servers; 0: no limit
    /// [default: twice the node timeout]
    #[arg(long, value_name = "DURATION", value_parser = reload_grace, allow_negative_numbers = true)]
    reload_grace: Option<u64>,
}

const CONNECT_MS: u64 = 100;
/// A longer interval between checks would be useless.
const LONGEST_INTERVAL_MS: u64 = 3_600_000;

fn duration(text: &str) -> Result<u64, String> {
    match parse_duration(text) {
        Ok(0) => Err(format!("'{text}' must be longer than zero")),
        Ok(ms) if ms > LONGEST_INTERVAL_MS => Err(format!("'{text}' is longer than an hour")),
        Ok(ms) => Ok(ms),
        Err(error) => Err(error.to_string()),
    }
}

fn reload_grace(text: &str) -> Result<u64, String> {
    if text == "0" || matches!(parse_duration(text), Ok(0)) { Ok(0) } else { duration(text) }
}

impl HaproxyCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let client = context.client()?;
        let status = client.status(&context.formation, None, 0).await?;
        let settings = client.settings(&context.formation).await?;
        let port = settings.settings.balancer.as_ref().map_or(DEFAULT_PORT, |it| it.port);
        let choices = HaproxyChoices {
            listen_rw: self.listen_rw.unwrap_or(ListenAddress::Everywhere(port)),
            listen_ro: self.listen_ro.unwrap_or(ListenAddress::Everywhere(port.saturating_add(1))),
            max_lag: self.max_lag,
            check_interval_ms: self.check_interval,
            stats: self.stats,
            run_as: self.run_as.or_else(packaged_user),
            connect_ms: self.connect_timeout.unwrap_or(CONNECT_MS),
            reload_grace_ms: self.reload_grace,
        };
        let plan = HaproxyPlan::new(&status, &settings.timers, choices)?;
        for node in plan.only_asked_locally() {
            output::note(&format!(
                "pgtandem: the keeper of {node} listens only on its own host: for HAProxy on another host, change its --rest-listen"
            ));
        }
        if plan.check.longest_ms() > 2 * settings.timers.node_timeout_ms {
            output::note(&format!(
                "pgtandem: with these checks, HAProxy needs {} to detect a frozen primary: its sessions hang long after the failover",
                shared::span::format_ms(plan.check.longest_ms())
            ));
        }
        let text = config::render(&plan);
        if context.json {
            output::json(&document(&plan, &text))?;
        } else {
            output::script(&text)?;
        }
        Ok(CommandExit::Done)
    }
}

/// Only root can change the user.
fn packaged_user() -> Option<RunAs> {
    if SystemUser::current().uid != 0 {
        return None;
    }
    SystemUser::by_name("haproxy").ok()?.name.parse().ok()
}

/// The configuration for nodes that need not run yet. Each has a name and a host, and all have the same two ports.
pub fn of_new_nodes(
    nodes: &[(String, &str)],
    (postgres, keeper): (u16, u16),
    port: u16,
    timers: &GroupTimers,
) -> Result<String, InvalidName> {
    let at = |host: &str, port| HostPort { host: host.to_owned(), port };
    let servers = nodes.iter().map(|(name, host)| {
        Ok(HaproxyServer {
            name: name.parse()?,
            postgres: at(host, postgres),
            keeper: at(host, keeper),
        })
    });
    let is_ipv6 = nodes.iter().any(|(_, host)| host.contains(':'));
    let listen = |port| {
        if is_ipv6 { ListenAddress::At(at("::", port)) } else { ListenAddress::Everywhere(port) }
    };
    let choices = HaproxyChoices {
        listen_rw: listen(port),
        listen_ro: listen(port.saturating_add(1)),
        max_lag: ByteSize(16 << 20),
        check_interval_ms: None,
        stats: None,
        run_as: packaged_user(),
        connect_ms: CONNECT_MS,
        reload_grace_ms: None,
    };
    let servers = servers.collect::<Result<_, InvalidName>>()?;
    Ok(running::render(HaproxyPlan::of("default".parse()?, servers, timers, choices)))
}

fn document(plan: &HaproxyPlan, text: &str) -> Value {
    let servers: Vec<_> = plan
        .servers
        .iter()
        .map(|server| {
            json!({
                "name": server.name, "address": server.postgres.to_string(),
                "check": server.keeper.to_string(),
            })
        })
        .collect();
    json!({
        "formation": plan.formation,
        "read_write": { "listen": plan.choices.listen_rw.to_string(), "check": config::PRIMARY },
        "read_only": {
            "listen": plan.choices.listen_ro.to_string(), "check": config::replica(plan),
            "max_lag_bytes": plan.choices.max_lag,
        },
        "stats": plan.choices.stats.as_ref().map(ToString::to_string),
        "check_ms": {
            "interval": plan.check.interval_ms, "fast": plan.check.fast_ms,
            "timeout": plan.check.timeout_ms,
        },
        "servers": servers,
        "configuration": text,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser as _;

    #[derive(Debug, clap::Parser)]
    struct ParsedHaproxy {
        #[command(flatten)]
        haproxy: HaproxyCommand,
    }

    fn refusal(option: &str, value: &str) -> String {
        ParsedHaproxy::try_parse_from(["haproxy", option, value]).unwrap_err().to_string()
    }

    #[test]
    fn unreadable_values_are_reported() {
        for value in ["-1", "some", "16M", ""] {
            assert!(refusal("--max-lag", value).contains("is not a size"), "{value}");
        }
        assert!(refusal("--check-interval", "0s").contains("longer than zero"));
        assert!(refusal("--check-interval", "61min").contains("longer than an hour"));
        assert!(refusal("--listen-rw", "5000").contains("write it like"));
        assert!(refusal("--run-as", "a b").contains("is not a user"));
        let interval =
            ParsedHaproxy::try_parse_from(["haproxy", "--check-interval", "60min"]).unwrap();
        assert_eq!(interval.haproxy.check_interval, Some(LONGEST_INTERVAL_MS));
    }
}
