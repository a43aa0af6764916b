//! Dispatches each operation to its implementation in a folder `commands`, after checking the kind of group and the origin.

use super::{GroupState, Machine};
use crate::context::Context;
use crate::op::applied::{Answer, Reply};
use crate::op::{ConsumerMode, MqttOp, Op, SessionOp, SystemOp, VhostOp};
use crate::op_error::{Invalid, OpError, refuse_if};
use crate::sessions::Sessions;
use crate::vhost::NewConsumer;
use crate::vhost::VhostState;
use crate::{Declare, Entity};
use quorate_topology::Owner;
use quorate_types::{ConsumerId, NodeId, SessionId};

impl Machine {
    /// Executes an operation that has passed the sequence number check.
    ///
    /// `origin` is the session that sent the operation, or `None` if it has no session
    /// ([`crate::Origin::Unnumbered`]). `fragment` is the byte position of the operation's payloads in the
    /// entry block (see [`crate::block`]), or `None` if the payload lengths that the batch declares do not
    /// add up to that block.
    pub(super) fn execute(
        &mut self,
        op: &Op,
        origin: Option<SessionId>,
        fragment: Option<u32>,
        ctx: &mut Context,
    ) -> Reply {
        match op {
            Op::Session(op) => self.execute_session_op(op, origin, ctx),
            Op::Vhost(op) => {
                self.require_vhost()?;
                check_vhost_origin(op, origin, &self.sessions)?;
                check_not_exited(origin, &self.sessions)?;
                self.require_vhost()?.check_not_internal(op)?;

                ctx.publisher = op.publishes().map(|all| all.publisher.clone()).unwrap_or_default();
                self.execute_vhost_op(op, origin, fragment, ctx)
            }
            Op::System(op) => self.execute_system_op(op, origin, ctx),
            Op::Tick => self.tick(ctx),
            Op::RaiseVersion { to } => {
                require_leader(origin)?;
                self.raise_version(*to, ctx)
            }
        }
    }

    fn execute_session_op(&mut self, op: &SessionOp, origin: Option<SessionId>, ctx: &mut Context) -> Reply {
        match op {
            SessionOp::OpenNodeSession { node, boot } => self.open_node_session(*node, *boot, ctx),
            SessionOp::OpenSession { owner, timeout } => self.open_session(*owner, *timeout, ctx),
            SessionOp::OpenProducer { producer, instance, timeout, owner } => {
                self.open_producer(producer, *owner, *instance, *timeout, ctx)
            }
            SessionOp::DeleteProducer { producer, user } => self.delete_producer(producer, *user, ctx),
            SessionOp::CloseSession { session } => self.close_session(*session, ctx),
            SessionOp::ExpireNode { session } => {
                require_leader(origin)?;
                self.expire_node(*session, ctx)
            }
            SessionOp::SetNodeFailure { session, failure } => {
                require_leader(origin)?;
                self.set_node_failure(*session, *failure, ctx)
            }
        }
    }

    #[expect(clippy::too_many_lines, reason = "a table with one arm for each operation")]
    fn execute_vhost_op(
        &mut self,
        op: &VhostOp,
        origin: Option<SessionId>,
        fragment: Option<u32>,
        ctx: &mut Context,
    ) -> Reply {
        match op {
            VhostOp::Declare(declare) => {
                check_owner(declare, &self.sessions)?;
                self.require_vhost()?.declare(declare, ctx)
            }
            VhostOp::Configure { object, changes, policies, mode } => {
                self.require_vhost()?.configure(object, changes, policies.as_deref(), *mode, ctx)
            }
            VhostOp::DeleteTopic { topic, if_unused } => {
                self.require_vhost()?.delete_topic(topic, *if_unused, ctx)
            }

            VhostOp::DeleteQueue { queue, conditions } => {
                self.require_vhost()?.delete_queue(queue, *conditions, ctx)
            }
            VhostOp::RenewQueue { queue, is_poll } => self.require_vhost()?.renew_queue(queue, *is_poll, ctx),

            VhostOp::Bind { topic, queue, selectors, start, create_topic } => {
                self.require_vhost()?.bind(topic, queue, selectors, *start, *create_topic, ctx)
            }
            VhostOp::Unbind { topic, queue, selector } => {
                self.require_vhost()?.unbind(topic, queue, selector, ctx)
            }
            VhostOp::BindTopic { from, to, selectors } => {
                self.require_vhost()?.bind_topic(from, to, selectors, ctx)
            }
            VhostOp::UnbindTopic { from, to, selector } => {
                self.require_vhost()?.unbind_topic(from, to, selector, ctx)
            }

            VhostOp::Publish(publishes) => self.require_vhost()?.publish(publishes, payloads(fragment)?, ctx),
            VhostOp::Commit(commit) => self.require_vhost()?.commit(commit, payloads(fragment)?, ctx),
            VhostOp::SettleAndPublish(both) => {
                self.require_vhost()?.settle_and_publish(both, origin, payloads(fragment)?, ctx)
            }
            VhostOp::Cancel { topic, offset } => self.require_vhost()?.cancel(topic, *offset, ctx),

            &VhostOp::Attach { consumer: id, ref queue, credit, priority, identity, mode, ref held } => {
                let new =
                    NewConsumer { priority, identity, mode, held, ..self.new_consumer(id, credit, origin)? };
                self.require_vhost()?.attach(new, queue, ctx)
            }
            VhostOp::Detach { consumer, written, is_lost } => {
                self.require_vhost()?.detach_consumer(*consumer, *written, *is_lost, ctx)
            }
            VhostOp::SetCredit { consumer, credit } => {
                self.require_vhost()?.set_credit(*consumer, *credit, ctx)
            }
            VhostOp::ReportSent { consumer, sent } => {
                self.require_vhost()?.report_sent(*consumer, *sent, ctx)
            }
            VhostOp::ResizeWindow { consumer, sent, size } => {
                self.require_vhost()?.resize_window(*consumer, *sent, *size, ctx)
            }
            VhostOp::MakePassive { consumer } => self.require_vhost()?.make_passive(*consumer, ctx),
            VhostOp::Pull { consumer } => self.require_vhost()?.pull(*consumer, ctx),
            VhostOp::Settle { consumer, settlements } => {
                self.require_vhost()?.settle(*consumer, settlements, ctx)
            }

            VhostOp::SetPaused { queue, paused, user } => {
                self.require_vhost()?.set_paused(queue, *paused, user.as_ref(), ctx)
            }
            VhostOp::Purge { queue, before } => self.require_vhost()?.purge(queue, *before, ctx),
            VhostOp::Seek { queue, to } => self.require_vhost()?.seek(queue, *to, ctx),
            VhostOp::PreviewSeek { queue, to } => self.require_vhost()?.preview_seek(queue, *to, ctx),
            VhostOp::ResolveDeadLetters { queue, source, action, ranges } => {
                self.require_vhost()?.resolve_dead_letters(queue, *source, *action, ranges, ctx)
            }

            VhostOp::Backfill { topic, queue, version, from, to, matches } => {
                self.require_vhost()?.backfill_matches((*topic, *queue), *version, (*from, *to), matches, ctx)
            }
            VhostOp::Rewrite(rewrites) => self.require_vhost()?.rewrite(rewrites, payloads(fragment)?, ctx),
            VhostOp::MoveDeadLetters { queue, runs } => {
                self.require_vhost()?.move_dead_letters(*queue, runs, ctx)
            }
            VhostOp::Close { revision } => self.require_vhost()?.close(*revision, ctx),
            VhostOp::CloseForRestore { revision, dry_run } => {
                self.require_vhost()?.close_for_restore(*revision, *dry_run, ctx)
            }
            VhostOp::BeginTimeline { at } => self.require_vhost()?.begin_timeline(*at, ctx),
            VhostOp::PauseLinks => self.require_vhost()?.pause_links_of_copy(ctx),
            VhostOp::Open { revision } => self.require_vhost()?.open(*revision, ctx),
            VhostOp::ConfigureVhost(settings) => self.require_vhost()?.configure_vhost(settings, ctx),
            VhostOp::ChangeLink(change) => self.require_vhost()?.change_link(change, ctx),
            VhostOp::Measure { queue, runs } => self.require_vhost()?.measure(*queue, runs, ctx),
            VhostOp::Restore(restore) => self.restore(restore, fragment, ctx),
            VhostOp::Mqtt(op) => self.execute_mqtt_op(op, origin, fragment, ctx),
        }
    }

    fn execute_mqtt_op(
        &mut self,
        op: &MqttOp,
        origin: Option<SessionId>,
        fragment: Option<u32>,
        ctx: &mut Context,
    ) -> Reply {
        match op {
            MqttOp::Connect(connect) => {
                let new = self.new_consumer(connect.consumer, connect.credit, origin)?;
                self.require_vhost()?.connect(connect, new, ctx)
            }
            MqttOp::Configure { consumer, discards_will, expiry_secs } => {
                self.require_vhost()?.configure_connection(*consumer, *discards_will, *expiry_secs, ctx)
            }
            MqttOp::Subscribe { consumer, subscription } => {
                self.require_vhost()?.subscribe(*consumer, subscription, ctx)
            }
            MqttOp::Unsubscribe { consumer, filter } => {
                self.require_vhost()?.unsubscribe(*consumer, filter, ctx)
            }
            &MqttOp::Publish { consumer, ref publishes, closes_on_refusal } => {
                let fragment = payloads(fragment)?;
                self.require_vhost()?.publish_from_connection(
                    consumer,
                    publishes,
                    closes_on_refusal,
                    fragment,
                    ctx,
                )
            }
            MqttOp::Handshake { consumer, steps } => self.require_vhost()?.handshake(*consumer, steps, ctx),
            MqttOp::PublishWill { number, publishes } => {
                require_leader(origin)?;
                self.require_vhost()?.publish_will(*number, publishes, payloads(fragment)?, ctx)
            }
            MqttOp::DeleteRetained { filter } => {
                require_session(origin)?;
                Ok(Answer::Purged { messages: self.require_vhost()?.remove_matching_retained(filter, ctx) })
            }
            MqttOp::RequestFlush { former } => {
                require_session(origin)?;
                self.require_vhost()?.request_flush(*former, ctx);
                Ok(Answer::Done)
            }
            MqttOp::Unpark { consumer, to_end } => self.require_vhost()?.unpark(*consumer, *to_end, ctx),
            MqttOp::ConfirmFlush { consumer } => self.require_vhost()?.confirm_flush(*consumer, ctx),
        }
    }

    /// A consumer with the default settings, on the node whose session has sent the operation.
    fn new_consumer(
        &self,
        id: ConsumerId,
        credit: u32,
        origin: Option<SessionId>,
    ) -> Result<NewConsumer<'static>, OpError> {
        let node = node_of_consumer(id, origin, &self.sessions)?;
        let suspended_after =
            self.sessions.node_session(node).and_then(|session| Some(session.failure?.last_index));

        Ok(NewConsumer {
            id,
            node,
            credit,
            priority: 0,
            identity: None,
            mode: ConsumerMode::Normal,
            held: &[],
            suspended_after,
        })
    }

    fn execute_system_op(&mut self, op: &SystemOp, origin: Option<SessionId>, ctx: &mut Context) -> Reply {
        let GroupState::System(system) = &mut self.state else {
            return Err(Invalid::NeedsSystemGroup(self.group).into());
        };

        match op {
            SystemOp::FormCluster { nodes } => system.form_cluster(nodes, ctx),
            SystemOp::RegisterNode { node } => system.register_node(node, ctx),
            SystemOp::JoinNode { node, zone, allow_new, standby } => {
                system.join_node(node, zone, *allow_new, *standby, ctx)
            }
            SystemOp::RemoveNode { node } => system.remove_node(*node, ctx),
            SystemOp::ForgetNode { node } => {
                require_leader(origin)?;
                system.forget_node(*node, ctx)
            }
            SystemOp::Recover(recovered) => {
                require_leader(origin)?;
                system.recover(recovered, ctx)
            }
            SystemOp::BeginDrain { node, duration } => system.begin_drain(*node, *duration, ctx),
            SystemOp::EndDrain { node } => system.end_drain(*node, ctx),

            SystemOp::SetReplicas { vhost, count } => system.set_replicas(vhost.as_ref(), *count, ctx),
            SystemOp::MoveGroup { group, from, to } => {
                require_leader(origin)?;
                system.move_group(*group, from, to, ctx)
            }
            SystemOp::GroupMoved { group, to } => system.group_moved(*group, to, ctx),

            SystemOp::CreateVhost { vhost, silent_nodes } => {
                system.create_vhost(vhost, None, silent_nodes, ctx)
            }
            SystemOp::DeleteVhost { vhost, id, revision } => system.delete_vhost(vhost, *id, *revision, ctx),
            SystemOp::RestoreVhost(restore) => system.restore_vhost(restore, ctx),

            SystemOp::Access(change) => system.change_access(change, ctx),
            SystemOp::PutQuota { target, quota } => system.put_quota(target, *quota, ctx),
            SystemOp::DeleteQuota { target } => system.delete_quota(target, ctx),
            SystemOp::OfferSigningKey(key) => system.sign_ins.offer_key(*key, ctx),
            SystemOp::SignOut(sign_in) => system.sign_ins.sign_out(*sign_in, ctx),
            SystemOp::RecordDefinitions { file, event } => system.definitions.record(*file, event, ctx),
        }
    }

    pub(crate) fn require_vhost(&mut self) -> Result<&mut VhostState, OpError> {
        Ok(self.vhost_mut().ok_or(Invalid::NeedsVhost)?)
    }
}

/// Checks that `origin` may send the operation. The match has no wildcard, so that each new operation needs a decision.
fn check_vhost_origin(op: &VhostOp, origin: Option<SessionId>, sessions: &Sessions) -> Result<(), OpError> {
    match op {
        VhostOp::Attach { consumer, .. }
        | VhostOp::Detach { consumer, .. }
        | VhostOp::SetCredit { consumer, .. }
        | VhostOp::ReportSent { consumer, .. }
        | VhostOp::ResizeWindow { consumer, .. }
        | VhostOp::MakePassive { consumer }
        | VhostOp::Pull { consumer }
        | VhostOp::Settle { consumer, .. } => node_of_consumer(*consumer, origin, sessions).map(drop),
        VhostOp::Mqtt(op) => {
            op.consumer().map_or(Ok(()), |id| node_of_consumer(id, origin, sessions).map(drop))
        }

        VhostOp::Publish(_)
        | VhostOp::Commit(_)
        | VhostOp::SettleAndPublish(_)
        | VhostOp::Cancel { .. }
        | VhostOp::SetPaused { .. }
        | VhostOp::Purge { .. }
        | VhostOp::Seek { .. }
        | VhostOp::ResolveDeadLetters { .. } => require_session(origin),

        VhostOp::Declare(_)
        | VhostOp::Configure { .. }
        | VhostOp::DeleteTopic { .. }
        | VhostOp::DeleteQueue { .. }
        | VhostOp::RenewQueue { .. }
        | VhostOp::Bind { .. }
        | VhostOp::Unbind { .. }
        | VhostOp::BindTopic { .. }
        | VhostOp::UnbindTopic { .. }
        | VhostOp::PreviewSeek { .. }
        | VhostOp::Backfill { .. }
        | VhostOp::Rewrite(_)
        | VhostOp::MoveDeadLetters { .. }
        | VhostOp::Close { .. }
        | VhostOp::CloseForRestore { .. }
        | VhostOp::Open { .. }
        | VhostOp::PauseLinks
        | VhostOp::BeginTimeline { .. }
        | VhostOp::ConfigureVhost(_)
        | VhostOp::ChangeLink(_)
        | VhostOp::Measure { .. }
        | VhostOp::Restore(_) => Ok(()),
    }
}

/// Checks that `origin` is the node session through which the consumer is attached, and returns that node. No other
/// session may act for the consumer.
fn node_of_consumer(
    id: ConsumerId,
    origin: Option<SessionId>,
    sessions: &Sessions,
) -> Result<NodeId, OpError> {
    let node = sessions.node(id.session).filter(|_| origin == Some(id.session));
    node.ok_or(OpError::ConsumerOfOtherSession(id))
}

/// Refuses an owner without an open node session, because its queue would never be deleted.
fn check_owner(declare: &Declare, sessions: &Sessions) -> Result<(), OpError> {
    let (Entity::Queue(name), Some(Owner { session, .. })) = (&declare.object, declare.owner) else {
        return Ok(());
    };
    refuse_if!(sessions.node(session).is_none(), OpError::OwnerNotFound { queue: name.clone(), session });
    Ok(())
}

/// Refuses an operation that was sent without a session, because a late retry would apply it again.
fn require_session(origin: Option<SessionId>) -> Result<(), OpError> {
    refuse_if!(origin.is_none(), Invalid::NeedsSession);
    Ok(())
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

/// Refuses an operation that arrives after the exit of its node. It could name a consumer that is being removed.
fn check_not_exited(origin: Option<SessionId>, sessions: &Sessions) -> Result<(), OpError> {
    match sessions.node_sessions().find(|open| open.has_exited() && Some(open.session) == origin) {
        Some(exited) => Err(OpError::NodeExpired(exited.node)),
        None => Ok(()),
    }
}
