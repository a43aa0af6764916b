//! Tests of the pool that runs seeds. Its binary does not exist, so every seed fails at once.

use quorate_sim::Pool;
use std::path::Path;
use std::time::Duration;

#[test]
#[should_panic(expected = "a scoped thread panicked")]
fn panic_of_a_worker_reaches_the_caller() {
    Pool::new(Path::new("/nonexistent")).run((1..3).inspect(|seed| assert_ne!(*seed, 2)), |_| true);
}

#[test]
fn replay_command_has_the_length_of_the_fault_phase() {
    let pool = Pool { fault_duration: Duration::from_secs(30), ..Pool::new(Path::new("/nonexistent")) };
    let explanation = pool.run_one(7).explain(None);
    assert!(explanation.ends_with("sim --seed 7 --chaos 30"), "{explanation}");
}
