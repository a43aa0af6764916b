//! Finds the consumer on this node to which a settle or a commit refers.

use crate::net::LastAck;
use crate::observe::traces::{Spans, TracedMessages, Traces};
use parking_lot::Mutex;
use quorate_machine::{CommitSettle, ConsumerToken, Settlement};
use quorate_types::QueueName;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The name of a consumer in an operation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConsumerKey {
    /// A settle has the consumer's number on this node.
    Number(u64),
    /// A commit has the consumer's secret token, and can arrive on another connection.
    Token(ConsumerToken),
}

/// The part of a consumer that its settlements need.
pub(crate) struct ActiveConsumer {
    pub(crate) keys: Vec<ConsumerKey>,
    pub(crate) queue: QueueName,
    /// See [`crate::AttachRequest::permission_name`].
    pub(crate) permission_name: Option<QueueName>,
    pub(crate) last_ack: Arc<LastAck>,
    pub(crate) traced: Mutex<TracedMessages>,
}

/// The consumers of one virtual host on this node.
#[derive(Default)]
pub(crate) struct ActiveConsumers(Mutex<BTreeMap<ConsumerKey, Arc<ActiveConsumer>>>);

/// Keeps a consumer among the [`ActiveConsumers`] until it is dropped.
pub(crate) struct ActiveGuard {
    pub(crate) consumer: Arc<ActiveConsumer>,
    all: Arc<ActiveConsumers>,
}

impl ActiveConsumers {
    pub(crate) fn insert(self: &Arc<Self>, consumer: ActiveConsumer) -> ActiveGuard {
        let consumer = Arc::new(consumer);
        self.0.lock().extend(consumer.keys.iter().map(|key| (*key, Arc::clone(&consumer))));

        ActiveGuard { consumer, all: Arc::clone(self) }
    }

    pub(crate) fn get(&self, key: ConsumerKey) -> Option<Arc<ActiveConsumer>> {
        self.0.lock().get(&key).cloned()
    }

    pub(crate) fn of_commit(&self, settle: &CommitSettle) -> Option<Arc<ActiveConsumer>> {
        self.get(ConsumerKey::Token(settle.token)).filter(|consumer| consumer.queue == settle.queue)
    }
}

impl ActiveConsumer {
    /// Records the time of an ack, and begins a span for each traced message.
    pub(crate) fn begin_settling(&self, settlements: &[Settlement], traces: &Traces, spans: &mut Spans) {
        if settlements.iter().any(|settlement| settlement.verdict.completes_message()) {
            self.last_ack.record();
        }
        self.traced.lock().settle(traces, settlements, spans);
    }
}

impl Drop for ActiveGuard {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();

        for key in &self.consumer.keys {
            // A consumer that has attached again has the same token.
            if all.get(key).is_some_and(|listed| Arc::ptr_eq(listed, &self.consumer)) {
                all.remove(key);
            }
        }
    }
}
