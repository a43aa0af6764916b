//! Runs seeds in which an operator follows the status: a small sample, and 1,000 in a full run.

use crate::{all_cores, assert_seeds_pass_in, pool};
use quorate_sim::{OPERATOR_PROBES, Pool, Report};

fn run_seeds(count: u64) -> Vec<Report> {
    let _cores = all_cores();

    assert_seeds_pass_in(&Pool { has_operator: true, ..pool() }, 1..=count)
}

#[test]
fn status_leads_out_of_a_sample_of_failures() {
    assert!(run_seeds(2).iter().all(|report| report.faults > 0 && report.confirmed > 0));
}

#[test]
#[ignore = "run by `cargo xtask check sim`"]
fn status_leads_out_of_a_thousand_failures_and_gives_every_kind_of_advice() {
    let reports = run_seeds(1_000);

    let is_reached = |probe: &&&str| reports.iter().any(|report| report.probe_hits.contains_key(**probe));
    let missing: Vec<_> = OPERATOR_PROBES.iter().filter(|probe| !is_reached(probe)).collect();
    assert!(missing.is_empty(), "never reached: {missing:?}");
}
