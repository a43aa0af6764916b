//! Checks that the simulator detects the planted bugs. An undetected bug shows a gap in its faults or invariants.
#![allow(clippy::panic, reason = "a test fails by panicking")]

use crate::{all_cores, pool};
use quorate_sim::{BUGS, Pool, find_bug};

/// Maximum number of seeds to try for each bug.
const SEEDS: u64 = 300;
/// Half of the bugs must be detected within this many seeds.
const MEDIAN: u64 = 50;

/// The bugs tested in the default run. Almost every seed detects them, so they need one or two seeds each, even after a
/// code change alters the run of every seed.
const SAMPLE: &[&str] = &["skip the fsync", "apply an entry twice", "confirm before commit"];

/// Bugs that few seeds detect, each with a seed that does. That seed is tried first. After a code change it may no
/// longer detect the bug. The search then starts at seed 1, which takes minutes, and prints the seed to put here
/// instead.
const KNOWN: &[(&str, u64)] = &[
    ("ignore the attempt number of a settlement", 131),
    ("ignore checksums", 12),
    ("write rows ahead of the log", 69),
    ("deliver expired messages", 19),
    ("a sick leader keeps leading", 25),
    ("connect by name only", 14),
    ("a full backlog does not evict", 18),
    ("a full backlog accepts publishes", 15),
    ("a duplicate message ID is not detected", 10),
    ("a refusal uses up a producer's number", 19),
];

/// Returns the first seed that detects the bug.
fn seed_that_detects(bug: &'static str) -> u64 {
    let pool = Pool { bug: Some(bug), ..pool() };
    let known = KNOWN.iter().filter(move |(name, _)| *name == bug).map(|(_, seed)| *seed);
    let mut detected = None;
    pool.run(known.chain(1..=SEEDS), |report| {
        if let Some(violation) = report.violation {
            assert!(report.bug_hits > 0 || violation.invariant == "panic", "{bug}: {violation}");
            detected = Some((report.seed, violation));
        }
        detected.is_none()
    });
    let (seed, violation) = detected.unwrap_or_else(|| panic!("{bug}: not detected in {SEEDS} seeds"));
    println!("{seed:>4} {bug}: {violation}");
    seed
}

#[test]
fn sample_of_planted_bugs_is_detected() {
    let _cores = all_cores();
    for name in SAMPLE {
        seed_that_detects(find_bug(name).unwrap_or_else(|| panic!("there is no planted bug {name:?}")));
    }
}

#[test]
#[ignore = "run by `cargo sim`"]
fn every_planted_bug_is_detected() {
    let _cores = all_cores();
    assert!(BUGS.len() >= 20);
    assert!(KNOWN.iter().all(|(name, _)| find_bug(name).is_some()));
    let mut needed: Vec<u64> = BUGS.iter().map(|bug| seed_that_detects(bug)).collect();
    needed.sort_unstable();
    assert!(needed[needed.len() / 2] <= MEDIAN, "{needed:?}");
}
