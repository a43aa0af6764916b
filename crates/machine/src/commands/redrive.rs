//! Redrive: moves dead letters of a subscription back into its queue, to be delivered again.
//!
//! Dead letters are numbered per subscription, and stored in *runs* of consecutive numbers. A *backfill* routes already
//! stored messages to a subscription after a bind or a seek.

use crate::op::DeadLetterRange;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, Limit, OpError};
use crate::shard::{Context, DeadRun, ReadyRun, Shard};
use quorate_types::simulation;
use quorate_types::{SubscriptionId, SubscriptionName};

impl Shard {
    /// Appends dead letters to the end of the queue, with an attempt count of 0 and no time to live. They get new
    /// positions, because a running purge or a late ack could remove them at their old positions.
    ///
    /// A dead letter is skipped if a seek to an earlier offset is about to route the same message again.
    pub(crate) fn redrive(
        &mut self,
        name: &SubscriptionName,
        ranges: &[DeadLetterRange],
        ctx: &mut Context<'_>,
    ) -> Reply {
        let id = self.subscription_id(name)?;
        validate_ranges(ranges)?;
        let mut messages = 0;
        for DeadLetterRange { first, last } in ranges {
            let mut from = *first;
            while let Some((number, dead_run)) = self.dead_letters_in(id, (from, *last)) {
                if !ctx.spend() {
                    return Ok(Answer::DeadLetters {
                        messages,
                        remaining: self.remaining_dead_letters(id, number, *last),
                    });
                }
                let redrivable = self.redrivable_count(id, &dead_run);
                let count = self.count_fitting_backlog(id, &dead_run.run, redrivable);
                if count > 0 {
                    simulation::reached("dead letter redriven");
                    self.requeue_dead_letters(id, (number, count), ctx);
                    messages += count;
                }
                if count < redrivable {
                    // The backlog is full. The next request is refused unless consumers have settled messages in the
                    // meantime.
                    let remaining = self.remaining_dead_letters(id, number + count, *last);
                    return if messages > 0 {
                        Ok(Answer::DeadLetters { messages, remaining })
                    } else {
                        Err(OpError::RedriveBacklogFull(name.clone()))
                    };
                }
                from = number + dead_run.run.count;
            }
        }
        Ok(Answer::DeadLetters { messages, remaining: None })
    }

    /// The unprocessed range `first..=last`, shortened to exclude messages that are dead-lettered after this request.
    pub(super) fn remaining_dead_letters(
        &self,
        id: SubscriptionId,
        first: u64,
        last: u64,
    ) -> Option<DeadLetterRange> {
        let newest = self.subscriptions.get(&id)?.dead_letters.next_number.saturating_sub(1);
        Some(DeadLetterRange { first, last: last.min(newest) })
    }

    /// The first run of dead letters in an inclusive range of numbers, with the number of its first message.
    pub(super) fn dead_letters_in(
        &self,
        id: SubscriptionId,
        (first, last): (u64, u64),
    ) -> Option<(u64, DeadRun)> {
        self.subscriptions.get(&id)?.dead_letters.next_in(first, last)
    }

    /// How many of the leading messages of the run can be redriven. Excludes messages that a backfill will route again,
    /// and all messages of a deleted topic.
    fn redrivable_count(&self, id: SubscriptionId, dead_run: &DeadRun) -> u64 {
        let Some(topic) = self.topics.get(&dead_run.run.topic).filter(|topic| !topic.is_deleting()) else {
            return 0;
        };
        let cursor = topic.backfills.get(&id).map_or(u64::MAX, |backfill| backfill.cursor);
        cursor.saturating_sub(dead_run.run.offset).min(dead_run.run.count)
    }

    /// How many of the first `count` messages of the run fit within the backlog limit.
    pub(super) fn count_fitting_backlog(&self, id: SubscriptionId, run: &ReadyRun, count: u64) -> u64 {
        let Some(subscription) = self.subscriptions.get(&id) else { return 0 };
        let limit = &subscription.config.backlog;
        let messages_left =
            limit.messages_max.map_or(u64::MAX, |max| max.saturating_sub(subscription.backlog()));
        let mut count = count.min(messages_left);
        if let Some((max, topic)) = limit.bytes_max.zip(self.topics.get(&run.topic)) {
            let bytes_left = max.saturating_sub(subscription.backlog_bytes);
            let fits = |count| topic.bytes_in_range(run.offset, count, u32::MAX) <= bytes_left;
            // Binary search for the largest count that fits.
            let mut too_many = count + 1;
            if !fits(count) {
                (too_many, count) = (count, 0);
            }
            while too_many - count > 1 {
                let middle = count + (too_many - count) / 2;
                if fits(middle) { count = middle } else { too_many = middle }
            }
        }
        count
    }
}

/// Checks that the ranges are ascending, do not overlap, and are not too many for one log entry.
pub(super) fn validate_ranges(ranges: &[DeadLetterRange]) -> Result<(), OpError> {
    if ranges.len() > DeadLetterRange::PER_OP_MAX {
        return Err(Limit::DeadLetterRanges { ranges: ranges.len(), max: DeadLetterRange::PER_OP_MAX }.into());
    }
    let in_order = ranges.windows(2).all(|pair| pair[0].last < pair[1].first);
    if !in_order || ranges.iter().any(|range| range.last < range.first) {
        return Err(Invalid::DeadLetterRanges.into());
    }
    Ok(())
}
