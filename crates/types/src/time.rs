//! Wall-clock timestamps, and the traits for clocks and randomness that the simulator replaces.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// A queue is *behind* if a ready or leased message became deliverable more than this long ago. Dead letters do
/// not count. One minute is long enough to ignore a consumer restart or a change of leader.
pub const BEHIND_AFTER: Duration = Duration::from_secs(60);

/// The state of a queue names the cause of a lost message for this long. The dashboard's charts cover the same time.
pub const RECENT_LOSS: Duration = Duration::from_secs(600);

/// A queue counts its recent events in intervals of this length. A rate therefore follows a change within twice this time.
pub const ACTIVITY_INTERVAL: Duration = Duration::from_secs(10);

/// Milliseconds since the Unix epoch, UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Millis(u64);

impl Millis {
    /// Wraps a count of milliseconds.
    pub const fn new(ms: u64) -> Self {
        Self(ms)
    }

    /// The count of milliseconds.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns this time plus `duration`, saturating on overflow.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)))
    }
}

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms", self.0)
    }
}

/// The wall clock. Production reads the system clock; the simulator supplies one with jumps and drift. For monotonic
/// time, all code uses tokio's clock.
pub trait Clock: Send + Sync + 'static {
    /// Returns the current time. It may jump in either direction, so do not use it for timeouts.
    fn now(&self) -> Millis;
}

/// A source of randomness. The generator is seeded by the operating system in production, and with a known seed in the
/// simulator.
pub trait Entropy: Send + Sync + 'static {
    /// The next 64 random bits.
    fn next_u64(&self) -> u64;
}

/// The pause between the last confirm of a drained connection and its close. pika reports a publish as failed if it reads both at
/// once, and the application then publishes the message again.
pub const CLOSE_PAUSE: Duration = Duration::from_millis(250);
