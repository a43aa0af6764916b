//! Routing by hash: selects one of a topic's bindings for each routing key, or for each value of another [`HashInput`].
//!
//! Each binding owns as many consecutive *buckets* as its weight, in the order in which the bindings were created. Jump
//! consistent hashing (Lamping and Veach, <https://arxiv.org/abs/1406.2294>) maps a routing key to a bucket.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use super::messages::{Message, Messages};
use super::range_set::MessageRange;
use super::routing_key_index::Target;
use super::select::Selection;
use super::take_steps;
use crate::vhost::Topic;
use quorate_topology::HashInput;
use quorate_types::message::{amqp_properties, message_id};
use quorate_types::{Filter, FilterKind};
use xxhash_rust::xxh3::xxh3_64;

/// Each topic searches a message for its input again, so a large message costs more.
const BYTES_PER_STEP: usize = 256;

/// The buckets since the last change of the bindings. Empty until a message needs them, which is no difference in state.
#[derive(Clone, Debug, Default, Eq)]
pub(super) struct BucketCache(OnceLock<Buckets>);

impl PartialEq for BucketCache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// The buckets of a topic's bindings.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Buckets {
    /// Each binding's destination, with the number of buckets that it and all earlier bindings own.
    ends: Vec<(u64, Target)>,
}

/// Selects one destination for each received message. `None` if `steps_left` does not suffice.
pub(super) fn select(
    topic: &Topic,
    messages: &mut Messages<'_>,
    received: &[MessageRange],
    steps_left: &mut u64,
) -> Option<Selection> {
    let buckets = topic.binding_index().buckets.0.get_or_init(|| Buckets::of(topic));

    let mut selected = Vec::new();
    for &range in received {
        if topic.reads_content() {
            for message in messages.read(range, steps_left)? {
                let hash = hash_of(message, &topic.config().hash_input, steps_left)?;
                selected.extend(buckets.select(hash).map(|target| (target, message.range)));
            }
        } else {
            for (routing_key, part) in messages.by_routing_key(range) {
                take_steps(steps_left, 1)?;
                selected.extend(buckets.select(xxh3_64(routing_key.as_bytes())).map(|target| (target, part)));
            }
        }
    }
    Some(selected)
}

/// As in RabbitMQ, all messages that lack the input have the same hash.
fn hash_of(message: &Message<'_>, input: &HashInput, steps_left: &mut u64) -> Option<u64> {
    take_steps(steps_left, message.headers.cost() + (message.encoded.len() / BYTES_PER_STEP) as u64)?;
    let properties = || amqp_properties(message.encoded).unwrap_or_default();

    let hash = match input {
        HashInput::RoutingKey => Some(xxh3_64(message.routing_key_list.as_bytes())),
        HashInput::Header(name) => message.headers.get(name).map(xxh3_64),
        HashInput::MessageId => message_id(message.encoded).map(xxh3_64),
        HashInput::CorrelationId => properties().correlation_id.map(xxh3_64),
        HashInput::Timestamp => properties().timestamp.map(|seconds| xxh3_64(&seconds.to_le_bytes())),
    };
    Some(hash.unwrap_or_default())
}

impl Buckets {
    fn of(topic: &Topic) -> Self {
        let selectors = topic.numbered_selectors();
        let mut bindings = Vec::from_iter(
            selectors.map(|(target, number, selector)| (number, weight(&selector.filter), target)),
        );
        bindings.sort_unstable();

        // As in RabbitMQ, only the first binding with a weight counts for its destination.
        let mut weighted = BTreeSet::new();
        bindings.retain(|(_, weight, target)| weight.is_none() || weighted.insert(*target));

        let ends = bindings.into_iter().scan(0, |end, (_, weight, target)| {
            *end += u64::from(weight.unwrap_or(1));
            Some((*end, target))
        });
        Self { ends: ends.collect() }
    }

    /// The destination of a hash. `None` if no binding has a bucket.
    fn select(&self, hash: u64) -> Option<Target> {
        let (bucket_count, _) = self.ends.last()?;
        let bucket = jump(hash, *bucket_count);

        let index = self.ends.partition_point(|(end, _)| *end <= bucket);
        self.ends.get(index).map(|(_, target)| *target)
    }
}

fn weight(filter: &Filter) -> Option<u32> {
    let number = filter.as_str().parse().ok();
    number.filter(|_| filter.kind() == FilterKind::Exact)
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

        assert!((1_800..2_200).contains(&moved), "{moved} of 10,000 routing keys moved");
    }
}
