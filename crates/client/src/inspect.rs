//! Inspects messages without consuming them: [`Client::peek`] lists a queue's unsettled messages, and
//! [`Client::message_at`] reads one message of a topic.

use crate::client::Client;
use crate::error::CallError;
use crate::reader::{ReadFrom, ReadOptions, StoredMessage, decode_run};
use quorate_types::{Millis, NodeId};
use quorate_wire::v1;

/// Selects the messages that [`Client::peek`] returns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeekOptions {
    /// The position to start at.
    pub position: u64,
    /// Maximum number of messages: 1 to 1,000; 0 means 100. A page has fewer if the messages are large.
    pub limit: u32,
    /// Return only messages in these states. Empty: all states except `Dead`, which cannot be combined with others.
    pub states: Vec<v1::PeekState>,
    /// Wait until the replica has applied everything that was confirmed before the call.
    pub linearizable: bool,
}

/// One page of unsettled messages from [`Client::peek`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeekPage {
    /// The messages, in position order.
    pub messages: Vec<PeekedMessage>,
    /// The position of the next page. `None` if there are no more messages.
    pub next_position: Option<u64>,
}

/// An unsettled message or a dead letter of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeekedMessage {
    /// Position in the queue. For a dead letter, its dead-letter number.
    pub position: u64,
    /// The topic that the message belongs to.
    pub topic: String,
    /// Number of delivery attempts, including the current one if the message is leased.
    pub attempts: u32,
    /// The delivery state of the message.
    pub state: PeekedState,
    /// The message, with its offset and timestamp.
    pub stored: StoredMessage,
}

/// The delivery state of an unsettled message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeekedState {
    /// Waiting for a consumer with credit.
    Ready,
    /// Leased to a consumer.
    Leased {
        /// Cluster-wide ID of the consumer.
        consumer: String,
        /// The node that the consumer is attached to, if known.
        node: Option<NodeId>,
        /// When the lease expires. `None` if it has no timeout.
        until: Option<Millis>,
    },
    /// Waiting for its scheduled time or for the end of a backoff.
    Delayed {
        /// When the message becomes ready.
        until: Millis,
    },
    /// A dead letter, which can be redriven or discarded.
    Dead {
        /// Why the message was dead-lettered: `rejected`, `max_attempts`, `expired` or `backlog_full`.
        reason: String,
        /// The consumer's explanation, if it gave one: see [`crate::Delivery::with_failure`].
        failure: Option<String>,
        /// When the message was dead-lettered.
        dead_lettered_at: Millis,
        /// When the dead letter is dropped. `None` while it waits for its destination.
        until: Option<Millis>,
    },
    /// A state that this version of the client does not know.
    Unknown,
}

impl Client {
    /// Lists the unsettled messages of a queue without leasing them.
    ///
    /// # Errors
    /// [`CallError`]: `QUEUE_NOT_FOUND`, `INVALID_ARGUMENT`, or no answer.
    pub async fn peek(&self, queue: &str, options: PeekOptions) -> Result<PeekPage, CallError> {
        let request = v1::PeekRequest {
            vhost: self.vhost_name(),
            queue: queue.to_owned(),
            position: options.position,
            limit: options.limit,
            states: options.states.iter().map(|state| (*state).into()).collect(),
            linearizable: options.linearizable,
        };
        let response = self.call(request, async |node, r| node.reader().peek(r).await).await?;
        let mut messages = Vec::new();
        for peeked in response.runs {
            let (status, run) = (peeked.status.unwrap_or_default(), peeked.run.unwrap_or_default());
            let (topic, state) = (run.topic.clone(), state_of(&status));
            for (position, stored) in (status.position..).zip(decode_run(run)) {
                let (topic, state, stored) = (topic.clone(), state.clone(), stored?);
                messages.push(PeekedMessage { position, topic, attempts: status.attempts, state, stored });
            }
        }
        Ok(PeekPage { messages, next_position: response.next_position })
    }

    /// Reads one message. `None` if its topic does not store it any more.
    ///
    /// # Errors
    /// [`CallError`]: `TOPIC_NOT_FOUND`, `OFFSET_OUT_OF_RANGE`, or no answer.
    pub async fn message_at(&self, topic: &str, offset: u64) -> Result<Option<StoredMessage>, CallError> {
        let options = ReadOptions {
            from: ReadFrom::Offset(offset),
            limit: Some(1),
            linearizable: true,
            ..ReadOptions::default()
        };

        Ok(self.read(topic, options).next().await.transpose()?.filter(|stored| stored.offset == offset))
    }
}

fn state_of(status: &v1::MessageStatus) -> PeekedState {
    let until = Millis::new(status.until_ms);
    match status.state() {
        v1::PeekState::Ready => PeekedState::Ready,
        v1::PeekState::Leased => {
            let node = Some(status.node).filter(|node| *node > 0).map(NodeId::new);
            let until = (status.until_ms > 0).then_some(until);
            PeekedState::Leased { consumer: status.consumer.clone(), node, until }
        }
        v1::PeekState::Delayed => PeekedState::Delayed { until },
        v1::PeekState::Dead => PeekedState::Dead {
            reason: status.reason.clone(),
            failure: Some(status.failure.clone()).filter(|failure| !failure.is_empty()),
            dead_lettered_at: Millis::new(status.dead_lettered_at_ms),
            until: (status.until_ms > 0).then_some(until),
        },
        v1::PeekState::Unspecified => PeekedState::Unknown,
    }
}
