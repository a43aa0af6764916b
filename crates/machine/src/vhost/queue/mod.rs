//! A queue: its settings, its messages, its dead letters and its consumers.
//!
//! *Positions* number the messages of a queue in the order in which they were routed to it, across all its
//! topics. A *run* is a range of consecutive messages in the same state. Adjacent ready runs are merged, so a backlog
//! of ten million messages from one topic can be a single run.
//!
//! A run's [`Label`] holds its key, priority, due time and expiry time.

pub(super) mod activity;
mod arrivals;
pub(super) mod backlog;
pub(super) mod changes;
mod check;
pub(super) mod dead_letter_store;
pub(super) mod dead_lettering;
mod deduplication;
pub(super) mod delivery;
mod expiry;
mod footprint;
pub(super) mod health;
pub(super) mod lifetime;
pub(super) mod measure;
pub(super) mod moves;
pub(super) mod mqtt;
mod number_index;
pub(super) mod packed_runs;
mod peek;
pub(super) mod poison;
pub(super) mod purge;
pub(super) mod purpose;
mod quorum_priorities;
mod reconfigure;
mod redrive;
mod removals;
mod rows;
pub(super) mod run;
pub(super) mod search;
mod seek;
mod steps;
pub(super) mod tables;
mod upkeep;
mod view;

use super::queue::delivery::consumer::Consumer;
use super::queue::delivery::key_affinity::KeyAffinity;
use super::queue::delivery::round_robin::{Rank, RoundRobin};
use super::topic::users::TopicUsers;
use crate::QueueFigures;
use crate::context::Context;
use crate::message::counters::MessageCounters;
use crate::message::event::EventKind;
use crate::message::options::{Label, ShortKey};
use crate::op::ConsumerToken;
use crate::paged::PagedMap;
use crate::rows::RowKey;
use crate::rows::queue::{positions_per_page, stored_counters};
use crate::vhost::sets::set_member;
use crate::vhost::{MessageIds, Session};
use activity::QueueActivity;
use dead_letter_store::DeadLetters;
use lifetime::Abandonment;
use mqtt::Milestones;
use poison::Redeliveries;
use purpose::Usage;
use quorate_topology::{QUORUM_HIGH_PRIORITY, QueueConfig, QueueType};
use quorate_types::{ConsumerId, Millis, QueueId, QueueName, TopicId, UserName, simulation};
use run::{DelayedRun, Lease, QueuedRun, ReadyRun};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A queue: its settings, its messages, its dead letters and its consumers.
///
/// Its row stores the fields by position, so their order must not change. Skipped fields are derived or have other rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Queue {
    /// Stored in the key of the row.
    #[serde(skip)]
    id: QueueId,
    name: QueueName,
    /// The effective settings.
    config: QueueConfig,
    #[serde(with = "stored_counters")]
    counters: MessageCounters,
    /// Waiting messages from this position on may lack the size that the limit in bytes needs.
    unmeasured_from: Option<u64>,
    /// While the queue [is full](Self::is_full), its lowest length since it became full.
    full_at_length: Option<u64>,
    /// The queue holds the delayed messages of an auto-delete topic that has lost its last binding.
    outlives_bindings: bool,
    /// Size of the measured payloads that are leased. Derived.
    #[serde(skip)]
    leased_bytes: u64,
    /// IDs of recently published messages, for deduplication.
    message_ids: MessageIds,
    /// The place of the next delivery in the cycle of a quorum queue's priorities.
    turn: u64,
    next_position: u64,
    /// The queue was deleted, but still has messages to drop.
    deleting: bool,
    /// A purge is in progress for positions below this one; 0 if there is no purge.
    purge_below: u64,
    /// A seek moved the queue, so the purge also removes leased messages. No lease is granted until the purge
    /// ends, so this one flag makes all remaining leases stale at once.
    leases_revoked: bool,
    /// The value of `next_position` when the queue last started a backfill or received redriven messages. Below
    /// this position, a later position may have an earlier offset.
    last_rewind_position: u64,
    /// The value of `next_position` when a binding last ended. Below this position, a message may match no binding.
    last_unbind_position: u64,
    /// Dead letters retained in the queue. They have no position, and are not delivered.
    dead_letters: DeadLetters,
    /// The consumer that received the most recent grant.
    last_served: Option<ConsumerId>,
    /// Number of times that a consumer has attached, unless it was passive. Gives each its place in the attach order.
    attach_count: u64,
    usage: Usage,
    activity: QueueActivity,
    /// Set while the queue is paused. A paused queue grants no leases.
    pause: Option<Pause>,
    /// An entry used up its grant budget while messages were ready, so the next tick must grant again.
    has_deferred_grants: bool,
    /// Set if the queue's lifetime has ended, and it waits to be deleted.
    abandonment: Option<Abandonment>,
    /// When the queue is deleted unless it is used before. `None` while it has a consumer.
    expires_at: Option<Millis>,
    /// The broker has lost the last consumer of this auto-delete queue.
    awaits_consumer: bool,
    /// When a client last pulled from the queue. See [`crate::VhostState::must_record_poll`].
    polled_at: Millis,
    /// In a key-ordered queue, the ready runs that start below this position are in `keys`.
    keys_indexed_below: u64,
    /// Set in the queue of an MQTT session, until it is deleted.
    mqtt: Option<Box<Session>>,
    /// Used only by MQTT sessions and shared subscriptions.
    milestones: Milestones,
    /// Ready runs, by first position. Only the methods in `changes.rs` may change the three maps of runs.
    #[serde(skip)]
    ready: PagedMap<ReadyRun>,
    /// Leases, by first position.
    #[serde(skip)]
    leases: BTreeMap<u64, Lease>,
    /// Delayed runs, by first position.
    #[serde(skip)]
    delayed: PagedMap<DelayedRun>,
    /// The messages that were delivered often. Derived.
    #[serde(skip)]
    redeliveries: Redeliveries,
    /// Which consumer holds which key, in a key-ordered queue. Derived.
    #[serde(skip)]
    keys: KeyAffinity,
    /// Time of renewal and first position of each lease that can expire. Derived.
    #[serde(skip)]
    lease_renewals: BTreeSet<(Millis, u64)>,
    /// Attached consumers that are not passive. Derived.
    #[serde(skip)]
    consumers: BTreeSet<ConsumerId>,
    /// Attached consumers that are passive. Derived.
    #[serde(skip)]
    passive_consumers: BTreeSet<ConsumerId>,
    /// Consumers of ended sessions. They are no longer attached, but remain until their leases are requeued. Derived.
    #[serde(skip)]
    closed_consumers: BTreeSet<ConsumerId>,
    /// Consumers by identity token, including consumers of ended sessions that still hold leases. Derived.
    #[serde(skip)]
    identities: BTreeMap<ConsumerToken, ConsumerId>,
    /// Attached consumers that have credit left. Derived.
    #[serde(skip)]
    with_credit: RoundRobin,
    /// Attached consumers that would have credit left with a larger send window. Derived.
    #[serde(skip)]
    with_full_window: BTreeSet<ConsumerId>,
    /// All attached consumers by rank, if only one is active at a time. The first is the active one. Derived.
    #[serde(skip)]
    standby_order: BTreeSet<Rank>,
    /// Topics that are bound to the queue, or that it has a backfill from. Derived.
    #[serde(skip)]
    topics: BTreeSet<TopicId>,
    /// Total number of bindings from all topics, including removed ones that a backfill still needs. Derived.
    #[serde(skip)]
    binding_count: u32,
}

/// Records who paused a queue, and when.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// The user who paused the queue; `None` if authentication is disabled.
    pub user: Option<UserName>,
    /// The log time at which the queue was paused.
    pub at: Millis,
}

impl Queue {
    pub(crate) fn new(id: QueueId, name: QueueName, config: QueueConfig) -> Self {
        Self {
            id,
            name,
            config,
            counters: MessageCounters::default(),
            unmeasured_from: None,
            full_at_length: None,
            outlives_bindings: false,
            message_ids: MessageIds::default(),
            turn: 0,
            leased_bytes: 0,
            next_position: 0,
            deleting: false,
            pause: None,
            purge_below: 0,
            leases_revoked: false,
            has_deferred_grants: false,
            abandonment: None,
            expires_at: None,
            awaits_consumer: false,
            polled_at: Millis::default(),
            last_rewind_position: 0,
            last_unbind_position: 0,
            last_served: None,
            attach_count: 0,
            usage: Usage::default(),
            activity: QueueActivity::default(),
            keys_indexed_below: 0,
            mqtt: None,
            milestones: Milestones::default(),
            ready: PagedMap::new(id.get()),
            leases: BTreeMap::new(),
            delayed: PagedMap::new(id.get()),
            redeliveries: Redeliveries::default(),
            keys: KeyAffinity::default(),
            lease_renewals: BTreeSet::new(),
            dead_letters: DeadLetters::default().owned_by(id),
            consumers: BTreeSet::new(),
            passive_consumers: BTreeSet::new(),
            closed_consumers: BTreeSet::new(),
            identities: BTreeMap::new(),
            with_credit: RoundRobin::default(),
            with_full_window: BTreeSet::new(),
            standby_order: BTreeSet::new(),
            topics: BTreeSet::new(),
            binding_count: 0,
        }
    }

    /// A queue that is created at `now`, and whose first message gets `first_position`.
    pub(crate) fn created(
        id: QueueId,
        name: QueueName,
        config: QueueConfig,
        first_position: u64,
        now: Millis,
    ) -> Self {
        let mut queue = Self { next_position: first_position, ..Self::new(id, name, config) };
        queue.restart_expiry(now);
        queue
    }

    pub(crate) fn id(&self) -> QueueId {
        self.id
    }

    pub(crate) fn name(&self) -> &QueueName {
        &self.name
    }

    /// The effective settings.
    pub(crate) fn config(&self) -> &QueueConfig {
        &self.config
    }

    /// The topics that are bound to the queue, or that it has a backfill from.
    pub(crate) fn topic_ids(&self) -> impl Iterator<Item = TopicId> {
        self.topics.iter().copied()
    }

    /// Whether a topic has a binding to the queue, or a removed one that a backfill still needs.
    pub(crate) fn has_bindings(&self) -> bool {
        self.binding_count > 0
    }

    /// Position of the next message that is routed to the queue.
    pub(crate) fn next_position(&self) -> u64 {
        self.next_position
    }

    pub(crate) fn counters(&self) -> &MessageCounters {
        &self.counters
    }

    pub(crate) fn dead_letters(&self) -> &DeadLetters {
        &self.dead_letters
    }

    /// Whether the queue was deleted, but still has messages to drop.
    pub(crate) fn is_deleting(&self) -> bool {
        self.deleting
    }

    /// Whether the purge of a seek is in progress, which makes all leases stale.
    pub(crate) fn is_seeking(&self) -> bool {
        self.leases_revoked
    }

    pub(crate) fn is_stream_reader(&self) -> bool {
        self.config.queue_type == QueueType::StreamReader
    }

    /// The lease that starts at `position`.
    pub(crate) fn lease_at(&self, position: u64) -> Option<&Lease> {
        self.leases.get(&position)
    }

    /// Whether grants must wait because the queue is paused, is being deleted or purged, or has expired
    /// messages to remove.
    pub(super) fn grants_are_blocked(&self, now: Millis) -> bool {
        (self.pause.is_some() && !simulation::bug_enabled("a paused queue delivers"))
            || self.deleting
            || self.purge_below > 0
            || self.has_expired_messages(now)
    }

    /// Whether the time to live of a ready or delayed message has ended, and the message is not yet removed.
    pub(super) fn has_expired_messages(&self, now: Millis) -> bool {
        self.next_expiry().is_some_and(|expiry| expiry.at <= now)
    }

    /// Registers an attached consumer.
    pub(crate) fn add_consumer(&mut self, consumer: &Consumer) {
        if consumer.is_passive() {
            self.passive_consumers.insert(consumer.id);
            return;
        }

        self.consumers.insert(consumer.id);
        self.mark_used();

        if self.config.kind.has_single_active_consumer() {
            self.standby_order.insert(consumer.rank());
        }
        self.update_credit_of(consumer);
    }

    /// Unregisters a consumer. The caller must still requeue its leases, and update the index of lifetimes.
    pub(crate) fn remove_consumer(&mut self, consumer: &Consumer, now: Millis) {
        self.passive_consumers.remove(&consumer.id);
        self.closed_consumers.remove(&consumer.id);
        self.standby_order.remove(&consumer.rank());
        self.with_credit.remove(consumer);
        self.with_full_window.remove(&consumer.id);

        if self.consumers.remove(&consumer.id) && self.consumers.is_empty() {
            self.mark_unused(consumer.mode, now);
        }
    }

    /// Must be called when the available credit of a consumer has changed.
    pub(crate) fn update_credit_of(&mut self, consumer: &Consumer) {
        if consumer.available_credit() > 0 {
            self.with_credit.insert(consumer);
        } else {
            self.with_credit.remove(consumer);
        }

        let has_full_window = consumer.has_full_window() && self.consumers.contains(&consumer.id);
        set_member(&mut self.with_full_window, consumer.id, has_full_window);
    }

    /// Forgets the identities of all consumers, so that no returning consumer can claim a lease.
    pub(crate) fn forget_identities(&mut self) {
        self.identities.clear();
    }

    /// Whether a consumer is attached, in any mode.
    pub(crate) fn is_attached(&self, id: ConsumerId) -> bool {
        self.consumers.contains(&id) || self.passive_consumers.contains(&id)
    }

    /// Number of attached consumers that are not passive.
    pub(crate) fn consumer_count(&self) -> usize {
        self.consumers.len()
    }

    pub(crate) fn figures(&self) -> QueueFigures {
        QueueFigures::of_queue(self.counters, self.dead_letters.unmoved(), self.consumers.len() as u64)
    }

    /// Whether a consumer is attached that is not passive.
    pub(crate) fn has_consumers(&self) -> bool {
        !self.consumers.is_empty()
    }

    /// The attached consumer with this identity token. A consumer that is being detached is ignored, because it has
    /// lost its leases.
    pub(crate) fn consumer_by_token(&self, token: &ConsumerToken) -> Option<ConsumerId> {
        self.identities.get(token).copied().filter(|id| self.is_attached(*id))
    }

    /// Number of attached consumers, in any mode.
    pub(crate) fn attached_count(&self) -> usize {
        self.consumers.len() + self.passive_consumers.len()
    }

    /// The highest-ranked consumer, if only one is active at a time. The others are on standby.
    pub(crate) fn active_consumer(&self) -> Option<ConsumerId> {
        self.standby_order.first().map(|rank| rank.consumer)
    }

    /// Reserves positions for messages that move behind messages with later offsets, and returns the first.
    pub(crate) fn positions_at_end(&mut self, count: u64) -> u64 {
        self.next_position += count;
        self.last_rewind_position = self.next_position;
        self.next_position - count
    }

    /// The key of the row that stores the lease that starts at `position`.
    pub(crate) fn lease_page_key(&self, position: u64) -> RowKey {
        RowKey::Leases(self.id, position / positions_per_page())
    }

    /// Whether no position is in two runs, and all runs end by the next position. Visits every run.
    pub(crate) fn has_separate_runs(&self) -> bool {
        let end = self.runs_from(0).try_fold(0, |previous_end, (position, queued)| {
            (position >= previous_end).then(|| position.saturating_add(queued.messages().count))
        });

        end.is_some_and(|end| end <= self.next_position)
    }

    /// Appends new messages to the queue: delayed if `due` is in the future, otherwise ready. Their label must come
    /// from [`Self::relevant_label`].
    pub(crate) fn enqueue(&mut self, run: ReadyRun, due: Millis, ctx: &mut Context) {
        let position = self.next_position;
        self.next_position += run.count;
        self.counters.routed += run.count;
        self.report(&run, EventKind::Enqueued, ctx);

        if due > ctx.now && self.config.queue_type != QueueType::StreamReader {
            simulation::reached("message scheduled");
            self.put(position, QueuedRun::Delayed(DelayedRun { run, due }), ctx);
        } else {
            // A message for a waiting consumer must not expire or fill the queue because its lease comes an entry later.
            if self.with_credit.top_priority_count() > 0 {
                ctx.grant_budget.add_unit();
            }
            self.count_short_lived(&run, ctx);
            self.put_ready(position, run, ctx);
        }
        ctx.touch_queue(self.id);
    }

    /// Clears the parts of a label that this queue ignores, so that they do not split runs.
    pub(crate) fn relevant_label(&self, label: Label) -> Label {
        if self.config.queue_type == QueueType::StreamReader {
            return Label::default();
        }

        let priority = if self.config.has_quorum_priorities() && label.priority >= QUORUM_HIGH_PRIORITY {
            QUORUM_HIGH_PRIORITY
        } else {
            label.priority.min(self.config.priority_max)
        };
        Label {
            key: if self.config.kind.has_sticky_keys() { label.key } else { ShortKey::NONE },
            priority,
            payload_bytes: label.payload_bytes.filter(|_| self.tracks_bytes()),
            ..label
        }
    }
}

/// Counts how many queues of a virtual host use certain settings, so that publishes and queries need not search all
/// queues. Deleted queues do not count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConfigCounts {
    /// Queues with a backlog limit.
    pub(crate) limited: u32,
    /// Queues that the broker has created for itself.
    pub(crate) internal: u32,
    /// Queues that count backlog bytes.
    pub(crate) tracking_bytes: u32,
    /// The queues that use each dead-letter topic.
    pub(crate) dead_letter_users: TopicUsers<QueueId>,
}

impl ConfigCounts {
    pub(crate) fn add(&mut self, id: QueueId, config: &QueueConfig) {
        self.change(config, 1);
        if !config.queue_type.is_internal() {
            self.dead_letter_users.add(config.dead_letter_topic.as_ref(), id);
        }
    }

    pub(crate) fn remove(&mut self, id: QueueId, config: &QueueConfig) {
        self.change(config, -1);
        self.dead_letter_users.remove(config.dead_letter_topic.as_ref(), id);
    }

    fn change(&mut self, config: &QueueConfig, delta: i32) {
        if config.backlog.is_set() {
            self.limited = self.limited.saturating_add_signed(delta);
        }
        if config.queue_type.is_internal() {
            self.internal = self.internal.saturating_add_signed(delta);
        }
        if config.backlog.tracks_bytes() {
            self.tracking_bytes = self.tracking_bytes.saturating_add_signed(delta);
        }
    }
}
