//! Computes how policies change the settings of one queue or exchange.
//!
//! The result is a typed setting, which the shard enforces. An annotation also records the names of the policies, and the
//! arguments that are in effect.

use super::argument_reader::ArgumentReader;
use super::exchange::ALTERNATE_EXCHANGE;
use super::policy::{argument_of, is_limit};
use super::policy::{arguments_of, definition_json};
use super::queue_arguments::{DEAD_LETTER_EXCHANGE, DEAD_LETTER_ROUTING_KEY};
use super::{Arguments, ObjectType, Resource, exchange, queue_arguments, stream};
use crate::codec::TableBuilder;
use crate::exception::Exception;
use quorate_machine::{AnnotationChange, Annotations, QueueConfig, QueueKind, QueueSetting, TopicSetting};
use quorate_machine::{Policy, TopicConfig, TopicPolicy};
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
        for (key, value) in operator_policy.into_iter().chain(policy).flat_map(definition_json) {
            if object.has_key(&key) && replaces(&key, &value, definition.get(&key)) {
                definition.insert(key, value);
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
    pub fn kind_of_new_queue(&self, config: &QueueConfig) -> QueueKind {
        let is_wanted = self.arguments.get(&argument_of(KEY_ORDERED)) == Some(&Json::Bool(true));
        let is_possible = config.kind == QueueKind::Shared && config.priority_max == 0;

        if is_wanted && is_possible { QueueKind::KeyShared } else { config.kind }
    }

    /// The change for a queue with these declared settings. `None` if the queue is up to date.
    pub fn change_queue(
        mut self,
        config: &QueueConfig,
        annotations: &Annotations,
    ) -> Option<PolicyChange<QueueSetting>> {
        if config.kind != QueueKind::KeyShared {
            self.remove(KEY_ORDERED);
        }

        self.change(
            config.policy.as_deref(),
            annotations,
            queue_arguments::parse_policy,
            QueueSetting::Policy,
        )
    }

    /// The change for the topic of an exchange or a stream. `None` if the topic is up to date.
    pub fn change_topic(
        mut self,
        topic: &str,
        config: &TopicConfig,
        annotations: &Annotations,
    ) -> Option<PolicyChange<TopicSetting>> {
        // A policy for all exchanges also matches the alternate exchange itself.
        if self.arguments.get(ALTERNATE_EXCHANGE).is_some_and(|alternate| alternate == topic) {
            self.remove(ALTERNATE_EXCHANGE);
        }

        self.change(
            config.policy.as_deref(),
            annotations,
            |own, _| parse_topic_policy(own),
            TopicSetting::Policy,
        )
    }

    fn remove(&mut self, key: &str) {
        self.definition.remove(key);
        self.arguments.0.remove(&argument_of(key));
    }

    /// Policies and declarations are validated, so `parse` fails only if an administrator has edited the annotations. Such an
    /// object is left as it is.
    fn change<P, S>(
        &self,
        current: Option<&P>,
        annotations: &Annotations,
        parse: impl Fn(ArgumentReader<'_>, ArgumentReader<'_>) -> Result<P, Exception>,
        setting: fn(Option<Box<P>>) -> S,
    ) -> Option<PolicyChange<S>> {
        let value = (*self != Self::default()).then(|| serde_json::json!(self).to_string());
        if value.as_deref() == annotations.get(POLICY_KEY) && value.is_some() == current.is_some() {
            return None;
        }

        let own = TableBuilder::from_json(&arguments_of(&self.definition));
        let combined = TableBuilder::from_json(&self.arguments.0);
        let resource = Resource::policy("", "");
        let policy = parse(
            ArgumentReader { table: own.table(), resource },
            ArgumentReader { table: combined.table(), resource },
        )
        .ok()?;

        Some(PolicyChange {
            settings: vec![setting(value.is_some().then(|| Box::new(policy)))],
            annotations: vec![AnnotationChange { key: POLICY_KEY.to_owned(), value }],
        })
    }
}

fn parse_topic_policy(arguments: ArgumentReader<'_>) -> Result<TopicPolicy, Exception> {
    let TopicConfig { alternate_topic, message_id_window, .. } =
        exchange::parse_arguments(arguments, "topic")?;

    Ok(TopicPolicy {
        retention_age: stream::parse_arguments(arguments)?.retention_age,
        retention_bytes: arguments.count(queue_arguments::MAX_LENGTH_BYTES)?,
        alternate_topic,
        message_id_window,
    })
}

/// Whether a policy's value replaces the current one, which has precedence unless it is a higher limit. A negative limit means
/// no limit.
fn replaces(key: &str, value: &Json, current: Option<&Json>) -> bool {
    let limit = |value: &Json| value.as_u64().unwrap_or(u64::MAX);

    current.is_none_or(|current| is_limit(key) && limit(value) < limit(current))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::{PolicyKind, PolicyValue};
    use serde_json::json;

    fn policy(definition: Json) -> Policy {
        let pairs =
            serde_json::from_value::<Map<_, _>>(definition).unwrap().into_iter().map(|(key, value)| {
                match value {
                    Json::Bool(is_set) => (key, PolicyValue::Flag(is_set)),
                    Json::String(text) => (key, PolicyValue::Text(text)),
                    number => (key, PolicyValue::Integer(number.as_i64().unwrap())),
                }
            });

        Policy {
            kind: PolicyKind::User,
            name: "p".into(),
            pattern: String::new(),
            apply_to: "all".into(),
            priority: 0,
            definition: pairs.collect(),
        }
    }

    fn declared(arguments: &Json) -> Annotations {
        [("amqp.arguments", arguments.to_string())].into_iter().collect()
    }

    fn parse(arguments: &Map<String, Json>) -> QueueConfig {
        queue_arguments::parse(ArgumentReader {
            table: TableBuilder::from_json(arguments).table(),
            resource: Resource::queue("q", "/"),
        })
        .unwrap()
    }

    fn subset(all: &Json, bits: u32) -> Json {
        let pairs = all.as_object().unwrap().clone().into_iter().enumerate();
        pairs.filter(|(index, _)| bits >> index & 1 == 1).map(|(_, pair)| pair).collect()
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
    fn policy_has_the_effect_of_the_combined_arguments_until_it_is_removed() {
        let arguments = json!({
            "x-max-length": 3, "x-overflow": "drop-head", "x-dead-letter-exchange": "own",
            "x-dead-letter-strategy": "at-least-once", "x-delivery-limit": -1,
        });
        let keys = json!({
            "max-length": 2, "overflow": "reject-publish", "dead-letter-exchange": "other",
            "dead-letter-routing-key": "k", "delivery-limit": 30, "keep-dead-letters": true,
        });

        for bits in 0..1 << 11 {
            let annotations = declared(&subset(&arguments, bits));
            let config = parse(&Arguments::from_annotations(&annotations).0);
            let effective = EffectivePolicy::new(
                ObjectType::QuorumQueue,
                &annotations,
                Some(&policy(subset(&keys, bits >> 5))),
                None,
            );

            let applied = effective.clone().change_queue(&config, &annotations).unwrap();
            let during = config.with(&applied.settings);
            assert_eq!(during.effective(), parse(&effective.arguments.0).effective(), "{effective:?}");

            let annotations = annotations.with(&applied.annotations);
            assert_eq!(effective.change_queue(&during, &annotations), None);
            assert_eq!(
                during
                    .with(&EffectivePolicy::default().change_queue(&during, &annotations).unwrap().settings),
                config
            );
        }
    }
}
