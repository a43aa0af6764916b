//! Finds the queues and exchanges that a policy federates.

use super::NAME_PREFIX;
use quorate_machine::{LinkKind, VhostState};
use quorate_topology::{Arguments, Declaration, Family, QueueType, Upstreams, is_reserved};
use quorate_types::{QueueId, QueueName, TopicName, UserName};

/// A federated queue or exchange.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct FederatedObject {
    pub(super) target: Target,
    pub(super) upstreams: Upstreams,
    /// See [`quorate_topology::Policy::chosen_by`].
    pub(super) chosen_by: Option<UserName>,
}

/// The local object, and how the link declares it at an upstream that lacks it.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Target {
    Queue(QueueName, Shape),
    Exchange(TopicName, Shape),
}

/// The parts of a declaration that must be equal if an application at the upstream repeats it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Shape {
    pub(super) kind: String,
    pub(super) is_durable: bool,
    pub(super) is_auto_delete: bool,
    pub(super) arguments: Arguments,
}

impl Shape {
    pub(super) fn of(declaration: &Declaration, family: Family) -> Self {
        // The upstream can be RabbitMQ, which knows neither the type of a standard queue nor its defaults.
        let is_standard = family == Family::Queue && declaration.queue_type() == QueueType::Standard;

        Self {
            kind: declaration.type_name(family).to_owned(),
            is_durable: declaration.is_durable(),
            is_auto_delete: declaration.is_auto_delete(),
            arguments: if is_standard {
                Arguments::new()
            } else {
                declaration.first.without_annotations().to_arguments(family)
            },
        }
    }
}

impl FederatedObject {
    /// Visits every queue and topic, unless the virtual host has no upstream.
    pub(crate) fn find_all(vhost: &VhostState) -> Vec<Self> {
        let links = vhost.links();
        if !links.iter().chain(links.deleted()).any(|row| row.key.kind == LinkKind::FederationUpstream) {
            return Vec::new();
        }

        let exchanges = vhost.topic_names().filter_map(|name| Self::exchange(vhost, name));
        let queues = vhost.queues_after(QueueId::default()).filter_map(|(_, name)| Self::queue(vhost, name));
        exchanges.chain(queues).collect()
    }

    /// A link cannot publish to an internal exchange.
    fn exchange(vhost: &VhostState, name: &TopicName) -> Option<Self> {
        let declaration = vhost.topic_declaration(name.as_str())?;
        let policies = &declaration.policies;
        let upstreams = policies.upstreams()?;
        let config = vhost.topic_config(name.as_str())?;

        (!config.is_internal).then(|| Self {
            target: Target::Exchange(name.clone(), Shape::of(declaration, Family::Topic)),
            upstreams,
            chosen_by: policies.chosen_by.clone(),
        })
    }

    /// Each temporary queue would leave a durable one at the upstream.
    fn queue(vhost: &VhostState, name: &QueueName) -> Option<Self> {
        let declaration = vhost.queue_declaration(name.as_str())?;
        let upstreams = declaration.policies.upstreams()?;

        let lifetime = &vhost.config_of_queue(name.as_str())?.lifetime;
        if lifetime.owner.is_some() || lifetime.delete_when_unused || declaration.queue_type().is_mqtt() {
            return None;
        }
        if is_reserved(name.as_str()) || name.as_str().starts_with(NAME_PREFIX) {
            return None;
        }
        Some(Self {
            target: Target::Queue(name.clone(), Shape::of(declaration, Family::Queue)),
            upstreams,
            chosen_by: declaration.policies.chosen_by.clone(),
        })
    }
}

impl Target {
    /// The word for the object, which is also the key with which an upstream gives it another name.
    pub(super) fn noun(&self) -> &'static str {
        match self {
            Self::Queue(..) => "queue",
            Self::Exchange(..) => "exchange",
        }
    }

    pub(super) fn name(&self) -> &str {
        match self {
            Self::Queue(name, _) => name.as_str(),
            Self::Exchange(name, _) => name.as_str(),
        }
    }
}
