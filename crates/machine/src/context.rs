//! The context of applying one log entry: its time, its outputs and its work limits.
//!
//! Two main limits keep an entry from stalling the state machine. The *budget* counts *transitions*, each a
//! visit to one run, lease or block; work that exceeds it continues in a later entry. Steps measure the cost
//! of operations that cannot be split, such as routing a publish. Grants and evictions have separate
//! budgets.

use crate::message::cause::{Cause, Removals};
use crate::message::event::{EventKind, MessageEvent, MessageRef, Place};
use crate::op::applied::{Deliver, Effect, LeaseRun};
use crate::op::request::Request;
use crate::rows::RowKey;
use crate::rows::dirty::DirtyRows;
use bytes::Bytes;
use quorate_types::QueueName;
use quorate_types::{ClientLabel, ConsumerId, Limits, LogId, Millis, NodeId, QueueId, TopicId};
use std::collections::{BTreeMap, BTreeSet};

/// Cost in steps of ending or extending a lease in a settlement.
pub(crate) const STEPS_PER_LEASE: u64 = 10;

/// The cost of opening a page and packing another one, which takes about 15 µs.
const STEPS_PER_SCATTERED_CHANGE: u64 = 300;
const TRANSITIONS_PER_SCATTERED_CHANGE: u32 = 5;

/// The smallest unit of progress visits a queue, a run and a block. With a lower budget, some work would never finish.
const TRANSITIONS_MIN: u32 = 3;

/// One entry creates enough leases to fill this many consumers with the highest credit, one message per lease, up to
/// [`GRANTS_MAX`].
const FULL_CONSUMERS_PER_ENTRY: u32 = 10;

/// The most leases that one entry creates for older messages: about as many as the settlements of a full entry can end.
const GRANTS_MAX: u32 = 100_000;

/// Everything except the state itself that operations read or change while one log entry is applied.
#[derive(Default)]
pub(crate) struct Context {
    /// The entry that is being applied.
    pub(crate) id: LogId,
    /// Log time.
    pub(crate) now: Millis,
    pub(crate) limits: Limits,
    /// The [version](crate::Machine::version) of the group. A rule that differs from that of a release must ask it.
    pub(crate) version: u32,
    /// Rows that changed since the last checkpoint. The state machine takes them back at the end of the entry.
    pub(crate) dirty: DirtyRows,
    pub(crate) effects: Vec<Effect>,
    /// The encoded replies so far, concatenated. They are encoded once for both the reply cache and the hash chain.
    pub(crate) replies: Vec<u8>,
    pub(crate) events: Vec<MessageEvent>,
    /// The copies that have ended in this entry.
    pub(crate) removals: Removals,
    /// The last cause that the gate has not allowed.
    pub(crate) forbidden_cause: Option<Cause>,
    pub(crate) request: Request,
    /// The client that has sent the messages of the current operation.
    pub(crate) publisher: ClientLabel,
    pub(crate) receipt: Receipt,
    /// Topics that may now route a message differently, each with the queue whose binding is the reason.
    pub(crate) rerouted_topics: BTreeSet<(TopicId, Option<QueueId>)>,
    /// Queues and streams that a routing key can now name.
    pub(crate) new_queues: Vec<QueueName>,
    /// Queues that changed. At the end of the entry their ready messages are leased to consumers.
    pub(crate) changed_queues: BTreeSet<QueueId>,
    /// Queues that only earlier operations of this entry have changed, if the virtual host has a backlog limit.
    pub(crate) changed_earlier: BTreeSet<QueueId>,
    /// Topics that changed. At the end of the entry retention is applied to them.
    pub(crate) changed_topics: BTreeSet<TopicId>,
    /// Topic, first offset and log index of blocks whose record in the compaction index may need an update.
    pub(crate) compaction_updates: BTreeSet<(TopicId, u64, u64)>,
    /// The blocks that this entry has added to and removed from each log entry, by its index.
    pub(crate) block_changes: BTreeMap<u64, BlockChange>,
    /// The payloads of this entry.
    pub(crate) block: Bytes,
    /// See [`crate::Applied::depends_on_block`].
    pub(crate) has_read_block: bool,
    /// Transitions that this entry may still make.
    budget: Budget,
    /// Evictions from full backlogs that this entry may still make, each of messages in one block. It allows as much
    /// work as one operation may cause.
    pub(crate) eviction_budget: Budget,
    /// Leases that this entry may still create. Ticks grant the rest.
    pub(crate) grant_budget: Budget,
    /// Leases that bursts may still create. Counted when the entry first needs it, which takes time for each consumer.
    pub(crate) burst_leases_left: Option<u64>,
    /// For each queue, the number of messages that have arrived with a short time to live since its last grant.
    pub(crate) short_lived: BTreeMap<QueueId, u64>,
    /// Steps of work that the operations of this entry have taken ([`Limits::steps_max`]).
    steps: u64,
    /// The value of `steps` when the current operation began.
    steps_before: u64,
    /// Whether [`Limits::steps_max`] applies to the current operation.
    pub(crate) has_step_limit: bool,
    /// Runs that this entry has leased (granted) to each consumer, in the order of the grants.
    deliveries: BTreeMap<ConsumerId, (NodeId, Vec<LeaseRun>)>,
}

/// The answer of the destinations of the current move. All its messages have the same destinations.
#[derive(Clone, Copy, Default)]
pub(crate) struct Receipt {
    /// At least one queue or topic has taken this many of the first messages.
    pub(crate) taken: u64,
}

impl Receipt {
    pub(crate) fn record_taken(&mut self, count: u64) {
        self.taken = self.taken.max(count);
    }
}

/// The difference in the number of a log entry's blocks, and in the number of their messages.
#[derive(Clone, Copy, Default)]
pub(crate) struct BlockChange {
    pub(crate) blocks: i64,
    pub(crate) messages: i64,
}

impl Context {
    pub(crate) fn new(id: LogId, now: Millis, version: u32, limits: Limits, dirty: DirtyRows) -> Self {
        let budget = Budget::new(limits.transitions_max.max(TRANSITIONS_MIN));
        let evictions = u64::from(limits.steps_max) / STEPS_PER_LEASE;
        Self {
            budget,

            eviction_budget: Budget::new(u32::try_from(evictions).unwrap_or(u32::MAX).max(1)),
            grant_budget: Budget::new(
                limits.credit_max.saturating_mul(FULL_CONSUMERS_PER_ENTRY).clamp(1, GRANTS_MAX),
            ),
            has_step_limit: true,
            id,
            now,
            version,
            limits,
            dirty,
            ..Self::default()
        }
    }

    /// Marks a row as changed, so that the next checkpoint writes it.
    pub(crate) fn touch(&mut self, key: RowKey) {
        self.dirty.insert(key);
    }

    /// Marks a queue's row as changed, and has the queue processed at the end of the entry.
    pub(crate) fn touch_queue(&mut self, id: QueueId) {
        self.dirty.insert(RowKey::Queue(id));
        self.changed_queues.insert(id);
    }

    /// Marks a topic's row as changed, and has the topic processed at the end of the entry.
    pub(crate) fn touch_topic(&mut self, id: TopicId) {
        self.dirty.insert(RowKey::Topic(id));
        self.changed_topics.insert(id);
    }

    /// Records that blocks in the log entry `index` were added, extended or removed.
    pub(crate) fn count_blocks(&mut self, index: u64, blocks: i64, messages: i64) {
        let change = self.block_changes.entry(index).or_default();

        change.blocks += blocks;
        change.messages += messages;
    }

    /// Charges the entry for a change in a page that it has not changed recently.
    pub(crate) fn count_scattered_change(&mut self) {
        self.count_steps(STEPS_PER_SCATTERED_CHANGE);
        self.spend_many(TRANSITIONS_PER_SCATTERED_CHANGE);
    }

    /// The number of transitions that this entry may still make.
    pub(crate) fn budget(&self) -> u32 {
        self.budget.left
    }

    /// Uses one transition. Returns `false` if the budget is exhausted.
    pub(crate) fn spend(&mut self) -> bool {
        self.budget.spend()
    }

    pub(crate) fn spend_many(&mut self, transitions: u32) {
        self.budget.left = self.budget.left.saturating_sub(transitions);
    }

    /// Starts counting steps for a new operation. Returns `false` if earlier operations have used up the entry's steps.
    pub(crate) fn begin_operation(&mut self) -> bool {
        self.steps_before = self.steps;
        self.steps < u64::from(self.limits.steps_max)
    }

    /// Steps that the current operation may still take. Each operation that may begin gets the full limit, so an entry
    /// can take about twice as many.
    pub(crate) fn steps_left(&self) -> u64 {
        let steps_max = if self.has_step_limit { self.limits.steps_max.into() } else { u64::MAX };

        steps_max.saturating_sub(self.steps - self.steps_before)
    }

    pub(crate) fn count_steps(&mut self, steps: u64) {
        self.steps = self.steps.saturating_add(steps);
    }

    /// The steps so far, and the used parts of all budgets. A unit of a budget costs about as much as a lease.
    pub(crate) fn counted_work(&self) -> u64 {
        let budgets = [self.budget, self.eviction_budget, self.grant_budget];

        self.steps.saturating_add(
            budgets.iter().map(|budget| u64::from(budget.max - budget.left) * STEPS_PER_LEASE).sum(),
        )
    }

    /// Runs `work` with the steps that the current operation may still take, and counts the steps that `work`
    /// subtracts.
    pub(crate) fn with_steps_left<T>(&mut self, work: impl FnOnce(&mut u64) -> T) -> T {
        let mut steps_left = self.steps_left();
        let result = work(&mut steps_left);
        self.count_steps(self.steps_left() - steps_left);
        result
    }

    /// Records an event of `count` messages. Extends the previous event if they continue it.
    pub(crate) fn report(&mut self, place: Place, first: MessageRef, count: u64, kind: EventKind) {
        let event = MessageEvent { first, count, place, kind, arrival: None };

        match self.events.last_mut() {
            Some(last) if last.is_continued_by(&event) => last.count += count,
            _ if count > 0 => self.events.push(event),
            _ => {}
        }
    }

    /// Records a grant. Extends the consumer's previous grant if this one continues it.
    pub(crate) fn deliver(&mut self, node: NodeId, consumer: ConsumerId, run: LeaseRun) {
        let runs = &mut self.deliveries.entry(consumer).or_insert_with(|| (node, Vec::new())).1;
        match runs.last_mut() {
            Some(last) if last.is_continued_by(&run) => last.count += run.count,
            _ => runs.push(run),
        }
    }

    /// Cancels the deliveries of this entry to a consumer that has been detached.
    pub(crate) fn cancel_deliveries(&mut self, consumer: ConsumerId) {
        self.deliveries.remove(&consumer);
    }

    /// The effects of the entry: deliveries first, then the others in the order in which they occurred.
    pub(crate) fn into_effects(self) -> Vec<Effect> {
        let deliver = |(consumer, (node, runs))| Effect::Deliver(Deliver { node, consumer, runs });
        self.deliveries.into_iter().map(deliver).chain(self.effects).collect()
    }
}

/// The units of one kind of work that an entry may still do.
#[derive(Clone, Copy, Default)]
pub(crate) struct Budget {
    left: u32,
    max: u32,
}

impl Budget {
    fn new(max: u32) -> Self {
        Self { left: max, max }
    }

    /// Uses one unit. Returns `false` if the budget is exhausted.
    pub(crate) fn spend(&mut self) -> bool {
        let is_available = self.left > 0;
        self.left = self.left.saturating_sub(1);
        is_available
    }

    pub(crate) fn add_unit(&mut self) {
        self.left = self.left.saturating_add(1);
        self.max = self.max.saturating_add(1);
    }

    pub(crate) fn is_exhausted(self) -> bool {
        self.left == 0
    }
}
