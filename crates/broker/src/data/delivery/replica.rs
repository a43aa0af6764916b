//! The traits through which delivery and readers access a group's local replica, and their implementation.

use super::BlockCache;
use crate::cluster::liveness::Liveness;
use crate::cluster::serving::Serving;
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_consensus::Group;
use quorate_machine::{BlockSlice, LeaseRun, entry};
use quorate_types::{ConsumerId, NodeId, Reason, Refusal, TopicId};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The location of a range of a topic's messages.
#[derive(Clone, Debug, Default)]
pub(crate) struct MessageLocations {
    /// The topic's name. `None` if the topic was deleted and none of its messages remains.
    pub(crate) topic: Option<Arc<str>>,
    /// The requested messages that are still retained, in offset order.
    pub(crate) slices: Vec<BlockSlice>,
}

/// Read access to the messages of a replica.
pub(crate) trait MessageSource: Send + Sync + 'static {
    /// Finds the blocks that hold messages `offset..offset + count` of a topic.
    fn locate(&self, topic: TopicId, offset: u64, count: u64) -> MessageLocations;

    /// Reads the block of a log entry. Returns `None` if the entry was removed.
    fn block(&self, index: u64) -> BoxFuture<'_, Result<Option<Bytes>, Refusal>>;

    /// Number of bytes that [`Self::block`] would read from disk.
    fn read_cost(&self, _index: u64) -> usize {
        0
    }

    /// Reads only the messages of a slice. `None` means that the caller must read their whole block.
    fn fragment(&self, _slice: &BlockSlice) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async { None })
    }

    /// Returns the block of a log entry if it is in memory.
    fn cached_block(&self, _index: u64) -> Option<Bytes> {
        None
    }
}

/// Read access to the consumers and leases of a replica.
pub(crate) trait Replica: MessageSource {
    /// Returns the consumers that the replicated state lists for this node, in any of the node's sessions.
    fn consumers(&self) -> Vec<ConsumerId>;

    /// Returns a consumer's leases, in the order in which they were granted.
    fn leases(&self, consumer: ConsumerId) -> Vec<LeaseRun>;

    /// Returns the parts of a granted run that the consumer still holds. Leases can expire while they are queued for a
    /// slow client.
    fn still_leased(&self, consumer: ConsumerId, run: &LeaseRun) -> Vec<LeaseRun>;

    /// The consumer timeout of a consumer's queue. `None` if the consumer is not attached.
    fn consumer_timeout(&self, consumer: ConsumerId) -> Option<Duration>;

    /// Returns an instant such that this replica has applied every operation confirmed before it, or `None` if no such
    /// instant is known.
    fn current_as_of(&self) -> Option<Instant>;

    /// Returns whether this node may deliver now: the group's leader has answered a recent heartbeat, or this node
    /// leads and a majority has recently acknowledged it.
    fn may_deliver(&self) -> bool;

    /// Returns whether this node sends its clients away, or has just failed to serve them.
    fn loses_clients(&self) -> bool;
}

/// The [`Replica`] for a real Raft group on this node.
pub(crate) struct GroupReplica {
    /// The Raft group.
    pub(crate) group: Group,
    /// This node's ID.
    pub(crate) me: NodeId,
    /// Tracks whether the leader answers this node's heartbeats.
    pub(crate) liveness: Liveness,
    pub(crate) serving: Serving,
    /// The blocks that were last read from disk.
    pub(crate) block_cache: BlockCache,
}

impl MessageSource for GroupReplica {
    fn locate(&self, topic: TopicId, offset: u64, count: u64) -> MessageLocations {
        self.group.read(|machine| {
            let Some(vhost) = machine.vhost() else { return MessageLocations::default() };
            let name = vhost.topic_name(topic).map(|name| Arc::from(name.as_str()));
            MessageLocations { topic: name, slices: vhost.locate(topic, offset, count) }
        })
    }

    fn block(&self, index: u64) -> BoxFuture<'_, Result<Option<Bytes>, Refusal>> {
        Box::pin(async move {
            let read = self.group.entry(index).await;
            let bytes = read.map_err(|e| Refusal::new(Reason::StorageFailed, e.to_string()))?;
            Ok(bytes.as_ref().and_then(block_of).map(|block| self.block_cache.insert(index, block)))
        })
    }

    fn read_cost(&self, index: u64) -> usize {
        self.group.entry_len(index).unwrap_or(0)
    }

    fn fragment(&self, slice: &BlockSlice) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(self.group.payloads(slice.index, slice.byte_range()))
    }

    fn cached_block(&self, index: u64) -> Option<Bytes> {
        match self.group.cached_entry(index) {
            Some(bytes) => block_of(&bytes),
            None => self.block_cache.get(index),
        }
    }
}

/// Returns the block of a log entry. A block that is less than half of its entry is copied, because a slice would keep the
/// whole entry in memory.
fn block_of(entry: &Bytes) -> Option<Bytes> {
    let block = entry::block_of(entry)?;
    Some(if 2 * block.len() < entry.len() { Bytes::copy_from_slice(&block) } else { block })
}

impl Replica for GroupReplica {
    fn consumers(&self) -> Vec<ConsumerId> {
        let consumers = self.group.read(|m| m.vhost().map(|s| s.consumers_on_node(self.me)));
        consumers.unwrap_or_default().iter().map(|view| view.consumer).collect()
    }

    fn leases(&self, consumer: ConsumerId) -> Vec<LeaseRun> {
        let mut runs = self.group.read(|m| m.vhost().map(|s| s.leases_of(consumer))).unwrap_or_default();
        runs.sort_unstable_by_key(|run| run.granted_before);
        runs
    }

    fn still_leased(&self, consumer: ConsumerId, run: &LeaseRun) -> Vec<LeaseRun> {
        self.group.read(|m| m.vhost().map(|s| s.still_leased(consumer, run))).unwrap_or_default()
    }

    fn consumer_timeout(&self, consumer: ConsumerId) -> Option<Duration> {
        self.group.read(|m| m.vhost()?.consumer_timeout(consumer))
    }

    fn current_as_of(&self) -> Option<Instant> {
        if self.group.leadership().borrow().is_leader {
            // A leader has applied every operation that it has confirmed.
            return Some(Instant::now());
        }
        let applied = *self.group.applied().borrow();
        self.liveness.current_as_of(self.group.id(), applied)
    }

    fn loses_clients(&self) -> bool {
        self.liveness.is_interrupted(self.group.id()) || self.serving.is_draining()
    }

    fn may_deliver(&self) -> bool {
        // No other node can reassign the leases of an only voter, however long it was paused.
        self.liveness.may_deliver(self.group.id())
            || (self.group.leading_term().is_some() && self.group.voting_nodes() == [self.me])
    }
}
