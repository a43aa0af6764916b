//! Records the steps of exchanges with QoS 2, in both directions.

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
        let id = self.queue_of_connection(consumer)?;
        let max = Settlement::PER_OP_MAX;
        refuse_if!(steps.len() > max, Limit::Settlements { ranges_max: max, leases_max: max as u64 });

        for step in steps {
            match *step {
                HandshakeStep::Received(position) | HandshakeStep::Skipped(position) => {
                    let verdict =
                        if matches!(step, HandshakeStep::Skipped(_)) { Verdict::Skip } else { Verdict::Ack };
                    if self.settle_position(consumer, id, position, verdict, ctx) {
                        self.session_of_connection(consumer)?.received.insert(position);
                    }
                }
                HandshakeStep::Completed(position) => {
                    self.session_of_connection(consumer)?.received.remove(&position);
                }
                HandshakeStep::Clearing => self.session_of_connection(consumer)?.unknown_ids.record_attempt(),
                HandshakeStep::Cleared(packet_id) => {
                    self.session_of_connection(consumer)?.unknown_ids.clear(packet_id);
                }
                HandshakeStep::Released(packet_id) => {
                    self.session_of_connection(consumer)?.published.remove(&packet_id);
                }
            }
        }

        ctx.touch_queue(id);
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
        let lease = self.queues.get(&id).and_then(|queue| queue.leases.range(..=position).next_back());
        let Some(attempt) = lease.map(|(_, lease)| lease.attempt) else { return false };

        let settlement = Settlement { first: position, last: position, attempt, verdict, failure: None };
        self.settle_range(consumer, id, &settlement, ctx).settled > 0
    }
}
