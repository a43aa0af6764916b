//! Seeks, and the marks to which a subscription can seek.
//!
//! A seek purges the subscription's queue and starts a *backfill*, which routes the stored messages of each topic from
//! the new start on.

use super::bindings::start_offset;
use crate::op::applied::{Answer, Reply};
use crate::op::{SeekTo, Start};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::rows::RowKey;
use crate::shard::{Context, Mark, Shard, Subscription, Topic};
use quorate_types::{MarkName, SubscriptionName, TopicId, simulation};
use std::collections::BTreeMap;

impl Shard {
    /// Moves a subscription to another point in its topics: an offset, a time or a mark.
    ///
    /// Starts the backfill of each topic before the queue is purged. The backfill retains the messages from the new
    /// start on, so currently unsettled messages after that start are delivered again.
    pub(crate) fn seek(&mut self, name: &SubscriptionName, to: &SeekTo, ctx: &mut Context) -> Reply {
        let id = self.subscription_id(name)?;
        let Some(subscription) = self.subscriptions.get(&id) else { return Ok(Answer::Done) };
        let starts = self.seek_offsets(subscription, to)?;
        let Some(subscription) = self.subscriptions.get_mut(&id) else { return Ok(Answer::Done) };
        let messages = subscription.backlog();
        if messages > 0 {
            simulation::reached("seek with unsettled messages");
            subscription.purge_below = subscription.next_position;
            subscription.leases_revoked = !simulation::bug_enabled("a seek does not revoke leases");
        }
        ctx.touch_subscription(id);

        // This also ends the backfills that only removed bindings still needed.
        for topic in subscription.topics.clone() {
            self.end_backfill((topic, id), ctx);
        }
        for (topic, start) in starts {
            self.restart_backfill((topic, id), start, ctx);
        }
        self.start_purge(id, ctx);
        Ok(Answer::Purged { messages })
    }

    /// Counts the unsettled messages that a seek would remove and not deliver again. Changes nothing.
    pub(crate) fn preview_seek(&self, name: &SubscriptionName, to: &SeekTo, ctx: &mut Context) -> Reply {
        let subscription = self
            .find_subscription(name.as_str())
            .ok_or_else(|| OpError::SubscriptionNotFound(name.clone()))?;
        let starts: BTreeMap<TopicId, u64> = self.seek_offsets(subscription, to)?.into_iter().collect();

        let mut messages = subscription.backlog();
        for run in subscription.runs() {
            ctx.count_steps(1);
            if ctx.steps_left() == 0 {
                // The remaining messages count as deleted, so the answer is never too low.
                break;
            }
            let becomes_dead_letter = run.label.redriven.is_some() && subscription.retains_dead_letters();
            let start =
                if becomes_dead_letter { 0 } else { starts.get(&run.topic).copied().unwrap_or(u64::MAX) };
            messages = messages.saturating_sub((run.offset + run.count).saturating_sub(start).min(run.count));
        }
        Ok(Answer::Purged { messages })
    }

    /// The new start offset in each topic that is bound to the subscription.
    fn seek_offsets(&self, subscription: &Subscription, to: &SeekTo) -> Result<Vec<(TopicId, u64)>, OpError> {
        let topics = self.bound_topics(subscription);
        match to {
            SeekTo::Start(Start::Offset(_)) if topics.len() != 1 => {
                Err(Invalid::SeekOffset { subscription: subscription.name.clone(), topics: topics.len() }
                    .into())
            }
            SeekTo::Start(start) => {
                topics.into_iter().map(|topic| Ok((topic.id, start_offset(topic, *start)?))).collect()
            }
            SeekTo::Mark(name) => {
                let mark =
                    subscription.marks.get(name).ok_or_else(|| mark_not_found(&subscription.name, name))?;
                Ok(topics.into_iter().map(|topic| (topic.id, offset_from_mark(topic, mark))).collect())
            }
        }
    }

    /// Saves a mark: the offsets of a subscription's oldest unsettled messages, under a name that a later seek can use.
    pub(crate) fn mark(
        &mut self,
        subscription: &SubscriptionName,
        name: &MarkName,
        ctx: &mut Context,
    ) -> Reply {
        let id = self.subscription_id(subscription)?;
        let Some(state) = self.subscriptions.get(&id) else { return Ok(Answer::Done) };
        let (existing, max) = (state.marks.get(name), ctx.limits.marks_max);
        let is_full = existing.is_none() && state.marks.len() >= max as usize;
        refuse_if!(is_full, Limit::Marks { subscription: subscription.clone(), max });
        let number = existing.map_or_else(|| state.free_mark_number(), |mark| mark.number);
        let (at, offsets) = (ctx.now, self.oldest_offsets(state, ctx));
        if let Some(state) = self.subscriptions.get_mut(&id) {
            state.marks.insert(name.clone(), Mark { number, at, offsets });
            ctx.touch(RowKey::Mark(id, number));
        }
        Ok(Answer::Done)
    }

    /// Deletes a mark: a named set of offsets to which a subscription can seek.
    pub(crate) fn delete_mark(
        &mut self,
        subscription: &SubscriptionName,
        name: &MarkName,
        ctx: &mut Context,
    ) -> Reply {
        let id = self.subscription_id(subscription)?;
        let Some(state) = self.subscriptions.get_mut(&id) else { return Ok(Answer::Done) };
        let mark = state.marks.remove(name).ok_or_else(|| mark_not_found(subscription, name))?;
        ctx.touch(RowKey::Mark(id, mark.number));
        Ok(Answer::Done)
    }
}

/// The start offset of a topic for a seek to a mark. A topic that is not in the mark starts with its next message.
fn offset_from_mark(topic: &Topic, mark: &Mark) -> u64 {
    let offset = mark.offset(topic.id).unwrap_or(topic.next_offset);
    offset.max(topic.first_offset())
}

fn mark_not_found(subscription: &SubscriptionName, mark: &MarkName) -> OpError {
    OpError::MarkNotFound { subscription: subscription.clone(), mark: mark.clone() }
}
