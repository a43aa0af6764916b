//! Moves a subscription to another point in its topics: an offset, a time or a mark.
//!
//! A seek purges the subscription's queue and starts a *backfill*, which routes the stored messages of each topic from
//! the new start on.

use super::bind::start_offset;
use super::mark_not_found;
use crate::op::applied::{Answer, Reply};
use crate::op::{SeekTo, Start};
use crate::op_error::{Invalid, OpError};
use crate::shard::{Context, Mark, Shard, Subscription, Topic};
use quorate_types::simulation;
use quorate_types::{SubscriptionName, TopicId};

impl Shard {
    /// Starts the backfill of each topic before the queue is purged. The backfill retains the messages from the new
    /// start on, so currently unsettled messages after that start are delivered again.
    pub(crate) fn seek(&mut self, name: &SubscriptionName, to: &SeekTo, ctx: &mut Context<'_>) -> Reply {
        let id = self.subscription_id(name)?;
        let starts = match self.subscriptions.get(&id) {
            Some(subscription) => self.seek_offsets(subscription, to)?,
            None => return Ok(Answer::Done),
        };
        let Some(subscription) = self.subscriptions.get_mut(&id) else { return Ok(Answer::Done) };
        let messages = subscription.backlog();
        if messages > 0 {
            simulation::reached("seek with unsettled messages");
            subscription.purge_below = subscription.next_position;
            subscription.leases_revoked = !simulation::bug_enabled("a seek does not revoke leases");
        }
        ctx.touch_subscription(id);
        for (topic, start) in starts {
            self.restart_backfill((topic, id), start, ctx);
        }
        self.start_purge(id, ctx);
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
}

/// The start offset of a topic for a seek to a mark. A topic that is not in the mark starts with its next message.
fn offset_from_mark(topic: &Topic, mark: &Mark) -> u64 {
    let offset = mark.offset(topic.id).unwrap_or(topic.next_offset);
    offset.max(topic.first_offset())
}
