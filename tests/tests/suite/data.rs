//! Where the data of a node come from, and when they are replaced.

pub mod abandoned_clones;
mod adopted_layouts;
pub mod adopted_standbys;
mod adoption;
pub mod autoheal;
pub mod birth;
pub mod cascading;
pub mod catching_up;
pub mod damage;
pub mod other_data;
mod outside_primaries;
pub mod set_back;
pub mod tablespaces;
pub mod timelines;
