//! A queue's part in redriving and discarding dead letters.

use crate::context::{Context, Receipt};
use crate::expected::Expected;
use crate::message::cause::Cause;
use crate::message::event::EventKind;
use crate::message::options::Label;
use crate::message::provenance::{Death, DeathReason};
use crate::op::DeadLetterRange;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{OpError, refuse_if};
use crate::vhost::{Queue, ReadyRun, Removed, Room, Tables, Topics};
use quorate_types::{Millis, simulation};

impl Queue {
    /// Redrives dead letters that the queue itself retains. `ranges` are dead-letter numbers.
    ///
    /// Appends them to the end of the queue, with an attempt count of 0 and no time to live. They get new positions,
    /// because a running purge or a late ack could remove them at their old positions.
    ///
    /// A dead letter is skipped if a backfill is about to route the same message again, or if it awaits its move and
    /// [would strand](Self::would_strand).
    pub(crate) fn redrive_retained(
        &mut self,
        ranges: &[DeadLetterRange],
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) -> Reply {
        let mut messages = 0;
        for DeadLetterRange { first, last } in ranges {
            let mut from = *first;
            while let Some((number, dead_run)) = self.dead_letters.next_in(from, *last) {
                if !ctx.spend() {
                    return Ok(self.stopped_early(messages, number, *last));
                }

                let dead_run = dead_run.part(0, self.count_with_one_size(&dead_run.run, tables.topics));
                from = number + dead_run.run.count;
                if dead_run.state.awaits_move() && self.would_strand(dead_run.reason) {
                    continue;
                }

                let redrivable = self.redrivable_part(&dead_run.run, tables.topics);
                let run = self.fitting_part(redrivable, dead_run.reason, tables.topics, ctx.now);
                if run.count > 0 {
                    simulation::reached("dead letter redriven");
                    self.requeue_dead_letters(number, run, tables, ctx);
                    messages += run.count;
                }
                if run.count < redrivable.count {
                    // The backlog is full. The next request is refused unless consumers have settled messages in the
                    // meantime.
                    refuse_if!(messages == 0, OpError::RedriveBacklogFull(self.name.clone()));
                    return Ok(self.stopped_early(messages, number + run.count, *last));
                }
            }
        }
        Ok(Answer::DeadLetters { messages, remaining: None })
    }

    /// Deletes dead letters that the queue itself retains. If the log entry's work budget runs out, the reply says which remain.
    pub(crate) fn discard_retained(
        &mut self,
        ranges: &[DeadLetterRange],
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) -> Answer {
        let mut messages = 0;
        for DeadLetterRange { first, last } in ranges {
            while let Some((number, dead_run)) = self.dead_letters.next_in(*first, *last) {
                let count = dead_run.run.count;
                let discarded = self.drop_dead_letters((number, count), Cause::Discarded, tables, ctx);
                messages += discarded;
                if discarded < count {
                    return self.stopped_early(messages, number + discarded, *last);
                }
            }
        }
        Answer::DeadLetters { messages, remaining: None }
    }

    /// The answer to a request that has not processed `first..=last`. That range is shortened to exclude messages that are
    /// dead-lettered after the request.
    fn stopped_early(&self, messages: u64, first: u64, last: u64) -> Answer {
        let newest = self.dead_letters.next_number.saturating_sub(1);

        Answer::DeadLetters { messages, remaining: Some(DeadLetterRange { first, last: last.min(newest) }) }
    }

    /// Whether a message that has died for this reason might stay in the queue forever after a redrive. It then has no time to
    /// live, and the queue has no consumer. An absent MQTT client receives the message when it returns.
    pub(crate) fn would_strand(&self, reason: DeathReason) -> bool {
        let would_expire = reason == DeathReason::Expired
            || (reason == DeathReason::BacklogFull && self.config.ttl.is_some());

        would_expire
            && self.config.dead_letter_topic.is_some()
            && self.attached_count() == 0
            && !self.config.queue_type.is_mqtt()
    }

    /// The leading messages of the run that can be redriven. Excludes messages that a backfill will route again.
    fn redrivable_part(&self, run: &ReadyRun, topics: &Topics) -> ReadyRun {
        let Some(topic) = topics.get(&run.topic).expected() else { return run.part(0, 0) };
        let cursor = topic.backfill(self.id).map_or(u64::MAX, |backfill| backfill.cursor);

        run.part(0, cursor.saturating_sub(run.offset).min(run.count))
    }

    /// How many of the first messages count with the same size in this queue. One that was never measured counts with its stored
    /// size.
    pub(crate) fn count_with_one_size(&self, run: &ReadyRun, topics: &Topics) -> u64 {
        let needs_sizes = run.label.payload_bytes.is_none() && self.tracks_bytes();
        let topic = topics.get(&run.topic).filter(|_| needs_sizes);
        let part = topic.and_then(|topic| topic.split_by_block(run.offset, run.count).next());

        part.map_or(run.count, |part| if part.block.ends.is_empty() { part.count } else { 1 })
    }

    /// The first messages of a run that fit into the queue, as they are after a redrive. A redrive never evicts a message.
    pub(crate) fn fitting_part(
        &self,
        run: ReadyRun,
        reason: DeathReason,
        topics: &Topics,
        now: Millis,
    ) -> ReadyRun {
        let topic = topics.get(&run.topic);
        let run = run.redriven(reason, topic, now);

        let payload_bytes =
            run.label.payload_bytes.or_else(|| topic?.bytes_in_range(run.offset, 1).try_into().ok());
        let label = self.relevant_label(Label { payload_bytes, ..run.label });
        ReadyRun { count: Room::of(self).take(run.count, payload_bytes), label, ..run }
    }

    /// Moves dead letters to the end of the queue, where they become `run`. They must all belong to one run.
    fn requeue_dead_letters(
        &mut self,
        number: u64,
        run: ReadyRun,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) {
        if self.take_dead_letters(number, run.count, tables, ctx).is_none() {
            return;
        }

        let position = self.positions_at_end(run.count);
        self.put_ready(position, run, ctx);
        self.report(&run, EventKind::Redriven, ctx);
    }

    /// The first ready or delayed messages in a range of positions, up to the end of their block. Also returns their
    /// position, and the record of their last dead-lettering.
    pub(crate) fn next_resolvable(
        &self,
        first: u64,
        last: u64,
        topics: &Topics,
    ) -> Option<(u64, ReadyRun, Option<Death>)> {
        // Skip messages that a running purge will remove, or that an MQTT session must keep.
        let first = first.max(self.purge_below).max(self.sent_below());
        let (position, run) = self.next_unleased(first).filter(|(position, _)| *position <= last)?;

        let count = run.count.min(last - position + 1);
        let part = topics.get(&run.topic)?.split_by_block(run.offset, count).next()?;
        Some((position, ReadyRun { count: part.count, ..run }, part.block.death().cloned()))
    }

    /// Appends messages of one block that this queue has once given up. Call this before the other queue releases them, so that
    /// their block is not dropped.
    pub(crate) fn take_back(&mut self, run: ReadyRun, topics: &mut Topics, ctx: &mut Context) {
        if let Some(topic) = topics.get_mut(&run.topic) {
            topic.add_unsettled(topic.block_start(run.offset), run.count, ctx);
        }

        self.enqueue(run, ctx.now, ctx);
        self.report(&run, EventKind::Redriven, ctx);
        ctx.receipt = Receipt { taken: run.count };
        // The messages may now be queued after messages with higher offsets of the same topic.
        self.last_rewind_position = self.next_position;
    }

    /// Removes the messages from `position` on. They must all belong to one ready or delayed run.
    pub(crate) fn remove_unleased(
        &mut self,
        position: u64,
        run: ReadyRun,
        cause: Cause,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) {
        self.take_unleased((position, run.count), ctx);
        ctx.touch_queue(self.id);
        self.remove(Removed::Unleased(position, run), cause, tables, ctx);
    }
}
