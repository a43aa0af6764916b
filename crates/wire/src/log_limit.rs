//! Keeps a flood of refused requests from filling the disk with log lines.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The default rate. Far more than mistyped passwords and misconfigured clients normally cause.
const LINES_PER_SECOND: u64 = 20;

/// One source may use a quarter of the lines.
const SOURCE_SHARE_DIVISOR: u64 = 4;

/// Limits the rate of one kind of log line.
pub struct LogLimit {
    lines_per_second: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The end of the current second.
    second_end: Option<Instant>,
    logged: u64,
    /// The source of each line that was logged in the current second, if the line has one.
    sources: Vec<String>,
    skipped: u64,
}

impl Default for LogLimit {
    fn default() -> Self {
        Self::per_second(LINES_PER_SECOND)
    }
}

impl LogLimit {
    /// Allows this many lines in each second.
    pub fn per_second(lines: u64) -> Self {
        Self { lines_per_second: lines, state: Mutex::default() }
    }

    /// `None` if this line must be skipped. Otherwise the number of lines that were skipped since the last one.
    pub fn allow(&self) -> Option<u64> {
        self.take_line(None)
    }

    /// Like [`Self::allow`], but one source, such as a client, cannot use up the lines of the others.
    pub fn allow_from(&self, source: String) -> Option<u64> {
        self.take_line(Some(source))
    }

    fn take_line(&self, source: Option<String>) -> Option<u64> {
        let mut state = self.state.lock();
        let now = Instant::now();
        if state.second_end.is_none_or(|second_end| second_end <= now) {
            *state = State {
                second_end: Some(now + Duration::from_secs(1)),
                skipped: state.skipped,
                ..State::default()
            };
        }

        let of_source = state.sources.iter().filter(|other| Some(*other) == source.as_ref()).count() as u64;
        if state.logged == self.lines_per_second
            || of_source == self.lines_per_second.div_ceil(SOURCE_SHARE_DIVISOR)
        {
            state.skipped += 1;
            return None;
        }

        state.logged += 1;
        state.sources.extend(source);
        Some(std::mem::take(&mut state.skipped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn lines_above_the_rate_are_skipped_and_counted() {
        let limit = LogLimit::default();
        assert_eq!((0..100).filter_map(|_| limit.allow()).count() as u64, LINES_PER_SECOND);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!([limit.allow(), limit.allow()], [Some(100 - LINES_PER_SECOND), Some(0)]);
    }

    #[tokio::test(start_paused = true)]
    async fn one_source_leaves_lines_for_the_others() {
        let limit = LogLimit::default();

        assert_eq!((0..100).filter_map(|_| limit.allow_from("noisy".to_owned())).count(), 5);
        assert_eq!(limit.allow_from("quiet".to_owned()), Some(95));
    }
}
