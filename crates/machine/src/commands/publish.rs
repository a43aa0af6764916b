//! Appends messages to a topic and routes them.

use super::invalid;
use crate::applied::{Answer, Appended, Discarded, Reply};
use crate::block;
use crate::config::TopicConfig;
use crate::op::Publish;
use crate::options::{KeyHash, MessageOptions};
use crate::publishes::{PublishView, RunView, Runs};
use crate::rows::RowKey;
use crate::shard::{
    Block, ClaimedKeys, Coming, Context, NumberedRuns, Ready, Remembered, Route, Routing, Shard, Stretch,
    Subscription, Topic, union, without,
};
use quorate_types::probe;
use quorate_types::{Reason, Refusal, SubscriptionId, TopicId};
use std::borrow::Cow;
use std::time::Duration;

impl Shard {
    /// `fragment`: byte position of the publish's fragment in the entry's block; `None` when the lengths that the
    /// batch's publishes claim do not make up its block.
    pub(crate) fn publish(
        &mut self,
        publish: &Publish,
        fragment: Option<u32>,
        ctx: &mut Context<'_>,
    ) -> Reply {
        let fragment = fragment.ok_or_else(misfit)?;
        let Appended { first_offset, count, routed, duplicate_of, discarded } =
            self.append(&publish.view(), fragment, ctx)?;
        let (log_id, duplicate) = (duplicate_of.unwrap_or(ctx.id), duplicate_of.is_some());
        Ok(Answer::Published { first_offset, count, routed, log_id, duplicate, discarded })
    }

    /// `fragment`: byte position of the publish's fragment in the entry's block.
    pub(super) fn append(
        &mut self,
        publish: &PublishView<'_>,
        fragment: u32,
        ctx: &mut Context<'_>,
    ) -> Result<Appended, Refusal> {
        let checked = check(publish, ctx)?;
        self.check_belongs(publish)?;
        if let Some(first) = self.published_before(publish.topic, checked, ctx)? {
            return Ok(first);
        }
        self.check_room_for_id(publish.topic, checked, 0, ctx)?;
        let routing = self.routing_of(publish, ctx)?;
        if publish.mandatory && (publish.create_topic || routing.is_some()) {
            Self::check_routable(publish, routing.as_ref())?;
        }
        self.check_backlogs(routing.iter().map(|routing| (publish, routing)), &Coming::default())?;
        self.check_room_for_keys(publish.runs, routing.as_ref(), &mut ClaimedKeys::new(), ctx.limits)?;
        let id =
            self.topic_or_new(publish.topic, publish.create_topic.then_some(&TopicConfig::default()), ctx)?;
        let routing = routing.unwrap_or_else(|| Routing::without_bindings(id, checked.count.into()));
        Ok(self.store_checked((id, &routing), publish, checked, fragment, ctx))
    }

    /// Where the messages of a publish go; `None` if its topic does not exist.
    ///
    /// # Errors
    /// `LIMIT_REACHED` when that is more work than the operation may still do.
    pub(super) fn routing_of(
        &self,
        publish: &PublishView<'_>,
        ctx: &mut Context<'_>,
    ) -> Result<Option<Routing>, Refusal> {
        let Some(id) = self.topic_names.get(publish.topic) else { return Ok(None) };
        let routing = ctx.with_steps_left(|steps_left| self.routing_within(id, publish.runs, steps_left));
        routing.map(Some).ok_or_else(|| {
            probe::sometimes("publish refused for its work");
            let (topic, count) = (publish.topic, publish.count());
            let text = format!(
                "storing {count} messages in topic {topic} for all subscriptions that they reach is too much work for one request; none of them is stored: publish fewer messages at a time, or bind fewer subscriptions"
            );
            Refusal::new(Reason::LimitReached, text)
        })
    }

    /// Stores what [`check`] let pass in a topic that exists, under its message id if it has one.
    pub(super) fn store_checked(
        &mut self,
        (id, routing): (TopicId, &Routing),
        publish: &PublishView<'_>,
        checked: Checked,
        fragment: u32,
        ctx: &mut Context<'_>,
    ) -> Appended {
        let block = Block {
            timed: checked.timed,
            ..Block::new(fragment, checked.count, publish.fragment_bytes, ctx)
        };
        let appended = self.store(publish.runs, block, routing, ctx);
        // One that was discarded can be published again under its id.
        if let Some(message_id) = checked.message_id.filter(|_| appended.discarded.is_empty()) {
            self.remember(id, message_id, &appended, ctx);
        }
        appended
    }

    /// What a publish was answered when it came the first time, if its topic still knows its message id.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` when it has more messages: the topic cannot know one of them and store the others.
    pub(super) fn published_before(
        &self,
        topic: &str,
        Checked { count, message_id, .. }: Checked,
        ctx: &Context<'_>,
    ) -> Result<Option<Appended>, Refusal> {
        let Some((message_id, state, window)) = self.window_of(topic, message_id) else { return Ok(None) };
        if count > 1 {
            return Err(invalid(format!(
                "topic {topic} knows messages by their ids, and the publish to it has {count} messages and an id among them: publish each message with an id by itself"
            )));
        }
        let known = state.message_ids.find(message_id, window, ctx.now);
        Ok(known.filter(|_| !probe::planted("a message id is not known again")).map(Remembered::again))
    }

    /// Whether the topic can remember one message id more, after `more` others.
    pub(super) fn check_room_for_id(
        &self,
        topic: &str,
        Checked { message_id, .. }: Checked,
        more: usize,
        ctx: &Context<'_>,
    ) -> Result<(), Refusal> {
        let Some((_, state, window)) = self.window_of(topic, message_id) else { return Ok(()) };
        let max = ctx.limits.message_ids_max;
        if state.message_ids.within(window, ctx.now) + more as u64 >= u64::from(max) {
            let text = format!(
                "topic {topic} remembers {max} message ids already, which is the limit: publish slower, or choose a shorter window"
            );
            return Err(Refusal::new(Reason::LimitReached, text));
        }
        Ok(())
    }

    /// The id, its topic and that topic's window, if there are these.
    pub(super) fn window_of(
        &self,
        topic: &str,
        message_id: Option<KeyHash>,
    ) -> Option<(KeyHash, &Topic, Duration)> {
        let message_id = message_id?;
        let state = self.topics.get(&self.topic_names.get(topic)?)?;
        Some((message_id, state, state.config.message_id_window?))
    }

    /// Appends a block to one topic and gives its messages to subscriptions. `routes` and `onward`: which of them go to which
    /// subscription, and which go on to other topics, where the caller stores them.
    pub(crate) fn store_in(
        &mut self,
        id: TopicId,
        runs: Runs<'_>,
        mut block: Block,
        (routes, onward): (&[Route], &[Stretch]),
        ctx: &mut Context<'_>,
    ) -> Appended {
        let Some(topic) = self.topics.get_mut(&id) else { return Appended::default() };
        let (first_offset, count, ttl) = (topic.next_offset, block.count, topic.config.ttl);
        let is_cycle =
            |id: &SubscriptionId| self.subscriptions.get(id).is_some_and(|s| block.is_cycle(&s.name));
        let matched = match block.is_dead() {
            true => routes.iter().filter(|(id, _)| !is_cycle(id)).copied().collect(),
            false => Cow::Borrowed(routes),
        };
        // A subscription that is catching up receives its messages later, from its cursor.
        let routes = match topic.catching_up.is_empty() {
            true => Cow::Borrowed(&*matched),
            false => matched.iter().filter(|(id, _)| !topic.catching_up.contains_key(id)).copied().collect(),
        };
        block.live = routes.iter().map(|(_, (_, n))| n).sum();
        let weighs = |id| self.subscriptions.get(id).is_some_and(Subscription::weighs);
        block.weighed = self.limited.weighing > 0 && routes.iter().any(|(id, _)| weighs(id));
        topic.next_offset += u64::from(count);
        ctx.touch(RowKey::Topic(id));
        let settled = !topic.settled.is_empty();
        if block.live > 0 || topic.keeps_settled() {
            let index = block.index;
            if topic.append(first_offset, block, ctx.dirty) {
                *self.entries.entry(index).or_default() += 1;
                if index != ctx.id.index {
                    ctx.shared.insert(index);
                }
            }
        }
        topic.note_keys(first_offset, runs, ctx);
        // Retention has nothing to look at where nothing settled is kept.
        if settled || !topic.settled.is_empty() {
            ctx.topics.insert(id);
        }
        let mut discarded = Vec::new();
        if !topic.is_retained() {
            let keyed = if topic.is_compacted() { keyed(runs) } else { Vec::new() };
            discarded = uncovered(&matched, &keyed, count);
            topic.unrouted += without(&discarded, onward).iter().map(|(_, count)| count).sum::<u64>();
        }
        if !topic.catching_up.is_empty() {
            self.wake_catching_up(id, first_offset);
        }
        let routed = routes.chunk_by(|a, b| a.0 == b.0).count();
        self.hand_out((id, first_offset), &routes, runs, ttl, ctx);
        let routed = u32::try_from(routed).unwrap_or(u32::MAX);
        Appended { first_offset, count, routed, duplicate_of: None, discarded: ranges(&discarded) }
    }

    /// Gives subscriptions what they selected of messages that are stored from an offset on.
    fn hand_out(
        &mut self,
        (id, first_offset): (TopicId, u64),
        routes: &[Route],
        runs: Runs<'_>,
        ttl: Option<Duration>,
        ctx: &mut Context<'_>,
    ) {
        let timed = !routes.is_empty() && runs.into_iter().any(|run| run.options.have_times());
        let (mut numbered, mut plain) = (None, None);
        let common_label = MessageOptions::default().label(ctx.now, ttl);
        for routes in routes.chunk_by(|a, b| a.0 == b.0) {
            if first_offset % 50 == 49 && probe::planted("one publish in fifty is not routed") {
                continue;
            }
            let subscription = routes.first().and_then(|(id, _)| self.subscriptions.get_mut(id));
            let Some(subscription) = subscription else { continue };
            let run = |(start, count): Stretch, label| Ready {
                topic: id,
                offset: first_offset + start,
                count,
                attempts: 0,
                label,
            };
            let differ = timed
                || (subscription.config.looks_at_options()
                    && !*plain.get_or_insert_with(|| runs.into_iter().all(|run| run.options.is_plain())));
            for (_, stretch) in routes.iter().copied() {
                if subscription.weighs() {
                    subscription.weigh(self.topics.get(&id), (first_offset + stretch.0, stretch.1));
                }
                if !differ {
                    subscription.route(run(stretch, common_label), ctx.now, ctx);
                    continue;
                }
                let numbered = numbered.get_or_insert_with(|| NumberedRuns::new(runs));
                let labelled = |options: MessageOptions| {
                    (subscription.label(options.label(ctx.now, ttl)), options.due(ctx.now))
                };
                for (start, count, (label, due)) in alike(numbered, stretch, labelled) {
                    subscription.route(run((start, count), label), due, ctx);
                }
            }
        }
    }
}

/// What is claimed of the block is not so: nobody could find the messages again.
pub(super) fn misfit() -> Refusal {
    invalid("the fragments of the batch do not make up its block")
}

/// A publish that is within the limits.
#[derive(Clone, Copy)]
pub(super) struct Checked {
    pub(super) count: u32,
    /// The first that one of its messages has.
    pub(super) message_id: Option<KeyHash>,
    /// Some of its messages have times of their own.
    timed: bool,
}

/// Whether a publish is within the limits.
pub(super) fn check(publish: &PublishView<'_>, ctx: &Context<'_>) -> Result<Checked, Refusal> {
    let (topic, limits) = (publish.topic, ctx.limits);
    let (mut messages, mut least, mut message_id, mut timed) = (Some(0u32), u32::MAX, None, false);
    for RunView { count, options, .. } in publish.runs {
        messages = messages.and_then(|sum| sum.checked_add(count));
        least = least.min(count);
        message_id = message_id.or(Some(options.message_id).filter(|id| id.is_some()));
        timed |= options.have_times();
        options.check(ctx.now).map_err(|wrong| invalid(format!("a message to topic {topic} {wrong}")))?;
    }
    if messages == Some(0) || least == 0 {
        return Err(invalid(format!("the publish to topic {topic} has no message: send at least one")));
    }
    let max = limits.publish_messages_max;
    let Some(count) = messages.filter(|count| *count <= max) else {
        let text = format!("the publish to topic {topic} has more than {max} messages: send it in parts");
        return Err(Refusal::new(Reason::LimitReached, text));
    };
    let (bytes, bytes_max) = (publish.message_bytes_max, limits.message_bytes_max);
    if bytes > bytes_max {
        let text = format!(
            "a message to topic {topic} has {bytes} bytes; the limit is {bytes_max}: split it, or store the payload elsewhere"
        );
        return Err(Refusal::new(Reason::MessageTooLarge, text));
    }
    if (publish.fragment_bytes as usize) < block::fragment_bytes(count as usize, 0) {
        return Err(invalid(format!(
            "a fragment of {} bytes cannot hold {count} messages",
            publish.fragment_bytes
        )));
    }
    Ok(Checked { count, message_id, timed })
}

/// The parts of a stretch whose messages are alike in what `labelled` says of their options.
fn alike<T: PartialEq>(
    runs: &NumberedRuns<'_>,
    stretch: Stretch,
    labelled: impl Fn(MessageOptions) -> T,
) -> Vec<(u64, u64, T)> {
    let mut found: Vec<(u64, u64, T)> = Vec::new();
    for (start, RunView { count, options, .. }) in runs.of(stretch) {
        let (count, label) = (u64::from(count), labelled(options));
        match found.last_mut() {
            Some((_, n, same)) if *same == label => *n += count,
            _ => found.push((start, count, label)),
        }
    }
    found
}

/// The messages that have a key.
pub(crate) fn keyed(runs: Runs<'_>) -> Vec<Stretch> {
    let mut at = 0;
    let stretch = |run: RunView<'_>| {
        at += u64::from(run.count);
        run.options.key.is_some().then_some((at - u64::from(run.count), u64::from(run.count)))
    };
    runs.filter_map(stretch).collect()
}

/// The messages that went to no subscription, and are not kept as the newest of their key.
fn uncovered(routes: &[Route], keyed: &[Stretch], count: u32) -> Vec<Stretch> {
    let whole = (0, u64::from(count));
    if routes.iter().any(|(_, stretch)| *stretch == whole) {
        return Vec::new();
    }
    let covered = routes.iter().map(|(_, stretch)| stretch).chain(keyed).copied().collect();
    without(&[whole], &union(covered))
}

/// Messages of a publish as its answer names them.
pub(crate) fn ranges(stretches: &[Stretch]) -> Vec<Discarded> {
    // A publish has at most 10,000 messages.
    let small = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
    stretches.iter().map(|(first, count)| Discarded { first: small(*first), count: small(*count) }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_routes_cover_a_message_once() {
        let id = SubscriptionId::new;
        let routes = [(id(1), (0, 3)), (id(1), (5, 2)), (id(2), (2, 4))];
        assert_eq!(uncovered(&routes, &[], 10), [(7, 3)]);
        assert_eq!(uncovered(&routes, &[(8, 1)], 10), [(7, 1), (9, 1)]);
        assert_eq!(uncovered(&[(id(1), (0, 10))], &[(2, 1)], 10), []);
        assert_eq!(uncovered(&[], &[(2, 1)], 3), [(0, 2)]);
        assert_eq!(uncovered(&[], &[], 10), [(0, 10)]);
    }
}
