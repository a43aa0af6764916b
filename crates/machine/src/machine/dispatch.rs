//! Dispatches each operation to its implementation in `commands/`, after checking its origin and the kind of group.

use super::Machine;
use crate::commands::QueuedAction;
use crate::op::Op;
use crate::op::applied::Reply;
use crate::op_error::{Invalid, OpError, refuse_if};
use crate::shard::{Context, Shard};
use crate::system::System;
use quorate_types::{ConsumerId, NodeId, SessionId};

impl Machine {
    /// Executes an operation that has passed the sequence number check.
    ///
    /// `origin` is the session that sent the operation, or `None` if it has no session ([`crate::Origin::Leader`]).
    /// `fragment` is the byte position of the operation's payloads in the entry's block (see [`crate::block`]), or
    /// `None` if the payload lengths that the batch declares do not add up to that block.
    pub(super) fn execute(
        &mut self,
        op: &Op,
        origin: Option<SessionId>,
        fragment: Option<u32>,
        ctx: &mut Context,
    ) -> Reply {
        match op {
            Op::OpenNodeSession { node, boot } => self.open_node_session(*node, *boot, ctx),
            Op::OpenSession { owner, timeout } => self.open_session(*owner, *timeout, ctx),
            Op::OpenProducer { producer, instance, timeout, owner } => {
                self.open_producer(producer, *owner, *instance, *timeout, ctx)
            }
            Op::DeleteProducer { producer } => self.delete_producer(producer, ctx),
            Op::CloseSession { session } => self.close_session(*session, ctx),
            Op::ExpireNode { session } => {
                require_leader(origin)?;
                self.expire_node(*session, ctx)
            }
            Op::Tick => self.tick(ctx),
            Op::RaiseVersion { to } => {
                require_leader(origin)?;
                self.raise_version(*to, ctx)
            }
            Op::FormCluster { nodes } => self.require_system()?.form_cluster(nodes, ctx),
            Op::RegisterNode { node } => self.require_system()?.register_node(node, ctx),
            Op::CreateNamespace { namespace, shards } => {
                self.require_system()?.create_namespace(namespace, *shards, ctx)
            }
            Op::CancelNamespaceDeletion { namespace, id } => {
                self.require_system()?.cancel_namespace_deletion(namespace, *id, ctx)
            }
            Op::DeleteNamespace { namespace, id, revision } => {
                self.require_system()?.delete_namespace(namespace, *id, *revision, ctx)
            }
            Op::Access(change) => self.require_system()?.change_access(change, ctx),
            Op::PutQuota { target, quota } => self.require_system()?.put_quota(target, *quota, ctx),
            Op::DeleteQuota { target } => self.require_system()?.delete_quota(target, ctx),
            Op::Attach { consumer, subscription, credit, priority, identity } => {
                let attached = (*consumer, self.node_of_consumer(*consumer, origin)?);
                self.require_shard()?.attach(attached, subscription, (*credit, *priority), *identity, ctx)
            }
            Op::Detach { consumer, written } => {
                self.shard_for_consumer(*consumer, origin)?.detach_consumer(*consumer, *written, ctx)
            }
            Op::SetCredit { consumer, credit } => {
                self.shard_for_consumer(*consumer, origin)?.set_credit(*consumer, *credit, ctx)
            }
            Op::Settle { consumer, settlements } => {
                self.shard_for_consumer(*consumer, origin)?.settle(*consumer, settlements, ctx)
            }
            Op::Backfill { topic, subscription, version, from, to, matches } => self
                .require_shard()?
                .backfill_matches((*topic, *subscription), *version, (*from, *to), matches, ctx),
            Op::Restore(restore) => self.restore(restore, fragment, ctx),
            Op::RestoreNamespace(restore) => self.require_system()?.restore_namespace(restore, ctx),
            Op::Compact { blocks } => self.require_shard()?.compact(blocks, payloads(fragment)?, ctx),
            Op::MergeBlocks { blocks } => {
                self.require_shard()?.merge_blocks(blocks, payloads(fragment)?, ctx)
            }
            Op::Publish(publish) => {
                self.shard_for_session(origin)?.publish(publish, payloads(fragment)?, ctx)
            }
            Op::PublishEach(publishes) => {
                self.shard_for_session(origin)?.publish_each(publishes, payloads(fragment)?, ctx)
            }
            Op::Commit(commit) => self.shard_for_session(origin)?.commit(commit, payloads(fragment)?, ctx),
            Op::Purge { subscription } => self.shard_for_session(origin)?.purge(subscription, ctx),
            Op::PurgeBefore { subscription, position } => {
                self.shard_for_session(origin)?.purge_before(subscription, *position, ctx)
            }
            Op::Pause { subscription, user } => {
                self.shard_for_session(origin)?.pause(subscription, user.as_ref(), ctx)
            }
            Op::Resume { subscription } => self.shard_for_session(origin)?.resume(subscription, ctx),
            Op::Cancel { topic, offset } => self.shard_for_session(origin)?.cancel(topic, *offset, ctx),
            Op::Seek { subscription, to } => self.shard_for_session(origin)?.seek(subscription, to, ctx),
            Op::Mark { subscription, mark } => self.shard_for_session(origin)?.mark(subscription, mark, ctx),
            Op::DeleteMark { subscription, mark } => {
                self.shard_for_session(origin)?.delete_mark(subscription, mark, ctx)
            }
            Op::Redrive { subscription, numbers } => {
                self.shard_for_session(origin)?.redrive(subscription, numbers, ctx)
            }
            Op::RedriveToOrigin { subscription, positions } => {
                let shard = self.shard_for_session(origin)?;
                shard.redrive_or_discard_queued(subscription, positions, QueuedAction::Redrive, ctx)
            }
            Op::Discard { subscription, numbers } => {
                self.shard_for_session(origin)?.discard(subscription, numbers, ctx)
            }
            Op::DiscardQueued { subscription, positions } => {
                let shard = self.shard_for_session(origin)?;
                shard.redrive_or_discard_queued(subscription, positions, QueuedAction::Discard, ctx)
            }
            Op::JoinNode { node, zone, allow_new } => {
                self.require_system()?.join_node(node, zone, *allow_new, ctx)
            }
            Op::RemoveNode { node } => self.require_system()?.remove_node(*node, ctx),
            Op::ForgetNode { node } => self.system_for_leader(origin)?.forget_node(*node, ctx),
            Op::MoveGroup { group, from, to } => {
                self.system_for_leader(origin)?.move_group(*group, from, to, ctx)
            }
            Op::GroupMoved { group, to } => self.require_system()?.group_moved(*group, to, ctx),
            Op::BeginDrain { node, duration } => self.require_system()?.begin_drain(*node, *duration, ctx),
            Op::EndDrain { node } => self.require_system()?.end_drain(*node, ctx),
            Op::CreateTopic { topic, config } => self.require_shard()?.create_topic(topic, config, ctx),
            Op::ConfigureTopic { topic, settings, mode } => {
                self.require_shard()?.configure_topic(topic, settings, *mode, ctx)
            }
            Op::ConfigureSubscription { subscription, settings, mode } => {
                self.require_shard()?.configure_subscription(subscription, settings, *mode, ctx)
            }
            Op::DeleteTopic { topic } => self.require_shard()?.delete_topic(topic, ctx),
            Op::CreateSubscription { subscription, config, create_topic } => {
                self.require_shard()?.create_subscription(subscription, config, *create_topic, ctx)
            }
            Op::DeleteSubscription { subscription } => {
                self.require_shard()?.delete_subscription(subscription, ctx)
            }
            Op::Bind { topic, subscription, selectors, start, create_topic } => {
                self.require_shard()?.bind((topic, subscription), selectors, *start, *create_topic, ctx)
            }
            Op::Unbind { topic, subscription, selector } => {
                self.require_shard()?.unbind(topic, subscription, selector, ctx)
            }
            Op::BindTopic { from, to, filters } => self.require_shard()?.bind_topic(from, to, filters, ctx),
            Op::UnbindTopic { from, to, filter } => self.require_shard()?.unbind_topic(from, to, filter, ctx),
            Op::CloseShard { revision } => self.require_shard()?.close(*revision, ctx),
            Op::OpenShard { revision, place } => self.require_shard()?.open(*revision, *place, ctx),
        }
    }

    pub(crate) fn require_shard(&mut self) -> Result<&mut Shard, OpError> {
        Ok(self.shard_mut().ok_or(Invalid::NeedsShard)?)
    }

    fn require_system(&mut self) -> Result<&mut System, OpError> {
        let group = self.group;
        Ok(self.system_mut().ok_or(Invalid::NeedsSystemGroup(group))?)
    }

    /// The state of the system group, for an operation that only the leader may propose.
    fn system_for_leader(&mut self, origin: Option<SessionId>) -> Result<&mut System, OpError> {
        let system = self.require_system()?;
        require_leader(origin)?;
        Ok(system)
    }

    /// The shard, for an operation that must be sent in a session, so that a late retry is not applied again.
    fn shard_for_session(&mut self, origin: Option<SessionId>) -> Result<&mut Shard, OpError> {
        refuse_if!(origin.is_none(), Invalid::NeedsSession);
        self.require_shard()
    }

    /// The shard, for an operation that only the session of the consumer's node may send.
    fn shard_for_consumer(
        &mut self,
        id: ConsumerId,
        origin: Option<SessionId>,
    ) -> Result<&mut Shard, OpError> {
        self.node_of_consumer(id, origin)?;
        self.require_shard()
    }

    /// Checks that `origin` is the node session through which the consumer is attached, and returns that node. No other
    /// session may act for the consumer.
    fn node_of_consumer(&self, id: ConsumerId, origin: Option<SessionId>) -> Result<NodeId, OpError> {
        let node = self.sessions.node(id.session).filter(|_| origin == Some(id.session));
        node.ok_or(OpError::ConsumerOfOtherSession(id))
    }
}

/// Refuses an operation that was sent in a session. The leader proposes its own operations without one.
fn require_leader(origin: Option<SessionId>) -> Result<(), OpError> {
    refuse_if!(origin.is_some(), Invalid::NeedsLeader);
    Ok(())
}

/// The position of an operation's payloads. Refuses the operation if the lengths in its batch do not add up.
fn payloads(fragment: Option<u32>) -> Result<u32, Invalid> {
    fragment.ok_or(Invalid::FragmentMismatch)
}
