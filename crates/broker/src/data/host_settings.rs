//! The policies, limits and description of a virtual host. They are annotations of its default exchange's topic.

use crate::auth::NameMatcher;
use quorate_amqp::topology::{
    DEFAULT_EXCHANGE, EffectivePolicy, ObjectType, Policy, PolicyChange, PolicyKind, is_declared,
    is_reply_address, is_stream_reader, stream_name,
};
use quorate_machine::{
    AnnotationChange, Annotations, ConfigureMode, Shard, ShardOp, SubscriptionConfig, SubscriptionKind,
    TopicConfig,
};
use quorate_types::{NamePattern, Reason, Refusal, SubscriptionName, TopicName};
use serde_json::{Map, Value as Json};
use std::cmp::Reverse;

const FIELD_PREFIX: &str = "amqp.vhost.";

pub(crate) const DEFAULT_QUEUE_TYPE: &str = "default_queue_type";
/// The field that is set while a virtual host cannot be deleted.
pub const IS_PROTECTED: &str = "protected_from_deletion";
pub(crate) const MAX_CONNECTIONS: &str = "max-connections";
/// The limit on the queues of a virtual host.
pub const MAX_QUEUES: &str = "max-queues";

/// The fields that RabbitMQ calls the metadata of a virtual host.
pub(crate) const METADATA: [&str; 4] = ["description", "tags", DEFAULT_QUEUE_TYPE, IS_PROTECTED];
/// The fields that RabbitMQ calls the limits of a virtual host.
pub const LIMITS: [&str; 2] = [MAX_CONNECTIONS, MAX_QUEUES];

static NO_ANNOTATIONS: Annotations = Annotations::new();

/// The settings of one virtual host at one moment.
#[derive(Default)]
pub struct HostSettings {
    annotations: Annotations,
    policies: RankedPolicies,
    operator_policies: RankedPolicies,
}

/// The settings and annotations with which a topic or subscription is created.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewObject<C> {
    /// The settings, with the policies applied.
    pub config: C,
    /// The declaration, and the names of the applied policies.
    pub annotations: Annotations,
}

impl HostSettings {
    pub(crate) fn new(annotations: Annotations) -> Self {
        Self {
            policies: RankedPolicies::new(PolicyKind::User, &annotations),
            operator_policies: RankedPolicies::new(PolicyKind::Operator, &annotations),
            annotations,
        }
    }

    /// The current settings of a shard, if they differ from these.
    pub(crate) fn updated(&self, shard: &Shard) -> Option<Self> {
        let current = shard.topic_annotations(DEFAULT_EXCHANGE).unwrap_or(&NO_ANNOTATIONS);

        (*current != self.annotations).then(|| Self::new(current.clone()))
    }

    /// The settings as they are stored.
    pub fn annotations(&self) -> &Annotations {
        &self.annotations
    }

    /// One of [`METADATA`] and [`LIMITS`].
    pub(crate) fn field(&self, name: &str) -> Option<Json> {
        serde_json::from_str(self.annotations.get(&format!("{FIELD_PREFIX}{name}"))?).ok()
    }

    /// The named fields that are set.
    pub fn fields(&self, names: &[&str]) -> Map<String, Json> {
        names.iter().filter_map(|name| Some(((*name).to_owned(), self.field(name)?))).collect()
    }

    /// One of [`LIMITS`]. A negative number means no limit.
    pub fn limit(&self, name: &str) -> Option<u64> {
        self.field(name)?.as_u64()
    }

    /// # Errors
    /// `NAMESPACE_PROTECTED` if the virtual host is protected from deletion.
    pub(crate) fn check_unprotected(&self) -> Result<(), Refusal> {
        if self.field(IS_PROTECTED).is_some() {
            let text = "the namespace is protected from deletion: remove the protection through the management API first";
            return Err(Refusal::new(Reason::NamespaceProtected, text));
        }
        Ok(())
    }

    /// The change that sets a field, or that removes it with `None`.
    pub fn set_field(name: &str, value: Option<Json>) -> AnnotationChange {
        AnnotationChange { key: format!("{FIELD_PREFIX}{name}"), value: value.map(|value| value.to_string()) }
    }

    /// The declared type of a queue with these annotations, or else the virtual host's default type.
    pub fn queue_type(&self, annotations: &Annotations) -> ObjectType {
        ObjectType::of_queue(annotations, self.field(DEFAULT_QUEUE_TYPE).as_ref().and_then(Json::as_str))
    }

    /// Applies the policies to a queue that is about to be created.
    pub fn new_queue(
        &self,
        name: &SubscriptionName,
        mut config: SubscriptionConfig,
        annotations: Annotations,
    ) -> NewObject<SubscriptionConfig> {
        let policy = self.policy_of_queue(name, &annotations);
        config.kind = policy.kind_of_new_queue(&config);

        match policy.change_queue(config.kind, &annotations) {
            Some(change) => NewObject {
                config: config.with(&change.settings),
                annotations: annotations.with(&change.annotations),
            },
            None => NewObject { config, annotations },
        }
    }

    /// Applies the policies to an exchange or a stream that is about to be created.
    pub fn new_topic(
        &self,
        name: &TopicName,
        config: TopicConfig,
        annotations: Annotations,
    ) -> NewObject<TopicConfig> {
        match self.policy_of_topic(name, &annotations).change_topic(name.as_str(), &annotations) {
            Some(change) => NewObject {
                config: config.with(&change.settings),
                annotations: annotations.with(&change.annotations),
            },
            None => NewObject { config, annotations },
        }
    }

    /// The operation that applies the policies to an existing queue. `None` if the queue is up to date.
    pub(crate) fn configure_queue(
        &self,
        name: &SubscriptionName,
        kind: SubscriptionKind,
        annotations: &Annotations,
    ) -> Option<ShardOp> {
        let PolicyChange { settings, annotations } =
            self.policy_of_queue(name, annotations).change_queue(kind, annotations)?;

        Some(ShardOp::ConfigureSubscription {
            subscription: name.clone(),
            settings,
            annotations,
            mode: ConfigureMode::AllowDeletion,
        })
    }

    /// The operation that applies the policies to an existing exchange or stream. `None` if it is up to date.
    pub(crate) fn configure_topic(&self, name: &TopicName, annotations: &Annotations) -> Option<ShardOp> {
        let PolicyChange { settings, annotations } =
            self.policy_of_topic(name, annotations).change_topic(name.as_str(), annotations)?;

        Some(ShardOp::ConfigureTopic {
            topic: name.clone(),
            settings,
            annotations,
            mode: ConfigureMode::AllowDeletion,
        })
    }

    /// The queues that the server creates for streams and direct replies have no policy: a limit would drop their messages.
    fn policy_of_queue(&self, name: &SubscriptionName, annotations: &Annotations) -> EffectivePolicy {
        if is_stream_reader(name.as_str()) || is_reply_address(name) {
            return EffectivePolicy::default();
        }

        self.policy_of(name.as_str(), self.queue_type(annotations), annotations)
    }

    fn policy_of_topic(&self, name: &TopicName, annotations: &Annotations) -> EffectivePolicy {
        match stream_name(name.as_str()) {
            Some(stream) => self.policy_of(stream, ObjectType::Stream, annotations),
            None if name.as_str() == DEFAULT_EXCHANGE => EffectivePolicy::default(),
            None => self.policy_of(name.as_str(), ObjectType::Exchange, annotations),
        }
    }

    /// An object that was created over gRPC has no arguments to return to when a policy is deleted, so it has no policy.
    fn policy_of(&self, name: &str, object: ObjectType, annotations: &Annotations) -> EffectivePolicy {
        if !is_declared(annotations) {
            return EffectivePolicy::default();
        }

        EffectivePolicy::new(
            object,
            annotations,
            self.policies.find(name, object),
            self.operator_policies.find(name, object),
        )
    }
}

/// The policies of one kind with their compiled patterns, by descending priority and then by name.
#[derive(Default)]
struct RankedPolicies(Vec<(Policy, NameMatcher)>);

impl RankedPolicies {
    fn new(kind: PolicyKind, annotations: &Annotations) -> Self {
        let mut policies = Vec::new();
        for policy in kind.stored(annotations) {
            // Unlike an empty permission, an empty pattern matches every name.
            let pattern = if policy.pattern.is_empty() {
                NamePattern::all()
            } else {
                NamePattern::Regex(policy.pattern.clone())
            };
            policies.push((policy, NameMatcher::new(pattern)));
        }

        policies.sort_by_key(|(policy, _)| Reverse(policy.priority));
        Self(policies)
    }

    fn find(&self, name: &str, object: ObjectType) -> Option<&Policy> {
        self.0
            .iter()
            .find(|(policy, names)| policy.applies_to(object) && names.matches(name))
            .map(|(policy, _)| policy)
    }
}

/// The refusal of a queue that would exceed [`MAX_QUEUES`].
pub fn queue_limit_reached(limit: u64) -> Refusal {
    let text = format!("the queue limit ({limit}) is reached: delete a queue, or raise {MAX_QUEUES}");
    Refusal::new(Reason::LimitReached, text)
}
