//! Request/reply messaging. A request is an ordinary message. Its reply is not stored: it is sent to the requester's
//! *inbox*, a stream that exists only in the memory of one node.

use crate::channel::Channel;
use crate::client::Client;
use crate::error::{CallError, PublishError, RequestError};
use crate::message::Message;
use crate::nodes::{answer_within, is_final, unavailable};
use crate::options::PublisherOptions;
use crate::publisher::Publisher;
use parking_lot::Mutex;
use quorate_types::{Reason, Refusal, simulation};
use quorate_wire::v1::open_inbox_response::Response as InboxEvent;
use quorate_wire::{CLIENT_BYTES_MAX, v1};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout_at};

/// The request header that contains the inbox address.
const REPLY_TO: &str = "reply-to";
/// The request header that contains the ID which matches a reply to its request.
const CORRELATION_ID: &str = "correlation-id";

/// The inbox and the publisher that all requests of one client share.
#[derive(Debug)]
pub(crate) struct Requester {
    publisher: Publisher,
    shared: Arc<Shared>,
    task: AbortHandle,
}

#[derive(Debug)]
struct Shared {
    /// The address of the inbox, or the refusal of the last attempt to open it. `None` before the first answer, and
    /// from a lost connection until the next answer.
    address: watch::Sender<Option<Result<String, Refusal>>>,
    /// The reply channel of each pending request, by correlation ID.
    waiting: Mutex<BTreeMap<String, oneshot::Sender<Message>>>,
}

impl Shared {
    /// Removes and returns the reply channel of a request.
    fn take_reply_sender(&self, id: &str) -> Option<oneshot::Sender<Message>> {
        let mut waiting = self.waiting.lock();
        if simulation::bug_enabled("a reply is matched to the wrong request") {
            return waiting.pop_first().map(|(_, sender)| sender);
        }
        waiting.remove(id)
    }
}

/// Unregisters a pending request when it is dropped.
struct PendingRequest<'a> {
    shared: &'a Shared,
    id: String,
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.shared.waiting.lock().remove(&self.id);
    }
}

impl Requester {
    /// Opens the inbox. `client` must not be the client that owns this requester, which would be a reference cycle.
    pub(crate) fn start(client: Client) -> Self {
        let shared = Arc::new(Shared { address: watch::Sender::new(None), waiting: Mutex::default() });
        let publisher = client.publisher(PublisherOptions::default());
        let task = tokio::spawn(run_inbox(client, Arc::clone(&shared))).abort_handle();
        Self { publisher, shared, task }
    }

    /// Waits for the address of the inbox, or for a refusal. Returns `None` if no node answers before the deadline.
    async fn inbox_address(&self, deadline: Instant) -> Option<Result<String, Refusal>> {
        // The limit on inboxes applies to one node, so another node may still accept the inbox.
        let is_decided = |answer: &Option<Result<String, Refusal>>| match answer {
            Some(Err(refusal)) => refusal.reason != Reason::LimitReached,
            answer => answer.is_some(),
        };
        let mut address = self.shared.address.subscribe();
        if let Ok(Ok(answer)) = timeout_at(deadline, address.wait_for(is_decided)).await {
            return answer.clone();
        }
        self.shared.address.borrow().clone().filter(Result::is_err)
    }
}

impl Drop for Requester {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Client {
    /// Publishes a message and waits for the reply of one of its consumers.
    ///
    /// The request is durable and delivered at least once, like any other message. Consumers reply with
    /// [`crate::Delivery::reply`], which uses the headers `reply-to` and `correlation-id`. The reply exists only in
    /// memory. It is lost if this client, the node with its inbox, or their connection fails, and the request then
    /// times out. Replies after the first are dropped. If the message already has these headers, they are replaced.
    ///
    /// # Errors
    /// [`RequestError`]; its variants say whether the request may be stored.
    pub async fn request(
        &self,
        topic: &str,
        mut message: Message,
        timeout: Duration,
    ) -> Result<Message, RequestError> {
        // The requester gets a separate client. A clone would form a reference cycle and never be dropped.
        let requester = self.requester.get_or_init(|| Requester::start(self.with_own_sessions()));
        let deadline = Instant::now() + timeout;
        let timed_out = |stored| RequestError::TimedOut { after: timeout, stored };
        let address = requester.inbox_address(deadline).await.ok_or_else(|| timed_out(false))?;
        let address = address.map_err(PublishError::Refused)?;
        // The ID is random because one request reveals the inbox address. Its consumer must not be able to forge other
        // replies.
        let id = format!("{:016x}", self.options.entropy.next_u64());
        let (sender, mut reply) = oneshot::channel();
        requester.shared.waiting.lock().insert(id.clone(), sender);
        let pending_request = PendingRequest { shared: &requester.shared, id };
        // A request that is forwarded still has the headers of its first requester.
        message.headers.retain(|(name, _)| name != REPLY_TO && name != CORRELATION_ID);
        let message = message
            .header(REPLY_TO, address.into_bytes())
            .header(CORRELATION_ID, pending_request.id.clone().into_bytes());
        // The reply can arrive before the confirm.
        let exchange = async {
            tokio::select! {
                biased;
                Ok(reply) = &mut reply => return Ok(reply),
                published = requester.publisher.publish(topic, message) => published?,
            };
            reply.await.map_err(|_| RequestError::Publish(PublishError::Closed))
        };
        timeout_at(deadline, exchange).await.unwrap_or_else(|_| Err(timed_out(true)))
    }

    /// Replies to a request, through any node.
    ///
    /// # Errors
    /// [`CallError`]: `NO_INBOX` if the requester's inbox is closed, `INVALID_ARGUMENT` if the message is not a
    /// request, or no answer. If the requester does not read its replies, the call is retried and times out with
    /// `OVERLOADED` as its last error.
    pub async fn reply(&self, request: &Message, reply: Message) -> Result<(), CallError> {
        let (Some(address), Some(correlation_id)) =
            (header_text(request, REPLY_TO), header_text(request, CORRELATION_ID))
        else {
            let text = format!("cannot reply: the message needs the headers {REPLY_TO} and {CORRELATION_ID}");
            return Err(Refusal::invalid(text).into());
        };
        let request = v1::ReplyRequest { address, correlation_id, message: Some(reply.into()) };
        let client = |node: Channel| node.requests().max_encoding_message_size(CLIENT_BYTES_MAX);
        // Retries are harmless: the requester drops a duplicate reply.
        self.call(request, |node, r| async move { client(node).reply(r).await }).await.map(drop)
    }
}

fn header_text(message: &Message, name: &str) -> Option<String> {
    let (_, value) = message.headers.iter().find(|(header, _)| header == name)?;
    String::from_utf8(value.to_vec()).ok()
}

/// Keeps an inbox open, failing over between nodes, until the task is aborted. It also retries after a
/// refusal, because the credentials or the user may be valid by the time of a later request.
async fn run_inbox(client: Client, shared: Arc<Shared>) {
    let token = client.random_identity();
    let mut route = client.nodes.route();
    loop {
        let (address, channel) = route.current();
        tracing::debug!(node = address, "opening the inbox");
        let mut requests = channel.requests();
        let open = requests.open_inbox(v1::OpenInboxRequest { token: token.clone() });
        let timed_out = "the node did not open the inbox in time";
        let failure = match answer_within(client.options.attempt_timeout, open, timed_out).await {
            Ok(mut events) => {
                while let Ok(Some(event)) = events.get_mut().message().await {
                    route.backoff.reset();
                    handle_inbox_event(&shared, event);
                }
                unavailable("the inbox was closed")
            }
            Err(failure) => failure,
        };
        shared.address.send_replace(is_final(&failure).then_some(Err(failure)));
        sleep(route.back_off()).await;
    }
}

fn handle_inbox_event(shared: &Shared, event: v1::OpenInboxResponse) {
    match event.response {
        Some(InboxEvent::Opened(opened)) => {
            shared.address.send_replace(Some(Ok(opened.address)));
        }
        Some(InboxEvent::Reply(reply)) => {
            if let Some(sender) = shared.take_reply_sender(&reply.correlation_id) {
                // The caller may have stopped waiting.
                drop(sender.send(reply.message.unwrap_or_default().into()));
            }
        }
        None => {}
    }
}
