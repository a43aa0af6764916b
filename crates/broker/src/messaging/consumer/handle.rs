//! An attached consumer: waits for granted messages, changes its credit, and detaches.

use super::granted_runs::GrantedRuns;
use super::registration::Registration;
use super::unsent;
use super::window::Window;
use crate::data::delivery::{ConsumerChannel, Replica};
use crate::data::forwarder::{Completion, Operation, Submitted};
use crate::data::gateway::ActiveGuard;
use crate::limits::quotas::OpenStream;
use crate::messaging::VhostClient;
use crate::net::{Charge, ConsumerDetails, ListedConsumer};
use crate::observe::metrics::ConsumerGuard;
use futures::future::BoxFuture;
use quorate_consensus::spawn_supervised;
use quorate_machine::{Op, Verdict, VhostOp};
use quorate_types::{ConsumerId, QueueName, Refusal};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The memory of an idle consumer, on this node and in the virtual host. Measured with 36,000 AMQP consumers: 5.5 KiB.
const CONSUMER_BYTES: usize = 6 << 10;

/// How long a consumer waits for memory before it releases its messages, or asks for more credit again.
const MEMORY_WAIT: Duration = Duration::from_secs(1);

/// A consumer that is attached to a queue. Dropping it detaches it, which requeues its messages.
///
/// While it exists, it is listed in its connection's details, and counted in the metrics and the quotas on streams.
pub struct Consumer {
    pub(super) vhost: Arc<VhostClient>,
    registration: Registration,
    pub(super) channel: Arc<ConsumerChannel>,
    pub(super) runs: GrantedRuns,
    /// Number of messages that the consumer kept from its former attachment.
    kept: u64,
    /// The number in the last [`VhostOp::ReportSent`].
    pub(super) reported: u64,
    listed: ListedConsumer,
    pub(super) active: ActiveGuard,
    /// The newest extension of the leases of unsent messages. Only one is in flight at a time.
    pending_extension: Option<oneshot::Receiver<Completion>>,
    pub(super) window: Window,
    /// Since when reads have stopped at a message for which the node had no room.
    pub(super) lacks_room_since: Option<Instant>,
    /// Ends the task of [`Self::watch_access`].
    access_watch: Option<DropGuard>,
    _memory: Charge,
    _name_in_journal: Arc<str>,
    _counted: ConsumerGuard,
    /// `None` for a consumer of an MQTT connection, which counts as one stream in all.
    _open_stream: Option<OpenStream>,
}

impl Consumer {
    pub(super) fn new(
        vhost: Arc<VhostClient>,
        details: ConsumerDetails,
        registration: Registration,
        channel: Arc<ConsumerChannel>,
        active: ActiveGuard,
        window: Window,
    ) -> Self {
        Self {
            _name_in_journal: vhost.parts.journal.name_consumer(
                details.group,
                details.id,
                vhost.label.as_str(),
            ),
            listed: vhost.client.admission.details().list_consumer(details),
            _counted: vhost.parts.metrics.consumer(),
            _open_stream: None,
            _memory: vhost.client.admission.charge(CONSUMER_BYTES),
            window,
            lacks_room_since: None,
            runs: GrantedRuns::default(),
            kept: 0,
            reported: 0,
            access_watch: None,
            active,
            pending_extension: None,
            vhost,
            registration,
            channel,
        }
    }

    /// Closes the consumer when its user loses the permission, so that no protocol can forget that.
    pub(super) fn watch_access(&mut self) {
        if self.vhost.client.caller.user().is_none() {
            return;
        }
        let vhost = Arc::clone(&self.vhost);
        let channel = Arc::clone(&self.channel);
        let queue = self.permission_name().cloned();

        let detached = CancellationToken::new();
        self.access_watch = Some(detached.clone().drop_guard());
        spawn_supervised("access of a consumer", async move {
            if let Some(refusal) = detached.run_until_cancelled(vhost.access_lost(queue.as_ref())).await {
                channel.close(&refusal);
            }
        });
    }

    /// Names the consumer in settles.
    pub fn id(&self) -> ConsumerId {
        self.details().id
    }

    /// The consumer's virtual host, queue and client.
    pub(super) fn details(&self) -> &ConsumerDetails {
        self.listed.details()
    }

    /// The client that has attached the consumer.
    pub fn vhost(&self) -> &Arc<VhostClient> {
        &self.vhost
    }

    /// See [`crate::AttachRequest::permission_name`]. The consumer is closed when it loses this permission.
    pub fn permission_name(&self) -> Option<&QueueName> {
        self.active.consumer.permission_name.as_ref()
    }

    /// The consumer timeout of the queue, if the local replica knows one.
    pub fn consumer_timeout(&self) -> Option<Duration> {
        self.replica().consumer_timeout(self.id())
    }

    /// Returns whether granted messages can be read now.
    pub fn has_runs(&self) -> bool {
        (!self.runs.is_empty() || self.channel.has_runs()) && !self.waits_for_room()
    }

    /// Whether the last read has left a large message unread, because other clients must first read theirs.
    pub fn lacks_room(&self) -> bool {
        self.lacks_room_since.is_some()
    }

    /// Whether the consumer [lacks room](Self::lacks_room), and the node still has none.
    pub fn waits_for_room(&self) -> bool {
        self.lacks_room() && !self.has_room()
    }

    /// Waits until the node has room for large messages. Cancel safe.
    pub fn room(&self) -> BoxFuture<'static, ()> {
        let admission = Arc::clone(&self.vhost.client.admission);
        Box::pin(async move { admission.wait_for_output_room().await })
    }

    /// When a consumer that waits for room must set its credit to 0, and release its messages to others.
    pub fn release_deadline(&self) -> Option<Instant> {
        self.lacks_room_since.filter(|_| !self.has_room()).map(|since| since + MEMORY_WAIT)
    }

    /// The credit that the consumer should have now. It is below the requested one while memory is short, and grows
    /// step by step for a client without a limit. The caller submits each change.
    pub fn credit(&self) -> u32 {
        self.window.credit()
    }

    /// Changes the credit that the client asks for.
    pub fn request_credit(&mut self, credit: u32) {
        let queue = &self.active.consumer.queue;
        self.channel.set_requested_credit(credit);
        self.window.request(credit, |increase| self.vhost.reserve_credit(queue, increase));
    }

    /// Lets the credit grow, because the connection has taken all granted messages. `held` returns how many the client has not settled.
    pub fn record_caught_up(&mut self, held: impl FnOnce(&Self) -> u64) {
        if !self.window.is_fully_open() && !self.lacks_room() {
            let held = held(self);
            let queue = &self.active.consumer.queue;
            self.window.record_caught_up(held, |increase| self.vhost.reserve_credit(queue, increase));
        }
    }

    /// Continues after the unsent messages were released for lack of room.
    pub fn resume(&mut self) {
        self.lacks_room_since = None;
    }

    /// When to check [`Self::release_deadline`] and call [`Self::record_caught_up`] again, even if nothing is granted.
    pub fn next_check(&self) -> Option<Instant> {
        (self.lacks_room() || self.window.lacks_memory()).then(|| Instant::now() + MEMORY_WAIT)
    }

    /// Number of leased messages, according to the local replica.
    pub fn outstanding(&self) -> u64 {
        self.vhost
            .local_group
            .group
            .read(|machine| machine.vhost().map_or(0, |state| state.outstanding_of(self.id())))
    }

    /// Number of ready messages in the consumer's queue, according to the local replica.
    pub fn queue_length(&self) -> u64 {
        self.vhost.read(|state| state.ready_count(self.details().queue.as_str())).ok().flatten().unwrap_or(0)
    }

    /// Whether the consumer has sent all messages that the local replica can give it, however much credit it has. Takes time for each lease.
    pub fn is_drained(&self) -> bool {
        let now = self.vhost.log_time();

        self.vhost.read(|state| state.is_drained(self.id(), self.sent(), now)) == Ok(true)
    }

    pub(super) fn has_room(&self) -> bool {
        self.vhost.client.admission.has_output_room()
    }

    /// Waits until granted messages can be read. Cancel safe. Of several such futures, only the last polled one is woken.
    ///
    /// # Errors
    /// The refusal with which the group or this node has closed the consumer. Every later call returns it too.
    pub fn ready(&self) -> impl Future<Output = Result<(), Refusal>> + Send + use<> {
        let channel = Arc::clone(&self.channel);
        let has_runs = !self.runs.is_empty();

        let room = self.lacks_room().then(|| self.room());

        async move {
            if let Some(room) = room {
                room.await;
            }

            poll_fn(move |context| match channel.poll_runs(context) {
                Poll::Pending if has_runs => Poll::Ready(Ok(())),
                poll => poll,
            })
            .await
        }
    }

    /// Waits until the group or this node closes the consumer, and returns the reason. Cancel safe.
    pub async fn closed(&self) -> Refusal {
        poll_fn(|context| self.channel.poll_closed(context)).await
    }

    /// Like [`Self::closed`]. The task is also woken when messages are granted, or a flush is requested.
    pub(crate) fn poll_closed(&self, context: &Context<'_>) -> Poll<Refusal> {
        self.channel.poll_closed(context)
    }

    /// Returns whether [`quorate_machine::MqttOp::RequestFlush`] has arrived since the last call.
    pub(crate) fn take_flush_request(&self) -> bool {
        self.channel.take_flush_request()
    }

    /// Number of granted messages, counted from the first, that the client may have received.
    pub fn sent(&self) -> u64 {
        self.registration.sent
    }

    /// Sets the value of [`Self::sent`]. When the consumer detaches, later messages keep their delivery attempt.
    pub fn set_sent(&mut self, sent: u64) {
        self.registration.sent = sent.max(self.kept);
    }

    /// Number of messages that the consumer kept from its former attachment.
    pub fn kept(&self) -> u64 {
        self.kept
    }

    /// Keeps a place in the quotas of streams until the consumer is dropped.
    pub(super) fn count_as(&mut self, stream: OpenStream) {
        self._open_stream = Some(stream);
    }

    /// Records that the client already has the first `kept` granted messages, so that they are not sent again.
    pub(super) fn set_kept(&mut self, kept: u64) {
        self.kept = kept;
        self.runs.release(kept);
        self.set_sent(kept);
    }

    /// Number of sent messages that are still leased to the consumer, according to the local replica. Takes time for each lease.
    pub fn held(&self) -> u64 {
        self.replica()
            .leases(self.id())
            .iter()
            .map(|run| self.sent().saturating_sub(run.granted_before).min(run.count))
            .sum()
    }

    /// Submits a new credit without waiting for room. The returned future says whether the group has applied it.
    ///
    /// # Errors
    /// `OVERLOADED` or `UNAVAILABLE` if nothing was queued.
    pub fn set_credit(&self, credit: u32) -> Result<BoxFuture<'static, bool>, Refusal> {
        let answer = self.submit(Op::Vhost(VhostOp::SetCredit { consumer: self.id(), credit }))?;
        Ok(Box::pin(async move { answer.await.is_ok_and(|answer| answer.reply.is_ok()) }))
    }

    /// Submits a new credit when the forwarder has room. The returned future waits until the local replica has applied it.
    /// From then on, [`Self::release_unsent`] covers all grants under the former credit.
    ///
    /// # Errors
    /// A retryable refusal if there is no room within the operation timeout. The future fails if the group is silent for that
    /// long, or if the local replica then does not catch up within that time.
    pub async fn change_credit(
        &mut self,
        credit: u32,
    ) -> Result<impl Future<Output = Result<(), Refusal>> + Send + use<>, Refusal> {
        let vhost = Arc::clone(&self.vhost);
        let group = vhost.group;
        let deadline = vhost.gateway.deadline();

        let op = Op::Vhost(VhostOp::SetCredit { consumer: self.id(), credit });
        let answer = vhost.submit_when_room(op, deadline).await?;

        Ok(async move {
            match vhost.wait_for_answer(answer, deadline).await.reply {
                Err(refusal) if refusal.is_retryable() => Err(refusal),
                // A final refusal means that the consumer is gone, which `ready` reports.
                _ => vhost.gateway.caught_up_replica(group, vhost.gateway.deadline()).await.map(drop),
            }
        })
    }

    /// Extends the leases of unsent messages. The client cannot extend messages that it has not received, and an expired lease
    /// would use up an attempt.
    pub fn extend_unsent(&mut self) {
        let previous = self.pending_extension.as_mut().map(oneshot::Receiver::try_recv);
        if matches!(previous, Some(Err(TryRecvError::Empty))) {
            return;
        }

        let leases = self.replica().leases(self.id());
        for settlements in unsent::settlements(&leases, self.sent(), Verdict::Extend) {
            self.pending_extension =
                self.submit(Op::Vhost(VhostOp::Settle { consumer: self.id(), settlements })).ok();
        }
    }

    /// Keeps the sent messages leased until the client attaches again, or for the session timeout. Then detaches the consumer.
    /// Set the credit to 0 first.
    pub async fn wait_for_reconnect(mut self) {
        if self.held() == 0 {
            return;
        }

        // The client connects again from another address, and may need its place.
        self.vhost.leave();

        let limit = self.vhost.parts.liveness.session_timeout();
        // A grant can still arrive until the new credit is applied.
        let waiting = async { while self.release_unsent().await.is_ok() && self.ready().await.is_ok() {} };
        timeout(limit, waiting).await.ok();
    }

    /// Returns the unsent messages to the queue, without using up a delivery attempt. The caller must not send
    /// messages that it has read and not yet sent. Waits for room in the forwarder, but not for the answer.
    ///
    /// This covers the grants that the local replica has applied. [`Self::ready`] reports later ones as usual.
    ///
    /// # Errors
    /// A retryable refusal if there is no room within the operation timeout.
    pub async fn release_unsent(&mut self) -> Result<(), Refusal> {
        // Empty the channel first, so that the leases include every run that was in it.
        drop(self.channel.take_runs());
        let leases = self.replica().leases(self.id());

        // A second release of a message could hit its next lease, because a release does not change the attempt.
        let kept = self.sent().max(self.runs.released());
        let releases = unsent::settlements(&leases, kept, Verdict::Release);
        self.runs.release(leases.last().map_or(0, |run| run.granted_before + run.count));
        self.channel.record_read(0, false);

        let deadline = self.vhost.gateway.deadline();
        for settlements in releases {
            let op = Op::Vhost(VhostOp::Settle { consumer: self.id(), settlements });
            drop(self.vhost.submit_when_room(op, deadline).await?);
        }
        Ok(())
    }

    /// Detaches the consumer, after all operations that were submitted before. The returned future waits until the group
    /// has applied the detach. The consumer is detached even if that future is dropped.
    ///
    /// # Errors
    /// A retryable refusal if there is no room within the operation timeout, or if the group is silent for that long.
    pub fn detach(self) -> impl Future<Output = Result<(), Refusal>> + Send + 'static {
        let consumer = self.id();
        let written = self.sent();
        let Self { vhost, registration, .. } = self;
        let deadline = vhost.gateway.deadline();
        let submitted = registration.detach(consumer);

        async move {
            let answer = match submitted {
                Ok(answer) => answer,
                Err(_) => {
                    vhost
                        .submit_when_room(
                            Op::Vhost(VhostOp::Detach { consumer, written, is_lost: !vhost.is_serving() }),
                            deadline,
                        )
                        .await?
                }
            };
            vhost.wait_for_answer(answer, deadline).await.reply.map(drop)
        }
    }

    pub(super) fn replica(&self) -> Arc<dyn Replica> {
        self.vhost.local_group.delivery.replica()
    }

    fn submit(&self, op: Op) -> Submitted {
        self.vhost.local_group.forwarder.submit(Operation::of_gateway(op))
    }
}
