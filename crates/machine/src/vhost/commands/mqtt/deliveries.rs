//! Advances the exchanges with QoS 2 of an MQTT session, and returns its parked messages.

use crate::context::Context;
use crate::op::HandshakeStep;
use crate::op::applied::{Answer, Reply};
use crate::op::settlement::{Settlement, Verdict};
use crate::op_error::{Limit, refuse_if};
use crate::vhost::VhostState;
use quorate_types::{ConsumerId, QueueId};

impl VhostState {
    /// Applies [`crate::MqttOp::Handshake`].
    pub(crate) fn handshake(
        &mut self,
        consumer: ConsumerId,
        steps: &[HandshakeStep],
        ctx: &mut Context,
    ) -> Reply {
        let id = self.connected_queue(consumer)?.id();
        let max = Settlement::PER_OP_MAX;
        refuse_if!(steps.len() > max, Limit::Settlements { ranges_max: max, leases_max: max as u64 });

        for step in steps {
            let has_effect = match *step {
                HandshakeStep::Received(position) => {
                    self.settle_position(consumer, id, position, Verdict::Ack, ctx)
                }
                HandshakeStep::Skipped(position) => {
                    self.settle_position(consumer, id, position, Verdict::Skip, ctx)
                }
                HandshakeStep::Denied(position) => {
                    self.settle_position(consumer, id, position, Verdict::Deny, ctx)
                }
                HandshakeStep::Completed(_)
                | HandshakeStep::Clearing
                | HandshakeStep::Cleared(_)
                | HandshakeStep::Released(_) => true,
            };

            if has_effect {
                self.connected_queue_mut(consumer)?.record_handshake(step);
            }
        }

        ctx.touch_queue(id);
        Ok(Answer::Done)
    }

    /// Applies [`crate::MqttOp::Unpark`].
    pub(crate) fn unpark(&mut self, consumer: ConsumerId, to_end: bool, ctx: &mut Context) -> Reply {
        self.connected_queue_mut(consumer)?.unpark(to_end, ctx);
        Ok(Answer::Done)
    }

    /// Returns whether the consumer held the message.
    fn settle_position(
        &mut self,
        consumer: ConsumerId,
        id: QueueId,
        position: u64,
        verdict: Verdict,
        ctx: &mut Context,
    ) -> bool {
        let Some(attempt) = self.queues.get(&id).and_then(|queue| queue.attempt_of_lease_before(position))
        else {
            return false;
        };

        let settlement = Settlement { first: position, last: position, attempt, verdict, failure: None };
        self.settle_range(consumer, id, &settlement, ctx).settled > 0
    }
}
