//! Fuzz targets for the decoders. A decoder must not panic or allocate.

use super::method::{BasicConsume, BasicPublish, ConnectionStartOk, QueueDeclare};
use super::{Frame, LongString, Method, Properties, TableBuilder, Value};
use bytes::BytesMut;
use quorate_fuzz::{Source, peak_bytes, run};

const FRAME_MAX: usize = 8_192;

/// Generates a table with at most `depth` levels of nested tables.
pub(crate) fn table(source: &mut Source<'_>, depth: u8) -> TableBuilder {
    let mut builder = TableBuilder::default();
    for _ in 0..source.below(4) {
        let name = source.text();
        match source.below(7) {
            0 => builder.push(&name, Value::Void),
            1 => builder.push(&name, Value::Bool(source.boolean())),
            2 => builder.push(&name, Value::Integer(source.number().cast_signed())),
            3 => builder.push(&name, Value::Timestamp(source.number())),
            4 => builder.push(&name, Value::Decimal { scale: source.byte(), digits: source.byte().into() }),
            5 if depth > 0 => builder.push(&name, Value::Table(table(source, depth - 1).table())),
            _ => builder.push(&name, Value::String(&source.bytes(20))),
        };
    }
    builder
}

fn method_frame(source: &mut Source<'_>) -> Vec<u8> {
    let name = source.bytes(20);
    let builder = table(source, 2);
    let arguments = builder.table();
    let flag = source.boolean();

    let method = match source.below(4) {
        0 => Method::from(QueueDeclare { queue: &name, exclusive: flag, arguments, ..Default::default() }),
        1 => BasicConsume { consumer_tag: &name, no_ack: flag, arguments, ..Default::default() }.into(),
        2 => BasicPublish { routing_key: &name, mandatory: flag, ..Default::default() }.into(),
        _ => {
            let response = LongString(&name);
            ConnectionStartOk { client_properties: arguments, response, ..Default::default() }.into()
        }
    };

    let mut frame = BytesMut::new();
    method.encode(source.byte().into(), &mut frame);
    assert_eq!(decode_method(&frame), Some(method));
    frame.into()
}

fn decode_method(bytes: &[u8]) -> Option<Method<'_>> {
    let frame = Frame::decode(bytes, FRAME_MAX).ok()??;
    Method::decode(frame.payload).ok()
}

#[test]
fn fuzz_frame() {
    run!(|source, stats| {
        let mut bytes = method_frame(source);
        stats.count_valid();

        source.damage(&mut bytes);
        let (method, peak) = peak_bytes(|| decode_method(&bytes));
        assert_eq!(peak, 0, "decoding must not allocate");
        stats.count_damaged(method.is_some());

        if let Some(method) = method {
            let mut encoded = BytesMut::new();
            method.encode(1, &mut encoded);
            assert_eq!(decode_method(&encoded), Some(method));
        }
    });
}

#[test]
fn fuzz_properties() {
    run!(|source, stats| {
        let headers = table(source, 3);
        let text = source.bytes(20);
        let properties = Properties {
            content_type: source.boolean().then_some(&text),
            headers: source.boolean().then_some(headers.table()),
            priority: source.boolean().then(|| source.byte()),
            timestamp: source.boolean().then(|| source.number()),
            cluster_id: source.boolean().then_some(&text),
            ..Properties::default()
        };
        let mut encoded = BytesMut::new();
        properties.encode(&mut encoded);
        assert_eq!(Properties::decode(&encoded), Ok(properties));
        stats.count_valid();

        let mut bytes = Vec::from(encoded);
        source.damage(&mut bytes);
        let (decoded, peak) = peak_bytes(|| Properties::decode(&bytes));
        assert_eq!(peak, 0, "decoding must not allocate");
        stats.count_damaged(decoded.is_ok());

        if let Ok(properties) = decoded {
            let mut encoded = BytesMut::new();
            properties.encode(&mut encoded);
            assert_eq!(encoded, bytes, "properties must survive byte for byte");
            assert!(properties.headers.is_none_or(|headers| Value::Table(headers).to_json().is_object()));
        }
    });
}
