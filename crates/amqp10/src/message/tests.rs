//! Tests and fuzz targets for the stored form and the two converters.

use super::sections::BodyKind;
use super::*;
use crate::codec::tests::{map, push_value};
use crate::codec::{ArrayBuilder, Builder, Field, Header, Properties, Section, Value};
use crate::connection::tests::{deliveries, settings, target};
use crate::fault::Fault;
use bytes::{Bytes, BytesMut};
use quorate_amqp::codec::{self as amqp091, TableBuilder};
use quorate_amqp::protocol::{Context, Message};
use quorate_amqp::{Deliveries, PublishOptions, SKELETON_FORMAT};
use quorate_fuzz::{Source, frozen_format, run};
use quorate_wire::MessageView;

fn context() -> Context {
    let mut context = Context::new(settings());

    context.user = "ann".to_owned();
    context
}

/// Publishes a message as the user `ann`.
fn store(encoded: &[u8]) -> Result<Bytes, Option<Fault>> {
    let mut context = context();
    let mut message = Message::new(target(None), "key", &mut context).unwrap();

    convert(&Sections::parse(encoded).map_err(|_| None)?, &mut message, &mut context)?;
    Ok(message.stored.into())
}

/// Stores what the channel of a link can store.
fn store_091(properties: amqp091::Properties<'_>, skeleton: &[u8], payload: &[u8]) -> Bytes {
    let mut message = Message::new(target(None), "key", &mut context()).unwrap();
    let mut encoded = BytesMut::new();

    properties.encode(&mut encoded);
    message.store_skeleton(skeleton);
    message.store_content(&encoded, &PublishOptions::default(), payload);
    message.stored.into()
}

/// Also checks that the delivery is a valid message.
fn deliver(stored: Bytes) -> Vec<u8> {
    let deliveries = Deliveries { messages: vec![stored], ..deliveries(0, 0) };
    let delivered = Encoder::default().encode(&deliveries, 0).unwrap().concat();

    BodyKind::of(Sections::parse(&delivered).unwrap().body).unwrap();
    delivered
}

/// The bare message and the footer.
fn bare(message: &[u8]) -> Vec<u8> {
    let sections = Sections::parse(message).unwrap();

    [sections.encoded_properties, sections.body].concat()
}

fn section(kind: Section, content: Value<'_>) -> BytesMut {
    let mut encoded = BytesMut::new();

    kind.write(content, &mut encoded);
    encoded
}

fn user_id(name: &str) -> BytesMut {
    let mut encoded = BytesMut::new();

    Properties { user_id: Value::Binary(name.as_bytes()), ..Properties::default() }.write(&mut encoded);
    encoded
}

fn random_message(source: &mut Source<'_>) -> Vec<u8> {
    let mut encoded = BytesMut::new();
    let mut id = Builder::default();
    push_value(source, 0, id.push("id"));

    Header { ttl: source.number().try_into().ok(), ..Header::default() }.write(&mut encoded);
    Section::DeliveryAnnotations.write(map(source, 0).map(), &mut encoded);
    Section::MessageAnnotations.write(map(source, 2).map(), &mut encoded);
    Properties {
        message_id: id.map().get("id"),
        reply_to: Value::string(&source.text()),
        ..Properties::default()
    }
    .write(&mut encoded);
    Section::ApplicationProperties.write(map(source, 1).map(), &mut encoded);

    if source.one_in(3) {
        Section::Value.write(map(source, 2).list(), &mut encoded);
    } else {
        (0..=source.below(3))
            .for_each(|_| Section::Data.write(Value::Binary(&source.bytes(20)), &mut encoded));
    }
    if source.boolean() {
        Section::Footer.write(map(source, 0).map(), &mut encoded);
    }
    encoded.into()
}

#[test]
fn empty_deaths_do_not_inflate_a_message() {
    let deaths = ArrayBuilder::maps((0..200).map(|_| Builder::default()));
    let mut annotations = Builder::default();
    annotations.insert(Value::symbol("x-opt-deaths"), deaths.array());

    let sections = [
        section(Section::MessageAnnotations, annotations.map()),
        section(Section::Data, Value::Binary(b"m")),
    ];
    let message = sections.concat();

    assert!(store(&message).unwrap().len() < 4 * message.len());
}

#[test]
fn data_sections_are_stored_once_as_the_payload() {
    let message =
        [section(Section::Data, Value::Binary(b"one ")), section(Section::Data, Value::Binary(b"two"))]
            .concat();

    let stored = store(&message).unwrap();

    let view = MessageView::parse(&stored).unwrap();
    assert_eq!(view.payload, b"one two");
    assert!(!view.amqp10.windows(3).any(|bytes| bytes == b"one"));
    assert_eq!(bare(&deliver(stored)), message);
}

#[test]
fn user_id_must_name_the_publisher_in_every_place() {
    let body = section(Section::Value, Value::Null);

    assert!(store(&[user_id("ann"), body.clone()].concat()).is_ok());
    assert!(store(&[user_id("bob"), body.clone()].concat()).is_err());
    assert!(store(&[user_id("ann"), user_id("bob"), body.clone()].concat()).is_err());
    assert!(store(&[body, user_id("bob")].concat()).is_err());
}

#[test]
fn skeleton_with_another_user_id_is_ignored() {
    let skeleton = [&[1], &user_id("bob")[..]].concat();
    let body = section(Section::Value, Value::Null);
    let by = |name: &'static [u8]| amqp091::Properties { user_id: Some(name), ..Default::default() };

    let honest = deliver(store_091(by(b"bob"), &skeleton, &body));
    let forged = deliver(store_091(by(b"ann"), &skeleton, &body));

    assert_eq!(bare(&honest), [user_id("bob"), body].concat());
    assert_eq!(Sections::parse(&forged).unwrap().user_id(), Ok(Some(&b"ann"[..])));
}

#[test]
fn encoded_body_with_properties_in_it_is_delivered_as_data() {
    let properties = amqp091::Properties { message_type: Some(b"amqp-1.0"), ..Default::default() };
    let payload = [user_id("bob"), section(Section::Value, Value::Null)].concat();

    let delivered = deliver(store_091(properties, &[], &payload));

    let sections = Sections::parse(&delivered).unwrap();
    assert_eq!(sections.user_id(), Ok(None));
    assert_eq!(BodyKind::of(sections.body), Ok(BodyKind::Data));
}

/// Has every section that a skeleton keeps, and the payload `one two`.
fn message_with_all_sections() -> Vec<u8> {
    let mut map = Builder::default();
    map.insert(Value::symbol("x-note"), Value::Uint(7));
    let mut application = Builder::default();
    application.insert(Value::string("colour"), Value::string("red"));

    let sections = [
        section(Section::MessageAnnotations, map.map()),
        user_id("ann"),
        section(Section::ApplicationProperties, application.map()),
        section(Section::Data, Value::Binary(b"one ")),
        section(Section::Data, Value::Binary(b"two")),
        section(Section::Footer, map.map()),
    ];
    sections.concat()
}

frozen_format!(
    amqp10_skeleton,
    write: || MessageView::parse(&store(&message_with_all_sections()).unwrap()).unwrap().amqp10.to_vec(),
    read: |bytes| {
        let properties = amqp091::Properties { user_id: Some(b"ann"), ..Default::default() };
        let delivered = deliver(store_091(properties, bytes, b"one two"));

        assert_eq!(bare(&delivered), bare(&message_with_all_sections()));
        assert_eq!(Sections::parse(&delivered).unwrap().annotations.get("x-note"), Value::Uint(7));
    },
);

#[test]
fn fuzz_amqp10_publish() {
    run!(|source, stats| {
        let mut message = random_message(source);
        assert_eq!(bare(&deliver(store(&message).unwrap())), bare(&message));
        stats.count_valid();

        source.damage(&mut message);
        let stored = store(&message);
        stats.count_damaged(stored.is_ok());

        if let Ok(stored) = stored {
            amqp091::Properties::decode(MessageView::parse(&stored).unwrap().amqp_properties).unwrap();
            assert_eq!(bare(&deliver(stored)), bare(&message));
        }
    });
}

/// For any stored input, a consumer receives a valid message with the `user-id` that the protocol has checked.
#[test]
fn fuzz_amqp10_delivery() {
    run!(|source, stats| {
        let stored = store(&random_message(source)).unwrap();
        let view = MessageView::parse(&stored).unwrap();
        stats.count_valid();

        let mut parts = [view.amqp_properties, view.amqp10, view.payload].map(<[u8]>::to_vec);
        let damaged = source.below(parts.len());
        source.damage(&mut parts[damaged]);
        // A newer format is refused before a delivery.
        parts[1].iter_mut().take(1).for_each(|format| *format = SKELETON_FORMAT.min(*format));
        let [properties, skeleton, payload] = &parts;

        let headers = TableBuilder::default();
        let fallback = amqp091::Properties { headers: Some(headers.table()), ..Default::default() };
        let properties = amqp091::Properties::decode(properties).unwrap_or(fallback);
        stats.count_damaged(skeleton::Skeleton::parse(skeleton, payload, properties.user_id).is_some());

        let delivered = deliver(store_091(properties, skeleton, payload));
        assert_eq!(
            Sections::parse(&delivered).unwrap().user_id(),
            Ok(properties.user_id.filter(|name| !name.is_empty()))
        );
    });
}
