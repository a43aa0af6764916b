//! Polls for a condition with a deadline. No other code in these tests sleeps.

use anyhow::{Result, bail};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The timeout for steps that take about a second on an idle host. Generous, so that two busy cores and a debug build
/// do not fail a test.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The polling interval: much shorter than an election, much longer than a request.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Calls `check` until it succeeds. On timeout, the error names `what` was awaited and the last failure.
pub async fn wait_until<T>(what: &str, mut check: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let result = check().await;
        match result {
            Ok(found) => return Ok(found),
            Err(error) if Instant::now() >= deadline => {
                bail!("waited {WAIT_TIMEOUT:?} for {what}; last error: {error:#}")
            }
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Whether a run of a test has checked its subject.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Run {
    Checked,
    /// The host was too slow for the situation that the test needs, for example because a node has stopped waiting.
    TooSlow,
}

/// Repeats `test` until a run has checked its subject. Fails if a run fails, or if every run is too slow.
pub async fn repeat_if_too_slow(mut test: impl AsyncFnMut() -> Result<Run>) -> Result<()> {
    const RUNS_MAX: usize = 10;

    for _ in 0..RUNS_MAX {
        if test().await? == Run::Checked {
            return Ok(());
        }
    }
    bail!("the host was too slow in each of {RUNS_MAX} runs")
}
