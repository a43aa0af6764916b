//! Queries on queues and their messages.

use crate::op_error::{Invalid, OpError};
use crate::vhost::{Backlog, ObjectId, PeekPage, PeekStates, Queue, QueueBytes, QueueView, VhostState};
use quorate_topology::{Owner, QueueConfig, is_reserved};
use quorate_types::mqtt::is_reserved_queue;
use quorate_types::{Limits, QueueId, QueueName};
use std::ops::Bound::{Excluded, Unbounded};

impl VhostState {
    /// Looks up a queue by name.
    pub fn queue(&self, name: &QueueName) -> Option<QueueView> {
        self.find_queue(name.as_str()).map(|s| self.view_queue(s))
    }

    /// All queues, ordered by name.
    pub fn queues(&self) -> Vec<QueueView> {
        let queues = self.queue_names.values().filter_map(|id| self.queues.get(id));
        queues.map(|s| self.view_queue(s)).collect()
    }

    /// The names of all queues, in ascending order.
    pub fn queue_names(&self) -> impl Iterator<Item = &QueueName> {
        self.queue_names.keys()
    }

    /// The same without the queues of the broker. Those have reserved names, so most queues need not be read.
    pub fn declared_queue_names(&self) -> impl Iterator<Item = &QueueName> {
        self.queue_names().filter(|name| {
            !(is_reserved(name.as_str()) || is_reserved_queue(name.as_str()))
                || self.config_of_queue(name.as_str()).is_some_and(|config| !config.queue_type.is_internal())
        })
    }

    /// Refuses a queue that is exclusive to another connection than `owner`. A missing queue passes.
    pub fn check_owner(&self, name: &QueueName, owner: Option<Owner>) -> Result<(), OpError> {
        match self.config_of_queue(name.as_str()).and_then(|config| config.lifetime.owner) {
            Some(other) if Some(other) != owner => Err(OpError::WrongOwner(name.clone())),
            _ => Ok(()),
        }
    }

    /// The queues that were created after the one with this ID, in order of creation.
    pub fn queues_after(&self, id: QueueId) -> impl Iterator<Item = (QueueId, &QueueName)> {
        let later = self.queues.range((Excluded(id), Unbounded));

        later.filter(|(_, one)| !one.is_deleting()).map(|(id, one)| (*id, one.name()))
    }

    /// The ID of a queue.
    pub fn id_of_queue(&self, name: &str) -> Option<QueueId> {
        self.find_queue(name).map(Queue::id)
    }

    /// The settings of a queue. Unlike [`Self::queue`], this allocates nothing and visits no bindings.
    pub fn config_of_queue(&self, name: &str) -> Option<&QueueConfig> {
        self.find_queue(name).map(Queue::config)
    }

    /// Number of a queue's ready messages that no unfinished purge covers.
    pub fn ready_count(&self, name: &str) -> Option<u64> {
        self.find_queue(name).map(Queue::ready_after_purge)
    }

    /// Number of a queue's attached consumers that are not passive.
    pub fn consumer_count(&self, name: &str) -> Option<usize> {
        self.find_queue(name).map(Queue::consumer_count)
    }

    /// The position below which a queue delivers no message again.
    pub fn lowest_unsettled(&self, name: &str) -> Option<u64> {
        self.find_queue(name).map(Queue::lowest_unsettled)
    }

    /// The settings of a queue, even if it was deleted and only its dead letters remain.
    pub fn queue_config(&self, id: QueueId) -> Option<&QueueConfig> {
        self.queues.get(&id).map(|queue| queue.config())
    }

    /// Whether a queue exists and has a binding.
    pub fn is_bound(&self, name: &str) -> bool {
        self.find_queue(name).is_some_and(Queue::has_bindings)
    }

    /// Whether a key-ordered queue has ready messages for which its key window has no room.
    pub fn is_key_window_full(&self, name: &str, limits: &Limits) -> bool {
        self.find_queue(name).is_some_and(|queue| queue.is_key_window_full(limits))
    }

    /// The size of a queue. Examines at most `blocks_max` blocks for each state, and assumes that the remaining messages have
    /// the same average size.
    pub fn queue_bytes(&self, name: &str, blocks_max: usize) -> Option<QueueBytes> {
        self.find_queue(name).map(|queue| queue.bytes(blocks_max, &self.topics))
    }

    /// Lists a queue's unsettled messages starting at position `from`: up to `limit` messages from up to 10,000
    /// runs. Omits messages that are being purged.
    ///
    /// # Errors
    /// `QUEUE_NOT_FOUND`; `INVALID_ARGUMENT` if dead letters are requested together with other states.
    pub fn peek(
        &self,
        name: &QueueName,
        from: u64,
        limit: u64,
        states: PeekStates,
    ) -> Result<PeekPage, OpError> {
        let queue = self.named_queue(name)?;
        if states.dead && states != PeekStates::DEAD {
            return Err(Invalid::PeekDeadWithOthers.into());
        }

        Ok(queue.peek(from, limit, states, &self.topics, &self.consumers))
    }

    /// The queue or MQTT session whose messages take the most space. Takes time for each queue.
    pub fn largest_backlog(&self) -> Option<Backlog> {
        Backlog::largest(self.live_queues(), &self.topics)
    }

    fn view_queue(&self, queue: &Queue) -> QueueView {
        let declaration = self.declarations.get(ObjectId::Queue(queue.id()));

        queue.view(self.stats_of(queue), declaration, &self.topics, &self.consumers)
    }
}
