//! The settle requests of one stream that the virtual host has not answered yet.

use futures::future::BoxFuture;
use futures::stream::{FuturesOrdered, StreamExt};
use quorate_wire::v1;
use std::collections::VecDeque;

/// Maximum total number of messages that unanswered settle requests may cover. A request of a few bytes can extend ten
/// thousand leases, so without the limit one consumer could occupy the leader with seconds of work and delay all
/// other clients.
const MESSAGES_MAX: u64 = 20_000;

/// The unanswered settle requests, in the order of their arrival.
#[derive(Default)]
pub(super) struct PendingSettles {
    responses: FuturesOrdered<BoxFuture<'static, v1::Settled>>,
    /// The number of messages that each request covers.
    messages: VecDeque<u64>,
    total_messages: u64,
}

impl PendingSettles {
    pub(super) fn len(&self) -> usize {
        self.responses.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.responses.is_empty()
    }

    /// Whether the requests have reached the limit on messages. No further request may then be read.
    pub(super) fn is_full(&self) -> bool {
        self.total_messages >= MESSAGES_MAX
    }

    /// Adds a request that covers this many messages.
    pub(super) fn push(&mut self, messages: u64, response: BoxFuture<'static, v1::Settled>) {
        self.responses.push_back(response);
        self.messages.push_back(messages);
        self.total_messages += messages;
    }

    /// Waits for the response to the oldest request. Returns `None` if there is no request. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<v1::Settled> {
        let settled = self.responses.next().await?;
        self.total_messages -= self.messages.pop_front().unwrap_or_default();
        Some(settled)
    }
}
