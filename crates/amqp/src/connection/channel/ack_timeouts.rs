//! Closes a channel that leaves a message unacked for longer than `x-consumer-timeout`
//! (<https://www.rabbitmq.com/docs/consumers#acknowledgement-timeout>).
//!
//! The connection remembers only the earliest deadline of all its channels, and examines their messages when it has passed.

use super::unacked::TagRun;
use super::{Channel, Context};
use crate::exception::{Exception, ReplyCode};
use quorate_machine::Verdict;
use std::time::Duration;

/// Deadlines are rounded up to a multiple of this, so that consecutive deliveries share one, and checks are rare.
const RESOLUTION_MS: u64 = 100;

pub(super) fn deadline_after(now: Duration, timeout: Duration) -> Duration {
    let millis = u64::try_from((now + timeout).as_millis()).unwrap_or(u64::MAX);
    Duration::from_millis(millis.div_ceil(RESOLUTION_MS).saturating_mul(RESOLUTION_MS))
}

impl Channel {
    pub(super) fn add_unacked(&mut self, run: TagRun, context: &mut Context) {
        context.check_acks_by(run.ack_deadline);
        self.open.unacked.insert(run);
    }

    /// Fails if a message has passed its deadline. Otherwise schedules the next check.
    pub(in crate::connection) fn check_ack_deadlines(&self, context: &mut Context) -> Result<(), Exception> {
        for run in self.open.unacked.runs() {
            // The messages of a deleted queue need no ack.
            let timeout = self.open.consumers.get(run.consumer).and_then(|consumer| consumer.ack_timeout);
            let Some((timeout, deadline)) = timeout.zip(run.ack_deadline) else { continue };

            if deadline <= context.now {
                self.return_after_timeout(context);
                return Err(ReplyCode::PreconditionFailed.because(format_args!(
                    "delivery acknowledgement on channel {} timed out. Timeout value used: {} ms. This timeout value can be \
                     configured, see consumers doc guide to learn more",
                    self.number,
                    timeout.as_millis()
                )));
            }
            context.check_acks_by(Some(deadline));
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
