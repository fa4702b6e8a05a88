//! The configuration file, for HAProxy 2.4 and later. docs/guides/load-balancers.md explains it.

use super::plan::{HaproxyPlan, HaproxyServer, HostPort, ListenAddress, RunAs};
use shared::balancer::{AGENT_INTERVAL_MS, HOLD_SECONDS};

/// The check that succeeds on the primary.
pub(super) const PRIMARY: &str = "OPTIONS /primary";

/// The check that succeeds on a standby that clients may read from.
pub(super) fn replica(plan: &HaproxyPlan) -> String {
    format!("OPTIONS /replica?lag={}", plan.choices.max_lag)
}

/// The check that succeeds on each standby that answers queries.
const STALE: &str = "OPTIONS /replica?stale";
/// Those standbys rarely get a connection.
const STALE_INTERVAL_MS: u64 = 500;

/// Nothing listens there. HAProxy holds a connection by trying this server again and again.
const REFUSING: &str = "    server :wait 127.0.0.1:1 backup\n";

/// The whole file. The checks have backends of their own, since they need a longer `timeout connect`.
pub(super) fn render(plan: &HaproxyPlan) -> String {
    let (name, choices) = (&plan.formation, &plan.choices);
    let (primary, standbys) = (format!("{name}:primary"), format!("{name}:standbys"));
    let stale = format!("{name}:stale");
    let mut parts = vec![
        head(plan),
        "\n# To the primary. While there is none, a new connection waits.\n".to_owned(),
        listener(plan, "rw", &choices.listen_rw, "roundrobin"),
        tracking(plan, &primary, "", ""),
        REFUSING.to_owned(),
        "\n# To the standbys with little lag; else to the primary; else to any standby.\n".to_owned(),
        listener(plan, "ro", &choices.listen_ro, "leastconn"),
        tracking(plan, &standbys, "", ""),
        // A node's name cannot contain a colon, so these names are unique.
        tracking(plan, &primary, ":primary", " backup"),
        tracking(plan, &stale, ":stale", " backup"),
        REFUSING.to_owned(),
        "\n# The agent check decides where new connections go. Two failed health checks close the sessions.\n".to_owned(),
        checks(plan, &primary, PRIMARY, AGENT_INTERVAL_MS),
        "\n".to_owned(),
        checks(plan, &standbys, &replica(plan), AGENT_INTERVAL_MS),
        "\n".to_owned(),
        checks(plan, &stale, STALE, STALE_INTERVAL_MS),
        "\n# Forwards the agent checks. A silent host gets no new connections, which would be closed with its sessions.\n".to_owned(),
        agents(plan),
    ];
    if let Some(stats) = &choices.stats {
        parts.push(format!("\nlisten {name}-stats\n    mode http\n    bind {}\n    stats enable\n    stats uri /\n    stats refresh 5s\n", bind(stats)));
    }
    parts.concat()
}

fn head(plan: &HaproxyPlan) -> String {
    let run_as = plan
        .choices
        .run_as
        .as_ref()
        .map(|RunAs { user, group }| format!("    user {user}\n    group {group}\n"));
    let (hard_stop, keepalives) = after_reload(plan);
    format!(
        "# Formation {}: made by `pgtandem haproxy`; run it again after nodes were added, dropped or moved.\n\
         global\n    log stdout format raw daemon notice\n    max-spread-checks 1\n{hard_stop}{}\n\
         defaults\n    mode tcp\n    log global\n    timeout connect {check}ms\n    timeout check {check}ms\n    \
         # HAProxy does not close idle sessions; keepalives detect dead peers.\n    \
         timeout client 24h\n    timeout server 24h\n    timeout client-fin 30s\n    timeout server-fin 30s\n    \
         option clitcpka\n    option srvtcpka\n{keepalives}",
        plan.formation,
        run_as.unwrap_or_default(),
        check = plan.check.timeout_ms
    )
}

/// The lines of `global` and `defaults` for sessions that stay with the former process, which runs no checks. If they may
/// stay long, the kernel detects a lost host. That is no default, since `tcp-ut` also ends a `COPY` that has to wait.
fn after_reload(plan: &HaproxyPlan) -> (String, String) {
    let usual_ms = 2 * plan.check.grace_ms;
    let hard_stop = |ms| {
        format!(
            "    # After a reload, no check would close the older sessions of a failed server.\n    hard-stop-after {ms}ms\n"
        )
    };
    let keepalives = format!(
        "    srvtcpka-idle {}s\n    srvtcpka-intvl 1s\n    default-server tcp-ut {usual_ms}ms\n",
        plan.check.grace_ms.div_ceil(1000)
    );
    match plan.choices.reload_grace_ms.unwrap_or(usual_ms) {
        0 => (String::new(), keepalives),
        ms if ms > usual_ms => (hard_stop(ms), keepalives),
        ms => (hard_stop(ms), String::new()),
    }
}

/// HAProxy pauses for `timeout connect` between two attempts, at most for a second.
fn listener(plan: &HaproxyPlan, kind: &str, address: &ListenAddress, balance: &str) -> String {
    let connect_ms = plan.choices.connect_ms;
    let retries = u64::from(HOLD_SECONDS) * 1000 / connect_ms.clamp(1, 1000);
    format!(
        "listen {}-{kind}\n    bind {}\n    balance {balance}\n    timeout connect {connect_ms}ms\n    retries {retries}\n    \
         option redispatch 1\n    default-server on-marked-down shutdown-sessions\n",
        plan.formation,
        bind(address)
    )
}

fn tracking(plan: &HaproxyPlan, backend: &str, suffix: &str, options: &str) -> String {
    let line = |HaproxyServer { name, postgres, .. }: &HaproxyServer| {
        format!(
            "    server {name}{suffix} {postgres} track {backend}/{name}{options}{}\n",
            lookup(postgres)
        )
    };
    plan.servers.iter().map(line).collect()
}

/// One successful check is enough, since the keeper's answer is reliable.
fn checks(plan: &HaproxyPlan, backend: &str, question: &str, agent_ms: u64) -> String {
    let (health, down_ms) = if question == PRIMARY {
        (format!("{question}?sessions"), AGENT_INTERVAL_MS)
    } else {
        (format!("{question}&sessions"), plan.check.fast_ms)
    };
    // The agent check closes the sessions of a silent primary that has a successor.
    let patience_ms =
        if question == PRIMARY { plan.check.grace_ms * 2 } else { plan.check.grace_ms / 2 };
    let agent = question.replace("OPTIONS", "GET")
        + if question.contains('?') { "&agent" } else { "?agent" };
    let HostPort { host, port } = agents_address(plan);
    let line = |HaproxyServer { name, keeper, .. }: &HaproxyServer| {
        format!(
            "    server {name} {keeper} check agent-check agent-addr {host} agent-port {port} agent-send \"{agent} HTTP/1.0\\r\\nHost: {name}\\r\\n\\r\\n\"{}\n",
            lookup(keeper)
        )
    };
    format!(
        "backend {backend}\n    option httpchk {health}\n    http-check expect status 200\n    \
         timeout check {}ms # for the keeper of an overloaded node\n    \
         default-server inter {}ms fastinter {}ms downinter {down_ms}ms fall 2 rise 1 agent-inter {agent_ms}ms\n{}",
        plan.check.timeout_ms.max(patience_ms),
        plan.check.interval_ms,
        plan.check.grace_ms,
        plan.servers.iter().map(line).collect::<String>()
    )
}

/// HAProxy ignores an agent that does not answer, so this proxy answers for it. An immediate error is a keeper that is
/// being replaced, whose PostgreSQL takes connections. With `weight 0`, no keeper is asked in place of another.
///
/// A silent primary may only be overloaded, so it keeps its sessions until another keeper has answered as the primary.
fn agents(plan: &HaproxyPlan) -> String {
    let line = |HaproxyServer { name, keeper, .. }: &HaproxyServer| {
        format!("    server {name} {keeper} weight 0{}\n", lookup(keeper))
    };
    let connect_ms = plan.choices.connect_ms;
    let is_silent = format!(
        "{{ status 503 504 }} {{ date(0,ms),sub(txn.began) ge {} }}",
        connect_ms.div_ceil(2)
    );
    let primary = format!("proc.primary_{}", agents_address(plan).host);
    format!(
        "listen {}:agents\n    bind {}\n    mode http\n    no log\n    retries 0\n    timeout connect {connect_ms}ms\n    \
         timeout server {}ms\n    http-request set-var(txn.began) date(0,ms)\n    \
         http-request set-var(txn.node) req.hdr(host) if {{ path /primary }}\n    \
         http-response set-var({primary}) var(txn.node) if {{ res.hdr(pgtandem-has-role) true }}\n    \
         http-response unset-var({primary}) unless {{ res.hdr(pgtandem-has-role) -m found }}\n    \
         http-after-response set-status 200 reason down if {is_silent} {{ var(txn.node),strcmp({primary}) -m bool }}\n    \
         http-after-response set-status 200 reason drain if {is_silent}\n    \
         use-server %[req.hdr(host)] if TRUE\n{}",
        plan.formation,
        agents_address(plan),
        plan.check.answer_ms(),
        plan.servers.iter().map(line).collect::<String>()
    )
}

/// The port for writes, at a loopback address that is derived from that listener. So no further port has to be free, and
/// several formations do not meet.
fn agents_address(plan: &HaproxyPlan) -> HostPort {
    let listen = &plan.choices.listen_rw;
    let hash = listen
        .to_string()
        .bytes()
        .fold(0_u32, |hash, byte| hash.wrapping_mul(131).wrapping_add(byte.into()));
    let [_, b, c, d] = hash.to_be_bytes();
    let port = match listen {
        ListenAddress::Everywhere(port) | ListenAddress::At(HostPort { port, .. }) => *port,
    };
    HostPort { host: format!("127.{}.{c}.{d}", b.clamp(2, 254)), port }
}

fn bind(listen: &ListenAddress) -> String {
    match listen {
        ListenAddress::At(address) if address.host == "::" => format!("{address} v4v6"),
        ListenAddress::Everywhere(_) | ListenAddress::At(_) => listen.to_string(),
    }
}

/// A host name that cannot be resolved must not prevent HAProxy from starting.
fn lookup(address: &HostPort) -> &'static str {
    if address.is_name() { " init-addr last,libc,none" } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::haproxy::plan::HaproxyChoices;
    use crate::commands::status::fixture;
    use shared::api::NodeStatus;
    use shared::ids::NodeId;
    use shared::settings::GroupSettings;
    use shared::size::ByteSize;
    use shared::state::NodeState;
    use std::io::Write as _;
    use std::process::Command;

    fn choices() -> HaproxyChoices {
        HaproxyChoices {
            listen_rw: "*:5000".parse().unwrap(),
            listen_ro: "[::]:5001".parse().unwrap(),
            max_lag: ByteSize(16 << 20),
            check_interval_ms: None,
            stats: None,
            run_as: None,
            connect_ms: 100,
            reload_grace_ms: None,
        }
    }

    fn plan(choices: HaproxyChoices) -> HaproxyPlan {
        HaproxyPlan::new(&fixture::status(), &GroupSettings::default().timers(), choices).unwrap()
    }

    #[test]
    fn the_whole_file() {
        insta::assert_snapshot!("three_nodes", render(&plan(choices())));
        let stats = Some("127.0.0.1:7000".parse().unwrap());
        let run_as = Some("haproxy".parse().unwrap());
        let (max_lag, check_interval_ms) = (ByteSize(1000), Some(100));
        let mut status = fixture::status();
        status.nodes.truncate(1);
        status.nodes[0].host = "db1.example.org".to_owned();
        let choices = HaproxyChoices { max_lag, check_interval_ms, stats, run_as, ..choices() };
        let plan = HaproxyPlan::new(&status, &GroupSettings::default().timers(), choices).unwrap();
        insta::assert_snapshot!("one_node_by_name", render(&plan));
        assert_eq!(plan.only_asked_locally().count(), 0);
    }

    /// Checks the files with the installed HAProxy.
    fn is_accepted(texts: &[String]) {
        let mut haproxy = Command::new("/usr/sbin/haproxy");
        haproxy.arg("-c");
        let mut files = Vec::new();
        for text in texts {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            file.write_all(text.as_bytes()).unwrap();
            haproxy.arg("-f").arg(file.path());
            files.push(file);
        }
        let output = haproxy.output().expect("`make setup` brings HAProxy");
        let said = String::from_utf8_lossy(&output.stderr);
        let is_fine = output.status.success() && !said.contains("WARNING");
        assert!(is_fine && !said.contains("ALERT"), "{said}\n{texts:?}");
    }

    /// With IPv6, host names, several listen addresses, and another user.
    #[test]
    #[cfg_attr(not(feature = "servers"), ignore = "needs HAProxy: `make test`")]
    fn haproxy_itself_accepts_it() {
        let timers = GroupSettings::default().timers();
        let mut status = fixture::status();
        status.nodes[0].host = "localhost".to_owned();
        status.nodes[1].rest = "[fd00::2]:8008".to_owned();
        for (rw, ro) in [("*:5000", "[::]:5001"), ("127.0.0.1:5000", "[::1]:5000")] {
            let (listen_rw, listen_ro) = (rw.parse().unwrap(), ro.parse().unwrap());
            let stats = Some("localhost:7000".parse().unwrap());
            let run_as = Some("haproxy".parse().unwrap());
            let choices = HaproxyChoices { listen_rw, listen_ro, stats, run_as, ..choices() };
            is_accepted(&[render(&HaproxyPlan::new(&status, &timers, choices).unwrap())]);
        }
    }

    #[test]
    #[cfg_attr(not(feature = "servers"), ignore = "needs HAProxy: `make test`")]
    fn sessions_that_outlast_a_reload_have_keepalives() {
        for (grace, has_end, has_keepalives) in
            [(None, true, false), (Some(60_000), true, true), (Some(0), false, true)]
        {
            let text = render(&plan(HaproxyChoices { reload_grace_ms: grace, ..choices() }));
            assert_eq!(
                (text.contains("hard-stop-after"), text.contains("tcp-ut")),
                (has_end, has_keepalives)
            );
            is_accepted(&[text]);
        }
    }

    /// One HAProxy for two formations, with as many nodes as the names allow.
    #[test]
    #[cfg_attr(not(feature = "servers"), ignore = "needs HAProxy: `make test`")]
    fn haproxy_itself_accepts_several_formations() {
        let timers = GroupSettings::default().timers();
        let mut other = fixture::status();
        other.formation = "a-rw.x_Y".parse().unwrap();
        let node = other.nodes[0].clone();
        other.nodes.extend((10..60).map(|id| {
            let name = format!("{}.{id}", "n".repeat(60)).parse().unwrap();
            NodeStatus { id: NodeId(id), name, ..node.clone() }
        }));
        let (listen_rw, listen_ro) = ("*:6000".parse().unwrap(), "*:6001".parse().unwrap());
        let elsewhere = HaproxyChoices { listen_rw, listen_ro, ..choices() };
        let run_as = Some("haproxy".parse().unwrap());
        is_accepted(&[
            render(&plan(HaproxyChoices { run_as, ..choices() })),
            render(&HaproxyPlan::new(&other, &timers, elsewhere).unwrap()),
        ]);
    }

    /// The output does not depend on the primary or on the nodes' health.
    #[test]
    fn the_same_formation_gives_the_same_file() {
        let mut status = fixture::status();
        let timers = GroupSettings::default().timers();
        let before = render(&HaproxyPlan::new(&status, &timers, choices()).unwrap());
        status.primary = Some("node1".parse().unwrap());
        status.epoch.0 += 1;
        status.nodes.reverse();
        for node in &mut status.nodes {
            node.goal_state = NodeState::Maintenance;
            node.lag_bytes = None;
        }
        assert_eq!(render(&HaproxyPlan::new(&status, &timers, choices()).unwrap()), before);
    }

    #[test]
    fn nodes_that_are_being_dropped_are_left_out() {
        let mut status = fixture::status();
        status.nodes[1].goal_state = NodeState::Dropped;
        let plan =
            HaproxyPlan::new(&status, &GroupSettings::default().timers(), choices()).unwrap();
        assert!(!render(&plan).contains("node2"));
        status.nodes.clear();
        let error =
            HaproxyPlan::new(&status, &GroupSettings::default().timers(), choices()).unwrap_err();
        assert_eq!(error.to_api_error().code, 3);
    }

    #[test]
    fn sessions_outlast_a_new_keeper_and_end_soon_after_a_failover() {
        for node_timeout_ms in [1000, 3000, 10_000, 3_600_000] {
            let timers = GroupSettings { node_timeout_ms, ..GroupSettings::default() }.timers();
            let check = HaproxyPlan::new(&fixture::status(), &timers, choices()).unwrap().check;
            assert!(check.grace_ms >= node_timeout_ms);
            assert!(
                check.longest_ms() <= node_timeout_ms + timers.lease_ms,
                "{check:?} {timers:?}"
            );
        }
    }

    #[test]
    fn invalid_names_are_rejected() {
        let timers = GroupSettings::default().timers();
        let refused = |status, choices, reason: &str, code| {
            let error = HaproxyPlan::new(&status, &timers, choices).unwrap_err().to_api_error();
            assert_eq!((error.reason.as_str(), error.code), (reason, code));
        };
        let mut status = fixture::status();
        status.nodes[0].host = "a b".to_owned();
        refused(status, choices(), "bad_address", 3);
        let twice = HaproxyChoices { listen_ro: choices().listen_rw, ..choices() };
        refused(fixture::status(), twice, "bad_value", 1);
    }

    #[test]
    fn a_keeper_that_only_its_own_host_reaches() {
        let mut status = fixture::status();
        status.nodes[0].rest = "127.0.0.1:8008".to_owned();
        let plan =
            HaproxyPlan::new(&status, &GroupSettings::default().timers(), choices()).unwrap();
        let names: Vec<_> = plan.only_asked_locally().map(ToString::to_string).collect();
        assert_eq!(names, ["node1"]);
        assert!(render(&plan).contains("server node1 127.0.0.1:8008 check "));
    }
}
