//! Granting (leasing messages to consumers) in key-ordered queues. While a consumer holds a message,
//! all other messages with the same key go only to that consumer. Messages are granted in runs that have one
//! key.

use super::consumer::Consumer;
use super::grant::lease_run;
use crate::context::Context;
use crate::vhost::{Consumers, Queue, Topics};
use quorate_types::Limits;

/// Leases ready messages to the consumers that have credit and are eligible for them. Higher priorities are served
/// first; consumers with equal priority take turns, one run at a time.
pub(super) fn grant_by_key(queue: &mut Queue, consumers: &mut Consumers, topics: &Topics, ctx: &mut Context) {
    loop {
        let ready_before = queue.counters.ready;

        for mut same_priority in queue.with_credit.priority_groups(queue.last_served) {
            while !same_priority.is_empty() {
                let consumer_count = same_priority.len() as u64;
                same_priority.retain(|id| {
                    consumers
                        .get_mut(id)
                        .is_some_and(|consumer| grant_run(queue, consumer, topics, consumer_count, ctx))
                });
            }
        }

        // A consumer may have stopped at the end of a full key window. It can continue after others have taken messages.
        if queue.counters.ready == 0 || queue.counters.ready == ready_before {
            return;
        }
    }
}

/// Grants a consumer one run, limited by its credit. A run without a key is divided among `consumer_count` consumers.
/// Returns whether the consumer may be granted more.
fn grant_run(
    queue: &mut Queue,
    consumer: &mut Consumer,
    topics: &Topics,
    consumer_count: u64,
    ctx: &mut Context,
) -> bool {
    let Some(position) = queue.next_grantable_by_key(consumer.id, ctx) else { return false };
    let Some(run) = queue.ready.get(position).map(|run| *run) else {
        debug_assert!(false, "the key window has a run that is not ready");
        return false;
    };

    let max = if run.label.key.is_some() {
        consumer.available_credit()
    } else {
        run.count.div_ceil(consumer_count).min(consumer.available_credit())
    };

    lease_run(queue, consumer, topics, position, max, ctx) > 0 && consumer.available_credit() > 0
}

/// Whether a consumer with credit could be granted a message now, or the key window could be extended to find one.
pub(super) fn can_grant_by_key(queue: &Queue, limits: &Limits) -> bool {
    let can_extend = queue.has_runs_beyond_key_window() && !queue.is_key_window_full(limits);

    queue.with_credit.consumers().any(|consumer| can_extend || queue.keys.next_grantable(consumer).is_some())
}
