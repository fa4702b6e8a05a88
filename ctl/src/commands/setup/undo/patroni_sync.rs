//! Makes commits synchronous again under Patroni. Version 3.0 empties `synchronous_standby_names` at its start, and sets it
//! only when it chooses another standby than its store has. So it can show a synchronous standby that no commit waits for.

use crate::commands::setup::applied::AppliedRecord;
use crate::commands::setup::cluster_file::ClusterFile;
use crate::commands::setup::patroni::{self, PatroniMember};
use crate::commands::setup::waiting::LiveCluster;
use crate::commands::setup::{psql, unusable};
use crate::failure::CommandFailure;
use crate::output;
use serde_json::Value;
use std::path::Path;
use tokio::net::TcpStream;
use tokio::time::Instant;

const MODE: &str = "synchronous_mode";
const NAMES: &str = "synchronous_standby_names";
/// The limit of a wait, in cycles of Patroni. It has to start first.
const CYCLES: u64 = 20;
const CYCLES_TO_CHOOSE: u32 = 3;

/// Waits until Patroni manages this host, and until commits wait for the standby that it shows as synchronous.
pub async fn restore(
    file: &ClusterFile,
    node: &str,
    record: &mut AppliedRecord,
) -> Result<(), CommandFailure> {
    let Some(config) = &file.patroni else { return Ok(()) };
    turn_on(config, record)?;
    let cycle = patroni::cycle(config)?;
    let cluster = LiveCluster::new(file, cycle.as_secs().saturating_mul(CYCLES))?;
    let is_standby = file.options.data_dir_on(&record.host).is_standby();
    let is_own = |it: &PatroniMember| it.address().0 == record.host && it.is_running();
    let local = patroni::local_config(config).unwrap_or_default();
    let api = (api_host(&local).unwrap_or(&record.host), file.options.ports().1);
    let starts = async || {
        // The list may still have the entry from before a short takeover.
        let is_up = TcpStream::connect(api).await.is_ok()
            && patroni::members(config)?
                .iter()
                .any(|it| is_own(it) && (is_standby || it.is_leader()));
        Ok((!is_up).then(|| format!("{node} in `patronictl list`")))
    };
    cluster.until(&Vec::from_iter(record.patroni_unit.as_deref()), starts).await?;
    let names = || {
        if is_standby {
            return psql::of_upstream(&file.options, node, NAMES);
        }
        psql::query(&file.options, node, &format!("SHOW {NAMES}"))
    };
    // A cascade does not show what the primary has.
    let is_cascade = file.options.value_of(node, "replicate-from").is_some();
    let is_unset = || !is_cascade && names().is_ok_and(|it| it.is_empty());
    let Some(mode) = mode(config)? else { return Ok(()) };
    // Patroni may have no standby that it can choose.
    let is_chosen = async |counts_shown: bool| {
        let limit = Instant::now() + cycle * CYCLES_TO_CHOOSE;
        let awaited = async || {
            let members = patroni::members(config)?;
            let is_shown = counts_shown && members.iter().any(PatroniMember::is_synchronous);
            let waits = members.len() > 1 && !is_shown && is_unset() && Instant::now() < limit;
            Ok(waits.then(|| "Patroni to make commits synchronous".to_owned()))
        };
        cluster.until(&[], awaited).await
    };
    is_chosen(true).await?;
    if shows_synchronous(config)? && is_unset() {
        forget_choice(&cluster, config, &mode, record).await?;
        is_chosen(false).await?;
    }
    match names() {
        _ if is_cascade => {}
        Ok(names) if names.is_empty() => output::note(
            "commits are asynchronous until Patroni runs on a standby that it may wait for",
        ),
        Ok(_) => {}
        Err(why) => output::note(&format!(
            "commits may be asynchronous, so check that `SHOW {NAMES}` on the primary names a standby; the query failed from here: {why}"
        )),
    }
    Ok(())
}

/// The record has the mode until it is set again, so an interrupted run is completed by the next one.
async fn forget_choice(
    cluster: &LiveCluster<'_>,
    config: &Path,
    mode: &str,
    record: &mut AppliedRecord,
) -> Result<(), CommandFailure> {
    output::note(&format!(
        "no commit waits for Patroni's synchronous standby, so {MODE} is turned off and on; if this is interrupted, run it again"
    ));
    record.synchronous_mode = Some(mode.to_owned());
    record.write(Path::new("/"))?;
    patroni::set(config, &format!("{MODE}=false"))?;
    let awaited =
        async || Ok(shows_synchronous(config)?.then(|| format!("Patroni to apply {MODE}")));
    let forgotten = cluster.until(&[], awaited).await;
    turn_on(config, record).and(forgotten)
}

fn turn_on(config: &Path, record: &mut AppliedRecord) -> Result<(), CommandFailure> {
    let Some(mode) = record.synchronous_mode.take() else { return Ok(()) };
    patroni::set(config, &format!("{MODE}={mode}")).map_err(|why| {
        unusable(format!("Patroni's {MODE} may still be off, so run this command again: {why}"))
    })?;
    record.write(Path::new("/"))
}

/// `None` if it is off.
fn mode(config: &Path) -> Result<Option<String>, CommandFailure> {
    Ok(match patroni::shared_config(config)?.get(MODE) {
        Some(Value::Bool(true)) => Some("true".to_owned()),
        Some(Value::String(mode)) if !["off", "false"].contains(&mode.as_str()) => {
            Some(mode.clone())
        }
        Some(_) | None => None,
    })
}

fn shows_synchronous(config: &Path) -> Result<bool, CommandFailure> {
    Ok(patroni::members(config)?.iter().any(PatroniMember::is_synchronous))
}

/// Where the API of this host's Patroni listens, unless that is everywhere.
fn api_host(local: &Value) -> Option<&str> {
    let (host, _) = local.pointer("/restapi/listen")?.as_str()?.rsplit_once(':')?;
    Some(host.trim_matches(['[', ']'])).filter(|it| !["", "*", "0.0.0.0", "::"].contains(it))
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
