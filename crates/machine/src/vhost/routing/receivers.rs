//! Deduplicates the retry of a message that some queues have taken and others have refused.
//!
//! A topic must not remember the ID of such a message, or the retry would never reach the queues that were full. Instead, each
//! *receiver* remembers it: a queue or a retaining topic that has taken the message. The retry leaves those out.

use crate::{Cause, EventKind, MessageRef, Place};
use quorate_types::{Millis, QueueId};

use super::range_set::MessageRange;
use super::{Router, RoutingPlan, TopicRouting};
use crate::KeyHash;
use crate::context::Context;
use crate::vhost::{MessageIdRecord, MessageIds, Target};

/// The destinations of one message behind topics that deduplicate.
#[derive(Clone, Debug, Default)]
pub(super) struct Receivers {
    /// The destinations that lack the message, each with the ID that it would remember.
    new: Vec<(Target, KeyHash)>,
    /// The destinations that have taken an earlier attempt.
    earlier: Vec<Target>,
    /// See [`crate::MessageOptions::id_ttl_ms`].
    ttl_ms: u32,
}

impl Router<'_> {
    /// Removes the receivers of earlier attempts from the routing of a single message.
    pub(crate) fn leave_out_receivers(
        &self,
        routing: &mut RoutingPlan,
        message_id: KeyHash,
        ttl_ms: u32,
        now: Millis,
    ) {
        routing.receivers.ttl_ms = ttl_ms;
        let mut earlier = Vec::new();

        for (index, reached) in routing.topics.iter().enumerate() {
            let Some(topic) = reached.deduplicated_by.and_then(|id| self.topics.get(&id)) else { continue };
            let Some(window) = topic.config().message_id_window else { continue };
            let id = message_id.in_topic(topic.id());

            for (target, known) in self.possible_receivers(reached, index > 0) {
                if known.find(id, window, now).is_none() {
                    routing.receivers.new.push((target, id));
                    continue;
                }

                earlier.push(target);
                if target == Target::Topic(reached.topic) {
                    // A reader that is newer than the first attempt must not make its stream store the message again.
                    let queues = reached.routes.iter().filter_map(|route| self.queues.get(&route.queue));
                    let readers = queues.filter(|queue| queue.is_stream_reader());
                    earlier.extend(readers.map(|reader| Target::Queue(reader.id())));
                }
            }
        }

        if !earlier.is_empty() {
            earlier.sort_unstable();
            routing.treat_as_retry(&earlier);
        }
    }

    /// Reports the destinations that skip a retried message.
    pub(super) fn report_earlier_receivers(
        &self,
        routing: &RoutingPlan,
        message: MessageRef,
        ctx: &mut Context,
    ) {
        let places = routing.receivers.earlier.iter().filter_map(|target| match *target {
            Target::Queue(id) => Some(Place::Queue(id, self.queues.get(&id)?.name().clone())),
            Target::Topic(id) => Some(Place::Topic(id, self.topics.get(&id)?.name().clone())),
        });

        places.for_each(|place| ctx.report(place, message, 1, EventKind::Declined(Cause::Duplicate)));
    }

    /// A queue with its own window skips the retry by itself. The topic of the publish cannot, because it assigns the offset.
    fn possible_receivers(
        &self,
        reached: &TopicRouting,
        is_forwarded: bool,
    ) -> impl Iterator<Item = (Target, &MessageIds)> {
        let queues = reached.routes.iter().filter_map(|route| self.queues.get(&route.queue));
        let topic = self.topics.get(&reached.topic).filter(|topic| is_forwarded && topic.retains_settled());

        queues
            .filter(|queue| queue.config().message_id_window.is_none())
            .map(|queue| (Target::Queue(queue.id()), queue.message_ids()))
            .chain(topic.map(|topic| (Target::Topic(topic.id()), topic.message_ids())))
    }
}

impl RoutingPlan {
    /// The record that each new receiver must remember. Empty if all destinations have taken the message at the first attempt.
    pub(super) fn records_of_receivers<'a>(
        &'a self,
        mut refusing: Vec<QueueId>,
        ctx: &Context,
    ) -> impl Iterator<Item = (Target, MessageIdRecord)> + use<'a> {
        let is_complete = refusing.is_empty() && self.retried().is_none();
        let receivers = if is_complete { &[] } else { self.receivers.new.as_slice() };
        let record =
            MessageIdRecord { ttl_ms: self.receivers.ttl_ms, ..MessageIdRecord::new(KeyHash::NONE, 0, ctx) };

        refusing.sort_unstable();
        receivers.iter().filter_map(move |&(target, id)| {
            let has_refused =
                matches!(target, Target::Queue(queue) if refusing.binary_search(&queue).is_ok());
            (!has_refused).then_some((target, MessageIdRecord { id, ..record }))
        })
    }

    /// Leaves out the `earlier` receivers, which must be sorted. Their backfills skip the message too, and it does not count as unrouted.
    fn treat_as_retry(&mut self, earlier: &[Target]) {
        for reached in &mut self.topics {
            let repeated = reached
                .routes
                .iter()
                .filter(|route| earlier.binary_search(&Target::Queue(route.queue)).is_ok());

            reached.second_copies.extend(repeated);
            reached.second_copies.sort_unstable();
            reached.forwarded.clone_from(&reached.received);
        }

        self.leave_out(earlier);
        self.receivers.earlier = earlier.to_vec();
    }

    /// The only message of the publish, if some destinations have already taken it.
    pub(super) fn retried(&self) -> Option<MessageRange> {
        (!self.receivers.earlier.is_empty()).then(|| MessageRange::all(1))
    }
}
