//! Assigns the policies of a virtual host to its queues, exchanges and streams.

use std::sync::Arc;

use quorate_amqp::topology::{
    DEFAULT_EXCHANGE, EffectivePolicy, ObjectType, PolicyChange, QueueDeclaration, is_declared,
    is_link_queue, stream_name,
};
use quorate_machine::{
    Annotations, ConfigureMode, Policy, PolicyKind, PolicyValue, QueueConfig, QueueType, Shard, ShardOp,
    TopicConfig, VhostConfig, VhostProperties, VhostSetting,
};
use quorate_types::{QueueName, Refusal, TopicName};

use super::ranked_policies::RankedPolicies;

/// Twice the size of a link's largest checkpoint.
const CHECKPOINT_QUEUE_BYTES_MAX: i64 = 1 << 20;
/// The limit counts only ready messages. A link consumes before it publishes, and then has one or two.
const CHECKPOINT_QUEUE_MESSAGES_MAX: i64 = 10;

/// The settings of one virtual host at one moment.
#[derive(Default)]
pub struct HostSettings {
    config: Arc<VhostConfig>,
    policies: RankedPolicies,
    operator_policies: RankedPolicies,
}

/// The settings and annotations with which a topic or queue is created.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewObject<C> {
    /// The declared settings, with the policies attached.
    pub config: C,
    /// The declaration, and the names of the applied policies.
    pub annotations: Annotations,
}

impl HostSettings {
    pub(crate) fn new(config: Arc<VhostConfig>) -> Self {
        Self {
            policies: RankedPolicies::new(&config, PolicyKind::User),
            operator_policies: RankedPolicies::new(&config, PolicyKind::Operator),
            config,
        }
    }

    /// The current settings of a shard, unless they are these.
    pub(crate) fn updated(&self, shard: &Shard) -> Option<Self> {
        let current = shard.vhost_config();

        (!Arc::ptr_eq(current, &self.config)).then(|| Self::new(Arc::clone(current)))
    }

    /// The settings after these changes.
    pub(crate) fn with(&self, changes: &[VhostSetting]) -> Self {
        let mut config = VhostConfig::clone(&self.config);
        for change in changes {
            config.replace(change.clone());
        }

        Self::new(Arc::new(config))
    }

    /// Refuses new policies whose patterns would make it slow to find the policy of a name.
    pub(crate) fn check_cost_of(&self, changes: &[VhostSetting]) -> Result<(), Refusal> {
        if !changes.iter().any(|change| matches!(change, VhostSetting::Policy(_))) {
            return Ok(());
        }

        let changed = self.with(changes);
        changed.policies.check_cost()?;
        changed.operator_policies.check_cost()
    }

    /// The settings as they are stored.
    pub fn config(&self) -> &VhostConfig {
        &self.config
    }

    /// The limits and the description.
    pub fn properties(&self) -> &VhostProperties {
        &self.config.properties
    }

    /// Applies the default type and the policies to an AMQP queue that is about to be created.
    pub fn new_queue(
        &self,
        name: &QueueName,
        mut config: QueueConfig,
        annotations: Annotations,
    ) -> NewObject<QueueConfig> {
        if QueueDeclaration::takes_default_type(&config, &annotations) {
            config.queue_type = self.properties().default_queue_type.unwrap_or(config.queue_type);
        }
        config.kind = self.policy_of_queue(name, &config, &annotations).kind_of_new_queue(&config);

        self.apply_policies(name, config, annotations)
    }

    /// Applies the policies to a queue whose type and kind are decided.
    pub(crate) fn apply_policies(
        &self,
        name: &QueueName,
        config: QueueConfig,
        annotations: Annotations,
    ) -> NewObject<QueueConfig> {
        match self.policy_of_queue(name, &config, &annotations).change_queue(&config, &annotations) {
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
        match self.policy_of_topic(name, &annotations).change_topic(name.as_str(), &config, &annotations) {
            Some(change) => NewObject {
                config: config.with(&change.settings),
                annotations: annotations.with(&change.annotations),
            },
            None => NewObject { config, annotations },
        }
    }

    /// Applies the policies to an object that an operation creates without an AMQP declaration.
    pub(crate) fn add_policies(&self, op: &mut ShardOp) {
        match op {
            ShardOp::CreateTopic { topic, config, annotations } if !is_declared(annotations) => {
                NewObject { config: *config, annotations: *annotations } =
                    self.new_topic(topic, config.clone(), annotations.clone());
            }
            ShardOp::CreateQueue { queue, config, annotations, .. } if !is_declared(annotations) => {
                NewObject { config: **config, annotations: *annotations } =
                    self.apply_policies(queue, *config.clone(), annotations.clone());
            }
            _ => {}
        }
    }

    /// The operation that applies the policies to an existing queue. `None` if the queue is up to date.
    pub(crate) fn configure_queue(
        &self,
        name: &QueueName,
        declared: &QueueConfig,
        annotations: &Annotations,
    ) -> Option<ShardOp> {
        let PolicyChange { settings, annotations } =
            self.policy_of_queue(name, declared, annotations).change_queue(declared, annotations)?;

        Some(ShardOp::ConfigureQueue {
            queue: name.clone(),
            settings,
            annotations,
            mode: ConfigureMode::AllowDeletion,
        })
    }

    /// The operation that applies the policies to an existing exchange or stream. `None` if it is up to date.
    pub(crate) fn configure_topic(
        &self,
        name: &TopicName,
        declared: &TopicConfig,
        annotations: &Annotations,
    ) -> Option<ShardOp> {
        let PolicyChange { settings, annotations } =
            self.policy_of_topic(name, annotations).change_topic(name.as_str(), declared, annotations)?;

        Some(ShardOp::ConfigureTopic {
            topic: name.clone(),
            settings,
            annotations,
            mode: ConfigureMode::AllowDeletion,
        })
    }

    /// A queue without an AMQP type counts as a classic queue.
    fn policy_of_queue(
        &self,
        name: &QueueName,
        config: &QueueConfig,
        annotations: &Annotations,
    ) -> EffectivePolicy {
        match config.queue_type {
            _ if is_link_queue(name.as_str()) => {
                EffectivePolicy::new(ObjectType::ClassicQueue, annotations, None, Some(&checkpoint_policy()))
            }
            QueueType::Native | QueueType::Classic | QueueType::MqttSession | QueueType::MqttShare => {
                self.policy_of(name.as_str(), ObjectType::ClassicQueue, annotations)
            }
            QueueType::Quorum => self.policy_of(name.as_str(), ObjectType::QuorumQueue, annotations),
            QueueType::Reply | QueueType::StreamReader | QueueType::Delay => EffectivePolicy::default(),
        }
    }

    fn policy_of_topic(&self, name: &TopicName, annotations: &Annotations) -> EffectivePolicy {
        match stream_name(name.as_str()) {
            Some(stream) => self.policy_of(stream, ObjectType::Stream, annotations),
            None if name.as_str() == DEFAULT_EXCHANGE => EffectivePolicy::default(),
            None => self.policy_of(name.as_str(), ObjectType::Exchange, annotations),
        }
    }

    fn policy_of(&self, name: &str, object: ObjectType, annotations: &Annotations) -> EffectivePolicy {
        EffectivePolicy::new(
            object,
            annotations,
            self.policies.find(name, object),
            self.operator_policies.find(name, object),
        )
    }
}

/// Replaces the policies of a checkpoint queue, because their limits or a time to live would remove the checkpoint. Any client can
/// declare such a queue, so it must be too small to be of other use.
fn checkpoint_policy() -> Policy {
    let definition = [
        ("max-length-bytes".to_owned(), PolicyValue::Integer(CHECKPOINT_QUEUE_BYTES_MAX)),
        ("max-length".to_owned(), PolicyValue::Integer(CHECKPOINT_QUEUE_MESSAGES_MAX)),
        ("overflow".to_owned(), PolicyValue::Text("reject-publish".into())),
    ];

    Policy {
        kind: PolicyKind::Operator,
        name: "link-checkpoint".to_owned(),
        pattern: String::new(),
        apply_to: "queues".to_owned(),
        priority: 0,
        definition: definition.into(),
    }
}
