//! The [`Declaration`]s of a virtual host's topics and queues.
//!
//! They have rows of their own, because the row of a topic or queue is written again after every message.

use crate::codec::encode_row;
use crate::context::Context;
use crate::op_error::{Limit, refuse_if};
use crate::rows::{self, LoadError, RowKey};
use quorate_topology::{Declaration, Settings};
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
    pub(super) fn row_key(self) -> RowKey {
        match self {
            Self::Topic(id) => RowKey::TopicDeclaration(id),
            Self::Queue(id) => RowKey::QueueDeclaration(id),
        }
    }
}

impl DeclarationStore {
    /// The size of the annotations of all objects.
    pub(crate) fn annotation_bytes(&self) -> u64 {
        self.annotation_bytes
    }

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

    /// The topics and queues that have a declaration.
    pub(super) fn objects(&self) -> impl Iterator<Item = ObjectId> {
        self.by_object.keys().copied()
    }

    /// Loads the declaration of a topic or queue.
    pub(super) fn load(&mut self, object: ObjectId, bytes: &[u8]) -> Result<(), LoadError> {
        let key = object.row_key();
        let declaration: Declaration = rows::decode(key, bytes)?;
        let is_valid = declaration != NO_DECLARATION
            && declaration.current.annotation_bytes() <= Settings::ANNOTATION_BYTES_MAX;
        refuse_if!(!is_valid, LoadError::contradiction(key));

        self.insert(object, declaration);
        Ok(())
    }
}
