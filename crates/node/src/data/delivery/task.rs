//! The delivery handle of a group, and the task that keeps its consumer registry consistent with the replicated state.
//!
//! To *reconcile* is to compare the two: the task queues leases that a consumer has missed, and detaches consumers that
//! have no connection.

use super::consumer_registry::{ConsumerChannel, ConsumerRegistry};
use super::replica::Replica;
use crate::data::forwarder::{Answer, Forwarder, Numbering, Operation};
use quorate_consensus::GroupEvent;
use quorate_machine::{Effect, Op};
use quorate_types::simulation;
use quorate_types::{ConsumerId, NodeId, Reason, Refusal, Rope, SessionId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// How often the task checks that this node may still deliver: a small fraction of half a session timeout (5 s).
const LIVENESS_PERIOD: Duration = Duration::from_millis(250);
/// How often the task reconciles when nothing has triggered it.
const RECONCILE_PERIOD: Duration = Duration::from_secs(5);

/// Handle of a group's delivery. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Delivery {
    inner: Arc<Inner>,
}

struct Inner {
    me: NodeId,
    registry: Mutex<ConsumerRegistry>,
    /// Notified when the replicated state and the connections may differ.
    reconcile_needed: Notify,
    replica: Arc<dyn Replica>,
    forwarder: Forwarder,
}

/// The dependencies of a [`Delivery`].
pub(crate) struct DeliveryParts {
    /// This node's ID.
    pub(crate) me: NodeId,
    /// The group's local replica.
    pub(crate) replica: Arc<dyn Replica>,
    /// Sends detach operations to the leader.
    pub(crate) forwarder: Forwarder,
}

impl Delivery {
    /// Spawns a group's delivery task. When `stop` is cancelled, the task closes all consumers and exits.
    pub(crate) fn spawn(parts: DeliveryParts, stop: CancellationToken) -> Self {
        let session = parts.forwarder.session();
        let inner = Arc::new(Inner {
            me: parts.me,
            registry: Mutex::default(),
            reconcile_needed: Notify::new(),
            replica: parts.replica,
            forwarder: parts.forwarder,
        });
        let task = Task { inner: Arc::clone(&inner), session, detaching: BTreeMap::new() };
        tokio::spawn(task.run(stop));
        Self { inner }
    }

    /// The replica that messages are read from.
    pub(crate) fn replica(&self) -> Arc<dyn Replica> {
        Arc::clone(&self.inner.replica)
    }

    /// Registers a consumer that is about to attach. Call [`Self::record_attach`] or [`Self::forget`] afterwards.
    pub(crate) fn register(&self, number: u64) -> ConsumerChannel {
        let channel = self.inner.lock().register(number);
        // Wake the task: without consumers it sleeps too long to check liveness.
        self.inner.reconcile_needed.notify_one();
        channel
    }

    /// Records that the consumer's attach succeeded.
    pub(crate) fn record_attach(&self, consumer: ConsumerId) {
        let session = *self.inner.forwarder.session().borrow();
        let mut registry = self.inner.lock();
        registry.session_changed(session);
        registry.record_attach(consumer);
    }

    /// Removes a consumer whose attach was refused.
    pub(crate) fn forget(&self, number: u64) {
        self.inner.lock().forget(number);
    }

    /// Detaches a consumer whose connection ended after `written` messages.
    pub(crate) fn record_disconnect(&self, consumer: ConsumerId, written: u64) {
        self.inner.lock().record_disconnect(consumer.number, written);
        // The answer is not awaited: if the detach fails, the next reconciliation sends it again.
        drop(self.inner.detach(consumer, written));
    }

    /// Records that a connection ended before its attach was answered. The attach may have succeeded, so the task
    /// reconciles.
    pub(crate) fn record_abandoned_attach(&self, number: u64) {
        self.inner.lock().record_disconnect(number, 0);
        self.inner.reconcile_needed.notify_one();
    }

    /// Closes all consumers.
    pub(crate) fn close_all(&self, refusal: &Refusal) {
        self.inner.lock().close_all(refusal);
    }

    /// Returns the number of connected consumers.
    pub(crate) fn connected_count(&self) -> usize {
        self.inner.lock().connected_count()
    }

    /// Handles an event of the replica. Does not block.
    pub(crate) fn handle_event(&self, event: GroupEvent) {
        let GroupEvent::Effects { effects, .. } = event else {
            return self.inner.reconcile_needed.notify_one();
        };
        let me = self.inner.me;
        let mut needs_reconcile = false;
        let mut registry = self.inner.lock();
        // The forwarder publishes a new session before it sends the first attach in that session.
        registry.session_changed(*self.inner.forwarder.session().borrow());
        for effect in effects {
            match effect {
                Effect::Deliver(deliver) if deliver.node == me => {
                    needs_reconcile |= registry.deliver(deliver.consumer, &deliver.runs);
                }
                Effect::CloseConsumer { node, consumer, refusal } if node == me => {
                    registry.close(consumer, &refusal.into())
                }
                Effect::Deliver(_)
                | Effect::CloseConsumer { .. }
                | Effect::DropBlock { .. }
                | Effect::PlacementChanged => {}
            }
        }
        drop(registry);
        if needs_reconcile {
            self.inner.reconcile_needed.notify_one();
        }
    }
}

impl Inner {
    fn lock(&self) -> MutexGuard<'_, ConsumerRegistry> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn detach(&self, consumer: ConsumerId, written: u64) -> Result<oneshot::Receiver<Answer>, Refusal> {
        let op = Op::Detach { consumer, written };
        self.forwarder.submit(Operation { numbering: Numbering::Gateway, op, fragment: Rope::new() })
    }
}

struct Task {
    inner: Arc<Inner>,
    session: watch::Receiver<Option<SessionId>>,
    /// Detach operations in flight, tracked so that none is sent twice.
    detaching: BTreeMap<ConsumerId, oneshot::Receiver<Answer>>,
}

impl Task {
    async fn run(mut self, stop: CancellationToken) {
        let mut reconciled_at = Instant::now();
        let inner = Arc::clone(&self.inner);
        loop {
            self.check_liveness();
            // Without consumers, liveness needs no frequent checks.
            let is_idle = inner.lock().connected_count() == 0;
            let pause = if is_idle { RECONCILE_PERIOD } else { LIVENESS_PERIOD };
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                changed = self.session.changed() => match changed {
                    Ok(()) => self.on_session(),
                    Err(_) => break,
                },
                () = sleep(pause) => {
                    if reconciled_at.elapsed() >= RECONCILE_PERIOD {
                        reconciled_at = Instant::now();
                        self.reconcile();
                    }
                }
                () = inner.reconcile_needed.notified() => {
                    reconciled_at = Instant::now();
                    self.reconcile();
                }
            }
        }
        let text = "the group is stopping on this node: attach to another node";
        self.inner.lock().close_all(&Refusal::new(Reason::Unavailable, text));
    }

    fn on_session(&mut self) {
        let session = *self.session.borrow_and_update();
        self.inner.lock().session_changed(session);
        self.reconcile();
    }

    fn check_liveness(&self) {
        let mut registry = self.inner.lock();
        if registry.connected_count() > 0 && !self.inner.replica.may_deliver() {
            simulation::reached("cut-off node closed its consumers");
            let text = "this node cannot reach the shard's leader: attach to another node";
            registry.close_all(&Refusal::new(Reason::Unavailable, text));
        }
    }

    fn reconcile(&mut self) {
        self.detaching
            .retain(|_, answer| matches!(answer.try_recv(), Err(oneshot::error::TryRecvError::Empty)));
        let inner = &self.inner;
        let differences = {
            let mut registry = inner.lock();
            // Read this before the consumers, so that the state they come from is at least as new.
            let current_as_of = inner.replica.current_as_of();
            // The lock keeps effects out, so the state is at least as new as every effect that the registry has seen.
            let listed_consumers = inner.replica.consumers();
            registry.reconcile(&listed_consumers, current_as_of, |consumer| inner.replica.leases(consumer))
        };
        for (consumer, written) in differences.detach {
            if !self.detaching.contains_key(&consumer)
                && let Ok(answer) = inner.detach(consumer, written)
            {
                self.detaching.insert(consumer, answer);
            }
        }
    }
}

#[cfg(test)]
#[path = "task_tests.rs"]
mod tests;
