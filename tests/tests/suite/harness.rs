//! The tools of these tests.

pub mod tools;
pub mod verdict;
