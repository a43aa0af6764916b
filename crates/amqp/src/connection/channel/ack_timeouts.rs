//! Closes a channel that leaves a message unacked for longer than its consumer timeout
//! (<https://www.rabbitmq.com/docs/consumers#acknowledgement-timeout>).
//!
//! The connection remembers only when the next check of all its channels is due. Each check reads the queues' current timeouts.

use super::{Channel, Context};
use crate::exception::{Exception, ReplyCode};
use crate::protocol::TagRun;
use quorate_machine::Verdict;
use quorate_types::QueueName;
use std::time::Duration;

impl Channel {
    pub(super) fn add_unacked(&mut self, run: TagRun, context: &mut Context) {
        let timeout = self.open.consumers.get(run.consumer).and_then(|consumer| consumer.ack_timeout);

        context.schedule_ack_check(&run, timeout);
        self.open.unacked.insert(run);
    }

    /// Fails if a message has been unacked for too long. Otherwise schedules the next check.
    pub(in crate::connection) fn check_ack_timeouts(
        &mut self,
        timeout_of_queue: impl Fn(&QueueName) -> Option<Duration>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        if self.open.consumers.update_ack_timeouts(timeout_of_queue) {
            context.changed_channels.insert(self.number);
        }

        for run in self.open.unacked.runs() {
            // The messages of a deleted queue need no ack.
            let Some(consumer) = self.open.consumers.get(run.consumer) else { continue };

            if let Some(timeout) = consumer.ack_timeout
                && run.sent_at + timeout <= context.now
            {
                self.return_after_timeout(context);
                return Err(ReplyCode::PreconditionFailed.because(format_args!(
                    "delivery acknowledgement on channel {} timed out. Timeout value used: {} ms. This timeout value can be \
                     configured, see consumers doc guide to learn more",
                    self.number,
                    timeout.as_millis()
                )));
            }
            context.schedule_ack_check(run, consumer.ack_timeout);
        }

        Ok(())
    }

    /// In RabbitMQ 4.3, a timeout is no failure of a message, although the end of its channel would be one.
    fn return_after_timeout(&self, context: &mut Context) {
        for run in self.open.unacked.runs() {
            if self.open.consumers.get(run.consumer).is_some_and(|consumer| consumer.has_retry_type) {
                context.operations.settle(self.number, run.consumer, run.settlement(Verdict::Return));
            }
        }
    }
}
