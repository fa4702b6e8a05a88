//! Single cells of `make docs-faults`: the application writes again while the fault stays, and `status` names the cause.

use anyhow::Result;
use tests::faults::check;

#[test]
fn the_port_of_the_primary_is_blocked() -> Result<()> {
    check(&["port-5432/primary"])
}

#[test]
fn the_keeper_of_the_primary_stays_dead() -> Result<()> {
    check(&["keeper-dead/primary"])
}

#[test]
fn the_name_of_the_primary_gets_another_address() -> Result<()> {
    check(&["new-address/primary"])
}

#[test]
fn a_tablespace_turns_read_only() -> Result<()> {
    check(&["tablespace-read-only/primary"])
}

#[test]
fn the_state_directory_is_full() -> Result<()> {
    check(&["state-full/standby", "state-full/primary"])
}

#[test]
fn all_disks_are_slow() -> Result<()> {
    check(&["disks-slow/all"])
}

#[test]
fn the_network_is_away_for_some_seconds() -> Result<()> {
    check(&["network-away/all"])
}

#[test]
fn a_failover_needs_no_first_resolver() -> Result<()> {
    check(&["first-resolver/primary"])
}

#[test]
fn a_failover_needs_no_resolver() -> Result<()> {
    check(&["all-resolvers/both"])
}

#[test]
fn the_leading_monitor_loses_large_packets() -> Result<()> {
    check(&["large-packets/leader"])
}

#[test]
fn haproxy_does_not_check_a_standby() -> Result<()> {
    check(&["port-8008/standby"])
}

#[test]
fn haproxy_does_not_check_the_primary() -> Result<()> {
    check(&["port-8008/primary"])
}

#[test]
fn a_host_is_lost_after_a_reload_of_haproxy() -> Result<()> {
    check(&["host-off-after-reload/primary"])
}

#[test]
fn a_session_waits_for_a_hanging_disk() -> Result<()> {
    check(&["tablespace-hangs/primary"])
}

#[test]
fn a_standby_cannot_connect() -> Result<()> {
    check(&["port-5432-out/standby"])
}

#[test]
fn a_primary_that_haproxy_checks_stays() -> Result<()> {
    check(&["port-8008-members/primary"])
}

#[test]
fn a_restart_needs_no_resolver() -> Result<()> {
    check(&["start-without-resolvers/all"])
}

#[test]
fn a_primary_commits_without_reporting() -> Result<()> {
    check(&["port-7432-out/primary"])
}

#[test]
fn the_disk_of_the_log_hangs() -> Result<()> {
    check(&["state-hangs/primary"])
}

#[test]
fn the_state_cannot_be_flushed() -> Result<()> {
    check(&["state-slow/standby"])
}

#[test]
fn the_link_of_the_primary_loses_packets() -> Result<()> {
    check(&["packet-loss/primary"])
}

#[test]
fn the_primary_of_a_pair_gets_no_connections() -> Result<()> {
    check(&["port-5432/pair-primary"])
}

#[test]
fn a_new_primary_that_cannot_open_a_session_gives_way() -> Result<()> {
    check(&["hangs-at-sync-set/standby"])
}

/// The election needs the seal that it has left for the fetch.
#[test]
fn a_candidate_that_cannot_fetch_gives_way() -> Result<()> {
    check(&["hangs-at-fetch/standby"])
}

#[test]
fn a_standby_without_its_processes_is_named() -> Result<()> {
    check(&["checkpointer-stopped/pair-standby", "process-limit/pair-standby"])
}

#[test]
fn only_its_own_host_checks_the_primary_of_a_pair() -> Result<()> {
    check(&["port-8008-nonlocal-bind/pair-primary"])
}

/// The loss of the primary's host would leave one monitor of three.
#[test]
fn a_dead_monitor_is_no_green_light() -> Result<()> {
    check(&["monitor-dead/leader"])
}
