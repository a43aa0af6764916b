//! [`Tail`] watches the messages that enter a topic, without a queue.

use crate::client::Client;
use crate::error::CallError;
use crate::message::Message;
use crate::nodes::Route;
use crate::reader::StoredMessage;
use crate::resumable_stream::ResumableStream;
use quorate_types::{Millis, Refusal};
use quorate_wire::v1;
use std::collections::VecDeque;
use std::time::Duration;

/// A node responds at least once per second, so only a longer silence is a failure.
const SILENCE_MIN: Duration = Duration::from_secs(3);

/// Follows a topic until it is dropped, and fails over to another node if necessary. It changes nothing in the cluster.
pub struct Tail {
    /// The request that resumes the tail.
    request: v1::TailRequest,
    stream: ResumableStream<v1::TailResponse>,
    buffered: VecDeque<TailEvent>,
}

/// The result of [`Tail::next`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TailEvent {
    /// A message has entered the topic.
    Message(Box<TailedMessage>),
    /// The tail has missed this many messages, because it was too slow or has changed nodes. The count ignores the filter.
    Skipped(u64),
}

/// A message that has entered a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TailedMessage {
    /// The message, without the header `BCC`.
    pub stored: StoredMessage,
    /// The first 100 queues and streams to which it was routed, and the reasons for which topics have dropped it.
    pub routes: Vec<v1::TailRoute>,
    /// Number of further routes.
    pub omitted_routes: u64,
}

impl Client {
    /// Starts to watch a topic. `filter` is a pattern for routing keys, and `None` selects all messages. The tail covers every
    /// message that is published after this call returns.
    ///
    /// # Errors
    /// [`CallError`]: `TOPIC_NOT_FOUND`, `PERMISSION_DENIED` unless the user may bind to the topic with this filter, or no answer.
    pub async fn tail(&self, topic: &str, filter: Option<&str>) -> Result<Tail, CallError> {
        let request = v1::TailRequest {
            vhost: self.vhost_name(),
            topic: topic.to_owned(),
            filter: filter.map(str::to_owned),
            cursor: None,
        };
        let mut tail = Tail {
            request,
            stream: ResumableStream::new(self, self.options.attempt_timeout.max(SILENCE_MIN)),
            buffered: VecDeque::new(),
        };

        while tail.request.cursor.is_none() {
            tail.receive_or_recover().await?;
        }
        Ok(tail)
    }
}

impl Tail {
    /// Waits for the next event. Cancel safe.
    ///
    /// # Errors
    /// [`CallError`] if the user has lost the permission, or if no node answers.
    pub async fn next(&mut self) -> Result<TailEvent, CallError> {
        loop {
            match self.buffered.pop_front() {
                Some(event) => return Ok(event),
                None => self.receive_or_recover().await?,
            }
        }
    }

    async fn receive_or_recover(&mut self) -> Result<(), CallError> {
        match self.receive().await {
            Ok(()) => Ok(()),
            Err(failure) => self.stream.recover(failure).await,
        }
    }

    /// Receives the next response, and first opens the stream if necessary.
    async fn receive(&mut self) -> Result<(), Refusal> {
        let open = |route: &mut Route| {
            let mut reader = route.current().1.reader();
            let request = self.request.clone();
            async move { reader.tail(request).await }
        };

        let response = self.stream.receive(open).await?;
        let v1::TailResponse { skipped, messages, next } = response
            .ok_or_else(|| Refusal::new(quorate_types::Reason::Unavailable, "the node has ended the tail"))?;

        self.request.cursor = Some(next.unwrap_or_default());

        self.buffered.extend((skipped > 0).then_some(TailEvent::Skipped(skipped)));
        self.buffered.extend(messages.into_iter().map(event_of));
        Ok(())
    }
}

/// A malformed message counts as skipped.
fn event_of(tailed: v1::TailedMessage) -> TailEvent {
    let v1::TailedMessage { offset, timestamp_ms, message, routes, omitted_routes } = tailed;
    let Ok(message) = Message::decode(message) else { return TailEvent::Skipped(1) };

    let stored = StoredMessage { offset, timestamp: Millis::new(timestamp_ms), message };
    TailEvent::Message(Box::new(TailedMessage { stored, routes, omitted_routes }))
}
