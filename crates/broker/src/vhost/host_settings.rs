//! Assigns the policies of a virtual host to its queues, exchanges and streams.

use std::sync::Arc;

use quorate_machine::{
    ConfigureMode, Declare, Entity, VhostConfig, VhostOp, VhostProperties, VhostSetting, VhostState,
};
use quorate_topology::{
    AppliedPolicies, Declaration, Family, ObjectType, Policy, PolicyKind, QueueType, Settings,
    is_collecting_queue, is_link_queue, stream_name, table,
};
use quorate_types::{DEFAULT_EXCHANGE, Refusal};

use super::ranked_policies::RankedPolicies;

/// Twice the size of a link's largest checkpoint.
const CHECKPOINT_QUEUE_BYTES_MAX: u64 = 1 << 20;
/// The limit counts only ready messages. A link consumes before it publishes, and then has one or two.
const CHECKPOINT_QUEUE_MESSAGES_MAX: u64 = 10;

/// The settings of one virtual host at one moment.
#[derive(Default)]
pub struct HostSettings {
    config: Arc<VhostConfig>,
    policies: RankedPolicies,
    operator_policies: RankedPolicies,
}

impl HostSettings {
    pub(crate) fn new(config: Arc<VhostConfig>) -> Self {
        Self {
            policies: RankedPolicies::new(&config, PolicyKind::User),
            operator_policies: RankedPolicies::new(&config, PolicyKind::Operator),
            config,
        }
    }

    /// The current settings of a virtual host, unless they are these.
    pub(crate) fn updated(&self, vhost: &VhostState) -> Option<Self> {
        let current = vhost.vhost_config();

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

    /// Gives a declaration the default type of the virtual host and its policies, unless it is complete already.
    pub(crate) fn complete(&self, declare: &mut Declare) {
        if std::mem::replace(&mut declare.is_complete, true) {
            return;
        }

        let family = declare.object.family();
        let mut declaration = std::mem::take(&mut declare.declaration);
        if family == Family::Queue {
            // As in RabbitMQ, a temporary queue stays a classic one.
            let is_temporary =
                declare.owner.is_some() || declaration.is_auto_delete() || !declaration.is_durable();
            let default = self.properties().default_queue_type.filter(|_| !is_temporary);
            declaration = declaration.or_type(default.unwrap_or(QueueType::Classic).name());
        }

        let policies = self.policies_of(&declare.object, &declaration);
        declare.declaration = declaration.with_first_policies(family, policies);
    }

    /// The operation that assigns the policies to an existing object. `None` if it is up to date.
    pub(crate) fn assign_policies(&self, object: Entity, declaration: &Declaration) -> Option<VhostOp> {
        let policies = self.policies_of(&object, declaration);

        (policies != declaration.policies).then(|| VhostOp::Configure {
            object,
            changes: Settings::new(),
            policies: Some(Box::new(policies)),
            mode: ConfigureMode::AllowDeletion,
        })
    }

    /// All policies of a kind whose patterns match a name, in the order of their precedence.
    pub(crate) fn matching(&self, kind: PolicyKind, name: &str, object: ObjectType) -> Vec<&Policy> {
        match kind {
            PolicyKind::User => self.policies.find_all(name, object),
            PolicyKind::Operator => self.operator_policies.find_all(name, object),
        }
    }

    /// The policies that an object should have.
    pub(crate) fn policies_of(&self, object: &Entity, declaration: &Declaration) -> AppliedPolicies {
        let object_type = declaration.object_type(object.family());
        let queue_type = declaration.queue_type();
        let name = match object {
            Entity::Topic(name) if name.as_str() == DEFAULT_EXCHANGE => return AppliedPolicies::default(),
            Entity::Topic(name) => stream_name(name.as_str()).unwrap_or(name.as_str()),
            Entity::Queue(name) if is_link_queue(name.as_str()) => {
                return AppliedPolicies::new(object_type, None, Some(&checkpoint_policy()));
            }
            Entity::Queue(_) if queue_type.is_internal() && !queue_type.is_mqtt() => {
                return AppliedPolicies::default();
            }
            Entity::Queue(name) if is_collecting_queue(name.as_str()) => {
                return self.policies_of_collecting_queue(name.as_str(), declaration);
            }
            Entity::Queue(name) => name.as_str(),
        };

        let mut policies = AppliedPolicies::new(
            object_type,
            self.policies.find(name, object_type),
            self.operator_policies.find(name, object_type),
        );
        // A policy for all exchanges also matches the alternate exchange itself.
        if policies.definition.text(table::ALTERNATE_EXCHANGE) == Some(name) {
            policies.definition = policies.definition.filtered(|key| key != table::ALTERNATE_EXCHANGE.key);
        }
        policies
    }

    /// Only a policy whose pattern begins with the first word of the name may remove the messages of a link. The length limits of
    /// other operator policies refuse new messages instead. An untrusted queue gets its operator policy in full.
    fn policies_of_collecting_queue(&self, name: &str, declaration: &Declaration) -> AppliedPolicies {
        let object = declaration.object_type(Family::Queue);
        let is_meant = |policy: &Policy| {
            name.split(['.', ':'])
                .next()
                .is_some_and(|word| policy.pattern.trim_start_matches('^').starts_with(word))
        };
        let operator_policy = self.operator_policies.find(name, object);

        let limits =
            operator_policy.filter(|policy| !is_meant(policy) && !declaration.is_untrusted()).map(|policy| {
                let definition = policy
                    .definition
                    .filtered(|key| [table::MAX_LENGTH.key, table::MAX_LENGTH_BYTES.key].contains(&key));
                Policy { definition: definition.overflow("reject-publish"), ..policy.clone() }
            });
        AppliedPolicies::new(
            object,
            self.policies.find_where(name, object, is_meant),
            limits.as_ref().or(operator_policy),
        )
    }
}

/// Replaces the policies of a checkpoint queue, because their limits or a time to live would remove the checkpoint. Any client can
/// declare such a queue, so it must be too small to be of other use.
fn checkpoint_policy() -> Policy {
    let definition = Settings::new()
        .max_length_bytes(CHECKPOINT_QUEUE_BYTES_MAX)
        .max_length(CHECKPOINT_QUEUE_MESSAGES_MAX)
        .overflow("reject-publish");

    Policy {
        kind: PolicyKind::Operator,
        name: "link-checkpoint".to_owned(),
        pattern: String::new(),
        apply_to: "queues".to_owned(),
        priority: 0,
        definition,
        chosen_by: None,
    }
}
