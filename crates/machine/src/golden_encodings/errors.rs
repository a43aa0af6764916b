//! Examples of [`OpError`]: the position of every variant, and complete errors with each kind of argument.

use super::Example;
use crate::op_error::{Entity, Invalid, InvalidMessage, Limit, OpError, RestoreError};
use quorate_topology::{Family, Problem, SettingError};
use quorate_types::{QueueName, TopicName};
use serde::de::DeserializeOwned;
use serde::de::value::{Error, StrDeserializer};
use std::fmt::Debug;

/// One example per variant of `T`, which holds the variant's position.
fn positions<T: DeserializeOwned + Debug>(kind: &'static str) -> Vec<Example> {
    // serde lists all variants in their order: "unknown variant `?`, expected one of `A`, `B`, `C`".
    let error = T::deserialize(StrDeserializer::<Error>::new("?")).unwrap_err().to_string();
    let names: Vec<&str> = error.split('`').skip(3).step_by(2).collect();
    assert!(!names.is_empty(), "no variants in {error:?}");
    names.into_iter().zip(0u32..).map(|(name, position)| Example::value(kind, name, position)).collect()
}

pub(super) fn examples() -> Vec<Example> {
    let topic = || TopicName::parse("orders").unwrap();
    let queue = || QueueName::parse("billing").unwrap();
    let problem =
        SettingError { family: Family::Queue, key: "expires".into(), problem: Problem::OutOfRange(-1) };
    let errors: [(&str, OpError); 5] = [
        ("invalid", Invalid::Setting { object: Entity::Queue(queue()), problem: Box::new(problem) }.into()),
        ("limit", Limit::Keys { topic: topic(), max: 70_000 }.into()),
        ("restore", RestoreError::UnreadableRow(vec![5, 1]).into()),
        ("entity", OpError::VhostClosed(Entity::Queue(queue()))),
        ("stale_lease", OpError::StaleLease { queue: queue(), position: 300, attempt: 2 }),
    ];
    let kinds = [
        errors.map(|(name, error)| Example::value("error", name, error)).into(),
        positions::<OpError>("op_error"),
        positions::<Invalid>("invalid"),
        positions::<Problem>("setting_problem"),
        positions::<InvalidMessage>("invalid_message"),
        positions::<Limit>("limit"),
        positions::<RestoreError>("restore_error"),
        positions::<Entity>("entity"),
    ];
    kinds.into_iter().flatten().collect()
}
