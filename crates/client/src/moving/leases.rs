//! The deliveries that a move holds.

use crate::consumer::Delivery;
use crate::message::Message;
use std::collections::{BTreeMap, VecDeque};

/// A move takes no more deliveries while the waiting ones have this size, which also bounds the size of a commit.
const WAITING_BYTES_MAX: usize = 1 << 20;

/// The deliveries that are leased to a move. Dropping this value releases them, so that the move counts as no failed attempt.
#[derive(Debug, Default)]
pub(super) struct Leases {
    /// The deliveries of the current commit. They have the same shard and attach, so a lost connection ends all or none of them.
    pub(super) batch: Vec<Delivery>,
    /// The later deliveries, in order.
    waiting: VecDeque<Delivery>,
    waiting_bytes: usize,
    /// The deliveries that a topic has refused, by shard and position. They stay leased, so that they do not arrive again.
    skipped: BTreeMap<u32, BTreeMap<u64, Delivery>>,
}

impl Leases {
    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn has_room(&self) -> bool {
        self.waiting_bytes < WAITING_BYTES_MAX
    }

    pub(super) fn push(&mut self, delivery: Delivery) {
        self.waiting_bytes += size_of_delivery(&delivery);
        self.waiting.push_back(delivery);
    }

    /// Fills the empty batch with the first waiting delivery, and with later ones of the same attach.
    pub(super) fn fill_batch(&mut self, messages_max: usize) {
        let mut index = 0;

        while self.batch.len() < messages_max
            && let Some(next) = self.waiting.get(index)
        {
            if self.batch.first().is_some_and(|first| !first.has_attach_of(next)) {
                index += 1;
            } else if let Some(next) = self.waiting.remove(index) {
                self.waiting_bytes -= size_of_delivery(&next);
                self.batch.push(next);
            }
        }
    }

    /// Puts the batch back in front of the waiting deliveries.
    pub(super) fn undo_batch(&mut self) {
        while let Some(delivery) = self.batch.pop() {
            self.waiting_bytes += size_of_delivery(&delivery);
            self.waiting.push_front(delivery);
        }
    }

    /// Releases the batch, and the deliveries that would otherwise overtake it. All of them arrive again, in order.
    pub(super) fn release_batch(&mut self) {
        self.fill_batch(usize::MAX);
        self.batch.drain(..).for_each(|delivery| drop(delivery.release()));
    }

    /// Skips a delivery. It may be skipped already, because a lost connection delivers all held messages again.
    pub(super) fn skip(&mut self, mut delivery: Delivery) {
        // The payload is not needed to release the message.
        delivery.message = Message::default();
        self.skipped.entry(delivery.shard()).or_default().insert(delivery.position, delivery);
    }

    pub(super) fn skipped_on(&self, shard: u32) -> u32 {
        self.skipped.get(&shard).map_or(0, |skipped| u32::try_from(skipped.len()).unwrap_or(u32::MAX))
    }

    pub(super) fn skipped_count(&self) -> u64 {
        self.skipped.values().map(|skipped| skipped.len() as u64).sum()
    }
}

impl Drop for Leases {
    fn drop(&mut self) {
        let skipped = self.skipped.values().flat_map(BTreeMap::values);
        skipped.chain(&self.batch).chain(&self.waiting).for_each(|delivery| drop(delivery.release()));
    }
}

fn size_of_delivery(Delivery { message, .. }: &Delivery) -> usize {
    let headers: usize = message.headers.iter().map(|(name, value)| name.len() + value.len()).sum();

    size_of::<Delivery>() + message.payload.len() + message.amqp_properties.len() + headers
}
