//! Reads and changes the synchronous mode of a Patroni that has got its server back.

use crate::failure::CommandFailure;
use crate::output;
use crate::setup::applied::AppliedRecord;
use crate::setup::cluster::listens;
use crate::setup::cluster_file::ClusterFile;
use crate::setup::patroni;
use crate::setup::plan::patroni_member::PatroniMember;
use crate::setup::plan::undo::{ReturnedFacts, SyncMode};
use crate::setup::{psql, services, unusable};
use serde_json::Value;
use shared::host::HostAndPort;
use std::path::Path;

const MODE: &str = "synchronous_mode";
const NAMES: &str = "synchronous_standby_names";

/// `None` without Patroni.
pub async fn observe(
    file: &ClusterFile,
    node: &str,
    record: &AppliedRecord,
) -> Result<Option<ReturnedFacts>, CommandFailure> {
    let (Some(config), Some(unit)) = (&file.options.patroni, &record.patroni_unit) else {
        return Ok(None);
    };
    let options = &file.options;
    let shared = patroni::shared_config(config)?;
    let local = patroni::local_config(config).unwrap_or_default();
    // The list may still have the entry from before a short takeover.
    let answers = listens(api_host(&local).unwrap_or(&record.host), options.ports().1).await;
    let members = patroni::members(config)?;
    let is_standby = options.data_dir_on(&record.host).is_standby();
    let is_own = |member: &PatroniMember| {
        member.address().0 == record.host
            && member.is_running()
            && (is_standby || member.is_leader())
    };
    let names = || {
        if is_standby {
            return psql::of_upstream(options, node, NAMES);
        }
        psql::query(options, node, &format!("SHOW {NAMES}"))
    };
    Ok(Some(ReturnedFacts {
        unit: services::state(unit),
        cycle: patroni::cycle(&shared),
        is_listed: answers && members.iter().any(is_own),
        has_standbys: members.len() > 1,
        shows_synchronous: members.iter().any(PatroniMember::is_synchronous),
        mode: if record.synchronous_mode.is_some() { SyncMode::Suspended } else { mode(&shared) },
        names: options
            .setting_of(node, shared::settings::NodeKey::ReplicateFrom)
            .is_none()
            .then(names),
    }))
}

/// The record has the mode until it is set again, so an interrupted run is completed by the next one.
pub fn turn_off(
    file: &ClusterFile,
    mode: &str,
    record: &mut AppliedRecord,
) -> Result<(), CommandFailure> {
    let Some(config) = &file.options.patroni else { return Ok(()) };
    output::note(&format!(
        "no commit waits for Patroni's synchronous standby, so {MODE} is turned off and on; if this is interrupted, run it again"
    ));
    record.synchronous_mode = Some(mode.to_owned());
    record.write(Path::new("/"))?;
    patroni::set(config, &format!("{MODE}=false"))
}

pub fn turn_on(file: &ClusterFile, record: &mut AppliedRecord) -> Result<(), CommandFailure> {
    let Some(config) = &file.options.patroni else { return Ok(()) };
    let Some(mode) = record.synchronous_mode.take() else { return Ok(()) };
    patroni::set(config, &format!("{MODE}={mode}")).map_err(|why| {
        unusable(format!("Patroni's {MODE} may still be off, so run this command again: {why}"))
    })?;
    record.write(Path::new("/"))
}

fn mode(shared: &Value) -> SyncMode {
    match shared.get(MODE) {
        Some(Value::Bool(true)) => SyncMode::On("true".to_owned()),
        Some(Value::String(mode)) if !["off", "false"].contains(&mode.as_str()) => {
            SyncMode::On(mode.clone())
        }
        Some(_) | None => SyncMode::Off,
    }
}

/// Where the API of this host's Patroni listens, unless that is everywhere.
fn api_host(local: &Value) -> Option<&str> {
    let (host, _) = HostAndPort::of_listener(local.pointer("/restapi/listen")?.as_str()?)?;
    Some(host).filter(|it| !["", "*", "0.0.0.0", "::"].contains(it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_api_may_listen_on_another_address() {
        let host = |listen| api_host(&json!({"restapi": {"listen": listen}})).map(str::to_owned);
        assert_eq!(host("127.0.0.1:8008").as_deref(), Some("127.0.0.1"));
        assert_eq!(host("[fd00::1]:8008").as_deref(), Some("fd00::1"));
        assert_eq!(["0.0.0.0:8008", "*:8008", "[::]:8008"].map(host), [None, None, None]);
    }
}
