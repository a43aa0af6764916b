//! The deliveries with QoS 1 and 2 that a client has not completed, by their packet identifiers.

use quorate_machine::{HandshakeStep, SESSION_PACKET_IDS, Settlement, Verdict, session_packet_id};
use quorate_types::ConsumerId;
use quorate_types::mqtt::{Ack, AckReply, Qos};
use std::collections::BTreeMap;

/// The most incomplete deliveries, whatever the client allows. Shared subscriptions then always find a free identifier.
const LIMIT_MAX: u16 = 10_000;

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
    last_shared_id: u16,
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
    pub(super) fn new(receive_maximum: u16) -> Self {
        Self {
            deliveries: BTreeMap::new(),
            limit: receive_maximum.clamp(1, LIMIT_MAX),
            last_shared_id: u16::MAX,
        }
    }

    pub(super) fn limit(&self) -> u16 {
        self.limit
    }

    /// Number of further deliveries that may begin.
    pub(super) fn room(&self) -> usize {
        usize::from(self.limit).saturating_sub(self.deliveries.len())
    }

    pub(super) fn has_deliveries_of(&self, consumer: ConsumerId) -> bool {
        self.deliveries.values().any(|(leased, _)| leased.consumer == consumer)
    }

    /// Begins a delivery from the session's own queue, and returns its identifier. The state machine leases a message only
    /// while that identifier is free.
    pub(super) fn begin(&mut self, leased: Leased, qos: Qos) -> u16 {
        let packet_id = session_packet_id(leased.position);
        let awaited = if qos == Qos::ExactlyOnce { Awaited::Receipt } else { Awaited::Ack };

        let former = self.deliveries.insert(packet_id, (leased, awaited));
        debug_assert!(former.is_none(), "the packet identifier {packet_id} is in use");
        packet_id
    }

    /// Begins a delivery from a shared subscription, and returns its identifier, which only this connection remembers.
    pub(super) fn begin_shared(&mut self, leased: Leased) -> u16 {
        loop {
            self.last_shared_id = self.last_shared_id.checked_add(1).unwrap_or(SESSION_PACKET_IDS + 1);

            if !self.deliveries.contains_key(&self.last_shared_id) {
                self.deliveries.insert(self.last_shared_id, (leased, Awaited::Ack));
                return self.last_shared_id;
            }
        }
    }

    /// Records a delivery that the client has received on an earlier connection.
    pub(super) fn await_completion(&mut self, consumer: ConsumerId, position: u64) {
        let leased = Leased { consumer, position, attempt: 0 };

        self.deliveries.insert(session_packet_id(position), (leased, Awaited::Completion));
    }

    /// Skips a message with QoS 2, and releases its identifier, which the client may remember from an earlier connection.
    pub(super) fn skip_and_release(&mut self, leased: Leased, out: &mut Acknowledged) {
        let packet_id = session_packet_id(leased.position);
        self.deliveries.insert(packet_id, (leased, Awaited::Completion));

        out.steps.push(HandshakeStep::Skipped(leased.position));
        out.receipts.push(leased.to_settlement(Verdict::Skip));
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
            (Ack::Released(_), _) => {
                out.steps.push(HandshakeStep::Released(packet_id));
                out.replies.push(AckReply::Complete(packet_id));
            }
            (Ack::Accepted(_), Some((leased, Awaited::Ack | Awaited::Receipt))) => {
                self.deliveries.remove(&packet_id);
                out.settle(leased, Verdict::Ack);
            }
            (Ack::Received(_), Some((leased, Awaited::Receipt | Awaited::Completion))) => {
                self.deliveries.insert(packet_id, (leased, Awaited::Completion));
                out.steps.push(HandshakeStep::Received(leased.position));
                out.receipts.push(leased.to_settlement(Verdict::Ack));
                out.replies.push(AckReply::Release(packet_id));
            }
            (Ack::Completed(_), Some((leased, Awaited::Completion))) => {
                self.deliveries.remove(&packet_id);
                out.steps.push(HandshakeStep::Completed(leased.position));
            }
            _ => {}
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
    fn delivery_with_qos_2_takes_room_until_it_is_completed() {
        let mut in_flight = InFlight::new(1);
        let id = in_flight.begin(leased(40_000), Qos::ExactlyOnce);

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
    fn receipt_of_a_message_that_was_not_sent_again_yet_is_ignored() {
        assert_eq!(acknowledge(&mut InFlight::new(10), &[Ack::Received(1)]), Acknowledged::default());
    }

    #[test]
    fn shared_identifiers_skip_those_in_use_and_those_of_the_session() {
        let mut in_flight = InFlight::new(10);
        let held = in_flight.begin_shared(leased(0));

        for position in 1..70_000 {
            let id = in_flight.begin_shared(leased(position));
            assert!(id > SESSION_PACKET_IDS && id != held);
            acknowledge(&mut in_flight, &[Ack::Accepted(id)]);
        }
    }
}
