//! The rows of sessions, wills and retained messages, and the invariants that connect them.

use super::shares::Shares;
use super::{MqttState, RetainedMessage};
use crate::codec::encode_row;
use crate::op_error::refuse_if;
use crate::rows::{self, LoadError, RowKey};
use crate::vhost::{Queue, Queues, SessionFilter, Topic, Topics};
use quorate_topology::QueueType;
use quorate_types::{QueueId, QueueName};
use std::collections::BTreeMap;

impl MqttState {
    /// Encodes a row. `None` if it does not exist, or is no row of MQTT.
    pub(crate) fn row(&self, key: RowKey, queues: &Queues) -> Option<Vec<u8>> {
        match key {
            RowKey::MqttFilter(id, number) => {
                queues.get(&id)?.mqtt_session()?.filters.get(number).map(encode_row)
            }
            RowKey::ParkedUnder(id) => queues.get(&id)?.mqtt_session()?.parked_under.as_ref().map(encode_row),
            RowKey::Will(number) => self.wills.get(number).map(encode_row),
            RowKey::Retained(offset) => self.retained.get(offset).map(encode_row),
            _ => None,
        }
    }

    pub(crate) fn row_keys(&self, queues: &Queues) -> impl Iterator<Item = RowKey> {
        let filters = queues.values().flat_map(|queue| {
            let filters = queue.mqtt_session().into_iter().flat_map(|session| session.filters.iter());
            filters.map(move |(number, _)| RowKey::MqttFilter(queue.id(), number))
        });

        let parked = queues
            .values()
            .filter(|queue| queue.mqtt_session().is_some_and(|session| session.parked_under.is_some()))
            .map(|queue| RowKey::ParkedUnder(queue.id()));

        filters.chain(parked).chain(self.wills.row_keys()).chain(self.retained.row_keys())
    }

    pub(crate) fn load_row(
        &mut self,
        key: RowKey,
        bytes: &[u8],
        queues: &mut Queues,
    ) -> Result<(), LoadError> {
        match key {
            RowKey::MqttFilter(id, number) => {
                let stored: SessionFilter = rows::decode(key, bytes)?;
                let queue = queues.get_mut(&id).ok_or_else(|| LoadError::dangling(key))?;

                queue.load_filter(number, stored.clone())?;
                self.shares.join(&stored);
            }
            RowKey::ParkedUnder(id) => {
                let queue = queues.get_mut(&id).ok_or_else(|| LoadError::dangling(key))?;

                queue.load_parked_under(rows::decode(key, bytes)?)?;
            }
            RowKey::Will(number) => self.wills.insert(number, rows::decode(key, bytes)?),
            RowKey::Retained(offset) => {
                let message: RetainedMessage = rows::decode(key, bytes)?;
                refuse_if!(self.retained.offset_of(&message.name).is_some(), LoadError::contradiction(key));
                self.retained.insert(offset, message);
            }
            _ => return Err(LoadError::Key(key.encode())),
        }
        Ok(())
    }

    /// A row that contradicts the others, if there is one. Visits all sessions, wills and retained messages.
    pub(crate) fn inconsistent_row(
        &self,
        queues: &Queues,
        queue_names: &BTreeMap<QueueName, QueueId>,
        topics: &Topics,
    ) -> Option<RowKey> {
        let mut shares = Shares::default();
        for session in queues.values().filter_map(Queue::mqtt_session) {
            session.filters.current().for_each(|stored| shares.join(stored));
        }

        let are_counted = shares == self.shares;
        let lacks_members = |queue: &Queue| {
            queue.config().queue_type == QueueType::MqttShare
                && !(are_counted && shares.contains(queue.name()))
        };
        let mut live = queues.values().filter(|queue| !queue.is_deleting());
        if let Some(queue) = live.find(|queue| !queue.has_valid_session() || lacks_members(queue)) {
            return Some(RowKey::Queue(queue.id()));
        }

        // A will without a due time waits for the end of a connection.
        for (number, stored) in self.wills.iter().filter(|(_, stored)| stored.due_at.is_none()) {
            let queue = queue_names.get(&stored.client_id.queue_name()).and_then(|id| queues.get(id));
            if queue.and_then(|queue| queue.mqtt_session()?.will) != Some(number) {
                return Some(RowKey::Will(number));
            }
        }

        let topic = self.retained.topic.and_then(|id| topics.get(&id));
        let kept = topic.into_iter().flat_map(Topic::offsets_of_keys);
        let are_kept = kept.eq(self.retained.offsets());

        (!are_kept).then_some(RowKey::Retained(0))
    }
}
