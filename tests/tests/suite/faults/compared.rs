//! The first act of some seeds of `make test-compare`.

use anyhow::Result;
use tests::faults::compare::{ComparePlan, play};

#[test]
fn a_long_report_while_the_primary_is_away() -> Result<()> {
    play(&ComparePlan::draw(4).shortened(1))
}

#[test]
fn asynchronous_commits_without_a_monitor() -> Result<()> {
    play(&ComparePlan::draw(7).shortened(1))
}

#[test]
fn a_reboot_without_a_monitor() -> Result<()> {
    play(&ComparePlan::draw(11).shortened(1))
}
