//! The [`Annotations`] of a shard's topics and queues.
//!
//! They have rows of their own, because the row of a topic or queue is written again after every message.

use super::Shard;
use crate::codec::encode_row;
use crate::config::annotations::{AnnotationChange, Annotations};
use crate::context::Context;
use crate::op_error::{Limit, refuse_if};
use crate::rows::{self, LoadError, RowKey};
use quorate_types::{Limits, QueueId, TopicId};
use std::collections::BTreeMap;

static NO_ANNOTATIONS: Annotations = Annotations::new();

/// The topic or queue that annotations belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Annotated {
    Topic(TopicId),
    Queue(QueueId),
}

/// All annotations of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AnnotationStore {
    /// Holds no empty map.
    by_owner: BTreeMap<Annotated, Annotations>,
    /// The sum of [`Annotations::bytes`]. Derived.
    bytes: u64,
}

impl Annotated {
    fn row_key(self) -> RowKey {
        match self {
            Self::Topic(id) => RowKey::TopicAnnotations(id),
            Self::Queue(id) => RowKey::QueueAnnotations(id),
        }
    }
}

impl AnnotationStore {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn get(&self, owner: Annotated) -> &Annotations {
        self.by_owner.get(&owner).unwrap_or(&NO_ANNOTATIONS)
    }

    /// Checks that `new` may be stored in place of `old`, which is `None` for a new topic or queue.
    pub(crate) fn check_room(
        &self,
        old: Option<&Annotations>,
        new: &Annotations,
        limits: &Limits,
    ) -> Result<(), Limit> {
        let bytes = new.bytes();
        refuse_if!(bytes > Annotations::BYTES_MAX, Limit::Annotations { bytes, max: Annotations::BYTES_MAX });

        // A restore can leave a shard above its limit. Changes that free room must still be possible then.
        let added = bytes.saturating_sub(old.map_or(0, Annotations::bytes));
        let max = limits.annotation_bytes_max;
        refuse_if!(added > 0 && self.bytes + added > u64::from(max), Limit::ShardAnnotations { max });
        Ok(())
    }

    /// The annotations that a topic or queue would have after the changes, if there is room for them.
    pub(crate) fn changed(
        &self,
        owner: Annotated,
        changes: &[AnnotationChange],
        limits: &Limits,
    ) -> Result<Annotations, Limit> {
        let old = self.get(owner);
        let new = old.with(changes);
        self.check_room(Some(old), &new, limits)?;
        Ok(new)
    }

    /// Replaces the annotations of a topic or queue. [`Self::check_room`] must have passed.
    pub(crate) fn set(&mut self, owner: Annotated, annotations: Annotations, ctx: &mut Context) {
        if *self.get(owner) == annotations {
            return;
        }

        self.remove(owner, ctx);
        if !annotations.is_empty() {
            self.insert(owner, annotations);
            ctx.touch(owner.row_key());
        }
    }

    /// Removes the annotations of a topic or queue, if it has any.
    pub(crate) fn remove(&mut self, owner: Annotated, ctx: &mut Context) {
        if let Some(removed) = self.by_owner.remove(&owner) {
            self.bytes -= removed.bytes();
            ctx.touch(owner.row_key());
        }
    }

    fn insert(&mut self, owner: Annotated, annotations: Annotations) {
        self.bytes += annotations.bytes();
        self.by_owner.insert(owner, annotations);
    }

    /// Encodes the row of a topic or queue. `None` if it has no annotations.
    pub(super) fn row(&self, owner: Annotated) -> Option<Vec<u8>> {
        self.by_owner.get(&owner).map(encode_row)
    }

    pub(super) fn row_keys(&self) -> impl Iterator<Item = RowKey> {
        self.by_owner.keys().map(|owner| owner.row_key())
    }
}

impl Shard {
    /// The annotations of a topic. `None` if the topic does not exist.
    pub fn topic_annotations(&self, name: &str) -> Option<&Annotations> {
        let id = self.topic_names.get(name)?;
        Some(self.annotations.get(Annotated::Topic(id)))
    }

    /// The annotations of a queue. `None` if the queue does not exist.
    pub fn queue_annotations(&self, name: &str) -> Option<&Annotations> {
        let id = *self.queue_names.get(name)?;
        Some(self.annotations.get(Annotated::Queue(id)))
    }

    /// Loads the annotations of a topic or queue whose own row is loaded already.
    pub(super) fn load_annotations(&mut self, owner: Annotated, bytes: &[u8]) -> Result<(), LoadError> {
        let key = owner.row_key();
        refuse_if!(!self.is_live(owner), LoadError::dangling(key));

        let annotations: Annotations = rows::decode(key, bytes)?;
        let is_valid = !annotations.is_empty() && annotations.bytes() <= Annotations::BYTES_MAX;
        refuse_if!(!is_valid, LoadError::contradiction(key));

        self.annotations.insert(owner, annotations);
        Ok(())
    }

    /// The deleted topics and queues that still have annotations. There must be none.
    pub(super) fn dangling_annotations(&self) -> impl Iterator<Item = Annotated> {
        self.annotations.by_owner.keys().copied().filter(|owner| !self.is_live(*owner))
    }

    /// Whether the topic or queue exists and is not deleted.
    fn is_live(&self, owner: Annotated) -> bool {
        match owner {
            Annotated::Topic(id) => self
                .topics
                .get(&id)
                .is_some_and(|topic| self.topic_names.get(topic.name.as_str()) == Some(id)),
            Annotated::Queue(id) => self.queues.get(&id).is_some_and(|queue| !queue.deleting),
        }
    }
}
