//! Gives each scenario of a test a process of its own, so that its run does not depend on other tests (see `pool`).
//!
//! The child process runs the same test again, and skips all of its scenarios except one.

use std::cell::Cell;
use std::process::Command;
use std::{env, process, thread};

/// In a child process, the number of its scenario within the test.
const SCENARIO_VARIABLE: &str = "SIM_SCENARIO";
/// Shows that the scenario has passed. The test harness exits with 0 even if it has not found the test.
const PASSED: i32 = 64;

thread_local! {
    static SCENARIOS_STARTED: Cell<u32> = const { Cell::new(0) };
}

/// Runs `scenario` in a child process. It must be called on the thread of a test, which has the test's name.
///
/// # Panics
/// If the scenario panics. The message contains its output.
pub(crate) fn run(scenario: impl FnOnce()) {
    let number = SCENARIOS_STARTED.replace(SCENARIOS_STARTED.get() + 1).to_string();

    match env::var(SCENARIO_VARIABLE) {
        Ok(wanted) if wanted == number => {
            scenario();
            process::exit(PASSED);
        }
        Ok(_) => {}
        Err(_) => run_child(&number),
    }
}

fn run_child(number: &str) {
    let output = env::current_exe().and_then(|tests| {
        Command::new(tests)
            .args(["--exact", "--include-ignored", "--nocapture"])
            .args(thread::current().name())
            .env(SCENARIO_VARIABLE, number)
            .output()
    });
    let output = output.unwrap_or_else(|error| unreachable!("cannot start a process: {error}"));

    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(PASSED), "{text}");
}
