//! Remembers when the applied entries were written, so that a leader can say by how much time a follower lags.

use quorate_types::Millis;
use std::time::Duration;

/// Recent entries share a span if they were written within this time. A short lag is reported too long by at most that much.
const SPAN_DURATION: Duration = Duration::from_millis(50);
/// Older spans are merged while their age is this many times their duration. A long lag is therefore at most a tenth too long, and
/// a year takes about 300 spans.
const AGE_PER_DURATION_MIN: u64 = 10;

/// The oldest operations that a follower lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lag {
    /// The follower has all operations that the leader has applied.
    None,
    /// The follower has all operations that were written before this log time.
    Since(Millis),
    /// The follower has not answered this leader, or lacks entries that the leader has not applied since it started.
    Unknown,
}

/// The log times of the batches that a replica has applied since its state was loaded. Older ones are less precise.
pub(super) struct EntryTimes {
    /// The index of the entry that the loaded state includes, or 0.
    loaded_index: u64,
    spans: Vec<Span>,
}

/// The batches after the previous span.
#[derive(Clone, Copy)]
struct Span {
    first_written_at: Millis,
    last_written_at: Millis,
    last_index: u64,
}

impl Span {
    fn extend(&mut self, next: Self) {
        self.last_written_at = next.last_written_at;
        self.last_index = next.last_index;
    }
}

impl EntryTimes {
    pub(super) fn new(loaded_index: u64) -> Self {
        Self { loaded_index, spans: Vec::new() }
    }

    /// Records the next applied batch.
    pub(super) fn record(&mut self, index: u64, written_at: Millis) {
        let batch = Span { first_written_at: written_at, last_written_at: written_at, last_index: index };

        match self.spans.last_mut() {
            Some(span) if written_at < span.first_written_at.after(SPAN_DURATION) => span.extend(batch),
            _ => {
                self.merge_old_spans(written_at);
                self.spans.push(batch);
            }
        }
    }

    fn merge_old_spans(&mut self, now: Millis) {
        self.spans.dedup_by(|newer, older| {
            let duration_ms = newer.last_written_at.get().saturating_sub(older.first_written_at.get());
            let age_ms = now.get().saturating_sub(newer.last_written_at.get());

            let can_merge = duration_ms <= age_ms / AGE_PER_DURATION_MIN;
            if can_merge {
                older.extend(*newer);
            }
            can_merge
        });
    }

    /// The lag of a follower that has the log up to index `matched`.
    pub(super) fn lag_after(&self, matched: u64) -> Lag {
        if matched < self.loaded_index {
            return Lag::Unknown;
        }

        let oldest_missing = self.spans.iter().find(|span| span.last_index > matched);
        oldest_missing.map_or(Lag::None, |span| Lag::Since(span.first_written_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_begins_with_the_first_missing_batch_and_not_with_the_pause_before_it() {
        let mut times = EntryTimes::new(5);
        times.record(6, Millis::new(1_000));
        times.record(8, Millis::new(90_000));

        assert_eq!(times.lag_after(4), Lag::Unknown);
        assert_eq!(times.lag_after(5), Lag::Since(Millis::new(1_000)));
        assert_eq!(times.lag_after(6), Lag::Since(Millis::new(90_000)));
        assert_eq!(times.lag_after(8), Lag::None);
    }

    #[test]
    fn lag_is_never_too_short_and_at_most_a_tenth_too_long() {
        let mut times = EntryTimes::new(0);
        (1..=100_000).for_each(|index| times.record(index, Millis::new(10 * index)));
        assert!(times.spans.len() < 150);

        for matched in 0..100_000 {
            let Lag::Since(since) = times.lag_after(matched) else { panic!("no lag after {matched}") };
            let error_ms = (10 * (matched + 1)).checked_sub(since.get()).unwrap();
            let lag_ms = 10 * (100_000 - matched);
            assert!(error_ms <= 50.max(lag_ms / 10), "{error_ms} ms after {matched}");
        }
    }
}
