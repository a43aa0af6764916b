//! Keeps the messages that a user may not read from its session's connection, or removes them.

use crate::Unscreened;
use crate::context::Context;
use crate::message::cause::Cause;
use crate::op::applied::{Answer, Reply};
use crate::vhost::{Removed, VhostState};
use quorate_types::{ConsumerId, QueueId, mqtt};

impl VhostState {
    /// Applies [`crate::MqttOp::Reoffer`].
    pub(crate) fn reoffer(&mut self, consumer: ConsumerId, ctx: &mut Context) -> Reply {
        self.session_of_connection(consumer)?.withheld_below = 0;
        ctx.touch_queue(self.queue_of_connection(consumer)?);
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
        for position in unauthorized {
            if let Some(removed) = self.take_unless_repeated(id, *position, ctx) {
                self.remove(id, removed, Cause::Unauthorized, ctx);
            }
        }

        let Some(session) = self.queues.get_mut(&id).and_then(|queue| queue.mqtt.as_mut()) else { return };
        let Unscreened { messages, bytes } = session.unscreened.unwrap_or_default();
        session.unscreened = screened.map(|screened| Unscreened {
            messages: messages.saturating_sub(screened.messages),
            bytes: bytes.saturating_sub(screened.bytes),
        });
        ctx.touch_queue(id);

        // The session can now be the route of waiting dead letters.
        if screened.is_none() {
            ctx.rerouted_topics.extend(self.topic_names.get(mqtt::TOPIC).map(|topic| (topic, Some(id))));
        }
    }

    /// Takes one message out of a session, unless an earlier connection may have sent it.
    fn take_unless_repeated(
        &mut self,
        id: QueueId,
        position: u64,
        ctx: &mut Context,
    ) -> Option<Removed<'static>> {
        let queue = self.queues.get_mut(&id).filter(|queue| queue.mqtt.is_some())?;
        let (start, queued) =
            queue.runs_ending_after(position).next().filter(|(start, _)| *start <= position)?;
        if queued.messages().attempts > u32::from(queued.is_leased()) {
            return None;
        }

        if !queued.is_leased() {
            return Some(Removed::Unleased(
                position,
                queue.take_from_run(start, (position - start, 1), ctx)?,
            ));
        }
        let part = queue.take_lease_part(start, (position, position), ctx)?;
        self.restore_credit(id, &part, ctx);
        Some(Removed::Leased(position, part.lease))
    }
}
