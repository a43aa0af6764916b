//! Decides how many cases the fuzz targets, property tests and simulations run.

/// `cargo xtask check` sets this environment variable to `release` for the suites that run all cases.
const EFFORT_VARIABLE: &str = "TEST_EFFORT";

/// Returns whether this is the run before a release.
///
/// # Panics
/// If the variable has an unknown value.
pub fn is_full_run() -> bool {
    let effort = std::env::var(EFFORT_VARIABLE).unwrap_or_default();
    assert!(matches!(effort.as_str(), "" | "release"), "{EFFORT_VARIABLE} must be empty or release");

    effort == "release"
}

/// Returns the number of cases for a property test: `full` before a release, and otherwise a hundredth.
pub fn cases(full: u32) -> u32 {
    if is_full_run() { full } else { full.div_ceil(100) }
}
