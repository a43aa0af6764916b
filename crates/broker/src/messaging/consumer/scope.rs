//! Attaches the consumers of one client to one shard.

use super::Consumer;
use super::registration::Registration;
use crate::data::delivery::MessageForm;
use crate::data::forwarder::{Operation, Submitted, wait_for_answer};
use crate::data::gateway::{Gateway, LocalGroup, ShardLocation};
use crate::data::quotas;
use crate::net::{Admission, ConsumerDetails};
use quorate_machine::{Answer, ConsumerIdentity, ConsumerMode, LeaseRange, Op, ShardOp};
use quorate_types::{ConsumerId, NamespaceName, Reason, Refusal, SessionId, SubscriptionName};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long a client waits for this node's replica to catch up. After that, it is asked to use another node.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// The state that the consumers of one client in one shard share.
pub(crate) struct ConsumerScope {
    pub(super) gateway: Gateway,
    pub(super) local_group: LocalGroup,
    pub(super) client: ConsumerClient,
    namespace: NamespaceName,
    shard: u32,
}

/// The client for which consumers are attached.
pub(crate) struct ConsumerClient {
    /// The client's connection, which lists the consumers and limits their disk reads.
    pub(crate) admission: Arc<Admission>,
    /// `None` if authentication is off.
    pub(crate) user: Option<String>,
    /// The client's address. For a proxied client it differs from the address of the connection.
    pub(crate) remote: SocketAddr,
    /// Empty if the client has not named itself.
    pub(crate) name: Arc<str>,
    /// The form in which the client's protocol needs the messages.
    pub(crate) form: MessageForm,
}

/// The settings of a new consumer.
#[derive(Clone, Debug)]
pub(crate) struct AttachRequest {
    pub(crate) subscription: SubscriptionName,
    /// The number of unsettled messages that the consumer may hold.
    pub(crate) credit: u32,
    /// Consumers with a higher priority are served first.
    pub(crate) priority: i32,
    /// Identifies the consumer across connections, and in commits.
    pub(crate) identity: Option<ConsumerIdentity>,
    pub(crate) mode: ConsumerMode,
    /// The leases of its former attachment that the consumer still holds.
    pub(crate) held: Vec<LeaseRange>,
}

impl ConsumerScope {
    /// Waits until this node may deliver the shard's messages: the leader has answered a recent heartbeat, and the
    /// local replica has all confirmed entries. Otherwise, after a start or a partition, leased messages would remain
    /// unsent until their leases expire.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the node is draining, cannot reach the leader, or does not catch up in time. `NOT_READY` if it
    /// has no replica of the shard.
    pub(crate) async fn open(
        gateway: Gateway,
        namespace: NamespaceName,
        location: ShardLocation,
        client: ConsumerClient,
    ) -> Result<Arc<Self>, Refusal> {
        let deadline = gateway.deadline();
        let local_group = gateway.serving_group(location.group)?;
        let scope = Self { gateway, local_group, client, namespace, shard: location.place.shard };

        scope.wait_for_leader(deadline).await?;
        scope.catch_up(deadline.min(Instant::now() + CATCH_UP_TIMEOUT)).await?;

        Ok(Arc::new(scope))
    }

    /// Attaches a consumer. The caller must have checked the client's permission.
    ///
    /// If the future is dropped, or fails with an unknown outcome, the consumer is detached again.
    ///
    /// # Errors
    /// The shard's refusal; `QUOTA_EXCEEDED` at the limit on streams; `UNAVAILABLE` if the node is draining;
    /// `OVERLOADED` or `NO_QUORUM` after the operation timeout.
    pub(crate) async fn attach(self: Arc<Self>, request: AttachRequest) -> Result<Consumer, Refusal> {
        let AttachRequest { subscription, credit, priority, identity, mode, held } = request;
        let group = self.local_group.forwarder.group();
        let deadline = self.gateway.deadline();

        self.gateway.check_draining()?;
        let quota_keys = quotas::quota_keys(&self.namespace, self.client.user.as_deref());
        let open_stream = self.gateway.quotas().open_stream(quota_keys)?;

        let number = self.gateway.next_consumer_number();
        let (mut registration, channel) = Registration::new(Arc::clone(&self.local_group.delivery), number);

        // The forwarder fills in the session.
        let consumer = ConsumerId { session: SessionId::NONE, number };
        let op = Op::Shard(ShardOp::Attach {
            consumer,
            subscription: subscription.clone(),
            credit,
            priority,
            identity,
            mode,
            held,
        });
        let pending = self.submit_when_room(op, deadline).await?;
        registration.record_submitted();

        let answer = wait_for_answer(pending, deadline, group).await;
        if let Err(refusal) = &answer.reply {
            // After a retryable refusal, such as a timeout, the attach may still be committed.
            if !refusal.is_retryable() {
                registration.record_refused();
            }
            return Err(refusal.clone());
        }

        let id = ConsumerId { session: answer.session, number };
        registration.record_attached(id);

        let details = ConsumerDetails {
            id,
            namespace: self.namespace.clone(),
            subscription,
            shard: self.shard,
            group,
            user: self.client.user.clone(),
            remote: self.client.remote,
            client_name: Arc::clone(&self.client.name),
            last_ack: Arc::clone(&channel.last_ack),
        };
        let mut consumer = Consumer::new(self, details, registration, channel, open_stream);
        if let Ok(Answer::Resumed { kept }) = answer.reply {
            consumer.set_kept(kept);
        }
        Ok(consumer)
    }

    pub(super) async fn submit_when_room(&self, op: Op, deadline: Instant) -> Submitted {
        self.local_group.forwarder.submit_when_room(Operation::of_gateway(op), deadline).await
    }

    async fn wait_for_leader(&self, deadline: Instant) -> Result<(), Refusal> {
        let replica = self.local_group.delivery.replica();
        let mut liveness = self.gateway.liveness().changed();
        let has_contact = async {
            while !replica.may_deliver() {
                if liveness.changed().await.is_err() {
                    return;
                }
            }
        };

        timeout_at(deadline, has_contact).await.map_err(|_| {
            let text = "this node cannot reach the shard's leader: attach to another node, or try again";
            Refusal::new(Reason::Unavailable, text)
        })
    }

    async fn catch_up(&self, deadline: Instant) -> Result<(), Refusal> {
        let group = self.local_group.forwarder.group();
        let replica = Box::pin(self.gateway.caught_up_replica(group, deadline)).await;

        replica.map(drop).map_err(|_| {
            let text =
                "this node has not caught up with the shard's leader: attach to another node, or try again";
            Refusal::new(Reason::Unavailable, text)
        })
    }
}
