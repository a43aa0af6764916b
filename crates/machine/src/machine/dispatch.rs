//! Dispatches each operation to its implementation in `commands/`, after checking its origin and the kind of group.

use super::{GroupState, Machine};
use crate::op::Op;
use crate::op::applied::Reply;
use crate::op_error::{Invalid, OpError};
use crate::shard::{Context, Shard};
use crate::system::System;
use quorate_types::{ConsumerId, GroupId, NodeId, SessionId};

impl Machine {
    /// Executes an operation that has passed the sequence number check.
    ///
    /// `origin` is the session that sent the operation, or `None` for the leader. `fragment` is the byte position of
    /// the operation's payloads in the entry's block (see [`crate::block`]), or `None` if the payload lengths that the
    /// batch declares do not add up to that block.
    pub(super) fn execute(
        &mut self,
        op: &Op,
        origin: Option<SessionId>,
        fragment: Option<u32>,
        ctx: &mut Context<'_>,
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
                let node = self.require_consumer_session(*consumer, origin)?;
                self.require_shard()?.attach(
                    (*consumer, node),
                    subscription,
                    (*credit, *priority),
                    *identity,
                    ctx,
                )
            }
            Op::Detach { consumer, written } => {
                self.require_consumer_session(*consumer, origin)?;
                self.require_shard()?.detach_consumer(*consumer, *written, ctx)
            }
            Op::SetCredit { consumer, credit } => {
                self.require_consumer_session(*consumer, origin)?;
                self.require_shard()?.set_credit(*consumer, *credit, ctx)
            }
            Op::Settle { consumer, settlements } => {
                self.require_consumer_session(*consumer, origin)?;
                self.require_shard()?.settle(*consumer, settlements, ctx)
            }
            Op::Backfill { topic, subscription, version, from, to, matches } => self
                .require_shard()?
                .backfill_matches((*topic, *subscription), *version, (*from, *to), matches, ctx),
            Op::Restore(restore) => self.restore(restore, fragment, ctx),
            Op::RestoreNamespace(restore) => self.require_system()?.restore_namespace(restore, ctx),
            Op::Compact { blocks } => self.require_shard()?.compact(blocks, fragment, ctx),
            Op::MergeBlocks { blocks } => self.require_shard()?.merge_blocks(blocks, fragment, ctx),
            Op::Publish(publish) => {
                require_session(origin)?;
                self.require_shard()?.publish(publish, fragment, ctx)
            }
            Op::PublishEach(publishes) => {
                require_session(origin)?;
                self.require_shard()?.publish_each(publishes, fragment, ctx)
            }
            Op::Commit(commit) => {
                require_session(origin)?;
                self.require_shard()?.commit(commit, fragment, ctx)
            }
            Op::Purge { subscription } => {
                require_session(origin)?;
                self.require_shard()?.purge(subscription, ctx)
            }
            Op::Cancel { topic, offset } => {
                require_session(origin)?;
                self.require_shard()?.cancel(topic, *offset, ctx)
            }
            Op::Seek { subscription, to } => {
                require_session(origin)?;
                self.require_shard()?.seek(subscription, to, ctx)
            }
            Op::Mark { subscription, mark } => {
                require_session(origin)?;
                self.require_shard()?.mark(subscription, mark, ctx)
            }
            Op::DeleteMark { subscription, mark } => {
                require_session(origin)?;
                self.require_shard()?.delete_mark(subscription, mark, ctx)
            }
            Op::Redrive { subscription, numbers } => {
                require_session(origin)?;
                self.require_shard()?.redrive(subscription, numbers, ctx)
            }
            Op::RedriveToOrigin { subscription, positions } => {
                require_session(origin)?;
                self.require_shard()?.redrive_to_origin(subscription, positions, ctx)
            }
            Op::Discard { subscription, numbers } => {
                require_session(origin)?;
                self.require_shard()?.discard(subscription, numbers, ctx)
            }
            Op::JoinNode { .. }
            | Op::RemoveNode { .. }
            | Op::ForgetNode { .. }
            | Op::MoveGroup { .. }
            | Op::GroupMoved { .. }
            | Op::BeginDrain { .. }
            | Op::EndDrain { .. } => self.execute_membership_op(op, origin, ctx),
            Op::CreateTopic { .. }
            | Op::ConfigureTopic { .. }
            | Op::DeleteTopic { .. }
            | Op::CreateSubscription { .. }
            | Op::ConfigureSubscription { .. }
            | Op::DeleteSubscription { .. }
            | Op::Bind { .. }
            | Op::Unbind { .. }
            | Op::BindTopic { .. }
            | Op::UnbindTopic { .. }
            | Op::CloseShard { .. }
            | Op::OpenShard { .. } => self.execute_metadata_op(op, ctx),
        }
    }

    fn execute_membership_op(&mut self, op: &Op, origin: Option<SessionId>, ctx: &mut Context<'_>) -> Reply {
        let system = self.require_system()?;
        match op {
            Op::JoinNode { node, zone, allow_new } => system.join_node(node, zone, *allow_new, ctx),
            Op::RemoveNode { node } => system.remove_node(*node, ctx),
            Op::ForgetNode { node } => {
                require_leader(origin)?;
                system.forget_node(*node, ctx)
            }
            Op::MoveGroup { group, from, to } => {
                require_leader(origin)?;
                system.move_group(*group, from, to, ctx)
            }
            Op::GroupMoved { group, to } => system.group_moved(*group, to, ctx),
            Op::BeginDrain { node, duration } => system.begin_drain(*node, *duration, ctx),
            Op::EndDrain { node } => system.end_drain(*node, ctx),
            _ => Err(Invalid::UnhandledOperation.into()),
        }
    }

    fn execute_metadata_op(&mut self, op: &Op, ctx: &mut Context<'_>) -> Reply {
        let shard = self.require_shard()?;
        match op {
            Op::CreateTopic { topic, config } => shard.create_topic(topic, config, ctx),
            Op::ConfigureTopic { topic, settings, mode } => {
                shard.configure_topic(topic, settings, *mode, ctx)
            }
            Op::ConfigureSubscription { subscription, settings, mode } => {
                shard.configure_subscription(subscription, settings, *mode, ctx)
            }
            Op::DeleteTopic { topic } => shard.delete_topic(topic, ctx),
            Op::CreateSubscription { subscription, config, create_topic } => {
                shard.create_subscription(subscription, config, *create_topic, ctx)
            }
            Op::DeleteSubscription { subscription } => shard.delete_subscription(subscription, ctx),
            Op::Bind { topic, subscription, selectors, start, create_topic } => {
                shard.bind((topic, subscription), selectors, *start, *create_topic, ctx)
            }
            Op::Unbind { topic, subscription, selector } => shard.unbind(topic, subscription, selector, ctx),
            Op::BindTopic { from, to, filters } => shard.bind_topic(from, to, filters, ctx),
            Op::UnbindTopic { from, to, filter } => shard.unbind_topic(from, to, filter, ctx),
            Op::CloseShard { revision } => shard.close(*revision, ctx),
            Op::OpenShard { revision, place } => shard.open(*revision, *place, ctx),
            _ => Err(Invalid::UnhandledOperation.into()),
        }
    }

    pub(crate) fn require_shard(&mut self) -> Result<&mut Shard, OpError> {
        let group = self.group;
        match &mut self.state {
            GroupState::Shard(shard) => Ok(shard),
            GroupState::System(_) => Err(wrong_group(group)),
        }
    }

    fn require_system(&mut self) -> Result<&mut System, OpError> {
        let group = self.group;
        match &mut self.state {
            GroupState::System(system) => Ok(system),
            GroupState::Shard(_) => Err(wrong_group(group)),
        }
    }

    /// Checks that `origin` is the node session through which the consumer is attached, and returns that node. No other
    /// session may act for the consumer.
    fn require_consumer_session(
        &self,
        consumer: ConsumerId,
        origin: Option<SessionId>,
    ) -> Result<NodeId, OpError> {
        let node = self.sessions.node(consumer.session).filter(|_| origin == Some(consumer.session));
        node.ok_or(OpError::ConsumerOfOtherSession(consumer))
    }
}

/// Refuses an operation without a session. For operations that are not idempotent, and so need a sequence number.
fn require_session(origin: Option<SessionId>) -> Result<(), OpError> {
    match origin {
        Some(_) => Ok(()),
        None => Err(Invalid::NeedsSession.into()),
    }
}

/// Refuses an operation that was not proposed by the group's leader itself.
fn require_leader(origin: Option<SessionId>) -> Result<(), OpError> {
    match origin {
        None => Ok(()),
        Some(_) => Err(Invalid::NeedsLeader.into()),
    }
}

fn wrong_group(group: GroupId) -> OpError {
    OpError::Invalid(if group == GroupId::SYSTEM {
        Invalid::NeedsShard
    } else {
        Invalid::NeedsSystemGroup(group)
    })
}
