//! Applies the outcomes that consumers send (§3.4), and takes messages back that stay without one for too long.

use super::Session;
use super::answer::DEFAULT_OUTCOME;
use super::link::Link;
use crate::codec::{Disposition, Outcome};
use crate::fault::{Fault, INVALID_FIELD, PRECONDITION_FAILED};
use quorate_amqp::protocol::{Context, TagRun};
use quorate_machine::{Settlement, Verdict};
use quorate_types::{ConsumerId, FailureText, QueueName};
use quorate_wire::Activity;
use std::collections::BTreeMap;
use std::time::Duration;

impl Session {
    /// The range may span links, and may contain deliveries that are settled or unknown.
    pub(super) fn receive_disposition(
        &mut self,
        disposition: &Disposition<'_>,
        context: &mut Context,
    ) -> Result<(), Fault> {
        // The server settles a publisher's messages itself, with their outcome.
        if !disposition.is_receiver {
            return Ok(());
        }

        let last = disposition.last.unwrap_or(disposition.first);
        let verdict = verdict_of(disposition.state.or(disposition.settled.then_some(DEFAULT_OUTCOME)))?;
        let failure = match disposition.state {
            Some(Outcome::Rejected(Some(error))) => {
                error.description.as_str().and_then(FailureText::sanitize)
            }
            _ => None,
        };

        let mut has_settled = false;
        while let Some(run) = self.outbox.remove_next(disposition.first, last) {
            self.settle(&run, Settlement { failure: failure.clone(), ..run.settlement(verdict) }, context);
            has_settled = true;
        }

        if has_settled && !disposition.settled {
            self.send(Disposition { is_receiver: false, settled: true, ..*disposition }, context);
        }
        Ok(())
    }

    fn settle(&mut self, run: &TagRun, settlement: Settlement, context: &mut Context) {
        let handle = self.handles.get(&run.consumer).copied();
        let Some(sender) = handle.and_then(|handle| self.sender(handle)) else {
            return debug_assert!(false, "the deliveries of a link are forgotten with it");
        };

        if let Some(consumer) = sender.consumer() {
            consumer.unsettled -= run.count;
        }
        sender.update_consumer_credit(context);

        if settlement.verdict == Verdict::Ack {
            context.traffic.entry(self.channel).or_default().acked += run.count;
            context.activity.count(Activity::Acked, run.count);
        }
        context.operations.settle(self.channel, run.consumer, settlement);
    }

    /// Closes each link that has left a message unsettled for longer than the consumer timeout of its queue.
    pub(crate) fn check_ack_timeouts(
        &mut self,
        timeout_of_queue: &dyn Fn(&QueueName) -> Option<Duration>,
        context: &mut Context,
    ) -> Result<(), Fault> {
        for link in self.links.values_mut() {
            if let Link::Sender(sender) = link
                && let Some(consumer) = sender.consumer().filter(|consumer| consumer.unsettled > 0)
            {
                let queue = consumer.attached.stream_reader.as_ref().unwrap_or(&consumer.queue);
                consumer.attached.ack_timeout = timeout_of_queue(queue);
            }
        }

        let mut expired = BTreeMap::new();
        for run in self.outbox.unacked.runs() {
            match self.consumer(run.consumer).and_then(|(_, consumer)| consumer.attached.ack_timeout) {
                Some(timeout) if run.sent_at + timeout <= context.now => {
                    expired.insert(run.consumer, timeout);
                }
                timeout => context.schedule_ack_check(run, timeout),
            }
        }

        for (consumer, timeout) in expired {
            self.time_out(consumer, timeout, context);
        }
        Ok(())
    }

    fn time_out(&mut self, id: ConsumerId, timeout: Duration, context: &mut Context) {
        // In a queue with a retry type, a timeout is no failure of a message, although a detach would be one.
        if self.consumer(id).is_some_and(|(_, consumer)| consumer.attached.has_retry_type) {
            for run in self.outbox.unacked.runs().filter(|run| run.consumer == id) {
                context.operations.settle(self.channel, id, run.settlement(Verdict::Return));
            }
        }

        let fault = Fault::new(
            PRECONDITION_FAILED,
            format_args!(
                "a delivery had no outcome within {} ms: settle sooner, or raise the consumer-timeout of the queue",
                timeout.as_millis()
            ),
        );
        context.report(&fault.exception);
        self.detach(self.handles[&id], &fault, context);
    }
}

/// `released` is no [`Verdict::Release`], which would let a message that is always released loop forever.
fn verdict_of(outcome: Option<Outcome<'_>>) -> Result<Verdict, Fault> {
    match outcome {
        Some(Outcome::Accepted) => Ok(Verdict::Ack),
        Some(Outcome::Rejected(_) | Outcome::Modified { undeliverable_here: true, .. }) => {
            Ok(Verdict::Reject)
        }
        Some(Outcome::Modified { delivery_failed: true, .. }) => Ok(Verdict::Nack),
        Some(Outcome::Released | Outcome::Modified { .. }) => Ok(Verdict::Return),
        Some(Outcome::Other(_)) | None => Err(Fault::new(
            INVALID_FIELD,
            "a disposition needs the outcome accepted, rejected, released or modified",
        )),
    }
}
