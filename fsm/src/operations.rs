//! Work that takes time. [`conflicts`] says what may run beside what, and no operation begins without a permit from
//! that table. Each family has a file with its requests, its next step, its end and its withdrawal.

mod cancel;
pub mod conflicts;
pub(crate) mod context;
mod drop;
mod ends;
pub(crate) mod families;
mod maintenance;
pub(crate) mod permit;
mod primary;
mod restart;
pub(crate) mod restore;
pub(crate) mod site;
mod sync_demand;
pub(crate) mod tasks;
mod timeline;
mod upgrade;
mod way_back;
