//! Redrives and discards dead letters.
//!
//! A dead letter is a message that a queue has given up on; that queue is its *origin*. The
//! origin either keeps the dead letter, numbered and in runs of consecutive numbers, or sends it to a
//! dead-letter topic. It then waits in another queue. To *redrive* a dead letter is to return it to its origin.

use crate::context::Context;
use crate::context::Receipt;
use crate::expected::Expected;
use crate::message::cause::Cause;
use crate::message::event::EventKind;
use crate::message::options::Label;
use crate::message::provenance::{Death, DeathReason};
use crate::op::applied::{Answer, Reply};
use crate::op::{DeadLetterAction, DeadLetterRange, DeadLetterSource};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::vhost::{DeadRun, ReadyRun, VhostState};
use crate::vhost::{MoveState, Room};
use crate::vhost::{Queue, Removed};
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

        match (source, action) {
            (DeadLetterSource::Retained, DeadLetterAction::Redrive) => {
                self.redrive_retained(id, name, ranges, ctx)
            }
            (DeadLetterSource::Retained, DeadLetterAction::Discard) => {
                Ok(self.discard_retained(id, ranges, ctx))
            }
            (DeadLetterSource::Queued, _) => self.resolve_queued(id, name, ranges, action, ctx),
        }
    }

    /// Redrives dead letters that the queue itself retains. `ranges` are dead-letter numbers.
    ///
    /// Appends them to the end of the queue, with an attempt count of 0 and no time to live. They get new positions,
    /// because a running purge or a late ack could remove them at their old positions.
    ///
    /// A dead letter is skipped if a backfill is about to route the same message again.
    fn redrive_retained(
        &mut self,
        id: QueueId,
        name: &QueueName,
        ranges: &[DeadLetterRange],
        ctx: &mut Context,
    ) -> Reply {
        let mut messages = 0;
        for DeadLetterRange { first, last } in ranges {
            let mut from = *first;
            while let Some((number, dead_run)) = self.dead_letters_in(id, (from, *last)) {
                if !ctx.spend() {
                    let remaining = self.remaining_dead_letters(id, number, *last);
                    return Ok(Answer::DeadLetters { messages, remaining });
                }
                let dead_run = dead_run.part(0, self.count_with_one_size(id, &dead_run.run));
                from = number + dead_run.run.count;
                if self.move_again(id, number, &dead_run, ctx) {
                    messages += dead_run.run.count;
                    continue;
                }

                let redrivable = self.redrivable_count(id, &dead_run);
                let run = self.fitting_part(id, dead_run.run.part(0, redrivable), dead_run.reason, ctx);
                let count = run.count;
                if count > 0 {
                    simulation::reached("dead letter redriven");
                    self.requeue_dead_letters(id, number, run, ctx);
                    messages += count;
                }
                if count < redrivable {
                    // The backlog is full. The next request is refused unless consumers have settled messages in the
                    // meantime.
                    refuse_if!(messages == 0, OpError::RedriveBacklogFull(name.clone()));
                    let remaining = self.remaining_dead_letters(id, number + count, *last);
                    return Ok(Answer::DeadLetters { messages, remaining });
                }
            }
        }
        Ok(Answer::DeadLetters { messages, remaining: None })
    }

    /// The unprocessed range `first..=last`, shortened to exclude messages that are dead-lettered after this request.
    fn remaining_dead_letters(&self, id: QueueId, first: u64, last: u64) -> Option<DeadLetterRange> {
        let newest = self.queues.get(&id)?.dead_letters.next_number.saturating_sub(1);
        Some(DeadLetterRange { first, last: last.min(newest) })
    }

    /// The first run of dead letters in an inclusive range of numbers, with the number of its first message.
    fn dead_letters_in(&self, id: QueueId, (first, last): (u64, u64)) -> Option<(u64, DeadRun)> {
        self.queues.get(&id)?.dead_letters.next_in(first, last)
    }

    /// How many of the leading messages of the run can be redriven. Excludes messages that a backfill will route again.
    fn redrivable_count(&self, id: QueueId, dead_run: &DeadRun) -> u64 {
        let Some(topic) = self.topics.get(&dead_run.run.topic).expected() else { return 0 };
        let cursor = topic.backfills.get(&id).map_or(u64::MAX, |backfill| backfill.cursor);
        cursor.saturating_sub(dead_run.run.offset).min(dead_run.run.count)
    }

    /// Sends the dead letters of a delay queue to its dead-letter topic again. Returns `false` for any other queue.
    fn move_again(&mut self, id: QueueId, number: u64, dead_run: &DeadRun, ctx: &mut Context) -> bool {
        let Some(queue) = self.queues.get(&id).filter(|queue| queue.would_strand(dead_run.reason)) else {
            return false;
        };

        let destination = queue.destination();

        if !dead_run.state.awaits_move()
            && let Some(taken) = self.take_dead_letters(id, number, dead_run.run.count, ctx)
        {
            self.put_dead_letters(
                id,
                number,
                DeadRun { state: MoveState::Pending, destination, ..taken },
                ctx,
            );
        }
        true
    }

    /// How many of the first messages count with the same size in a queue. One that was never measured counts with its stored size.
    fn count_with_one_size(&self, id: QueueId, run: &ReadyRun) -> u64 {
        let needs_sizes =
            run.label.payload_bytes.is_none() && self.queues.get(&id).is_some_and(Queue::tracks_bytes);
        let topic = self.topics.get(&run.topic).filter(|_| needs_sizes);
        let part = topic.and_then(|topic| topic.split_by_block(run.offset, run.count).next());

        part.map_or(run.count, |part| if part.block.ends.is_empty() { part.count } else { 1 })
    }

    /// The first messages of a run that fit into a queue, as they are after a redrive. A redrive never evicts a message.
    fn fitting_part(&self, id: QueueId, run: ReadyRun, reason: DeathReason, ctx: &Context) -> ReadyRun {
        let Some(queue) = self.queues.get(&id).expected() else { return run.part(0, 0) };
        let topic = self.topics.get(&run.topic);
        let run = run.redriven(reason, topic, ctx.now);

        let payload_bytes =
            run.label.payload_bytes.or_else(|| topic?.bytes_in_range(run.offset, 1).try_into().ok());
        let label = queue.relevant_label(Label { payload_bytes, ..run.label });
        ReadyRun { count: Room::of(queue).take(run.count, payload_bytes), label, ..run }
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
        let newest = self.queues.get(&id).map_or(0, |s| s.next_position.saturating_sub(1));
        let mut messages = 0;
        for DeadLetterRange { first, last } in ranges {
            let (mut from, last) = (*first, newest.min(*last));
            while let Some((position, run, death)) = self.next_unleased_run(id, (from, last)) {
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
                let Some(origin) = origin.map(|origin| origin.id) else { continue };

                let block = self.topics.get(&run.topic).and_then(|topic| topic.block_at(run.offset));
                let label = block.map_or(run.label, |(_, block)| block.label_before_death(run.label));
                let run = run.part(0, self.count_with_one_size(origin, &ReadyRun { label, ..run }));
                from = position + run.count;

                let redriven = self.fitting_part(origin, ReadyRun { label, ..run }, reason, ctx);
                let count = redriven.count;
                if count > 0 {
                    simulation::reached("dead letter returned to the queue that gave it up");
                    self.enqueue_in_origin(origin, redriven, ctx);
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

    /// The first ready or delayed messages in a range of positions, up to the end of their block. Also returns their
    /// position, and the record of their last dead-lettering.
    fn next_unleased_run(
        &self,
        id: QueueId,
        (first, last): (u64, u64),
    ) -> Option<(u64, ReadyRun, Option<Death>)> {
        let queue = self.queues.get(&id)?;
        // Skip messages that a running purge will remove, or that an MQTT session must keep.
        let first = first.max(queue.purge_below).max(queue.sent_below());
        let (position, run) = queue.next_unleased(first).filter(|(position, _)| *position <= last)?;
        let count = run.count.min(last - position + 1);
        let part = self.topics.get(&run.topic)?.split_by_block(run.offset, count).next()?;
        Some((position, ReadyRun { count: part.count, ..run }, part.block.death().cloned()))
    }

    /// Appends messages of one block to their origin. Call this before the other queue releases
    /// them, so that their block is not dropped.
    fn enqueue_in_origin(&mut self, origin: QueueId, run: ReadyRun, ctx: &mut Context) {
        let Some(target) = self.queues.get_mut(&origin).expected() else { return };
        if let Some(topic) = self.topics.get_mut(&run.topic) {
            topic.add_unsettled(topic.block_start(run.offset), run.count, ctx);
        }

        target.enqueue(run, ctx.now, ctx);
        target.report(&run, EventKind::Redriven, ctx);
        ctx.receipt = Receipt { taken: run.count };
        // The messages may now be queued after messages with higher offsets of the same topic.
        target.last_rewind_position = target.next_position;
    }

    /// Removes messages that [`Self::next_unleased_run`] returned.
    fn remove_unleased(
        &mut self,
        id: QueueId,
        position: u64,
        run: ReadyRun,
        cause: Cause,
        ctx: &mut Context,
    ) {
        if let Some(queue) = self.queues.get_mut(&id) {
            queue.take_unleased((position, run.count), ctx);
            ctx.touch_queue(id);
        }
        self.remove(id, Removed::Unleased(position, run), cause, ctx);
    }

    /// Deletes dead letters of a queue. If the log entry's work budget runs out, the reply says which remain.
    fn discard_retained(&mut self, id: QueueId, ranges: &[DeadLetterRange], ctx: &mut Context) -> Answer {
        let mut messages = 0;
        for DeadLetterRange { first, last } in ranges {
            while let Some((number, dead_run)) = self.dead_letters_in(id, (*first, *last)) {
                let count = dead_run.run.count;
                let discarded = self.drop_dead_letters(id, (number, count), Cause::Discarded, ctx);
                messages += discarded;
                if discarded < count {
                    let remaining = self.remaining_dead_letters(id, number + discarded, *last);
                    return Answer::DeadLetters { messages, remaining };
                }
            }
        }
        Answer::DeadLetters { messages, remaining: None }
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
