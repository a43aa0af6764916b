//! Decides how many cases the fuzz targets, property tests and simulations run.

/// The environment variable that selects the effort. `cargo xtask check` sets it to `merge` or `release`.
const EFFORT_VARIABLE: &str = "TEST_EFFORT";

/// How thorough a run of the tests is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effort {
    /// `cargo test`, which must end within minutes.
    Quick,
    /// The checks before a merge.
    Merge,
    /// The checks before a release, which run everything.
    Release,
}

impl Effort {
    /// The effort of this run.
    ///
    /// # Panics
    /// If the variable has an unknown value.
    pub fn current() -> Self {
        let name = std::env::var(EFFORT_VARIABLE).unwrap_or_default();
        assert!(
            matches!(name.as_str(), "" | "merge" | "release"),
            "{EFFORT_VARIABLE} must be merge or release"
        );

        match name.as_str() {
            "merge" => Self::Merge,
            "release" => Self::Release,
            _ => Self::Quick,
        }
    }
}

/// Returns whether this is the run before a release.
pub fn is_full_run() -> bool {
    Effort::current() == Effort::Release
}

/// Returns the number of cases for a property test: `full` before a release, a fortieth before a merge, and otherwise a hundredth.
pub fn cases(full: u32) -> u32 {
    match Effort::current() {
        Effort::Quick => full.div_ceil(100),
        Effort::Merge => full.div_ceil(40),
        Effort::Release => full,
    }
}
