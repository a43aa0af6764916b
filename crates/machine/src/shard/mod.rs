//! The state of one shard: its topics, subscriptions and consumers.
//!
//! A topic numbers its messages by *offset* and records in topic blocks which log entries hold their
//! payloads. A subscription numbers the messages routed to it by position and tracks them in runs of
//! consecutive messages. To *grant* messages is to lease them to a consumer.
//!
//! Each log entry has a limited work budget (see [`Context`]). Larger jobs, such as purging a subscription,
//! start in one entry and continue in later ticks, which the leader proposes when a timer task is due.
//!
//! A field described as *derived* is not stored in a row. It is rebuilt from other state when the shard is loaded.

mod annotations;
mod check;
mod closing;
mod compaction;

mod delivery;
mod entries;
mod failed_nodes;
mod lifetime;
mod load;
mod pages;
mod placement;
mod query;
mod routing;
mod rules;
mod sets;
mod subscription;
mod timers;
mod topic;

use crate::NamespaceConfig;
use crate::context::Context;
use crate::op::restore::RestoreProgress;
use crate::op_error::OpError;
use crate::paged::PagedMap;
pub(crate) use annotations::Annotated;
use annotations::AnnotationStore;
pub use check::Violation;
pub(crate) use closing::Closing;
pub use compaction::CompactableBlock;
use compaction::CompactionIndex;
pub(crate) use compaction::key_index::{ClaimedKeys, KeyIndex, LatestEntry};
pub use compaction::sparse::SparseSearch;
pub(crate) use entries::RetainedEntry;
pub use pages::entries_in_row;

pub(crate) use delivery::consumer::{Consumer, Holding};
pub(crate) use delivery::requeue::LeaseEndReason;
#[cfg(test)]
pub(crate) use lifetime::Abandonment;
use lifetime::LifetimeIndex;
pub use query::peek::{PeekPage, PeekStates, PeekedRun, PeekedState};
pub use query::stats::{ShardStats, SubscriptionStats, TopicStats};
pub use query::subscription_state::SubscriptionState;
pub use query::summary::SubscriptionSummary;
pub use query::trace::TraceRoute;
pub use query::view::{
    BackfillView, BindingView, BlockSlice, ConsumerView, MarkView, SubscriptionView, TopicBindingView,
    TopicView,
};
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
pub(crate) use routing::subject_index::Target;
pub(crate) use routing::{Route, RoutingPlan, STEPS_PER_BINDING, STEPS_PER_ROUTE, TopicRouting};
use subscription::ConfigCounts;
pub use subscription::Pause;
pub(crate) use subscription::Subscription;
pub use subscription::backlog::Unmeasured;
pub(crate) use subscription::backlog::messages_for_bytes;
pub use subscription::dead_letter_store::DeadLettersView;
pub(crate) use subscription::dead_letter_store::{DeadLetters, DeadRun, MoveState};
pub use subscription::dead_lettering::{PendingDeadLetters, PendingRun};
pub(crate) use subscription::finish::RemovedRun;
pub(crate) use subscription::mark::{Mark, MarkedOffset};
pub(crate) use subscription::queue::LeasePart;
pub(crate) use subscription::run::{DelayedRun, Lease, QueuedRun, ReadyRun};
pub(crate) use topic::message_ids::{MessageIdRecord, MessageIds};
#[cfg(test)]
pub(crate) use topic::origin::Origin;

pub(crate) use topic::{Binding, Block, BlockPart, RemovedBinding, Topic};

use crate::timer_queue::TimerQueue;
use quorate_types::{ConsumerId, SessionId, ShardPlace, SubscriptionId, SubscriptionName, TopicId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use timers::TimerTask;
use topic::names::TopicNames;
use topic::users::TopicUsers;

/// The state of a shard of a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shard {
    /// All topics, including deleted ones that still have unsettled messages.
    pub(crate) topics: BTreeMap<TopicId, Topic>,
    pub(crate) topic_names: TopicNames,
    pub(crate) last_topic_id: u64,
    /// All subscriptions, including deleted ones that are still being emptied.
    pub(crate) subscriptions: BTreeMap<SubscriptionId, Subscription>,
    pub(crate) subscription_names: BTreeMap<SubscriptionName, SubscriptionId>,
    pub(crate) last_subscription_id: u64,
    /// The highest binding number assigned so far. The versions of backfills are taken from the same counter.
    pub(crate) last_binding: u64,
    /// First position of a new subscription. It is higher than all positions of deleted subscriptions, so that a late ack for
    /// one of those cannot match a message of a new subscription with the same name.
    pub(crate) first_position: u64,
    pub(crate) consumers: BTreeMap<ConsumerId, Consumer>,
    pub(crate) annotations: AnnotationStore,
    pub(crate) namespace: Arc<NamespaceConfig>,
    pub(crate) closing: Closing,
    /// This shard's number and the number of shards in its namespace.
    pub(crate) place: ShardPlace,
    /// The restore that created this shard or is still filling it.
    pub(crate) restoring: Option<RestoreProgress>,
    /// The log entries that topic blocks refer to, by index.
    pub(crate) entries: PagedMap<RetainedEntry>,
    /// Topics that keep the newest message of each key. Derived.
    compacted_topics: BTreeSet<TopicId>,
    /// Log entries that are worth compacting. Derived.
    compaction: CompactionIndex,
    /// The topics that use each alternate topic, which need not exist. Derived.
    pub(crate) alternate_users: TopicUsers<TopicId>,
    /// Subscriptions that had delayed messages at the end of the last entry. Derived.
    pub(crate) subscriptions_with_delays: BTreeSet<SubscriptionId>,
    /// Subscriptions whose dead letters were at their limit at the end of the last entry. Derived.
    at_dead_letter_limit: BTreeSet<SubscriptionId>,
    /// Subscriptions that had pending dead letters at the end of the last entry. Derived.
    with_pending_dead_letters: BTreeSet<SubscriptionId>,
    /// Subscriptions that had unmeasured messages at the end of the last entry. Derived.
    with_unmeasured: BTreeSet<SubscriptionId>,
    /// Sessions whose closed consumers have not all been removed yet, because their leases are still being requeued.
    /// Derived.
    ending_sessions: BTreeSet<SessionId>,
    /// Backfills that wait for the leader to scan message payloads. Derived.
    pending_scans: BTreeSet<(TopicId, SubscriptionId)>,
    /// Backfills that pause while their subscription has enough ready messages. Derived.
    replays: BTreeSet<(SubscriptionId, TopicId)>,
    /// Number of subscriptions that can refuse publishes, that count bytes, and the users of each dead-letter topic.
    /// Derived.
    pub(crate) config_counts: ConfigCounts,
    /// The owners of subscriptions, and the times at which subscriptions are deleted. Derived.
    pub(crate) lifetimes: LifetimeIndex,
    /// Timer tasks, ordered by when they are due. Derived.
    timers: TimerQueue<TimerTask>,
}

impl Shard {
    pub(crate) fn topic_id(&self, name: &str) -> Result<TopicId, OpError> {
        self.topic_names.get(name).ok_or_else(|| self.topic_not_found(name))
    }

    pub(crate) fn subscription_id(&self, name: &SubscriptionName) -> Result<SubscriptionId, OpError> {
        self.subscription_names.get(name).copied().ok_or_else(|| OpError::SubscriptionNotFound(name.clone()))
    }

    /// The subscription that an operation names.
    pub(crate) fn named_subscription(&self, name: &SubscriptionName) -> Result<&Subscription, OpError> {
        self.find_subscription(name.as_str()).ok_or_else(|| OpError::SubscriptionNotFound(name.clone()))
    }

    /// Like [`Self::named_subscription`], for a change.
    pub(crate) fn named_subscription_mut(
        &mut self,
        name: &SubscriptionName,
    ) -> Result<&mut Subscription, OpError> {
        let subscription = self.subscription_names.get(name).and_then(|id| self.subscriptions.get_mut(id));
        subscription.ok_or_else(|| OpError::SubscriptionNotFound(name.clone()))
    }

    /// The topic that an operation names.
    pub(crate) fn named_topic(&self, name: &str) -> Result<&Topic, OpError> {
        self.find_topic(name).ok_or_else(|| self.topic_not_found(name))
    }

    /// The topic with this name, unless it does not exist or was deleted.
    pub(crate) fn find_topic(&self, name: &str) -> Option<&Topic> {
        self.topics.get(&self.topic_names.get(name)?)
    }

    /// The subscription with this name, unless it does not exist or was deleted.
    pub(crate) fn find_subscription(&self, name: &str) -> Option<&Subscription> {
        self.subscriptions.get(self.subscription_names.get(name)?)
    }

    /// The subscriptions that are not deleted, in order of creation.
    fn live_subscriptions(&self) -> impl Iterator<Item = &Subscription> {
        self.subscriptions.values().filter(|subscription| !subscription.deleting)
    }

    /// The topics that are not deleted.
    pub(crate) fn live_topics(&self) -> impl Iterator<Item = &Topic> {
        self.topics.values().filter(|topic| !topic.is_deleted)
    }

    /// Starts dropping the messages of a purged or deleted subscription. Ticks finish the work that exceeds the entry's
    /// budget.
    pub(crate) fn start_purge(&mut self, id: SubscriptionId, ctx: &mut Context) {
        ctx.touch_subscription(id);
        self.run_task(TimerTask::Purge(id), ctx);
    }

    /// Runs between two operations, so that a backlog limit acts as if each operation had its own log entry.
    pub(crate) fn update_limited_subscriptions(&mut self, ctx: &mut Context) {
        if self.config_counts.limited == 0 {
            return;
        }

        for id in std::mem::take(&mut ctx.changed_subscriptions) {
            if self.subscriptions.get(&id).is_some_and(|subscription| subscription.config.backlog.is_set()) {
                self.update_subscription(id, ctx);
            }
            ctx.changed_subscriptions.remove(&id);
            ctx.changed_earlier.insert(id);
        }
    }

    /// Expires messages, enforces the backlog limit and grants leases.
    fn update_subscription(&mut self, id: SubscriptionId, ctx: &mut Context) {
        self.revoke_out_of_order_leases(id, ctx);
        self.expire_messages(id, ctx);

        // If only waiting messages count towards the limit, the consumers get theirs first.
        if self
            .subscriptions
            .get(&id)
            .is_some_and(|s| s.config.backlog.excludes_leased && s.excess().is_some())
        {
            self.grant(id, ctx);
        }
        self.enforce_backlog_limit(id, ctx);
        self.grant(id, ctx);
    }

    /// Runs at the end of every log entry. Deletes the subscriptions whose lifetime has ended. In the subscriptions
    /// that changed, expires messages, enforces backlog limits and grants leases. Then applies retention to the topics
    /// that changed, and releases log entries that are no longer needed. `has_block` is set if this entry has payloads.
    pub(crate) fn finish_entry(&mut self, has_block: bool, ctx: &mut Context) {
        self.delete_due_subscriptions(ctx);

        if !self.topic_names.streams().is_empty() {
            for id in ctx.changed_topics.clone() {
                self.trim_stream(id, ctx);
            }
        }

        let mut changed = std::mem::take(&mut ctx.changed_subscriptions);
        changed.append(&mut ctx.changed_earlier);
        for id in changed {
            self.update_subscription(id, ctx);

            debug_assert!(self.subscriptions.get(&id).is_none_or(|s| s.counters.is_conserved()));
            self.schedule_subscription(id);
            if let Some(subscription) = self.subscriptions.get_mut(&id) {
                subscription.shrink_if_idle();
            }
        }

        for id in std::mem::take(&mut ctx.changed_topics) {
            self.prune(id, ctx);
            self.schedule_topic(id);
        }

        let entries = self.update_retained_entries(has_block, ctx);
        self.update_compaction_index(entries, ctx);
    }
}
