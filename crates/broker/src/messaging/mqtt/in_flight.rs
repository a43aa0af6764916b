//! The deliveries with QoS 1 and 2 that a client has not completed, by their packet identifiers.

use super::pace::Pace;
use quorate_machine::{
    HandshakeStep, PermissionsChecksum, SESSION_PACKET_IDS, Settlement, UnknownIds, Verdict,
    session_packet_id,
};
use quorate_types::ConsumerId;
use quorate_types::mqtt::{Ack, AckReply, Qos};
use std::collections::BTreeMap;

/// The most incomplete deliveries, whatever the client allows. The connection then always finds a spare identifier.
const LIMIT_MAX: u16 = 2_000;

/// The lease of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leased {
    pub(super) consumer: ConsumerId,
    pub(super) position: u64,
    pub(super) attempt: u32,
}

impl Leased {
    fn to_settlement(self, verdict: Verdict) -> Settlement {
        let Self { position, attempt, .. } = self;

        Settlement { first: position, last: position, attempt, verdict, failure: None }
    }
}

/// The packet for which a delivery waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaited {
    Ack,
    Receipt,
    Completion,
}

/// The incomplete deliveries of one connection.
#[derive(Debug)]
pub(super) struct InFlight {
    deliveries: BTreeMap<u16, (Leased, Awaited)>,
    limit: u16,
    qos_2_limit: u16,
    pace: Pace,
    /// Number of `deliveries` with QoS 2.
    qos_2_count: usize,
    /// The QoS of the last delivery from the session.
    last_qos: Qos,
    /// Number of incomplete deliveries of each consumer.
    counts: BTreeMap<ConsumerId, u32>,
    /// The highest position of the session that was considered for a delivery.
    newest: u64,
    pub(super) unknown_ids: UnknownIds,
    /// The last identifier of the block that is being released.
    clearing: Option<u16>,
    /// The positions of parked messages with QoS 2 that an earlier connection may have sent, by their identifiers.
    parked: BTreeMap<u16, u64>,
}

/// The operations that some acknowledgements need.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Acknowledged {
    pub(super) acks: BTreeMap<ConsumerId, Vec<Settlement>>,
    pub(super) steps: Vec<HandshakeStep>,
    /// The acks that the steps imply.
    pub(super) receipts: Vec<Settlement>,
    /// The packets that may be sent when the steps are applied.
    pub(super) replies: Vec<AckReply>,
    /// Whether an identifier has become free that may soon be needed again. That must be durable before its next use.
    pub(super) frees_old_id: bool,
}

impl Acknowledged {
    /// Settles a message, together with the previous one if it follows that.
    pub(super) fn settle(&mut self, leased: Leased, verdict: Verdict) {
        let Leased { consumer, position, attempt } = leased;
        let acks = self.acks.entry(consumer).or_default();

        match acks.last_mut() {
            Some(range)
                if range.last + 1 == position && range.attempt == attempt && range.verdict == verdict =>
            {
                range.last = position
            }
            _ => acks.push(leased.to_settlement(verdict)),
        }
    }
}

impl InFlight {
    pub(super) fn new(receive_maximum: u16, qos_2_limit: u16) -> Self {
        Self {
            deliveries: BTreeMap::new(),
            limit: receive_maximum.clamp(1, LIMIT_MAX),
            qos_2_limit,
            pace: Pace::new(qos_2_limit),
            qos_2_count: 0,
            last_qos: Qos::AtLeastOnce,
            counts: BTreeMap::new(),
            newest: 0,
            unknown_ids: UnknownIds::default(),
            clearing: None,
            parked: BTreeMap::new(),
        }
    }

    pub(super) fn limit(&self) -> u16 {
        self.limit
    }

    /// Number of further deliveries that may begin.
    pub(super) fn room(&self) -> usize {
        usize::from(self.limit).saturating_sub(self.count()).min(self.pace.room())
    }

    pub(super) fn count(&self) -> usize {
        self.deliveries.len()
    }

    /// The same if they have the QoS of the last one.
    pub(super) fn expected_room(&self) -> usize {
        self.room_for(self.last_qos)
    }

    fn room_for(&self, qos: Qos) -> usize {
        let for_qos_2 = usize::from(self.qos_2_limit).saturating_sub(self.qos_2_count);

        if qos == Qos::ExactlyOnce { self.room().min(for_qos_2) } else { self.room() }
    }

    pub(super) fn count_of(&self, consumer: ConsumerId) -> u32 {
        self.counts.get(&consumer).copied().unwrap_or(0)
    }

    /// Whether the identifier of a position in the session is free.
    pub(super) fn is_free(&mut self, position: u64) -> bool {
        self.newest = self.newest.max(position);
        !self.deliveries.contains_key(&session_packet_id(position))
    }

    /// Begins a delivery from the session's own queue, and returns its identifier. `None` if that is in use, and no other may
    /// replace it, or if there is no room.
    pub(super) fn begin(&mut self, leased: Leased, qos: Qos) -> Option<u16> {
        self.last_qos = qos;
        if self.room_for(qos) == 0 {
            return None;
        }
        if !self.is_free(leased.position) {
            return (qos != Qos::ExactlyOnce).then(|| self.begin_with_spare_id(leased, ""));
        }

        let packet_id = session_packet_id(leased.position);
        self.add(packet_id, leased, if qos == Qos::ExactlyOnce { Awaited::Receipt } else { Awaited::Ack });
        Some(packet_id)
    }

    /// Begins a delivery with QoS 1, and returns its identifier, which the virtual host does not remember.
    ///
    /// It follows from the filter of a shared subscription and the position. After a reconnect, a late acknowledgement could
    /// otherwise remove another message.
    pub(super) fn begin_with_spare_id(&mut self, leased: Leased, filter: &str) -> u16 {
        let number = leased.position.wrapping_add(crc32c::crc32c(filter.as_bytes()).into());
        let mut packet_id =
            SESSION_PACKET_IDS + session_packet_id(number % u64::from(u16::MAX - SESSION_PACKET_IDS));

        while self.deliveries.contains_key(&packet_id) {
            packet_id = packet_id.checked_add(1).unwrap_or(SESSION_PACKET_IDS + 1);
        }
        self.add(packet_id, leased, Awaited::Ack);
        packet_id
    }

    /// Records a delivery that the client has received on an earlier connection.
    pub(super) fn await_completion(&mut self, consumer: ConsumerId, position: u64) {
        let leased = Leased { consumer, position, attempt: 0 };

        self.add(session_packet_id(position), leased, Awaited::Completion);
    }

    /// `None` while the identifier of a position is one of the [`UnknownIds`]. The first call releases its block.
    pub(super) fn clear_id(&mut self, position: u64, out: &mut Acknowledged) -> Option<()> {
        let Some(block) = self.unknown_ids.block_of(session_packet_id(position)) else { return Some(()) };

        if self.clearing.is_none() {
            let unreleased =
                block.filter(|id| !matches!(self.deliveries.get(id), Some((_, Awaited::Completion))));
            self.clearing = Some(unreleased.clone().next_back()?);
            out.steps.push(HandshakeStep::Clearing);
            out.replies.extend(unreleased.map(AckReply::Release));
        }
        None
    }

    /// Parks a message. If the client may remember its identifier, that stays unreleased, so that a later delivery is no duplicate.
    pub(super) fn park(
        &mut self,
        leased: Leased,
        permissions: PermissionsChecksum,
        has_qos_2: bool,
        out: &mut Acknowledged,
    ) {
        if has_qos_2 && leased.attempt > 1 {
            self.parked.insert(session_packet_id(leased.position), leased.position);
        }
        out.settle(leased, Verdict::Park(permissions));
    }

    /// `None` if another, parked message has the identifier of this one. That identifier is released first, or the client could
    /// discard this message.
    pub(super) fn clear_parked_id(&mut self, leased: Leased, out: &mut Acknowledged) -> Option<()> {
        let packet_id = session_packet_id(leased.position);
        let other = self.parked.remove(&packet_id).filter(|position| *position != leased.position);
        let Some(position) = other else { return Some(()) };

        self.await_completion(leased.consumer, position);
        out.replies.push(AckReply::Release(packet_id));
        None
    }

    /// Skips or denies a message with QoS 2, and releases its identifier, which the client may remember from an earlier connection.
    pub(super) fn settle_and_release(&mut self, leased: Leased, verdict: Verdict, out: &mut Acknowledged) {
        let packet_id = session_packet_id(leased.position);
        let step = if verdict == Verdict::Deny { HandshakeStep::Denied } else { HandshakeStep::Skipped };

        self.add(packet_id, leased, Awaited::Completion);
        out.steps.push(step(leased.position));
        out.receipts.push(leased.to_settlement(verdict));
        out.replies.push(AckReply::Release(packet_id));
    }

    /// Adds the effects of an acknowledgement to `out`.
    ///
    /// One with an unknown identifier has none. It may repeat an answer from an earlier connection, and a `PUBREL` would then
    /// make the client take the redelivery for a new message.
    pub(super) fn acknowledge(&mut self, ack: Ack, out: &mut Acknowledged) {
        let (Ack::Accepted(packet_id)
        | Ack::Received(packet_id)
        | Ack::Completed(packet_id)
        | Ack::Released(packet_id)) = ack;

        match (ack, self.deliveries.get(&packet_id).copied()) {
            (Ack::Completed(_), _) if self.clearing == Some(packet_id) => {
                self.clearing = None;
                self.unknown_ids.clear(packet_id);
                out.steps.push(HandshakeStep::Cleared(packet_id));
                out.frees_old_id = true;
            }
            (Ack::Released(_), _) => {
                out.steps.push(HandshakeStep::Released(packet_id));
                out.replies.push(AckReply::Complete(packet_id));
            }
            (Ack::Accepted(_), Some((leased, Awaited::Ack | Awaited::Receipt))) => {
                self.remove(packet_id, leased);
                out.settle(leased, Verdict::Ack);
            }
            (Ack::Received(_), Some((leased, Awaited::Receipt | Awaited::Completion))) => {
                self.deliveries.insert(packet_id, (leased, Awaited::Completion));
                out.steps.push(HandshakeStep::Received(leased.position));
                out.receipts.push(leased.to_settlement(Verdict::Ack));
                out.replies.push(AckReply::Release(packet_id));
            }
            (Ack::Completed(_), Some((leased, Awaited::Completion))) => {
                self.remove(packet_id, leased);
                out.steps.push(HandshakeStep::Completed(leased.position));
                out.frees_old_id |= leased.attempt == 0
                    || self.newest.abs_diff(leased.position) > u64::from(SESSION_PACKET_IDS / 2);
            }
            _ => {}
        }
    }

    fn add(&mut self, packet_id: u16, leased: Leased, awaited: Awaited) {
        self.deliveries.insert(packet_id, (leased, awaited));
        self.pace.record_delivery(packet_id);
        self.qos_2_count += usize::from(awaited != Awaited::Ack);
        *self.counts.entry(leased.consumer).or_default() += 1;
    }

    fn remove(&mut self, packet_id: u16, leased: Leased) {
        let removed = self.deliveries.remove(&packet_id);
        self.pace.record_ack(packet_id);
        self.qos_2_count -= usize::from(removed.is_some_and(|(_, awaited)| awaited != Awaited::Ack));
        match self.counts.get_mut(&leased.consumer) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.counts.remove(&leased.consumer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leased(position: u64) -> Leased {
        Leased { consumer: ConsumerId::default(), position, attempt: 1 }
    }

    fn acknowledge(in_flight: &mut InFlight, acks: &[Ack]) -> Acknowledged {
        let mut out = Acknowledged::default();
        acks.iter().for_each(|ack| in_flight.acknowledge(*ack, &mut out));
        out
    }

    #[test]
    fn identifier_of_a_parked_message_is_released_only_for_another_message() {
        let mut in_flight = InFlight::new(10, 10);
        let mut out = Acknowledged::default();
        let repeated = Leased { attempt: 2, ..leased(0) };

        in_flight.park(repeated, PermissionsChecksum::default(), true, &mut out);
        assert_eq!(in_flight.clear_parked_id(repeated, &mut out), Some(()));
        assert_eq!(out.replies, []);

        in_flight.park(repeated, PermissionsChecksum::default(), true, &mut out);
        let later = leased(SESSION_PACKET_IDS.into());
        assert_eq!(in_flight.clear_parked_id(later, &mut out), None);
        assert_eq!(out.replies, [AckReply::Release(1)]);
        assert_eq!(in_flight.begin(later, Qos::ExactlyOnce), None);

        in_flight.acknowledge(Ack::Completed(1), &mut out);
        assert_eq!(in_flight.begin(later, Qos::ExactlyOnce), Some(1));
    }

    #[test]
    fn delivery_with_qos_2_takes_room_until_it_is_completed() {
        let mut in_flight = InFlight::new(1, 1);
        let id = in_flight.begin(leased(40_000), Qos::ExactlyOnce).unwrap();

        let received =
            acknowledge(&mut in_flight, &[Ack::Completed(id), Ack::Received(id), Ack::Accepted(id)]);
        assert_eq!(received.steps, [HandshakeStep::Received(40_000)]);
        assert_eq!(received.replies, [AckReply::Release(id)]);
        assert_eq!(in_flight.room(), 0);

        assert_eq!(
            acknowledge(&mut in_flight, &[Ack::Completed(id)]).steps,
            [HandshakeStep::Completed(40_000)]
        );
        assert_eq!(in_flight.room(), 1);
    }

    #[test]
    fn identifier_in_use_stops_only_a_delivery_with_qos_2() {
        let mut in_flight = InFlight::new(10, 10);
        let id = in_flight.begin(leased(0), Qos::ExactlyOnce).unwrap();
        let later = leased(SESSION_PACKET_IDS.into());

        assert!(in_flight.begin(later, Qos::AtLeastOnce) > Some(SESSION_PACKET_IDS));
        assert_eq!(in_flight.begin(later, Qos::ExactlyOnce), None);

        assert!(acknowledge(&mut in_flight, &[Ack::Received(id), Ack::Completed(id)]).frees_old_id);
        assert_eq!(in_flight.begin(later, Qos::ExactlyOnce), Some(id));
    }

    #[test]
    fn receipt_of_a_message_that_was_not_sent_again_yet_is_ignored() {
        assert_eq!(acknowledge(&mut InFlight::new(10, 10), &[Ack::Received(1)]), Acknowledged::default());
    }

    #[test]
    fn shared_identifiers_skip_those_in_use_and_those_of_the_session() {
        let mut in_flight = InFlight::new(10, 10);
        let held = in_flight.begin_with_spare_id(leased(0), "");

        for position in 1..70_000 {
            let id = in_flight.begin_with_spare_id(leased(position), "");
            assert!(id > SESSION_PACKET_IDS && id != held);
            acknowledge(&mut in_flight, &[Ack::Accepted(id)]);
        }
    }

    #[test]
    fn identifier_of_a_denied_message_is_released_before_its_next_use() {
        let mut in_flight = InFlight::new(10, 10);
        let mut out = Acknowledged::default();
        let next =
            Leased { consumer: ConsumerId::default(), position: SESSION_PACKET_IDS.into(), attempt: 1 };

        in_flight.settle_and_release(leased(0), Verdict::Deny, &mut out);
        assert_eq!(out.steps, [HandshakeStep::Denied(0)]);
        assert_eq!(out.replies, [AckReply::Release(1)]);
        assert_eq!(in_flight.begin(next, Qos::ExactlyOnce), None);

        in_flight.acknowledge(Ack::Completed(1), &mut out);
        assert_eq!(in_flight.begin(next, Qos::ExactlyOnce), Some(1));
    }
}
