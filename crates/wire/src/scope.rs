//! Determines the shards that a change affects, and the order in which the change is applied to them.
//!
//! If a change fails on one shard, it remains applied on the earlier shards. The caller gets the error and
//! can retry. A topic exists if it exists on its home shard. The home shard is first when a topic is created
//! and last when it is deleted, so a partly created or partly deleted topic is still visible.

use quorate_types::{Reason, Refusal, Shards};

/// The object that a change applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope<'a> {
    /// A new topic: on all shards if it is spread by key, otherwise on its home shard.
    CreateTopic {
        /// Name of the topic.
        name: &'a str,
        /// Whether the topic will be spread by key.
        spread: bool,
    },
    /// An existing topic, on every shard that has it.
    Topic(&'a str),
    /// The deletion of a topic. If its home shard does not have it, all shards are tried, because a spread topic may
    /// remain on other shards.
    DeleteTopic(&'a str),
    /// The removal of a binding of this topic.
    DeleteBinding(&'a str),
    /// A message or an offset of a topic. Offsets are counted per shard.
    Offset(&'a str),
    /// A queue, which is on all shards. Holds the dead-letter topic that the change sets, if any. The home shard
    /// of that topic comes first, because the change may create the topic.
    Queue(Option<&'a str>),
    /// The deletion of a queue.
    DeleteQueue,
    /// The deletion of a mark (a saved position) of a queue.
    DeleteMark,
    /// An object on a single shard, which the caller must name.
    OneShard,
}

impl<'a> Scope<'a> {
    /// The topic for which [`Self::shards`] needs to know whether it is spread over all shards.
    #[must_use]
    pub fn topic(self) -> Option<&'a str> {
        match self {
            Self::Topic(topic)
            | Self::DeleteTopic(topic)
            | Self::DeleteBinding(topic)
            | Self::Offset(topic) => Some(topic),
            _ => None,
        }
    }

    /// The affected shards, in order. `is_spread` says whether [`Self::topic`] is spread over all shards; `None` means
    /// that the topic does not exist on its home shard.
    ///
    /// # Errors
    /// `WRONG_SHARD` if the change concerns a single shard that the caller has to name.
    pub fn shards(self, shards: Shards, is_spread: Option<bool>) -> Result<Vec<u32>, Refusal> {
        let on_all_shards = is_spread == Some(true);
        match self {
            Self::CreateTopic { name, spread: true } => Ok(shards.home_first(name).collect()),
            Self::CreateTopic { name, spread: false } => Ok(vec![shards.home_shard(name)]),
            Self::Topic(name) | Self::DeleteBinding(name) if on_all_shards => {
                Ok(shards.home_first(name).collect())
            }
            Self::Topic(name) | Self::DeleteBinding(name) => Ok(vec![shards.home_shard(name)]),
            Self::Offset(name) if !on_all_shards => Ok(vec![shards.home_shard(name)]),
            Self::DeleteTopic(name) if is_spread == Some(false) => Ok(vec![shards.home_shard(name)]),
            Self::DeleteTopic(name) => Ok(shards.home_first(name).rev().collect()),
            Self::Queue(Some(topic)) => Ok(shards.home_first(topic).collect()),
            Self::Queue(None) | Self::DeleteQueue | Self::DeleteMark => Ok(shards.numbers().collect()),
            Self::Offset(_) | Self::OneShard => {
                let count = shards.count();
                let text = format!(
                    "the virtual host has {count} shards: name a shard from 0 to {} (offsets, positions, producers and dead letters are counted per shard)",
                    count - 1
                );
                Err(Refusal::new(Reason::WrongShard, text))
            }
        }
    }

    /// Whether a refusal with this reason means that a shard has nothing left to delete, for example because an earlier
    /// attempt stopped halfway.
    #[must_use]
    pub fn is_already_deleted(self, reason: Reason) -> bool {
        match self {
            Self::DeleteTopic(_) => matches!(reason, Reason::TopicNotFound | Reason::WrongShard),
            Self::DeleteBinding(_) => reason == Reason::BindingNotFound,
            Self::DeleteQueue => reason == Reason::QueueNotFound,
            Self::DeleteMark => reason == Reason::MarkNotFound,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn home_shard_is_first_on_create_and_last_on_delete() {
        let four = Shards::new(4).unwrap();
        let of =
            |scope: Scope<'_>, spread| scope.shards(four, Some(spread)).map_err(|refusal| refusal.reason);
        // The home shard of this topic is 2.
        let name = "invoices";
        assert_eq!(of(Scope::CreateTopic { name, spread: true }, false), Ok(vec![2, 0, 1, 3]));
        assert_eq!(of(Scope::CreateTopic { name, spread: false }, false), Ok(vec![2]));
        assert_eq!(of(Scope::DeleteTopic(name), true), Ok(vec![3, 1, 0, 2]));
        assert_eq!(of(Scope::DeleteTopic(name), false), Ok(vec![2]));
        assert_eq!(Scope::DeleteTopic(name).shards(four, None).ok(), Some(vec![3, 1, 0, 2]));
        assert_eq!(of(Scope::Topic(name), true), Ok(vec![2, 0, 1, 3]));
        assert_eq!(of(Scope::Topic(name), false), Ok(vec![2]));
        assert_eq!(of(Scope::Queue(Some(name)), false), Ok(vec![2, 0, 1, 3]));
        assert_eq!(of(Scope::DeleteQueue, false), Ok(vec![0, 1, 2, 3]));
        assert_eq!(of(Scope::Offset(name), false), Ok(vec![2]));
        assert_eq!(of(Scope::Offset(name), true), Err(Reason::WrongShard));
        assert_eq!(of(Scope::OneShard, false), Err(Reason::WrongShard));
    }
}
