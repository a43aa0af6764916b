//! [`Machine`], the state machine of one Raft group. It handles what all groups share (sessions, log time, the hash
//! chain and the version) and passes every other operation to its [`VhostState`] or [`System`].
//!
//! The payloads of a log entry are in its [entry block](crate::block). The *hash chain* covers all applied
//! entries and their results, so that replicas can detect divergence.

use crate::codec;
use crate::context::Context;
use crate::op::applied::{Answer, Applied, Effect, Reply};
use crate::op::batch::{Batch, Envelope, Origin};
use crate::op::request::Request;
use crate::op::{Commit, Op, VhostOp};
use crate::op_error::OpError;
use crate::rows::RowKey;
use crate::rows::dirty::DirtyRows;
use crate::sessions::owner::SessionOwner;
use crate::sessions::producers::ProducerView;
use crate::sessions::reply_cache::EncodedReply;
use crate::sessions::{NodeSession, Sessions};
use crate::system::System;
use crate::vhost::Departure;
use crate::vhost::{RunningSum, VhostState, VhostTotals, Violation};
use hash_chain::AppliedBatch;
use quorate_types::{GroupId, Limits, LogId, Millis, ProducerName, SessionId, simulation};

mod commands;
mod dispatch;
mod footprint;
mod hash_chain;
mod load;
mod steps;

/// The part of the state that depends on the kind of group.
#[derive(Clone, Debug, PartialEq, Eq)]
enum GroupState {
    Vhost(Box<VhostState>),
    System(Box<System>),
}

/// The replicated state of one group.
#[derive(Clone, Debug)]
pub struct Machine {
    group: GroupId,
    applied: Option<LogId>,
    pub(crate) now: Millis,
    hash: u64,
    /// See [`Self::version`].
    pub(crate) version: u32,
    pub(crate) sessions: Sessions,
    state: GroupState,
    limits: Limits,
    /// Rows that changed since the last [`Self::take_changes`].
    pub(crate) dirty: DirtyRows,
    /// Derived.
    queue_sum: RunningSum,
}

impl Machine {
    /// The newest version of the state machine that this binary supports. Each group has its own version
    /// ([`Self::version`]), so that its replicas make the same decisions while their nodes run different binaries.
    pub const VERSION: u32 = 3;
    /// The version of a new group, which every binary must agree on. The group is [raised](Op::RaiseVersion) to the version of
    /// the cluster before it opens. It behaves like version 2, which is that of release 0.1.0.
    pub const VERSION_FIRST: u32 = 1;

    /// Creates the state before the first log entry, with the default limits.
    pub fn new(group: GroupId) -> Self {
        Self::with_limits(group, Limits::default())
    }

    /// Creates the state before the first log entry, with the given limits. The limits are replicated state: all
    /// replicas of a group must start with the same values.
    pub fn with_limits(group: GroupId, limits: Limits) -> Self {
        let state = if group == GroupId::SYSTEM {
            GroupState::System(Box::default())
        } else {
            GroupState::Vhost(Box::default())
        };
        let mut dirty = DirtyRows::default();
        dirty.extend([RowKey::Meta, RowKey::Limits]);
        Self {
            group,
            applied: None,
            now: Millis::default(),
            hash: 0,
            version: Self::VERSION_FIRST,
            sessions: Sessions::default(),
            state,
            limits,
            dirty,
            queue_sum: RunningSum::default(),
        }
    }

    /// Applies all operations of one committed log entry, in order. Never panics, whatever the batch contains.
    pub fn apply(&mut self, id: LogId, batch: &Batch) -> Applied {
        let previous_time = self.now;
        self.now = self.now.max(batch.timestamp);
        let dirty = std::mem::take(&mut self.dirty);
        let mut ctx = Context::new(id, self.now, self.version, self.limits.clone(), dirty);
        ctx.block = batch.block.clone();
        if let Some(vhost) = self.vhost_mut() {
            vhost.discount_outage(previous_time, &mut ctx);
        }

        let mut fragment = fragments_fill_block(batch).then_some(0u32);
        let mut replies = Vec::with_capacity(batch.ops.len());
        for envelope in &batch.ops {
            if let Some(vhost) = self.vhost_mut() {
                vhost.update_limited_queues(&mut ctx);
            }
            replies.push(self.apply_operation(envelope, fragment, &mut ctx));
            let bytes = u32::try_from(envelope.op.fragment_bytes()).ok();
            fragment = fragment.and_then(|at| at.checked_add(bytes?));
        }
        let has_block = !batch.block.is_empty();
        match &mut self.state {
            GroupState::Vhost(vhost) => vhost.finish_entry(has_block, &mut ctx),
            GroupState::System(_) if has_block => ctx.effects.push(Effect::DropBlock { index: id.index }),
            GroupState::System(_) => {}
        }
        self.dirty = std::mem::take(&mut ctx.dirty);
        let events = std::mem::take(&mut ctx.events);
        let encoded = std::mem::take(&mut ctx.replies);
        let applied = Applied {
            replies,
            steps: ctx.counted_work(),
            depends_on_block: ctx.has_read_block,
            effects: ctx.into_effects(),
            events,
        };
        self.advance(id, Some(AppliedBatch { batch, applied: &applied, replies: &encoded }));
        self.debug_assert_nothing_newer(batch, &applied);
        applied
    }

    /// Records a log entry that belongs to Raft itself (blank or membership). Only the applied log id and the hash
    /// chain change.
    pub fn skip(&mut self, id: LogId) {
        self.advance(id, None);
    }

    /// The Raft group that this state belongs to.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// The id of the last applied log entry.
    pub fn applied(&self) -> Option<LogId> {
        self.applied
    }

    /// Log time: the highest timestamp of the batches applied so far.
    pub fn now(&self) -> Millis {
        self.now
    }

    /// The hash chain over all applied entries. It is equal on replicas that have applied the same entries.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// The version of the state machine that the group has agreed on.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// The sums of the virtual host. It takes time only for the streams, and for the queues that were in use since the last checkpoint.
    pub fn totals(&self) -> Option<VhostTotals> {
        Some(self.queue_sum.totals(self.vhost()?, self.dirty.queues()))
    }

    /// The limits that this group enforces.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The log time at which a tick next has work to do. Equal to [`Self::now`] if work is due already.
    pub fn next_due(&self) -> Option<Millis> {
        let state_due = self
            .vhost()
            .map_or_else(|| self.system().and_then(System::next_due), |vhost| vhost.next_due(self.now));
        [state_due, self.sessions.next_expiry()].into_iter().flatten().min().map(|at| at.max(self.now))
    }

    /// Indexes of the log entries whose blocks are still needed, in ascending order.
    pub fn live_blocks(&self) -> Vec<u64> {
        self.vhost().map(VhostState::live_blocks).unwrap_or_default()
    }

    /// The state of the virtual host; `None` for the system group.
    pub fn vhost(&self) -> Option<&VhostState> {
        match &self.state {
            GroupState::Vhost(vhost) => Some(vhost),
            GroupState::System(_) => None,
        }
    }

    pub(crate) fn vhost_mut(&mut self) -> Option<&mut VhostState> {
        match &mut self.state {
            GroupState::Vhost(vhost) => Some(vhost),
            GroupState::System(_) => None,
        }
    }

    /// The state of the system group; `None` for a virtual host.
    pub fn system(&self) -> Option<&System> {
        match &self.state {
            GroupState::System(system) => Some(system),
            GroupState::Vhost(_) => None,
        }
    }

    pub(crate) fn system_mut(&mut self) -> Option<&mut System> {
        match &mut self.state {
            GroupState::System(system) => Some(system),
            GroupState::Vhost(_) => None,
        }
    }

    /// The sessions of all nodes, ordered by node id.
    pub fn node_sessions(&self) -> Vec<NodeSession> {
        self.sessions.node_sessions().collect()
    }

    /// The id of the most recently opened session of any kind. Ids increase and are never reused, so an id up to this
    /// one that is not open never becomes open.
    pub fn last_session(&self) -> SessionId {
        SessionId::new(self.sessions.last_id)
    }

    /// The owner of a session. `None` if the session is not open, or belongs to a node.
    pub fn session_owner(&self, session: SessionId) -> Option<SessionOwner> {
        self.sessions.get(session)?.owner()
    }

    /// All producers, ordered by name.
    pub fn producers(&self) -> impl Iterator<Item = ProducerView> {
        self.sessions.producers.sessions().filter_map(|id| self.view_producer(id))
    }

    /// Looks up a producer by name.
    pub fn producer(&self, name: &ProducerName) -> Option<ProducerView> {
        self.sessions.producers.by_name(name).and_then(|id| self.view_producer(id))
    }

    fn view_producer(&self, id: SessionId) -> Option<ProducerView> {
        let session = self.sessions.get(id)?;
        let producer = session.producer()?;
        Some(ProducerView {
            name: producer.name.clone(),
            session: id,
            epoch: producer.epoch,
            last_sequence: session.last_sequence,
            last_active: session.last_active,
            timeout: producer.timeout,
        })
    }

    /// Checks all invariants by scanning the entire state, and returns the violations. Intended for tests and
    /// diagnosis.
    pub fn check(&self) -> Vec<Violation> {
        let producers = self.sessions.inconsistent_producers();
        let producers =
            producers.map(|id| Violation(format!("the producer index does not match session {id}")));
        let recounted = self.vhost().map(|vhost| RunningSum::of(vhost).totals(vhost, std::iter::empty()));
        producers
            .chain(
                (self.totals() != recounted)
                    .then(|| Violation("the totals do not match the queues".to_owned())),
            )
            .chain(self.vhost().map(|vhost| vhost.check(self.now(), &self.limits)).unwrap_or_default())
            .collect()
    }

    /// Checks only the invariants that are cheap to check, and returns the violations. [`Self::check`] checks all
    /// invariants.
    pub fn violations(&self) -> Vec<Violation> {
        self.vhost().map(VhostState::violations).unwrap_or_default()
    }

    /// Applies one operation unless it is a retry or out of sequence, and caches the reply in its session.
    fn apply_operation(&mut self, envelope: &Envelope, fragment: Option<u32>, ctx: &mut Context) -> Reply {
        let (session, early_reply) = match envelope.origin {
            Origin::Session { session, sequence } => {
                let window = ctx.limits.reply_cache_entries_max;
                (Some(session), self.sessions.early_reply(session, sequence, window))
            }
            Origin::Unnumbered => (None, None),
        };
        let (reply, session_to_update) = match early_reply {
            Some(reply) => (reply, None),
            // Earlier operations have used up the entry's steps, which limit how long applying one entry takes. This
            // refusal does not consume the sequence number, so the node can send the operation again.
            None if !ctx.begin_operation() => (Err(entry_budget_exhausted()), None),
            None if session.is_some_and(|id| self.sessions.is_producer(id)) => {
                let reply = self.execute_for_producer(&envelope.op, session, fragment, ctx);
                let uses_number =
                    !is_refusal(&reply) || simulation::bug_enabled("a refusal uses up a producer's number");
                if let Some(id) = session.filter(|_| !uses_number) {
                    self.sessions.renew(id, ctx.now, &mut ctx.dirty);
                }
                (reply, session.filter(|_| uses_number))
            }
            None => (self.execute_if_allowed(&envelope.op, session, fragment, ctx), session),
        };
        let begin = ctx.replies.len();
        codec::append(&mut ctx.replies, &reply);
        if let Some(session) = session_to_update {
            let encoded = EncodedReply { reply: &reply, bytes: &ctx.replies[begin..] };
            self.sessions.record_reply(session, encoded, ctx.now, &ctx.limits, &mut ctx.dirty);

            if is_interrupted(&envelope.op, &reply) {
                self.sessions.interrupt(session);
            }
        }
        reply
    }

    /// Executes the operation of a producer. A number of a producer is used only if its whole request is stored, so that
    /// `DUPLICATE` always means "stored". A publish to several topics is therefore atomic, like a commit.
    fn execute_for_producer(
        &mut self,
        op: &Op,
        origin: Option<SessionId>,
        fragment: Option<u32>,
        ctx: &mut Context,
    ) -> Reply {
        match op {
            Op::Vhost(VhostOp::Publish(publishes)) if publishes.count() > 1 => {
                let commit = Commit { settles: Vec::new(), publishes: publishes.clone(), must_store: false };
                self.execute_if_allowed(&VhostOp::Commit(Box::new(commit)).into(), origin, fragment, ctx)
            }
            _ => self.execute_if_allowed(op, origin, fragment, ctx),
        }
    }

    fn execute_if_allowed(
        &mut self,
        op: &Op,
        origin: Option<SessionId>,
        fragment: Option<u32>,
        ctx: &mut Context,
    ) -> Reply {
        if self.vhost().is_some_and(VhostState::is_restoring) && !op.is_allowed_during_restore() {
            return Err(OpError::VhostRestoring);
        }
        // The virtual host is about to be replaced, so it must confirm no message.
        if self.vhost().is_some_and(VhostState::awaits_restore) && op.fragment_bytes() > 0 {
            return Err(OpError::VhostRestoring);
        }

        // A single message cannot be split. Its work is proportional to the bindings, which the memory limit bounds.
        ctx.has_step_limit = !op.publishes_one_routing_key();

        ctx.count_steps(self.base_steps(op));
        ctx.request = Request::of(op);

        let reply = self.execute(op, origin, fragment, ctx);
        ctx.request = Request::None;

        ctx.has_step_limit = true;
        reply
    }

    /// Ends a node's session, detaches its consumers and abandons the queues that it owns.
    pub(crate) fn end_node_session(&mut self, session: SessionId, reason: &OpError, ctx: &mut Context) {
        self.sessions.end(session, &mut ctx.dirty);
        if let Some(vhost) = self.vhost_mut() {
            vhost.close_consumers(session, |_| true, reason, Departure::Lost, ctx);
            vhost.abandon_queues_of(session, ctx);
        }
    }

    /// Records entry `id` as applied, and extends the hash chain with it.
    fn advance(&mut self, id: LogId, outcome: Option<AppliedBatch<'_>>) {
        self.hash = hash_chain::next(self.hash, id, outcome);
        self.applied = Some(id);
        self.dirty.insert(RowKey::Meta);
    }
}

/// Whether an operation, or the only publish in it, was refused.
fn is_refusal(reply: &Reply) -> bool {
    match reply {
        Ok(Answer::Published { outcomes, .. }) => outcomes.iter().all(Result::is_err),
        reply => reply.is_err(),
    }
}

/// Whether the node will send the rest of a batch again. See [`crate::SplitPublish`].
fn is_interrupted(op: &Op, reply: &Reply) -> bool {
    match (op.batch(), reply) {
        (Some(publishes), Ok(Answer::Published { outcomes, .. })) => publishes.is_interrupted(outcomes),
        _ => false,
    }
}

fn entry_budget_exhausted() -> OpError {
    simulation::reached("operation refused because its entry is out of steps");
    OpError::EntryBudgetExhausted
}

/// Whether the fragment lengths that the operations declare add up to the length of the batch's block.
fn fragments_fill_block(batch: &Batch) -> bool {
    let fragments = batch.ops.iter().map(|e| e.op.fragment_bytes());
    fragments.sum::<u64>() == batch.block.len() as u64 && u32::try_from(batch.block.len()).is_ok()
}
