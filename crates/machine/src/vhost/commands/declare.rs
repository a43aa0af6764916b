//! Creates and configures topics, queues and streams, for every protocol.
//!
//! All checks of a declaration come before its first change, so that a refusal leaves nothing behind.

use super::bindings::{check_binding, check_binding_count};
use crate::context::Context;
use crate::op_error::{Entity, Invalid, OpError, refuse_if};
use crate::vhost::{ObjectId, VhostState};
use crate::{Answer, ConfigureMode, Conflict, Declare, Reply, Start};
use quorate_topology::{AppliedPolicies, Declaration, Settings, is_reserved, stream_topic};
use quorate_types::{QueueName, TopicName};
use std::collections::BTreeMap;
use std::time::Duration;

/// The retention of an automatically created dead-letter topic. It may have no queue yet, and would lose its
/// dead letters without retention. A week gives an operator time to investigate.
const DEAD_LETTER_TOPIC_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);

impl VhostState {
    /// Whether the object of a declaration exists. Applications declare their objects again and again, and this needs no log entry.
    ///
    /// # Errors
    /// If the existing object differs.
    pub fn is_declared(&self, declare: &Declare) -> Result<bool, Conflict> {
        let Some(id) = self.find_object(&declare.object) else { return Ok(false) };
        let owner = match id {
            ObjectId::Queue(id) => self.queue_config(id).and_then(|config| config.lifetime.owner),
            ObjectId::Topic(_) => None,
        };
        declare.compare(self.declarations.get(id), owner).map(|()| true)
    }

    /// The declaration of a topic, or of the stream that it stores. `None` if the topic does not exist.
    pub fn topic_declaration(&self, name: &str) -> Option<&Declaration> {
        Some(self.declarations.get(ObjectId::Topic(self.topic_names.get(name)?)))
    }

    /// The declaration of a queue. `None` if the queue does not exist.
    pub fn queue_declaration(&self, name: &str) -> Option<&Declaration> {
        Some(self.declarations.get(ObjectId::Queue(*self.queue_names.get(name)?)))
    }

    /// The name of a queue also finds a stream.
    pub(crate) fn find_object(&self, object: &Entity) -> Option<ObjectId> {
        match object {
            Entity::Topic(name) => self.topic_names.get(name.as_str()).map(ObjectId::Topic),
            Entity::Queue(name) => self.queue_names.get(name).copied().map(ObjectId::Queue).or_else(|| {
                self.find_object(&Entity::Topic(stream_topic(name)?))
                    .filter(|id| self.declarations.get(*id).is_stream())
            }),
        }
    }

    /// Whether the topic or queue exists and is not deleted.
    pub(crate) fn is_live(&self, object: ObjectId) -> bool {
        match object {
            ObjectId::Topic(id) => self
                .topics
                .get(&id)
                .is_some_and(|topic| self.topic_names.get(topic.name().as_str()) == Some(id)),
            ObjectId::Queue(id) => self.queues.get(&id).is_some_and(|queue| !queue.is_deleting()),
        }
    }

    pub(crate) fn declare(&mut self, declare: &Declare, ctx: &mut Context) -> Reply {
        let Declare { object, declaration, .. } = declare;
        let invalid = |problem| object.invalid(problem);
        declaration.check_at(object.family(), ctx.version).map_err(invalid)?;

        // An abandoned queue would be deleted right after the answer that it exists.
        if let Entity::Queue(name) = object
            && let Some(abandoned) = self.find_queue(name.as_str()).filter(|queue| queue.is_abandoned())
        {
            ctx.count_steps(abandoned.deletion_steps());
            self.start_queue_deletion(abandoned.id(), ctx);
        }

        let is_new = !self.is_declared(declare).map_err(|conflict| declare.refusal(&conflict))?;
        if is_new {
            declaration
                .check_new_annotations(&Declaration::NONE, object.family(), ctx.version)
                .map_err(invalid)?;
        }

        match object {
            Entity::Topic(name) if is_new => drop(self.add_topic(name, declaration, ctx)?),
            Entity::Topic(_) => {}
            Entity::Queue(name) if declaration.is_stream() => {
                self.declare_stream(name, declare, is_new, ctx)?
            }
            Entity::Queue(name) => self.declare_queue(name, declare, is_new, ctx)?,
        }
        Ok(Answer::Created { is_new })
    }

    /// Changes some settings of an object, or replaces its policies.
    pub(crate) fn configure(
        &mut self,
        object: &Entity,
        changes: &Settings,
        policies: Option<&AppliedPolicies>,
        mode: ConfigureMode,
        ctx: &mut Context,
    ) -> Reply {
        let id = self.find_object(object).ok_or_else(|| match object {
            Entity::Topic(name) => OpError::TopicNotFound(name.as_str().to_owned()),
            Entity::Queue(name) => OpError::QueueNotFound(name.clone()),
        })?;

        let old = self.declarations.get(id);
        let invalid = |problem| object.invalid(problem);
        let mut new = old.changed_at(object.family(), changes, ctx.version).map_err(invalid)?;
        new.check_new_annotations(old, object.family(), ctx.version).map_err(invalid)?;
        new.policies = policies.unwrap_or(&old.policies).clone();
        self.declarations.check_room(old, &new, &ctx.limits)?;

        let deletion = match id {
            ObjectId::Topic(id) => self.preview_topic_config(id, &new.topic_config(), ctx)?,
            ObjectId::Queue(id) => self.preview_queue_config(id, &new.queue_config(), ctx)?,
        };
        let answer = deletion.reply(mode, object.clone())?;

        match id {
            _ if mode == ConfigureMode::DryRun => {}
            ObjectId::Topic(id) => self.replace_topic_declaration(id, new, ctx),
            ObjectId::Queue(id) => self.replace_queue_declaration(id, new, ctx),
        }
        Ok(answer)
    }

    fn declare_queue(
        &mut self,
        name: &QueueName,
        declare: &Declare,
        is_new: bool,
        ctx: &mut Context,
    ) -> Result<(), OpError> {
        let mut config = declare.declaration.queue_config();
        config.lifetime.owner = declare.owner;
        let dead_letter_topic = config.dead_letter_topic.as_ref().filter(|_| is_new);
        let new_topics = self.topics_to_create(declare, dead_letter_topic);

        if is_new {
            self.check_room_for_queue(name, &declare.declaration, &ctx.limits)?;
        }
        for (pending, topic) in new_topics.keys().enumerate() {
            self.check_can_add_topic(topic, pending, &ctx.limits)?;
        }

        self.check_cost_of_bindings(name, declare, ctx)?;
        for (topic, selectors) in &declare.bindings {
            if new_topics.contains_key(topic) {
                Self::check_binding_to_new_topic(topic, selectors, declare.start, ctx)?;
            } else {
                let topic = self.named_topic(topic.as_str())?;
                check_binding(topic, selectors, declare.start)?;
                self.start_of_binding(topic, name, selectors, declare.start)?;
            }
        }

        for (topic, declaration) in &new_topics {
            self.insert_topic(topic, declaration, ctx);
        }
        if is_new {
            self.insert_queue(name, config, &declare.declaration, ctx);
        } else {
            self.renew_queue(name, false, ctx)?;
        }
        for (topic, selectors) in &declare.bindings {
            self.add_bindings(topic, name, selectors, declare.start, ctx)?;
        }
        Ok(())
    }

    fn declare_stream(
        &mut self,
        name: &QueueName,
        declare: &Declare,
        is_new: bool,
        ctx: &mut Context,
    ) -> Result<(), OpError> {
        let own_topic = stream_topic(name).ok_or(Invalid::StreamName)?;
        refuse_if!(declare.start != Start::Latest, Invalid::ReplayIntoStream(name.clone()));

        self.check_cost_of_bindings(name, declare, ctx)?;
        for (topic, selectors) in &declare.bindings {
            check_binding(self.named_topic(topic.as_str())?, selectors, declare.start)?;
        }

        if is_new {
            self.add_topic(&own_topic, &declare.declaration, ctx)?;
            ctx.new_queues.push(name.clone());
        }
        for (topic, selectors) in &declare.bindings {
            self.bind_topic(topic, &own_topic, selectors, ctx)?;
        }
        Ok(())
    }

    /// The missing topics that the declaration of a queue creates.
    fn topics_to_create(
        &self,
        declare: &Declare,
        dead_letter_topic: Option<&TopicName>,
    ) -> BTreeMap<TopicName, Declaration> {
        let mut topics = BTreeMap::new();
        if !declare.create_topics {
            return topics;
        }

        let retaining = Settings::new().retention_age(DEAD_LETTER_TOPIC_RETENTION);
        topics.extend(declare.bindings.keys().map(|topic| (topic.clone(), Declaration::NONE)));
        topics.extend(dead_letter_topic.map(|topic| (topic.clone(), Declaration::new(&retaining))));
        topics.retain(|topic, _| self.find_topic(topic.as_str()).is_none() && !is_reserved(topic.as_str()));
        topics
    }

    fn check_cost_of_bindings(
        &self,
        name: &QueueName,
        declare: &Declare,
        ctx: &mut Context,
    ) -> Result<(), OpError> {
        check_binding_count(declare.bindings.values().map(Vec::len).sum(), ctx)?;
        let new = declare
            .bindings
            .iter()
            .flat_map(|(topic, selectors)| self.unbound_selectors(topic, name, selectors));
        Ok(self.router().check_binding_cost(new, ctx)?)
    }
}
