//! Routing by hash: selects one of a topic's bindings for each subject.
//!
//! Each binding owns as many consecutive *buckets* as its weight, in the order in which the bindings were created. Jump
//! consistent hashing (Lamping and Veach, <https://arxiv.org/abs/1406.2294>) maps a subject to a bucket.

use super::subject_index::Target;
use crate::config::Routing;
use crate::shard::Topic;
use quorate_types::{Filter, FilterKind};
use xxhash_rust::xxh3::xxh3_64;

/// The buckets of a topic's bindings.
pub(super) struct Buckets {
    /// Each binding's destination, with the number of buckets that it and all earlier bindings own.
    ends: Vec<(u64, Target)>,
}

impl Topic {
    /// Whether a hash of the subject selects the destination of a message.
    pub(crate) fn routes_by_hash(&self) -> bool {
        self.config.routing == Routing::Hash
    }
}

impl Buckets {
    pub(super) fn of(topic: &Topic) -> Self {
        let mut bindings = Vec::new();
        for (id, selectors) in &topic.bindings {
            for (selector, binding) in selectors {
                bindings.push((binding.number, weight(&selector.filter), Target::Subscription(*id)));
            }
        }
        for (id, filters) in &topic.topic_bindings {
            for (filter, number) in filters {
                bindings.push((*number, weight(filter), Target::Topic(*id)));
            }
        }
        bindings.sort_unstable();

        let ends = bindings.into_iter().scan(0, |end, (_, weight, target)| {
            *end += u64::from(weight);
            Some((*end, target))
        });
        Self { ends: ends.collect() }
    }

    /// Number of bindings.
    pub(super) fn len(&self) -> u64 {
        self.ends.len() as u64
    }

    /// The destination of a subject. `None` if no binding has a bucket.
    pub(super) fn select(&self, subject: &str) -> Option<Target> {
        let (bucket_count, _) = self.ends.last()?;
        let bucket = jump(xxh3_64(subject.as_bytes()), *bucket_count);

        let index = self.ends.partition_point(|(end, _)| *end <= bucket);
        self.ends.get(index).map(|(_, target)| *target)
    }
}

fn weight(filter: &Filter) -> u32 {
    let number = filter.as_str().parse().ok();
    number.filter(|_| filter.kind() == FilterKind::Exact).unwrap_or(1)
}

/// Maps a hash to one of `bucket_count` buckets. Uses only integers, so that all replicas get the same result.
fn jump(mut hash: u64, bucket_count: u64) -> u64 {
    // The paper's generator of pseudo-random numbers.
    const MULTIPLIER: u64 = 2_862_933_555_777_941_757;

    let mut bucket = 0;
    loop {
        hash = hash.wrapping_mul(MULTIPLIER).wrapping_add(1);
        let next = (u128::from(bucket + 1) << 31) / u128::from((hash >> 33) + 1);

        match u64::try_from(next) {
            Ok(next) if next < bucket_count => bucket = next,
            _ => return bucket,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_move_only_to_a_new_bucket() {
        let mut moved = 0;

        for number in 0..10_000_u32 {
            let hash = xxh3_64(&number.to_le_bytes());
            if jump(hash, 5) != jump(hash, 4) {
                assert_eq!(jump(hash, 5), 4);
                moved += 1;
            }
        }

        assert!((1_800..2_200).contains(&moved), "{moved} of 10,000 subjects moved");
    }
}
