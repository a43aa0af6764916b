//! The settings and policies that decide the behaviour of one topic, queue or stream.

mod check;
mod compare;
mod later_settings;
mod shown;
#[cfg(test)]
mod tests;

pub use compare::Difference;
pub use shown::{ShownSetting, Source};

use crate::config::Values;
use crate::table::{AUTO_DELETE, DURABLE, INTERNAL, QUEUE_TYPE};
use crate::{
    AppliedPolicies, Arguments, Family, ObjectType, QueueConfig, QueueType, STANDARD_EXCHANGES, Settings,
    TopicConfig,
};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A reply queue is deleted if its consumer has failed to attach within this time, which allows for several elections.
const REPLY_ATTACH_TIMEOUT: Duration = Duration::from_secs(60);

/// The annotation in [`Declaration::first`] that marks an [untrusted](Declaration::is_untrusted) queue. No request can add an annotation
/// there or remove one, and every release stores it unchanged.
const UNTRUSTED: &str = "untrusted";

/// The settings and the policies of a topic, a queue or a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declaration {
    /// The settings that its creator has named, without the creator's annotations. An application still declares these after an
    /// operator's change.
    pub first: Settings,
    /// The current settings and annotations. They include a type that the creator has left open.
    pub current: Settings,
    /// The policies that the leader has last assigned.
    pub policies: AppliedPolicies,
}

impl Declaration {
    /// A topic or a standard queue without settings.
    pub const NONE: Self = Self {
        first: Settings::new(),
        current: Settings::new(),
        policies: AppliedPolicies {
            policy: None,
            operator_policy: None,
            definition: Settings::new(),
            chosen_by: None,
        },
    };

    /// A declaration with these settings, which are not checked.
    pub fn new(settings: &Settings) -> Self {
        let current = Settings::new().changed_by(&settings.without_default_fields());
        Self { first: current.without_annotations(), current, policies: AppliedPolicies::default() }
    }

    /// The declaration of the standard exchange with this name. `None` for other names.
    pub fn of_standard_exchange(name: &str) -> Option<Self> {
        let (_, type_name) = STANDARD_EXCHANGES.iter().find(|(standard, _)| *standard == name)?;
        Some(Self::NONE.or_type(type_name))
    }

    /// The declaration of a queue that the broker creates.
    pub fn internal(queue_type: QueueType, settings: Settings) -> Self {
        Self { current: settings, ..Self::default() }.or_type(queue_type.name())
    }

    /// The declaration of the queue for a new consumer of direct replies.
    pub fn for_replies() -> Self {
        Self::internal(QueueType::Reply, Settings::new().auto_delete(true).expires(REPLY_ATTACH_TIMEOUT))
    }

    /// Sets the type, unless the declaration has one. An existing object need not have this type.
    #[must_use]
    pub fn or_type(mut self, name: &str) -> Self {
        if self.current.get(QUEUE_TYPE).is_none() {
            self.current.insert(QUEUE_TYPE.key, name.into());
        }
        self
    }

    /// Assigns the policies of a new object. Only now can they decide a fixed setting, if it fits the others.
    #[must_use]
    pub fn with_first_policies(mut self, family: Family, policies: AppliedPolicies) -> Self {
        let fixed =
            policies.definition.filtered(|key| family.setting(key).is_some_and(|setting| setting.is_fixed));
        self.policies = policies;
        if fixed.is_empty() {
            return self;
        }

        let decided = Self { current: fixed.changed_by(&self.current), ..self.clone() };
        if decided.check_combination(family).is_ok() { decided } else { self }
    }

    /// Makes the declaration of a new queue [untrusted](Self::is_untrusted).
    pub fn mark_untrusted(&mut self) {
        self.first = std::mem::take(&mut self.first).annotation(UNTRUSTED, Some("true"));
    }

    /// Whether the queue has the name of a [collecting queue](crate::is_collecting_queue), but was created by neither the link of that
    /// name nor an administrator. `false` if release 0.1.0 has created it.
    pub fn is_untrusted(&self) -> bool {
        self.first.annotations().any(|(name, _)| name == UNTRUSTED)
    }

    /// The type that decides the defaults.
    pub fn object_type(&self, family: Family) -> ObjectType {
        match family {
            _ if self.is_stream() => ObjectType::Stream,
            Family::Topic => ObjectType::Topic,
            Family::Queue => self.queue_type().object_type(),
        }
    }

    /// The type that users see.
    pub fn type_name(&self, family: Family) -> &str {
        match self.current.text(QUEUE_TYPE) {
            Some(TopicConfig::BY_NAME_TYPE) => "direct",
            name => name.unwrap_or(self.object_type(family).name()),
        }
    }

    /// Whether this is a queue of the type `stream`.
    pub fn is_stream(&self) -> bool {
        self.current.text(QUEUE_TYPE) == Some(ObjectType::Stream.name())
    }

    /// The type of a queue that is not a stream.
    pub fn queue_type(&self) -> QueueType {
        self.current.text(QUEUE_TYPE).and_then(QueueType::named).unwrap_or_default()
    }

    /// The flag `durable` of the declaration.
    pub fn is_durable(&self) -> bool {
        self.current.get(DURABLE) != Some(&false.into())
    }

    /// The flag `auto_delete` of the declaration.
    pub fn is_auto_delete(&self) -> bool {
        self.current.get(AUTO_DELETE) == Some(&true.into())
    }

    /// The current arguments, as an application would declare them. They lack the fixed settings that the creator has left open.
    pub fn arguments(&self, family: Family) -> Arguments {
        let named = self.current.filtered(|key| {
            family.setting(key).is_none_or(|setting| !setting.is_fixed || self.first.get(setting).is_some())
        });
        named.to_arguments(family)
    }

    /// The behaviour of a queue, without its owner.
    pub fn queue_config(&self) -> QueueConfig {
        QueueConfig::derive(&self.values(Family::Queue))
    }

    /// The behaviour of a topic, or of the topic that stores a stream.
    pub fn topic_config(&self) -> TopicConfig {
        TopicConfig::derive(&self.values(Family::Topic))
    }

    /// The approximate memory of the declaration.
    pub fn memory_bytes(&self) -> u64 {
        let names =
            self.policies.policy.iter().chain(&self.policies.operator_policy).map(|name| name.len() as u64);
        [&self.first, &self.current, &self.policies.definition]
            .map(Settings::memory_bytes)
            .into_iter()
            .chain(names)
            .sum()
    }

    fn values(&self, family: Family) -> Values {
        let object = self.object_type(family);
        Values { object, given: self.policies.apply_to(&self.current, object) }
    }
}

impl Settings {
    /// AMQP sends the flags of a method in every declaration. Equal declarations must be stored alike, so their defaults are unset.
    fn without_default_fields(&self) -> Self {
        let fields = [DURABLE, AUTO_DELETE, INTERNAL].into_iter();
        let defaults =
            fields.filter(|field| self.get(field) == Some(&field.default_value(ObjectType::Topic)));
        defaults.fold(self.clone(), Self::reset)
    }
}
