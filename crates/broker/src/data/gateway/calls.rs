//! Submits one operation to a group and waits for its answer.
//!
//! A *call* is forwarded to the group's leader, and resent until it is answered. If this node has no replica of the
//! group, it passes the call once to a node that has one. A *proposal* is for the leader's own background tasks, and
//! fails if this node does not lead the group.

use super::{Gateway, LocalGroup};
use crate::data::batcher::{Outcome, ReplyTo, Submission};
use crate::data::forwarder::{Numbering, Operation};
use crate::data::group_version::check_supported;
use futures::future::{BoxFuture, join_all};
use quorate_machine::{Answer, Declare, Envelope, Machine, Op, Origin, VhostOp};
use quorate_topology::STANDARD_EXCHANGES;
use quorate_types::{GroupId, Reason, Refusal, Rope};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

const MOVE_CHECK_INTERVAL: Duration = Duration::from_millis(10);

impl Gateway {
    /// Submits one operation that has no client session, and waits for its answer until the deadline.
    ///
    /// # Errors
    /// The state machine's refusal, or a retryable refusal. `NO_QUORUM` means that the outcome is unknown, for example
    /// because the deadline passed. `UNAVAILABLE` while this node is draining.
    pub(crate) fn call(
        &self,
        group: GroupId,
        op: impl Into<Op>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Answer, Refusal>> {
        let envelope = Envelope { origin: Origin::Unnumbered, op: op.into() };

        Box::pin(async move {
            self.inner.parts.serving.check()?;
            match self.remote_node(group) {
                Some(remote) => self.call_remote(remote, group, envelope, deadline).await,
                None => self.call_local(group, envelope, deadline).await,
            }
        })
    }

    /// Like [`Self::call`], for the node's own operations on the system group. Also works while the node is draining.
    pub(crate) fn call_as_node(
        &self,
        op: impl Into<Op>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Answer, Refusal>> {
        self.call_local(GroupId::SYSTEM, Envelope { origin: Origin::Unnumbered, op: op.into() }, deadline)
    }

    /// Submits one operation to a group that has a replica on this node.
    pub(super) fn call_local(
        &self,
        group: GroupId,
        envelope: Envelope,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Answer, Refusal>> {
        Box::pin(async move {
            let local_group = self.local_group(group)?;
            let operation = self.prepare(&local_group, envelope, Numbering::Gateway, deadline).await?;

            local_group.forwarder.call(operation, deadline).await?.reply
        })
    }

    /// Completes and admits an operation without payloads, and waits until it may be submitted.
    ///
    /// With a client's session and sequence number, it is applied once, even if the client retries through other nodes. Otherwise it
    /// has the node's `own` numbering.
    pub(crate) fn prepare<'a>(
        &'a self,
        local_group: &'a LocalGroup,
        Envelope { origin, mut op }: Envelope,
        own: Numbering,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Operation, Refusal>> {
        Box::pin(async move {
            let numbering = match origin {
                Origin::Session { session, sequence } => {
                    // Boxed, because this future is large and most calls do not need it.
                    Box::pin(self.check_client_session(local_group, session, None, deadline)).await?;
                    Numbering::Client { session, sequence }
                }
                // Operations that open or close sessions are not numbered. Otherwise their refusal could be mistaken for
                // the loss of this node's session.
                Origin::Unnumbered if op.opens_or_closes_session() => Numbering::None,
                Origin::Unnumbered => own,
            };

            if let Op::Vhost(VhostOp::ConfigureVhost(changes)) = &op {
                local_group.settings().check_cost_of(changes)?;
            }
            if let Op::Vhost(VhostOp::Declare(declare)) = &mut op {
                local_group.settings().complete(declare);
            }
            self.inner.parts.pressure.admit(&local_group.group, &op)?;

            self.wait_for_raise(&op, local_group, deadline).await?;
            self.wait_for_moves(
                local_group.group.id(),
                &op,
                Instant::now() + (deadline - Instant::now()) / 2,
            )
            .await;
            Ok(Operation::new(numbering, op, Rope::new()))
        })
    }

    /// Creates the exchanges, such as `amq.topic`, that every virtual host has. Without a local replica, it tries all of them.
    pub(crate) fn create_standard_exchanges(&self, group: GroupId) -> BoxFuture<'_, Result<(), Refusal>> {
        let mut missing = Vec::from(STANDARD_EXCHANGES.map(|(name, _)| name));
        if let Ok(local) = self.local_group(group) {
            local.group.read(|machine| {
                missing
                    .retain(|name| machine.vhost().is_some_and(|vhost| vhost.topic_config(name).is_none()));
            });
        }

        let declares = missing.into_iter().filter_map(Declare::standard_exchange);
        let replies = join_all(declares.map(|declare| self.call(group, declare, self.deadline())));
        Box::pin(async move {
            let mut refusals = replies.await.into_iter().filter_map(Result::err);
            refusals.find(|refusal| refusal.reason != Reason::TopicExists).map_or(Ok(()), Err)
        })
    }

    /// Lets earlier dead letters pass a route before `op` removes it. They have left their queue, so a client takes them for moved.
    async fn wait_for_moves(&self, group: GroupId, op: &Op, deadline: Instant) {
        let Op::Vhost(
            VhostOp::DeleteTopic { topic, .. }
            | VhostOp::Unbind { topic, .. }
            | VhostOp::UnbindTopic { from: topic, .. },
        ) = op
        else {
            return;
        };
        let Ok(replica) = self.caught_up_replica(group, deadline).await else { return };

        let time = replica.read(Machine::now);
        while Instant::now() < deadline
            && replica.read(|machine| machine.vhost().is_some_and(|vhost| vhost.is_moving_to(topic, time)))
        {
            sleep(MOVE_CHECK_INTERVAL).await;
        }
    }

    /// Proposes one operation as the group's leader, without a session. Used by the leader's background tasks, for
    /// example for ticks. A failed proposal is not resent.
    ///
    /// # Errors
    /// `NOT_LEADER` if this node does not lead the group; `NO_QUORUM` if the outcome is unknown; or the state machine's
    /// refusal.
    pub(crate) async fn propose_as_leader(&self, group: GroupId, op: Op) -> Result<Answer, Refusal> {
        self.propose_with_fragment(group, op, Rope::new()).await
    }

    /// Like [`Self::propose_as_leader`], for an operation with payloads.
    pub(crate) async fn propose_with_fragment(
        &self,
        group: GroupId,
        op: Op,
        fragment: Rope,
    ) -> Result<Answer, Refusal> {
        let local_group = self.local_group(group)?;
        check_supported(&op, local_group.version.get())?;
        self.inner.parts.pressure.admit(&local_group.group, &op)?;

        let (answers, mut responses) = mpsc::unbounded_channel();
        // This channel carries only one answer, so the IDs do not matter.
        let reply = ReplyTo { link: 0, id: 0, answers, window_permit: None };
        let envelope = Envelope { origin: Origin::Unnumbered, op };
        local_group.batcher.submit(Submission { envelope, fragment, reply }).await;
        match responses.recv().await.ok_or_else(|| group_stopping(group))?.outcome {
            Outcome::Replied(reply) => reply,
            Outcome::Retry(refusal) => Err(refusal),
        }
    }
}

/// The refusal for a request whose group stopped while the request was waiting.
pub(super) fn group_stopping(group: GroupId) -> Refusal {
    Refusal::new(Reason::Unavailable, format!("group {group} is stopping on this node"))
}

/// The refusal for an answer that does not belong to the operation.
pub(crate) fn unexpected_answer(answer: &Answer) -> Refusal {
    let text = format!("the leader runs an incompatible version (it answered {answer:?})");
    Refusal::new(Reason::NotReady, text)
}
