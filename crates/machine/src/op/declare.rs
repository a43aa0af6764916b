//! [`Declare`]: the one operation with which clients create a topic, a queue or a stream.

use super::{Op, Start, VhostOp};
use crate::{Entity, OpError};
use quorate_topology::{Declaration, Difference, Owner};
use quorate_types::{QueueName, Selector, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Creates an object with all its bindings, or changes nothing. An equivalent object that exists is renewed, and gets the
/// bindings. Its dead-letter or alternate topic need not exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declare {
    /// The name. A stream has that of a queue.
    pub object: Entity,
    /// The settings and policies of a new object.
    pub declaration: Declaration,
    /// Whether a node has added the type and the policies from the virtual host. The state machine cannot match patterns.
    pub is_complete: bool,
    /// The connection to which a queue is exclusive. Its session must be an open node session (`OWNER_NOT_FOUND`).
    pub owner: Option<Owner>,
    /// The bindings that lead to a queue or a stream, by their topics.
    pub bindings: BTreeMap<TopicName, Vec<Selector>>,
    /// Where the bindings start.
    pub start: Start,
    /// Whether the missing topics of a queue's bindings and dead letters are created (the gateway's `auto_create_topics`).
    pub create_topics: bool,
}

/// Why a declaration does not describe the object that has its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// Only one of the two is exclusive, or they belong to different connections.
    Owner,
    /// A setting differs.
    Setting(Difference),
}

impl Declare {
    /// Declares a topic.
    pub fn topic(name: TopicName, declaration: Declaration) -> Self {
        Self::new(Entity::Topic(name), declaration)
    }

    /// Declares a queue or a stream without bindings.
    pub fn queue(name: QueueName, declaration: Declaration) -> Self {
        Self::new(Entity::Queue(name), declaration)
    }

    /// Declares the standard exchange with this name. `None` for other names.
    pub fn standard_exchange(name: &str) -> Option<Self> {
        Some(Self::topic(TopicName::parse(name).ok()?, Declaration::of_standard_exchange(name)?))
    }

    /// Compares the declaration with that of the existing object, and with its owner.
    ///
    /// # Errors
    /// The first difference.
    pub fn compare(&self, existing: &Declaration, owner: Option<Owner>) -> Result<(), Conflict> {
        if owner != self.owner {
            return Err(Conflict::Owner);
        }
        existing.compare(&self.declaration, self.object.family(), owner.is_some()).map_err(Conflict::Setting)
    }

    /// The error for a conflict. It names no value, which its receiver may not be allowed to see.
    pub fn refusal(&self, conflict: &Conflict) -> OpError {
        let setting = match conflict {
            Conflict::Owner => "exclusive",
            Conflict::Setting(difference) => difference.setting.key,
        };
        OpError::Differs { object: self.object.clone(), setting: setting.to_owned() }
    }

    fn new(object: Entity, declaration: Declaration) -> Self {
        Self {
            object,
            declaration,
            is_complete: false,
            owner: None,
            bindings: BTreeMap::new(),
            start: Start::Latest,
            create_topics: false,
        }
    }
}

impl From<Declare> for VhostOp {
    fn from(declare: Declare) -> Self {
        Self::Declare(Box::new(declare))
    }
}

impl From<Declare> for Op {
    fn from(declare: Declare) -> Self {
        Self::Vhost(declare.into())
    }
}
