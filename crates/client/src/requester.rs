//! Request and reply, as AMQP's direct reply-to does it. The requester consumes from a temporary queue, whose name it puts into
//! each request. A reply is an ordinary message to that queue.

use crate::client::Client;
use crate::consumer::{Attachment, Consumer};
use crate::error::{ConsumeError, PublishError, RequestError};
use crate::message::Message;
use crate::options::{ConsumerOptions, PublisherOptions};
use crate::publisher::Publisher;
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use quorate_types::message::{CORRELATION_ID_HEADER, Properties, REPLY_TO_HEADER};
use quorate_types::{DEFAULT_EXCHANGE, DIRECT_REPLY_TO, Refusal, simulation};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout_at};

/// The channel of each pending request, by its correlation ID.
type Waiting = Arc<Mutex<BTreeMap<Bytes, oneshot::Sender<Message>>>>;

/// The publishers and the consumer that all requests and replies of one client share.
#[derive(Debug)]
pub(crate) struct Requester {
    client: Client,
    requests: Publisher,
    replies: Publisher,
    waiting: Waiting,
    /// `None` before the first request.
    receiver: tokio::sync::Mutex<Option<Receiver>>,
}

/// The task that consumes the replies.
#[derive(Debug)]
struct Receiver {
    attachment: watch::Receiver<Attachment>,
    task: AbortHandle,
}

/// Unregisters a pending request when it is dropped.
struct PendingRequest<'a> {
    waiting: &'a Waiting,
    id: Bytes,
}

impl Client {
    /// Publishes a message and waits for the reply of one of its consumers, which may also use AMQP.
    ///
    /// The request is durable and delivered at least once, like any other message. Its headers `reply-to` and `correlation-id`
    /// are replaced. The reply is lost if this client's connection fails, and the request then times out. Replies after the
    /// first are dropped.
    ///
    /// # Errors
    /// [`RequestError`]; its variants say whether the request may be stored.
    pub async fn request(
        &self,
        topic: &str,
        message: Message,
        timeout: Duration,
    ) -> Result<Message, RequestError> {
        let requester = self.requester();
        let deadline = Instant::now() + timeout;
        let timed_out = |stored| RequestError::TimedOut { after: timeout, stored };

        let queue = timeout_at(deadline, requester.reply_queue()).await.map_err(|_| timed_out(false))?;
        let queue = queue.map_err(PublishError::Refused)?;

        // The ID is random, because one request reveals the queue. Its consumer must not be able to forge other replies.
        let id = Bytes::from(format!("{:016x}", self.options.entropy.next_u64()));
        let message = with_reply_fields(message, Some(queue.as_bytes()), Some(&id));
        let (sender, mut reply) = oneshot::channel();
        requester.waiting.lock().insert(id.clone(), sender);
        let _pending = PendingRequest { waiting: &requester.waiting, id };

        // The reply can arrive before the confirm.
        let exchange = async {
            tokio::select! {
                biased;
                Ok(reply) = &mut reply => return Ok(reply),
                published = requester.requests.publish(topic, message) => published?,
            };
            reply.await.map_err(|_| RequestError::Publish(PublishError::Closed))
        };
        timeout_at(deadline, exchange).await.unwrap_or_else(|_| Err(timed_out(true)))
    }

    /// Publishes the reply to a request, which may also come from AMQP. Needs the permission to publish to `amq.default`.
    ///
    /// # Errors
    /// `UNROUTABLE` if the requester has left; `INVALID_ARGUMENT` if the message is not a request; otherwise as for any publish.
    pub async fn reply(&self, request: &Message, reply: Message) -> Result<(), PublishError> {
        let Properties { reply_to, correlation_id, .. } = reply_fields(request);
        let Some(queue) = reply_to.and_then(|name| std::str::from_utf8(name).ok()) else {
            let text = format!("cannot reply: the message has no header {REPLY_TO_HEADER}");
            return Err(PublishError::Refused(Refusal::invalid(text)));
        };

        let reply = with_reply_fields(reply.routing_key(queue), None, correlation_id);
        self.requester().replies.publish(DEFAULT_EXCHANGE, reply).await.map(drop)
    }

    /// The requester gets a separate client. A clone would form a reference cycle and never be dropped.
    fn requester(&self) -> &Requester {
        self.requester.get_or_init(|| {
            let client = self.with_own_session();

            Requester {
                requests: client.publisher(PublisherOptions::default()),
                replies: client
                    .publisher(PublisherOptions { mandatory: true, ..PublisherOptions::default() }),
                client,
                waiting: Waiting::default(),
                receiver: tokio::sync::Mutex::default(),
            }
        })
    }
}

impl Requester {
    /// Waits until the consumer is attached, and returns the name of its queue. Replaces a consumer that has ended.
    async fn reply_queue(&self) -> Result<String, Refusal> {
        let mut receiver = self.receiver.lock().await;

        loop {
            if let Some(receiver) = &mut *receiver
                && let Ok(attachment) = receiver.attachment.wait_for(|attachment| attachment.attached).await
            {
                return Ok(attachment.queue.clone());
            }

            match self.start_receiver().await {
                Ok(started) => *receiver = Some(started),
                Err(ConsumeError::Refused(refusal)) => return Err(refusal),
                Err(ConsumeError::TimedOut { .. } | ConsumeError::Malformed { .. }) => {}
            }
        }
    }

    async fn start_receiver(&self) -> Result<Receiver, ConsumeError> {
        let consumer = self.client.consume(DIRECT_REPLY_TO, ConsumerOptions::default()).await?;

        let attachment = consumer.attachment();
        let task = tokio::spawn(receive_replies(consumer, Arc::clone(&self.waiting))).abort_handle();
        Ok(Receiver { attachment, task })
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.waiting.lock().remove(&self.id);
    }
}

async fn receive_replies(mut consumer: Consumer, waiting: Waiting) {
    while let Some(delivery) = consumer.next().await {
        let Ok(delivery) = delivery else { continue };
        drop(delivery.ack());

        let sender = if simulation::bug_enabled("a reply is matched to the wrong request") {
            waiting.lock().pop_first().map(|(_, sender)| sender)
        } else {
            reply_fields(&delivery.message).correlation_id.and_then(|id| waiting.lock().remove(id))
        };

        if let Some(sender) = sender {
            // The caller may have stopped waiting.
            drop(sender.send(delivery.message));
        }
    }
}

/// Reads `reply_to` and `correlation_id` from the AMQP properties of a message, or else from its headers.
fn reply_fields(message: &Message) -> Properties<'_> {
    let own = Properties::decode(&message.amqp_properties).unwrap_or_default();
    let [reply_to, correlation_id] = [REPLY_TO_HEADER, CORRELATION_ID_HEADER]
        .map(|wanted| message.headers.iter().find(|(name, _)| name == wanted).map(|(_, value)| &value[..]));

    Properties {
        reply_to: own.reply_to.or(reply_to),
        correlation_id: own.correlation_id.or(correlation_id),
        ..own
    }
}

/// Replaces both fields, because a forwarded message still has the values of its first requester.
fn with_reply_fields(
    mut message: Message,
    reply_to: Option<&[u8]>,
    correlation_id: Option<&[u8]>,
) -> Message {
    for (name, value) in [(REPLY_TO_HEADER, reply_to), (CORRELATION_ID_HEADER, correlation_id)] {
        message.headers.retain(|(other, _)| other != name);
        message.headers.extend(value.map(|value| (name.to_owned(), Bytes::copy_from_slice(value))));
    }

    if let Ok(properties) = Properties::decode(&message.amqp_properties) {
        let correlation_id = correlation_id.filter(|id| u8::try_from(id.len()).is_ok());
        let mut encoded = BytesMut::new();

        Properties { reply_to, correlation_id, ..properties }.encode(&mut encoded);
        message.amqp_properties = encoded.freeze();
    }
    message
}
