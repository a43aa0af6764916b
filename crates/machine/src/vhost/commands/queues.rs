//! Creates, purges, deletes and configures queues.
//!
//! The *backlog* is a queue's unsettled messages. It is measured one topic block at a time.

use crate::Declare;
use crate::config::deletion::Deletion;
use crate::context::Context;
use crate::expected::Expected;
use crate::op::DeleteConditions;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Entity, Limit, OpError, refuse_if};
use crate::vhost::messages_for_bytes;
use crate::vhost::{ObjectId, Queue, VhostState};
use quorate_topology::{BacklogLimit, Declaration, QueueConfig, QueueType, Settings};
use quorate_types::{Limits, QueueId, QueueName};
use std::time::Duration;

/// Steps for each part of a backlog that is measured against a new limit. Its block must be found in a packed page.
const STEPS_PER_BLOCK: u64 = 40;

/// Consecutive messages of one size.
struct CountedPart {
    count: u64,
    /// The size with which each counts towards a limit.
    counted_size: u64,
    stored_size: u64,
}

impl VhostState {
    /// Checks that the virtual host is open, and within its limits after it has added this queue.
    pub(super) fn check_room_for_queue(
        &self,
        name: &QueueName,
        declaration: &Declaration,
        limits: &Limits,
    ) -> Result<(), OpError> {
        self.check_open(Entity::Queue(name.clone()))?;

        let max = limits.queues_max;
        refuse_if!(self.queue_names.len() >= max as usize, Limit::Queues { max });
        if !declaration.queue_type().is_internal() {
            self.check_can_add_queue(name.as_str())?;
        }
        Ok(self.declarations.check_room(&Declaration::NONE, declaration, limits)?)
    }

    /// Creates a queue without checks. The name must be unused, and [`Self::check_room_for_queue`] must have passed.
    pub(super) fn insert_queue(
        &mut self,
        name: &QueueName,
        config: QueueConfig,
        declaration: &Declaration,
        ctx: &mut Context,
    ) {
        self.last_queue_id += 1;
        let id = QueueId::new(self.last_queue_id);
        let mut queue = Queue::new(id, name.clone(), config);
        queue.next_position = self.first_position;
        queue.restart_expiry(ctx.now);

        self.lifetimes.update(&queue);
        self.config_counts.add(id, &queue.config);
        ctx.new_queues.extend((!queue.config.queue_type.is_internal()).then(|| name.clone()));
        self.queues.insert(id, queue);
        self.queue_names.insert(name.clone(), id);
        self.declarations.set(ObjectId::Queue(id), declaration.clone(), ctx);
        ctx.touch_queue(id);
    }

    /// Creates a queue of the broker's own, unless it exists.
    pub(crate) fn declare_internal_queue(
        &mut self,
        name: &QueueName,
        queue_type: QueueType,
        settings: Settings,
        ctx: &mut Context,
    ) -> Reply {
        self.declare(&Declare::queue(name.clone(), Declaration::internal(queue_type, settings)), ctx)
    }

    /// Restarts the time after which an unused queue expires.
    pub(crate) fn renew_queue(&mut self, name: &QueueName, is_poll: bool, ctx: &mut Context) -> Reply {
        let id = self.queue_id(name)?;
        if is_poll {
            self.record_poll(id, ctx);
        }
        self.renew(id, ctx);
        Ok(Answer::Done)
    }

    /// Removes the ready and delayed messages of a queue. Leased messages stay with their consumers, and an MQTT
    /// session keeps the messages that it may have sent.
    ///
    /// The queue grants no leases until the purge is complete. A leased message that is requeued before then is
    /// purged too.
    ///
    /// With `before`, only messages below that position are removed, and the reply does not count messages that an
    /// unfinished purge or seek already covers.
    pub(crate) fn purge(&mut self, name: &QueueName, before: Option<u64>, ctx: &mut Context) -> Reply {
        let queue = self.named_queue_mut(name)?;
        let id = queue.id;

        // A large purge lasts several entries, and must not cover messages that are routed during that time.
        let end = before.unwrap_or(u64::MAX).min(queue.next_position);
        let mut messages = 0;
        if before.is_none() {
            messages = queue.counters.ready + queue.counters.delayed;
        } else {
            for count in queue.unleased_counts(queue.purge_below..end) {
                ctx.count_steps(1);
                refuse_if!(ctx.steps_left() == 0, Limit::PurgeWork(name.clone()));
                messages += count;
            }
        }

        let start = if before.is_none() { 0 } else { queue.purge_below };
        messages -= queue.ready_count_in(start..end.min(queue.sent_below()));

        if messages > 0 {
            queue.purge_below = end;
            queue.turn = 0;
            self.start_purge(id, ctx);
        }
        Ok(Answer::Purged { messages })
    }

    /// Deletes a queue if it meets the conditions. Answers with the number of its ready and delayed messages.
    ///
    /// The name is freed and the consumers are closed immediately. The messages are removed within the work budget of
    /// this log entry and of later ticks.
    pub(crate) fn delete_queue(
        &mut self,
        name: &QueueName,
        conditions: DeleteConditions,
        ctx: &mut Context,
    ) -> Reply {
        let queue = self.find_queue(name.as_str()).ok_or_else(|| OpError::QueueNotFound(name.clone()))?;
        let messages = queue.unleased_after_purge(ctx);
        let consumers = queue.consumers.len();

        if conditions.owner.is_some() && conditions.owner != queue.config.lifetime.owner {
            return Err(OpError::WrongOwner(name.clone()));
        }
        // The leader still tries once to move the pending dead letters of a deleted queue.
        let may_be_lost = queue.dead_letters.owed == 0 && !queue.retains_dead_letters();
        let leaving = if may_be_lost { queue.dead_letters.pending.messages } else { 0 };
        let dead_letters = queue.counters.dead - leaving;
        if conditions.if_empty && messages + dead_letters > 0 {
            let messages = messages + dead_letters;
            return Err(OpError::QueueNotEmpty { queue: name.clone(), messages });
        }
        if conditions.if_unused && consumers > 0 {
            return Err(OpError::QueueInUse { queue: name.clone(), consumers });
        }

        self.start_queue_deletion(queue.id, ctx);
        Ok(Answer::Purged { messages })
    }

    /// Checks a new configuration of a queue, and counts the messages that it would delete.
    pub(super) fn preview_queue_config(
        &self,
        id: QueueId,
        config: &QueueConfig,
        ctx: &mut Context,
    ) -> Result<Deletion, OpError> {
        let Some(queue) = self.queues.get(&id).expected() else { return Ok(Deletion::default()) };
        ctx.count_steps(u64::from(queue.binding_count));

        let mut deletion = self.beyond_backlog_limit(queue, &config.backlog, ctx);
        if config.dead_letters != queue.config.dead_letters {
            self.preview_dead_letter_limits(queue, &config.dead_letters, &mut deletion, ctx);
        }

        // A shorter expiry removes no message at once, but later deletes a queue that has no consumer.
        let expiry = |config: &QueueConfig| config.lifetime.expires_after.unwrap_or(Duration::MAX);
        if queue.consumers.is_empty() && expiry(config) < expiry(&queue.config) {
            deletion.messages = queue.backlog() + queue.counters.dead;
        }

        Ok(deletion)
    }

    /// Counts the oldest messages that a new backlog limit would remove from the queue. The stored size stands for the payload of
    /// a message that was not measured.
    ///
    /// If that is too much work for one entry, the number of messages is an upper bound.
    fn beyond_backlog_limit(&self, queue: &Queue, limit: &BacklogLimit, ctx: &mut Context) -> Deletion {
        let mut deletion = Deletion::default();
        if !limit.evicts_oldest() || *limit == queue.config.backlog {
            return deletion;
        }

        let mut messages = queue.backlog() - if limit.excludes_leased { queue.counters.leased } else { 0 };
        let staying = limit.messages_max.filter(|_| !limit.tracks_bytes()).unwrap_or(0);
        let upper_bound = messages.saturating_sub(staying);

        let mut bytes = 0;
        for part in self.counted_parts(queue, *limit).take_while(|_| limit.tracks_bytes()) {
            bytes += part.count * part.counted_size;

            ctx.count_steps(STEPS_PER_BLOCK);
            if ctx.steps_left() == 0 {
                return Deletion { messages: upper_bound, bytes };
            }
        }

        for CountedPart { count, counted_size: size, stored_size } in self.counted_parts(queue, *limit) {
            let Some((excess_messages, excess_bytes)) = limit.exceeded_by(messages, bytes) else { break };

            ctx.count_steps(STEPS_PER_BLOCK);
            if ctx.steps_left() == 0 {
                return Deletion { messages: upper_bound, ..deletion };
            }

            let count = count.min(excess_messages.max(messages_for_bytes(size, excess_bytes)));
            deletion.add(count, count * stored_size);
            messages -= count;
            bytes = bytes.saturating_sub(count * size);
        }
        deletion
    }

    /// Splits the messages that count towards a limit by block and by size.
    fn counted_parts(&self, queue: &Queue, limit: BacklogLimit) -> impl Iterator<Item = CountedPart> {
        let counted =
            queue.runs_from(0).filter(move |(_, queued)| !(limit.excludes_leased && queued.is_leased()));
        let runs = counted
            .map(|(_, queued)| queued.messages())
            .filter_map(|run| Some((self.topics.get(&run.topic)?, run)));

        runs.flat_map(|(topic, run)| {
            let parts = topic
                .split_by_block(run.offset, run.count)
                .flat_map(|part| part.block.equal_sizes(part.skipped, part.count));

            parts.map(move |(count, stored_size)| CountedPart {
                count,
                counted_size: run.label.payload_bytes.map_or(stored_size, u64::from),
                stored_size,
            })
        })
    }

    /// Existing leases and delays keep their deadlines.
    pub(super) fn replace_queue_declaration(
        &mut self,
        id: QueueId,
        declaration: Declaration,
        ctx: &mut Context,
    ) {
        let Some(queue) = self.queues.get_mut(&id).expected() else { return };
        let mut config = declaration.queue_config();
        config.lifetime.owner = queue.config.lifetime.owner;
        self.declarations.set(ObjectId::Queue(id), declaration, ctx);

        if config.backlog.tracks_bytes() != queue.tracks_bytes() {
            queue.unmeasured_from = config.backlog.tracks_bytes().then_some(0);
        }
        queue.message_ids.reconfigure(queue.config.message_id_window, config.message_id_window, ctx.now);

        self.config_counts.remove(id, &queue.config);
        self.config_counts.add(id, &config);

        let has_new_expiry = config.lifetime.expires_after != queue.config.lifetime.expires_after
            || (queue.awaits_consumer && config.lifetime != queue.config.lifetime);
        let old_destination = queue.destination();
        queue.config = config;
        if queue.destination() != old_destination {
            queue.dead_letters.start_retry();
        }

        ctx.touch_queue(id);
        if has_new_expiry {
            self.renew(id, ctx);
        }
    }
}
