//! The rows of filters, wills and retained messages, and the invariants that connect them.

use super::SessionFilter;
use super::retained_index::RetainedMessage;
use super::shares::Shares;
use crate::codec::encode_row;
use crate::op_error::refuse_if;
use crate::rows::{self, LoadError, RowKey};
use crate::vhost::{Queue, VhostState};
use quorate_topology::QueueType;
use quorate_types::QueueId;
use quorate_types::mqtt::ClientId;

impl VhostState {
    /// Encodes a row. `None` if it does not exist, or is no row of MQTT.
    pub(crate) fn mqtt_row(&self, key: RowKey) -> Option<Vec<u8>> {
        match key {
            RowKey::MqttFilter(id, number) => {
                self.queues.get(&id)?.mqtt.as_ref()?.filters.get(number).map(encode_row)
            }
            RowKey::Will(number) => self.mqtt.wills.get(number).map(encode_row),
            RowKey::Retained(offset) => self.mqtt.retained.get(offset).map(encode_row),
            _ => None,
        }
    }

    pub(crate) fn mqtt_row_keys(&self) -> impl Iterator<Item = RowKey> {
        let filters = self.queues.values().flat_map(|queue| {
            let filters = queue.mqtt.iter().flat_map(|session| session.filters.iter());
            filters.map(move |(number, _)| RowKey::MqttFilter(queue.id, number))
        });

        filters.chain(self.mqtt.wills.row_keys()).chain(self.mqtt.retained.row_keys())
    }

    pub(crate) fn load_mqtt_row(&mut self, key: RowKey, bytes: &[u8]) -> Result<(), LoadError> {
        match key {
            RowKey::MqttFilter(id, number) => self.load_filter(id, number, rows::decode(key, bytes)?)?,
            RowKey::Will(number) => self.mqtt.wills.insert(number, rows::decode(key, bytes)?),
            RowKey::Retained(offset) => {
                let message: RetainedMessage = rows::decode(key, bytes)?;
                refuse_if!(
                    self.mqtt.retained.offset_of(&message.name).is_some(),
                    LoadError::contradiction(key)
                );
                self.mqtt.retained.insert(offset, message);
            }
            _ => return Err(LoadError::Key(key.encode())),
        }
        Ok(())
    }

    fn load_filter(&mut self, id: QueueId, number: u64, stored: SessionFilter) -> Result<(), LoadError> {
        let key = RowKey::MqttFilter(id, number);
        let session = self.queues.get_mut(&id).and_then(|queue| queue.mqtt.as_mut());
        let filters = session.ok_or_else(|| LoadError::dangling(key))?.filters_mut();
        refuse_if!(filters.find(&stored.filter).is_some(), LoadError::contradiction(key));

        self.mqtt.shares.join(&stored);
        filters.insert(number, stored);
        Ok(())
    }

    /// A row that contradicts the others, if there is one. Visits all sessions, wills and retained messages.
    pub(crate) fn inconsistent_mqtt_row(&self) -> Option<RowKey> {
        let mut shares = Shares::default();
        for session in self.queues.values().filter_map(|queue| queue.mqtt.as_ref()) {
            session.filters.current().for_each(|stored| shares.join(stored));
        }

        let are_counted = shares == self.mqtt.shares;
        let lacks_members = |queue: &Queue| {
            queue.config.queue_type == QueueType::MqttShare && !(are_counted && shares.contains(&queue.name))
        };
        if let Some(queue) =
            self.live_queues().find(|queue| !has_valid_session(queue) || lacks_members(queue))
        {
            return Some(RowKey::Queue(queue.id));
        }

        // A will without a due time waits for the end of a connection.
        for (number, stored) in self.mqtt.wills.iter().filter(|(_, stored)| stored.due_at.is_none()) {
            let queue = self.find_queue(stored.client_id.queue_name().as_str());
            if queue.and_then(|queue| queue.mqtt.as_ref()?.will) != Some(number) {
                return Some(RowKey::Will(number));
            }
        }

        let topic = self.mqtt.retained.topic.and_then(|id| self.topics.get(&id));
        let kept = topic.into_iter().flat_map(|topic| topic.key_index.range(0, u64::MAX));
        let are_kept = kept.map(|(offset, _)| offset).eq(self.mqtt.retained.offsets());

        (!are_kept).then_some(RowKey::Retained(0))
    }
}

/// Whether exactly the queues of sessions have one, and only sent messages are protected.
fn has_valid_session(queue: &Queue) -> bool {
    let is_session = queue.config.queue_type == QueueType::MqttSession;
    let Some(session) = &queue.mqtt else { return !is_session };

    is_session
        && ClientId::of_queue(queue.name.as_str()).is_some()
        && queue.ready.iter().all(|(position, run)| position >= session.sent_below || run.attempts > 0)
}
