//! Turns the node's answers into packets. The client receives them in the order of its own packets (§4.6).

use super::Connection;
use super::output::code_for;
use crate::codec::{Ack, AckKind, Packet, Qos, ReasonCode, SubAck, Version};
use quorate_types::Refusal;
use quorate_types::mqtt::{AckReply, TopicFilter};

/// A packet of the client whose answer is not sent yet.
#[derive(Debug)]
pub(super) enum Unanswered {
    Publish {
        qos: Qos,
        packet_id: u16,
    },
    /// A `SUBSCRIBE` or `UNSUBSCRIBE`. The node answers only for the filters whose codes are not known yet.
    Filters {
        packet_id: u16,
        known: Vec<Option<ReasonCode>>,
        /// The new subscriptions below `$SYS`.
        system: Vec<TopicFilter>,
    },
    /// The answer is known, and waits for the earlier ones.
    Known(Box<Ack>),
}

impl Connection {
    /// Answers [`crate::Request::Publish`], with one result for each message. A success means that a majority has stored it.
    pub fn published(&mut self, results: Vec<Result<(), Refusal>>) {
        for result in results {
            let Some(Unanswered::Publish { qos, packet_id }) = self.unanswered.pop_front() else {
                return debug_assert!(self.is_closed(), "a result has no message");
            };

            match result {
                _ if qos == Qos::AtMostOnce => {}
                Ok(()) => self.output.send(&Packet::Ack(Ack::new(ack_kind(qos), packet_id))),
                // The only way to refuse a message in MQTT 3.1.1.
                Err(_) if self.output.version() == Version::V3 => return self.close(None),
                Err(refusal) => {
                    let code = code_for(&refusal, |code| AckKind::PubAck.allows(code));
                    let ack = self.refusal_of_message(qos, packet_id, code, &refusal.message);
                    self.output.send(&Packet::Ack(ack));
                }
            }
            self.send_known_answers();
        }

        self.requests.finish_oldest();
    }

    /// Answers [`crate::Request::Subscribe`], with the granted QoS of each filter.
    pub fn subscribed(&mut self, results: Vec<Result<Qos, Refusal>>) {
        let is_allowed = |code| SubAck::allows_error(code) || code == ReasonCode::QUOTA_EXCEEDED;
        let codes = results.into_iter().map(|result| match result {
            Ok(qos) => ReasonCode(qos.number()),
            Err(refusal) => code_for(&refusal, is_allowed),
        });

        self.answer_filters(Packet::SubAck, codes);
    }

    /// Answers [`crate::Request::Unsubscribe`]. Each result says whether the session had the filter.
    pub fn unsubscribed(&mut self, results: Vec<Result<bool, Refusal>>) {
        let codes = results.into_iter().map(|result| match result {
            Ok(true) => ReasonCode::SUCCESS,
            Ok(false) => ReasonCode::NO_SUBSCRIPTION_EXISTED,
            Err(refusal) => code_for(&refusal, SubAck::allows_error),
        });

        self.answer_filters(Packet::UnsubAck, codes);
    }

    /// Sends the next steps of transfers with QoS 2.
    pub fn acknowledged(&mut self, replies: &[AckReply]) {
        if self.is_closed() {
            return;
        }

        for reply in replies {
            self.output.send(&Packet::Ack(match *reply {
                AckReply::Release(packet_id) => Ack::new(AckKind::PubRel, packet_id),
                AckReply::Complete(packet_id) => Ack::new(AckKind::PubComp, packet_id),
            }));
        }
    }

    pub(super) fn refusal_of_message(&self, qos: Qos, packet_id: u16, code: ReasonCode, text: &str) -> Ack {
        let properties =
            if self.output.explains_acks { self.output.reason_string(text) } else { Default::default() };
        Ack { kind: ack_kind(qos), packet_id, code, properties }
    }

    /// Sends the acknowledgement after the answers to all earlier packets.
    pub(super) fn answer_in_turn(&mut self, ack: Ack) {
        self.unanswered.push_back(Unanswered::Known(Box::new(ack)));
        self.send_known_answers();
    }

    fn answer_filters(&mut self, packet: fn(SubAck) -> Packet, mut codes: impl Iterator<Item = ReasonCode>) {
        let Some(Unanswered::Filters { packet_id, known, system }) = self.unanswered.pop_front() else {
            return debug_assert!(self.is_closed(), "the results have no filters");
        };

        let codes = known.into_iter().filter_map(|known| known.or_else(|| codes.next()));
        self.output.send(&packet(SubAck { packet_id, codes: codes.collect(), ..SubAck::default() }));
        self.send_system_values(&system);

        self.send_known_answers();
        self.requests.finish_oldest();
    }

    fn send_known_answers(&mut self) {
        while let Some(Unanswered::Known(ack)) = self.unanswered.front() {
            self.output.send(&Packet::Ack(Ack::clone(ack)));
            self.unanswered.pop_front();
        }

        if self.unanswered.is_empty() {
            self.unanswered.shrink_to(4);
        }
    }
}

/// The first answer to a message with QoS 1 or 2.
pub(super) fn ack_kind(qos: Qos) -> AckKind {
    if qos == Qos::ExactlyOnce { AckKind::PubRec } else { AckKind::PubAck }
}
