//! Turns the packets of an open connection into requests.

use super::answers::{Unanswered, ack_kind};
use super::closing::Farewell;
use super::system_topics::is_state_of_bridge;
use super::{Connection, Failure, State};
use crate::Request;
use crate::codec::{
    Ack, AckKind, FixedHeader, Packet, Property, Publish, Qos, ReasonCode, Subscribe, Unsubscribe, Version,
};
use crate::message::forwarded_properties;
use bytes::BytesMut;
use quorate_types::mqtt::{self, SubscriptionOptions, TopicFilter, TopicPath};
use quorate_types::{Reason, Refusal};

/// The largest packet: a payload of 16 MiB, as in AMQP, and the longest properties.
pub(super) const PACKET_BYTES_MAX: u32 = (16 << 20) + (257 << 10);

/// The highest topic alias. The names of that many aliases take at most 20 KiB.
pub(super) const TOPIC_ALIAS_MAX: u16 = 64;

impl Connection {
    /// Passes in bytes from the client.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.has_received = true;
        self.input.extend_from_slice(bytes);

        let result = match self.state {
            State::AwaitingConnect => self.read_connect(),
            _ => self.read_packets(),
        };
        if let Err(farewell) = result {
            self.fail(farewell.code, farewell.text);
        }

        // An idle connection keeps no buffer, and the rest of a read does not keep the packets before it.
        if self.input.len() <= bytes.len() {
            self.input = BytesMut::from(&self.input[..]);
        }
    }

    fn read_packets(&mut self) -> Result<(), Farewell> {
        let version = self.output.version();

        while self.is_open()
            && let Some(FixedHeader { packet_bytes, .. }) = self.next_header()?
        {
            if packet_bytes > PACKET_BYTES_MAX as usize {
                let text = format!("a packet has {packet_bytes} bytes; the limit is {PACKET_BYTES_MAX}");
                return Err(Farewell::new(ReasonCode::PACKET_TOO_LARGE, text));
            }

            match Packet::decode(&mut self.input, version)? {
                None => break,
                Some(Packet::Publish(publish)) => self.publish(publish, packet_bytes)?,
                Some(Packet::Ack(ack)) => self.requests.push_ack(ack_of(&ack)),
                Some(Packet::Subscribe(subscribe)) => self.subscribe(subscribe, packet_bytes)?,
                Some(Packet::Unsubscribe(unsubscribe)) => self.unsubscribe(&unsubscribe, packet_bytes),
                Some(Packet::PingReq) => self.output.send(&Packet::PingResp),
                Some(Packet::Disconnect(disconnect)) => self.accept_disconnect(&disconnect)?,
                Some(other) => {
                    let text = format!("the client has sent an unexpected {}", other.name());
                    return Err(Farewell::new(ReasonCode::PROTOCOL_ERROR, text));
                }
            }
        }
        Ok(())
    }

    fn next_header(&mut self) -> Result<Option<FixedHeader>, Farewell> {
        // In MQTT 3.1, a repeated `PUBREL`, `SUBSCRIBE` or `UNSUBSCRIBE` has the flag DUP.
        if self.variant.is_legacy
            && let Some(first @ (0x6A | 0x8A | 0xAA)) = self.input.first_mut()
        {
            *first &= !0x08;
        }
        Ok(FixedHeader::decode(&self.input, self.output.version())?)
    }

    fn publish(&mut self, packet: Publish, packet_bytes: usize) -> Result<(), Farewell> {
        let alias = alias_of(&packet)?;
        let Publish { payload, qos, retain, packet_id, dup, .. } = packet;

        let topic = if packet.topic.is_empty() {
            let known = alias.and_then(|alias| self.topic_aliases.get(&alias));
            let text = "a message has neither a topic name nor a known topic alias";
            known.cloned().ok_or_else(|| Farewell::new(ReasonCode::PROTOCOL_ERROR, text))?
        } else {
            match self.parse_name(&packet.topic, alias) {
                Ok(topic) => topic,
                Err(refusal) if packet.topic.contains(['+', '#']) => {
                    return Err(Farewell::new(ReasonCode::TOPIC_NAME_INVALID, refusal.message));
                }
                Err(refusal) => return self.refuse_name(qos, packet_id, refusal),
            }
        };

        if mqtt::is_system_topic(topic.as_str()) {
            return self.refuse_system_topic(&topic, qos, packet_id);
        }

        let properties = forwarded_properties(&packet.properties);
        let message = mqtt::Message { topic, payload, qos, retain, properties };

        self.requests.push_publish(mqtt::Publish { message, packet_id, is_duplicate: dup }, packet_bytes);
        self.unanswered.push_back(Unanswered::Publish { qos, packet_id });
        Ok(())
    }

    /// The state of a bridge is acknowledged, and then ignored.
    fn refuse_system_topic(&mut self, topic: &TopicPath, qos: Qos, packet_id: u16) -> Result<(), Farewell> {
        let mut ack = Ack::new(ack_kind(qos), packet_id);

        if !is_state_of_bridge(topic.as_str()) {
            let text = "only the broker may publish below $SYS";
            self.failures.push(Failure::RefusedPublish(Refusal::new(Reason::PermissionDenied, text)));
            if qos > Qos::AtMostOnce && self.output.version() == Version::V3 {
                return Err(Farewell::new(ReasonCode::NOT_AUTHORIZED, text));
            }
            ack = self.refusal_of_message(qos, packet_id, ReasonCode::NOT_AUTHORIZED, text);
        }

        if qos > Qos::AtMostOnce {
            self.answer_in_turn(ack);
        }
        Ok(())
    }

    /// Also makes the alias stand for this name.
    fn parse_name(&mut self, name: &str, alias: Option<u16>) -> Result<TopicPath, Refusal> {
        let parsed = TopicPath::parse(name);

        match (alias, &parsed) {
            (Some(alias), Ok(topic)) => drop(self.topic_aliases.insert(alias, topic.clone())),
            (Some(alias), Err(_)) => drop(self.topic_aliases.remove(&alias)),
            (None, _) => {}
        }
        parsed.map_err(|error| Refusal::invalid(format!("invalid topic name: {error}")))
    }

    /// Refuses a name that MQTT allows, but that cannot be a routing key. After a `DISCONNECT`, the client would send the message
    /// again forever, so it gets an acknowledgement with an error where one exists.
    fn refuse_name(&mut self, qos: Qos, packet_id: u16, refusal: Refusal) -> Result<(), Farewell> {
        let farewell = Farewell::new(ReasonCode::TOPIC_NAME_INVALID, refusal.message.clone());
        self.failures.push(Failure::RefusedPublish(refusal));

        if qos == Qos::AtMostOnce || self.output.version() == Version::V3 {
            return Err(farewell);
        }
        let ack = self.refusal_of_message(qos, packet_id, farewell.code, &farewell.text);
        self.answer_in_turn(ack);
        Ok(())
    }

    fn subscribe(&mut self, packet: Subscribe, packet_bytes: usize) -> Result<(), Farewell> {
        let identifier = packet.properties.iter().find_map(|property| match property {
            Property::SubscriptionId(identifier) => Some(identifier),
            _ => None,
        });

        let mut subscriptions = Vec::new();
        let mut known = Vec::new();
        let mut system = Vec::new();
        for subscription in packet.subscriptions {
            let filter = self.parse_filter(&subscription.filter);
            known.push(known_code(filter.as_ref()));
            let Some(filter) = filter else { continue };
            if mqtt::is_system_topic(filter.pattern()) {
                system.push(filter);
                continue;
            }

            if subscription.no_local && filter.group().is_some() {
                return Err(Farewell::new(
                    ReasonCode::PROTOCOL_ERROR,
                    "a shared subscription cannot have no-local",
                ));
            }

            let options = SubscriptionOptions {
                qos: subscription.qos,
                no_local: subscription.no_local || self.variant.is_bridge,
                retain_as_published: subscription.retain_as_published || self.variant.is_bridge,
                identifier,
            };
            subscriptions.push(mqtt::Subscription {
                filter,
                options,
                retain_handling: subscription.retain_handling,
            });
        }

        self.requests.push(Request::Subscribe(subscriptions), packet_bytes);
        self.unanswered.push_back(Unanswered::Filters { packet_id: packet.packet_id, known, system });
        Ok(())
    }

    fn unsubscribe(&mut self, packet: &Unsubscribe, packet_bytes: usize) {
        let parsed: Vec<Option<TopicFilter>> =
            packet.filters.iter().map(|text| self.parse_filter(text)).collect();
        let known = parsed.iter().map(|filter| known_code(filter.as_ref())).collect();
        let filters = parsed.into_iter().flatten().filter(|filter| known_code(Some(filter)).is_none());

        self.requests.push(Request::Unsubscribe(filters.collect()), packet_bytes);
        self.unanswered.push_back(Unanswered::Filters {
            packet_id: packet.packet_id,
            known,
            system: Vec::new(),
        });
    }

    /// Of thousands of invalid filters in one read, only the first is reported.
    fn parse_filter(&mut self, text: &str) -> Option<TopicFilter> {
        let parsed = TopicFilter::parse(text);

        if let Err(error) = &parsed
            && self.failures.is_empty()
        {
            self.failures
                .push(Failure::RefusedRequest(Refusal::invalid(format!("invalid topic filter: {error}"))));
        }
        parsed.ok()
    }
}

/// The answer for a filter that is invalid or below `$SYS`, and so does not reach the session.
fn known_code(filter: Option<&TopicFilter>) -> Option<ReasonCode> {
    match filter {
        Some(filter) => mqtt::is_system_topic(filter.pattern()).then_some(ReasonCode::SUCCESS),
        None => Some(ReasonCode::TOPIC_FILTER_INVALID),
    }
}

/// Returns the topic alias, and refuses the property that only a server may send.
fn alias_of(packet: &Publish) -> Result<Option<u16>, Farewell> {
    let mut found = None;

    for property in packet.properties.iter() {
        match property {
            Property::TopicAlias(alias) if alias > TOPIC_ALIAS_MAX => {
                let text = format!("the topic alias is {alias}; the limit is {TOPIC_ALIAS_MAX}");
                return Err(Farewell::new(ReasonCode::TOPIC_ALIAS_INVALID, text));
            }
            Property::TopicAlias(alias) => found = Some(alias),
            Property::SubscriptionId(_) => {
                let text = "a client's message has a subscription identifier";
                return Err(Farewell::new(ReasonCode::PROTOCOL_ERROR, text));
            }
            _ => {}
        }
    }
    Ok(found)
}

fn ack_of(ack: &Ack) -> mqtt::Ack {
    match ack.kind {
        AckKind::PubAck => mqtt::Ack::Accepted(ack.packet_id),
        // The client has refused the message, which ends its transfer (§4.3.3).
        AckKind::PubRec if ack.code.is_error() => mqtt::Ack::Accepted(ack.packet_id),
        AckKind::PubRec => mqtt::Ack::Received(ack.packet_id),
        AckKind::PubRel => mqtt::Ack::Released(ack.packet_id),
        AckKind::PubComp => mqtt::Ack::Completed(ack.packet_id),
    }
}
