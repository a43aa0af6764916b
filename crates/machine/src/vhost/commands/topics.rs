//! Creates, configures and deletes topics.

use crate::config::deletion::Deletion;
use crate::context::Context;
use crate::delay_queue;
use crate::expected::Expected;
use crate::names::RETAINED_TOPIC;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Entity, Invalid, Limit, OpError, refuse_if};
use crate::vhost::{ObjectId, Topic, VhostState};
use quorate_topology::{Declaration, QueueType, Settings, TopicConfig, is_standard_exchange, stream_name};
use quorate_types::{Limits, QueueId, TopicId, TopicName};

impl VhostState {
    /// Returns the id of the topic. With `create`, a missing topic is created with the default settings.
    pub(super) fn get_or_create_topic(
        &mut self,
        name: &str,
        create: bool,
        ctx: &mut Context,
    ) -> Result<TopicId, OpError> {
        match self.topic_id(name) {
            Err(_) if create => self.add_topic(
                &TopicName::parse(name).map_err(|_| Invalid::TopicName)?,
                &Declaration::NONE,
                ctx,
            ),
            result => result,
        }
    }

    /// Creates a topic whose name is unused.
    pub(super) fn add_topic(
        &mut self,
        name: &TopicName,
        declaration: &Declaration,
        ctx: &mut Context,
    ) -> Result<TopicId, OpError> {
        let config = declaration.topic_config();
        validate(name, &config)?;
        self.declarations.check_room(&Declaration::NONE, declaration, &ctx.limits)?;
        self.check_can_add_topic(name, 0, &ctx.limits)?;

        if config.has_delays {
            self.add_delay_queue(name, ctx)?;
        }
        Ok(self.insert_topic(name, declaration, ctx))
    }

    /// Creates the queue that holds the delayed messages of a topic that is about to be created.
    fn add_delay_queue(&mut self, topic: &TopicName, ctx: &mut Context) -> Result<(), OpError> {
        let name = delay_queue(topic.as_str()).ok_or(Invalid::TopicName)?;
        let settings = Settings::new().dead_letter_exchange(topic.as_str());
        self.declare_internal_queue(&name, QueueType::Delay, settings, ctx).map(drop)
    }

    /// Checks that the virtual host is open and has room for this topic, in addition to `pending` other new topics.
    pub(super) fn check_can_add_topic(
        &self,
        name: &TopicName,
        pending: usize,
        limits: &Limits,
    ) -> Result<(), OpError> {
        self.check_open(Entity::Topic(name.clone()))?;
        refuse_if!(name.as_str() == RETAINED_TOPIC, Invalid::Internal(Entity::Topic(name.clone())));
        let max = limits.topics_max;
        refuse_if!(self.topic_names.len() + pending >= max as usize, Limit::Topics { max });
        stream_name(name.as_str()).map_or(Ok(()), |stream| self.check_can_add_queue(stream))
    }

    /// Creates a topic without checks. The name must be unused, and [`Self::check_can_add_topic`] must have passed.
    pub(super) fn insert_topic(
        &mut self,
        name: &TopicName,
        declaration: &Declaration,
        ctx: &mut Context,
    ) -> TopicId {
        self.last_topic_id += 1;
        let id = TopicId::new(self.last_topic_id);
        let mut topic = Topic::new(id, name.clone(), declaration.topic_config());
        topic.skip_offsets_to(self.first_offset);

        self.declarations.set(ObjectId::Topic(id), declaration.clone(), ctx);
        self.topic_names.insert(name.clone(), id);
        self.alternate_users.add(topic.config().alternate_topic.as_ref(), id);
        self.topics.insert(id, topic);
        ctx.rerouted_topics.insert((id, None));
        ctx.touch_topic(id);
        id
    }

    /// Checks a new configuration of a topic, and counts the messages that it would delete.
    pub(super) fn preview_topic_config(
        &self,
        id: TopicId,
        config: &TopicConfig,
        ctx: &mut Context,
    ) -> Result<Deletion, OpError> {
        let Some(topic) = self.topics.get(&id).expected() else { return Ok(Deletion::default()) };
        validate(topic.name(), config)?;

        Ok(topic.preview_config(config, ctx))
    }

    /// Messages, keys and message ids that the new settings do not retain are deleted by this log entry, or by later
    /// ticks if there are many.
    pub(super) fn replace_topic_declaration(
        &mut self,
        id: TopicId,
        declaration: Declaration,
        ctx: &mut Context,
    ) {
        let config = declaration.topic_config();
        self.declarations.set(ObjectId::Topic(id), declaration, ctx);

        let Some(topic) = self.topics.get_mut(&id).expected() else { return };

        self.alternate_users.remove(topic.config().alternate_topic.as_ref(), id);
        self.alternate_users.add(config.alternate_topic.as_ref(), id);
        ctx.rerouted_topics.extend(self.alternate_users.of(topic.name()).chain([id]).map(|id| (id, None)));

        topic.reconfigure(config, ctx);
    }

    /// Deletes a topic with its bindings and its retained messages, and frees its name.
    ///
    /// Messages that were already routed stay in their queues, and backfills still route the others. With
    /// `if_unused`, a topic that has bindings to queues or to other topics is refused.
    pub(crate) fn delete_topic(&mut self, name: &TopicName, if_unused: bool, ctx: &mut Context) -> Reply {
        let id = self.topic_id(name.as_str())?;
        let has_bindings = self.topics.get(&id).is_some_and(Topic::has_bindings);
        refuse_if!(if_unused && has_bindings, OpError::TopicHasBindings(name.clone()));

        self.delete_with_unused_sources(id, ctx);
        Ok(Answer::Done)
    }

    /// Applies [`TopicConfig::delete_when_unused`] to a topic that has just lost a binding.
    pub(crate) fn delete_topic_if_unused(&mut self, id: TopicId, ctx: &mut Context) {
        if self.is_due_for_deletion(id, ctx) {
            self.delete_with_unused_sources(id, ctx);
        }
    }

    /// Deletes the unused topics that have only stayed for their delayed messages, once this entry has removed the last.
    pub(crate) fn delete_drained_topics(&mut self, ctx: &mut Context) {
        if self.config_counts.internal == 0 {
            return;
        }

        let changed = ctx.changed_queues.union(&ctx.changed_earlier).filter_map(|id| self.queues.get(id));
        let drained = changed.filter(|queue| queue.has_outlived_bindings());
        for topic in Vec::from_iter(drained.filter_map(|queue| self.dead_letter_topic(queue.id()))) {
            self.delete_topic_if_unused(topic, ctx);
        }
    }

    /// A topic with delayed messages stays until they are due, because its worker may only be restarting.
    fn is_due_for_deletion(&mut self, id: TopicId, ctx: &mut Context) -> bool {
        let unused =
            self.topics.get(&id).filter(|topic| topic.config().delete_when_unused && !topic.has_bindings());
        let Some(topic) = unused else { return false };
        let Some(holder) = topic.delay_queue().and_then(|name| self.named_queue_mut(&name).ok()) else {
            return true;
        };

        holder.outlive_bindings(ctx);
        holder.is_empty()
    }

    /// Deletes a topic, and then each topic that loses its last binding and has [`TopicConfig::delete_when_unused`].
    pub(crate) fn delete_with_unused_sources(&mut self, first: TopicId, ctx: &mut Context) {
        let mut pending = vec![first];

        while let Some(id) = pending.pop() {
            let Some(topic) = self.topics.get_mut(&id) else { continue };
            let sources: Vec<TopicId> = topic.sources().collect();
            let targets: Vec<TopicId> = topic.bound_topics().collect();
            let queues: Vec<QueueId> = topic.bound_queues().collect();

            let delay_queue = topic.delay_queue().and_then(|name| self.queue_names.get(&name).copied());
            topic.begin_deletion(ctx);
            self.topic_names.remove(topic.name());
            // The default settings retain only unsettled messages. The topic is removed with the last of them.
            self.replace_topic_declaration(id, Declaration::NONE, ctx);

            for queue in queues {
                self.unbind_all(id, queue, ctx);
                if self.is_stream_reader(queue) {
                    self.start_queue_deletion(queue, ctx);
                }
            }
            if let Some(queue) = delay_queue {
                self.start_queue_deletion(queue, ctx);
            }
            for target in targets {
                self.unbind_topic_all(id, target, ctx);
            }
            for source in sources {
                self.unbind_topic_all(source, id, ctx);
                if self.is_due_for_deletion(source, ctx) {
                    pending.push(source);
                }
            }
        }
    }

    /// Checks that an existing topic is neither the dead-letter topic of a queue nor the alternate topic of
    /// another topic. The state machine deletes such a topic, but the gRPC services protect it.
    ///
    /// # Errors
    /// `TOPIC_IN_USE`, naming the queue or topic that uses it.
    pub fn check_unreferenced(&self, name: &TopicName) -> Result<(), OpError> {
        if self.find_topic(name.as_str()).is_none() {
            return Ok(());
        }

        let mut queues = self.config_counts.dead_letter_users.of(name);
        if let Some(user) = queues.find_map(|id| self.queues.get(&id)) {
            let queue = user.name().clone();
            return Err(OpError::UsedAsDeadLetterTopic { topic: name.clone(), queue });
        }

        match self
            .alternate_users
            .of(name)
            .filter(|user| self.topic_name(*user) != Some(name))
            .find_map(|user| self.topic_name(user))
        {
            Some(user) => Err(OpError::UsedAsAlternateTopic { topic: name.clone(), of: user.clone() }),
            None => Ok(()),
        }
    }
}

/// Refuses a configuration that this topic cannot have.
fn validate(name: &TopicName, config: &TopicConfig) -> Result<(), OpError> {
    refuse_if!(
        config.delete_when_unused && is_standard_exchange(name.as_str()),
        Invalid::Internal(Entity::Topic(name.clone()))
    );
    Ok(())
}
