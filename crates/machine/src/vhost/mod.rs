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

mod backup;
mod check;
mod closing;
pub(crate) mod commands;
mod compaction;
mod dead_letters;
mod declarations;
mod entries;
mod events;
mod failed_nodes;
mod footprint;
mod gate;
mod lifetime;
mod load;
mod message_ids;
pub(crate) mod mqtt;
mod query;
mod queue;
mod routing;
mod rules;
mod sets;
mod steps;
mod streams;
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
pub use compaction::CompactableBlock;
use compaction::CompactionIndex;
pub use compaction::sparse::SparseSearch;
use declarations::DeclarationStore;
pub(crate) use declarations::ObjectId;
pub(crate) use entries::RetainedEntry;
pub(crate) use lifetime::Departure;
pub use load::entries_in_row;
pub(crate) use steps::Estimate;
pub(crate) use topic::compaction::key_index::{ClaimedKeys, KeyIndex, LatestEntry};

pub(crate) use events::Source;
pub use footprint::{Footprint, Growth};
pub(crate) use gate::Removed;
use lifetime::LifetimeIndex;
pub(crate) use message_ids::{MessageIdRecord, MessageIds};
use mqtt::MqttState;
pub(crate) use mqtt::RetainedMessage;
#[cfg(test)]
pub(crate) use mqtt::StoredWill;
pub(crate) use query::figures::RunningSum;
pub use query::figures::{QueueFigures, VhostTotals, figures_of};
pub use query::peek::{PeekPage, PeekStates, PeekedRun, PeekedState, TraceRoute};
pub use query::queue_stats::QueueStats;
pub use query::size::{QueueBytes, QueueLength};
pub use query::stats::{TopicStats, VhostStats};
pub use query::view::{BackfillView, BindingView, ConsumerView, QueueView, TopicBindingView, TopicView};
use queue::ConfigCounts;
pub use queue::Pause;
pub(crate) use queue::Queue;
pub use queue::activity::{EventCounts, Loss, QueueActivity};
pub use queue::backlog::Backlog;
pub(crate) use queue::changes::LeasePart;
pub(crate) use queue::dead_letter_store::{DeadLetters, DeadRun, Destination, Guarantee, MoveState};
pub use queue::dead_lettering::DeadLettersView;
pub(crate) use queue::delivery::attachment::NewConsumer;
pub(crate) use queue::delivery::consumer::Consumer;
pub(crate) use queue::delivery::requeue::LeaseEndReason;
pub(crate) use queue::delivery::send_window::SendWindow;
pub use queue::health::QueueHealth;
#[cfg(test)]
pub(crate) use queue::lifetime::Abandonment;
pub use queue::measure::Unmeasured;
use queue::moves::MoveIndex;
pub use queue::moves::{PendingDeadLetters, PendingRun, Stall};
pub(crate) use queue::mqtt::{Absence, Session, SessionFilter};
pub use queue::poison::Poison;
use queue::purge::PurgeProgress;
pub use queue::purpose::QueuePurpose;
pub(crate) use queue::run::{DelayedRun, Lease, QueuedRun, ReadyRun};
pub(crate) use queue::tables::{Consumers, Queues, Tables, Topics};
pub(crate) use routing::admission::{Admission, Projection};
pub(crate) use routing::binding_cost::BindingCost;
pub(crate) use routing::cycles::CycleEnd;
pub(crate) use routing::estimate::STEPS_PER_CONTENT;
pub(crate) use routing::messages::{Content, Messages, NewIds};
pub(crate) use routing::range_set::{MessageRange, NumberedRuns, are_ordered_within, union};
pub(crate) use routing::room::Room;
pub(crate) use routing::routing_key_index::Target;
pub(crate) use routing::{Route, RoutingPlan, STEPS_PER_BINDING, STEPS_PER_ROUTE, TopicRouting};
#[cfg(test)]
pub(crate) use topic::backfill::Backfill;
pub use topic::backfill::Scan;
#[cfg(test)]
pub(crate) use topic::copies::{Copies, SharedCopy};
#[cfg(test)]
pub(crate) use topic::origin::Origin;
#[cfg(test)]
pub(crate) use topic::rows::TopicRow;

pub(crate) use topic::{Binding, Block, BlockPart, RemovedBinding, Topic};

use crate::boxed_map::BoxedMap;
use crate::timer_queue::TimerQueue;
use quorate_types::{ConsumerId, QueueId, QueueName, SessionId, TopicId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use timers::TimerTask;
use topic::names::TopicNames;
pub use topic::unrouted::UnroutedKey;
use topic::users::TopicUsers;

/// The state of a virtual host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VhostState {
    /// All topics, including deleted ones that still have unsettled messages.
    topics: BTreeMap<TopicId, Topic>,
    topic_names: TopicNames,
    last_topic_id: u64,
    /// All queues, including deleted ones that are still being emptied.
    queues: BoxedMap<QueueId, Queue>,
    queue_names: BTreeMap<QueueName, QueueId>,
    last_queue_id: u64,
    /// The highest binding number assigned so far. The versions of backfills, and the numbers of MQTT filters and wills,
    /// are taken from the same counter.
    last_binding: u64,
    /// First position of a new queue. It is higher than all positions of deleted queues, so that a late ack for
    /// one of those cannot match a message of a new queue with the same name.
    first_position: u64,
    /// First offset of a new topic. The lost history before this timeline may have had a topic with its name.
    first_offset: u64,
    consumers: BTreeMap<ConsumerId, Consumer>,
    declarations: DeclarationStore,
    config: Arc<VhostConfig>,
    links: Arc<Links>,
    mqtt: MqttState,
    closing: Closing,
    /// The copies that have ended since the virtual host was created or restored.
    removals: Removals,
    /// The restore that created this virtual host or is still filling it.
    restoring: Option<RestoreProgress>,
    /// The log entries that topic blocks refer to, by index.
    entries: PagedMap<RetainedEntry>,
    /// Topics that keep the newest message of each key. Derived.
    compacted_topics: BTreeSet<TopicId>,
    /// Log entries that are worth compacting. Derived.
    compaction: CompactionIndex,
    /// The topics that use each alternate topic, which need not exist. Derived.
    alternate_users: TopicUsers<TopicId>,
    /// Queues that had delayed messages at the end of the last entry. Derived.
    queues_with_delays: BTreeSet<QueueId>,
    /// Queues whose dead letters were at their limit at the end of the last entry. Derived.
    at_dead_letter_limit: BTreeSet<QueueId>,
    /// The queues whose dead letters await their move, and the queues that they wait for. Derived.
    moves: MoveIndex,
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
    config_counts: ConfigCounts,
    /// The owners of queues, and the times at which queues are deleted. Derived.
    lifetimes: LifetimeIndex,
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

    /// A queue, and the tables that it needs for ending leases and removing messages.
    fn queue_with_tables(&mut self, id: QueueId) -> Option<(&mut Queue, Tables<'_>)> {
        let tables = Tables {
            topics: &mut self.topics,
            consumers: &mut self.consumers,
            ending_sessions: &self.ending_sessions,
            lifetimes: &mut self.lifetimes,
            moves: &mut self.moves,
        };

        Some((self.queues.get_mut(&id)?, tables))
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
        self.queues.values().filter(|queue| !queue.is_deleting())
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
            if let Some((queue, mut tables)) = self.queue_with_tables(id)
                && queue.config().backlog.is_set()
            {
                queue.update(&mut tables, ctx);
            }
            ctx.changed_queues.remove(&id);
            ctx.changed_earlier.insert(id);
        }
    }

    /// Runs at the end of every log entry. Deletes the queues whose lifetime has ended. In the queues
    /// that changed, expires messages, enforces backlog limits and grants leases. Then applies retention to the topics
    /// that changed, and releases log entries that are no longer needed. `has_block` is set if this entry has payloads.
    pub(crate) fn finish_entry(&mut self, has_block: bool, ctx: &mut Context) {
        self.delete_due_queues(ctx);
        self.mark_forgotten_sessions(ctx);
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
            if let Some((queue, mut tables)) = self.queue_with_tables(id) {
                queue.finish_entry(&mut tables, ctx);
                if queue.needs_renewal() {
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
