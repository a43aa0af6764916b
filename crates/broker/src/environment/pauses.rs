//! Measures how long the whole process stands still, as it does on a machine that swaps or is throttled.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// A pause is seen if it outlasts a sleep of this length.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// A busy machine wakes a thread up to this much too late.
const LATENESS_MAX: Duration = Duration::from_millis(30);

/// The time for which the process has stood still. Cheap to clone.
#[derive(Clone, Default)]
pub struct Pauses(Arc<Mutex<Duration>>);

impl Pauses {
    /// Measures until the last clone is dropped. Load delays tasks, but hardly a thread that only sleeps.
    #[expect(clippy::disallowed_methods, reason = "the simulator records its own pauses")]
    pub(super) fn measure() -> Self {
        let pauses = Self::default();
        let shared = Arc::downgrade(&pauses.0);

        std::thread::spawn(move || {
            let mut due = std::time::Instant::now();
            while let Some(pauses) = shared.upgrade() {
                let now = std::time::Instant::now();
                if now > due + LATENESS_MAX {
                    Self(pauses).record(now - due);
                }
                due = now + SAMPLE_INTERVAL;
                std::thread::sleep(SAMPLE_INTERVAL);
            }
        });
        pauses
    }

    /// Adds a pause that has ended.
    pub fn record(&self, pause: Duration) {
        *self.0.lock() += pause;
    }

    /// The total since the last call.
    pub(crate) fn take(&self) -> Duration {
        std::mem::take(&mut self.0.lock())
    }
}
