//! The publish operations, which append messages to topics and route them to subscriptions.
//!
//! A publish is checked first (limits, duplicate message id, routing, backlog limits) and is then stored completely or
//! not at all. A range of messages is written `(start, count)`, relative to the first message of the publish.
//!
//! A *fragment* holds the payloads of one publish in the log entry (see [`crate::block`]), and the topic refers to them
//! with a [`Block`]. A *run* is consecutive messages with the same subject and options. A *label* is the subset of the
//! options that a subscription stores. *Steps* are the unit in which [`Context`] limits the work of an operation.

use crate::block;
use crate::config::TopicConfig;
use crate::message::options::{KeyHash, MessageOptions};

use crate::op::applied::{Answer, Appended, Discarded, Reply};
use crate::op::publishes::{PublishView, Publishes, RunView, Runs};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::rows::RowKey;
use crate::shard::{
    BacklogProjection, Block, ClaimedKeys, Context, MessageIdRecord, MessageRange, NumberedRuns, ReadyRun,
    Route, RoutingPlan, Shard, Subscription, Topic, difference, union,
};
use quorate_types::{SubscriptionId, TopicId, simulation};
use std::borrow::Cow;
use std::time::Duration;

impl Shard {
    /// Applies the publishes of one operation in order. The initial checks refuse the entire operation. After them, each
    /// publish succeeds or fails independently.
    ///
    /// `fragment` is the byte position of the first publish's fragment in the entry's block. The other fragments follow
    /// it.
    pub(crate) fn publish(&mut self, publishes: &Publishes, mut fragment: u32, ctx: &mut Context) -> Reply {
        let max = ctx.limits.publish_messages_max;
        refuse_if!(publishes.count() == 0, Invalid::NoTopics);
        refuse_if!(publishes.size() > u64::from(max), Limit::PublishMessages { max });

        let mut outcomes = Vec::with_capacity(usize::try_from(publishes.count()).unwrap_or(0));
        for publish in publishes.iter() {
            outcomes.push(self.append(&publish, fragment, ctx));
            // `apply` has checked that the fragment lengths add up to the block, so this position is within it.
            fragment = fragment.saturating_add(publish.fragment_bytes);
        }

        if outcomes.len() > 1 {
            simulation::reached("publish to several topics");
        }
        Ok(Answer::Published { outcomes, log_id: ctx.id })
    }

    /// Checks and stores one publish. `fragment` is the byte position of its fragment in the entry's block.
    fn append(
        &mut self,
        publish: &PublishView<'_>,
        fragment: u32,
        ctx: &mut Context,
    ) -> Result<Appended, OpError> {
        let checked = validate(publish, ctx)?;
        self.check_publish_shard(publish)?;
        if let Some(original) = self.original_result(publish.topic, checked, ctx)? {
            return Ok(original);
        }
        self.check_message_id_limit(publish.topic, checked, 0, ctx)?;
        let routing = self.routing_of(publish, ctx)?;
        if publish.mandatory && (publish.create_topic || routing.is_some()) {
            Self::check_routable(publish, routing.as_ref())?;
        }
        self.check_backlogs(routing.iter().map(|routing| (publish, routing)), BacklogProjection::default())?;
        self.check_key_limits(publish.runs, routing.as_ref(), &mut ClaimedKeys::new(), &ctx.limits)?;
        let default = TopicConfig::default();
        let id = self.get_or_create_topic(publish.topic, publish.create_topic.then_some(&default), ctx)?;
        Ok(self.store((id, routing), publish, checked, fragment, ctx))
    }

    /// Computes where the messages of a publish go. Returns `None` if its topic does not exist.
    ///
    /// # Errors
    /// `LIMIT_REACHED` if routing needs more steps than the operation has left.
    pub(super) fn routing_of(
        &self,
        publish: &PublishView<'_>,
        ctx: &mut Context,
    ) -> Result<Option<RoutingPlan>, OpError> {
        let Some(id) = self.topic_names.get(publish.topic) else { return Ok(None) };
        let routing = ctx.with_steps_left(|steps_left| self.route_within(id, publish.runs, steps_left));
        routing.map(Some).ok_or_else(|| {
            simulation::reached("publish refused for its work");
            Limit::PublishWork { topic: publish.topic.to_owned(), count: publish.count() }.into()
        })
    }

    /// Stores a publish that has passed [`validate`] in an existing topic, and records its message id if it has one.
    /// `routing` is `None` if the topic was created for this operation.
    pub(super) fn store(
        &mut self,
        (id, routing): (TopicId, Option<RoutingPlan>),
        publish: &PublishView<'_>,
        checked: ValidatedPublish,
        fragment: u32,
        ctx: &mut Context,
    ) -> Appended {
        let routing = routing.unwrap_or_else(|| RoutingPlan::without_bindings(id, checked.count.into()));
        let block = Block {
            has_timed_messages: checked.has_timing,
            ..Block::new(fragment, checked.count, publish.fragment_bytes, ctx)
        };
        let appended = self.append_and_forward(publish.runs, block, &routing, ctx);
        // The id of a discarded message is not recorded, so that the message can be published again.
        if let Some(message_id) = checked.message_id.filter(|_| appended.discarded.is_empty()) {
            self.remember_message_id(id, message_id, &appended, ctx);
        }
        appended
    }

    /// The original result of a publish, if its message id is within the topic's deduplication window.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the topic deduplicates and a publish with an id has several messages: the topic cannot
    /// skip one of them and store the others.
    pub(super) fn original_result(
        &self,
        topic: &str,
        ValidatedPublish { count, message_id, .. }: ValidatedPublish,
        ctx: &Context,
    ) -> Result<Option<Appended>, OpError> {
        let Some((message_id, state, window)) = self.deduplication_window(topic, message_id) else {
            return Ok(None);
        };
        refuse_if!(count > 1, Invalid::MessageIdInBatch { topic: topic.to_owned(), count });
        let record = state.message_ids.find(message_id, window, ctx.now);
        Ok(record
            .filter(|_| !simulation::bug_enabled("a duplicate message ID is not detected"))
            .map(MessageIdRecord::duplicate_reply))
    }

    /// Checks that the topic has room for one more message id, in addition to `pending` other new ids.
    pub(super) fn check_message_id_limit(
        &self,
        topic: &str,
        ValidatedPublish { message_id, .. }: ValidatedPublish,
        pending: usize,
        ctx: &Context,
    ) -> Result<(), OpError> {
        let Some((_, state, window)) = self.deduplication_window(topic, message_id) else { return Ok(()) };
        let max = ctx.limits.message_ids_max;
        let count = state.message_ids.count_within(window, ctx.now) + pending as u64;
        refuse_if!(count >= u64::from(max), Limit::MessageIds { topic: topic.to_owned(), max });
        Ok(())
    }

    /// The message id, the topic and its deduplication window. `None` unless the publish has an id and the topic exists
    /// and deduplicates.
    pub(super) fn deduplication_window(
        &self,
        topic: &str,
        message_id: Option<KeyHash>,
    ) -> Option<(KeyHash, &Topic, Duration)> {
        let message_id = message_id?;
        let state = self.find_topic(topic)?;
        Some((message_id, state, state.config.message_id_window?))
    }

    /// Appends a block to one topic and routes its messages to subscriptions.
    ///
    /// `routes` says which messages go to which subscription. `forwarded` lists the messages that the caller stores in
    /// other topics.
    pub(crate) fn append_and_route(
        &mut self,
        id: TopicId,
        runs: Runs<'_>,
        mut block: Block,
        (routes, forwarded): (&[Route], &[MessageRange]),
        ctx: &mut Context,
    ) -> Appended {
        let Some(topic) = self.topics.get_mut(&id) else { return Appended::default() };
        let (first_offset, count, ttl) = (topic.next_offset, block.count, topic.config.ttl);
        let is_cycle =
            |id: &SubscriptionId| self.subscriptions.get(id).is_some_and(|s| block.is_cycle(&s.name));
        let matched = match block.is_dead_letter() {
            true => routes.iter().filter(|(id, _)| !is_cycle(id)).copied().collect(),
            false => Cow::Borrowed(routes),
        };
        // A subscription that is backfilling receives these messages later, when its cursor reaches them.
        let routes = match topic.backfills.is_empty() {
            true => Cow::Borrowed(&*matched),
            false => matched.iter().filter(|(id, _)| !topic.backfills.contains_key(id)).copied().collect(),
        };
        block.unsettled = routes.iter().map(|(_, (_, n))| n).sum();
        let tracks_bytes = |id| self.subscriptions.get(id).is_some_and(Subscription::tracks_bytes);
        block.byte_accounted =
            self.config_counts.tracking_bytes > 0 && routes.iter().any(|(id, _)| tracks_bytes(id));
        topic.next_offset += u64::from(count);
        ctx.touch(RowKey::Topic(id));
        let had_settled_blocks = !topic.settled_blocks.is_empty();
        if block.unsettled > 0 || topic.retains_settled() {
            let index = block.index;
            if topic.append(first_offset, block, &mut ctx.dirty) {
                *self.blocks_per_entry.entry(index).or_default() += 1;
                if index != ctx.id.index {
                    ctx.entries_with_new_blocks.insert(index);
                }
            }
        }
        topic.index_keys(first_offset, runs, ctx);
        // Retention needs to run only if the topic has, or had, retained settled messages.
        if had_settled_blocks || !topic.settled_blocks.is_empty() {
            ctx.changed_topics.insert(id);
        }
        let mut discarded = Vec::new();
        if !topic.has_retention() {
            let keyed_ranges = if topic.is_compacted() { keyed_ranges(runs) } else { Vec::new() };
            discarded = uncovered_ranges(&matched, &keyed_ranges, count);
            topic.unrouted += difference(&discarded, forwarded).iter().map(|(_, count)| count).sum::<u64>();
        }
        if !topic.backfills.is_empty() {
            self.wake_backfills(id, first_offset);
        }
        let routed = u32::try_from(routes.chunk_by(|a, b| a.0 == b.0).count()).unwrap_or(u32::MAX);
        self.route_to_subscriptions((id, first_offset), &routes, runs, ttl, ctx);
        Appended { first_offset, count, routed, duplicate_of: None, discarded: discarded_ranges(&discarded) }
    }

    /// Adds newly stored messages, which start at `first_offset`, to the subscriptions that they are routed to.
    fn route_to_subscriptions(
        &mut self,
        (id, first_offset): (TopicId, u64),
        routes: &[Route],
        runs: Runs<'_>,
        ttl: Option<Duration>,
        ctx: &mut Context,
    ) {
        let has_timing = !routes.is_empty() && runs.into_iter().any(|run| run.options.has_timing());
        let (mut numbered, mut all_default) = (None, None);
        let common_label = MessageOptions::default().label(ctx.now, ttl);
        for routes in routes.chunk_by(|a, b| a.0 == b.0) {
            if first_offset % 50 == 49 && simulation::bug_enabled("one publish in fifty is not routed") {
                continue;
            }
            let subscription = routes.first().and_then(|(id, _)| self.subscriptions.get_mut(id));
            let Some(subscription) = subscription else { continue };
            let run = |(start, count): MessageRange, label| ReadyRun {
                topic: id,
                offset: first_offset + start,
                count,
                attempts: 0,
                label,
            };
            let labels_differ = has_timing
                || (subscription.config.routes_by_options()
                    && !*all_default
                        .get_or_insert_with(|| runs.into_iter().all(|run| run.options.is_default())));
            for (_, range) in routes.iter().copied() {
                if subscription.tracks_bytes() {
                    subscription.add_backlog_bytes(self.topics.get(&id), (first_offset + range.0, range.1));
                }
                if !labels_differ {
                    subscription.enqueue(run(range, common_label), ctx.now, ctx);
                    continue;
                }
                let numbered = numbered.get_or_insert_with(|| NumberedRuns::new(runs));
                let label_of = |options: MessageOptions| {
                    (subscription.relevant_label(options.label(ctx.now, ttl)), options.delivery_time(ctx.now))
                };
                for (start, count, (label, due)) in split_by_label(numbered, range, label_of) {
                    subscription.enqueue(run((start, count), label), due, ctx);
                }
            }
        }
    }
}

/// A summary of a publish that has passed [`validate`].
#[derive(Clone, Copy)]
pub(super) struct ValidatedPublish {
    pub(super) count: u32,
    /// The first message id in the publish, if any.
    pub(super) message_id: Option<KeyHash>,
    /// Whether any message has its own time to live, delivery time or delay.
    has_timing: bool,
}

/// Checks that a publish is well-formed and within the limits.
pub(super) fn validate(publish: &PublishView<'_>, ctx: &Context) -> Result<ValidatedPublish, OpError> {
    let (topic, limits) = (publish.topic, &ctx.limits);
    let (mut messages, mut shortest_run, mut message_id, mut has_timing) =
        (Some(0u32), u32::MAX, None, false);
    for RunView { count, options, .. } in publish.runs {
        messages = messages.and_then(|sum| sum.checked_add(count));
        shortest_run = shortest_run.min(count);
        message_id = message_id.or(Some(options.message_id).filter(|id| id.is_some()));
        has_timing |= options.has_timing();
        options.check(ctx.now).map_err(|problem| Invalid::Message { topic: topic.to_owned(), problem })?;
    }
    refuse_if!(messages == Some(0) || shortest_run == 0, Invalid::NoMessages(topic.to_owned()));
    let max = limits.publish_messages_max;
    let Some(count) = messages.filter(|count| *count <= max) else {
        return Err(Limit::PublishMessages { max }.into());
    };
    let (bytes, max) = (publish.message_bytes_max, limits.message_bytes_max);
    refuse_if!(bytes > max, OpError::MessageTooLarge { topic: topic.to_owned(), bytes, max });
    if (publish.fragment_bytes as usize) < block::fragment_bytes(count as usize, 0) {
        return Err(Invalid::FragmentTooSmall { bytes: publish.fragment_bytes, count }.into());
    }
    Ok(ValidatedPublish { count, message_id, has_timing })
}

/// Splits a range into maximal `(start, count, label)` parts whose messages have the same label.
fn split_by_label<T: PartialEq>(
    runs: &NumberedRuns<'_>,
    range: MessageRange,
    label_of: impl Fn(MessageOptions) -> T,
) -> Vec<(u64, u64, T)> {
    let mut parts: Vec<(u64, u64, T)> = Vec::new();
    for (start, RunView { count, options, .. }) in runs.in_range(range) {
        let (count, label) = (u64::from(count), label_of(options));
        match parts.last_mut() {
            Some((_, n, last_label)) if *last_label == label => *n += count,
            _ => parts.push((start, count, label)),
        }
    }
    parts
}

/// The ranges of messages that have a key.
pub(crate) fn keyed_ranges(runs: Runs<'_>) -> Vec<MessageRange> {
    let mut end = 0;
    let range = |run: RunView<'_>| {
        end += u64::from(run.count);
        run.options.key.is_some().then_some((end - u64::from(run.count), u64::from(run.count)))
    };
    runs.filter_map(range).collect()
}

/// The ranges of messages that are in neither `routes` nor `keyed_ranges`: no subscription receives them, and no key
/// retains them.
fn uncovered_ranges(routes: &[Route], keyed_ranges: &[MessageRange], count: u32) -> Vec<MessageRange> {
    let all = (0, u64::from(count));
    if routes.iter().any(|(_, range)| *range == all) {
        return Vec::new();
    }
    let covered = routes.iter().map(|(_, range)| range).chain(keyed_ranges).copied().collect();
    difference(&[all], &union(covered))
}

/// Converts ranges of messages to the form in which an answer reports them as discarded.
pub(crate) fn discarded_ranges(ranges: &[MessageRange]) -> Vec<Discarded> {
    // The message count of a publish fits in a `u32`.
    let to_u32 = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
    ranges.iter().map(|(first, count)| Discarded { first: to_u32(*first), count: to_u32(*count) }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_routes_cover_a_message_once() {
        let id = SubscriptionId::new;
        let routes = [(id(1), (0, 3)), (id(1), (5, 2)), (id(2), (2, 4))];
        assert_eq!(uncovered_ranges(&routes, &[], 10), [(7, 3)]);
        assert_eq!(uncovered_ranges(&routes, &[(8, 1)], 10), [(7, 1), (9, 1)]);
        assert_eq!(uncovered_ranges(&[(id(1), (0, 10))], &[(2, 1)], 10), []);
        assert_eq!(uncovered_ranges(&[], &[(2, 1)], 3), [(0, 2)]);
        assert_eq!(uncovered_ranges(&[], &[], 10), [(0, 10)]);
    }
}
