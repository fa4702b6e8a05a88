//! `status` and `rules`: what can be reported about the node without its keeper and its monitor.

use crate::failure::KeeperFailure;
use crate::options::LocalOptions;
use crate::output::say;
use crate::state::attachment::MonitorAttachment;
use crate::state::{self, KeeperState};
use fsm::node::STEP_TABLE;
use fsm::node::right::RightStatus;
use fsm::node::stored_right::LeaseWaiver;
use net::keeper_call;
use postgres::datadir::DataDir;
use postgres::pidfile::PidFile;
use serde::Deserialize as _;
use serde_json::{Value, json};
use shared::api::ApiError;
use std::process::ExitCode;
use std::time::Duration;

/// A keeper on the same host answers immediately or not at all.
const LIMIT: Duration = Duration::from_secs(2);

pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> Result<T, ApiError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| KeeperFailure::Internal.error(error.to_string()))?;
    Ok(runtime.block_on(work))
}

/// The value at a JSON pointer; null if there is none.
pub(crate) fn at(document: &Value, pointer: &str) -> Value {
    document.pointer(pointer).cloned().unwrap_or_default()
}

/// The response of a running keeper to `/node`.
pub(crate) async fn live(address: &str, key: &str) -> Option<Value> {
    let path = format!("/node?key={key}");
    tokio::time::timeout(LIMIT, keeper_call::get(address, &path, None)).await.ok()?.ok()?.document()
}

pub(crate) fn show(local: &LocalOptions, as_json: bool) -> Result<ExitCode, ApiError> {
    let state = state::load(&local.state_dir)
        .map_err(|error| KeeperFailure::StateDirectory.error(error.to_string()))?;
    let attachment = MonitorAttachment::load(&local.state_dir)
        .map_err(|error| KeeperFailure::StateDirectory.error(error.to_string()))?;
    let address = local.rest_listen.replace("0.0.0.0", "127.0.0.1");
    let live = block_on(live(&address, &state.rest_key()))?;
    let own = state.identity.as_ref().map(|identity| identity.node_id);
    let live = live.filter(|live| at(live, "/node_id") == json!(own));
    let pid = if live.is_some() {
        std::fs::read_to_string(local.state_dir.join("keeper.lock"))
            .ok()
            .and_then(|text| text.trim().parse::<u32>().ok())
    } else {
        None
    };
    let postmaster = PidFile::read(&DataDir::new(&local.pgdata)).ok().flatten();
    let running = postmaster.as_ref().is_some_and(|file| {
        postgres::process::is_postgres_of(file.pid, &DataDir::new(&local.pgdata).canonical())
    });
    let report = live.as_ref().map_or_default(|live| at(live, "/report"));
    let goal = state.persisted.as_ref().map(|persisted| persisted.assignment.goal_state);
    let document = json!({
        "keeper": { "pids": pid.into_iter().collect::<Vec<_>>(), "main_pid": pid },
        "node_id": own,
        "reported_state": at(&report, "/state"),
        "goal_state": goal,
        "monitor": {
            "urls": state.monitors,
            "last_contact_ms": live.as_ref().map(|live| at(live, "/monitor/last_contact_ms")),
            "last_contact_at": live.as_ref().and_then(last_contact),
            "reachable": live.as_ref().map(|live| at(live, "/monitor/reachable")),
            "error": live.as_ref().map(|live| at(live, "/monitor/error")),
            "attached": (!attachment.monitors.is_empty()).then_some(&attachment.monitors),
            "detached": attachment.detached,
            "lease_suspended": state.right.waiver != LeaseWaiver::None,
        },
        "postgres": {
            "pid": if running { postmaster.as_ref().map(|file| file.pid) } else { None },
            "data_dir": local.pgdata,
            "port": postmaster.as_ref().and_then(|file| file.port),
            "running": running,
            "in_recovery": in_recovery(&report, running, &DataDir::new(&local.pgdata)),
            "timeline": at(&report, "/postgres/timeline"),
        },
        "right": live.as_ref().map(|live| at(live, "/right")),
        "step": at(&report, "/step"),
    });
    if as_json {
        say(&document.to_string());
    } else {
        let text = |value: &Value| value.as_str().unwrap_or("unknown").to_owned();
        let silent = format!("not running, or not at {address} (--rest-listen)");
        say(&format!(
            "{}: {} (goal {}), keeper {}, PostgreSQL {}",
            who(&state),
            text(&at(&document, "/reported_state")),
            text(&at(&document, "/goal_state")),
            if pid.is_some() { "running" } else { &silent },
            if running { "running" } else { "not running" },
        ));
        if let Some(since) = attachment.detached {
            say(&format!(
                "detached since {since}: this node reports to no monitor until `pgtandem-keeper attach --monitor URL`"
            ));
        } else if let Some(error) = at(&document, "/monitor/error").as_str() {
            say(&format!("the last report to a monitor failed: {error}"));
        }
        explanation(&state, &document).into_iter().chain(warnings(&report)).for_each(|it| say(&it));
    }
    Ok(ExitCode::SUCCESS)
}

fn warnings(report: &Value) -> impl Iterator<Item = String> {
    let all = report.get("warnings").and_then(Value::as_array).into_iter().flatten();
    all.filter_map(Value::as_str).map(|text| format!("warning: {text}"))
}

/// Why PostgreSQL is down and what helps, or else what is special about its lease.
fn explanation(state: &KeeperState, document: &Value) -> Option<String> {
    if state.right.is_replaced() {
        return Some(
            "another node was elected: PostgreSQL stays stopped here until a monitor answers"
                .to_owned(),
        );
    }
    let lacks_lease = at(document, "/reported_state") == "demote_timeout";
    let persisted = state.persisted.as_ref();
    if at(document, "/postgres/running") == true && !lacks_lease {
        if state.right.waiver == LeaseWaiver::OthersFenced
            && !persisted?.assignment.goal.spec()?.is_asynchronous()
        {
            return Some("lease suspended: commits still wait for a standby; if none returns, see docs/guides/monitors-down.md".to_owned());
        }
        return RightStatus::deserialize(at(document, "/right")).ok()?.text().map(str::to_owned);
    }
    let awaited = at(document, "/step/name");
    let cause = format!("the keeper waits for {}", awaited.as_str()?);
    if at(document, "/step/is_wait") != true {
        return None;
    }
    if at(document, "/monitor/reachable") == true {
        return Some(cause);
    }
    let persisted = persisted?;
    let other_way = match persisted.assignment.goal.spec() {
        Some(spec) if !spec.is_asynchronous() => {
            ", or the keepers of all standbys; if those that do not answer are off and were not promoted, `pgtandem-keeper detach --fenced` starts PostgreSQL without them"
        }
        Some(_) if state.right.waiver != LeaseWaiver::None => "",
        Some(_) if persisted.is_replaced_after_lease() => {
            "; if all monitors are down, `pgtandem-keeper detach --force` continues without them"
        }
        Some(_) => {
            "; if no other node was promoted, `pgtandem-keeper detach` continues without one"
        }
        None => "",
    };
    Some(format!(
        "{cause}: if a monitor runs, repair this host's path to it; otherwise start a monitor{other_way}"
    ))
}

/// The name of the node. Its ID alone could be mistaken for a name.
fn who(state: &KeeperState) -> String {
    let Some(id) = state.identity.as_ref().map(|identity| identity.node_id) else {
        return "a node that has not joined yet".to_owned();
    };
    let assigned = state.persisted.as_ref().and_then(|persisted| persisted.assignment.member(id));
    let announced = state.announced.as_ref().map(|announced| &announced.name);
    match assigned.map(|member| &member.name).or(announced) {
        Some(name) => format!("{name} (id {id})"),
        None => format!("the node with id {id}"),
    }
}

/// The value from the keeper, or from the files if the keeper is not running.
fn in_recovery(report: &Value, running: bool, data_dir: &DataDir) -> Value {
    let seen = at(report, "/postgres/in_recovery");
    if seen.is_null() && running { json!(data_dir.is_standby()) } else { seen }
}

fn last_contact(live: &Value) -> Option<String> {
    let ago = at(live, "/monitor/last_contact_ms").as_i64()?;
    let at = chrono::Utc::now() - chrono::Duration::milliseconds(ago);
    Some(at.to_rfc3339())
}

/// The steps of the keeper for each goal.
pub(crate) fn rules(as_json: bool) -> String {
    if as_json {
        return json!(STEP_TABLE).to_string();
    }
    let lines =
        STEP_TABLE.iter().map(|row| format!("{}: {}: {}", row.goal, row.observation, row.step));
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::AnnouncedNode;
    use shared::api::NodeIdentity;
    use shared::ids::NodeId;

    #[test]
    fn a_node_is_shown_by_its_name() {
        assert_eq!(who(&KeeperState::default()), "a node that has not joined yet");
        let formation = "default".parse().unwrap();
        let identity = NodeIdentity { formation, node_id: NodeId(3), secret: String::new() };
        let joined = KeeperState { identity: Some(identity), ..KeeperState::default() };
        assert_eq!(who(&joined), "the node with id 3");
        let (name, host) = ("node1".parse().unwrap(), "127.0.0.1".to_owned());
        let announced = Some(AnnouncedNode { name, host, port: 5432, zone: None });
        assert_eq!(who(&KeeperState { announced, ..joined }), "node1 (id 3)");
    }
}
