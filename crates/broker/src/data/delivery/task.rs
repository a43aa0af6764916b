//! The delivery of a group, and the task that keeps its consumer registry consistent with the replicated state.
//!
//! To *reconcile* is to compare the two: the task queues leases that a consumer has missed, and detaches consumers that
//! have no connection.

use super::ConsumerChannel;
use super::consumer_registry::ConsumerRegistry;
use super::replica::Replica;
use crate::data::forwarder::{Completion, Forwarder, Operation, Submitted};
use parking_lot::Mutex;
use quorate_consensus::GroupEvent;
use quorate_consensus::spawn_supervised;
use quorate_machine::{Effect, Op, VhostOp, WindowSize};
use quorate_types::{ConsumerId, NodeId, Reason, Refusal, simulation};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// How often the task checks that this node may still deliver, and whether sockets have stalled: a small fraction of half a
/// session timeout (5 s).
const LIVENESS_PERIOD: Duration = Duration::from_millis(250);
/// How often the task reconciles when nothing has triggered it.
const RECONCILE_PERIOD: Duration = Duration::from_secs(5);

/// The delivery of one group, shared by its task and the consumers' connections.
pub(crate) struct Delivery {
    me: NodeId,
    registry: Mutex<ConsumerRegistry>,
    /// Notified when the replicated state and the connections may differ.
    reconcile_needed: Notify,
    /// Notified when a consumer registers while no other is connected.
    first_consumer: Notify,
    replica: Arc<dyn Replica>,
    /// Sends detach operations to the leader.
    forwarder: Forwarder,
}

/// The unanswered detach operations that reconciling has sent, so that the next reconciliation does not repeat them.
type Detaching = BTreeMap<ConsumerId, oneshot::Receiver<Completion>>;

impl Delivery {
    /// Spawns a group's delivery task. When `stop` is cancelled, the task closes all consumers and exits.
    pub(crate) fn spawn(
        me: NodeId,
        replica: Arc<dyn Replica>,
        forwarder: Forwarder,
        stop: CancellationToken,
    ) -> Arc<Self> {
        let delivery = Arc::new(Self {
            me,
            registry: Mutex::default(),
            reconcile_needed: Notify::new(),
            first_consumer: Notify::new(),
            replica,
            forwarder,
        });
        spawn_supervised("delivery", Arc::clone(&delivery).run(stop));
        delivery
    }

    /// The replica that messages are read from.
    pub(crate) fn replica(&self) -> Arc<dyn Replica> {
        Arc::clone(&self.replica)
    }

    /// Registers a consumer that is about to attach. Call [`Self::record_attach`], [`Self::forget`] or
    /// [`Self::record_abandoned_attach`] afterwards.
    pub(crate) fn register(&self, number: u64) -> Arc<ConsumerChannel> {
        let mut registry = self.registry.lock();
        if registry.connected_count() == 0 {
            // Without consumers, the task sleeps too long to check liveness.
            self.first_consumer.notify_one();
        }
        registry.register(number)
    }

    /// Records that the consumer's attach succeeded.
    pub(crate) fn record_attach(&self, consumer: ConsumerId) {
        let session = *self.forwarder.session().borrow();
        let mut registry = self.registry.lock();
        registry.session_changed(session);
        registry.record_attach(consumer);
    }

    /// Removes a consumer that needs no detach: its attach was not submitted or was refused, or it was removed.
    pub(crate) fn forget(&self, number: u64) {
        self.registry.lock().forget(number);
    }

    /// Whether the state machine has removed a consumer, which then needs no detach.
    pub(crate) fn is_removed(&self, number: u64) -> bool {
        self.registry.lock().is_removed(number)
    }

    /// Detaches a consumer whose connection ended after `written` messages. The answer may be ignored: if the detach
    /// fails, the next reconciliation sends it again.
    pub(crate) fn record_disconnect(&self, consumer: ConsumerId, written: u64) -> Submitted {
        self.registry.lock().record_disconnect(consumer.number, written);
        self.detach(consumer, written)
    }

    /// Detaches a consumer whose attach was submitted and has an unknown outcome.
    pub(crate) fn record_abandoned_attach(&self, number: u64) {
        self.registry.lock().record_disconnect(number, 0);

        // The forwarder sends this detach after the attach. If the attach is sent in a later session instead, the next
        // reconciliation detaches the consumer.
        let session = *self.forwarder.session().borrow();
        if let Some(session) = session {
            drop(self.detach(ConsumerId { session, number }, 0));
        }
    }

    /// Adapts a consumer's send window to the progress of its connection, and returns the size that it will have.
    ///
    /// If the forwarder has no room, or the group is not upgraded yet, a later call tries again.
    pub(crate) fn resize_window(&self, consumer: ConsumerId, channel: &ConsumerChannel) -> WindowSize {
        channel.resize_window(|sent, size| {
            let op = Op::Vhost(VhostOp::ResizeWindow { consumer, sent, size });
            self.forwarder.submit(Operation::of_gateway(op)).is_ok()
        })
    }

    /// Closes all consumers.
    pub(crate) fn close_all(&self, refusal: &Refusal) {
        self.registry.lock().close_all(refusal);
    }

    /// Returns the number of connected consumers.
    pub(crate) fn connected_count(&self) -> usize {
        self.registry.lock().connected_count()
    }

    /// Handles an event of the replica. Does not block.
    pub(crate) fn handle_event(&self, event: GroupEvent) {
        let GroupEvent::Effects { effects, .. } = event else {
            return self.reconcile_needed.notify_one();
        };
        let mut needs_reconcile = false;
        let mut registry = self.registry.lock();
        // The forwarder publishes a new session before it sends the first attach in that session.
        registry.session_changed(*self.forwarder.session().borrow());
        for effect in effects {
            match effect {
                Effect::Deliver(deliver) if deliver.node == self.me => {
                    needs_reconcile |= registry.deliver(deliver.consumer, &deliver.runs);
                }
                Effect::CloseConsumer { node, consumer, refusal } if node == self.me => {
                    registry.close(consumer, &refusal.into())
                }
                Effect::RecordAck { node, consumer } if node == self.me => registry.record_ack(consumer),
                Effect::RequestFlush { node, consumer } if node == self.me => {
                    registry.request_flush(consumer)
                }
                Effect::Deliver(_)
                | Effect::RequestFlush { .. }
                | Effect::RecordAck { .. }
                | Effect::CloseConsumer { .. }
                | Effect::DropBlock { .. }
                | Effect::PlacementChanged => {}
            }
        }
        drop(registry);
        if needs_reconcile {
            self.reconcile_needed.notify_one();
        }
    }

    fn detach(&self, consumer: ConsumerId, written: u64) -> Submitted {
        let is_lost = self.replica.loses_clients() || self.registry.lock().is_lost(consumer.number);
        let op = Op::Vhost(VhostOp::Detach { consumer, written, is_lost });
        self.forwarder.submit(Operation::of_gateway(op))
    }

    async fn run(self: Arc<Self>, stop: CancellationToken) {
        let mut session = self.forwarder.session();
        let mut detaching = Detaching::new();
        let mut reconcile_at = Instant::now() + RECONCILE_PERIOD;

        loop {
            self.check_liveness();
            self.resize_windows();

            // Without consumers, liveness needs no frequent checks.
            let is_idle = self.connected_count() == 0;
            let wake_at =
                if is_idle { reconcile_at } else { reconcile_at.min(Instant::now() + LIVENESS_PERIOD) };

            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                changed = session.changed() => {
                    let Ok(()) = changed else { break };
                    let current = *session.borrow_and_update();
                    self.registry.lock().session_changed(current);
                }
                () = sleep_until(wake_at) => if wake_at < reconcile_at {
                    continue;
                },
                () = self.reconcile_needed.notified() => {}
                () = self.first_consumer.notified() => continue,
            }

            self.reconcile(&mut detaching);
            reconcile_at = Instant::now() + RECONCILE_PERIOD;
        }

        let text = "the group is stopping on this node: attach to another node";
        self.registry.lock().close_all(&Refusal::new(Reason::Unavailable, text));
    }

    fn check_liveness(&self) {
        let mut registry = self.registry.lock();
        if registry.connected_count() > 0 && !self.replica.may_deliver() {
            simulation::reached("cut-off node closed its consumers");
            let text = "this node cannot reach the group's leader: attach to another node";
            registry.close_all(&Refusal::new(Reason::Unavailable, text));
        }
    }

    /// A connection that reads adapts its window by itself. This covers the connections that have stalled, or that have become idle.
    fn resize_windows(&self) {
        let consumers = self.registry.lock().active_consumers();

        for (consumer, channel) in consumers {
            self.resize_window(consumer, &channel);
        }
    }

    fn reconcile(&self, detaching: &mut Detaching) {
        detaching.retain(|_, answer| matches!(answer.try_recv(), Err(oneshot::error::TryRecvError::Empty)));
        let unconnected = {
            let mut registry = self.registry.lock();
            // Read this before the consumers, so that the state they come from is at least as new.
            let current_as_of = self.replica.current_as_of();
            // The lock keeps effects out, so the state is at least as new as every effect that the registry has seen.
            let listed_consumers = self.replica.consumers();
            registry.reconcile(&listed_consumers, current_as_of, |consumer| self.replica.leases(consumer))
        };
        for (consumer, written) in unconnected {
            if !detaching.contains_key(&consumer)
                && let Ok(answer) = self.detach(consumer, written)
            {
                detaching.insert(consumer, answer);
            }
        }
    }
}

#[cfg(test)]
#[path = "task_tests.rs"]
mod tests;
