//! Remembers when the applied entries were written, so that a leader can say by how much time a follower lags.

use quorate_types::Millis;
use std::time::Duration;

/// Recent entries share a span if they were written within this time. A lag is reported too long by at most that much.
const SPAN_DURATION: Duration = Duration::from_millis(50);
/// At this number of spans, the older half is merged in pairs. The last three seconds always keep their precision.
const SPANS_MAX: usize = 128;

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
    last_index: u64,
}

impl EntryTimes {
    pub(super) fn new(loaded_index: u64) -> Self {
        Self { loaded_index, spans: Vec::new() }
    }

    /// Records the next applied batch.
    pub(super) fn record(&mut self, index: u64, written_at: Millis) {
        match self.spans.last_mut() {
            Some(span) if written_at < span.first_written_at.after(SPAN_DURATION) => span.last_index = index,
            _ => self.spans.push(Span { first_written_at: written_at, last_index: index }),
        }

        if self.spans.len() == SPANS_MAX {
            let newer = self.spans.split_off(SPANS_MAX / 2);
            let merged = self
                .spans
                .as_chunks()
                .0
                .iter()
                .map(|[first, second]| Span { last_index: second.last_index, ..*first });
            self.spans = merged.chain(newer).collect();
        }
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
    fn lag_is_never_too_short_and_is_precise_for_recent_entries() {
        let mut times = EntryTimes::new(0);
        (1..=100_000).for_each(|index| times.record(index, Millis::new(10 * index)));
        assert!(times.spans.len() < SPANS_MAX);

        for matched in 0..100_000 {
            let Lag::Since(since) = times.lag_after(matched) else { panic!("no lag after {matched}") };
            let error_ms = (10 * (matched + 1)).checked_sub(since.get()).unwrap();
            assert!(matched < 99_700 || error_ms < 50, "{error_ms} ms after {matched}");
        }
    }
}
