//! The simulator, as `cargo test` runs it.

mod bugs;
mod determinism;
mod members;
mod namespaces;
mod placement;
mod pressure;
mod rare_faults;
mod regressions;
mod restores;
mod routing;
mod scenarios;
mod seeds;
mod shards;
mod stories;

use quorate_fuzz::is_full_run;
use quorate_sim::{Pool, Report};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

static CORES: RwLock<()> = RwLock::new(());

/// For a test that simulates on one thread: others like it run beside it. What is simulated is the thread's own.
fn turn() -> RwLockReadGuard<'static, ()> {
    CORES.read().unwrap_or_else(PoisonError::into_inner)
}

/// For a test that uses all cores.
fn all_cores() -> RwLockWriteGuard<'static, ()> {
    CORES.write().unwrap_or_else(PoisonError::into_inner)
}

/// Seeds for a test that runs the same story several times: 1 to `count` in a full run, only seed 1 in the default run.
fn first_seeds(count: u64) -> RangeInclusive<u64> {
    1..=if is_full_run() { count } else { 1 }
}

fn pool() -> Pool {
    Pool::new(Path::new(env!("CARGO_BIN_EXE_sim")))
}

/// Runs seeds and expects nothing to be wrong in any of them.
fn all_well(seeds: impl Iterator<Item = u64> + Send + 'static) -> Vec<Report> {
    let mut reports = Vec::new();
    pool().run(seeds, |report| {
        assert!(report.violation.is_none(), "{}", report.explain(None));
        reports.push(report);
        true
    });
    reports
}
