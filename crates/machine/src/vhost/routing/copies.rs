//! Gives a queue one copy of a message that reaches it through several topics.
//!
//! A publish routes most messages *directly*, in its own log entry. The first topic that routes a message directly
//! provides the copy, and the other topics leave the message out.
//!
//! A queue that has a backfill in a topic receives that topic's messages later, and perhaps never: a seek
//! may end the backfill first. So a direct route always wins, and the backfill remembers to skip
//! the message. Among several backfills, the first that routes the message tells the others to skip it.
//!
//! Only a publish records these [copies](crate::vhost::topic::copies). A seek, or a binding that starts in the past, replays
//! each topic separately.

use super::range_set::{MessageRange, difference, intersection, union};
use super::{Route, Router, STEPS_PER_ROUTE, TopicRouting, take_steps};
use crate::context::Context;
use crate::expected::Expected;
use crate::vhost::topic::copies::SharedCopy;
use crate::vhost::{RoutingPlan, Topic};
use quorate_types::{QueueId, TopicId};
use std::collections::BTreeMap;
use std::ops::Range;

/// Messages of a publish that the backfills of two topics may route to one queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct SharedRoute {
    queue: QueueId,
    messages: MessageRange,
    /// Index of the other topic among the topics that the publish reaches.
    other: usize,
}

impl Router<'_> {
    /// Removes the routes that would give a queue a second copy. Returns `None` if `steps_left` does not suffice.
    pub(super) fn remove_second_copies(
        &self,
        topics: &mut [TopicRouting],
        steps_left: &mut u64,
    ) -> Option<()> {
        if topics.iter().filter(|reached| !reached.routes.is_empty()).count() < 2 {
            return Some(());
        }

        let mut paths: BTreeMap<QueueId, Vec<usize>> = BTreeMap::new();
        for (index, reached) in topics.iter().enumerate() {
            for (queue, _) in Route::by_queue(&reached.routes) {
                paths.entry(queue).or_default().push(index);
            }
        }

        for (queue, indexes) in paths.into_iter().filter(|(_, indexes)| indexes.len() > 1) {
            self.find_second_copies(queue, indexes, topics, steps_left)?;
        }
        topics.iter_mut().for_each(TopicRouting::leave_out_second_copies);
        Some(())
    }

    /// Records the second copies and shared routes of one queue, which the topics at `indexes` route to.
    fn find_second_copies(
        &self,
        queue: QueueId,
        indexes: Vec<usize>,
        topics: &mut [TopicRouting],
        steps_left: &mut u64,
    ) -> Option<()> {
        let (with_backfill, direct): (Vec<usize>, Vec<usize>) = indexes.into_iter().partition(|index| {
            self.topics.get(&topics[*index].topic).is_some_and(|t| t.has_backfill_for(queue))
        });

        let mut received = Vec::new();
        for index in direct {
            let first_copies = topics[index].separate_second_copies(queue, &received, steps_left)?;
            received.extend(first_copies);
            received = union(received);
        }

        let mut earlier: Vec<(usize, Vec<MessageRange>)> = Vec::new();
        for index in with_backfill {
            let pending = topics[index].separate_second_copies(queue, &received, steps_left)?;

            for (other, other_pending) in &earlier {
                take_steps(steps_left, (1 + pending.len() + other_pending.len()) as u64)?;
                for messages in intersection(&pending, other_pending) {
                    take_steps(steps_left, 2 * STEPS_PER_ROUTE)?;
                    topics[index].shared.push(SharedRoute { queue, messages, other: *other });
                    topics[*other].shared.push(SharedRoute { queue, messages, other: index });
                }
            }
            earlier.push((index, pending));
        }
        Some(())
    }
}

/// The offsets that the messages of a publish will have in one topic.
struct Offsets<'a> {
    received: &'a [MessageRange],
    /// The first offset of each received range.
    firsts: Vec<u64>,
}

impl<'a> Offsets<'a> {
    fn new(reached: &'a TopicRouting, topics: &BTreeMap<TopicId, Topic>) -> Self {
        let mut next = topics.get(&reached.topic).map_or(0, Topic::next_offset);
        let mut firsts = Vec::with_capacity(reached.received.len());

        for range in &reached.received {
            firsts.push(next);
            next += range.count;
        }
        Self { received: &reached.received, firsts }
    }

    /// `messages` must be within one received range, as every route is.
    fn of(&self, messages: MessageRange) -> Range<u64> {
        let index = self.received.partition_point(|range| range.start <= messages.start) - 1;
        let first = self.firsts[index] + (messages.start - self.received[index].start);

        first..first + messages.count
    }
}

impl RoutingPlan {
    /// Tells the backfills about the other copies of a publish. Call this before the topics store the messages.
    pub(super) fn record_copies(&self, topics: &mut BTreeMap<TopicId, Topic>, ctx: &mut Context) {
        if self.topics.iter().all(|reached| reached.second_copies.is_empty() && reached.shared.is_empty()) {
            return;
        }
        let offsets = Vec::from_iter(self.topics.iter().map(|reached| Offsets::new(reached, topics)));

        for (reached, here) in self.topics.iter().zip(&offsets) {
            let Some(topic) = topics.get_mut(&reached.topic).expected() else { continue };

            for &Route { queue, messages } in &reached.second_copies {
                topic.record_received(queue, here.of(messages), ctx);
            }

            for &SharedRoute { queue, messages, other } in &reached.shared {
                let other_offset = offsets[other].of(messages).start;
                let copy = SharedCopy { count: messages.count, other_offset };
                topic.record_shared(queue, here.of(messages).start, self.topics[other].topic, copy, ctx);
            }
        }
    }
}

impl TopicRouting {
    /// Records which of the messages for a queue it has already `received`, and returns the others.
    fn separate_second_copies(
        &mut self,
        queue: QueueId,
        received: &[MessageRange],
        steps_left: &mut u64,
    ) -> Option<Vec<MessageRange>> {
        let routed = messages_for(&self.routes, queue);
        take_steps(steps_left, (routed.len() + received.len()) as u64)?;

        let second_copies = intersection(&routed, received);
        self.second_copies.extend(second_copies.into_iter().map(|messages| Route { queue, messages }));
        Some(difference(&routed, received))
    }

    fn leave_out_second_copies(&mut self) {
        if self.second_copies.is_empty() {
            return;
        }

        let mut remaining = Vec::new();
        for (queue, routes) in Route::by_queue(&self.routes) {
            let second_copies = messages_for(&self.second_copies, queue);
            let first_copies = difference(&messages_for(routes, queue), &second_copies);
            remaining.extend(first_copies.into_iter().map(|messages| Route { queue, messages }));
        }
        self.routes = remaining;

        self.forwarded.extend(self.second_copies.iter().map(|route| route.messages));
        self.forwarded = union(std::mem::take(&mut self.forwarded));
    }
}

/// The messages of the routes to one queue. `routes` must be ordered by queue.
fn messages_for(routes: &[Route], queue: QueueId) -> Vec<MessageRange> {
    let own = routes[routes.partition_point(|route| route.queue < queue)..].iter();
    own.take_while(|route| route.queue == queue).map(|route| route.messages).collect()
}
