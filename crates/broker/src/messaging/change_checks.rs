//! The checks of a change that depend on the state of its virtual host, and that the state machine leaves to its callers.

use quorate_auth::Requirement::{AllRoutingKeys, OnAllNames, Unrestricted};
use quorate_auth::{Caller, Dialect};
use quorate_machine::{Entity, OpError, Start, VhostOp, VhostState};
use quorate_topology::{Owner, Reach, Routing, Settings, is_reserved};
use quorate_types::Permission::{Administer, Consume};
use quorate_types::{QueueName, Reason, Refusal, TopicName};

/// The client that asks for a change.
pub(super) struct Author<'a> {
    pub(super) caller: &'a Caller,
    pub(super) vhost: &'a str,
    pub(super) dialect: Dialect,
    pub(super) owner: Option<Owner>,
}

impl Author<'_> {
    pub(super) fn check(&self, state: &VhostState, op: &VhostOp) -> Result<(), Refusal> {
        match op {
            VhostOp::Declare(declare) => {
                declare.bindings.keys().try_for_each(|topic| self.check_hash_binding(state, topic))?;
                self.check_target(
                    state,
                    &declare.object,
                    &declare.declaration.current,
                    declare.create_topics,
                )?;
            }
            VhostOp::Configure { object, changes, .. } => {
                self.check_redirect(state, op)?;
                self.check_target(state, object, changes, false)?;
            }
            VhostOp::Bind { topic, .. } | VhostOp::BindTopic { from: topic, .. } => {
                self.check_hash_binding(state, topic)?;
            }
            VhostOp::Seek { queue, to } if *to != Start::Latest => self.check_replay(state, queue)?,
            // AMQP applications delete their exchanges in any order.
            VhostOp::DeleteTopic { topic, .. } if self.dialect == Dialect::Native => {
                state.check_unreferenced(topic)?
            }
            // A queue whose backfill has not reached the message would still receive it later.
            VhostOp::Cancel { topic, offset } => state.check_backfills_passed(topic, *offset)?,
            _ => {}
        }

        // In RabbitMQ, not even an administrator may change the exclusive queue of a connection.
        let may_change_all =
            || self.dialect == Dialect::Native && self.caller.may(OnAllNames(Administer, self.vhost));
        match changed_queue(op) {
            Some(queue) if !may_change_all() => Ok(state.check_owner(queue, self.owner)?),
            _ => Ok(()),
        }
    }

    /// A topic that routes by hashes ignores the filters of its bindings, so they need all routing keys.
    fn check_hash_binding(&self, state: &VhostState, topic: &TopicName) -> Result<(), Refusal> {
        if state.topic_config(topic.as_str()).is_none_or(|config| config.routing != Routing::Hash) {
            return Ok(());
        }
        self.caller.check(AllRoutingKeys(Consume, self.vhost, topic.as_str()))
    }

    /// A seek into the past reads the bound topics, also from the time before their bindings.
    fn check_replay(&self, state: &VhostState, queue: &QueueName) -> Result<(), Refusal> {
        if self.caller.may(OnAllNames(Consume, self.vhost)) && self.caller.may(Unrestricted(self.vhost)) {
            return Ok(());
        }

        let mut bindings = state.queue(queue).into_iter().flat_map(|view| view.bindings);
        let checked = bindings.try_for_each(|binding| {
            self.caller
                .authorize(self.vhost, |rules| rules.select(binding.topic.as_str(), &[binding.selector]))
        });

        // The original refusal would name a topic that the caller may not see.
        let text = "a seek into the past needs consume for each bound topic";
        checked.map_err(|_| Refusal::new(Reason::PermissionDenied, text))
    }

    /// A change can send dead letters elsewhere without naming their topic. That needs the same permissions as naming it.
    fn check_redirect(&self, state: &VhostState, op: &VhostOp) -> Result<(), Refusal> {
        let VhostOp::Configure { object: object @ Entity::Queue(queue), changes, mode, .. } = op else {
            return Ok(());
        };
        let mut changed = changes.iter().filter_map(|(key, _)| object.family().setting(key));
        if changes.target().is_some() || changed.all(|setting| setting.reach != Reach::Destination) {
            return Ok(());
        }

        let new =
            state.queue(queue).map(|old| old.declaration.changed_by(object.family(), changes)).transpose()?;
        let Some(topic) = new.and_then(|new| new.queue_config().dead_letter_topic) else { return Ok(()) };

        let changes = changes.clone().dead_letter_exchange(topic.as_str());
        let explicit = VhostOp::Configure { object: object.clone(), changes, policies: None, mode: *mode };
        self.caller.authorize(self.vhost, |rules| rules.operation(&explicit))
    }

    /// Refuses an alternate or dead-letter topic that does not exist, because its name is most likely mistyped. AMQP applications
    /// declare their exchanges in any order.
    fn check_target(
        &self,
        state: &VhostState,
        object: &Entity,
        settings: &Settings,
        may_create: bool,
    ) -> Result<(), OpError> {
        let Some(target) = settings.target().filter(|_| self.dialect == Dialect::Native) else {
            return Ok(());
        };
        let is_created =
            *object == Entity::Topic(target.clone()) || (may_create && !is_reserved(target.as_str()));

        if is_created || state.has_topic(&target) {
            Ok(())
        } else {
            Err(OpError::TopicNotFound(target.to_string()))
        }
    }
}

fn changed_queue(op: &VhostOp) -> Option<&QueueName> {
    match op {
        VhostOp::Configure { object: Entity::Queue(queue), .. }
        | VhostOp::DeleteQueue { queue, .. }
        | VhostOp::Bind { queue, .. }
        | VhostOp::Unbind { queue, .. }
        | VhostOp::SetPaused { queue, .. }
        | VhostOp::Purge { queue, .. }
        | VhostOp::Seek { queue, .. }
        | VhostOp::ResolveDeadLetters { queue, .. } => Some(queue),
        _ => None,
    }
}
