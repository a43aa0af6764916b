//! The [`Declaration`]s of a virtual host's topics and queues.
//!
//! They have rows of their own, because the row of a topic or queue is written again after every message.

use super::VhostState;
use crate::codec::encode_row;
use crate::context::Context;
use crate::op_error::{Entity, Limit, refuse_if};
use crate::rows::{self, LoadError, RowKey};
use quorate_topology::{Declaration, Settings, stream_topic};
use quorate_types::{Limits, QueueId, TopicId};
use std::collections::BTreeMap;

static NO_DECLARATION: Declaration = Declaration::NONE;

/// A topic or a queue. A stream is a topic here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ObjectId {
    Topic(TopicId),
    Queue(QueueId),
}

/// All declarations of a virtual host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeclarationStore {
    /// Never holds [`Declaration::NONE`].
    by_object: BTreeMap<ObjectId, Declaration>,
    /// The sum of [`Settings::annotation_bytes`]. Derived.
    annotation_bytes: u64,
    /// The sum of [`Declaration::memory_bytes`]. Derived.
    memory_bytes: u64,
}

impl ObjectId {
    fn row_key(self) -> RowKey {
        match self {
            Self::Topic(id) => RowKey::TopicDeclaration(id),
            Self::Queue(id) => RowKey::QueueDeclaration(id),
        }
    }
}

impl DeclarationStore {
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    pub(crate) fn get(&self, object: ObjectId) -> &Declaration {
        self.by_object.get(&object).unwrap_or(&NO_DECLARATION)
    }

    /// Checks that `new` may be stored in place of `old`. Only annotations can be large.
    pub(crate) fn check_room(
        &self,
        old: &Declaration,
        new: &Declaration,
        limits: &Limits,
    ) -> Result<(), Limit> {
        let bytes = new.current.annotation_bytes();
        let max = Settings::ANNOTATION_BYTES_MAX;
        refuse_if!(bytes > max, Limit::Annotations { bytes, max });

        // A restore can leave a virtual host above its limit. Changes that free room must still be possible then.
        let added = bytes.saturating_sub(old.current.annotation_bytes());
        let max = limits.annotation_bytes_max;
        refuse_if!(
            added > 0 && self.annotation_bytes + added > u64::from(max),
            Limit::VhostAnnotations { max }
        );
        Ok(())
    }

    /// Replaces the declaration of an object. [`Self::check_room`] must have passed.
    pub(crate) fn set(&mut self, object: ObjectId, declaration: Declaration, ctx: &mut Context) {
        if *self.get(object) == declaration {
            return;
        }

        self.remove(object, ctx);
        if declaration != NO_DECLARATION {
            self.insert(object, declaration);
            ctx.touch(object.row_key());
        }
    }

    pub(crate) fn remove(&mut self, object: ObjectId, ctx: &mut Context) {
        if let Some(removed) = self.by_object.remove(&object) {
            self.annotation_bytes -= removed.current.annotation_bytes();
            self.memory_bytes -= removed.memory_bytes();
            ctx.touch(object.row_key());
        }
    }

    fn insert(&mut self, object: ObjectId, declaration: Declaration) {
        self.annotation_bytes += declaration.current.annotation_bytes();
        self.memory_bytes += declaration.memory_bytes();
        self.by_object.insert(object, declaration);
    }

    /// Encodes the row of an object. `None` if it has no settings and no policies.
    pub(super) fn row(&self, object: ObjectId) -> Option<Vec<u8>> {
        self.by_object.get(&object).map(encode_row)
    }

    pub(super) fn row_keys(&self) -> impl Iterator<Item = RowKey> {
        self.by_object.keys().map(|object| object.row_key())
    }
}

impl VhostState {
    /// The declaration of a topic, or of the stream that it stores. `None` if the topic does not exist.
    pub fn topic_declaration(&self, name: &str) -> Option<&Declaration> {
        Some(self.declarations.get(ObjectId::Topic(self.topic_names.get(name)?)))
    }

    /// The declaration of a queue. `None` if the queue does not exist.
    pub fn queue_declaration(&self, name: &str) -> Option<&Declaration> {
        Some(self.declarations.get(ObjectId::Queue(*self.queue_names.get(name)?)))
    }

    /// The name of a queue also finds a stream.
    pub(crate) fn find_object(&self, object: &Entity) -> Option<ObjectId> {
        match object {
            Entity::Topic(name) => self.topic_names.get(name.as_str()).map(ObjectId::Topic),
            Entity::Queue(name) => self.queue_names.get(name).copied().map(ObjectId::Queue).or_else(|| {
                self.find_object(&Entity::Topic(stream_topic(name)?))
                    .filter(|id| self.declarations.get(*id).is_stream())
            }),
        }
    }

    /// Loads the declaration of a topic or queue whose own row is loaded already.
    pub(super) fn load_declaration(&mut self, object: ObjectId, bytes: &[u8]) -> Result<(), LoadError> {
        let key = object.row_key();
        refuse_if!(!self.is_live(object), LoadError::dangling(key));

        let declaration: Declaration = rows::decode(key, bytes)?;
        let is_valid = declaration != NO_DECLARATION
            && declaration.current.annotation_bytes() <= Settings::ANNOTATION_BYTES_MAX;
        refuse_if!(!is_valid, LoadError::contradiction(key));

        self.declarations.insert(object, declaration);
        Ok(())
    }

    /// The deleted topics and queues that still have a declaration. There must be none.
    pub(super) fn dangling_declarations(&self) -> impl Iterator<Item = ObjectId> {
        self.declarations.by_object.keys().copied().filter(|object| !self.is_live(*object))
    }

    /// Whether the topic or queue exists and is not deleted.
    fn is_live(&self, object: ObjectId) -> bool {
        match object {
            ObjectId::Topic(id) => self
                .topics
                .get(&id)
                .is_some_and(|topic| self.topic_names.get(topic.name.as_str()) == Some(id)),
            ObjectId::Queue(id) => self.queues.get(&id).is_some_and(|queue| !queue.deleting),
        }
    }
}
