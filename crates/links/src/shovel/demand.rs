//! Decides how many messages a shovel takes. A shovel on demand looks at its local queue, and any other takes all.

use super::source::PREFETCH_DEFAULT;
use crate::definition::shovel::Shovel;
use quorate_broker::LinkTerm;

/// What the destination needs at one moment.
#[derive(Clone, Copy, Default)]
pub(super) struct Demand {
    /// Whether the queue has a consumer, or a worker that polls.
    pub(super) has_workers: bool,
    /// The most messages that may wait in the queue. The shovel holds at most as many again.
    pub(super) capacity: usize,
    /// Number of messages that the queue can take now.
    pub(super) room: usize,
    /// Whether the queue expires when it is unused. The source then probably does so too.
    expires: bool,
    /// Whether the queue would keep any number of messages for any time.
    keeps_all: bool,
}

impl Demand {
    pub(super) fn of(shovel: &Shovel, term: &LinkTerm) -> Self {
        let Some(queue) = shovel.destination.queue().filter(|_| shovel.source.on_demand) else {
            return Self {
                has_workers: true,
                capacity: usize::MAX,
                room: usize::MAX,
                expires: false,
                keeps_all: true,
            };
        };
        let prefetch = shovel.source.prefetch.unwrap_or(PREFETCH_DEFAULT);
        let now = term.now();

        let demand = term.read(|shard| {
            let state = shard.queue_state(queue)?;
            let capacity = shard.capacity_on_demand(queue, prefetch.into(), now);

            Some(Self {
                has_workers: shard.has_demand(queue, now),
                capacity: capacity.try_into().ok()?,
                room: capacity.saturating_sub(state.ready).try_into().ok()?,
                expires: state.config.lifetime.expires_after.is_some(),
                keeps_all: state.config.ttl.or(state.config.lifetime.expires_after).is_none()
                    && state.config.backlog.messages_max.or(state.config.backlog.bytes_max).is_none(),
            })
        });
        demand.flatten().unwrap_or_default()
    }

    /// Number of held messages to store now. Without workers they would return to the source, and RabbitMQ counts each return towards
    /// its delivery limit.
    pub(super) fn room_for_held(self, is_return_free: bool) -> usize {
        if self.has_workers || is_return_free || !self.keeps_all { self.room } else { usize::MAX }
    }

    /// A source that expires keeps its consumer for as long as the workers would have kept it alive.
    pub(super) fn needs_consumer(self) -> bool {
        self.has_workers && (self.room > 0 || self.expires)
    }
}
