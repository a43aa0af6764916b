//! The publish operation, which appends messages to topics and routes them to queues.
//!
//! A publish is checked first (limits, duplicate message id, routing, backlog limits) and is then stored
//! completely or not at all, unless it allows each queue to refuse messages.
//! Its payloads are one fragment of the log entry (see [`crate::block`]), to which
//! the topic refers with a [`Block`].

use crate::block;
use crate::context::Context;
use crate::message::cause::Cause;
use crate::message::event::EventKind;
use crate::message::options::KeyHash;
use crate::op::applied::{Answer, Appended, Reply};
use crate::op::publishes::{PublishView, Publishes, RunView, Runs};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::vhost::{
    Admission, Block, ClaimedKeys, Content, Loss, MessageIdRecord, Messages, NewIds, NumberedRuns,
    Projection, RoutingPlan, Source, Target, Topic, TopicRouting, VhostState,
};
use quorate_types::{Limits, TopicId, simulation};
use std::time::Duration;

impl VhostState {
    /// Applies the publishes of one operation in order. The initial checks refuse the entire operation. After them, each
    /// publish succeeds or fails independently.
    ///
    /// `fragment` is the byte position of the first publish's fragment in the entry block. The other
    /// fragments follow it.
    pub(crate) fn publish(&mut self, publishes: &Publishes, mut fragment: u32, ctx: &mut Context) -> Reply {
        check_size(publishes, ctx)?;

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

    /// Checks and stores one publish. `fragment` is the byte position of its fragment in the entry block.
    pub(super) fn append(
        &mut self,
        publish: &PublishView<'_>,
        fragment: u32,
        ctx: &mut Context,
    ) -> Result<Appended, OpError> {
        let checked = validate(publish, ctx)?;
        self.check_accepts_publishes(publish.topic)?;

        if let Some(original) = self.drop_if_duplicate(publish.topic, checked, fragment, ctx)? {
            return Ok(original);
        }
        self.check_message_id_limit(publish.topic, checked, 0, ctx)?;

        let routing = self.routing_of(publish, fragment, Some(&mut NewIds::new()), false, ctx)?;
        check_fan_out(publish, routing.as_ref(), ctx)?;
        if publish.create_topic || routing.is_some() {
            self.router().check_routable(publish, routing.as_ref())?;
        }
        if let Some(routing) = routing.as_ref().filter(|_| !publish.allow_partial) {
            self.project_publish(publish, routing, &mut Projection::default(), ctx)
                .inspect_err(|refusal| self.record_refusal(refusal, publish.count(), ctx))?;
        }
        self.check_key_limits(publish.runs, routing.as_ref(), &mut ClaimedKeys::new(), &ctx.limits)?;

        let id = self.get_or_create_topic(publish.topic, publish.create_topic, ctx)?;
        Ok(self.store(id, routing, publish, checked, fragment, ctx))
    }

    /// Lets a full queue report that it has refused a whole request of `count` messages. It records the messages of a partial publish
    /// in the same way, when it drops them.
    pub(super) fn record_refusal(&mut self, refusal: &OpError, count: u64, ctx: &mut Context) {
        let (OpError::BacklogMessagesFull { queue, .. }
        | OpError::BacklogBytesFull { queue, .. }
        | OpError::DeadLettersFull(queue)) = refusal
        else {
            return;
        };

        if let Ok(queue) = self.named_queue_mut(queue)
            && ctx.version >= 3
        {
            queue.record_loss(
                Loss { cause: Cause::Refused, is_dead_letter: false, count, last_at: ctx.now },
                ctx,
            );
        }
    }

    pub(super) fn check_accepts_publishes(&self, topic: &str) -> Result<(), OpError> {
        match self.find_topic(topic) {
            Some(topic) if topic.config().is_internal => Err(OpError::InternalTopic(topic.name().clone())),
            _ => Ok(()),
        }
    }

    /// Computes where the messages of a publish go. Returns `None` if its topic does not exist. Without `new_ids`, no message
    /// counts as a duplicate on its way. With `skips_delays`, the result is the route that delayed messages would take if they were due.
    ///
    /// # Errors
    /// `LIMIT_REACHED` if routing needs more steps than the operation has left, or the error of
    /// [`release_discarded_ids`](crate::vhost::routing::Router::release_discarded_ids).
    pub(super) fn routing_of(
        &self,
        publish: &PublishView<'_>,
        fragment: u32,
        mut new_ids: Option<&mut NewIds>,
        skips_delays: bool,
        ctx: &mut Context,
    ) -> Result<Option<RoutingPlan>, OpError> {
        let Some(id) = self.topic_names.get(publish.topic) else { return Ok(None) };

        let block = std::mem::take(&mut ctx.block);
        let content = Content::Fragments(block.get(fragment as usize..).unwrap_or_default());
        let messages = Messages::new(publish.runs, content)
            .deduplicated(new_ids.as_deref_mut(), ctx.now)
            .mandatory(publish.mandatory)
            .after_delay(skips_delays);
        let routing = ctx.with_steps_left(|steps_left| self.router().route_within(id, messages, steps_left));
        ctx.block = block;
        ctx.has_read_block |= routing.as_ref().is_none_or(RoutingPlan::has_read_messages);

        let Some(routing) = routing else {
            simulation::reached("publish refused for its work");
            return Err(Limit::PublishWork { topic: publish.topic.to_owned(), count: publish.count() }.into());
        };

        if let Some(new_ids) = new_ids {
            self.router().release_discarded_ids(publish, &routing, new_ids)?;
        }
        Ok(Some(routing))
    }

    /// Stores a publish that has passed [`validate`] in an existing topic, and records its message id if it has one.
    /// `routing` is `None` if the topic was created for this operation.
    pub(super) fn store(
        &mut self,
        id: TopicId,
        routing: Option<RoutingPlan>,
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
        let admission = if publish.allow_partial { Admission::Partial } else { Admission::Checked };
        let appended =
            self.append_and_forward(Source::Client(fragment), publish.runs, block, &routing, admission, ctx);

        // The id of a discarded or refused message is not recorded, so that the message can be published again.
        if let Some(message_id) =
            checked.message_id.filter(|_| appended.discarded.is_empty() && appended.refused.is_empty())
            && self.topics.get(&id).is_some_and(Topic::deduplicates)
        {
            let record = MessageIdRecord {
                routed: appended.routed,
                ttl_ms: publish.runs.into_iter().next().map_or(0, |run| run.options.id_ttl_ms),
                ..MessageIdRecord::new(message_id, appended.first_offset, ctx)
            };
            self.remember_message_id(Target::Topic(id), record, ctx);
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
        checked: ValidatedPublish,
        ctx: &Context,
    ) -> Result<Option<Appended>, OpError> {
        let Some((message_id, state, window)) = self.deduplication_window(topic, checked.message_id) else {
            return Ok(None);
        };

        let count = checked.count;
        refuse_if!(count > 1, Invalid::MessageIdInBatch { topic: topic.to_owned(), count });

        let record = state.message_ids().find(message_id, window, ctx.now);
        Ok(record
            .filter(|_| !simulation::bug_enabled("a duplicate message ID is not detected"))
            .map(MessageIdRecord::duplicate_reply))
    }

    /// Like [`Self::original_result`], and passes a duplicate to the gate.
    pub(super) fn drop_if_duplicate(
        &self,
        topic: &str,
        checked: ValidatedPublish,
        fragment: u32,
        ctx: &mut Context,
    ) -> Result<Option<Appended>, OpError> {
        let original = self.original_result(topic, checked, ctx)?;

        if let Some(original) = &original
            && let Some(topic) = self.find_topic(topic)
        {
            let event = EventKind::Published { fragment, is_duplicate: true };
            topic.drop_duplicates(topic.message_at(original.first_offset), 1, event, ctx);
        }
        Ok(original)
    }

    /// Checks that the topic has room for one more message id, in addition to `pending` other new ids.
    pub(super) fn check_message_id_limit(
        &self,
        topic: &str,
        checked: ValidatedPublish,
        pending: usize,
        ctx: &Context,
    ) -> Result<(), OpError> {
        let Some((_, state, window)) = self.deduplication_window(topic, checked.message_id) else {
            return Ok(());
        };

        let max = ctx.limits.message_ids_max;
        let count = state.message_ids().count_within(window, ctx.now) + pending as u64;
        refuse_if!(
            count >= u64::from(max) && state.config().message_ids_max.is_none(),
            Limit::MessageIds { topic: topic.to_owned(), max }
        );
        Ok(())
    }

    /// Checks that the keys of a publish, together with those in `claimed`, fit the key limit of every compacted topic
    /// that it reaches, and adds the new keys to `claimed`. `routing` is `None` if the topic does not exist yet.
    pub(super) fn check_key_limits(
        &self,
        runs: Runs<'_>,
        routing: Option<&RoutingPlan>,
        claimed: &mut ClaimedKeys,
        limits: &Limits,
    ) -> Result<(), OpError> {
        let Some(routing) = routing.filter(|_| !self.compacted_topics.is_empty()) else { return Ok(()) };
        let mut runs_by_number = None;
        for TopicRouting { topic, received, .. } in &routing.topics {
            let Some(topic) = self.topics.get(topic).filter(|topic| topic.is_compacted()) else { continue };
            let runs = runs_by_number.get_or_insert_with(|| NumberedRuns::new(runs));
            let keys =
                received.iter().flat_map(|range| runs.in_range(*range)).map(|(_, run)| run.options.key);
            topic.claim_keys(keys, claimed, limits)?;
        }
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
        Some((message_id, state, state.config().message_id_window?))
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

/// Checks that an operation has at least one publish, and not too many messages.
pub(super) fn check_size(publishes: &Publishes, ctx: &Context) -> Result<(), OpError> {
    let max = ctx.limits.publish_messages_max;

    refuse_if!(publishes.count() == 0, Invalid::NoTopics);
    refuse_if!(publishes.size() > u64::from(max), Limit::PublishMessages { max });
    Ok(())
}

/// Checks that a client's publish does not reach too many queues.
pub(super) fn check_fan_out(
    publish: &PublishView<'_>,
    routing: Option<&RoutingPlan>,
    ctx: &mut Context,
) -> Result<(), Limit> {
    let max = ctx.limits.fan_out_max;
    let Some(routing) = routing.filter(|routing| routing.fan_out() > max.into()) else { return Ok(()) };

    let topic = publish.topic.to_owned();
    let count = publish.count();
    let queues = routing.common_fan_out(count);
    if queues > max.into() {
        return Err(Limit::FanOut { topic, queues, max });
    }

    // Some messages may pass alone. The node sends them and all later ones again in smaller parts, so none may be stored now.
    ctx.count_steps(ctx.steps_left());
    Err(Limit::PublishWork { topic, count })
}

/// Checks that a publish is well-formed and within the limits.
pub(super) fn validate(publish: &PublishView<'_>, ctx: &Context) -> Result<ValidatedPublish, OpError> {
    let topic = publish.topic;
    let mut checked = ValidatedPublish { count: 0, message_id: None, has_timing: false };
    let mut has_empty_run = false;

    for RunView { count, options, .. } in publish.runs {
        options.check(ctx.now).map_err(|problem| Invalid::Message { topic: topic.to_owned(), problem })?;

        checked.count = checked.count.saturating_add(count);
        checked.has_timing |= options.has_timing();
        if checked.message_id.is_none() && options.message_id.is_some() {
            checked.message_id = Some(options.message_id);
        }
        has_empty_run |= count == 0;
    }

    let count = checked.count;
    let max = ctx.limits.publish_messages_max;
    refuse_if!(count == 0 || has_empty_run, Invalid::NoMessages(topic.to_owned()));
    refuse_if!(count > max, Limit::PublishMessages { max });

    let bytes = publish.message_bytes_max;
    let max = ctx.limits.message_bytes_max;
    refuse_if!(bytes > max, OpError::MessageTooLarge { topic: topic.to_owned(), bytes, max });

    let bytes = publish.fragment_bytes;
    refuse_if!(
        (bytes as usize) < block::fragment_bytes(count as usize, 0),
        Invalid::FragmentTooSmall { bytes, count }
    );

    Ok(checked)
}
