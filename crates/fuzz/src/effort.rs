//! Decides how many cases the fuzz targets, property tests and simulations run.
//!
//! `cargo test` runs a sample, so that it ends within minutes. The checks before a release run everything.

/// The environment variable that selects the full run. The suites `crates`, `e2e` and `sim` set it.
const FULL_RUN_VARIABLE: &str = "FULL_TESTS";

/// Returns whether this is a full run instead of the default sample.
pub fn is_full_run() -> bool {
    std::env::var_os(FULL_RUN_VARIABLE).is_some()
}

/// Returns the number of cases for a property test: `full` cases in a full run, a tenth of them otherwise.
pub fn cases(full: u32) -> u32 {
    if is_full_run() { full } else { full / 10 }
}
