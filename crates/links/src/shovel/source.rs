//! The source of a shovel: its consumer, and the messages that it has delivered.
//!
//! A shovel never requeues a message in order to retry, because a quorum queue in RabbitMQ drops a message after some returns.
//! For the same reason, it does not wait for the reply when it changes a running consumer. That reply follows the deliveries that
//! are under way, which may not fit into memory, and a closed connection would return them all.

use super::checkpoint;
use super::demand::Demand;
use super::peer::{Peer, READ_BUFFER_BYTES_MAX, REPLY_TIMEOUT, is_reply_to};
use super::problem::Problem;
use crate::context::{LinkContext, queue_name};
use crate::definition::shovel::{DeleteAfter, Shovel, Source, SourceKind};
use crate::memory::{Charge, LinkMemory};
use futures::FutureExt;
use quorate_amqp::client::{ClientError, Delivery, Event, Input, Message};
use quorate_amqp::codec::method::{
    BasicAck, BasicCancel, BasicConsume, BasicQos, LinkInspect, QueueBind, QueueDeclare, TxCommit,
};
use quorate_amqp::codec::{Method, TableBuilder, Value};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use tokio::time::timeout;

/// RabbitMQ's default.
pub(super) const PREFETCH_DEFAULT: u16 = 1_000;
/// Quorate stores each ack before it delivers more, so it needs room for two full batches.
const QUORATE_PREFETCH_DEFAULT: u16 = 4_000;
/// A higher prefetch is no faster, and would make the checkpoint larger.
const PREFETCH_MAX: u16 = 10_000;

/// The most acks whose transactions are unanswered. Each frees credit, so an honest server answers before it delivers much more.
const UNANSWERED_ACKS_MAX: usize = 4 * PREFETCH_MAX as usize;
/// Leaves room for a number within the 255 bytes of a consumer tag.
const CONSUMER_NAME_BYTES_MAX: usize = 200;

/// The argument for the priority of a consumer.
const PRIORITY: &str = "x-priority";
/// Ends the text with which RabbitMQ refuses an argument for a stream.
const STREAM_TYPE: &str = "of queue type rabbit_stream_queue";

/// A message that is not acked yet.
pub(super) struct Held {
    tag: u64,
    /// The position in its queue. For other servers than Quorate, it is the delivery tag.
    pub(super) position: u64,
    pub(super) message: Message,
    /// Whether the destination has confirmed the message.
    pub(super) is_stored: bool,
    _charge: Charge,
}

/// A connection to the source.
pub(super) struct OpenSource {
    pub(super) peer: Peer,
    /// The messages that are not being stored, in the order of delivery.
    pub(super) held: VecDeque<Held>,
    /// Set at a message that is too large. It stays unacked, and all later ones are ignored.
    pub(super) obstacle: Option<ClientError>,
    /// Whether the source may have delivered messages.
    pub(super) has_consumed: bool,
    queue: String,
    consumer: Option<Consumer>,
    /// Number of consumers that were started.
    consumer_count: u64,
    /// Number of methods from [`Self::request`] whose replies have not arrived.
    unanswered: usize,
    /// The positions of the acks in each unanswered transaction.
    acking: VecDeque<Vec<u64>>,
    /// The positions that can no longer be delivered.
    acked: Vec<u64>,
    failure: Option<Problem>,
    memory: Arc<LinkMemory>,
    /// The number of received bytes at the last delivery.
    charged_until: u64,
    /// The highest prefetch that the definition allows.
    prefetch_max: u16,
    /// The prefetch that suits the size of the messages.
    wanted_prefetch: u16,
    /// The queue to which all positions on this connection refer. Quorate reports it. For other servers it is a random number.
    origin: Option<[u8; 16]>,
}

struct Consumer {
    tag: String,
    prefetch: u16,
}

impl Consumer {
    /// Whether the prefetch is within a factor of two of `wanted`.
    fn is_near(&self, wanted: u16) -> bool {
        self.prefetch / 2 < wanted && wanted / 2 < self.prefetch
    }
}

/// The state of the source's queue.
pub(super) struct QueueReport {
    pub(super) origin: [u8; 16],
    /// No message below this position is held or delivered again.
    pub(super) lowest_unsettled: u64,
}

impl Held {
    pub(super) fn bytes(&self) -> usize {
        self.message.properties.len() + self.message.body.len()
    }
}

/// Declares and binds the queue from which a shovel consumes.
pub(super) async fn declare(peer: &mut Peer, source: &Source, context: &LinkContext) -> Result<(), Problem> {
    let queue = queue_name(source, &context.id);

    match &source.kind {
        SourceKind::Queue(_) if source.is_predeclared => Ok(()),
        SourceKind::Queue(_) => {
            peer.declare_if_missing(&queue, &source.queue_arguments, !source.is_transient).await
        }
        SourceKind::Exchange { name, key } => {
            peer.ensure_queue(&queue, &source.queue_arguments).await?;

            let bind = QueueBind {
                queue: queue.as_bytes(),
                exchange: name.as_bytes(),
                routing_key: key.as_bytes(),
                ..Default::default()
            };
            peer.call(bind).await.map(drop)
        }
    }
}

/// Starts a consumer, unless the queue is a stream. A stream would deliver only the messages that arrive from now on.
///
/// AMQP cannot ask for the type of a queue. But RabbitMQ refuses a priority for a stream, so the consumer always has one.
pub(super) async fn start_consumer(
    peer: &mut Peer,
    queue: &str,
    tag: &str,
    source: &Source,
) -> Result<(), Problem> {
    match peer.call(consume_method(queue, tag, &consumer_arguments(source))).await {
        Err(Problem::Client(ClientError::ChannelClosed { reason, .. }))
            if reason.text.ends_with(STREAM_TYPE) =>
        {
            Err(Problem::Stream)
        }
        result => result.map(drop),
    }
}

fn prefetch_max(shovel: &Shovel, peer: &Peer) -> u16 {
    let default = if peer.is_quorate() && !shovel.source.on_demand {
        QUORATE_PREFETCH_DEFAULT
    } else {
        PREFETCH_DEFAULT
    };
    let limit = shovel.source.prefetch.unwrap_or(default).min(PREFETCH_MAX);

    match shovel.delete_after {
        // The shovel returns its last prefetch when it ends. A series of such shovels must not return the same messages each time.
        DeleteAfter::Count(count) => limit.min(u16::try_from(count).unwrap_or(u16::MAX)),
        DeleteAfter::Never | DeleteAfter::QueueLength => limit,
    }
}

fn consumer_arguments(source: &Source) -> TableBuilder {
    let mut arguments = TableBuilder::from_json(&source.consumer_arguments);
    if !source.consumer_arguments.contains_key(PRIORITY) {
        // On demand, the applications at the source come first. The default is 0.
        arguments.push(PRIORITY, Value::Integer(if source.on_demand { -1 } else { 0 }));
    }
    arguments
}

fn consume_method<'a>(queue: &'a str, tag: &'a str, arguments: &'a TableBuilder) -> BasicConsume<'a> {
    BasicConsume {
        queue: queue.as_bytes(),
        consumer_tag: tag.as_bytes(),
        arguments: arguments.table(),
        ..Default::default()
    }
}

/// Adds the acks of these messages to the current transaction of the source's own connection.
pub(super) fn ack_in_transaction(peer: &mut Peer, messages: &[Held]) {
    if let Some(last) = messages.last() {
        peer.send(BasicAck { delivery_tag: last.tag, multiple: true });
    }
}

impl OpenSource {
    /// On Quorate, the channel must be that of a link.
    pub(super) fn new(mut peer: Peer, shovel: &Shovel, context: &LinkContext) -> Self {
        peer.expect_messages();
        let random = u128::from(context.term.random()) << 64 | u128::from(context.term.random());

        Self {
            held: VecDeque::new(),
            obstacle: None,
            has_consumed: false,
            queue: queue_name(&shovel.source, &context.id),
            consumer: None,
            consumer_count: 0,
            unanswered: 0,
            acking: VecDeque::new(),
            acked: Vec::new(),
            failure: None,
            memory: LinkMemory::new(&context.memory),
            charged_until: peer.client.received_bytes(),
            prefetch_max: prefetch_max(shovel, &peer),
            wanted_prefetch: 1,
            origin: (!peer.is_quorate()).then_some(random.to_be_bytes()),
            peer,
        }
    }

    pub(super) fn is_consuming(&self) -> bool {
        self.consumer.is_some()
    }

    /// Returns the failure that the connection has had in the background. The source must then be dropped.
    pub(super) fn check(&mut self) -> Result<(), Problem> {
        self.failure.take().map_or(Ok(()), Err)
    }

    /// Receives messages while the shovel waits for its destination. Cancel safe.
    pub(super) async fn run(&mut self) -> Infallible {
        while self.failure.is_none() {
            self.receive().await;
        }
        pending().await
    }

    /// Handles the next input. Without room for a message, it reads nothing until it is called again. Cancel safe.
    pub(super) async fn receive(&mut self) {
        let input =
            if self.memory.has_room() { self.peer.next().await } else { Err(self.peer.keep_alive().await) };
        self.handle(input);
    }

    /// Handles the input that has already arrived.
    pub(super) fn receive_available(&mut self) {
        while self.failure.is_none() && self.receive().now_or_never().is_some() {}
    }

    /// Starts, stops or resizes the consumer. It starts with one message, because their size is not known yet. So a message that
    /// blocks the shovel is also the only one whose delivery limit is used up by reconnects.
    pub(super) async fn set_consuming(
        &mut self,
        demand: Demand,
        source: &Source,
        link: &str,
    ) -> Result<(), Problem> {
        let is_wanted = demand.needs_consumer();
        let wanted = u16::try_from(demand.prefetch()).unwrap_or(u16::MAX).clamp(1, self.wanted_prefetch);
        let qos = BasicQos { prefetch_count: wanted, ..Default::default() };
        let is_idle = self.unanswered == 0 && self.acking.is_empty() && self.held.is_empty();

        match self.consumer.take() {
            None if is_wanted && is_idle => {
                let tag = self.add_consumer(wanted, source, link);
                self.peer.call(qos).await?;
                start_consumer(&mut self.peer, &self.queue, &tag, source).await?;

                // A server reports the deletion of a queue only to its consumers.
                self.inspect().await?;
            }
            None => {}
            Some(consumer) if !is_wanted => self.cancel(&consumer),
            Some(consumer) if self.unanswered > 0 || consumer.is_near(wanted) => {
                self.consumer = Some(consumer)
            }
            Some(consumer) if self.peer.is_quorate() => {
                self.request(qos);
                self.consumer = Some(Consumer { prefetch: wanted, ..consumer });
            }
            // RabbitMQ cannot change the prefetch of a consumer, and it deletes an auto-delete queue that has none.
            Some(consumer) => {
                let queue = self.queue.clone();
                let tag = self.add_consumer(wanted, source, link);

                self.request(qos);
                self.request(consume_method(&queue, &tag, &consumer_arguments(source)));
                self.cancel(&consumer);
            }
        }

        self.receive_deferred()
    }

    /// The average size of the held messages together with `batch`. 0 without any message.
    pub(super) fn average_bytes(&self, batch: &[Held]) -> usize {
        let bytes: usize = batch.iter().chain(&self.held).map(|held| size_of::<Held>() + held.bytes()).sum();

        bytes.checked_div(batch.len() + self.held.len()).unwrap_or(0)
    }

    /// Chooses the prefetch for messages of this size. [`Self::set_consuming`] applies it.
    pub(super) fn expect_size(&mut self, message_bytes: usize) {
        let fitting = self.memory.share() / message_bytes.max(1);

        self.wanted_prefetch = u16::try_from(fitting).unwrap_or(u16::MAX).min(self.prefetch_max).max(1);
    }

    /// Acks the oldest messages. Only a transaction tells when an ack is durable.
    pub(super) fn ack(&mut self, messages: &[Held]) -> Result<(), Problem> {
        if messages.is_empty() {
            return Ok(());
        }
        let positions = messages.iter().map(|held| held.position);
        ack_in_transaction(&mut self.peer, messages);

        if self.peer.is_quorate() {
            self.peer.send(TxCommit {});
            self.acking.push_back(positions.collect());
        } else {
            self.acked.extend(positions);
        }

        if self.acking.iter().map(Vec::len).sum::<usize>() > UNANSWERED_ACKS_MAX {
            return Err(Problem::Flood);
        }
        self.peer.check_output()
    }

    /// Removes the positions that the source can no longer deliver.
    pub(super) fn take_acked(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.acked)
    }

    /// Waits until the server has processed all acks. It skips further deliveries, so the source must then be closed.
    pub(super) async fn confirm_acks(&mut self) -> Result<(), Problem> {
        // The server answers methods in order, so any synchronous method is enough.
        let prefetch_count = self.consumer.as_ref().map_or(1, |consumer| consumer.prefetch);
        self.request(BasicQos { prefetch_count, ..Default::default() });

        while self.unanswered > 0 {
            match timeout(REPLY_TIMEOUT, self.peer.next()).await.map_err(|_| Problem::Timeout)? {
                Ok(Input::Event(Event::Delivery(_))) => {}
                input => self.handle(input),
            }
            self.check()?;
        }
        Ok(())
    }

    /// Fails if the queue was created again since the last call, because its positions have then started again.
    pub(super) async fn inspect(&mut self) -> Result<QueueReport, Problem> {
        if let Some(origin) = self.origin.filter(|_| !self.peer.is_quorate()) {
            let lowest_unsettled = self.held.front().map_or(u64::MAX, |held| held.position);
            return Ok(QueueReport { origin, lowest_unsettled });
        }

        let reply = self.peer.call(LinkInspect { queue: self.queue.as_bytes() }).await?;
        let Method::LinkInspectOk(report) = reply.method()? else { return Err(reply.unexpected().into()) };
        self.receive_deferred()?;

        let origin: [u8; 16] = report.origin.try_into().map_err(|_| Problem::NoPosition)?;
        if *self.origin.get_or_insert(origin) != origin {
            return Err(Problem::Recreated);
        }

        // The lease of a held message may have ended, and another consumer may have acked it.
        let lowest_unsettled =
            self.held.iter().map(|held| held.position).fold(report.lowest_unsettled, u64::min);
        Ok(QueueReport { origin, lowest_unsettled })
    }

    /// Number of ready messages. Quorate adds the messages that are leased to this connection.
    pub(super) async fn count_waiting(&mut self) -> Result<u64, Problem> {
        let queue = self.queue.as_bytes();
        let reply = if self.peer.is_quorate() {
            self.peer.call(LinkInspect { queue }).await?
        } else {
            self.peer.call(QueueDeclare { queue, passive: true, ..Default::default() }).await?
        };
        self.receive_deferred()?;

        match reply.method()? {
            Method::LinkInspectOk(report) => Ok(report.waiting),
            Method::QueueDeclareOk(report) => Ok(report.message_count.into()),
            _ => Err(reply.unexpected().into()),
        }
    }

    /// Records a consumer that the caller starts, and returns its tag.
    fn add_consumer(&mut self, prefetch: u16, source: &Source, link: &str) -> String {
        self.has_consumed = true;
        self.consumer_count += 1;
        let name = source.consumer_name.as_deref().unwrap_or(link);
        let tag =
            format!("{}-{}", &name[..name.floor_char_boundary(CONSUMER_NAME_BYTES_MAX)], self.consumer_count);

        self.consumer = Some(Consumer { tag: tag.clone(), prefetch });
        tag
    }

    fn cancel(&mut self, consumer: &Consumer) {
        self.request(BasicCancel { consumer_tag: consumer.tag.as_bytes(), no_wait: false });
    }

    /// Sends a synchronous method. Its reply is handled like any other input.
    fn request<'a>(&mut self, method: impl Into<Method<'a>>) {
        self.peer.send(method);
        self.unanswered += 1;
    }

    fn receive_deferred(&mut self) -> Result<(), Problem> {
        while let Some(input) = self.peer.next_deferred() {
            self.handle(input);
        }
        self.check()
    }

    fn handle(&mut self, input: Result<Input, Problem>) {
        let result = match input {
            Ok(Input::Event(Event::Delivery(delivery))) => self.hold(delivery),
            Ok(Input::Event(Event::Cancelled { .. })) => Err(Problem::Cancelled),
            Ok(input) if is_reply_to(TxCommit::ID, &input) => {
                self.acked.extend(self.acking.pop_front().unwrap_or_default());
                Ok(())
            }
            Ok(Input::Reply(_)) => {
                self.unanswered = self.unanswered.saturating_sub(1);
                Ok(())
            }
            Ok(_) => Ok(()),
            Err(Problem::Client(error @ ClientError::MessageTooLarge { .. })) => {
                self.obstacle.get_or_insert(error);
                Ok(())
            }
            Err(problem) => Err(problem),
        };

        if let Err(problem) = result {
            self.failure.get_or_insert(problem);
        }
    }

    fn hold(&mut self, delivery: Delivery) -> Result<(), Problem> {
        if self.obstacle.is_some() || delivery.consumer_tag == checkpoint::CONSUMER_TAG {
            return Ok(());
        }
        let Delivery { tag, position, message, .. } = delivery;
        let position = if self.peer.is_quorate() { position.ok_or(Problem::NoPosition)? } else { tag };

        // A server could hide small messages in large buffers.
        let received = self.peer.client.received_bytes();
        let buffer_bytes =
            (received - std::mem::replace(&mut self.charged_until, received)).min(READ_BUFFER_BYTES_MAX);
        let bytes =
            (message.properties.len() + message.body.len()).max(usize::try_from(buffer_bytes).unwrap_or(0));

        let charge = self.memory.charge(size_of::<Held>() + bytes);
        self.held.push_back(Held { tag, position, message, is_stored: false, _charge: charge });
        Ok(())
    }
}
