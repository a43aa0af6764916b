//! Appends a block to one topic, and adds its messages to the queues that the routing has chosen.

use super::Route;
use super::arrivals::{Arrival, Arrivals};
use super::range_set::{MessageRange, NumberedRuns, difference, union};
use crate::context::Context;
use crate::expected::Expected;
use crate::message::cause::Cause;
use crate::op::applied::{Appended, Discarded};
use crate::op::publishes::Runs;
use crate::rows::RowKey;
use crate::vhost::Removed;
use crate::vhost::{Admission, MessageIdRecord, Target};
use crate::vhost::{Block, Queue, ReadyRun, Topic, VhostState};
use quorate_topology::QueueType;
use quorate_types::QueueId;
use quorate_types::{TopicId, routing_keys, simulation};
use std::borrow::Cow;
use std::time::Duration;

/// A route whose messages a topic has stored, but which their queue has not received yet.
pub(super) struct StoredRoute {
    pub(super) route: Route,
    topic: TopicId,
    /// The offset of the route's first message.
    offset: u64,
    /// The stored size of the messages.
    bytes: u64,
    /// The time to live of the topic.
    ttl: Option<Duration>,
    /// Whether the route would send dead letters round in a cycle.
    is_cycle: bool,
}

impl VhostState {
    /// Appends a block to one topic. The caller must pass the returned routes to [`Self::enqueue_routes`].
    ///
    /// `routes` says which messages go to which queue. `forwarded` lists the messages that the caller stores in
    /// other topics.
    pub(super) fn append_block(
        &mut self,
        id: TopicId,
        runs: Runs<'_>,
        block: Block,
        routes: &[Route],
        forwarded: &[MessageRange],
        ctx: &mut Context,
    ) -> (Appended, Vec<StoredRoute>) {
        let matched = routes;
        let cycles = self.cycles_among(routes, &block);
        let Some(topic) = self.topics.get_mut(&id).expected() else { return Default::default() };
        let routes = topic.without_backfills(matched);

        let first_offset = topic.next_offset;
        let count = block.count;
        topic.next_offset += u64::from(count);
        ctx.touch(RowKey::Topic(id));

        let ttl = topic.config.ttl;
        let mut stored: Vec<_> = routes
            .iter()
            .map(|&route| StoredRoute {
                route,
                topic: id,
                offset: first_offset + route.messages.start,
                bytes: block.bytes_of(route.messages.start, route.messages.count),
                ttl,
                is_cycle: cycles.contains(&route.queue),
            })
            .collect();

        // Dead letters must not replace each other in a compacted topic.
        let keyed_runs = if block.is_dead_letter() { Runs::Listed(&[]) } else { runs };

        let had_settled_blocks = topic.oldest_settled_block().is_some();
        topic.store(first_offset, block, &routes, ctx);
        topic.index_keys(first_offset, keyed_runs, ctx);

        // Retention needs to run only if the topic is a stream, or if it has or had retained settled messages.
        if had_settled_blocks || topic.is_stream() || topic.oldest_settled_block().is_some() {
            ctx.changed_topics.insert(id);
        }

        let discarded = topic.unstored_ranges(keyed_runs, count, matched);
        if !discarded.is_empty() {
            let numbered = NumberedRuns::new(runs);

            for (start, run) in
                difference(&discarded, forwarded).into_iter().flat_map(|range| numbered.in_range(range))
            {
                let routing_key = routing_keys(run.routing_key).next().unwrap_or_default();
                topic.drop_unrouted(first_offset + start, run.count.into(), routing_key, ctx);
            }
        }

        let awaits_backfill = routes.len() < matched.len()
            && matched
                .iter()
                .any(|route| topic.backfills.contains_key(&route.queue) && !cycles.contains(&route.queue));
        if topic.has_retention() || awaits_backfill {
            ctx.receipt.record_taken(count.into());
        }

        if first_offset % 50 == 49 && simulation::bug_enabled("one publish in fifty is not routed") {
            stored.clear();
        }

        let routed = u32::try_from(Route::by_queue(&routes).count()).unwrap_or(u32::MAX);
        (
            Appended {
                first_offset,
                count,
                routed,
                discarded: discarded_ranges(&discarded),
                ..Appended::default()
            },
            stored,
        )
    }

    /// The queues to which the routes would send dead letters round in a cycle.
    fn cycles_among(&self, routes: &[Route], block: &Block) -> Vec<QueueId> {
        let queues = routes.iter().take_while(|_| block.is_dead_letter()).map(|route| route.queue);

        queues.filter(|id| self.is_cycle(block, *id)).collect()
    }

    /// Offers newly stored messages to their queues, in the order of `routes`. Returns the messages that any has refused.
    pub(super) fn enqueue_routes(
        &mut self,
        routes: &[StoredRoute],
        mut arrivals: Arrivals<'_>,
        admission: Admission,
        ctx: &mut Context,
    ) -> Vec<Discarded> {
        let mut refused = Vec::new();
        let mut refusing = Vec::new();

        for &StoredRoute { route, topic, offset, bytes, ttl, is_cycle } in routes {
            let queue_id = route.queue;
            let Some(queue) = self.queues.get_mut(&queue_id).expected() else { continue };
            if !admission.is_move() && !queue.usage.was_published_to {
                queue.usage.was_published_to = true;
                ctx.touch_queue(queue_id);
            }

            let routed_before = queue.counters.routed;

            let is_mqtt = queue.config.queue_type.is_mqtt();
            let start = start_of_reader(queue, || self.topics.get(&topic));

            // A full session misses the messages, and the publisher does not learn of it.
            let is_session = queue.mqtt.is_some();
            let admission = if is_session && !admission.is_move() { Admission::Partial } else { admission };

            for arrival in arrivals.of(route.messages, queue, ttl, &self.mqtt) {
                let Arrival { messages, label, due, id, .. } = *arrival;
                let offset = offset + (messages.start - route.messages.start);
                let run = ReadyRun { topic, offset, count: messages.count, attempts: 0, label };
                let queue = arrival.may_be_skipped().then(|| self.queues.get(&queue_id)).flatten();
                let cause = is_cycle.then_some(Cause::Cycle).or_else(|| queue?.skips(arrival, ctx.now));

                let skipped =
                    if cause.is_some() { run.count } else { start.saturating_sub(offset).min(run.count) };
                if skipped > 0 {
                    let removed = Removed::Arriving(run.part(0, skipped), admission);
                    self.remove(queue_id, removed, cause.unwrap_or(Cause::Skipped), ctx);
                }
                if skipped == run.count {
                    continue;
                }

                let admitted = skipped
                    + self.admit(queue_id, run.part(skipped, run.count - skipped), due, admission, ctx);
                if let Some(rest) = MessageRange::between(messages.start + admitted, messages.end())
                    && !is_session
                {
                    refused.push(rest);
                    refusing.push(queue_id);
                }
                if id.is_some() && admitted > 0 {
                    self.remember_message_id(
                        Target::Queue(queue_id),
                        MessageIdRecord::new(id, offset, ctx),
                        ctx,
                    );
                }
            }

            if admission.is_move() || is_mqtt {
                self.record_taken(queue_id, routed_before, bytes, admission, ctx);
            }
        }

        self.remember_receivers(arrivals.routing, refusing, ctx);
        discarded_ranges(&union(refused))
    }

    fn record_taken(
        &mut self,
        id: QueueId,
        routed_before: u64,
        bytes: u64,
        admission: Admission,
        ctx: &mut Context,
    ) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        let taken = queue.counters.routed - routed_before;

        if admission.is_move() {
            ctx.receipt.record_taken(taken);
        }
        if taken > 0 && queue.config.queue_type.is_mqtt() {
            queue.record_arrival(bytes);
        }
    }
}

impl Topic {
    /// Stores the parts of a new block that a route or the topic itself needs.
    fn store(&mut self, first: u64, mut block: Block, routes: &[Route], ctx: &mut Context) {
        let max = block.stored_count_max();
        if block.count <= max {
            block.unsettled = routes.iter().map(|route| route.messages.count).sum();
            return self.append_if_needed(first, block, ctx);
        }

        let mut parts = Vec::from_iter(
            (0..block.count)
                .step_by(max as usize)
                .map(|skipped| block.part(skipped, max.min(block.count - skipped))),
        );
        let max = u64::from(max);
        for Route { messages, .. } in routes {
            let numbers = messages.start / max..messages.end().div_ceil(max);
            let covered = parts.iter_mut().skip(usize::try_from(numbers.start).unwrap_or(usize::MAX));

            for (number, part) in numbers.zip(covered) {
                part.unsettled += messages.end().min((number + 1) * max) - messages.start.max(number * max);
            }
        }

        (0..).zip(parts).for_each(|(number, part)| self.append_if_needed(first + number * max, part, ctx));
    }

    fn append_if_needed(&mut self, first: u64, block: Block, ctx: &mut Context) {
        if block.unsettled > 0 || self.retains_settled() {
            self.append(first, block, ctx);
        }
    }

    /// Leaves out the routes to queues that have a backfill. They receive the messages when their cursor reaches
    /// them.
    pub(super) fn without_backfills<'a>(&self, routes: &'a [Route]) -> Cow<'a, [Route]> {
        if self.backfills.is_empty() {
            return Cow::Borrowed(routes);
        }
        routes.iter().filter(|route| !self.backfills.contains_key(&route.queue)).copied().collect()
    }

    /// The messages of a new block that the topic does not store: neither its retention, a key nor a route needs them.
    fn unstored_ranges(&self, runs: Runs<'_>, count: u32, routes: &[Route]) -> Vec<MessageRange> {
        if self.has_retention() {
            return Vec::new();
        }

        let keyed = if self.is_compacted() { keyed_ranges(runs) } else { Vec::new() };
        uncovered_ranges(routes, &keyed, count)
    }
}

/// The first offset that a queue wants. A reader of a stream can start at one that is not published yet.
fn start_of_reader<'a>(queue: &Queue, topic: impl FnOnce() -> Option<&'a Topic>) -> u64 {
    let stream = (queue.config.queue_type == QueueType::StreamReader).then(topic).flatten();

    stream.and_then(|stream| stream.selections(queue.id).next()).map_or(0, |(_, offsets)| offsets.start)
}

/// The ranges of messages that have a key.
pub(super) fn keyed_ranges(runs: Runs<'_>) -> Vec<MessageRange> {
    let mut keyed = Vec::new();
    let mut start = 0;

    for run in runs {
        let messages = MessageRange { start, count: run.count.into() };
        if run.options.key.is_some() {
            keyed.push(messages);
        }
        start = messages.end();
    }
    keyed
}

/// The ranges of the `count` messages that are in neither `routes` nor `keyed`.
fn uncovered_ranges(routes: &[Route], keyed: &[MessageRange], count: u32) -> Vec<MessageRange> {
    let all = MessageRange::all(count.into());
    if routes.iter().any(|route| route.messages == all) {
        return Vec::new();
    }

    let covered = routes.iter().map(|route| route.messages).chain(keyed.iter().copied());
    difference(&[all], &union(covered.collect()))
}

/// Converts ranges of messages to the form in which an answer reports them as discarded.
pub(super) fn discarded_ranges(ranges: &[MessageRange]) -> Vec<Discarded> {
    // The message count of a publish fits in a `u32`.
    let to_u32 = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
    ranges.iter().map(|range| Discarded { first: to_u32(range.start), count: to_u32(range.count) }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::QueueId;

    fn range(start: u64, count: u64) -> MessageRange {
        MessageRange { start, count }
    }

    fn route(queue: u64, messages: MessageRange) -> Route {
        Route { queue: QueueId::new(queue), messages }
    }

    #[test]
    fn overlapping_routes_cover_a_message_once() {
        let routes = [route(1, range(0, 3)), route(1, range(5, 2)), route(2, range(2, 4))];

        assert_eq!(uncovered_ranges(&routes, &[], 10), [range(7, 3)]);
        assert_eq!(uncovered_ranges(&routes, &[range(8, 1)], 10), [range(7, 1), range(9, 1)]);
        assert_eq!(uncovered_ranges(&[route(1, range(0, 10))], &[range(2, 1)], 10), []);
        assert_eq!(uncovered_ranges(&[], &[range(2, 1)], 3), [range(0, 2)]);
        assert_eq!(uncovered_ranges(&[], &[], 10), [range(0, 10)]);
    }
}
