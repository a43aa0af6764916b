//! Checks that the simulator detects the planted bugs. An undetected bug shows a gap in its faults or invariants.

use crate::{all_cores, one_core, pool};
use anyhow::{Context, Result};
use quorate_sim::{BUGS, Pool, find_bug};

/// Half of the bugs must be detected within this many runs.
const MEDIAN_RUNS_MAX: usize = 50;

/// The bugs tested before a merge, in addition to that of `smoke`. Almost every seed detects them, so they need one or two seeds each, even after a
/// code change alters the run of every seed.
const SAMPLE: &[&str] = &["apply an entry twice", "confirm before commit"];

#[test]
fn sample_of_planted_bugs_is_detected() -> Result<()> {
    let _core = one_core();
    let pool = Pool { jobs: 1, ..pool() };

    for name in SAMPLE {
        find_bug(name)
            .with_context(|| format!("there is no planted bug {name:?}"))?
            .search(pool.clone(), 1)?;
    }
    Ok(())
}

#[test]
#[ignore = "run by `cargo xtask check sim`"]
fn every_planted_bug_is_detected() {
    let _cores = all_cores();
    let mut runs = Vec::new();
    let mut errors = Vec::new();

    for bug in BUGS {
        match bug.search(pool(), 1) {
            Ok(detection) => {
                println!("{detection}");
                runs.push(detection.runs);
            }
            Err(error) => errors.push(error.to_string()),
        }
    }

    runs.sort_unstable();
    assert!(errors.is_empty(), "{errors:#?}");
    assert!(runs[runs.len() / 2] <= MEDIAN_RUNS_MAX, "{runs:?}");
}
