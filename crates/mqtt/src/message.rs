//! Converts between the packets that carry a message, and the messages of a session.

use crate::codec::{self, Property, Publish};
use bytes::Bytes;
use quorate_types::mqtt::{Delivery, Message, Properties};

/// The properties that subscribers receive. The others concern only one connection.
pub(crate) fn forwarded_properties(encoded: &codec::Properties) -> Properties {
    let mut properties = Properties::default();

    for property in encoded.iter() {
        match property {
            Property::PayloadIsText(is_text) => properties.payload_format = Some(is_text.into()),
            Property::MessageExpiry(seconds) => properties.expiry_secs = Some(seconds),
            Property::ContentType(text) => properties.content_type = Some(text.to_owned()),
            Property::ResponseTopic(name) => properties.response_topic = Some(name.to_owned()),
            Property::CorrelationData(data) => {
                properties.correlation_data = Some(Bytes::copy_from_slice(data))
            }
            Property::User((name, value)) => {
                properties.user_properties.push((name.to_owned(), value.to_owned()))
            }
            _ => {}
        }
    }
    properties
}

/// The packet for a delivery.
pub(crate) fn packet_of(delivery: &Delivery) -> Publish {
    let Message { topic, payload, qos, retain, properties } = &delivery.message;

    let single = [
        properties.payload_format.map(|format| Property::PayloadIsText(format != 0)),
        properties.expiry_secs.map(Property::MessageExpiry),
        properties.content_type.as_deref().map(Property::ContentType),
        properties.response_topic.as_deref().map(Property::ResponseTopic),
        properties.correlation_data.as_deref().map(Property::CorrelationData),
    ];
    let pairs = properties
        .user_properties
        .iter()
        .map(|(name, value)| Property::User((name.as_str(), value.as_str())));
    let subscription_ids = delivery.subscription_ids.iter().copied().map(Property::SubscriptionId);

    Publish {
        topic: topic.as_str().to_owned(),
        payload: payload.clone(),
        qos: *qos,
        retain: *retain,
        dup: delivery.is_duplicate,
        packet_id: delivery.packet_id,
        properties: single.into_iter().flatten().chain(pairs).chain(subscription_ids).collect(),
    }
}
