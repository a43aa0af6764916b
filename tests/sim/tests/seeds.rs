//! Runs random seeds: a small sample before a merge, and 300 in a full run.

use crate::{all_cores, assert_seeds_pass, pool};
use quorate_sim::missing_probes;
use std::collections::BTreeMap;
use std::time::Duration;

/// The first seed. The [`FULL`] seeds that start here reach every probe.
const FIRST: u64 = 1_001;
/// Seeds before a merge.
const SAMPLE: u64 = 5;
/// Seeds in a full run.
const FULL: u64 = 300;
/// Minimum average number of confirmed messages per seed. A workload that confirms fewer tests too little.
const CONFIRMED_MIN: usize = 100;

/// Runs `count` seeds, asserts that they all pass, and returns the number of hits of each probe.
fn run_and_count_probes(count: u64) -> BTreeMap<String, u64> {
    let _cores = all_cores();
    let reports = assert_seeds_pass(FIRST..=FIRST + count - 1);
    assert_eq!(reports.len() as u64, count);
    assert!(reports.iter().all(|report| report.simulated >= Duration::from_secs(10)));
    let confirmed: usize = reports.iter().map(|report| report.confirmed).sum();
    assert!(confirmed >= CONFIRMED_MIN * reports.len(), "only {confirmed} messages were confirmed");
    let mut reached: BTreeMap<String, u64> = BTreeMap::new();
    for (probe, count) in reports.into_iter().flat_map(|report| report.probe_hits) {
        *reached.entry(probe).or_default() += count;
    }
    println!("{count} seeds, {confirmed} messages confirmed; probes: {reached:#?}");
    reached
}

#[test]
fn sample_of_seeds_passes() {
    run_and_count_probes(SAMPLE);
}

#[test]
fn sample_holds_a_cluster_at_the_previous_version() {
    assert!((FIRST..FIRST + SAMPLE).any(|seed| pool().plan(seed).has_node_behind()));
}

#[test]
#[ignore = "run by `cargo xtask check sim`"]
fn three_hundred_seeds_pass_and_reach_every_probe() {
    let reached = run_and_count_probes(FULL);
    assert_eq!(missing_probes(&reached), Vec::<&str>::new(), "never reached: {reached:#?}");
}
