//! Packages, services, and the manual as it is typed.

pub mod cluster_file;
mod containers;
pub mod demo;
pub mod deploy;
pub mod docs;
pub mod first_day;
pub mod manual;
pub mod services;
