//! Faults within the PostgreSQL of a node, which keeps running.

use super::host::{HostProgram, LabHost};
use crate::harness::process::{servers_in, signal};
use anyhow::{Context as _, Result};
use postgres::children::ChildRole;
use rustix::process::Signal;
use std::fs;

/// A database that no client uses.
pub(super) const OTHER_DATABASE: &str = "other";

#[derive(Clone, Copy, Debug)]
pub(super) enum ServerProcess {
    Postmaster,
    Startup,
    Walreceiver,
    Checkpointer,
    Summarizer,
}

impl LabHost {
    pub(super) fn process(&self, process: ServerProcess) -> Result<i32> {
        let pgdata = self.pgdata(HostProgram::Keeper);
        let child = |is_wanted: fn(ChildRole) -> bool| {
            servers_in(&pgdata).into_iter().find(|pid| is_wanted(ChildRole::of(*pid)))
        };
        let found = match process {
            ServerProcess::Postmaster => postgres::process::postmaster_in(&pgdata),
            ServerProcess::Startup => child(|role| matches!(role, ChildRole::Startup { .. })),
            ServerProcess::Walreceiver => child(|role| role == ChildRole::Walreceiver),
            ServerProcess::Checkpointer => child(|role| role == ChildRole::Checkpointer),
            ServerProcess::Summarizer => child(|role| role == ChildRole::Summarizer),
        };
        found.with_context(|| format!("no process {process:?}"))
    }

    pub(super) fn stop_process(&self, process: ServerProcess) -> Result<()> {
        signal(self.process(process)?, Signal::STOP)
    }

    pub(super) async fn remove_other_database(&self) -> Result<()> {
        let query = format!("select oid::int8 from pg_database where datname = '{OTHER_DATABASE}'");
        let oids = self.sql().await?.column::<i64>(&query).await?;
        let dir = format!("base/{}", oids.first().context("no such database")?);
        Ok(fs::remove_dir_all(self.pgdata(HostProgram::Keeper).join(dir))?)
    }

    /// Holds the next promotion of this node, and no later one.
    pub(super) async fn hold_recovery_end(&self) -> Result<()> {
        fs::write(self.pgdata(HostProgram::Keeper).join("hold"), "")?;
        let sql = self.sql().await?;
        sql.run("alter system set recovery_end_command = '! rm hold || sleep 600'").await?;
        sql.run("select pg_reload_conf()").await
    }
}
