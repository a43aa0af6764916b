//! Random runs with only one or a few kinds of fault, injected frequently. In ordinary seeds, each kind is rare.

use crate::{first_seeds, one_core};
use quorate_fuzz::is_full_run;
use quorate_sim::{FaultKind, Plan, RunOptions, run};
use std::time::Duration;

/// Seeds that follow from the faults, so that the tests do not all repeat the workload of seed 1.
fn seeds_for(faults: &[(FaultKind, Duration)], count: u64) -> impl Iterator<Item = u64> {
    let offset = faults.iter().fold(1, |offset, (kind, _)| offset + *kind as u64) * count;

    first_seeds(count).map(move |seed| offset + seed)
}

/// Runs five seeds in a full run, and one seed with a third of the time otherwise. Only the given faults happen, for
/// `chaos_seconds` of simulated time. `faults` contains each kind with the mean number of milliseconds between two of its faults.
/// The simulation runs on a thread of this process, because no traces are compared.
fn run_with_faults(faults: &[(FaultKind, u64)], chaos_seconds: u64) {
    let _core = one_core();
    let fault_duration = Duration::from_secs(chaos_seconds) / if is_full_run() { 1 } else { 3 };
    let faults: Vec<(FaultKind, Duration)> =
        faults.iter().map(|(kind, ms)| (*kind, Duration::from_millis(*ms))).collect();
    for seed in seeds_for(&faults, 5) {
        let plan = Plan::from_seed(seed, fault_duration).with_faults(&faults);
        let report = run(RunOptions { plan, bug: None, print: false });
        assert!(report.violation.is_none(), "with {faults:?}: {}", report.explain(None));
        assert!(report.confirmed > 0, "seed {seed} confirmed nothing");
        assert_eq!(report.faults == 0, faults.is_empty());
        assert!(report.faults > 0 || !report.probe_hits.contains_key("trace with a gap"));
    }
}

#[test]
fn a_cluster_without_faults_confirms_delivers_and_settles() {
    run_with_faults(&[], 5);
}

#[test]
fn survives_repeated_leader_isolation() {
    run_with_faults(&[(FaultKind::IsolateLeader, 700)], 15);
}

#[test]
fn survives_power_cuts_of_all_nodes() {
    run_with_faults(&[(FaultKind::PowerCutAll, 1_500)], 15);
}

#[test]
#[ignore = "run by `cargo xtask check sim`"]
fn survives_torn_writes() {
    run_with_faults(&[(FaultKind::TornWrite, 500)], 15);
}

#[test]
fn survives_outages_longer_than_log_retention() {
    run_with_faults(&[(FaultKind::LongOutage, 2_000)], 20);
}

#[test]
#[ignore = "run by `cargo xtask check sim`"]
fn survives_bridge_partitions() {
    run_with_faults(&[(FaultKind::BridgePartition, 500)], 15);
}

#[test]
fn survives_bit_rot_and_lost_sectors() {
    run_with_faults(&[(FaultKind::BitRot, 300), (FaultKind::LostSector, 600), (FaultKind::Kill, 3_000)], 20);
}

#[test]
#[ignore = "run by `cargo xtask check sim`"]
fn survives_successive_disk_losses() {
    run_with_faults(&[(FaultKind::Wipe, 3_000)], 30);
}

#[test]
fn survives_voter_removals_during_leader_transfers() {
    run_with_faults(
        &[(FaultKind::RemoveVoter, 2_000), (FaultKind::TransferLeader, 800), (FaultKind::Stop, 2_500)],
        20,
    );
}

#[test]
#[ignore = "run by `cargo xtask check sim`"]
fn survives_clock_jumps_and_drift() {
    run_with_faults(
        &[(FaultKind::ClockJump, 300), (FaultKind::ClockDrift, 700), (FaultKind::Kill, 2_000)],
        15,
    );
}

#[test]
fn survives_failed_fsyncs_followed_by_power_cuts() {
    run_with_faults(&[(FaultKind::FailedSync, 900), (FaultKind::PowerCutAll, 2_000)], 20);
}

#[test]
fn links_move_each_message_once_and_in_order_while_leaders_fail() {
    let _core = one_core();
    let faults =
        [(FaultKind::IsolateLeader, 2_000), (FaultKind::Kill, 2_000), (FaultKind::TransferLeader, 1_500)];
    let faults = faults.map(|(kind, ms)| (kind, Duration::from_millis(ms)));

    for seed in seeds_for(&faults, 5) {
        let plan = Plan::from_seed(seed, Duration::from_secs(8)).with_faults(&faults).with_links();
        let report = run(RunOptions { plan, bug: None, print: false });

        assert!(report.violation.is_none(), "{}", report.explain(None));
        assert!(report.probe_hits.contains_key("link moved a batch"), "seed {seed} moved nothing");
    }
}

#[test]
fn mqtt_sessions_keep_their_promises_while_leaders_fail() {
    let _core = one_core();
    let faults =
        [(FaultKind::IsolateLeader, 2_000), (FaultKind::Kill, 2_000), (FaultKind::TransferLeader, 1_500)];
    let faults = faults.map(|(kind, ms)| (kind, Duration::from_millis(ms)));

    for seed in seeds_for(&faults, 3) {
        let plan = Plan::from_seed(seed, Duration::from_secs(8)).with_faults(&faults).with_mqtt();
        let report = run(RunOptions { plan, bug: None, print: false });

        assert!(report.violation.is_none(), "{}", report.explain(None));
        assert!(report.probe_hits.contains_key("will published"), "seed {seed} lost no connection");
    }
}

#[test]
fn amqp10_clients_keep_their_guarantees_while_leaders_fail() {
    let _core = one_core();
    let faults =
        [(FaultKind::IsolateLeader, 2_000), (FaultKind::Kill, 2_000), (FaultKind::TransferLeader, 1_500)];
    let faults = faults.map(|(kind, ms)| (kind, Duration::from_millis(ms)));

    for seed in seeds_for(&faults, 3) {
        let plan = Plan::from_seed(seed, Duration::from_secs(8)).with_faults(&faults).with_amqp10();
        let report = run(RunOptions { plan, bug: None, print: false });

        assert!(report.violation.is_none(), "{}", report.explain(None));
        assert!(report.probe_hits.contains_key("AMQP 1.0 publish accepted"), "seed {seed} published nothing");
    }
}
