//! Prints progress to standard error, and polls for conditions. No other code in this test sleeps.

use anyhow::{Result, bail};
use std::sync::OnceLock;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The timeout for steps that take seconds on an idle host. Generous, so that two busy cores and a debug build do not
/// fail the test.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the seconds since the first call.
pub(crate) fn elapsed() -> f64 {
    static START: OnceLock<Instant> = OnceLock::new();
    START.get_or_init(Instant::now).elapsed().as_secs_f64()
}

/// Prints a line of progress with the elapsed time.
macro_rules! say {
    ($($text:tt)*) => {
        eprintln!("{:7.1} s  {}", $crate::progress::elapsed(), format_args!($($text)*))
    };
}
pub(crate) use say;

/// Calls `check` until it succeeds. On timeout, the error names `what` was awaited and the last failure.
pub(crate) async fn wait_until<T>(what: &str, mut check: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match check().await {
            Ok(found) => return Ok(found),
            Err(error) if Instant::now() >= deadline => {
                bail!("waited {WAIT_TIMEOUT:?} for {what}; last error: {error:#}")
            }
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}
