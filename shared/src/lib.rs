//! Types shared by the monitor, the keepers and the operator's command: identifiers, log positions,
//! synchronous-replication specs, goals, reports, settings and the messages of the monitor's HTTP API.
//!
//! This crate makes no decisions (the `fsm` crate does) and reads no clock, file or socket. `docs/internals/safety.md`
//! defines the terms.

pub mod advice;
pub mod api;
pub mod application;
pub mod backoff;
pub mod backup;
pub mod balancer;
pub mod event;
pub mod goal;
pub mod history;
pub mod host;
pub mod ids;
pub mod line;
pub mod lsn;
pub mod named;
#[cfg(test)]
mod openapi;
pub mod pgsettings;
pub mod report;
pub mod settings;
pub mod site;
pub mod size;
pub mod span;
pub mod spec;
pub mod state;
pub mod stored;
pub mod upgrade;
pub mod version;
pub mod virtual_ip;

/// Wall-clock time, for display and for events. Never used to measure a duration.
pub type Timestamp = chrono::DateTime<chrono::Utc>;

/// A length of wall-clock time, for arithmetic on [`Timestamp`].
pub type Span = chrono::Duration;

/// The version of the report and assignment messages. [`version::serves`] defines which versions are compatible.
pub const PROTOCOL: u32 = 2;
