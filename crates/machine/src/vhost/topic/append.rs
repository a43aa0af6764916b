//! Appends the block of a publish to a topic, given the queues that the routing has chosen.

use super::{Block, Topic};
use crate::context::Context;
use crate::op::applied::Appended;
use crate::op::publishes::Runs;
use crate::rows::RowKey;
use crate::vhost::routing::range_set::{difference, discarded_ranges, keyed_ranges};
use crate::vhost::{CycleEnd, MessageRange, NumberedRuns, Route, union};
use quorate_types::{QueueId, TopicId, routing_keys, simulation};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// A route whose messages a topic has stored, but which their queue has not received yet.
pub(crate) struct StoredRoute {
    pub(crate) route: Route,
    pub(crate) topic: TopicId,
    /// The offset of the route's first message.
    pub(crate) offset: u64,
    /// The stored size of the messages.
    pub(crate) bytes: u64,
    /// Set if the route would send dead letters round in a cycle.
    pub(crate) cycle_end: Option<CycleEnd>,
}

impl Topic {
    /// Assigns offsets to a block of new messages, and stores the needed ones. The caller must offer the returned
    /// routes to their queues.
    ///
    /// `routes` says which messages go to which queue. `forwarded` lists the messages that the caller stores in
    /// other topics. `cycles` lists the queues to which the routes would send dead letters round in a cycle.
    pub(crate) fn append_block(
        &mut self,
        runs: Runs<'_>,
        block: Block,
        routes: &[Route],
        forwarded: &[MessageRange],
        cycles: &BTreeMap<QueueId, CycleEnd>,
        ctx: &mut Context,
    ) -> (Appended, Vec<StoredRoute>) {
        let matched = routes;
        let routes = self.without_backfills(matched, cycles);

        let first_offset = self.next_offset;
        let count = block.count;
        self.next_offset += u64::from(count);
        ctx.touch(RowKey::Topic(self.id));

        let mut stored: Vec<_> = routes
            .iter()
            .map(|&route| StoredRoute {
                route,
                topic: self.id,
                offset: first_offset + route.messages.start,
                bytes: block.bytes_of(route.messages.start, route.messages.count),
                cycle_end: cycles.get(&route.queue).copied(),
            })
            .collect();

        // Dead letters must not replace each other in a compacted topic.
        let keyed_runs = if block.is_dead_letter() { Runs::Listed(&[]) } else { runs };

        let had_settled_blocks = self.oldest_settled_block().is_some();
        self.store(first_offset, block, &routes, ctx);
        self.index_keys(first_offset, keyed_runs, ctx);

        // Retention needs to run only if the topic is a stream, or if it has or had retained settled messages.
        if had_settled_blocks || self.is_stream() || self.oldest_settled_block().is_some() {
            ctx.changed_topics.insert(self.id);
        }

        let discarded = self.unstored_ranges(keyed_runs, count, matched);
        if !discarded.is_empty() {
            let numbered = NumberedRuns::new(runs);

            for (start, run) in
                difference(&discarded, forwarded).into_iter().flat_map(|range| numbered.in_range(range))
            {
                let routing_key = routing_keys(run.routing_key).next().unwrap_or_default();
                self.drop_unrouted(first_offset + start, run.count.into(), routing_key, ctx);
            }
        }

        let awaits_backfill = routes.len() < matched.len()
            && matched
                .iter()
                .any(|route| self.has_backfill_for(route.queue) && !cycles.contains_key(&route.queue));
        if self.has_retention() || awaits_backfill {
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
    /// them. A backfill skips every cycle, so a route whose messages must be kept stays.
    fn without_backfills<'a>(
        &self,
        routes: &'a [Route],
        cycles: &BTreeMap<QueueId, CycleEnd>,
    ) -> Cow<'a, [Route]> {
        if self.backfills.is_empty() {
            return Cow::Borrowed(routes);
        }

        let remaining = routes.iter().filter(|route| {
            !self.backfills.contains_key(&route.queue)
                || matches!(cycles.get(&route.queue), Some(CycleEnd::Kept { .. }))
        });
        remaining.copied().collect()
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

/// The ranges of the `count` messages that are in neither `routes` nor `keyed`.
fn uncovered_ranges(routes: &[Route], keyed: &[MessageRange], count: u32) -> Vec<MessageRange> {
    let all = MessageRange::all(count.into());
    if routes.iter().any(|route| route.messages == all) {
        return Vec::new();
    }

    let covered = routes.iter().map(|route| route.messages).chain(keyed.iter().copied());
    difference(&[all], &union(covered.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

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
