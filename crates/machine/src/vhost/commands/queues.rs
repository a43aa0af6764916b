//! Creates, purges, deletes and configures queues.

use crate::Declare;
use crate::config::deletion::Deletion;
use crate::context::Context;
use crate::expected::Expected;
use crate::op::DeleteConditions;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Entity, Limit, OpError, refuse_if};
use crate::vhost::{ObjectId, Queue, VhostState};
use quorate_topology::{Declaration, QueueConfig, QueueType, Settings};
use quorate_types::{Limits, QueueId, QueueName, UserName};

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
        let queue = Queue::created(id, name.clone(), config, self.first_position, ctx.now);

        self.lifetimes.update(&queue);
        self.config_counts.add(id, queue.config());
        ctx.new_queues.extend((!queue.config().queue_type.is_internal()).then(|| name.clone()));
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
        if is_poll && let Some(queue) = self.queues.get_mut(&id) {
            queue.record_poll(ctx);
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
        let id = queue.id();

        let messages = queue.begin_purge(before, ctx)?;
        if messages > 0 {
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
        let consumers = queue.consumer_count();

        if conditions.owner.is_some() && conditions.owner != queue.config().lifetime.owner {
            return Err(OpError::WrongOwner(name.clone()));
        }
        let dead_letters = queue.dead_letters_lost_by_deletion();
        if conditions.if_empty && messages + dead_letters > 0 {
            let messages = messages + dead_letters;
            return Err(OpError::QueueNotEmpty { queue: name.clone(), messages });
        }
        if conditions.if_unused && consumers > 0 {
            return Err(OpError::QueueInUse { queue: name.clone(), consumers });
        }

        self.start_queue_deletion(queue.id(), ctx);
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

        Ok(queue.preview_config(config, &self.topics, ctx))
    }

    pub(super) fn replace_queue_declaration(
        &mut self,
        id: QueueId,
        declaration: Declaration,
        ctx: &mut Context,
    ) {
        let Some(queue) = self.queues.get_mut(&id).expected() else { return };
        let mut config = declaration.queue_config();
        config.lifetime.owner = queue.config().lifetime.owner;
        self.declarations.set(ObjectId::Queue(id), declaration, ctx);

        self.config_counts.remove(id, queue.config());
        self.config_counts.add(id, &config);

        let has_new_expiry = queue.has_other_expiry_than(&config);
        queue.reconfigure(config, ctx);
        if has_new_expiry {
            self.renew(id, ctx);
        }
    }

    /// Pauses or resumes a queue.
    pub(crate) fn set_paused(
        &mut self,
        name: &QueueName,
        paused: bool,
        user: Option<&UserName>,
        ctx: &mut Context,
    ) -> Reply {
        let queue = self.named_queue_mut(name)?;

        if paused {
            queue.pause(user, ctx);
        } else {
            queue.resume(ctx);
        }
        Ok(Answer::Done)
    }
}
