//! Prints progress to standard error.

use std::sync::OnceLock;
use tokio::time::Instant;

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
