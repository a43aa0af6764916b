//! Computes how policies change the settings of one queue or exchange.
//!
//! Each object records the arguments that are in effect for it. A change consists only of the settings in which the old and
//! the new arguments differ, so other settings that an operator has made are kept.

use super::argument_reader::ArgumentReader;
use super::exchange::{ALTERNATE_EXCHANGE, type_name};
use super::policy::{LIMIT_KEYS, argument_of};
use super::queue_arguments::{DEAD_LETTER_EXCHANGE, DEAD_LETTER_ROUTING_KEY};
use super::{Arguments, ObjectType, Policy, Resource, exchange, is_stream_topic, queue_arguments, stream};
use crate::codec::TableBuilder;
use crate::exception::Exception;
use quorate_machine::{
    AnnotationChange, Annotations, SubscriptionConfig, SubscriptionKind, SubscriptionSetting, TopicSetting,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json};

pub(super) const POLICY_KEY: &str = "amqp.policy";
const KEY_ORDERED: &str = "key-ordered";

/// The policies that apply to one object, combined. The default stands for no policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EffectivePolicy {
    /// The name of the ordinary policy.
    pub policy: Option<String>,
    /// The name of the operator policy.
    pub operator_policy: Option<String>,
    /// The keys of both policies that such an object has.
    pub definition: Map<String, Json>,
    /// The definition, combined with the object's own arguments.
    pub(super) arguments: Arguments,
}

/// The change that brings an object in line with its policies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyChange<S> {
    /// The settings that change.
    pub settings: Vec<S>,
    /// Records the new [`EffectivePolicy`]. It must be applied together with the settings.
    pub annotations: Vec<AnnotationChange>,
}

impl EffectivePolicy {
    /// Combines the policies of the object with these annotations.
    pub fn new(
        object: ObjectType,
        annotations: &Annotations,
        policy: Option<&Policy>,
        operator_policy: Option<&Policy>,
    ) -> Self {
        if policy.or(operator_policy).is_none() {
            return Self::default();
        }

        let mut definition = Map::new();
        for (key, value) in operator_policy.into_iter().chain(policy).flat_map(|policy| &policy.definition) {
            if object.has_key(key) && replaces(key, value, definition.get(key)) {
                definition.insert(key.clone(), value.clone());
            }
        }

        // As in RabbitMQ, the retention of a stream follows its policy, because it could otherwise never be raised.
        let Arguments(mut arguments) = Arguments::from_annotations(annotations);
        for (key, value) in &definition {
            let argument = argument_of(key);
            if object == ObjectType::Stream || replaces(key, value, arguments.get(&argument)) {
                arguments.insert(argument, value.clone());
            }
        }
        if !arguments.contains_key(DEAD_LETTER_EXCHANGE) {
            arguments.remove(DEAD_LETTER_ROUTING_KEY);
        }

        Self {
            policy: policy.map(|policy| policy.name.clone()),
            operator_policy: operator_policy.map(|policy| policy.name.clone()),
            definition,
            arguments: Arguments(arguments),
        }
    }

    /// The policies with which the object with these annotations was last configured.
    pub fn stored(annotations: &Annotations) -> Option<Self> {
        serde_json::from_str(annotations.get(POLICY_KEY)?).ok()
    }

    /// The kind of a new queue whose arguments ask for `config`. The kind of an existing queue cannot change.
    pub fn kind_of_new_queue(&self, config: &SubscriptionConfig) -> SubscriptionKind {
        let is_wanted = self.arguments.get(&argument_of(KEY_ORDERED)) == Some(&Json::Bool(true));
        let is_possible = config.kind == SubscriptionKind::Shared && config.priority_max == 0;

        if is_wanted && is_possible { SubscriptionKind::KeyShared } else { config.kind }
    }

    /// The change for a queue of this kind. `None` if the queue is up to date.
    pub fn change_queue(
        mut self,
        kind: SubscriptionKind,
        annotations: &Annotations,
    ) -> Option<PolicyChange<SubscriptionSetting>> {
        if kind != SubscriptionKind::KeyShared {
            self.remove(KEY_ORDERED);
        }

        self.change(annotations, |old, new| {
            Ok(queue_arguments::parse(old)?.changes_to(&queue_arguments::parse(new)?))
        })
    }

    /// The change for the topic of an exchange or a stream. `None` if the topic is up to date.
    pub fn change_topic(
        mut self,
        topic: &str,
        annotations: &Annotations,
    ) -> Option<PolicyChange<TopicSetting>> {
        // A policy for all exchanges also matches the alternate exchange itself.
        if self.arguments.get(ALTERNATE_EXCHANGE).is_some_and(|alternate| alternate == topic) {
            self.remove(ALTERNATE_EXCHANGE);
        }

        let parse = |arguments: ArgumentReader<'_>| {
            if is_stream_topic(topic) {
                stream::parse_arguments(arguments)
            } else {
                exchange::parse_arguments(arguments, type_name(annotations))
            }
        };
        self.change(annotations, |old, new| Ok(parse(old)?.changes_to(&parse(new)?)))
    }

    fn remove(&mut self, key: &str) {
        self.definition.remove(key);
        self.arguments.0.remove(&argument_of(key));
    }

    /// Policies and declarations are validated, so `compare` fails only if an administrator has edited the annotations. Such an
    /// object is left as it is.
    fn change<S>(
        &self,
        annotations: &Annotations,
        compare: impl Fn(ArgumentReader<'_>, ArgumentReader<'_>) -> Result<Vec<S>, Exception>,
    ) -> Option<PolicyChange<S>> {
        let value = (*self != Self::default()).then(|| serde_json::json!(self).to_string());
        if value.as_deref() == annotations.get(POLICY_KEY) {
            return None;
        }
        let changes = vec![AnnotationChange { key: POLICY_KEY.to_owned(), value }];

        let old = TableBuilder::from_json(&Arguments::in_effect(annotations).0);
        let new = TableBuilder::from_json(&Arguments::in_effect(&annotations.with(&changes)).0);
        let resource = Resource::policy("", "");
        let settings = compare(
            ArgumentReader { table: old.table(), resource },
            ArgumentReader { table: new.table(), resource },
        );

        Some(PolicyChange { settings: settings.ok()?, annotations: changes })
    }
}

/// Whether a policy's value replaces the current one, which has precedence unless it is a higher limit. A negative limit means
/// no limit.
fn replaces(key: &str, value: &Json, current: Option<&Json>) -> bool {
    let limit = |value: &Json| value.as_u64().unwrap_or(u64::MAX);

    current.is_none_or(|current| LIMIT_KEYS.contains(&key) && limit(value) < limit(current))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::time::Duration;

    fn policy(definition: Json) -> Policy {
        let json =
            json!({ "name": "p", "pattern": "", "apply-to": "all", "priority": 0, "definition": definition });
        serde_json::from_value(json).unwrap()
    }

    fn declared(arguments: &Json) -> Annotations {
        [("amqp.arguments", arguments.to_string())].into_iter().collect()
    }

    fn change(
        annotations: &Annotations,
        policy: Option<&Policy>,
    ) -> Option<PolicyChange<SubscriptionSetting>> {
        EffectivePolicy::new(ObjectType::ClassicQueue, annotations, policy, None)
            .change_queue(SubscriptionKind::Shared, annotations)
    }

    #[test]
    fn lowest_limit_applies_and_other_arguments_have_precedence() {
        let annotations = declared(
            &json!({ "x-max-length": 3, "x-message-ttl": 90, "x-delivery-limit": -1, "x-dead-letter-exchange": "own" }),
        );
        let user = policy(
            json!({ "max-length": 5, "message-ttl": 80, "delivery-limit": 4, "dead-letter-exchange": "other" }),
        );
        let operator = policy(json!({ "message-ttl": 70, "delivery-limit": 9 }));

        let effective =
            EffectivePolicy::new(ObjectType::QuorumQueue, &annotations, Some(&user), Some(&operator));

        let expected = json!({ "x-max-length": 3, "x-message-ttl": 70, "x-delivery-limit": 4, "x-dead-letter-exchange": "own" });
        assert_eq!(json!(effective.arguments), expected);
    }

    #[test]
    fn policy_changes_only_its_own_settings_and_its_removal_restores_them() {
        let before = declared(&json!({ "x-message-ttl": 90, "x-max-length": 3 }));
        let shorter = policy(json!({ "message-ttl": 10 }));

        let applied = change(&before, Some(&shorter)).unwrap();
        assert_eq!(applied.settings, [SubscriptionSetting::Ttl(Some(Duration::from_millis(10)))]);

        let during = before.with(&applied.annotations);
        assert_eq!(change(&during, Some(&shorter)), None);

        let removed = change(&during, None).unwrap();
        assert_eq!(removed.settings, [SubscriptionSetting::Ttl(Some(Duration::from_millis(90)))]);
        assert_eq!(during.with(&removed.annotations), before);
    }

    #[test]
    fn keys_that_cannot_apply_to_a_queue_change_nothing() {
        let unfit = policy(
            json!({ "delivery-limit": 1, "dead-letter-routing-key": "k", "key-ordered": true, "max-age": "1h" }),
        );

        assert_eq!(change(&declared(&json!({ "x-max-priority": 5 })), Some(&unfit)).unwrap().settings, []);
    }
}
