//! Stops a primary whose lease has ended: the guard by a signal, the watchdog by a reset of the host.

pub mod guard;
pub mod unleased;
pub mod watchdog;
