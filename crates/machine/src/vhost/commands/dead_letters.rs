//! Redrives and discards dead letters.
//!
//! A dead letter is a message that a queue has given up on; that queue is its *origin*. The
//! origin either keeps the dead letter, numbered and in runs of consecutive numbers, or sends it to a
//! dead-letter topic. It then waits in another queue. To *redrive* a dead letter is to return it to its origin.

use crate::context::Context;
use crate::expected::Expected;
use crate::message::cause::Cause;
use crate::op::applied::{Answer, Reply};
use crate::op::{DeadLetterAction, DeadLetterRange, DeadLetterSource};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::vhost::{ReadyRun, VhostState};
use quorate_types::{QueueId, QueueName, simulation};

impl VhostState {
    /// Redrives or discards dead letters. If the operation stops early, the reply says which remain.
    pub(crate) fn resolve_dead_letters(
        &mut self,
        name: &QueueName,
        source: DeadLetterSource,
        action: DeadLetterAction,
        ranges: &[DeadLetterRange],
        ctx: &mut Context,
    ) -> Reply {
        let id = self.queue_id(name)?;
        validate_ranges(ranges)?;

        let Some((queue, mut tables)) = self.queue_with_tables(id) else {
            return Err(OpError::QueueNotFound(name.clone()));
        };
        match (source, action) {
            (DeadLetterSource::Retained, DeadLetterAction::Redrive) => {
                queue.redrive_retained(ranges, &mut tables, ctx)
            }
            (DeadLetterSource::Retained, DeadLetterAction::Discard) => {
                Ok(queue.discard_retained(ranges, &mut tables, ctx))
            }
            (DeadLetterSource::Queued, _) => self.resolve_queued(id, name, ranges, action, ctx),
        }
    }

    /// Redrives or discards dead letters that wait in a queue of a dead-letter topic. `ranges` are positions in
    /// that queue. Messages that are leased or are not dead letters are skipped.
    fn resolve_queued(
        &mut self,
        id: QueueId,
        name: &QueueName,
        ranges: &[DeadLetterRange],
        action: DeadLetterAction,
        ctx: &mut Context,
    ) -> Reply {
        // Exclude messages that are added to the queue after this point.
        let newest = self.queues.get(&id).map_or(0, |s| s.next_position().saturating_sub(1));
        let mut messages = 0;
        for DeadLetterRange { first, last } in ranges {
            let (mut from, last) = (*first, newest.min(*last));
            while let Some(queue) = self.queues.get(&id)
                && let Some((position, run, death)) = queue.next_resolvable(from, last, &self.topics)
            {
                let remaining = |first| Some(DeadLetterRange { first, last });
                if !ctx.spend() {
                    return Ok(Answer::DeadLetters { messages, remaining: remaining(position) });
                }
                from = position + run.count;
                // A message that has returned to its origin is no longer a dead letter.
                let Some(death) = death.filter(|death| death.queue != *name) else { continue };
                if action == DeadLetterAction::Discard {
                    if !self.is_failure(&death, self.queues.get(&id)) {
                        continue;
                    }
                    self.remove_unleased(id, position, run, Cause::Discarded, ctx);
                    messages += run.count;
                    continue;
                }
                let origin_name = death.queue.clone();
                let reason = death.reason;
                let origin =
                    self.find_queue(origin_name.as_str()).filter(|origin| !origin.would_strand(reason));
                let Some(origin) = origin else { continue };

                let block = self.topics.get(&run.topic).and_then(|topic| topic.block_at(run.offset));
                let label = block.map_or(run.label, |(_, block)| block.label_before_death(run.label));
                let run = run.part(0, origin.count_with_one_size(&ReadyRun { label, ..run }, &self.topics));
                from = position + run.count;

                let redriven = origin.fitting_part(ReadyRun { label, ..run }, reason, &self.topics, ctx.now);
                let count = redriven.count;
                if count > 0 {
                    simulation::reached("dead letter returned to the queue that gave it up");
                    if let Some(origin) = self.queues.get_mut(&origin.id()).expected() {
                        origin.take_back(redriven, &mut self.topics, ctx);
                    }
                    self.remove_unleased(id, position, ReadyRun { count, ..run }, Cause::Moved, ctx);
                    messages += count;
                }
                if count < run.count {
                    refuse_if!(messages == 0, OpError::RedriveBacklogFull(origin_name));
                    return Ok(Answer::DeadLetters { messages, remaining: remaining(position + count) });
                }
            }
        }
        Ok(Answer::DeadLetters { messages, remaining: None })
    }

    fn remove_unleased(
        &mut self,
        id: QueueId,
        position: u64,
        run: ReadyRun,
        cause: Cause,
        ctx: &mut Context,
    ) {
        if let Some((queue, mut tables)) = self.queue_with_tables(id).expected() {
            queue.remove_unleased(position, run, cause, &mut tables, ctx);
        }
    }
}

/// Checks that the ranges are ascending, do not overlap, and are not too many for one log entry.
fn validate_ranges(ranges: &[DeadLetterRange]) -> Result<(), OpError> {
    let max = DeadLetterRange::PER_OP_MAX;
    refuse_if!(ranges.len() > max, Limit::DeadLetterRanges { ranges: ranges.len(), max });
    let in_order = ranges.windows(2).all(|pair| pair[0].last < pair[1].first);
    refuse_if!(!in_order || ranges.iter().any(|range| range.last < range.first), Invalid::DeadLetterRanges);
    Ok(())
}
