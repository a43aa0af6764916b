//! Checks that a seed gives the same run, byte for byte, in different processes.

use crate::{one_core, pool};

#[test]
#[ignore = "run by `cargo xtask check sim`"]
fn the_same_seed_gives_the_same_trace_in_two_processes() {
    let _core = one_core();
    let pool = pool();

    for seed in [1, 2, 3, 40, 500, 6_000] {
        let first = pool.run_one(seed);
        let second = pool.run_one(seed);

        assert_ne!(first.trace_hash, 0);
        assert_eq!(first.trace_hash, second.trace_hash, "seed {seed}");
        assert_eq!(first.probe_hits, second.probe_hits, "seed {seed}");
    }
}

#[test]
#[ignore = "run by `cargo xtask check sim`"]
fn another_seed_gives_another_trace() {
    let _core = one_core();
    assert_ne!(pool().run_one(1).trace_hash, pool().run_one(2).trace_hash);
}
