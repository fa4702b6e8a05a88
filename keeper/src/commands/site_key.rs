//! `site-key`: what a standby cluster needs of this one.

use crate::failure::KeeperFailure;
use crate::options::LocalOptions;
use crate::output::say;
use crate::state;
use serde_json::json;
use shared::api::{ApiError, SiteKey};
use shared::site::{SiteNumber, SiteTerms};
use std::process::ExitCode;

/// Prints the key of the cluster that this node belongs to.
pub(crate) fn print(local: &LocalOptions, site: Option<String>) -> Result<ExitCode, ApiError> {
    let state = state::load(&local.state_dir)
        .map_err(|error| KeeperFailure::StateDirectory.error(error.to_string()))?;
    let assignment = state.persisted.map(|known| known.assignment);
    let cluster = assignment.as_ref().and_then(|assignment| assignment.system_identifier);
    let declared = assignment.and_then(|assignment| assignment.site);
    let (Some(identity), Some(passwords), Some(system_identifier)) =
        (state.identity, state.passwords, cluster)
    else {
        let message = "this node belongs to no cluster yet: run its keeper first";
        return Err(KeeperFailure::NotANode.error(message));
    };
    if declared.as_ref().is_some_and(|site| site.read_only) {
        let message = "this site follows with --read-only: print the key at the active site";
        return Err(KeeperFailure::SiteIsReadOnly.error(message));
    }
    let (number, terms) = match &declared {
        Some(declared) => (declared.number, declared.terms.clone()),
        None => (SiteNumber::First, SiteTerms::default()),
    };
    let declared = declared.map(|declared| declared.name);
    let site = site.or(declared).unwrap_or_else(|| identity.formation.to_string());
    program::output::protect();
    say(&json!(SiteKey { site, number, terms, system_identifier, passwords }).to_string());
    Ok(ExitCode::SUCCESS)
}
