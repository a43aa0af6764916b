//! The settings that belong to a virtual host as a whole: its policies, its limits and its description.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{KeyHash, QueueType};

/// The settings of a virtual host with one shard. A copy shares the policies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VhostConfig {
    /// The settings other than policies. They share one row.
    pub properties: VhostProperties,
    /// By [`PolicyKind::key`]. Each has a row of its own.
    pub(crate) policies: BTreeMap<KeyHash, Arc<Policy>>,
}

/// The limits and the description of a virtual host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VhostProperties {
    /// The most queues and streams, without [internal](QueueType::is_internal) ones. A negative number means no limit.
    pub queues_max: Option<i64>,
    /// The most connections to each node. A negative number means no limit.
    pub connections_max: Option<i64>,
    /// Whether the virtual host cannot be deleted, or replaced by a restore.
    pub is_protected: bool,
    /// The type of an AMQP queue whose declaration names none.
    pub default_queue_type: Option<QueueType>,
    /// A text for people.
    pub description: String,
    /// Labels for people and their tools.
    pub tags: Vec<String>,
}

/// A change of a [`VhostConfig`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VhostSetting {
    /// Adds a policy, or replaces the one with the same kind and name.
    Policy(Arc<Policy>),
    /// Deletes the policy with this kind and name, if it exists.
    NoPolicy(PolicyKind, String),
    /// Sets [`VhostProperties::queues_max`].
    QueuesMax(Option<i64>),
    /// Sets [`VhostProperties::connections_max`].
    ConnectionsMax(Option<i64>),
    /// Sets [`VhostProperties::is_protected`].
    Protected(bool),
    /// Sets [`VhostProperties::default_queue_type`].
    DefaultQueueType(Option<QueueType>),
    /// Sets [`VhostProperties::description`].
    Description(String),
    /// Sets [`VhostProperties::tags`].
    Tags(Vec<String>),
}

/// Settings for all objects whose names match a pattern (<https://www.rabbitmq.com/docs/policies>).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The set to which the policy belongs.
    pub kind: PolicyKind,
    /// The name, which is unique in the set.
    pub name: String,
    /// A regular expression that can match anywhere in a name.
    pub pattern: String,
    /// `all`, `exchanges`, `queues`, `classic_queues`, `quorum_queues` or `streams`.
    pub apply_to: String,
    /// Of the matching policies in a set, only the one with the highest priority applies.
    pub priority: i64,
    /// RabbitMQ's keys, and their values.
    pub definition: BTreeMap<String, PolicyValue>,
}

/// The two sets of policies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyKind {
    /// An ordinary policy.
    User,
    /// A policy that sets upper limits, which neither settings nor ordinary policies can raise.
    Operator,
}

/// The value of a key in a [`Policy`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyValue {
    /// A switch.
    Flag(bool),
    /// A count, a size in bytes, or a time in milliseconds.
    Integer(i64),
    /// A name, or one of several choices.
    Text(String),
}

impl VhostConfig {
    /// The policies of one kind, sorted by name.
    pub fn policies(&self, kind: PolicyKind) -> Vec<&Arc<Policy>> {
        let mut policies: Vec<_> = self.policies.values().filter(|policy| policy.kind == kind).collect();
        policies.sort_unstable_by_key(|policy| &policy.name);
        policies
    }

    /// Looks up a policy.
    pub fn policy(&self, kind: PolicyKind, name: &str) -> Option<&Arc<Policy>> {
        self.policies.get(&kind.key(name))
    }

    /// Applies a change, and returns the change that would undo it.
    pub fn replace(&mut self, setting: VhostSetting) -> VhostSetting {
        use VhostSetting as Setting;
        use std::mem::replace;

        let own = &mut self.properties;
        match setting {
            Setting::Policy(policy) => {
                let deletion = Setting::NoPolicy(policy.kind, policy.name.clone());
                self.policies.insert(policy.kind.key(&policy.name), policy).map_or(deletion, Setting::Policy)
            }
            Setting::NoPolicy(kind, ref name) => {
                self.policies.remove(&kind.key(name)).map_or(setting, Setting::Policy)
            }
            Setting::QueuesMax(max) => Setting::QueuesMax(replace(&mut own.queues_max, max)),
            Setting::ConnectionsMax(max) => Setting::ConnectionsMax(replace(&mut own.connections_max, max)),
            Setting::Protected(is_set) => Setting::Protected(replace(&mut own.is_protected, is_set)),
            Setting::DefaultQueueType(new) => {
                Setting::DefaultQueueType(replace(&mut own.default_queue_type, new))
            }
            Setting::Description(text) => Setting::Description(replace(&mut own.description, text)),
            Setting::Tags(tags) => Setting::Tags(replace(&mut own.tags, tags)),
        }
    }
}

impl PolicyKind {
    /// Identifies the policy of this kind with a name. The key of a row has a fixed size, so it cannot hold the name.
    pub(crate) fn key(self, name: &str) -> KeyHash {
        KeyHash::of(&[&[self as u8], name.as_bytes()].concat())
    }
}
