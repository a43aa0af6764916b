//! The state of one virtual host: its topics, queues and consumers.
//!
//! A topic numbers its messages by *offset* and records in topic blocks which log entries hold their
//! payloads. A queue numbers the messages routed to it by position and tracks them in runs of
//! consecutive messages. To *grant* messages is to lease them to a consumer.
//!
//! Each log entry has a limited work budget (see [`Context`]). Larger jobs, such as purging a queue,
//! start in one entry and continue in later ticks, which the leader proposes when a timer task is due.
//!
//! A field described as *derived* is not stored in a row. It is rebuilt from other state when the virtual host is loaded.

mod check;
mod closing;
pub(crate) mod commands;
mod declarations;
mod entries;
mod events;
mod failed_nodes;
mod gate;
mod lifetime;
mod load;
pub(crate) mod mqtt;
mod pages;
mod query;
mod queue;
mod routing;
mod rules;
mod sets;
mod timers;
mod topic;

use crate::context::Context;
use crate::message::cause::Removals;
use crate::op::restore::RestoreProgress;
use crate::op_error::OpError;
use crate::paged::PagedMap;
use crate::{Links, VhostConfig};
pub use check::Violation;
pub(crate) use closing::Closing;
use declarations::DeclarationStore;
pub(crate) use declarations::ObjectId;
pub(crate) use entries::RetainedEntry;
pub(crate) use lifetime::Departure;
pub use pages::entries_in_row;
pub use topic::compaction::CompactableBlock;
use topic::compaction::CompactionIndex;
pub(crate) use topic::compaction::key_index::{ClaimedKeys, KeyIndex, LatestEntry};
pub use topic::compaction::sparse::SparseSearch;

pub(crate) use events::Source;
pub(crate) use gate::Removed;
pub use gate::UnroutedKey;
#[cfg(test)]
pub(crate) use lifetime::Abandonment;
use lifetime::LifetimeIndex;
use mqtt::MqttState;
pub(crate) use mqtt::{RetainedMessage, Session, SessionFilter, StoredWill};
pub use query::peek::{PeekPage, PeekStates, PeekedRun, PeekedState};
pub use query::queue_state::{QueueProgress, QueueState};
pub use query::size::{QueueBytes, QueueLength};
pub use query::stats::{QueueStats, TopicStats, VhostStats};
pub use query::summary::QueueSummary;
pub use query::trace::TraceRoute;
pub use query::view::{
    BackfillView, BindingView, BlockSlice, ConsumerView, MarkView, QueueView, TopicBindingView, TopicView,
};
use queue::ConfigCounts;
pub use queue::Pause;
pub(crate) use queue::Queue;
pub use queue::activity::{EventCounts, Loss, QueueActivity};
pub(crate) use queue::backlog::messages_for_bytes;
pub use queue::backlog::{Backlog, Unmeasured};
pub(crate) use queue::changes::LeasePart;
pub(crate) use queue::dead_letter_store::{DeadLetters, DeadRun, Destination, Guarantee, MoveState};
pub use queue::dead_lettering::DeadLettersView;
pub(crate) use queue::delivery::consumer::{Consumer, Holding};
pub(crate) use queue::delivery::requeue::LeaseEndReason;
pub(crate) use queue::delivery::send_window::SendWindow;
pub use queue::health::QueueHealth;
pub(crate) use queue::mark::{Mark, MarkedOffset};
pub use queue::moves::{PendingDeadLetters, PendingRun, Stall};
pub use queue::purpose::QueuePurpose;
pub(crate) use queue::run::{DelayedRun, Lease, QueuedRun, ReadyRun};
pub(crate) use routing::admission::{Admission, Projection, Room};
#[cfg(test)]
pub(crate) use routing::backfill::Backfill;
pub use routing::backfill::Scan;
pub(crate) use routing::binding_cost::BindingCost;
#[cfg(test)]
pub(crate) use routing::copies::{Copies, SharedCopy};
pub(crate) use routing::estimate::STEPS_PER_CONTENT;
pub(crate) use routing::messages::{Content, Messages, NewIds};
pub(crate) use routing::range_set::{MessageRange, NumberedRuns, are_ordered_within, union};
pub(crate) use routing::routing_key_index::Target;
pub(crate) use routing::{Route, RoutingPlan, STEPS_PER_BINDING, STEPS_PER_ROUTE, TopicRouting};
pub(crate) use topic::message_ids::{MessageIdRecord, MessageIds};
#[cfg(test)]
pub(crate) use topic::origin::Origin;

pub(crate) use topic::{Binding, Block, BlockPart, RemovedBinding, Topic};

use crate::boxed_map::BoxedMap;
use crate::timer_queue::TimerQueue;
use quorate_types::{ConsumerId, QueueId, QueueName, SessionId, TopicId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use timers::TimerTask;
use topic::names::TopicNames;
use topic::users::TopicUsers;

/// The state of a virtual host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VhostState {
    /// All topics, including deleted ones that still have unsettled messages.
    pub(crate) topics: BTreeMap<TopicId, Topic>,
    pub(crate) topic_names: TopicNames,
    pub(crate) last_topic_id: u64,
    /// All queues, including deleted ones that are still being emptied.
    pub(crate) queues: BoxedMap<QueueId, Queue>,
    pub(crate) queue_names: BTreeMap<QueueName, QueueId>,
    pub(crate) last_queue_id: u64,
    /// The highest binding number assigned so far. The versions of backfills, and the numbers of MQTT filters and wills,
    /// are taken from the same counter.
    pub(crate) last_binding: u64,
    /// First position of a new queue. It is higher than all positions of deleted queues, so that a late ack for
    /// one of those cannot match a message of a new queue with the same name.
    pub(crate) first_position: u64,
    /// First offset of a new topic. The lost history before this timeline may have had a topic with its name.
    pub(crate) first_offset: u64,
    pub(crate) consumers: BTreeMap<ConsumerId, Consumer>,
    pub(crate) declarations: DeclarationStore,
    pub(crate) config: Arc<VhostConfig>,
    pub(crate) links: Arc<Links>,
    pub(crate) mqtt: MqttState,
    pub(crate) closing: Closing,
    /// The copies that have ended since the virtual host was created or restored.
    pub(crate) removals: Removals,
    /// The restore that created this virtual host or is still filling it.
    pub(crate) restoring: Option<RestoreProgress>,
    /// The log entries that topic blocks refer to, by index.
    pub(crate) entries: PagedMap<RetainedEntry>,
    /// Topics that keep the newest message of each key. Derived.
    compacted_topics: BTreeSet<TopicId>,
    /// Log entries that are worth compacting. Derived.
    compaction: CompactionIndex,
    /// The topics that use each alternate topic, which need not exist. Derived.
    pub(crate) alternate_users: TopicUsers<TopicId>,
    /// Queues that had delayed messages at the end of the last entry. Derived.
    pub(crate) queues_with_delays: BTreeSet<QueueId>,
    /// Queues whose dead letters were at their limit at the end of the last entry. Derived.
    at_dead_letter_limit: BTreeSet<QueueId>,
    /// The queues whose dead letters await their move, and the queues that they wait for. Derived.
    moves: queue::moves::MoveIndex,
    /// Queues that are so far over their limit that no topic delays further messages for them. Derived.
    overfull: BTreeSet<QueueId>,
    /// Queues that had unmeasured messages at the end of the last entry. Derived.
    with_unmeasured: BTreeSet<QueueId>,
    /// Sessions whose closed consumers have not all been removed yet, because their leases are still being requeued.
    /// Derived.
    ending_sessions: BTreeSet<SessionId>,
    /// Backfills that wait for the leader to scan message payloads. Derived.
    pending_scans: BTreeSet<(TopicId, QueueId)>,
    /// Backfills that pause while their queue has enough ready messages. Derived.
    replays: BTreeSet<(QueueId, TopicId)>,
    /// Number of queues that can refuse publishes, that count bytes, and the users of each dead-letter topic.
    /// Derived.
    pub(crate) config_counts: ConfigCounts,
    /// The owners of queues, and the times at which queues are deleted. Derived.
    pub(crate) lifetimes: LifetimeIndex,
    /// Timer tasks, ordered by when they are due. Derived.
    timers: TimerQueue<TimerTask>,
}

impl VhostState {
    pub(crate) fn topic_id(&self, name: &str) -> Result<TopicId, OpError> {
        self.topic_names.get(name).ok_or_else(|| OpError::TopicNotFound(name.to_owned()))
    }

    pub(crate) fn queue_id(&self, name: &QueueName) -> Result<QueueId, OpError> {
        self.queue_names.get(name).copied().ok_or_else(|| OpError::QueueNotFound(name.clone()))
    }

    /// The queue that an operation names.
    pub(crate) fn named_queue(&self, name: &QueueName) -> Result<&Queue, OpError> {
        self.find_queue(name.as_str()).ok_or_else(|| OpError::QueueNotFound(name.clone()))
    }

    /// Like [`Self::named_queue`], for a change.
    pub(crate) fn named_queue_mut(&mut self, name: &QueueName) -> Result<&mut Queue, OpError> {
        let queue = self.queue_names.get(name).and_then(|id| self.queues.get_mut(id));
        queue.ok_or_else(|| OpError::QueueNotFound(name.clone()))
    }

    /// The topic that an operation names.
    pub(crate) fn named_topic(&self, name: &str) -> Result<&Topic, OpError> {
        self.find_topic(name).ok_or_else(|| OpError::TopicNotFound(name.to_owned()))
    }

    /// The topic with this name, unless it does not exist or was deleted.
    pub(crate) fn find_topic(&self, name: &str) -> Option<&Topic> {
        self.topics.get(&self.topic_names.get(name)?)
    }

    /// The queue with this name, unless it does not exist or was deleted.
    pub(crate) fn find_queue(&self, name: &str) -> Option<&Queue> {
        self.queues.get(self.queue_names.get(name)?)
    }

    /// The queues that are not deleted, in order of creation.
    fn live_queues(&self) -> impl Iterator<Item = &Queue> {
        self.queues.values().filter(|queue| !queue.deleting)
    }

    /// The topics that clients can name.
    pub(crate) fn live_topics(&self) -> impl Iterator<Item = &Topic> {
        self.topics.values().filter(|topic| topic.is_listed())
    }

    /// Starts dropping the messages of a purged or deleted queue. Ticks finish the work that exceeds the entry's
    /// budget.
    pub(crate) fn start_purge(&mut self, id: QueueId, ctx: &mut Context) {
        ctx.touch_queue(id);
        self.run_task(TimerTask::Purge(id), ctx);
    }

    /// Runs between two operations, so that a backlog limit acts as if each operation had its own log entry.
    pub(crate) fn update_limited_queues(&mut self, ctx: &mut Context) {
        if self.config_counts.limited == 0 {
            return;
        }

        for id in std::mem::take(&mut ctx.changed_queues) {
            if self.queues.get(&id).is_some_and(|queue| queue.config.backlog.is_set()) {
                self.update_queue(id, ctx);
            }
            ctx.changed_queues.remove(&id);
            ctx.changed_earlier.insert(id);
        }
    }

    /// Expires messages, enforces the backlog limit and grants leases.
    fn update_queue(&mut self, id: QueueId, ctx: &mut Context) {
        self.revoke_out_of_order_leases(id, ctx);
        self.expire_messages(id, ctx);

        // If only waiting messages count towards the limit, the consumers get theirs first.
        if self.queues.get(&id).is_some_and(|s| s.config.backlog.excludes_leased && s.excess().is_some()) {
            self.grant(id, ctx);
        }
        self.enforce_backlog_limit(id, ctx);
        self.grant(id, ctx);
    }

    /// Runs at the end of every log entry. Deletes the queues whose lifetime has ended. In the queues
    /// that changed, expires messages, enforces backlog limits and grants leases. Then applies retention to the topics
    /// that changed, and releases log entries that are no longer needed. `has_block` is set if this entry has payloads.
    pub(crate) fn finish_entry(&mut self, has_block: bool, ctx: &mut Context) {
        self.delete_due_queues(ctx);
        self.delete_drained_topics(ctx);
        self.retry_rerouted(ctx);

        if !self.topic_names.streams().is_empty() {
            for id in ctx.changed_topics.clone() {
                self.trim_stream(id, ctx);
            }
        }

        let mut changed = std::mem::take(&mut ctx.changed_queues);
        changed.append(&mut ctx.changed_earlier);
        for id in changed {
            self.update_queue(id, ctx);

            debug_assert!(self.queues.get(&id).is_none_or(|s| s.counters.is_conserved()));
            if let Some(queue) = self.queues.get_mut(&id) {
                queue.dead_letters.resume_retries();
                queue.track_overshoot();
                queue.record_activity(ctx.now);
                queue.shrink_if_idle();
                if !queue.deleting && queue.expires_after().is_some() != queue.expires_at.is_some() {
                    self.renew(id, ctx);
                }
            }
            self.schedule_queue(id);
        }

        for id in std::mem::take(&mut ctx.changed_topics) {
            self.prune(id, ctx);
            self.schedule_topic(id);
        }

        let entries = self.update_retained_entries(has_block, ctx);
        self.update_compaction_index(entries, ctx);

        self.removals.add(&ctx.removals);
        debug_assert_eq!(ctx.forbidden_cause, None, "no setting or request allows this removal");
    }
}
