//! What the monitor takes from the flush positions in the primary's reports (rule 11).

use crate::group::{healthy, primary, standbys};
use fsm::Millis;
use fsm::explain::explain;
use shared::lsn::Lsn;
use sim::SimWorld;

const PAGE: u64 = 8192;

/// The primary reports these flush positions of itself and of its standby, whose replay stands still. Returns how far
/// the standby's log is then known to go.
fn report(world: &mut SimWorld, own: u64, flushed: u64) -> u64 {
    let (primary, standby) = (primary(world), standbys(world)[0]);
    let mut report = world.monitor.view.nodes[&primary].report.clone().unwrap();
    report.seq += 1;
    report.postgres.lsn = Some(Lsn(own));
    report.replicas[0].flushed = Some(Lsn(flushed));
    let (record, now) = (world.monitor.record.clone(), Millis(world.now));
    world.monitor.view_mut().handle_report(&record, primary, report, now);
    world.monitor.view.reached[&standby].lsn.0
}

#[test]
fn the_end_of_a_page_may_be_within_a_record() {
    let mut world = healthy(2);
    assert_eq!(report(&mut world, 9 * PAGE + 40, 9 * PAGE + 40), 9 * PAGE + 40);
    assert_eq!(report(&mut world, 12 * PAGE, 11 * PAGE), 9 * PAGE + 40);
    assert_eq!(report(&mut world, 12 * PAGE, 12 * PAGE), 9 * PAGE + 40);
}

#[test]
fn a_standby_that_gets_whole_pages_has_the_records_that_it_has_passed() {
    let mut world = healthy(2);
    let before = report(&mut world, 20 * PAGE + 8, 10 * PAGE);
    assert!(before < 10 * PAGE);
    assert_eq!(report(&mut world, 30 * PAGE + 8, 20 * PAGE), before);
    assert_eq!(report(&mut world, 40 * PAGE + 8, 30 * PAGE), 20 * PAGE + 8);
    assert_eq!(report(&mut world, 60 * PAGE + 8, 50 * PAGE), 40 * PAGE + 8);
}

/// While the keeper receives WAL, PostgreSQL does not stream, and the reported end of the log is a moment old.
#[test]
fn a_standby_whose_report_lags_was_not_set_back() {
    let mut world = healthy(2);
    let (standby, timeout) = (standbys(&world)[0], world.monitor.record.settings.node_timeout_ms);
    report(&mut world, 9 * PAGE + 40, 9 * PAGE + 40);
    for (later, is_set_back) in [(timeout / 2, false), (timeout, true)] {
        let reported_at = Millis(world.now + later);
        let evidence = world.monitor.view_mut().nodes.get_mut(&standby).unwrap();
        evidence.reported_at = reported_at;
        evidence.report.as_mut().unwrap().streaming = false;
        let text = format!("{:?}", explain(&world.monitor.snapshot(reported_at.0), Some(standby)));
        assert_eq!(text.contains("set back"), is_set_back, "{text}");
    }
}
