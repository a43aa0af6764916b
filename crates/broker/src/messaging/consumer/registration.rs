//! The guard that detaches a consumer on every exit, including the cancellation of its task.

use crate::data::delivery::{ConsumerChannel, Delivery};
use crate::data::forwarder::Submitted;
use quorate_types::ConsumerId;
use std::sync::Arc;

/// A consumer's entry in the delivery of its group. Dropping it removes the consumer from the virtual host.
pub(super) struct Registration {
    delivery: Arc<Delivery>,
    number: u64,
    stage: Stage,
    /// Number of granted messages, counted from the first, that the client may have received.
    pub(super) sent: u64,
}

#[derive(Clone, Copy)]
enum Stage {
    /// The attach was not submitted, or the group has refused it.
    Unattached,
    /// The attach was submitted, and its outcome is unknown.
    Submitted,
    Attached(ConsumerId),
    Detached,
}

impl Registration {
    /// Registers a consumer. Do this before submitting its attach, because the first leases can arrive before the answer.
    pub(super) fn new(delivery: Arc<Delivery>, number: u64) -> (Self, Arc<ConsumerChannel>) {
        let channel = delivery.register(number);
        (Self { delivery, number, stage: Stage::Unattached, sent: 0 }, channel)
    }

    pub(super) fn record_submitted(&mut self) {
        self.stage = Stage::Submitted;
    }

    pub(super) fn record_refused(&mut self) {
        self.stage = Stage::Unattached;
    }

    pub(super) fn record_attached(&mut self, consumer: ConsumerId) {
        self.delivery.record_attach(consumer);
        self.stage = Stage::Attached(consumer);
    }

    /// Detaches the attached consumer, and returns the receiver of the answer.
    pub(super) fn detach(mut self, consumer: ConsumerId) -> Submitted {
        self.stage = Stage::Detached;
        self.delivery.record_disconnect(consumer, self.sent)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        match self.stage {
            Stage::Unattached => self.delivery.forget(self.number),
            Stage::Submitted => self.delivery.record_abandoned_attach(self.number),
            Stage::Attached(_) if self.delivery.is_removed(self.number) => self.delivery.forget(self.number),
            // If the detach fails, the next reconciliation sends it again.
            Stage::Attached(consumer) => drop(self.delivery.record_disconnect(consumer, self.sent)),
            Stage::Detached => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::delivery::test_support::{Fixture, ME, consumer};
    use quorate_consensus::GroupEvent;
    use quorate_machine::{Effect, Op, OpError, VhostOp};
    use quorate_types::LogId;
    use std::future::poll_fn;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn dropped_consumer_is_detached_with_its_count_of_sent_messages() {
        let mut fixture = Fixture::new().await;
        let (mut registration, _channel) = Registration::new(Arc::clone(&fixture.delivery), 1);
        registration.record_attached(consumer(1));
        registration.sent = 17;

        drop(registration);

        let request = fixture.link.request().await;
        assert_eq!(
            request.envelope.op,
            Op::Vhost(VhostOp::Detach { consumer: consumer(1), written: 17, is_lost: false })
        );
        assert_eq!(fixture.delivery.connected_count(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn consumer_that_the_vhost_has_removed_is_not_detached() {
        let mut fixture = Fixture::new().await;
        let (mut removed, channel) = Registration::new(Arc::clone(&fixture.delivery), 1);
        removed.record_attached(consumer(1));
        let (mut attached, _channel) = Registration::new(Arc::clone(&fixture.delivery), 2);
        attached.record_attached(consumer(2));

        let refusal = OpError::ConsumerReplaced(consumer(3));
        let effects = vec![Effect::CloseConsumer { node: ME, consumer: consumer(1), refusal }];
        fixture.delivery.handle_event(GroupEvent::Effects { at: LogId::default(), effects });
        poll_fn(|context| channel.poll_runs(context)).await.unwrap_err();

        drop(removed);
        drop(attached);

        let request = fixture.link.request().await;
        assert_eq!(
            request.envelope.op,
            Op::Vhost(VhostOp::Detach { consumer: consumer(2), written: 0, is_lost: false })
        );
        assert_eq!(fixture.delivery.connected_count(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_attach_is_detached_at_once_and_refused_attach_is_not() {
        let mut fixture = Fixture::new().await;
        let started = Instant::now();
        let (mut refused, _channel) = Registration::new(Arc::clone(&fixture.delivery), 1);
        refused.record_submitted();
        refused.record_refused();
        let (mut abandoned, _channel) = Registration::new(Arc::clone(&fixture.delivery), 2);
        abandoned.record_submitted();

        drop(refused);
        drop(abandoned);

        let request = fixture.link.request().await;
        assert_eq!(
            request.envelope.op,
            Op::Vhost(VhostOp::Detach { consumer: consumer(2), written: 0, is_lost: false })
        );
        assert_eq!(Instant::now(), started);
        assert_eq!(fixture.delivery.connected_count(), 0);
    }
}
