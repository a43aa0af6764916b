//! Attaches the consumers of one client to one virtual host.

use super::Consumer;
use super::registration::Registration;
use super::window::Window;
use crate::data::forwarder::{Operation, Submitted};
use crate::data::gateway::{ActiveConsumer, ConsumerKey};
use crate::messaging::{Denial, Holders, VhostClient};
use crate::net::ConsumerDetails;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_machine::{
    Answer, ConsumerIdentity, ConsumerMode, ConsumerToken, Entity, Invalid, LeaseRange, Op, OpError, VhostOp,
    VhostState,
};
use quorate_types::mqtt::is_reserved_queue;
use quorate_types::{ConsumerId, QueueName, Reason, Refusal, SessionId};
use std::sync::Arc;
use tokio::time::Instant;

/// The settings of a new consumer.
#[derive(Clone, Debug)]
pub struct AttachRequest {
    /// The queue to consume from.
    pub queue: QueueName,
    /// The name for which the user needs the permission to consume. It differs from `queue` if the protocol has created that
    /// queue for this client. `None` if its messages are addressed to this client, as replies are.
    pub permission_name: Option<QueueName>,
    /// The number of unsettled messages that the client wants to hold at most. See [`Consumer::credit`].
    pub credit: u32,
    /// Consumers with a higher priority are served first.
    pub priority: i32,
    /// Identifies the consumer across connections, and in commits.
    pub identity: Option<ConsumerIdentity>,
    /// Whether the consumer is exclusive or passive.
    pub mode: ConsumerMode,
    /// The leases of its former attachment that the consumer still holds.
    pub held: Vec<LeaseRange>,
}

impl VhostClient {
    /// Attaches a consumer.
    ///
    /// If the future is dropped, or fails with an unknown outcome, the consumer is detached again.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; the group's refusal; `QUOTA_EXCEEDED` at the limit on streams; `UNAVAILABLE` if the node is draining;
    /// `OVERLOADED` if there is no room within the operation timeout; `NO_QUORUM` if the group is silent for that long.
    pub fn attach(self: &Arc<Self>, request: AttachRequest) -> BoxFuture<'static, Result<Consumer, Refusal>> {
        let vhost = Arc::clone(self);

        Box::pin(async move {
            if let Some(name) = &request.permission_name {
                vhost.check_attach(name, request.mode)?;
            }
            // A client that cannot retry has waited when it opened the virtual host.
            if vhost.options.client_retries {
                vhost.wait_until_deliverable().await?;
            }

            vhost.check_owner(&request.queue).await?;

            let attached = Arc::clone(&vhost).submit_attach(request.clone()).await;
            if attached.as_ref().is_err_and(|refusal| refusal.reason == Reason::QueueExclusive)
                && vhost.wait_for_failed_holders(Holders::Consumers(&request.queue)).await
            {
                return vhost.submit_attach(request).await;
            }
            attached
        })
    }

    /// Checks that the client may attach a consumer in this mode. [`Self::attach`] does this too.
    pub fn check_attach(&self, queue: &QueueName, mode: ConsumerMode) -> Result<(), Denial> {
        let op = VhostOp::Attach {
            consumer: ConsumerId::default(),
            queue: queue.clone(),
            credit: 0,
            priority: 0,
            identity: None,
            mode,
            held: Vec::new(),
        };
        self.authorize("consume", |rules| rules.operation(&op))
    }

    /// Refuses a queue that is exclusive to another connection.
    pub(super) async fn check_owner(&self, name: &QueueName) -> Result<(), Refusal> {
        let check = |state: &VhostState| state.check_owner(name, self.owner());

        if !self.read(|state| state.id_of_queue(name.as_str()).is_some() && check(state).is_ok())? {
            self.catch_up().await?;
            self.read(check)??;
        }
        Ok(())
    }

    /// Returns the part of an increase of credit for whose leases there is memory. Later messages are limited by their publishes.
    pub(super) fn reserve_credit(&self, queue: &QueueName, increase: u64) -> u64 {
        let waiting = self
            .local_group
            .group
            .read(|machine| machine.vhost().map_or(0, |state| state.waiting_runs(queue.as_str())));
        let needed = increase.min(waiting);
        let reserved = self.parts.pressure.reserve_leases(self.group, needed);

        if reserved == needed { increase } else { reserved }
    }

    async fn submit_attach(self: Arc<Self>, request: AttachRequest) -> Result<Consumer, Refusal> {
        let AttachRequest { queue, permission_name, credit, priority, identity, mode, held } = request;
        let identity = identity
            .map(|identity| ConsumerIdentity { token: self.token_of_user(identity.token), ..identity });
        let token = identity.map(|identity| identity.token);

        // The state machine cannot tell whether a consumer of a shared subscription is one of its members.
        if is_reserved_queue(queue.as_str()) {
            return Err(OpError::from(Invalid::Internal(Entity::Queue(queue))).into());
        }

        let open_stream = self.parts.quotas.open_stream(self.quota_keys.clone())?;
        let attaching = self.attach_by(queue.clone(), permission_name, credit, token, |consumer, credit| {
            VhostOp::Attach { consumer, queue, credit, priority, identity, mode, held }
        });
        let (mut consumer, answer) = attaching.await?;
        consumer.count_as(open_stream);
        consumer.watch_access();

        if let Answer::Resumed { kept } = answer {
            consumer.set_kept(kept);
        }
        Ok(consumer)
    }

    /// Attaches a consumer with the operation that `to_op` builds from its ID and its credit, and also returns the answer.
    pub(crate) async fn attach_by(
        self: Arc<Self>,
        queue: QueueName,
        permission_name: Option<QueueName>,
        credit: u32,
        token: Option<ConsumerToken>,
        to_op: impl FnOnce(ConsumerId, u32) -> VhostOp,
    ) -> Result<(Consumer, Answer), Refusal> {
        let group = self.group;
        let deadline = self.gateway.deadline();

        self.parts.serving.check()?;

        let number = self.gateway.next_consumer_number();
        let (mut registration, channel) = Registration::new(Arc::clone(&self.local_group.delivery), number);

        channel.set_requested_credit(credit);
        let mut window = Window::new(self.limits().machine.credit_max);
        window.request(credit, |increase| self.reserve_credit(&queue, increase));

        // The forwarder fills in the session.
        let op = Op::Vhost(to_op(ConsumerId { session: SessionId::NONE, number }, window.credit()));

        let _room = self.admit_objects(&op)?;
        let pending = self.submit_when_room(op, deadline).await?;
        registration.record_submitted();

        let completion = self.wait_for_answer(pending, deadline).await;
        let answer = completion.reply.inspect_err(|refusal| {
            // After a retryable refusal, such as a timeout, the attach may still be committed.
            if !refusal.is_retryable() {
                registration.record_refused();
            }
        })?;

        let id = ConsumerId { session: completion.session, number };
        registration.record_attached(id);

        let active = self.local_group.consumers.insert(ActiveConsumer {
            keys: token.map(ConsumerKey::Token).into_iter().chain([ConsumerKey::Number(number)]).collect(),
            queue: queue.clone(),
            permission_name: permission_name.clone(),
            last_ack: Arc::clone(&channel.last_ack),
            traced: Mutex::default(),
        });

        let details = ConsumerDetails {
            id,
            vhost: self.name.clone(),
            queue,
            permission_name,
            group,
            user: self.client.caller.user().map(str::to_owned),
            remote: self.client.remote,
            client_name: Arc::clone(&self.client.name),
            last_ack: Arc::clone(&channel.last_ack),
            is_lost: Arc::clone(&channel.is_lost),
        };
        Ok((Consumer::new(self, details, registration, channel, active, window), answer))
    }

    pub(super) async fn submit_when_room(&self, op: Op, deadline: Instant) -> Submitted {
        self.local_group.forwarder.submit_when_room(Operation::of_gateway(op), deadline).await
    }
}
