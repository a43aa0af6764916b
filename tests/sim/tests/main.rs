//! Tests that use the simulator: random seeds, planted bugs and scripted scenarios.
//!
//! The run before a merge (`cargo xtask check sim-sample`) uses few seeds and scenarios. A *full run* (`cargo xtask check sim`) uses all of them and includes the
//! ignored tests.

mod balancing;
mod bugs;
mod byte_limits;
mod determinism;
mod frequent_faults;
mod members;
mod messaging;
mod operator;
mod placement;
mod pressure;
mod rare_faults;
mod reconnects;
mod replicas;
mod restores;
mod routing;
mod runner;
mod seeds;
mod sick_nodes;
mod standby;
mod unfinished_work;
mod upgrades;
mod vhosts;

use quorate_client::{CallError, Client};
use quorate_fuzz::is_full_run;
use quorate_sim::{Pool, Report};
use quorate_types::GroupId;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// As many virtual hosts as a scenario has nodes at its start.
const VHOSTS: [&str; 3] = ["one", "two", "three"];

static CORES: RwLock<()> = RwLock::new(());

/// Lock for a test that simulates on one thread. Such tests can run in parallel, because simulation state is
/// thread-local.
fn one_core() -> RwLockReadGuard<'static, ()> {
    CORES.read().unwrap_or_else(PoisonError::into_inner)
}

/// Exclusive lock for a test that uses all cores.
fn all_cores() -> RwLockWriteGuard<'static, ()> {
    CORES.write().unwrap_or_else(PoisonError::into_inner)
}

/// Seeds for a test that repeats a scenario: 1 to `count` in a full run, otherwise only seed 1.
fn first_seeds(count: u64) -> RangeInclusive<u64> {
    1..=if is_full_run() { count } else { 1 }
}

/// Creates the [`VHOSTS`] and returns their groups.
async fn create_vhosts(client: Client) -> Result<Vec<GroupId>, CallError> {
    let mut groups = Vec::new();
    for name in VHOSTS {
        groups.push(GroupId::new(client.create_vhost(name).await?.group));
    }
    Ok(groups)
}

fn pool() -> Pool {
    Pool::new(Path::new(env!("CARGO_BIN_EXE_sim")))
}

/// Runs the seeds and asserts that none violates an invariant.
fn assert_seeds_pass(seeds: impl Iterator<Item = u64> + Send + 'static) -> Vec<Report> {
    assert_seeds_pass_in(&pool(), seeds)
}

fn assert_seeds_pass_in(pool: &Pool, seeds: impl Iterator<Item = u64> + Send + 'static) -> Vec<Report> {
    let mut reports = Vec::new();
    pool.run(seeds, |report| {
        assert!(report.violation.is_none(), "{}", report.explain(None));
        reports.push(report);
        true
    });
    reports
}
