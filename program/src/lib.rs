//! What the three programs share: systemd units, notifications to the service manager, manual pages and completions,
//! errors in arguments and option files, error messages with causes, logging, gauges, host names, tasks, the algorithms
//! of TLS, and the duties of the first process in a container.
//!
//! This crate has nothing about PostgreSQL, monitors and keepers, and no program's options; the callers pass them in.

pub mod arguments;
pub mod causes;
pub mod file;
pub mod gauges;
pub mod input;
pub mod interfaces;
pub mod logging;
pub mod manual;
pub mod names;
pub mod notify;
pub mod output;
pub mod pid1;
pub mod process_group;
pub mod session;
pub mod tasks;
pub mod thread;
pub mod tls;
pub mod unit;
