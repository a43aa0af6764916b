//! Moves dead letters from a subscription of a dead-letter topic back to their *origin*: the subscription that
//! dead-lettered them.

use super::redrive::validate_ranges;
use crate::message::finished::Outcome;
use crate::op::DeadLetterRange;
use crate::op::applied::{Answer, Reply};
use crate::op_error::OpError;
use crate::shard::{Context, ReadyRun, Shard};
use quorate_types::simulation;
use quorate_types::{SubscriptionId, SubscriptionName};

/// Consecutive ready or delayed messages of a subscription that are in one block, and so have the same provenance.
struct UnleasedRun {
    position: u64,
    run: ReadyRun,
    /// The subscription that dead-lettered the messages, if it still exists and is not the one that holds them now.
    origin: Option<SubscriptionId>,
}

impl Shard {
    /// Moves each message atomically to the end of the queue of the subscription that last dead-lettered it, with an
    /// attempt count of 0 and no time to live. Messages that are leased or are not dead letters are skipped.
    pub(crate) fn redrive_to_origin(
        &mut self,
        name: &SubscriptionName,
        ranges: &[DeadLetterRange],
        ctx: &mut Context<'_>,
    ) -> Reply {
        let id = self.subscription_id(name)?;
        validate_ranges(ranges)?;
        // Exclude messages that are added to the queue after this point.
        let newest = self.subscriptions.get(&id).map_or(0, |s| s.next_position.saturating_sub(1));
        let mut messages = 0;
        for DeadLetterRange { first, last } in ranges {
            let (mut from, last) = (*first, newest.min(*last));
            while let Some(UnleasedRun { position, run, origin }) = self.next_unleased_run(id, (from, last)) {
                let remaining = |first| Some(DeadLetterRange { first, last });
                if !ctx.spend() {
                    return Ok(Answer::DeadLetters { messages, remaining: remaining(position) });
                }
                from = position + run.count;
                let Some(origin) = origin else { continue };
                let count = self.count_fitting_backlog(origin, &run, run.count);
                if count > 0 {
                    simulation::reached("dead letter returned to the subscription that gave it up");
                    self.move_to_origin(origin, (id, position), ReadyRun { count, ..run }, ctx);
                    messages += count;
                }
                if count < run.count {
                    let name =
                        self.subscriptions.get(&origin).map_or(name, |subscription| &subscription.name);
                    let answer = Answer::DeadLetters { messages, remaining: remaining(position + count) };
                    return if messages > 0 {
                        Ok(answer)
                    } else {
                        Err(OpError::RedriveBacklogFull(name.clone()))
                    };
                }
            }
        }
        Ok(Answer::DeadLetters { messages, remaining: None })
    }

    /// The first ready or delayed messages in a range of positions, up to the end of their block.
    fn next_unleased_run(&self, id: SubscriptionId, (first, last): (u64, u64)) -> Option<UnleasedRun> {
        let subscription = self.subscriptions.get(&id)?;
        // Skip messages that a running purge will remove.
        let first = first.max(subscription.purge_below);
        let (position, run) = subscription.next_unleased(first).filter(|(position, _)| *position <= last)?;
        let run = ReadyRun { count: run.count.min(last - position + 1), ..run };
        let mut blocks = self.topics.get(&run.topic)?.blocks_in(run.offset, run.offset + run.count);
        let (begin, block) = blocks.next()?;
        let count = run.count.min(begin + u64::from(block.count) - run.offset);
        let death = block.origin.as_deref().and_then(|origin| origin.provenance.death());
        let origin = death.and_then(|death| self.subscription_names.get(&death.subscription)).copied();
        let origin = origin.filter(|origin| *origin != id);
        Some(UnleasedRun { position, run: ReadyRun { count, ..run }, origin })
    }

    fn move_to_origin(
        &mut self,
        origin: SubscriptionId,
        (id, position): (SubscriptionId, u64),
        run: ReadyRun,
        ctx: &mut Context<'_>,
    ) {
        let Some(target) = self.subscriptions.get_mut(&origin) else { return };
        if let Some(topic) = self.topics.get_mut(&run.topic) {
            // Take a reference before the other subscription releases the messages, so that their block is not dropped.
            topic.add_unsettled_range((run.offset, run.count), target.tracks_bytes(), ctx);
            target.add_backlog_bytes(Some(topic), (run.offset, run.count));
        }
        let label = target.relevant_label(run.label.without_expiry());
        target.enqueue(ReadyRun { attempts: 0, label, ..run }, ctx.now, ctx);
        // The messages may now be queued after messages with higher offsets of the same topic.
        target.last_rewind_position = target.next_position;
        if let Some(subscription) = self.subscriptions.get_mut(&id) {
            subscription.take_unleased((position, run.count), ctx);
            ctx.touch_subscription(id);
        }
        self.finish_messages(id, &run, Outcome::Purged, ctx);
    }
}
