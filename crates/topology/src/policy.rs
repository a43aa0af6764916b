//! Policies: settings for all queues or topics whose names match a pattern (<https://www.rabbitmq.com/docs/policies>).

use crate::table::{self, FEDERATION_UPSTREAM, FEDERATION_UPSTREAM_SET, IGNORED_POLICY_KEYS, OVERFLOW};
use crate::{Combine, Declaration, Family, ObjectType, Setting, SettingValue, Settings};
use quorate_types::{Refusal, UserName};
use serde::{Deserialize, Serialize};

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
    pub definition: Settings,
    /// The author of a policy with upstreams, if that user may use only its own upstreams.
    pub chosen_by: Option<UserName>,
}

/// The two sets of policies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyKind {
    /// An ordinary policy.
    User,
    /// A policy that sets upper limits, which neither settings nor ordinary policies can raise.
    Operator,
}

/// The policies that apply to one object. The default stands for no policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedPolicies {
    /// The name of the ordinary policy.
    pub policy: Option<String>,
    /// The name of the operator policy.
    pub operator_policy: Option<String>,
    /// The keys of both policies that such an object has.
    pub definition: Settings,
    /// See [`Policy::chosen_by`].
    pub chosen_by: Option<UserName>,
}

/// The brokers from which a federated queue or exchange receives messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Upstreams {
    /// The upstream with this name.
    One(String),
    /// The members of the upstream set with this name.
    Set(String),
    /// Every upstream of the virtual host, which is the set `all`.
    All,
}

impl Upstreams {
    /// The upstreams that the definition of a policy selects.
    pub fn of(definition: &Settings) -> Option<Self> {
        match definition.text(FEDERATION_UPSTREAM_SET) {
            Some("all") => Some(Self::All),
            Some(set) => Some(Self::Set(set.to_owned())),
            None => definition.text(FEDERATION_UPSTREAM).map(|name| Self::One(name.to_owned())),
        }
    }
}

impl Policy {
    /// Whether the policy can apply to objects of this type, if its pattern matches.
    pub fn fits(&self, object: ObjectType) -> bool {
        let mut skipped = self.definition.iter().filter_map(|(key, _)| {
            policy_setting(key).map(|setting| setting.policy_skips).or(ignored_key(key))
        });
        self.selects(object) && skipped.all(|types| !types.contains(&object))
    }

    /// Checks [`Self::apply_to`] and the values of the known keys.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for the first invalid value.
    pub fn check_values(&self) -> Result<(), Refusal> {
        if !ObjectType::ALL.into_iter().any(|object| self.selects(object)) {
            return Err(Refusal::invalid(
                "apply-to must be all, exchanges, queues, classic_queues, quorum_queues or streams",
            ));
        }

        for (key, value) in self.definition.iter() {
            if let Some(setting) = policy_setting(key) {
                setting.check(value).map_err(|problem| setting.types[0].family().error(key, problem))?;
            }
        }

        // The exchange for a dead-letter routing key may come from a queue's own settings.
        let known = self.definition.filtered(|key| policy_setting(key).is_some());
        let queue = Declaration::new(&known.queue_type(ObjectType::Quorum.name()).dead_letter_exchange(""));
        Ok(queue.check_combination(Family::Queue)?)
    }

    fn selects(&self, object: ObjectType) -> bool {
        match self.apply_to.as_str() {
            "all" => true,
            "exchanges" => object == ObjectType::Topic,
            "queues" => object != ObjectType::Topic,
            "classic_queues" => object == ObjectType::Classic,
            "quorum_queues" => object == ObjectType::Quorum,
            "streams" => object == ObjectType::Stream,
            _ => false,
        }
    }
}

impl PolicyKind {
    /// Why a policy of this kind cannot have a key. `None` if it can.
    pub fn problem_with_key(self, key: &str) -> Option<&'static str> {
        match policy_setting(key) {
            Some(setting)
                if setting.policy == Some(Combine::Lower)
                    || [OVERFLOW, table::CONSUMER_TIMEOUT].contains(&setting) =>
            {
                None
            }
            Some(_) => (self == Self::Operator).then_some("an operator policy cannot have this key"),
            None if ignored_key(key).is_some() => None,
            None if is_mirroring_key(key) => Some("every queue is replicated, so it needs no mirroring"),
            None if table::ALL.iter().any(|setting| setting.key == key) => {
                Some("a policy cannot have this setting, so set it on each queue or topic")
            }
            None => Some("Quorate does not know this key"),
        }
    }
}

impl AppliedPolicies {
    /// Combines the policies that match an object.
    pub fn new(object: ObjectType, policy: Option<&Policy>, operator_policy: Option<&Policy>) -> Self {
        let mut definition = Settings::new();

        for (key, value) in operator_policy.into_iter().chain(policy).flat_map(|one| one.definition.iter()) {
            let setting = policy_setting(key).filter(|setting| setting.types.contains(&object));
            if setting.is_some_and(|setting| replaces(setting, value, &definition)) {
                definition.insert(key, value.clone());
            }
        }

        Self {
            policy: policy.map(|policy| policy.name.clone()),
            operator_policy: operator_policy.map(|policy| policy.name.clone()),
            definition,
            chosen_by: policy.and_then(|policy| policy.chosen_by.clone()),
        }
    }

    /// The names of the policy and of the operator policy.
    pub fn names(&self) -> Vec<String> {
        self.policy.iter().chain(&self.operator_policy).cloned().collect()
    }

    /// `None` if the object is not federated (<https://www.rabbitmq.com/docs/federation>).
    pub fn upstreams(&self) -> Option<Upstreams> {
        Upstreams::of(&self.definition)
    }

    /// Combines the policies with the settings of an existing object.
    pub(crate) fn apply_to(&self, own: &Settings, object: ObjectType) -> Settings {
        let mut combined = own.without_annotations();

        for (key, value) in self.definition.iter() {
            let setting =
                policy_setting(key).filter(|setting| !setting.is_fixed && setting.check(value).is_ok());
            // As in RabbitMQ, a policy can also raise the retention of a stream, and decides the overflow of a quorum queue.
            if setting.is_some_and(|setting| {
                object == ObjectType::Stream
                    || (object == ObjectType::Quorum && setting == OVERFLOW)
                    || replaces(setting, value, own)
            }) {
                combined.insert(key, value.clone());
            }
        }
        combined
    }
}

fn policy_setting(key: &str) -> Option<&'static Setting> {
    table::ALL.iter().copied().find(|setting| setting.key == key && setting.policy.is_some())
}

/// Whether a policy key configures the mirrored queues of RabbitMQ 3.
pub fn is_mirroring_key(key: &str) -> bool {
    key.starts_with("ha-")
}

fn ignored_key(key: &str) -> Option<&'static [ObjectType]> {
    IGNORED_POLICY_KEYS.iter().find(|(ignored, _)| *ignored == key).map(|(_, skipped)| *skipped)
}

/// Whether a policy's value replaces the one in `current`. A negative limit means no limit.
fn replaces(setting: &Setting, value: &SettingValue, current: &Settings) -> bool {
    current.get(setting).is_none_or(|current| match setting.policy {
        Some(Combine::Lower) => value.as_count().unwrap_or(u64::MAX) < current.as_count().unwrap_or(u64::MAX),
        Some(Combine::Policy) => true,
        Some(Combine::Own) | None => false,
    })
}
