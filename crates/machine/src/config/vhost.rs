//! The settings that belong to a virtual host as a whole: its policies, its limits and its description.

use quorate_topology::{Policy, PolicyKind, QueueType};
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::KeyHash;

/// The settings of a virtual host. A copy shares the policies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VhostConfig {
    /// The settings other than policies. They share one row.
    pub properties: VhostProperties,
    /// By [`policy_key`]. Each has a row of its own.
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

impl VhostConfig {
    /// The policies of one kind, sorted by name.
    pub fn policies(&self, kind: PolicyKind) -> Vec<&Arc<Policy>> {
        let mut policies: Vec<_> = self.policies.values().filter(|policy| policy.kind == kind).collect();
        policies.sort_unstable_by_key(|policy| &policy.name);
        policies
    }

    /// Looks up a policy.
    pub fn policy(&self, kind: PolicyKind, name: &str) -> Option<&Arc<Policy>> {
        self.policies.get(&policy_key(kind, name))
    }

    /// Applies a change, and returns the change that would undo it.
    pub fn replace(&mut self, setting: VhostSetting) -> VhostSetting {
        use VhostSetting as Setting;
        use std::mem::replace;

        let own = &mut self.properties;
        match setting {
            Setting::Policy(policy) => {
                let deletion = Setting::NoPolicy(policy.kind, policy.name.clone());
                self.policies
                    .insert(policy_key(policy.kind, &policy.name), policy)
                    .map_or(deletion, Setting::Policy)
            }
            Setting::NoPolicy(kind, ref name) => {
                self.policies.remove(&policy_key(kind, name)).map_or(setting, Setting::Policy)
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

/// Identifies a policy. The key of a row has a fixed size, so it cannot hold the name.
pub(crate) fn policy_key(kind: PolicyKind, name: &str) -> KeyHash {
    KeyHash::of(&[&[kind as u8], name.as_bytes()].concat())
}
