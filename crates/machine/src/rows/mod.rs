//! The state as *rows*: key-value records, one for each part of the state that changes independently.
//!
//! A key is `[kind u8][ids, big-endian]`, so that related rows are adjacent. Applying a batch only records
//! the keys of the rows that changed; values are encoded when a checkpoint or a snapshot needs them. Most
//! values are stored as they are in memory; the modules here define the rows that need a conversion. Derived
//! data (indexes, sums) is not stored, and is rebuilt on load. Large collections are split into pages of one
//! row each.

pub(crate) mod dirty;
pub(crate) mod group;
pub(crate) mod queue;
pub(crate) mod topic;

use crate::KeyHash;
use crate::codec::{DecodeError, decode_key, decode_row, encode_key};
use crate::op_error::UnsupportedVersion;

use quorate_types::{ConsumerId, GroupId, NodeId, QueueId, SessionId, TopicId, VhostId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// An error for rows from which no valid state can be loaded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LoadError {
    /// A row has a key that this version does not know, or that belongs in the other kind of group.
    #[error("a row has the unknown key {0:02x?}")]
    Key(Vec<u8>),
    /// The value of a row cannot be decoded.
    #[error("the row {key:?} cannot be decoded: {source}")]
    Value {
        /// The key of the row.
        key: String,
        /// The decoding error.
        source: DecodeError,
    },
    /// The group uses a newer version of the state machine than this binary supports.
    #[error(transparent)]
    Newer(UnsupportedVersion),
    /// A row refers to a row that does not exist.
    #[error("the row {0} refers to a row that does not exist")]
    Dangling(String),
    /// A row is inconsistent with other rows.
    #[error("the row {0} contradicts other rows")]
    Contradiction(String),
}

impl LoadError {
    pub(crate) fn value(key: RowKey, source: DecodeError) -> Self {
        Self::Value { key: format!("{key:?}"), source }
    }

    pub(crate) fn damaged_page(key: RowKey) -> Self {
        Self::value(
            key,
            DecodeError::Malformed("its records are invalid or do not match its summary".to_owned()),
        )
    }

    pub(crate) fn dangling(key: RowKey) -> Self {
        Self::Dangling(format!("{key:?}"))
    }

    pub(crate) fn contradiction(key: RowKey) -> Self {
        Self::Contradiction(format!("{key:?}"))
    }
}

/// The key of a row. Its kind is encoded as the position of its variant, so add new variants at the end
/// ([`crate::ADDED_VARIANTS`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum RowKey {
    /// Log time, the hash chain, the last applied log id, and the id counters.
    Meta,
    /// The limits that the group enforces.
    Limits,
    /// A session, without its reply cache.
    Session(SessionId),
    /// A page of a session's reply cache, by its first sequence number. A producer's pages are keyed by its first
    /// session.
    ReplyPage(SessionId, u64),
    /// The settings and counters of a topic.
    Topic(TopicId),
    /// A binding, by its number.
    Binding(TopicId, QueueId, u64),
    /// A block of a topic, by its first offset. Only a backup has this row; a replica has [`Self::BlockPage`].
    Block(TopicId, u64),
    /// The settings and counters of a queue.
    Queue(QueueId),
    /// The leases of a queue that begin in one range of positions.
    Leases(QueueId, u64),
    /// A consumer.
    Consumer(ConsumerId),
    /// A node of the cluster.
    Node(NodeId),
    /// A virtual host.
    Vhost(VhostId),
    /// The placement of a group.
    Placement(GroupId),
    /// The progress of a queue's backfill from a topic.
    Backfill(TopicId, QueueId),
    /// Whether the virtual host is open or closed. Absent until it is first opened or closed.
    VhostStatus,
    /// The last sessions of expired or deleted producers. Absent without such sessions.
    ExpiredProducers,
    /// A binding from a topic to another one, by its number.
    TopicBinding(TopicId, TopicId, u64),
    /// A page of the message ids in a topic's deduplication window.
    MessageIds(TopicId, u64),
    /// A page of a compacted topic's key index: the newest message of each key, for one range of offsets.
    KeyIndex(TopicId, u64),
    /// A page of the blocks of a topic, by its lowest offset.
    BlockPage(TopicId, u64),
    /// The progress of the restore that created the virtual host. Absent if it was not restored.
    Restore,
    /// The token of the restore of a virtual host that is not open yet (system group).
    RestoredVhost(VhostId),
    /// A user, by its row number.
    User(u64),
    /// A role, by its row number.
    Role(u64),
    /// A quota, by its row number.
    Quota(u64),
    /// The zone and the role of a node, and whether the node is being removed.
    NodeStatus(NodeId),
    /// The target nodes of a group that is being moved.
    GroupMove(GroupId),
    /// The incarnation of a node that was removed.
    RemovedNode(NodeId),
    /// The node that holds the drain slot.
    Drain,
    /// Fenced producer sessions that are no longer the previous session of a producer. Absent if there are none.
    FencedProducers,
    /// In a compacted topic, the offset of the first newer message that replaced a message of a block, by the block's
    /// first offset.
    Superseded(TopicId, u64),
    /// A page of the dead letters of a queue, by its lowest number.
    DeadLetters(QueueId, u64),
    /// The declaration of a topic. Absent if it has none.
    TopicDeclaration(TopicId),
    /// The declaration of a queue. Absent if it has none.
    QueueDeclaration(QueueId),
    /// A scheduled message that was cancelled, by its offset. The value is empty.
    Cancelled(TopicId, u64),
    /// A page of the ready runs of a queue, by its lowest position.
    ReadyPage(QueueId, u64),
    /// A page of the delayed runs of a queue, by its lowest position.
    DelayedPage(QueueId, u64),
    /// A page of the log entries whose payloads are needed, by its lowest index.
    EntryPage(u64),
    /// A page of the message ids in a queue's deduplication window.
    QueueMessageIds(QueueId, u64),
    /// The limits and the description of a virtual host. Absent if it has none.
    VhostProperties,
    /// A policy, by the hash of its kind and name.
    Policy(KeyHash),
    /// A link, by the hash of its kind and name, or of its ID once it is deleted.
    Link(KeyHash),
    /// A filter of an MQTT session, by its number.
    MqttFilter(QueueId, u64),
    /// The will of an MQTT client, by its number.
    Will(u64),
    /// The topic name of a retained message, by its offset.
    Retained(u64),
    /// The replica count of the cluster. Absent if none was chosen.
    Replicas,
    /// The definitions files with which nodes have started. Absent if there were none.
    DefinitionFiles,
    /// The key for the dashboard's cookies.
    SigningKey,
    /// The sign-ins that one user has ended.
    SignOuts(u64),
    /// The permissions that have forbidden all parked messages of an MQTT session. Absent if these are not known.
    ParkedUnder(QueueId),
}

/// Decodes the value of a row that needs no conversion.
pub(crate) fn decode<T: DeserializeOwned>(key: RowKey, bytes: &[u8]) -> Result<T, LoadError> {
    decode_row(bytes).map_err(|source| LoadError::value(key, source))
}

/// The entries of the page that begins at `first`, with their offsets, positions or numbers made relative to `first`.
fn page_entries<T>(first: u64, entries: impl Iterator<Item = (u64, T)>) -> Vec<(u16, T)> {
    entries.filter_map(|(at, entry)| Some((u16::try_from(at - first).ok()?, entry))).collect()
}

/// Whether [`crate::Machine::pages`] returns the row with this key.
pub fn is_page_row(key: &[u8]) -> bool {
    RowKey::decode(key).is_some_and(RowKey::is_packed_page)
}

impl RowKey {
    /// Whether the row is a page of a [`PagedMap`](crate::paged::PagedMap).
    pub(crate) fn is_packed_page(self) -> bool {
        matches!(
            self,
            Self::BlockPage(..)
                | Self::DeadLetters(..)
                | Self::ReadyPage(..)
                | Self::DelayedPage(..)
                | Self::EntryPage(_)
        )
    }

    /// Encodes the key. Encoded keys sort in the same order as the keys.
    pub(crate) fn encode(self) -> Vec<u8> {
        encode_key(&self)
    }

    /// Decodes what [`Self::encode`] wrote.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        decode_key(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_survive_the_round_trip_in_order() {
        let consumer = ConsumerId { session: SessionId::new(1), number: 300 };
        let keys = [
            RowKey::Meta,
            RowKey::Limits,
            RowKey::Session(SessionId::new(2)),
            RowKey::ReplyPage(SessionId::new(2), 7),
            RowKey::Topic(TopicId::new(1)),
            RowKey::Binding(TopicId::new(1), QueueId::new(9), 4),
            RowKey::Block(TopicId::new(1), 255),
            RowKey::Block(TopicId::new(1), 256),
            RowKey::Queue(QueueId::new(1)),
            RowKey::Leases(QueueId::new(1), 0),
            RowKey::Consumer(consumer),
            RowKey::Node(NodeId::new(1)),
            RowKey::Vhost(VhostId::new(1)),
            RowKey::Placement(GroupId::new(1)),
            RowKey::Backfill(TopicId::new(1), QueueId::new(9)),
            RowKey::VhostStatus,
            RowKey::ExpiredProducers,
            RowKey::TopicBinding(TopicId::new(2), TopicId::new(1), 5),
            RowKey::MessageIds(TopicId::new(1), 9),
            RowKey::KeyIndex(TopicId::new(1), 8),
            RowKey::BlockPage(TopicId::new(1), 255),
            RowKey::Restore,
            RowKey::RestoredVhost(VhostId::new(1)),
            RowKey::User(300),
            RowKey::Role(1),
            RowKey::Quota(3),
            RowKey::NodeStatus(NodeId::new(4)),
            RowKey::GroupMove(GroupId::new(3)),
            RowKey::RemovedNode(NodeId::new(5)),
            RowKey::Drain,
            RowKey::FencedProducers,
            RowKey::Superseded(TopicId::new(1), 255),
            RowKey::DeadLetters(QueueId::new(1), 7),
            RowKey::TopicDeclaration(TopicId::new(1)),
            RowKey::QueueDeclaration(QueueId::new(1)),
            RowKey::ReadyPage(QueueId::new(1), 7),
            RowKey::DelayedPage(QueueId::new(1), 7),
            RowKey::EntryPage(7),
        ];
        let bytes: Vec<Vec<u8>> = keys.iter().map(|k| k.encode()).collect();
        assert!(bytes.is_sorted());
        assert!(keys.is_sorted());
        for (key, bytes) in keys.iter().zip(&bytes) {
            assert_eq!(RowKey::decode(bytes), Some(*key));
        }
        assert_eq!(RowKey::decode(&[]), None);
        assert_eq!(RowKey::decode(&[4, 1]), None);
        assert_eq!(RowKey::decode(&[99]), None);
    }

    #[test]
    fn key_of_the_wrong_length_is_refused() {
        let bytes = RowKey::Block(TopicId::new(1), 256).encode();
        assert_eq!(bytes, [6, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 1, 0]);
        assert!((0..bytes.len()).all(|len| RowKey::decode(&bytes[..len]).is_none()));
        assert_eq!(RowKey::decode(&[bytes.as_slice(), &[0; 8]].concat()), None);
        assert_eq!(RowKey::decode(&[0, 0]), None);
    }
}
