//! [`MqttSession`]: its state, and the events that it reports.

use super::in_flight::InFlight;
use crate::data::forwarder::Operation;
use crate::messaging::{Consumer, VhostClient};
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_machine::{MqttOp, Op, RenderedReply, VhostOp};
use quorate_types::mqtt::{ClientId, Event, SubscriptionOptions, TopicFilter};
use quorate_types::{ConsumerId, Reason, Refusal, Rope};
use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Sleep, sleep};

/// How long a delivery waits for a packet identifier. The client has passed over its former message for thousands of later ones.
const SKIPPED_ACK_TIMEOUT: Duration = Duration::from_secs(10);

/// One connection's use of an MQTT session. Dropping it counts as a lost connection, whose will is published.
///
/// The methods for requests only queue work. They can wait for a quota or for room, and are not cancel safe. Requests are
/// applied in the order of the calls, and [`Self::poll_event`] reports their results in that order. After any error the
/// connection must be closed, because the outcome of a request may be unknown.
pub struct MqttSession {
    pub(super) vhost: Arc<VhostClient>,
    pub(super) client_id: ClientId,
    /// The consumer of the session's own queue, which names the connection in operations.
    pub(super) id: ConsumerId,
    pub(super) is_resumed: bool,

    pub(super) closes_on_refusal: bool,
    /// The refusal that ends such a connection. No later message is submitted.
    pub(super) closing_refusal: Option<Refusal>,
    pub(super) has_will: bool,
    /// Whether a shortage has held back a will of an earlier connection. The first publish waits for it.
    pub(super) has_earlier_will: bool,

    /// All shared subscriptions of the session, even if the user may not use them now.
    pub(super) shares: BTreeMap<TopicFilter, SubscriptionOptions>,
    /// Runs while a delivery waits for its packet identifier, and starts again with each acknowledgement.
    pub(super) ack_timer: Option<Pin<Box<Sleep>>>,
    /// The session's own queue and its shared subscriptions, in the order in which they are read next.
    pub(super) sources: VecDeque<Source>,
    pub(super) in_flight: InFlight,
    /// Whether messages were parked since the last change of a permission. The local replica may not know them yet.
    pub(super) has_parked: bool,
    /// The size of the next read, if the last one needed no room. It doubles while that continues.
    pub(super) read_ahead: usize,
    /// The unanswered requests, oldest first.
    pub(super) pending: VecDeque<BoxFuture<'static, Result<Answered, Refusal>>>,
    /// How many of them change the subscriptions, or free an old packet identifier. Deliveries wait for these.
    pub(super) pending_changes: usize,
    /// Set while a large message waits for room among the buffers of the node.
    pub(super) room: Option<BoxFuture<'static, ()>>,
}

/// A queue from which the connection receives messages.
pub(super) struct Source {
    pub(super) consumer: Consumer,
    /// `None` for the session's own queue.
    pub(super) share: Option<Share>,
    /// The client has left the shared subscription. The consumer remains until its deliveries are acknowledged.
    pub(super) is_leaving: bool,
    /// The next message must wait for an acknowledgement from the client.
    pub(super) is_blocked: bool,
}

impl Source {
    pub(super) fn new(consumer: Consumer, share: Option<Share>) -> Self {
        Self { consumer, share, is_leaving: false, is_blocked: false }
    }

    pub(super) fn is_for(&self, filter: &TopicFilter) -> bool {
        self.share.as_ref().is_some_and(|share| share.filter == *filter)
    }

    pub(super) fn has_unwanted_messages(&self) -> bool {
        self.is_leaving && self.consumer.has_runs()
    }

    pub(super) fn is_readable(&self) -> bool {
        !self.is_leaving && !self.is_blocked
    }
}

/// A shared subscription of the client.
pub(super) struct Share {
    pub(super) filter: TopicFilter,
    pub(super) options: SubscriptionOptions,
}

/// The result of a request.
#[derive(Default)]
pub(super) struct Answered {
    pub(super) event: Option<Event>,
    /// Set if the request has changed the subscriptions.
    pub(super) change: Option<Change>,
}

/// The effect of a request on the client's subscriptions.
#[derive(Default)]
pub(super) struct Change {
    pub(super) removed: Vec<TopicFilter>,
    pub(super) added: Vec<Share>,
    /// The consumers of the added shared subscriptions.
    pub(super) joined: Vec<Result<Source, Refusal>>,
}

impl MqttSession {
    /// Whether the session existed before this connection.
    pub fn is_resumed(&self) -> bool {
        self.is_resumed
    }

    /// Returns the next event. `wants_messages` says whether the connection has room for deliveries.
    ///
    /// # Errors
    /// The reason why the connection must end, after the results of all earlier requests: `CONSUMER_NOT_FOUND` after a
    /// takeover, `QUEUE_NOT_FOUND` if an operator has deleted the session, or a retryable refusal.
    pub fn poll_event(
        &mut self,
        context: &mut Context<'_>,
        wants_messages: bool,
    ) -> Poll<Result<Event, Refusal>> {
        while let Some(Poll::Ready(answered)) =
            self.pending.front_mut().map(|oldest| oldest.poll_unpin(context))
        {
            self.pending.pop_front();
            let Answered { event, change } = answered?;

            if let Some(change) = change {
                self.finish_change(change)?;
            }
            if let Some(event) = event {
                return Poll::Ready(Ok(event));
            }
        }

        // A grant wakes the task too.
        for source in self.sources.iter().filter(|source| !source.is_leaving) {
            if let Poll::Ready(refusal) = source.consumer.poll_closed(context) {
                return if self.pending.is_empty() { Poll::Ready(Err(refusal)) } else { Poll::Pending };
            }
        }

        self.check_ack_timer(context)?;
        if wants_messages && self.pending_changes == 0 && self.has_messages(context) {
            return Poll::Ready(Ok(Event::Deliverable));
        }
        Poll::Pending
    }

    fn check_ack_timer(&mut self, context: &mut Context<'_>) -> Result<(), Refusal> {
        let needs_packet_id =
            self.sources.iter().any(|source| source.is_blocked) && self.in_flight.expected_room() > 0;
        if !needs_packet_id {
            self.ack_timer = None;
            return Ok(());
        }

        if self
            .ack_timer
            .get_or_insert_with(|| Box::pin(sleep(SKIPPED_ACK_TIMEOUT)))
            .poll_unpin(context)
            .is_pending()
        {
            return Ok(());
        }

        let text = format!(
            "no further message can be sent, because the client has not acknowledged earlier ones for {} s: check that they fit into its buffer",
            SKIPPED_ACK_TIMEOUT.as_secs()
        );
        Err(Refusal::new(Reason::LimitReached, text))
    }

    fn has_messages(&mut self, context: &mut Context<'_>) -> bool {
        if self.sources.iter().any(Source::has_unwanted_messages) {
            return true;
        }

        let mut active = self.sources.iter().filter(|source| source.is_readable());
        let Some(waiting) = active.clone().find(|source| source.consumer.waits_for_room()) else {
            self.room = None;
            return active.any(|source| source.consumer.has_runs());
        };

        if self.room.get_or_insert_with(|| waiting.consumer.room()).poll_unpin(context).is_ready() {
            self.room = None;
            context.waker().wake_by_ref();
        }
        active.any(|source| source.consumer.has_runs())
    }
}

impl VhostClient {
    /// Queues an operation. The returned future waits for its reply. The operation is applied even if that is dropped.
    ///
    /// # Errors
    /// A retryable refusal if nothing was queued.
    pub(super) async fn submit_mqtt(&self, op: MqttOp) -> Result<BoxFuture<'static, RenderedReply>, Refusal> {
        let op = VhostOp::from(op);
        let permitted = self.authorize("bind", |rules| rules.operation(&op));
        let op = Op::from(op);
        let reservation = match permitted.map_err(Refusal::from).and_then(|()| self.admit_objects(&op)) {
            Ok(reservation) => reservation,
            Err(refusal) => return Ok(Box::pin(std::future::ready(Err(refusal)))),
        };

        let answer = self.submit(Operation::new(self.numbering(), op, Rope::new())).await?;
        let completion = self.wait_for_answer(answer, self.gateway.deadline());

        Ok(Box::pin(completion.map(move |completion| {
            drop(reservation);
            completion.reply
        })))
    }
}

/// Separates a refusal that concerns only one item of a request from one that ends the connection.
pub(super) fn item_result<T>(reply: Result<T, Refusal>) -> Result<Result<T, Refusal>, Refusal> {
    match reply {
        Err(refusal) if !refusal.is_final() || refusal.reason == Reason::ConsumerNotFound => Err(refusal),
        reply => Ok(reply),
    }
}
