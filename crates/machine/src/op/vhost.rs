//! [`VhostOp`]: the operations of a virtual host.
//!
//! Payloads are fragments of the [entry block](crate::block).

use super::publishes::Publishes;
use super::settlement::{LeaseRange, Settlement};
use super::{
    Commit, ConsumerIdentity, ConsumerMode, DeadLetterAction, DeadLetterRange, DeadLetterRun,
    DeadLetterSource, DeleteConditions, Match, MqttOp, Op, Rewrite, SettleAndPublish, Start, WindowSize,
};
use crate::config::deletion::ConfigureMode;
use crate::op::restore::Restore;
use crate::{Declare, Entity, LinkChange, MeasuredRun, VhostSetting};
use quorate_topology::{AppliedPolicies, Route, Settings};
use quorate_types::Millis;
use quorate_types::{ClientLabel, ConsumerId, QueueId, QueueName, Selector, TopicId, TopicName, UserName};
use serde::{Deserialize, Serialize};

/// An operation of a virtual host. The system group refuses it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VhostOp {
    /// Creates a topic, a queue or a stream. Answer: [`crate::Answer::Created`].
    Declare(Box<Declare>),
    /// Changes some settings of a topic, a queue or a stream while it is in use. Answer: [`crate::Answer::Configured`].
    Configure {
        /// The object to change. A stream can be named as a queue or by its topic.
        object: Entity,
        /// Only the settings that change, so that concurrent changes of others are not undone.
        changes: Settings,
        /// Replaces the policies of the object.
        policies: Option<Box<AppliedPolicies>>,
        /// Whether messages and dead letters beyond the new limits may be deleted.
        mode: ConfigureMode,
    },
    /// Deletes a topic with its bindings and its retained messages. Messages that were already routed stay in their
    /// queues, and keep the name of this topic.
    DeleteTopic {
        /// The topic to delete.
        topic: TopicName,
        /// Refuse (`TOPIC_HAS_BINDINGS`) if the topic has a binding to a queue or to another topic.
        if_unused: bool,
    },
    /// Deletes a queue; its consumers are closed with `QUEUE_NOT_FOUND`. Answer:
    /// [`crate::Answer::Purged`].
    DeleteQueue {
        /// The queue to delete.
        queue: QueueName,
        /// The conditions that the queue must meet.
        conditions: DeleteConditions,
    },
    /// Restarts the time after which an unused queue is deleted ([`quorate_topology::Lifetime::expires_after`]).
    RenewQueue {
        /// The queue to renew.
        queue: QueueName,
        /// Whether a worker has found the queue empty. See [`crate::VhostState::has_demand`].
        is_poll: bool,
    },
    /// Binds a queue to a topic. The queue receives the matching messages that the topic retains from
    /// `start` on, and then all new matching messages. A selector that is already bound is ignored, even if its start
    /// was different.
    ///
    /// Only the first bind between a topic and a queue may start in the past (`BINDING_EXISTS`). Otherwise
    /// messages that an existing selector has routed could be routed again.
    Bind {
        /// The topic that the messages come from.
        topic: TopicName,
        /// The queue that receives the messages.
        queue: QueueName,
        /// A message is routed if it matches any of these selectors.
        selectors: Vec<Selector>,
        /// The point in the topic at which routing starts.
        start: Start,
        /// Whether to create the topic with default settings if it does not exist (the gateway's `auto_create_topics`
        /// setting).
        create_topic: bool,
    },
    /// Removes a binding. Messages that were already routed stay in the queue.
    Unbind {
        /// The topic of the binding.
        topic: TopicName,
        /// The queue of the binding.
        queue: QueueName,
        /// The selector of the binding.
        selector: Selector,
    },
    /// Forwards new messages of a topic to another topic if they match one of the selectors.
    ///
    /// A forwarded message is appended to the target by reference, in the log entry that stores the original, and is
    /// routed there. It is appended only once, even if several paths or a cycle lead to the target.
    BindTopic {
        /// The source topic.
        from: TopicName,
        /// The target topic.
        to: TopicName,
        /// A message is forwarded if it matches any of these selectors. A selector that is already bound is
        /// ignored.
        selectors: Vec<Selector>,
    },
    /// Removes a binding between two topics. Messages that were already forwarded stay in the target.
    UnbindTopic {
        /// The source topic.
        from: TopicName,
        /// The target topic.
        to: TopicName,
        /// The selector of the binding.
        selector: Selector,
    },

    // Publishing.
    /// Appends messages to one or more topics, in order, and routes them. Each publish is stored completely or refused,
    /// independently of the others. Answer: [`crate::Answer::Published`].
    Publish(Publishes),
    /// Settles leases and appends messages atomically: one stale lease or one missing topic refuses the entire commit.
    /// Any session may send it, because the commit names the identity of the consumer that holds the leases. Answer:
    /// [`crate::Answer::Committed`].
    Commit(Box<Commit>),
    /// Cancels a scheduled message: removes it from every queue in which it is waiting for its first delivery
    /// time. Refused (`NOT_SCHEDULED`) if there is no such queue. Answer: [`crate::Answer::Cancelled`].
    Cancel {
        /// The topic that the message was published to.
        topic: TopicName,
        /// The offset of the message in that topic.
        offset: u64,
    },

    // Consuming.
    /// Attaches a consumer to a queue. The origin must be the node session in `consumer`.
    ///
    /// If the queue has a consumer with the same identity, that consumer is taken over: it is detached first and
    /// its messages are requeued, as if its node had failed. Only the leases in `held` pass to the new consumer. Answer:
    /// [`crate::Answer::Resumed`] if there are any.
    Attach {
        /// The new consumer.
        consumer: ConsumerId,
        /// The queue to consume from.
        queue: QueueName,
        /// The most unsettled messages that the consumer may hold.
        credit: u32,
        /// Consumers with a higher priority are served first.
        priority: i32,
        /// The identity by which the consumer is recognized when it attaches again after losing its connection.
        identity: Option<ConsumerIdentity>,
        /// Whether the consumer is exclusive or passive. Exclusivity refuses with `QUEUE_EXCLUSIVE`.
        mode: ConsumerMode,
        /// The leases of its former attachment that the consumer still holds. Limited like the ranges of a settle. In a queue
        /// with a single active consumer, the leases of a passive consumer pass only to a passive one.
        held: Vec<LeaseRange>,
    },
    /// Detaches a consumer. Its leased messages are requeued at their old positions.
    Detach {
        /// The consumer to detach.
        consumer: ConsumerId,
        /// Number of messages that were written to the consumer's connection since it attached, in the order in which
        /// they were leased. Only these messages count as an attempt.
        written: u64,
        /// Whether the node has ended the consumer. A durable auto-delete queue then waits for its return.
        is_lost: bool,
    },
    /// Replaces a consumer's credit.
    SetCredit {
        /// The consumer to change.
        consumer: ConsumerId,
        /// The most unsettled messages that the consumer may hold. 0 stops deliveries.
        credit: u32,
    },
    /// Reports how many messages a consumer's node has sent to it, so that it can be granted more than
    /// its send window without settling any. [`crate::VhostState::needs_sent_report`] says when.
    ReportSent {
        /// The consumer that has received the messages.
        consumer: ConsumerId,
        /// Number of messages since the consumer attached, in the order in which they were leased.
        sent: u64,
    },
    /// Makes a consumer [passive](ConsumerMode::Passive). It keeps its leases, but is granted no more.
    MakePassive {
        /// The consumer to change.
        consumer: ConsumerId,
    },
    /// Leases the first ready message to a passive consumer, and renews its queue. Refused (`LIMIT_REACHED`) if
    /// the consumer holds as many messages as one operation can requeue. Answer: [`crate::Answer::Pulled`].
    Pull {
        /// The consumer that receives the message.
        consumer: ConsumerId,
    },
    /// Settles or extends leases. Answer: [`crate::Answer::Settled`].
    Settle {
        /// The consumer that holds the leases.
        consumer: ConsumerId,
        /// The ranges of positions to settle, each with its verdict.
        settlements: Vec<Settlement>,
    },

    // The messages of a queue.
    /// Pauses or resumes a queue. A paused queue grants no leases. Does nothing if the queue is
    /// already in the requested state.
    SetPaused {
        /// The queue to pause or resume.
        queue: QueueName,
        /// Whether the queue is paused afterwards.
        paused: bool,
        /// The user to record with a pause; `None` if authentication is disabled.
        user: Option<UserName>,
    },
    /// Removes the ready and delayed messages of a queue. Leased messages stay with their consumers. Answer:
    /// [`crate::Answer::Purged`].
    ///
    /// A large purge is completed by later ticks. Until then no leases are granted, and requeued messages are purged
    /// too.
    Purge {
        /// The queue to purge.
        queue: QueueName,
        /// The first position that stays. `None` purges all positions.
        before: Option<u64>,
    },
    /// Moves a queue to another point in its topics. Answer: [`crate::Answer::Purged`].
    ///
    /// All unsettled messages, including leased ones, are removed and counted as purged. Each bound topic is then
    /// routed from its new start on, including messages that were settled or dead-lettered before. No leases are
    /// granted until the removal is complete, and settlements of earlier leases are stale.
    Seek {
        /// The queue to move.
        queue: QueueName,
        /// The new start.
        to: Start,
    },
    /// Counts the unsettled messages that [`Self::Seek`] would remove and not deliver again. Answer: [`crate::Answer::Purged`].
    PreviewSeek {
        /// The queue.
        queue: QueueName,
        /// The target of the seek.
        to: Start,
    },
    /// Redrives or discards dead letters. Stops when the entry's work budget is used up. A redrive also stops when a
    /// backlog is full (`BACKLOG_FULL` if no message could be moved). Answer: [`crate::Answer::DeadLetters`].
    ResolveDeadLetters {
        /// The queue that holds the dead letters.
        queue: QueueName,
        /// Where in that queue the dead letters are.
        source: DeadLetterSource,
        /// The action on the dead letters.
        action: DeadLetterAction,
        /// The numbers or positions of the dead letters, in ascending order.
        ranges: Vec<DeadLetterRange>,
    },

    // Work for which the leader has read payloads.
    /// Advances the backfill of a queue, which routes messages that a topic stored before the binding or seek.
    ///
    /// Needed when routing depends on routing keys or headers: `apply` does not read blocks, so the leader scans them
    /// ([`crate::Scan`]) and proposes the matches. Refused if the backfill's cursor or selectors have changed since the
    /// scan.
    Backfill {
        /// The topic that was scanned.
        topic: TopicId,
        /// The queue that is being backfilled.
        queue: QueueId,
        /// The version of the selectors that the scan used.
        version: u64,
        /// The first offset that was scanned.
        from: u64,
        /// The offset at which the scan ended (exclusive).
        to: u64,
        /// The messages in `from..to` that match the selectors, in ascending order.
        matches: Vec<Match>,
    },
    /// Makes blocks refer to copies of their messages, which the leader has read, so that their old log entries can be
    /// deleted. The entry's block contains the copies, in the same order. A block that has changed since it was read is
    /// left as it is.
    Rewrite(Vec<Rewrite>),
    /// Moves a queue's next dead letters ([`crate::PendingDeadLetters`]) to their destinations. Dead
    /// letters that are no longer pending are ignored.
    MoveDeadLetters {
        /// The queue that gave up on the messages.
        queue: QueueId,
        /// The dead letters, in the order of their moves.
        runs: Vec<DeadLetterRun>,
    },

    // The virtual host as a whole.
    /// Closes an empty virtual host before it is deleted. It then accepts no new topics or queues.
    ///
    /// Refused if the virtual host is not empty (`VHOST_NOT_EMPTY`) or was opened at a later revision
    /// (`VHOST_CHANGED`).
    Close {
        /// The revision of the virtual host that is to be deleted.
        revision: u64,
    },
    /// Like [`Self::Close`], before a restore replaces the virtual host. It may have the topics and queues that
    /// reconnecting applications declare. It then refuses publishes too.
    ///
    /// Refused (`VHOST_NOT_EMPTY`) if the virtual host holds a message, or a permanent queue has had an ack.
    CloseForRestore {
        /// The revision of the virtual host that is to be replaced.
        revision: u64,
        /// Only checks whether the virtual host could be closed.
        dry_run: bool,
    },
    /// Opens a virtual host that was created. It then accepts topics and queues, and refuses a [`Self::Close`] with an earlier
    /// revision. Refused (`VHOST_CHANGED`) if the virtual host was closed at this revision or a later one.
    Open {
        /// The revision to which the virtual host was raised.
        revision: u64,
    },
    /// One step of restoring a virtual host from a backup. Answer: [`crate::Answer::Restored`].
    Restore(Box<Restore>),
    /// Changes policies, limits or the description of the virtual host, all in one step. The leader then assigns the policies.
    ConfigureVhost(Vec<VhostSetting>),
    /// Records the sizes of [unmeasured](crate::Unmeasured) messages, which the leader has read.
    Measure {
        /// The queue with a limit in bytes.
        queue: QueueId,
        /// The sizes, in order of position.
        runs: Vec<MeasuredRun>,
    },
    /// Changes a link. Refused (`LINK_NOT_FOUND`) if the change needs a link that does not exist.
    ChangeLink(LinkChange),
    /// An operation on MQTT sessions, wills or retained messages.
    Mqtt(Box<MqttOp>),
    /// Says that the virtual host has gone back in time. Afterwards, no number that a client remembers names a new message. A
    /// restore, and a recovery that takes the group back, apply this before they serve clients.
    BeginTimeline {
        /// The wall clock, from which the next offsets are derived.
        at: Millis,
    },
    /// Pauses all links, because another copy of the virtual host may still run. A recovery applies this before it serves clients.
    PauseLinks,
    /// Like [`Self::ReportSent`], and changes the size of the consumer's send window. A smaller window ends no lease.
    ResizeWindow {
        /// The consumer to change.
        consumer: ConsumerId,
        /// As in [`Self::ReportSent`].
        sent: u64,
        /// The new size.
        size: WindowSize,
    },
    /// Settles messages, and then publishes. Answer: [`crate::Answer::Published`].
    SettleAndPublish(Box<SettleAndPublish>),
}

impl VhostOp {
    /// The operation that adds a route to a topic.
    pub fn add_route(source: TopicName, route: Route) -> Self {
        match route {
            Route::ToQueue(queue, selector) => Self::Bind {
                topic: source,
                queue,
                selectors: vec![selector],
                start: Start::Latest,
                create_topic: false,
            },
            Route::ToTopic(to, selector) => Self::BindTopic { from: source, to, selectors: vec![selector] },
        }
    }

    /// The publishes of an operation that stores new messages.
    pub fn publishes(&self) -> Option<&Publishes> {
        match self {
            Self::Publish(publishes) => Some(publishes),
            Self::Commit(commit) => Some(&commit.publishes),
            Self::SettleAndPublish(both) => Some(&both.publishes),
            Self::Mqtt(op) => match &**op {
                MqttOp::Publish { publishes, .. } | MqttOp::PublishWill { publishes, .. } => Some(publishes),
                _ => None,
            },
            _ => None,
        }
    }

    /// Names the client that has sent the operation's messages. Does nothing if it stores none.
    pub fn set_publisher(&mut self, publisher: &ClientLabel) {
        let publishes = match self {
            Self::Publish(publishes) => publishes,
            Self::Commit(commit) => &mut commit.publishes,
            Self::SettleAndPublish(both) => &mut both.publishes,
            Self::Mqtt(op) => match &mut **op {
                MqttOp::Publish { publishes, .. } | MqttOp::PublishWill { publishes, .. } => publishes,
                _ => return,
            },
            _ => return,
        };

        publishes.publisher = publisher.clone();
    }
}

impl From<VhostOp> for Op {
    fn from(op: VhostOp) -> Self {
        Self::Vhost(op)
    }
}
