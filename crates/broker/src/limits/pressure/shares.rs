//! Divides a node's memory among the virtual hosts.
//!
//! A virtual host may grow while its state is smaller than the memory that is still free below the limit. So one virtual host can take
//! half of the room, and it is stopped long before any smaller one. No setting is needed, and idle virtual hosts reserve nothing.
//! Switches divide their buffers in the same way (Choudhury and Hahne, *Dynamic Queue Length Thresholds*, 1998).

use super::Shortage;
use super::devices::Budgets;
use super::watermark::Watermark;

use quorate_machine::Footprint;

use tokio::sync::Semaphore;

use std::sync::Arc;

/// The smallest share. A state of this size is not the cause of a shortage.
const SMALL_STATE_BYTES: u64 = 4 << 20;

/// While memory is short, a virtual host may still add objects of this size. Many consumers declare a queue before they can
/// drain another.
pub(super) const RESERVE_BYTES: u64 = 2 << 20;

/// The reserve for the objects that the broker creates for consumers. It is larger, so that other objects cannot use it up.
pub(super) const CONSUMER_RESERVE_BYTES: u64 = 4 * RESERVE_BYTES;

/// While memory is short, a virtual host may still hold this many more copies of dead letters. As consumers remove them, more
/// are made.
const RESERVE_MESSAGES: u64 = 10_000;

/// The memory of a message in one queue, and the copies of its payload that exist until it is stored.
const ROUTE_BYTES: u64 = 64;
const PAYLOAD_COPIES: u64 = 3;

/// Unanswered publishes may reserve this fraction of a group's unused share. The other nodes admit publishes too.
const IN_FLIGHT_DIVISOR: u64 = 8;

/// They may always reserve this much, so that workers can drain a backlog at a useful rate.
const IN_FLIGHT_BYTES_MIN: u64 = 1 << 20;

/// New leases may take this fraction of their room between two measurements.
const LEASES_DIVISOR: u64 = 8;

/// The permits that stand for all of the room for publishes, whatever its current size.
const IN_FLIGHT_PERMITS: u32 = 1 << 24;

/// The room for the unanswered publishes of one group. A shortage is noticed only after they are applied, and a megabyte of small
/// messages to many queues can then take a gigabyte.
struct InFlight(Arc<Semaphore>);

impl Default for InFlight {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(IN_FLIGHT_PERMITS as usize)))
    }
}

/// The condition for submitting a publish.
pub(super) enum Reservation {
    /// Permits of the group's room for unanswered publishes.
    Permits { count: u32, room: Arc<Semaphore> },
    /// The end of the shortage, although the node has already accepted the publish.
    EndOfShortage,
}

/// One group's use of this node's memory.
#[derive(Default)]
pub(super) struct Share {
    /// The last measurement, plus the objects that were admitted since.
    pub(super) footprint: Footprint,
    pub(super) budgets: Budgets,
    in_flight: InFlight,
    /// The memory of the leases that were allowed since the last measurement.
    new_lease_bytes: u64,
    watermark: Watermark,
    is_critical: bool,
    /// The footprint when the current shortage of the group or the node began.
    at_shortage: Option<Footprint>,
}

impl Share {
    pub(super) fn record_footprint(&mut self, footprint: Footprint) {
        // Publishes that were under way must not use up the reserve. Delayed messages could then never reach their consumers.
        if let Some(before) = &mut self.at_shortage {
            let moved = footprint.moved.saturating_sub(self.footprint.moved);
            let copies = moved.saturating_mul(footprint.fan_out.max(2) - 1);
            before.messages +=
                footprint.messages.saturating_sub(self.footprint.messages).saturating_sub(copies);
        }

        self.footprint = footprint;
        self.new_lease_bytes = 0;
    }

    /// `free_bytes` is 0 while the node as a whole is short of memory.
    pub(super) fn update(&mut self, free_bytes: u64) {
        let bytes = self.footprint.bytes();

        self.watermark.check_max(bytes, free_bytes.max(SMALL_STATE_BYTES));
        self.is_critical = bytes / 2 > free_bytes.max(SMALL_STATE_BYTES);
        self.at_shortage = (self.watermark.is_tripped() || free_bytes == 0)
            .then(|| self.at_shortage.unwrap_or(self.footprint));
    }

    pub(super) fn shortage(&self) -> Shortage {
        Shortage { disk: false, memory: self.watermark.is_tripped(), critical: self.is_critical }
    }

    /// Counts new objects if there is room for them.
    pub(super) fn admit_objects(&mut self, bytes: u64, reserve_bytes: u64, free_bytes: u64) -> bool {
        let has_room = match self.at_shortage {
            Some(before) => self.footprint.object_bytes + bytes <= before.object_bytes + reserve_bytes,
            // The new objects also reduce the free memory.
            None => bytes <= reserve_bytes || self.footprint.bytes() + 2 * bytes <= free_bytes,
        };

        if has_room {
            self.footprint.object_bytes += bytes;
        }
        has_room
    }

    pub(super) fn reservation_for(&self, messages: u64, payload_bytes: u64, free_bytes: u64) -> Reservation {
        let route_bytes = messages * self.footprint.fan_out * ROUTE_BYTES;
        let is_cause = self.is_critical || (free_bytes == 0 && self.watermark.is_tripped());
        if route_bytes > IN_FLIGHT_BYTES_MIN && is_cause {
            return Reservation::EndOfShortage;
        }

        let unused = free_bytes.saturating_sub(self.footprint.bytes());
        let room = (unused / IN_FLIGHT_DIVISOR).max(IN_FLIGHT_BYTES_MIN);
        let bytes = (route_bytes + payload_bytes * PAYLOAD_COPIES).min(room);
        let count = u128::from(bytes) * u128::from(IN_FLIGHT_PERMITS) / u128::from(room);

        Reservation::Permits {
            count: u32::try_from(count).unwrap_or(IN_FLIGHT_PERMITS),
            room: Arc::clone(&self.in_flight.0),
        }
    }

    /// Reserves memory for up to `count` leases, and returns their number. Consumers must work during a shortage, so leases may
    /// grow until it is critical.
    pub(super) fn reserve_leases(&mut self, count: u64, free_bytes: u64) -> u64 {
        let critical_bytes = free_bytes.max(SMALL_STATE_BYTES).saturating_mul(2);
        // Each new byte also reduces the free memory, so it closes the gap by three.
        let room = critical_bytes.saturating_sub(self.footprint.bytes()) / 3;
        let unreserved = (room / LEASES_DIVISOR).saturating_sub(self.new_lease_bytes);
        let count = count.min(unreserved / Footprint::LEASE_BYTES);

        self.new_lease_bytes += count * Footprint::LEASE_BYTES;
        count
    }

    pub(super) fn may_multiply_messages(&self) -> bool {
        self.at_shortage.is_none_or(|before| self.footprint.messages < before.messages + RESERVE_MESSAGES)
    }

    /// By how much the virtual host can grow. Each new byte also reduces the free memory.
    pub(super) fn unused_bytes(&self, free_bytes: u64) -> u64 {
        free_bytes.saturating_sub(self.footprint.bytes()) / 2
    }
}
