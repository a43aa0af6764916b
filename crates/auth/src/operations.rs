//! The permissions that each operation of a virtual host, and each setting, requires in every protocol.
//!
//! Grants govern names: a user who may consume from a queue receives whatever is in it. Topic permissions govern routing keys. An
//! operation whose effect is not confined to some keys therefore needs all keys of its topic.

use super::Requirement::{
    self, AllRoutingKeys, ChangePolicies, Global, Membership, OnAllNames, OnName, OnPattern, OnRoutingKey,
    OneOfOnName,
};
use quorate_machine::{
    DeadLetterAction, DeadLetterSource, Entity, MqttOp, Publishes, VhostOp, delayed_topic,
};
use quorate_topology::{Reach, Settings, stream_name};
use quorate_types::Permission::{self, Administer, Configure, Consume, Publish};
use quorate_types::mqtt::{ClientId, TOPIC, TopicFilter, TopicPath, is_reserved_queue};
use quorate_types::{DEFAULT_EXCHANGE, Filter, FilterKind, Selector, routing_keys};

/// The vocabulary of grants that the users of a protocol expect. It matters only for bindings and purges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Each of these changes needs `configure`.
    Native,
    /// A binding writes to its destination, and a purge reads (<https://www.rabbitmq.com/docs/access-control#authorisation>).
    RabbitMq,
}

/// Passes the requirements of an action to `check`. Each method returns the first error that decides the action.
pub struct Rules<'a, E> {
    /// The virtual host of the action.
    pub vhost: &'a str,
    /// The dialect of the client's protocol.
    pub dialect: Dialect,
    /// Set for an MQTT client.
    pub client_id: Option<&'a ClientId>,
    /// Tests one requirement. It must not log, because an action can succeed although one test has failed.
    pub check: &'a dyn Fn(Requirement<'_>) -> Result<(), E>,
}

impl<E> Rules<'_, E> {
    /// Checks an operation. The match has no wildcard, so that each new operation needs a decision.
    #[expect(clippy::too_many_lines, reason = "one arm for each operation")]
    pub fn operation(&self, op: &VhostOp) -> Result<(), E> {
        let vhost = self.vhost;

        match op {
            VhostOp::Declare(declare) => {
                self.settings(&declare.object, &declare.declaration.current)?;
                declare
                    .bindings
                    .iter()
                    .try_for_each(|(topic, selectors)| self.select(topic.as_str(), selectors))
            }
            VhostOp::Configure { object, changes, .. } => {
                self.settings(object, changes)?;
                self.all_keys_of(object)
            }
            VhostOp::DeleteTopic { topic, .. } | VhostOp::Cancel { topic, .. } => {
                self.control(topic.as_str())
            }
            VhostOp::Bind { topic, queue, selectors, .. } => {
                self.binding(topic.as_str(), queue.as_str(), selectors)
            }
            VhostOp::BindTopic { from, to, selectors } => {
                self.topic_binding(from.as_str(), to.as_str(), selectors)?;
                self.need(AllRoutingKeys(Publish, vhost, to.as_str()))
            }

            // A user who may configure a queue could also delete it.
            VhostOp::Unbind { topic, queue, selector } => match self.dialect {
                Dialect::Native => self.on(Configure, queue.as_str()),
                Dialect::RabbitMq => {
                    self.binding(topic.as_str(), queue.as_str(), std::slice::from_ref(selector))
                }
            },
            VhostOp::UnbindTopic { from, to, selector } => {
                match self.dialect {
                    Dialect::Native => self.on(Configure, from.as_str())?,
                    Dialect::RabbitMq => self.topic_binding(from.as_str(), to.as_str(), &[])?,
                }
                self.filter(from.as_str(), &selector.filter)?;
                self.need(AllRoutingKeys(Publish, vhost, to.as_str()))
            }

            VhostOp::Publish(publishes) => self.publishes(publishes),
            VhostOp::Commit(commit) => {
                commit.settles.iter().try_for_each(|settle| self.on(Consume, settle.queue.as_str()))?;
                self.publishes(&commit.publishes)
            }
            VhostOp::SettleAndPublish(both) => self.publishes(&both.publishes),
            VhostOp::Attach { queue, mode, .. } => {
                self.on(Consume, queue.as_str())?;

                // The consumer of a link has no timeout and no delivery limit. So its user must be able to change these settings.
                let lifts_limits = mode.only_forwards() && self.need(ChangePolicies(vhost)).is_err();
                if lifts_limits { self.on(Configure, queue.as_str()) } else { Ok(()) }
            }
            // These name a consumer of the same client, which is closed when it loses its permission.
            VhostOp::Detach { .. }
            | VhostOp::SetCredit { .. }
            | VhostOp::ReportSent { .. }
            | VhostOp::ResizeWindow { .. }
            | VhostOp::MakePassive { .. }
            | VhostOp::Pull { .. }
            | VhostOp::Settle { .. } => Ok(()),

            VhostOp::RenewQueue { queue, .. } => self.inspect(queue.as_str()),
            // A reader cannot consume these queues, so it may not empty them.
            VhostOp::Purge { queue, .. }
                if delayed_topic(queue.as_str()).is_some() || is_reserved_queue(queue.as_str()) =>
            {
                self.on(Configure, queue.as_str())
            }
            VhostOp::Purge { queue, .. } => self.on(self.configure_or(Consume), queue.as_str()),
            // The messages return to the queues in which they have failed, and only the virtual host knows those.
            VhostOp::ResolveDeadLetters {
                queue,
                source: DeadLetterSource::Queued,
                action: DeadLetterAction::Redrive,
                ..
            } => {
                self.need(OnAllNames(Configure, vhost))?;
                self.on(Configure, queue.as_str())
            }
            VhostOp::DeleteQueue { queue, .. }
            | VhostOp::SetPaused { queue, .. }
            | VhostOp::Seek { queue, .. }
            | VhostOp::PreviewSeek { queue, .. }
            | VhostOp::ResolveDeadLetters { queue, .. } => self.on(Configure, queue.as_str()),

            VhostOp::Mqtt(op) => self.mqtt(op),
            VhostOp::ChangeLink(_) => self.need(ChangePolicies(vhost)),

            // A node submits these itself: as the leader, or for a call of `api::calls`.
            VhostOp::Backfill { .. }
            | VhostOp::Rewrite(_)
            | VhostOp::MoveDeadLetters { .. }
            | VhostOp::Measure { .. }
            | VhostOp::Close { .. }
            | VhostOp::CloseForRestore { .. }
            | VhostOp::Open { .. }
            | VhostOp::PauseLinks
            | VhostOp::BeginTimeline { .. }
            | VhostOp::Restore(_)
            | VhostOp::ConfigureVhost(_) => self.need(Global(Administer)),
        }
    }

    /// Checks a passive declaration, for which any permission of an application is enough.
    pub fn inspect(&self, name: &str) -> Result<(), E> {
        self.need(OneOfOnName(&Permission::MESSAGING, self.vhost, name))
    }

    /// Checks one message with its [routing key list](quorate_types::ROUTING_KEY_SEPARATOR).
    pub fn publish(&self, topic: &str, routing_key_list: &str) -> Result<(), E> {
        self.write(topic)?;
        routing_keys(routing_key_list)
            .try_for_each(|key| self.need(OnRoutingKey(Publish, self.vhost, topic, key)))
    }

    /// Checks that an MQTT client may keep a session. As in RabbitMQ, these are permissions for its queue.
    pub fn session(&self) -> Result<(), E> {
        let Some(queue) = self.client_id.map(ClientId::queue_name) else {
            return self.need(Global(Administer));
        };

        self.on(Configure, queue.as_str())?;
        self.on(Consume, queue.as_str())
    }

    /// Checks that an MQTT client may receive a name. `None` stands for all names.
    pub fn receive(&self, name: Option<&TopicPath>) -> Result<(), E> {
        self.on(Consume, TOPIC)?;

        match name {
            Some(name) => self.need(OnRoutingKey(Consume, self.vhost, TOPIC, name.routing_key().as_str())),
            None => self.need(AllRoutingKeys(Consume, self.vhost, TOPIC)),
        }
    }

    /// Checks a name for a subscriber with these matching filters. An expression that spells out a wildcard, as `^cmd\.#$` does,
    /// stands for the names of that filter.
    pub fn receive_through<'f>(
        &self,
        name: &TopicPath,
        filters: impl Iterator<Item = &'f TopicFilter>,
    ) -> Result<(), E> {
        /// Limits the time for a forbidden name, which thousands of filters can match.
        const FILTERS_MAX: usize = 32;

        self.on(Consume, TOPIC)?;
        let Err(denial) = self.receive(Some(name)) else { return Ok(()) };

        let is_spelled_out = filters.take(FILTERS_MAX).map(TopicFilter::binding).any(|binding| {
            let without_wildcards = binding.as_str().replace(['*', '#'], "~");

            self.need(OnRoutingKey(Consume, self.vhost, TOPIC, &without_wildcards)).is_err()
                && self.need(OnPattern(self.vhost, TOPIC, binding.as_str())).is_ok()
        });
        if is_spelled_out { Ok(()) } else { Err(denial) }
    }

    /// Checks an MQTT subscription. A session can leave out single names later. A member of a shared subscription takes its messages
    /// from the other members, so it needs all of them.
    pub fn subscription(&self, filter: &TopicFilter) -> Result<(), E> {
        self.session()?;
        self.on(Consume, TOPIC)?;

        let binding = filter.binding();
        let Some(queue) = filter.share_queue() else {
            return self.need(OnRoutingKey(Consume, self.vhost, TOPIC, binding.as_str()));
        };
        self.need(Membership(self.vhost, queue.as_str()))?;
        self.filter(TOPIC, &binding)
    }

    fn mqtt(&self, op: &MqttOp) -> Result<(), E> {
        match op {
            // A client that only publishes, and leaves no session behind, needs no permission for a queue.
            MqttOp::Connect(connect) => {
                if connect.expiry_secs > 0 {
                    self.session()?;
                }
                connect
                    .will
                    .iter()
                    .try_for_each(|will| self.publish(TOPIC, will.topic.routing_key().as_str()))
            }
            MqttOp::Subscribe { subscription, .. } => self.subscription(&subscription.filter),
            MqttOp::Publish { publishes, .. } | MqttOp::PublishWill { publishes, .. } => {
                self.publishes(publishes)
            }
            MqttOp::DeleteRetained { .. } => self.control(TOPIC),

            // These concern only the client's own session.
            MqttOp::Configure { .. }
            | MqttOp::Unsubscribe { .. }
            | MqttOp::Handshake { .. }
            | MqttOp::Unpark { .. }
            | MqttOp::RequestFlush { .. }
            | MqttOp::ConfirmFlush { .. } => Ok(()),
        }
    }

    fn settings(&self, object: &Entity, settings: &Settings) -> Result<(), E> {
        self.on(Configure, object.name())?;

        let mut known = settings.iter().filter_map(|(key, _)| object.family().setting(key));
        known.try_for_each(|setting| match setting.reach {
            Reach::Object => Ok(()),
            Reach::AllMessages => self.all_keys_of(object),
            Reach::Destination => settings.target().map_or(Ok(()), |to| self.forward(object, to.as_str())),
        })
    }

    /// `write` for a stream only allows binding it. A publish to it needs the same as one to any queue.
    fn write(&self, topic: &str) -> Result<(), E> {
        self.on(Publish, topic)?;
        stream_name(topic).map_or(Ok(()), |name| self.publish(DEFAULT_EXCHANGE, name))
    }

    /// A forwarded message can have any routing key.
    fn forward(&self, from: &Entity, to: &str) -> Result<(), E> {
        self.read(from.name())?;
        self.write(to)?;

        if let Entity::Topic(topic) = from {
            self.need(AllRoutingKeys(Consume, self.vhost, topic.as_str()))?;
        }
        self.need(AllRoutingKeys(Publish, self.vhost, to))
    }

    /// Most users may use all keys of a topic, so that is tested once, and not for each message.
    fn publishes(&self, publishes: &Publishes) -> Result<(), E> {
        let mut previous = None;
        let mut has_all_keys = false;

        for publish in publishes.iter().filter(|publish| publish.fragment_bytes > 0) {
            if previous.replace(publish.topic) != Some(publish.topic) {
                self.write(publish.topic)?;
                has_all_keys = self.need(AllRoutingKeys(Publish, self.vhost, publish.topic)).is_ok();
            }
            if !has_all_keys {
                publish.runs.into_iter().try_for_each(|run| self.publish(publish.topic, run.routing_key))?;
            }
        }
        Ok(())
    }

    fn binding(&self, topic: &str, queue: &str, selectors: &[Selector]) -> Result<(), E> {
        self.on(self.configure_or(Publish), queue)?;
        self.select(topic, selectors)
    }

    fn topic_binding(&self, from: &str, to: &str, selectors: &[Selector]) -> Result<(), E> {
        if self.dialect == Dialect::Native {
            self.on(Configure, from)?;
        }
        self.on(Publish, to)?;
        self.select(from, selectors)
    }

    /// Checks that the messages which these selectors match may be read.
    pub fn select(&self, topic: &str, selectors: &[Selector]) -> Result<(), E> {
        self.read(topic)?;
        selectors.iter().try_for_each(|selector| self.filter(topic, &selector.filter))
    }

    fn read(&self, name: &str) -> Result<(), E> {
        Requirement::to_receive(self.vhost, name).try_for_each(|required| self.need(required))
    }

    fn filter(&self, topic: &str, filter: &Filter) -> Result<(), E> {
        self.need(match filter.kind() {
            FilterKind::All => AllRoutingKeys(Consume, self.vhost, topic),
            FilterKind::Pattern => OnPattern(self.vhost, topic, filter.as_str()),
            FilterKind::Exact => OnRoutingKey(Consume, self.vhost, topic, filter.as_str()),
        })
    }

    fn all_keys_of(&self, object: &Entity) -> Result<(), E> {
        match object {
            Entity::Topic(topic) => self.control(topic.as_str()),
            Entity::Queue(_) => Ok(()),
        }
    }

    /// Checks a change that concerns every message of a topic.
    fn control(&self, topic: &str) -> Result<(), E> {
        self.on(Configure, topic)?;
        [Publish, Consume]
            .into_iter()
            .try_for_each(|permission| self.need(AllRoutingKeys(permission, self.vhost, topic)))
    }

    fn configure_or(&self, in_rabbitmq: Permission) -> Permission {
        if self.dialect == Dialect::RabbitMq { in_rabbitmq } else { Configure }
    }

    fn on(&self, permission: Permission, name: &str) -> Result<(), E> {
        self.need(OnName(permission, self.vhost, name))
    }

    fn need(&self, requirement: Requirement<'_>) -> Result<(), E> {
        (self.check)(requirement)
    }
}
