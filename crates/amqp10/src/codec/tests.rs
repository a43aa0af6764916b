//! Tests and fuzz targets for the decoders. A decoder must not panic or allocate.

use super::*;
use bytes::BytesMut;
use quorate_fuzz::{Source, peak_bytes, run};

/// Appends a random value with at most `depth` levels of nested values.
pub(crate) fn push_value(source: &mut Source<'_>, depth: u8, builder: &mut Builder) {
    let number = source.number();
    let text = source.text();

    match source.below(if depth > 0 { 13 } else { 9 }) {
        0 => builder.push(Value::Null),
        1 => builder.push(source.boolean()),
        2 => builder.push(source.byte()),
        3 => builder.push(number),
        4 => builder.push(Value::Long(number.cast_signed())),
        5 => builder.push(Value::Timestamp(number.cast_signed())),
        6 => builder.push(Value::Uuid(&u128::from(number).to_be_bytes())),
        7 => builder.push(Value::Binary(&source.bytes(20))),
        8 => builder.push(text.as_str()),
        9 => builder.push(ArrayBuilder::symbols([&text, &text]).array()),
        10 => builder.push(map(source, depth - 1).list()),
        11 => builder.push(map(source, depth - 1).map()),
        _ => builder.push(Outcome::Released),
    };
}

/// A random map whose keys are symbols. Some of them have a meaning as annotations.
pub(crate) fn map(source: &mut Source<'_>, depth: u8) -> Builder {
    let mut map = Builder::default();

    for _ in 0..source.below(4) {
        let names = ["x-a", "x-death", "x-opt-deaths", "x-delay", "x-basic-type", "CC", "colour"];
        map.push(Value::symbol(source.choose(&names).unwrap()));
        push_value(source, depth, &mut map);
    }
    map
}

fn read(bytes: &[u8]) -> Result<Value<'_>, Malformed> {
    Reader::new(bytes).read()
}

#[test]
fn short_and_long_encodings_have_the_same_value() {
    assert_eq!(read(b"\x43"), read(b"\x70\0\0\0\0"));
    assert_eq!(read(b"\x55\xff"), Ok(Value::Long(-1)));
    assert_eq!(read(b"\x56\x01"), read(b"\x41"));
    assert_eq!(read(b"\xa1\x02hi"), read(b"\xb1\0\0\0\x02hi"));
    assert_eq!(read(b"\xc0\x02\x01\x40"), read(b"\xd0\0\0\0\x05\0\0\0\x01\x40"));
}

#[test]
fn performative_may_have_a_symbolic_descriptor_and_omit_fields() {
    let body = b"\0\xa3\x10amqp:detach:list\xc0\x03\x01\x52\x07rest";

    assert_eq!(
        Performative::decode(body),
        Ok((Detach { handle: 7, ..Detach::default() }.into(), &b"rest"[..]))
    );
}

#[test]
fn fields_that_the_server_ignores_are_validated_too() {
    assert!(Performative::decode(b"\0\x53\x18\xc0\x04\x03\x40\x40\x40").is_ok());
    assert_eq!(Performative::decode(b"\0\x53\x18\xc0\x04\x03\x40\x40\xff"), Err(Malformed));
    assert_eq!(Performative::decode(b"\0\x53\x18\xc0\x04\x02\x40\x40\x40"), Err(Malformed));
}

#[test]
fn array_of_four_billion_nulls_is_refused() {
    assert!(read(b"\xf0\0\0\0\x05\0\0\0\x09\x40").is_ok());
    assert_eq!(read(b"\xf0\0\0\0\x05\xff\xff\xff\xff\x40"), Err(Malformed));
}

#[test]
fn elements_must_fill_their_list() {
    assert_eq!(read(b"\xc0\x03\x01\x40\x40"), Err(Malformed));
    assert_eq!(read(b"\xc0\x02\x02\x40"), Err(Malformed));
    assert_eq!(read(b"\xc1\x02\x01\x40"), Err(Malformed));
}

#[test]
fn lists_and_descriptors_nest_64_levels_deep() {
    let mut list = Builder::default();

    for depth in 2..=65 {
        let inner = std::mem::take(&mut list);
        let mut encoded = BytesMut::new();
        list.push(inner.list()).list().write(&mut encoded);
        assert_eq!(read(&encoded).is_ok(), depth <= 64, "{depth} lists");

        let described = [b"\0\x44".repeat(depth), vec![0x40]].concat();
        assert_eq!(read(&described).is_ok(), depth <= 64, "{depth} descriptors");
    }
}

#[test]
fn oversized_frame_is_refused_by_its_header() {
    assert_eq!(Frame::decode(b"\0\0\x02\0\x02\0\0\0", 512), Ok(None));
    assert_eq!(
        Frame::decode(b"\0\0\x02\x01\x02\0\0\0", 512),
        Err(FrameError::TooLarge { size: 513, size_max: 512 })
    );
    assert_eq!(Frame::decode(b"\0\0\0\0\x02\0\0\0", 512), Err(FrameError::Malformed));
}

fn decode_frame(bytes: &[u8]) -> Option<Performative<'_>> {
    Some(Performative::decode(Frame::decode(bytes, 8_192).ok()??.body).ok()?.0)
}

#[test]
fn fuzz_amqp10_frame() {
    run!(|source, stats| {
        let name = source.text();
        let properties = map(source, 3);
        let error = Error { condition: Value::symbol(&name), description: properties.list() };
        let performative = match source.below(3) {
            0 => Attach {
                name: &name,
                max_message_size: Some(source.number()),
                properties: properties.map(),
                ..Attach::default()
            }
            .into(),
            1 => Disposition { state: Some(Outcome::Rejected(Some(error))), ..Disposition::default() }.into(),
            _ => Flow {
                link_credit: source.number().try_into().ok(),
                drain: source.boolean(),
                ..Flow::default()
            }
            .into(),
        };

        let mut encoded = BytesMut::new();
        Frame::encode(1, performative, 0, &mut encoded);
        assert_eq!(decode_frame(&encoded), Some(performative));
        stats.count_valid();

        let mut bytes = Vec::from(encoded);
        source.damage(&mut bytes);
        let (decoded, peak) = peak_bytes(|| decode_frame(&bytes));
        assert_eq!(peak, 0, "decoding must not allocate");
        stats.count_damaged(decoded.is_some());

        if let Some(decoded) = decoded {
            let mut again = BytesMut::new();
            Frame::encode(1, decoded, 0, &mut again);
            assert!(
                decode_frame(&again).is_some(),
                "an answer that repeats the client's values must be valid"
            );
        }
    });
}
