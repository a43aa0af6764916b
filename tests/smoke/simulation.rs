//! A sample of the simulator: random faults break no rule, a planted bug is detected, and a seed can be replayed.

use anyhow::{Context, Result};
use quorate_sim::{Pool, Report, find_bug};
use std::path::Path;
use std::time::Duration;

/// Their plans have small workloads. Other seeds take up to ten times as long.
const SEEDS: [u64; 2] = [6, 19];

/// Runs one seed at a time, because other tests use the other cores.
fn pool() -> Pool {
    Pool { jobs: 1, ..Pool::new(Path::new(env!("CARGO_BIN_EXE_sim"))) }
}

/// Runs a seed with three seconds of faults, and asserts that it breaks no rule.
fn assert_seed_passes(seed: u64) -> Report {
    let report = Pool { fault_duration: Duration::from_secs(3), ..pool() }.run_one(seed);

    assert!(report.violation.is_none(), "{}", report.explain(None));
    assert!(report.faults > 0 && report.confirmed > 0, "seed {seed} has tested nothing");
    report
}

#[test]
fn random_faults_break_no_rule() {
    assert_seed_passes(SEEDS[0]);
}

#[test]
fn replayed_seed_gives_the_same_trace_in_another_process() {
    let first = assert_seed_passes(SEEDS[1]);
    let second = assert_seed_passes(SEEDS[1]);

    assert_ne!(first.trace_hash, 0);
    assert_eq!(first.trace_hash, second.trace_hash);
    assert_eq!(first.probe_hits, second.probe_hits);
}

#[test]
fn missing_fsync_is_detected() -> Result<()> {
    let bug = find_bug("skip the fsync").context("there is no such planted bug")?;

    bug.search(pool(), 1)?;
    Ok(())
}
