//! One row per page of a subscription's dead letters. Dead letters are numbered and stored in *runs* of consecutive
//! numbers. A page holds the runs that begin in a fixed range of numbers.

use crate::codec::{DecodeError, decode_row, encode_row};
use crate::shard::{DeadLetters, DeadRun};

/// Dead-letter numbers per page. In the worst case each is a separate run of up to 80 bytes.
pub(crate) const NUMBERS_PER_PAGE: u64 = 512;

/// Runs with their first numbers, relative to the start of the page.
pub(crate) type Page = Vec<(u16, DeadRun)>;

/// Encodes the page with this number; `None` if no run begins in it.
pub(crate) fn encode(dead_letters: &DeadLetters, page: u64) -> Option<Vec<u8>> {
    let first = page.checked_mul(NUMBERS_PER_PAGE)?;
    let runs = dead_letters.starting_in(first, first.saturating_add(NUMBERS_PER_PAGE - 1));
    let page: Page = runs.filter_map(|(n, run)| Some((u16::try_from(n - first).ok()?, *run))).collect();
    (!page.is_empty()).then(|| encode_row(&page))
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Page, DecodeError> {
    decode_row(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::options::{KeyHash, Label};
    use crate::message::provenance::DeathReason;
    use crate::shard::ReadyRun;
    use quorate_types::{Millis, TopicId};

    #[test]
    fn round_trip() {
        let label = Label {
            key: KeyHash::of(b"k"),
            priority: 9,
            expires: Millis::default(),
            due_after_secs: u32::MAX,
            rest_due_after_secs: u32::MAX,
        };
        let run = ReadyRun { topic: TopicId::new(7), offset: u64::MAX - 3, count: 2, attempts: 5, label };
        let dead_run = DeadRun {
            run,
            reason: DeathReason::MaxAttempts,
            dead_lettered_at: Millis::new(1 << 42),
            bytes: 1 << 40,
        };
        let mut dead_letters = DeadLetters::default();
        dead_letters.insert(NUMBERS_PER_PAGE + 3, dead_run);
        assert_eq!(encode(&dead_letters, 0), None);
        assert_eq!(decode(&encode(&dead_letters, 1).unwrap()), Ok(vec![(3, dead_run)]));
    }
}
