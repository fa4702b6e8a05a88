//! Checks that the keeper could store an assignment. It writes its state rarely, and an election is a bad time to find
//! out that it cannot. PostgreSQL needs no state directory, so this is a failed condition and no failure of the node.

use super::health::HealthFindings;
use crate::disk::disk_in_task;
use crate::state::reserve;
use postgres::owner::SystemUser;
use shared::report::ReadyCondition;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The time between two checks, and the limit of one.
const INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the keeper ends.
pub async fn watch(dir: PathBuf, owner: SystemUser, health: watch::Sender<HealthFindings>) {
    let publish = |why: Option<String>| {
        let fault = why.map(|why| {
            ReadyCondition::State.fails(format!(
                "its keeper cannot write to {}: {why}; free space there, or repair that disk",
                dir.display()
            ))
        });
        health.send_if_modified(|health| {
            health.state_fault = fault;
            false
        });
    };
    loop {
        let (dir, owner) = (dir.clone(), owner.clone());
        let mut probe = std::pin::pin!(disk_in_task(move || reserve::probe(&dir, &owner)));
        let result = loop {
            match timeout(INTERVAL, &mut probe).await {
                Ok(result) => break result,
                Err(_) => publish(Some("the disk does not respond".to_owned())),
            }
        };
        publish(result.err().map(|error| error.to_string()));
        sleep(INTERVAL).await;
    }
}
