//! Decides how many messages a shovel takes. A shovel on demand looks at its local queue, and any other takes all.
//!
//! A shovel on demand consumes only while its whole prefetch fits into that queue. It would otherwise hold messages, and return them
//! whenever the workers leave. RabbitMQ counts each return towards its delivery limit.

use super::source::PREFETCH_DEFAULT;
use super::traffic::Traffic;
use crate::definition::shovel::Shovel;
use quorate_broker::LinkTerm;

/// The needs of the destination at one moment.
#[derive(Clone, Copy, Default)]
pub(super) struct Demand {
    /// Whether the queue has a consumer, or a worker that polls.
    pub(super) has_workers: bool,
    /// The most messages that may wait in the queue. More would be evicted, or could expire.
    capacity: usize,
    /// Number of messages that the queue can take now.
    pub(super) room: usize,
    /// Whether the queue expires when it is unused. The source then probably does so too.
    expires: bool,
}

impl Demand {
    pub(super) fn of(shovel: &Shovel, term: &LinkTerm, traffic: &Traffic) -> Self {
        let Some(queue) = shovel.destination.queue().filter(|_| shovel.source.on_demand) else {
            return Self { has_workers: true, capacity: usize::MAX, room: usize::MAX, expires: false };
        };
        let prefetch = shovel.source.prefetch.unwrap_or(PREFETCH_DEFAULT);
        let now = term.now();

        let demand = term.read(|vhost| {
            let config = vhost.config_of_queue(queue)?;
            let limit = config.backlog;
            let by_size = limit.bytes_max.map(|max| max / traffic.message_bytes.max(1) as u64);
            let in_time = traffic
                .taken_in_time(config.ttl)
                .map(|count| count + vhost.free_credit_of(queue, prefetch.into(), now));
            let capacity = [limit.messages_max, by_size, in_time]
                .into_iter()
                .flatten()
                .fold(prefetch.into(), u64::min)
                .max(1);

            Some(Self {
                has_workers: vhost.has_demand(queue, now),
                capacity: capacity.try_into().ok()?,
                room: capacity.saturating_sub(vhost.ready_count(queue)?).try_into().ok()?,
                expires: config.lifetime.expires_after.is_some(),
            })
        });
        demand.flatten().unwrap_or_default()
    }

    /// The most messages that the source may deliver ahead.
    pub(super) fn prefetch(self) -> usize {
        let half = self.capacity.div_ceil(2);

        if self.room >= half { half } else { 0 }
    }

    /// A source that expires keeps its consumer for as long as the workers would have kept it alive.
    pub(super) fn needs_consumer(self) -> bool {
        self.has_workers && (self.prefetch() > 0 || self.expires)
    }
}
