//! The operations on the deliveries of an MQTT session: exchanges with QoS 2, and messages that its user may not read.

use crate::Unscreened;
use crate::context::Context;
use crate::message::cause::Cause;
use crate::op::HandshakeStep;
use crate::op::applied::{Answer, Reply};
use crate::op::settlement::{Settlement, Verdict};
use crate::op_error::{Limit, refuse_if};
use crate::vhost::VhostState;
use quorate_types::{ConsumerId, QueueId, mqtt};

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

    /// Applies [`crate::MqttOp::Reoffer`].
    pub(crate) fn reoffer(&mut self, consumer: ConsumerId, ctx: &mut Context) -> Reply {
        self.connected_queue_mut(consumer)?.reoffer_withheld(ctx);
        Ok(Answer::Done)
    }

    /// Applies [`crate::MqttOp::Screen`].
    pub(crate) fn screen(
        &mut self,
        id: QueueId,
        unauthorized: &[u64],
        screened: Option<Unscreened>,
        ctx: &mut Context,
    ) {
        let found = self.queue_with_tables(id).filter(|(queue, _)| queue.mqtt_session().is_some());
        let Some((queue, mut tables)) = found else { return };

        for position in unauthorized {
            if let Some(removed) = queue.take_unless_repeated(*position, tables.consumers, ctx) {
                queue.remove(removed, Cause::Unauthorized, &mut tables, ctx);
            }
        }
        queue.record_screening(screened, ctx);

        // The session can now be the route of waiting dead letters.
        if screened.is_none() {
            ctx.rerouted_topics.extend(self.topic_names.get(mqtt::TOPIC).map(|topic| (topic, Some(id))));
        }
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
