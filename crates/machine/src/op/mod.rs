//! [`Op`]: all operations of the state machine. Their implementations are in `commands/`.
//!
//! All durations are measured in log time. Variants are encoded by their position, so new variants must be added at the
//! end.
//!
//! The *entry's block* is the payload section of the log entry, and consists of *fragments* (see [`crate::block`]). The
//! *gateway* is the node that received the client's request. The *revision* of a namespace is a counter that orders its
//! concurrent creations and deletions.

pub(crate) mod applied;
pub(crate) mod batch;
mod blocks;
mod dead_letters;
mod identity;
mod node_record;
mod publish;
pub(crate) mod publishes;
pub(crate) mod settlement;
mod start;

pub use blocks::{CompactedBlock, Match, MergeSource, MergedBlock, RetainedRun, RunLocation, RunRef};
pub use dead_letters::DeadLetterRange;
pub use identity::{ConsumerIdentity, ConsumerToken, ProducerInstance};
pub use node_record::NodeRecord;
pub use publish::{Commit, CommitSettle, Publish, PublishRun};
pub use start::{SeekTo, Start};

use crate::backup::{NamespaceRestore, Restore};
use crate::codec;
use crate::config::settings::{ConfigureMode, SubscriptionSetting, TopicSetting};
use crate::config::{SubscriptionConfig, TopicConfig};
use crate::message::options::KeyHash;
use crate::system::quota::{Quota, QuotaTarget};
use crate::system::users::AccessChange;
use publishes::{PublishView, Publishes};
use quorate_types::{
    BootId, ConsumerId, Filter, GroupId, MarkName, NamespaceId, NamespaceName, NodeId, ProducerName,
    Selector, SessionId, ShardPlace, SubscriptionId, SubscriptionName, TopicId, TopicName, UserName,
};
use serde::{Deserialize, Serialize};
use settlement::Settlement;
use std::time::Duration;

/// An operation of the state machine. A shard refuses the operations of the system group, and vice versa.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    // Sessions and time.
    /// Opens the session of a node for one of its boots. Ends the node's previous session and detaches the consumers of
    /// that session. Answer: [`crate::Answer::SessionOpened`].
    OpenNodeSession {
        /// The node that opens the session.
        node: NodeId,
        /// The node's current boot. Refused (`STALE_BOOT`) unless it is newer than the boot of the node's open session.
        boot: BootId,
    },
    /// Opens a client session. Answer: [`crate::Answer::SessionOpened`].
    OpenSession {
        /// Hash of the user or address that opens the session. The number of sessions per owner is limited.
        owner: KeyHash,
        /// The session expires after it has been idle for this long. Clamped to between 1 second and 7 days.
        timeout: Duration,
    },
    /// Opens a producer: a named session with a shard, which a client can resume after a restart.
    ///
    /// Reopening a producer from another instance creates a new session that inherits the last sequence number and the
    /// reply cache. The previous session is fenced (`PRODUCER_FENCED`). Answer: [`crate::Answer::ProducerOpened`].
    OpenProducer {
        /// The name of the producer.
        producer: ProducerName,
        /// A random id that the client chooses once and sends with every retry, so that a late or duplicate request
        /// does not fence a session. With `None`, every request counts as coming from a new instance.
        instance: Option<ProducerInstance>,
        /// The producer is deleted after it has been idle for this long. Clamped to between 1 minute and 365 days.
        timeout: Duration,
        /// Hash of the user or address whose quota a new producer counts against.
        owner: KeyHash,
    },
    /// Deletes a producer. Later operations in its session are refused (`PRODUCER_EXPIRED`).
    DeleteProducer {
        /// The producer to delete.
        producer: ProducerName,
    },
    /// Closes a client session. Refused for the session of a producer or a node.
    CloseSession {
        /// The session to close.
        session: SessionId,
    },
    /// Ends the session of a node that the leader has not heard from within the session timeout. The node's consumers
    /// are detached and their leased messages are requeued.
    ExpireNode {
        /// The node's session.
        session: SessionId,
    },
    /// Runs the timer tasks that are due at the current log time, within the entry's work budget.
    Tick,

    // Metadata of a shard.
    /// Creates a topic. Does nothing if the topic already exists with the same settings. Its alternate topic, if any,
    /// must exist.
    CreateTopic {
        /// The name of the topic.
        topic: TopicName,
        /// The settings of the topic.
        config: TopicConfig,
    },
    /// Changes some settings of a topic. Answer: [`crate::Answer::Configured`].
    ConfigureTopic {
        /// The topic to change.
        topic: TopicName,
        /// The settings that change.
        settings: Vec<TopicSetting>,
        /// Whether retained messages may be deleted.
        mode: ConfigureMode,
    },
    /// Deletes a topic and its bindings. Its unsettled messages are counted as purged. Refused (`TOPIC_IN_USE`) while
    /// the topic is the dead-letter topic of a subscription or the alternate topic of another topic.
    DeleteTopic {
        /// The topic to delete.
        topic: TopicName,
    },
    /// Creates a subscription without bindings. Its dead-letter topic, if any, must exist unless `create_topic` is set.
    CreateSubscription {
        /// The name of the subscription.
        subscription: SubscriptionName,
        /// The settings of the subscription.
        config: SubscriptionConfig,
        /// Whether to create the dead-letter topic if it does not exist (the gateway's `auto_create_topics` setting).
        create_topic: bool,
    },
    /// Deletes a subscription; its consumers are closed.
    DeleteSubscription {
        /// The subscription to delete.
        subscription: SubscriptionName,
    },
    /// Binds a subscription to a topic. The subscription receives the matching messages that the topic retains from
    /// `start` on, and then all new matching messages. A selector that is already bound is ignored, even if its start
    /// was different.
    ///
    /// Only the first bind between a topic and a subscription may start in the past (`BINDING_EXISTS`). Otherwise
    /// messages that an existing selector has routed could be routed again.
    Bind {
        /// The topic that the messages come from.
        topic: TopicName,
        /// The subscription that receives the messages.
        subscription: SubscriptionName,
        /// A message is routed if it matches any of these selectors.
        selectors: Vec<Selector>,
        /// The point in the topic at which routing starts.
        start: Start,
        /// Whether to create the topic with default settings if it does not exist (the gateway's `auto_create_topics`
        /// setting).
        create_topic: bool,
    },
    /// Removes a binding. Messages that were already routed stay in the subscription.
    Unbind {
        /// The topic of the binding.
        topic: TopicName,
        /// The subscription of the binding.
        subscription: SubscriptionName,
        /// The selector of the binding.
        selector: Selector,
    },
    /// Forwards new messages of a topic to another topic if their subject matches one of the filters.
    ///
    /// A forwarded message is appended to the target by reference, in the log entry that stores the original, and is
    /// routed there by its subject. It is appended only once, even if several paths lead to the target. Refused
    /// (`BINDING_LOOP`) if the binding would create a cycle.
    BindTopic {
        /// The source topic.
        from: TopicName,
        /// The target topic.
        to: TopicName,
        /// A message is forwarded if its subject matches any of these filters. A filter that is already bound is
        /// ignored.
        filters: Vec<Filter>,
    },
    /// Removes a binding between two topics. Messages that were already forwarded stay in the target.
    UnbindTopic {
        /// The source topic.
        from: TopicName,
        /// The target topic.
        to: TopicName,
        /// The filter of the binding.
        filter: Filter,
    },
    /// Advances the backfill of a subscription, which routes messages that a topic stored before the binding or seek.
    ///
    /// Needed when routing depends on subjects or headers: `apply` does not read blocks, so the leader scans them
    /// ([`crate::Scan`]) and proposes the matches. Refused if the backfill's cursor or selectors have changed since the
    /// scan.
    Backfill {
        /// The topic that was scanned.
        topic: TopicId,
        /// The subscription that is being backfilled.
        subscription: SubscriptionId,
        /// The version of the selectors that the scan used.
        version: u64,
        /// The first offset that was scanned.
        from: u64,
        /// The offset at which the scan ended (exclusive).
        to: u64,
        /// The messages in `from..to` that match the selectors, in ascending order.
        matches: Vec<Match>,
    },
    /// Replaces sparse blocks ([`crate::CompactableBlock`]) with copies of the messages that are still needed, which the
    /// leader has read. A block is left unchanged if the copies lack a message that is needed when the operation is
    /// applied.
    Compact {
        /// The blocks to replace. The entry's block contains one fragment for each of their runs, in the same order.
        blocks: Vec<CompactedBlock>,
    },
    /// Removes the ready and delayed messages of a subscription. Leased messages stay with their consumers.
    ///
    /// A large purge is completed by later ticks. Until then no leases are granted, and requeued messages are purged
    /// too.
    Purge {
        /// The subscription to purge.
        subscription: SubscriptionName,
    },

    /// Cancels a scheduled message: removes it from every subscription in which it is waiting for its first delivery
    /// time. Refused (`NOT_SCHEDULED`) if there is no such subscription. Answer: [`crate::Answer::Cancelled`].
    Cancel {
        /// The topic that the message was published to.
        topic: TopicName,
        /// The offset of the message in that topic.
        offset: u64,
    },
    /// Moves a subscription to another point in its topics. Answer: [`crate::Answer::Purged`].
    ///
    /// All unsettled messages, including leased ones, are removed and counted as purged. Each bound topic is then
    /// routed from its new start on, including messages that were settled or dead-lettered before. No leases are
    /// granted until the removal is complete, and settlements of earlier leases are stale.
    Seek {
        /// The subscription to move.
        subscription: SubscriptionName,
        /// The new start.
        to: SeekTo,
    },
    /// Saves a mark: for each topic bound to a subscription, the offset of the oldest unsettled message. A mark does
    /// not retain messages.
    Mark {
        /// The subscription to mark.
        subscription: SubscriptionName,
        /// The name of the mark. An existing mark with this name is replaced.
        mark: MarkName,
    },
    /// Deletes a mark.
    DeleteMark {
        /// The subscription that has the mark.
        subscription: SubscriptionName,
        /// The mark to delete.
        mark: MarkName,
    },

    /// Closes an empty shard before its namespace is deleted. A closed shard accepts no new topics or subscriptions.
    ///
    /// Refused if the shard is not empty (`NAMESPACE_NOT_EMPTY`) or was opened at a later revision
    /// (`NAMESPACE_CHANGED`).
    CloseShard {
        /// The revision of the namespace that is to be deleted.
        revision: u64,
    },
    /// Opens a shard because its namespace was created, or its deletion was cancelled. The shard then accepts topics
    /// and subscriptions, and refuses an [`Op::CloseShard`] with an earlier revision. Refused (`NAMESPACE_CHANGED`) if
    /// the shard was closed at this revision or a later one.
    OpenShard {
        /// The revision to which the namespace was raised.
        revision: u64,
        /// The shard's index among the shards of its namespace. Once opened, the shard refuses topics and messages that
        /// belong on another shard.
        place: ShardPlace,
    },

    // Publishing and consuming.
    /// Appends messages to a topic and routes them. Answer: [`crate::Answer::Published`].
    Publish(Publish),
    /// Applies publishes to several topics in order, under one sequence number. Each publish is stored completely or
    /// refused, independently of the others. Answer: [`crate::Answer::PublishedEach`].
    PublishEach(Publishes),
    /// Settles leases and appends messages atomically: one stale lease or one missing topic refuses the entire commit.
    /// Any session may send it, because the commit names the identity of the consumer that holds the leases. Answer:
    /// [`crate::Answer::Committed`].
    Commit(Box<Commit>),
    /// Attaches a consumer to a subscription. The origin must be the node session in `consumer`.
    ///
    /// If the subscription has a consumer with the same identity, that consumer is taken over: it is detached first and
    /// its messages are requeued, as if its node had failed.
    Attach {
        /// The new consumer.
        consumer: ConsumerId,
        /// The subscription to consume from.
        subscription: SubscriptionName,
        /// The most unsettled messages that the consumer may hold.
        credit: u32,
        /// Consumers with a higher priority are served first.
        priority: i32,
        /// The identity by which the consumer is recognized when it attaches again after losing its connection.
        identity: Option<ConsumerIdentity>,
    },
    /// Detaches a consumer. Its leased messages are requeued at their old positions.
    Detach {
        /// The consumer to detach.
        consumer: ConsumerId,
        /// Number of messages that were written to the consumer's connection since it attached, in the order in which
        /// they were leased. Only these messages count as an attempt.
        written: u64,
    },
    /// Replaces a consumer's credit.
    SetCredit {
        /// The consumer to change.
        consumer: ConsumerId,
        /// The most unsettled messages that the consumer may hold. 0 stops deliveries.
        credit: u32,
    },
    /// Settles or extends leases. Answer: [`crate::Answer::Settled`].
    Settle {
        /// The consumer that holds the leases.
        consumer: ConsumerId,
        /// The ranges of positions to settle, each with its verdict.
        settlements: Vec<Settlement>,
    },

    // The system group.
    /// Initializes a new cluster: records its nodes, and creates the `default` namespace with one shard.
    FormCluster {
        /// The initial nodes, each with its own id.
        nodes: Vec<NodeRecord>,
    },
    /// Updates the record of a known node that has started, possibly with a new incarnation or address.
    RegisterNode {
        /// The record that the node reports.
        node: NodeRecord,
    },
    /// Creates a namespace and places its shards on nodes. If the namespace already exists with the same number of
    /// shards, its revision is raised, which makes a concurrent deletion fail. Answer:
    /// [`crate::Answer::NamespaceCreated`].
    CreateNamespace {
        /// The name of the namespace.
        namespace: NamespaceName,
        /// The number of shards. It cannot be changed later.
        shards: u32,
    },
    /// Raises the revision of a namespace after its deletion was refused, so that the shards which the deletion had
    /// closed can be opened again. Answer: [`crate::Answer::NamespaceCreated`].
    CancelNamespaceDeletion {
        /// The name of the namespace.
        namespace: NamespaceName,
        /// The id of the namespace. If it has been deleted in the meantime, it is not created again.
        id: NamespaceId,
    },
    /// Deletes a namespace. The proposer must have closed all of its shards at this revision.
    DeleteNamespace {
        /// The name of the namespace.
        namespace: NamespaceName,
        /// The id of the namespace. A namespace that was created again with the same name has a different id.
        id: NamespaceId,
        /// The revision at which the deletion began. The deletion is refused if the revision has been raised since.
        revision: u64,
    },

    // Every group.
    /// Raises the group's version of the state machine. Only the leader proposes it, and only when every node with a
    /// replica supports the version: a node that does not support it must stop at this entry.
    RaiseVersion {
        /// The new version. It is ignored unless it is higher than the group's version.
        to: u32,
    },

    // A shard.
    /// Merges consecutive small blocks of a topic ([`crate::SmallBlocks`]), which the leader has read, into one
    /// block. Blocks that have changed since they were read are left unchanged.
    MergeBlocks {
        /// The merged blocks. The entry's block contains one fragment for each, in the same order.
        blocks: Vec<MergedBlock>,
    },
    /// One step of restoring a shard from a backup. Answer: [`crate::Answer::Restored`].
    Restore(Box<Restore>),

    // The system group.
    /// Begins, completes or aborts the restore of a namespace.
    RestoreNamespace(Box<NamespaceRestore>),
    /// Changes users and roles.
    Access(AccessChange),
    /// Sets a quota, or replaces it.
    PutQuota {
        /// The namespace or user that the quota applies to.
        target: QuotaTarget,
        /// The limits of the quota.
        quota: Quota,
    },
    /// Deletes a quota, if it exists.
    DeleteQuota {
        /// The namespace or user that the quota applies to.
        target: QuotaTarget,
    },
    /// Records the addresses and the zone of a node, and adds an unknown node to the cluster if `allow_new` is set.
    /// Refused (`NODE_REMOVED`) for an incarnation that was removed from the cluster.
    JoinNode {
        /// The record that the node reports.
        node: NodeRecord,
        /// The zone of the node; empty if it has none.
        zone: String,
        /// Whether the node may be added if the cluster does not know it.
        allow_new: bool,
    },
    /// Starts to remove a node: its replicas are moved to other nodes, and then the node is forgotten. Refused
    /// (`QUORUM_AT_RISK`) if too few nodes would remain.
    RemoveNode {
        /// The node to remove.
        node: NodeId,
    },
    /// Completes the removal of a node that has no replicas left. Only the leader of the system group proposes it,
    /// because only the leader knows for certain that the node is not a voter of that group.
    ForgetNode {
        /// The node to forget.
        node: NodeId,
    },
    /// Starts to move the replicas of a group to other nodes. Changes nothing if the group's placement is not `from`,
    /// or if the group is already moving and none of its target nodes is being removed.
    MoveGroup {
        /// The group to move.
        group: GroupId,
        /// The group's nodes, as the leader of the system group saw them.
        from: Vec<NodeId>,
        /// The nodes that the group moves to.
        to: Vec<NodeId>,
    },
    /// Completes a move: the group's voters are on the target nodes, so its former nodes can delete their replicas.
    GroupMoved {
        /// The group that has moved.
        group: GroupId,
        /// The nodes that the group's voters are on now.
        to: Vec<NodeId>,
    },
    /// Acquires or extends the cluster's single drain slot for a node that is about to stop. Refused (`DRAIN_BUSY`)
    /// while another node holds the slot.
    BeginDrain {
        /// The node to drain.
        node: NodeId,
        /// How long the node holds the slot. Clamped to between 1 second and 1 day.
        duration: Duration,
    },
    /// Releases the drain slot, because the node is serving again or an operator has ended the drain. Does nothing
    /// unless this node holds the slot.
    EndDrain {
        /// The node that holds the slot.
        node: NodeId,
    },

    // A shard.
    /// Appends dead letters of a subscription to the end of its queue, to be delivered again. Stops when the backlog is
    /// full (`BACKLOG_FULL` if no message could be moved) or the entry's work budget is used up. Answer:
    /// [`crate::Answer::DeadLetters`].
    Redrive {
        /// The subscription that retains the dead letters.
        subscription: SubscriptionName,
        /// The numbers of the dead letters, in ascending order.
        numbers: Vec<DeadLetterRange>,
    },
    /// Moves dead letters from a subscription of a dead-letter topic to the end of the queues of the subscriptions that
    /// dead-lettered them. Stops under the same conditions as `Redrive`. Answer: [`crate::Answer::DeadLetters`].
    RedriveToOrigin {
        /// The subscription in which the dead letters are waiting.
        subscription: SubscriptionName,
        /// The positions of the dead letters in that subscription, in ascending order.
        positions: Vec<DeadLetterRange>,
    },
    /// Deletes dead letters of a subscription. Answer: [`crate::Answer::DeadLetters`].
    Discard {
        /// The subscription that retains the dead letters.
        subscription: SubscriptionName,
        /// The numbers of the dead letters, in ascending order.
        numbers: Vec<DeadLetterRange>,
    },
    /// Changes some settings of a subscription. Its consumers stay attached. Answer: [`crate::Answer::Configured`].
    ConfigureSubscription {
        /// The subscription to change.
        subscription: SubscriptionName,
        /// The settings that change.
        settings: Vec<SubscriptionSetting>,
        /// Whether messages and dead letters beyond the new limits may be deleted.
        mode: ConfigureMode,
    },
    /// Stops granting leases in a subscription until [`Op::Resume`]. Does nothing if the subscription is already paused.
    Pause {
        /// The subscription to pause.
        subscription: SubscriptionName,
        /// The user who sent the request; `None` if authentication is disabled.
        user: Option<UserName>,
    },
    /// Ends the pause of a subscription. Does nothing if the subscription is not paused.
    Resume {
        /// The subscription to resume.
        subscription: SubscriptionName,
    },
    /// Like [`Op::Purge`], but only for messages below a position. Answer: [`crate::Answer::Purged`].
    PurgeBefore {
        /// The subscription to purge.
        subscription: SubscriptionName,
        /// The first position that stays.
        position: u64,
    },
    /// Deletes dead letters that wait in a subscription of a dead-letter topic. Answer: [`crate::Answer::DeadLetters`].
    DiscardQueued {
        /// The subscription in which the dead letters are waiting.
        subscription: SubscriptionName,
        /// The positions of the dead letters in that subscription, in ascending order.
        positions: Vec<DeadLetterRange>,
    },
}

impl Op {
    /// Whether the operation opens a session of any kind or closes a client session. Nodes send these operations
    /// without a sequence number.
    pub fn opens_or_closes_session(&self) -> bool {
        matches!(
            self,
            Self::OpenNodeSession { .. }
                | Self::OpenSession { .. }
                | Self::OpenProducer { .. }
                | Self::CloseSession { .. }
        )
    }

    /// The publishes in this operation, in order. The entry's block has one fragment for each.
    pub fn publishes(&self) -> impl Iterator<Item = PublishView<'_>> {
        let (one, each) = match self {
            Self::Publish(publish) => (Some(publish.view()), None),
            Self::PublishEach(publishes) => (None, Some(publishes.iter())),
            Self::Commit(commit) => (None, Some(commit.publishes.iter())),
            _ => (None, None),
        };
        one.into_iter().chain(each.into_iter().flatten())
    }

    /// Number of bytes of the entry's block that belong to this operation.
    pub fn fragment_bytes(&self) -> u64 {
        match self {
            Self::Publish(publish) => u64::from(publish.fragment_bytes),
            Self::PublishEach(publishes) => publishes.fragment_bytes(),
            Self::Commit(commit) => commit.publishes.fragment_bytes(),
            Self::Restore(restore) => restore.fragment_bytes(),
            Self::Compact { blocks } => {
                blocks.iter().flat_map(|block| &block.runs).map(|run| u64::from(run.fragment_bytes)).sum()
            }
            Self::MergeBlocks { blocks } => blocks.iter().map(|block| u64::from(block.fragment_bytes)).sum(),
            _ => 0,
        }
    }

    /// The approximate heap memory of the operation, in bytes. Used to limit the size of operation queues and log
    /// entries.
    pub fn heap_bytes(&self) -> usize {
        match self {
            Self::Settle { settlements, .. } => size_of_val(settlements.as_slice()),
            Self::Publish(publish) => {
                let run = |run: &PublishRun| size_of::<PublishRun>() + run.subject.as_str().len();
                publish.runs.iter().map(run).sum()
            }
            Self::PublishEach(publishes) => publishes.bytes(),
            Self::Commit(commit) => {
                let settle = |s: &CommitSettle| {
                    size_of_val(s) + s.subscription.as_str().len() + size_of_val(&s.settlements[..])
                };
                let settles: usize = commit.settles.iter().map(settle).sum();
                size_of::<Commit>() + settles + commit.publishes.bytes()
            }
            Self::Restore(restore) => restore.heap_bytes(),
            Self::Backfill { matches, .. } => size_of_val(matches.as_slice()),
            Self::Compact { blocks } => {
                let lists = |b: &CompactedBlock| size_of_val(&b.runs[..]) + size_of_val(&b.unsettled[..]);
                blocks.iter().map(|block| size_of_val(block) + lists(block)).sum()
            }
            Self::MergeBlocks { blocks } => {
                blocks.iter().map(|b| size_of_val(b) + size_of_val(&b.parts[..])).sum()
            }
            // The other operations are rare, but some contain long lists or strings, so their encoded length is used.
            _ => codec::encoded_len(self),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::settlement::Verdict;

    #[test]
    fn heap_bytes_of_a_commit_is_at_least_its_encoded_length() {
        let settlement = Settlement { first: u64::MAX, last: u64::MAX, attempt: 1, verdict: Verdict::Ack };
        let settle = CommitSettle {
            subscription: SubscriptionName::parse(&"s".repeat(200)).unwrap(),
            token: [255; ConsumerIdentity::TOKEN_BYTES],
            epoch: u64::MAX,
            settlements: vec![settlement],
        };
        let commit = Commit { settles: vec![settle; 100], publishes: Publishes::new(&[]), must_store: true };
        let op = Op::Commit(Box::new(commit));
        let mut encoded = Vec::new();
        codec::append(&mut encoded, &op);
        assert!(op.heap_bytes() >= encoded.len(), "{} < {}", op.heap_bytes(), encoded.len());
    }
}
