//! Forwarding between topics. A topic forwards a message to each topic whose binding matches it, and sends messages
//! that match no binding to its *alternate topic*. The alternate topic need not exist.
//!
//! Forwarding happens in the same log entry that stores the messages. [`RoutingPlan`] says which topic receives which
//! messages. A downstream topic gets a [`Block`] that refers to the original payloads, which are not copied.

use super::arrivals::Arrivals;
use super::cycles::{CycleEnd, limit_in_cycle};
use super::range_set::{MessageRange, difference, discarded_ranges, starting_within, union};
use crate::context::Context;
use crate::expected::Expected;
use crate::op::applied::{Appended, Discarded};
use crate::op::publishes::{RunView, Runs};
use crate::vhost::topic::{BlockPart, StoredRoute};
use crate::vhost::{Admission, Block, MessageIdRecord, Target};
use crate::vhost::{NumberedRuns, Route, RoutingPlan, Source, TopicRouting, VhostState};
use crate::{Cause, EventKind, MessageRef};
use quorate_types::{QueueId, TopicId, TopicName, simulation};
use std::borrow::Cow;

/// The ID of a message in a topic to which it is forwarded.
struct ForwardedId {
    topic: TopicId,
    /// The number of the message in its publish.
    message: u64,
    record: MessageIdRecord,
}

impl VhostState {
    /// Appends a block to a topic and to the topics that it forwards to, and routes its messages in each. Cannot fail.
    /// `runs` describes the block's messages, and `routing` must have been computed for them.
    pub(crate) fn append_and_forward(
        &mut self,
        source: Source,
        runs: Runs<'_>,
        block: Block,
        routing: &RoutingPlan,
        admission: Admission,
        ctx: &mut Context,
    ) -> Appended {
        let Some((first, others)) = routing.topics.split_first() else { return Appended::default() };
        let Some(state) = self.topics.get(&first.topic).expected() else { return Appended::default() };
        let arrivals = Arrivals::new(runs, routing, ctx.now);
        source.report_arrival(state, &block, ctx);

        if others.is_empty() && routing.duplicates.is_empty() && routing.returned.is_empty() {
            let (appended, routes) =
                self.append_block(first.topic, runs, block, &first.routes, &first.forwarded, ctx);
            return Appended { refused: self.enqueue_routes(&routes, arrivals, admission, ctx), ..appended };
        }

        let name = state.name().clone();
        let begin = state.message_at(state.next_offset());
        routing.record_copies(&mut self.topics, ctx);
        let forwarded_ids = self.forwarded_ids(others, runs, ctx);
        let (appended, mut routes) =
            self.append_block(first.topic, runs, block.clone(), &first.routes, &first.forwarded, ctx);
        let all_messages = MessageRange::all(appended.count.into());
        let mut stored = not_discarded(all_messages, &appended.discarded);

        let numbered = NumberedRuns::new(runs);
        for reached in others {
            routes.extend(self.append_forwarded(
                reached,
                (&name, begin),
                &numbered,
                &block,
                &mut stored,
                ctx,
            ));
        }

        // A queue receives the messages in their published order, whichever topics they have passed.
        if !simulation::bug_enabled("forwarded messages lose their order") {
            routes.sort_unstable_by_key(|stored| stored.route);
        }
        let refused = self.enqueue_routes(&routes, arrivals, admission, ctx);

        // A message counts as discarded if it is returned, or if no topic has stored it or its original.
        for (id, range) in &routing.duplicates {
            stored.push(*range);
            if let Some(topic) = self.topics.get(id).expected() {
                topic.drop_duplicates(
                    begin.after(range.start),
                    range.count,
                    EventKind::Declined(Cause::Duplicate),
                    ctx,
                );
            }
        }
        let stored = difference(&union(stored), &routing.returned);
        let discarded = discarded_ranges(&difference(&[all_messages], &stored));

        // The ID of a message that a queue has refused is not recorded, so that the message can be published again.
        for ForwardedId { topic, message, record } in forwarded_ids {
            if !contains(&refused, message) {
                self.remember_message_id(Target::Topic(topic), record, ctx);
            }
        }
        Appended { discarded, refused, ..appended }
    }

    /// Calls [`Topic::append_block`](crate::vhost::Topic::append_block) with the dead-letter cycles among the routes.
    fn append_block(
        &mut self,
        id: TopicId,
        runs: Runs<'_>,
        block: Block,
        routes: &[Route],
        forwarded: &[MessageRange],
        ctx: &mut Context,
    ) -> (Appended, Vec<StoredRoute>) {
        let queues = routes.iter().take_while(|_| block.is_dead_letter()).map(|route| route.queue);
        let cycles = queues.filter_map(|id| Some((id, self.cycle_end(&block, id, ctx)?))).collect();

        let Some(topic) = self.topics.get_mut(&id).expected() else { return Default::default() };
        topic.append_block(runs, block, routes, forwarded, &cycles, ctx)
    }

    /// The ID headers that topics with a window receive and do not discard. Call this before the topics store the messages.
    fn forwarded_ids(&self, topics: &[TopicRouting], runs: Runs<'_>, ctx: &Context) -> Vec<ForwardedId> {
        let mut ids = Vec::new();
        let mut numbered = None;

        for reached in topics {
            let Some(topic) = self.topics.get(&reached.topic).filter(|topic| topic.deduplicates()) else {
                continue;
            };
            let runs = numbered.get_or_insert_with(|| NumberedRuns::new(runs));

            let discarded = discarded_ranges(&reached.discarded);
            let mut offset = topic.next_offset();
            for (message, run) in reached.received.iter().flat_map(|range| runs.in_range(*range)) {
                let id = run.options.id_from_header();
                if id.is_some() && !contains(&discarded, message) {
                    ids.push(ForwardedId {
                        topic: topic.id(),
                        message,
                        record: MessageIdRecord {
                            ttl_ms: run.options.id_ttl_ms,
                            ..MessageIdRecord::new(id, offset, ctx)
                        },
                    });
                }
                offset += u64::from(run.count);
            }
        }
        ids
    }

    /// Stores forwarded messages in a downstream topic: for each range, a block that refers to the original payloads.
    /// `from` and `first` are the topic and first offset of the original block. Adds the messages that were not
    /// discarded to `retained`.
    fn append_forwarded(
        &mut self,
        TopicRouting { topic, received, routes, forwarded, .. }: &TopicRouting,
        (from, first): (&TopicName, MessageRef),
        runs: &NumberedRuns<'_>,
        block: &Block,
        retained: &mut Vec<MessageRange>,
        ctx: &mut Context,
    ) -> Vec<StoredRoute> {
        let mut all_stored = Vec::new();
        let mut routes: Vec<Route> = routes.clone();
        routes.sort_unstable_by_key(|route| route.messages.start);

        for &range in received {
            let part = BlockPart {
                first: first.offset,
                block: Cow::Borrowed(block),
                skipped: range.start,
                count: range.count,
            };
            let Some(reference) = part.reference(from, ctx.now) else { continue };
            let Some(receiver) = self.topics.get(topic).expected() else { continue };
            Source::Routing(first.after(range.start)).report_arrival(receiver, &reference, ctx);

            // The range becomes a block of its own, whose messages are numbered from 0.
            let runs: Vec<RunView<'_>> = runs.in_range(range).map(|(_, run)| run).collect();
            let routes = starting_within(&routes, |route| route.messages.start, range).iter();
            let mut routes: Vec<Route> =
                routes.map(|route| Route { messages: route.messages.relative_to(range), ..*route }).collect();
            routes.sort_unstable();
            let forwarded = starting_within(forwarded, |part| part.start, range).iter();
            let forwarded: Vec<MessageRange> = forwarded.map(|part| part.relative_to(range)).collect();

            let (appended, mut stored) =
                self.append_block(*topic, Runs::Listed(&runs), reference, &routes, &forwarded, ctx);
            stored.iter_mut().for_each(|stored| stored.route.messages.start += range.start);
            all_stored.extend(stored);

            retained.extend(not_discarded(range, &appended.discarded));
            ctx.spend_many(1);
        }

        simulation::reached("message forwarded to another topic");
        all_stored
    }

    /// Whether routing these dead letters to the queue would form a dead-letter cycle.
    pub(crate) fn is_cycle(&self, dead_letters: &Block, id: QueueId) -> bool {
        self.queues.get(&id).is_some_and(|queue| dead_letters.is_cycle(queue.name()))
    }

    /// `None` if the route to the queue forms no cycle.
    pub(crate) fn cycle_end(&self, dead_letters: &Block, id: QueueId, ctx: &Context) -> Option<CycleEnd> {
        let queue = self.queues.get(&id).filter(|queue| dead_letters.is_cycle(queue.name()))?;
        let Some(death) = limit_in_cycle(dead_letters, queue, ctx) else { return Some(CycleEnd::Dropped) };

        // If the queue of the limit was deleted, the one that ends the cycle takes its place.
        let keeper = self.find_queue(death.queue.as_str()).unwrap_or(queue);
        Some(CycleEnd::Kept { queue: keeper.id(), attempts: death.attempts })
    }
}

/// The messages of a range that were not discarded. `discarded` counts from the start of the range.
fn not_discarded(range: MessageRange, discarded: &[Discarded]) -> Vec<MessageRange> {
    let discarded = discarded
        .iter()
        .map(|part| MessageRange { start: range.start + u64::from(part.first), count: part.count.into() });
    difference(&[range], &discarded.collect::<Vec<MessageRange>>())
}

fn contains(ranges: &[Discarded], message: u64) -> bool {
    let earlier = &ranges[..ranges.partition_point(|range| u64::from(range.first) <= message)];

    earlier.last().is_some_and(|range| message < u64::from(range.first + range.count))
}
