//! The state of an open connection on the node: its operations in flight, its calls and its consumers.

use crate::consumers::Consumers;
use crate::event::{Events, OpenEvent, Wait, wait_for};
use crate::virtual_host::{PendingAnswer, VirtualHost, unavailable};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_amqp::{Block, Call, Exception, Protocol, Reply, ReplyCode};
use quorate_broker::VhostClient;
use quorate_machine::VhostOp;
use quorate_types::{ConsumerId, simulation};
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// An open connection's use of its virtual host. Dropping it detaches the consumers and deletes the exclusive queues.
pub(crate) struct OpenConnection {
    virtual_host: Arc<VirtualHost>,
    pub(crate) consumers: Consumers,
    /// The operation that waits for a quota, or for room in the forwarder.
    submitting: Option<BoxFuture<'static, Result<PendingAnswer, Exception>>>,
    /// In the order of submission.
    answers: VecDeque<PendingAnswer>,
    /// Ends when the permissions must be checked again.
    access_change: Wait,
    /// The value of [`VhostClient::routing_revision`] for which the protocol has looked its exchanges up.
    known_routing_revision: u64,
}

impl OpenConnection {
    pub(crate) fn new(virtual_host: Arc<VirtualHost>, events: &Events) -> Self {
        wait_for(events, virtual_host.handle.draining().map(|()| OpenEvent::Draining));
        wait_for(events, virtual_host.handle.session_ended().map(OpenEvent::NodeSessionEnded));
        wait_for(events, virtual_host.handle.cut_off().map(OpenEvent::NodeSessionEnded));

        let details = Arc::clone(virtual_host.handle.client().admission.details());
        wait_for(
            events,
            async move { OpenEvent::CloseRequested(details.close_requested().await.to_owned()) },
        );

        // Users or roles may have changed since the login.
        let access_change = Wait::new(events, async { OpenEvent::AccessChanged });

        Self {
            consumers: Consumers::new(Arc::clone(&virtual_host)),
            virtual_host,
            submitting: None,
            answers: VecDeque::new(),
            access_change,
            known_routing_revision: 0,
        }
    }

    pub(crate) fn vhost(&self) -> &VhostClient {
        &self.virtual_host.handle
    }

    pub(crate) fn is_submitting(&self) -> bool {
        self.submitting.is_some()
    }

    /// Begins to submit an operation. Call [`Self::poll_submit`] until it is ready, before any other request.
    pub(crate) fn submit(&mut self, op: VhostOp, fragment: Bytes) {
        let virtual_host = Arc::clone(&self.virtual_host);
        self.submitting = Some(Box::pin(async move { virtual_host.submit(op, fragment).await }));
    }

    pub(crate) fn poll_submit(&mut self, protocol: &mut dyn Protocol, context: &mut Context<'_>) -> Poll<()> {
        let Some(submitting) = &mut self.submitting else { return Poll::Ready(()) };
        let result = ready!(submitting.poll_unpin(context));
        self.submitting = None;

        match result {
            Ok(answer) => self.answers.push_back(answer),
            Err(exception) => protocol.abort(exception),
        }
        Poll::Ready(())
    }

    /// Passes on the answers that have arrived. Returns whether there were any.
    pub(crate) fn poll_answers(&mut self, protocol: &mut dyn Protocol, context: &mut Context<'_>) -> bool {
        let mut has_progressed = false;

        while let Some(Poll::Ready(result)) =
            self.answers.front_mut().map(|answer| answer.poll_unpin(context))
        {
            self.answers.pop_front();
            has_progressed = true;

            match result {
                Ok(reply) => protocol.answered(reply),
                Err(exception) => protocol.abort(exception),
            }
        }
        has_progressed
    }

    /// Blocks the connection while the virtual host accepts no publishes.
    pub(crate) fn check_pressure(&self, protocol: &mut dyn Protocol) {
        let block = self.virtual_host.handle.shortage().map(|shortage| Block {
            reason: shortage.refusal.reason,
            allows_settling_commits: shortage.allows_settling_commits,
        });

        protocol.set_blocked(block);
    }

    /// Makes the protocol look its exchanges up again if one may be gone, or routing may have become more expensive.
    ///
    /// A publish to a deleted exchange must close its channel before the next frame. Otherwise a worker's ack would remove the
    /// input whose result is refused.
    pub(crate) fn check_routing(&mut self, protocol: &mut dyn Protocol) {
        let revision = self.vhost().routing_revision();

        if revision != self.known_routing_revision {
            self.known_routing_revision = revision;
            protocol.context_mut().targets.clear();
        }
    }

    /// Lets the protocol use the operations that an upgrade has added to the virtual host.
    pub(crate) fn check_version(&self, protocol: &mut dyn Protocol) {
        if self.vhost().machine_version() >= 3 {
            protocol.context_mut().operations.allow_acks_in_batches();
        }
    }

    /// The consumer timeout of a queue, according to the local replica.
    pub(crate) fn consumer_timeout(&self, queue: &str) -> Option<Duration> {
        self.vhost().read(|vhost| vhost.config_of_queue(queue)?.consumer_timeout).ok().flatten()
    }

    /// Whether the next request, which may be a call, can start now.
    pub(crate) fn may_start_call(&self) -> bool {
        self.consumers.may_start_get()
    }

    pub(crate) fn start_call(&mut self, channel: u16, call: Call, events: &Events) {
        let host = Arc::clone(&self.virtual_host);

        // Each future is boxed on its own. A single future for all calls would have the size of the largest.
        let reply = match call {
            Call::Consume(request) => return self.consumers.consume(channel, request, events),
            Call::ConsumeReplies { queue, credit } => {
                return self.consumers.consume_replies(channel, queue, credit, events);
            }
            Call::Cancel(consumer) => return self.consumers.cancel(channel, consumer, events),
            Call::Get { queue, consumer } => return self.consumers.get(channel, queue, consumer, events),
            Call::Detach(consumers) => self.consumers.detach(consumers).map(done).boxed(),

            Call::PreparePublish(exchange) => {
                async move { host.prepare_publish(exchange).await.map(Reply::Target) }.boxed()
            }
            Call::PreparePublishToQueue(queue) => {
                async move { host.prepare_publish_to_queue(&queue).await.map(Reply::Target) }.boxed()
            }
            Call::DescribeQueue(queue) => {
                async move { host.describe_queue(&queue).await.map(Reply::Description) }.boxed()
            }
            Call::ListBindings(binding) => {
                async move { host.list_bindings(&binding).await.map(Reply::Bindings) }.boxed()
            }
            Call::DeclareExchange(name, declaration) => {
                async move { done(host.declare_exchange(name, *declaration).await) }.boxed()
            }
            Call::InspectExchange(exchange) => {
                async move { done(host.inspect_exchange(&exchange).await) }.boxed()
            }
            Call::DeleteExchange { exchange, if_unused } => {
                async move { done(host.delete_exchange(&exchange, if_unused).await) }.boxed()
            }
            Call::DeclareQueue(declaration) => {
                async move { host.declare_queue(&declaration).await.map(Reply::Queue) }.boxed()
            }
            Call::InspectQueue(queue) => {
                async move { host.inspect_queue(&queue).await.map(Reply::Queue) }.boxed()
            }
            Call::InspectReplyAddress(address) => {
                async move { host.inspect_reply_address(&address).await.map(Reply::Queue) }.boxed()
            }
            Call::InspectProgress { queue, consumer } => {
                async move { host.inspect_progress(&queue, consumer).await }.boxed()
            }
            Call::PurgeQueue(queue) => {
                async move { host.purge_queue(&queue).await.map(Reply::Removed) }.boxed()
            }
            Call::DeleteQueue { queue, if_unused, if_empty } => {
                async move { host.delete_queue(&queue, if_unused, if_empty).await.map(Reply::Removed) }
                    .boxed()
            }
            Call::Bind(binding) => async move { done(host.bind(&binding).await) }.boxed(),
            Call::Unbind(binding) => async move { done(host.unbind(&binding).await) }.boxed(),
            Call::UnbindById(binding, id) => {
                async move { done(host.unbind_by_id(&binding, id).await) }.boxed()
            }
        };

        wait_for(events, reply.map(move |result| OpenEvent::Replied { channel, result }));
    }

    /// Detaches a consumer without waiting for the answer.
    pub(crate) fn detach(&mut self, consumer: ConsumerId) {
        self.consumers.remove(consumer);
    }

    pub(crate) fn set_credit(&mut self, consumer: ConsumerId, credit: u32) {
        self.consumers.set_credit(consumer, credit);
    }

    /// Must be called whenever a channel may have gained room for messages.
    pub(crate) fn resume_waiting_consumers(&mut self, protocol: &dyn Protocol) {
        self.consumers.resume_waiting(protocol);
    }

    /// Whether [`Self::deliver`] has work now.
    pub(crate) fn has_delivery_work(&self, socket_has_room: bool) -> bool {
        self.consumers.has_work(socket_has_room)
    }

    /// Passes up to about `bytes_max` bytes of messages to the protocol. Waits for the disk, but not for new messages.
    pub(crate) async fn deliver(
        &mut self,
        protocol: &mut dyn Protocol,
        bytes_max: usize,
        events: &mut Events,
    ) {
        if let Err(refusal) = self.consumers.deliver(protocol, bytes_max, events).await {
            protocol.abort(unavailable(&refusal));
        }
    }

    pub(crate) fn handle(&mut self, event: OpenEvent, protocol: &mut dyn Protocol, events: &Events) {
        match event {
            OpenEvent::Replied { channel, result } => protocol.replied(channel, result),
            OpenEvent::Attached { channel, result } => {
                let reply = result.map(|attachment| {
                    Reply::Attached(self.consumers.add_active(channel, attachment, events))
                });
                protocol.replied(channel, reply);
            }
            OpenEvent::Cancelled { channel, consumer } => {
                self.consumers.record_passive(consumer);
                protocol.replied(channel, Ok(Reply::Done));
            }
            OpenEvent::Pulled { channel, getter, result } => {
                self.consumers.finish_get(channel, getter, events);
                protocol.replied(channel, result.map(|pulled| Reply::Pulled(*pulled)));
            }
            OpenEvent::ConsumerReady { consumer, result: Ok(()) } => self.consumers.record_ready(consumer),
            OpenEvent::ConsumerReady { consumer, result: Err(refusal) } => {
                self.consumers.record_closed(consumer, &refusal, protocol);
            }
            OpenEvent::HoldEnded(consumer) => self.consumers.record_hold_ended(consumer),
            OpenEvent::CreditChanged { consumer, result: Ok(()) } => {
                self.consumers.record_credit_changed(consumer)
            }
            OpenEvent::LinkCreditAnswered { consumer, is_applied } => {
                self.consumers.record_link_credit_answered(consumer, is_applied)
            }
            OpenEvent::CaughtUp { consumer, result: Ok(()) } => self.consumers.record_caught_up(consumer),
            OpenEvent::CreditChanged { result: Err(refusal), .. }
            | OpenEvent::CaughtUp { result: Err(refusal), .. } => protocol.abort(unavailable(&refusal)),
            OpenEvent::WaitAbandoned => {}
            OpenEvent::AccessChanged => self.check_access(protocol, events),
            OpenEvent::Draining => protocol.drain(closed_because("the node is stopping or being drained")),
            OpenEvent::CloseRequested(reason) => protocol.drain(closed_because(&reason)),
            OpenEvent::NodeSessionEnded(refusal) => {
                simulation::reached("AMQP connection closed with its node's session");
                protocol.abort(unavailable(&refusal));
            }
        }
    }

    /// Detaches the consumers and deletes the exclusive queues. Both happen even if the returned future is dropped.
    pub(crate) fn release(mut self) -> impl Future<Output = ()> + Send + 'static {
        let detached = self.consumers.detach_all();
        let deleted = self.virtual_host.delete_exclusive_queues();

        async move {
            // The node repeats a detach that has failed, and the client gains nothing from an error.
            detached.await.ok();
            if let Some(task) = deleted {
                task.await.ok();
            }
        }
    }

    pub(crate) fn check_access(&mut self, protocol: &mut dyn Protocol, events: &Events) {
        // Created before the check, so that no change falls between the check and the wait.
        let changed = self.virtual_host.handle.access_changed();

        // There must be no further wait in this case: with an expired token it would end at once, again and again.
        if let Err(exception) = self.virtual_host.check_access() {
            return protocol.abort(exception);
        }
        self.access_change = Wait::new(events, changed.map(|()| OpenEvent::AccessChanged));

        protocol.context_mut().targets.clear();
        self.consumers.check_permissions(protocol);
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.virtual_host.handle.leave();
        self.virtual_host.delete_exclusive_queues();
    }
}

fn done(result: Result<(), Exception>) -> Result<Reply, Exception> {
    result.map(|()| Reply::Done)
}

fn closed_because(reason: &str) -> Exception {
    ReplyCode::ConnectionForced.because(reason)
}
