//! Tests of the store and of the API over a real PostgreSQL, with scripted keepers over real TCP.

mod access;
mod answers;
mod channel;
mod database;
pub(crate) mod harness;
mod interface;
mod operator;
mod released;
mod routes;
pub(crate) mod store;
