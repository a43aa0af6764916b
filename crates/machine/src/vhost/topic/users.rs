//! An index of the topics and queues whose settings name a topic.

use quorate_types::TopicName;
use std::collections::{BTreeMap, BTreeSet};

/// The *users* of each alternate or dead-letter topic: the IDs of the topics or queues that send messages to it.
/// The named topic need not exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicUsers<Id>(BTreeMap<TopicName, BTreeSet<Id>>);

impl<Id: Copy + Ord> TopicUsers<Id> {
    /// Records the topic that the settings of `user` name, if there is one.
    pub(crate) fn add(&mut self, topic: Option<&TopicName>, user: Id) {
        if let Some(topic) = topic {
            self.0.entry(topic.clone()).or_default().insert(user);
        }
    }

    /// Undoes [`Self::add`].
    pub(crate) fn remove(&mut self, topic: Option<&TopicName>, user: Id) {
        let Some(topic) = topic else { return };
        let Some(users) = self.0.get_mut(topic) else { return };

        users.remove(&user);
        if users.is_empty() {
            self.0.remove(topic);
        }
    }

    /// The users of a topic, in order of creation.
    pub(crate) fn of(&self, topic: &TopicName) -> impl Iterator<Item = Id> + use<'_, Id> {
        self.0.get(topic).into_iter().flatten().copied()
    }

    pub(crate) fn is_used(&self, topic: &TopicName) -> bool {
        self.0.contains_key(topic)
    }

    /// The names of the topics that have a user, in ascending order.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &TopicName> {
        self.0.keys()
    }
}
