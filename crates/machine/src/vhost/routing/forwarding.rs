//! Forwarding between topics. A topic forwards a message to each topic whose binding matches it, and sends messages
//! that match no binding to its *alternate topic*. The alternate topic need not exist.
//!
//! Forwarding happens in the same log entry that stores the messages. [`RoutingPlan`] says which topic receives which
//! messages. A downstream topic gets a [`Block`] that refers to the original payloads, which are not copied.

use super::append::{StoredRoute, discarded_ranges, keyed_ranges};
use super::arrivals::Arrivals;
use super::range_set::{MessageRange, difference, intersection, starting_within, union};
use crate::context::Context;
use crate::expected::Expected;
use crate::op::applied::{Appended, Discarded};
use crate::op::publishes::{PublishView, RunView, Runs};
use crate::op_error::OpError;
use crate::vhost::Block;
use crate::vhost::topic::BlockPart;
use crate::vhost::{Admission, MessageIdRecord, Target};
use crate::vhost::{NumberedRuns, Route, RoutingPlan, Source, Topic, TopicRouting, VhostState};
use crate::{Cause, EventKind, MessageRef};
use quorate_topology::TopicConfig;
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
    /// Whether a topic can forward messages to other topics.
    pub(crate) fn forwards(&self, topic: &Topic) -> bool {
        !topic.topic_bindings.is_empty()
            || topic.config.alternate_topic.is_some()
            || (topic.routes_by_name() && !self.topic_names.streams().is_empty())
    }

    /// The alternate topic, if one is configured and exists.
    pub(super) fn alternate_topic_id(&self, config: &TopicConfig) -> Option<TopicId> {
        config.alternate_topic.as_ref().and_then(|name| self.topic_names.get(name.as_str()))
    }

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
        source.report_arrival(state, block.count.into(), ctx);

        if others.is_empty() && routing.duplicates.is_empty() && routing.retried().is_none() {
            let (appended, routes) =
                self.append_block(first.topic, runs, block, &first.routes, &first.forwarded, ctx);
            return Appended { refused: self.enqueue_routes(&routes, arrivals, admission, ctx), ..appended };
        }

        let name = state.name.clone();
        let begin = state.message_at(state.next_offset);
        self.record_copies(&routing.topics, ctx);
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

        // A message counts as discarded only if no topic has stored it or its original.
        stored.extend(routing.retried());
        self.report_earlier_receivers(routing, begin, ctx);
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
        let discarded = discarded_ranges(&difference(&[all_messages], &union(stored)));

        // The ID of a message that a queue has refused is not recorded, so that the message can be published again.
        for ForwardedId { topic, message, record } in forwarded_ids {
            if !contains(&refused, message) {
                self.remember_message_id(Target::Topic(topic), record, ctx);
            }
        }
        Appended { discarded, refused, ..appended }
    }

    /// The IDs that topics with a window receive and do not discard. Call this before the topics store the messages.
    fn forwarded_ids(&self, topics: &[TopicRouting], runs: Runs<'_>, ctx: &Context) -> Vec<ForwardedId> {
        let mut ids = Vec::new();
        let mut numbered = None;

        for reached in topics {
            let Some(topic) = self.topics.get(&reached.topic).filter(|topic| topic.deduplicates()) else {
                continue;
            };
            let runs = numbered.get_or_insert_with(|| NumberedRuns::new(runs));

            let discarded = discarded_ranges(&reached.discarded);
            let mut offset = topic.next_offset;
            for (message, run) in reached.received.iter().flat_map(|range| runs.in_range(*range)) {
                if run.options.message_id.is_some() && !contains(&discarded, message) {
                    ids.push(ForwardedId {
                        topic: topic.id,
                        message,
                        record: MessageIdRecord {
                            ttl_ms: run.options.id_ttl_ms,
                            ..MessageIdRecord::new(run.options.message_id, offset, ctx)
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
            Source::Topic(first.after(range.start)).report_arrival(receiver, range.count, ctx);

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

    /// The messages of a publish that at least one topic retains: for retention, as the newest of their
    /// key, or for a queue.
    fn retained_messages(&self, routing: &RoutingPlan, runs: Runs<'_>) -> Vec<MessageRange> {
        let numbered = NumberedRuns::new(runs);
        let mut retained = Vec::new();
        for reached in &routing.topics {
            let Some(topic) = self.topics.get(&reached.topic).expected() else { continue };
            let received = &reached.received;
            if topic.has_retention() {
                retained.extend_from_slice(received);
                continue;
            }
            let certain = reached.routes.iter().filter(|route| self.is_certain(route, &numbered));
            retained.extend(certain.map(|route| route.messages));
            if topic.is_compacted() {
                retained.extend(intersection(received, &union(keyed_ranges(runs))));
            }
        }
        union(retained)
    }

    /// Whether the queue of a route cannot miss its messages.
    fn is_certain(&self, route: &Route, runs: &NumberedRuns<'_>) -> bool {
        self.queues.get(&route.queue).filter(|queue| queue.config.queue_type.is_mqtt()).is_none_or(|queue| {
            !queue.config.backlog.rejects_publishes()
                && runs
                    .in_range(route.messages)
                    .all(|(_, run)| self.mqtt.stores(queue, run.routing_key, run.options))
        })
    }

    /// Whether routing these dead letters to the queue would form a dead-letter cycle.
    pub(crate) fn is_cycle(&self, dead_letters: &Block, id: QueueId) -> bool {
        self.queues.get(&id).is_some_and(|queue| dead_letters.is_cycle(&queue.name))
    }

    /// Whether a topic on the routes has retention.
    pub(crate) fn reaches_retention(&self, routing: &RoutingPlan) -> bool {
        routing.topics.iter().filter_map(|reached| self.topics.get(&reached.topic)).any(Topic::has_retention)
    }

    /// Refuses a publish unless each of its messages is retained. `routing` is `None` if the topic does
    /// not exist yet.
    pub(crate) fn check_stored(
        &self,
        publish: &PublishView<'_>,
        routing: Option<&RoutingPlan>,
    ) -> Result<(), OpError> {
        let retained = routing.map(|routing| self.retained_messages(routing, publish.runs));
        let Some((index, routing_key)) = first_message_outside(publish, retained) else { return Ok(()) };
        Err(OpError::WouldDiscard { topic: publish.topic.to_owned(), index, routing_key })
    }

    /// Refuses a mandatory publish if one of its messages matches no queue or stream. `routing` is `None` if the topic
    /// does not exist yet.
    pub(crate) fn check_routable(
        &self,
        publish: &PublishView<'_>,
        routing: Option<&RoutingPlan>,
    ) -> Result<(), OpError> {
        let routed = routing.map(|routing| {
            let in_streams = routing
                .topics
                .iter()
                .filter(|reached| self.is_stream(reached.topic))
                .flat_map(|stream| &stream.received);
            union(routing.routed().into_iter().chain(in_streams.copied()).collect())
        });
        let Some((index, routing_key)) = first_message_outside(publish, routed) else { return Ok(()) };
        simulation::reached("mandatory publish refused");
        Err(OpError::Unroutable { topic: publish.topic.to_owned(), index, routing_key })
    }
}

/// The messages of a range that were not discarded. `discarded` counts from the start of the range.
fn not_discarded(range: MessageRange, discarded: &[Discarded]) -> Vec<MessageRange> {
    let discarded = discarded
        .iter()
        .map(|part| MessageRange { start: range.start + u64::from(part.first), count: part.count.into() });
    difference(&[range], &discarded.collect::<Vec<MessageRange>>())
}

/// The number and routing key of the first message of a publish that is in none of the ranges.
fn first_message_outside(
    publish: &PublishView<'_>,
    ranges: Option<Vec<MessageRange>>,
) -> Option<(u64, String)> {
    let number =
        difference(&[MessageRange::all(publish.count())], &ranges.unwrap_or_default()).first()?.start;
    let run = NumberedRuns::new(publish.runs).in_range(MessageRange { start: number, count: 1 }).next();
    Some((number, run.map_or("", |(_, run)| run.routing_key).to_owned()))
}

fn contains(ranges: &[Discarded], message: u64) -> bool {
    let earlier = &ranges[..ranges.partition_point(|range| u64::from(range.first) <= message)];

    earlier.last().is_some_and(|range| message < u64::from(range.first + range.count))
}
