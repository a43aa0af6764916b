//! The simulator with planted bugs: a bug that it does not notice is a hole in it.
#![allow(clippy::panic, reason = "a test fails by panicking")]

use crate::{all_cores, pool};
use quorate_sim::{BUGS, Pool, bug};

/// Seeds that a bug may take.
const SEEDS: u64 = 300;
/// Half of the bugs must be noticed within this many seeds.
const MEDIAN: u64 = 50;

/// The bugs of the default run. Almost every seed notices them, so that they take one or two seeds each, even after a change
/// that makes another story of each seed.
const SAMPLE: &[&str] = &["skip the fsync", "apply twice", "confirm before commit"];

/// Bugs that few seeds notice, each with a seed that does. This seed is tried first. After a change it may no longer notice the
/// bug: then the search continues with the first seeds, which takes minutes, and prints the seed to put here instead.
const KNOWN: &[(&str, u64)] = &[
    ("ignore the attempt of a settle", 133),
    ("ignore checksums", 26),
    ("write rows ahead of the log", 47),
    ("what expired is delivered", 26),
    ("a slow leader keeps leading", 25),
    ("connect by name only", 22),
    ("a full backlog keeps what is oldest", 18),
    ("a full backlog takes publishes", 13),
    ("a message id is not known again", 10),
];

/// Returns the first seed that notices the bug.
fn seed_that_notices(bug: &'static str) -> u64 {
    let pool = Pool { bug: Some(bug), ..pool() };
    let known = KNOWN.iter().filter(move |(name, _)| *name == bug).map(|(_, seed)| *seed);
    let mut caught = None;
    pool.run(known.chain(1..=SEEDS), |report| {
        if let Some(violation) = report.violation {
            assert!(report.bug_committed > 0 || violation.invariant == "panic", "{bug}: {violation}");
            caught = Some((report.seed, violation));
        }
        caught.is_none()
    });
    let (seed, violation) = caught.unwrap_or_else(|| panic!("{bug}: not noticed in {SEEDS} seeds"));
    println!("{seed:>4} {bug}: {violation}");
    seed
}

#[test]
fn planted_bugs_that_most_seeds_reach_are_noticed() {
    let _turn = all_cores();
    for name in SAMPLE {
        seed_that_notices(bug(name).unwrap_or_else(|| panic!("there is no planted bug {name:?}")));
    }
}

#[test]
#[ignore = "run by `cargo sim`"]
fn every_planted_bug_is_noticed() {
    let _turn = all_cores();
    assert!(BUGS.len() >= 20);
    assert!(KNOWN.iter().all(|(name, _)| bug(name).is_some()));
    let mut needed: Vec<u64> = BUGS.iter().map(|bug| seed_that_notices(bug)).collect();
    needed.sort_unstable();
    assert!(needed[needed.len() / 2] <= MEDIAN, "{needed:?}");
}
