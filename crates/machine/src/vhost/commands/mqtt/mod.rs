//! The operations of MQTT. `vhost/mqtt` has their state.

mod connect;
mod handshake;
mod publish;
mod subscribe;
mod withhold;

use crate::op_error::OpError;
use crate::vhost::{Session, VhostState};
use quorate_types::{ConsumerId, QueueId};

impl VhostState {
    /// The queue of a connection that has not ended.
    fn queue_of_connection(&self, consumer: ConsumerId) -> Result<QueueId, OpError> {
        let queue = self.consumers.get(&consumer).and_then(|found| self.queues.get(&found.queue));
        let queue = queue.filter(|queue| queue.mqtt.is_some() && queue.consumers.contains(&consumer));

        queue.map(|queue| queue.id).ok_or(OpError::ConsumerNotFound(consumer))
    }

    /// The session of a connection that has not ended. The caller must mark the rows that it changes.
    fn session_of_connection(&mut self, consumer: ConsumerId) -> Result<&mut Session, OpError> {
        let id = self.queue_of_connection(consumer)?;
        let session = self.queues.get_mut(&id).and_then(|queue| queue.mqtt.as_deref_mut());

        session.ok_or(OpError::ConsumerNotFound(consumer))
    }
}
