//! Per-message timestamps of a merged block: a [`super::Block`] that replaces several small ones, whose messages were
//! stored at different times.

use crate::codec;
use quorate_types::Millis;

/// Run-length encoded timestamps: pairs of a message count and the milliseconds since the previous pair. A pair takes
/// two bytes if both numbers are at most 250. Never empty; timestamps never decrease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Timestamps(Box<[u8]>);

impl Timestamps {
    /// Encodes pairs of a message count and a timestamp, in order. Returns `None` if all timestamps are equal.
    pub(crate) fn from_parts(parts: impl IntoIterator<Item = (u32, Millis)>) -> Option<Self> {
        let mut joined: Vec<(u32, Millis)> = Vec::new();
        for (count, timestamp) in parts {
            match joined.last_mut() {
                Some((last_count, last_timestamp)) if *last_timestamp == timestamp => {
                    *last_count = last_count.saturating_add(count)
                }
                _ => joined.push((count, timestamp)),
            }
        }
        let (mut bytes, mut previous_ms) = (Vec::new(), 0);
        for (count, timestamp) in &joined {
            codec::append(&mut bytes, &(*count, timestamp.get().saturating_sub(previous_ms)));
            previous_ms = timestamp.get();
        }
        (joined.len() > 1).then(|| Self(bytes.into()))
    }

    /// Decodes the output of [`Self::bytes`]. Returns `None` for any other input.
    pub(crate) fn from_bytes(bytes: Vec<u8>) -> Option<Self> {
        let times = Self(bytes.into());
        times.iter().try_fold(0u32, |total, (count, _)| total.checked_add(count).filter(|_| count > 0))?;
        (Self::from_parts(times.iter()).as_ref() == Some(&times)).then_some(times)
    }

    /// The encoding that is stored in a row.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Pairs of a message count and a timestamp, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, Millis)> + '_ {
        let (mut rest, mut time_ms) = (&*self.0, 0u64);
        std::iter::from_fn(move || {
            let (count, delta): (u32, u64) = codec::take(&mut rest)?;
            time_ms = time_ms.checked_add(delta)?;
            Some((count, Millis::new(time_ms)))
        })
    }

    /// Whether the timestamps cover exactly `messages` messages and end with `newest`.
    pub(crate) fn matches_block(&self, messages: u32, newest: Millis) -> bool {
        let total: u64 = self.iter().map(|(count, _)| u64::from(count)).sum();
        total == u64::from(messages) && self.iter().last().is_some_and(|(_, timestamp)| timestamp == newest)
    }

    /// Counts the messages that were stored before `time`.
    pub(crate) fn count_before(&self, time: Millis) -> u64 {
        self.iter().take_while(|(_, timestamp)| *timestamp < time).map(|(count, _)| u64::from(count)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn times(parts: &[(u32, u64)]) -> Option<Timestamps> {
        Timestamps::from_parts(parts.iter().map(|(count, at)| (*count, Millis::new(*at))))
    }

    #[test]
    fn messages_before_a_time_are_counted() {
        let times = times(&[(1, 10), (2, 10), (1, 15), (4, 90)]).unwrap();
        let before = |at| times.count_before(Millis::new(at));
        assert_eq!([before(10), before(11), before(15), before(16), before(91)], [0, 3, 3, 4, 8]);
    }

    #[test]
    fn equal_timestamps_need_no_table() {
        assert_eq!(times(&[(1, 10), (2, 10)]), None);
    }

    #[test]
    fn steady_rate_takes_two_bytes_per_message() {
        let parts: Vec<(u32, u64)> = (0..500).map(|i| (1, 1_700_000_000_000 + 100 * i)).collect();
        assert!(times(&parts).unwrap().bytes().len() <= 2 * 500 + 16);
    }

    proptest! {
        #[test]
        fn encoding_round_trips(steps in prop::collection::vec((1u32..1_000, 1u64..100_000), 2..40)) {
            let mut at = 0;
            let parts: Vec<(u32, Millis)> = steps.iter().map(|(count, delta)| {
                at += delta;
                (*count, Millis::new(at))
            }).collect();
            let times = Timestamps::from_parts(parts.clone()).unwrap();
            prop_assert_eq!(times.iter().collect::<Vec<_>>(), parts);
            prop_assert_eq!(Timestamps::from_bytes(times.bytes().to_vec()), Some(times));
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            if let Some(times) = Timestamps::from_bytes(bytes.clone()) {
                prop_assert_eq!(times.bytes(), &bytes[..]);
            }
        }
    }
}
