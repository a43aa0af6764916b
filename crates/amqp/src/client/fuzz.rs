//! The fuzz target for the input of the client. A hostile server must cause no panic, and cost bounded memory.

use super::incoming::{Assembler, Incoming};
use super::{ClientError, Event};
use crate::codec::method::{BasicAck, BasicDeliver, BasicReturn, ChannelClose, LinkPosition};
use crate::codec::{Method, encode_content};
use bytes::{Bytes, BytesMut};
use quorate_fuzz::{Source, peak_bytes, run};
use quorate_types::Parts;

/// The smallest size at which bodies are split into several frames.
const FRAME_MAX: usize = 32;

fn put_method<'a>(channel: u16, method: impl Into<Method<'a>>, output: &mut Parts) {
    method.into().encode(channel, output.inline());
}

/// Returns the frames of some methods, and their number.
fn frames(source: &mut Source<'_>) -> (Vec<u8>, usize) {
    let mut output = Parts::default();
    let count = 1 + source.below(4);

    for _ in 0..count {
        let channel = source.byte().into();
        let text = source.bytes(20);
        match source.below(4) {
            0 => put_method(channel, BasicAck { delivery_tag: source.number(), multiple: true }, &mut output),
            1 => put_method(channel, ChannelClose { reply_text: &text, ..Default::default() }, &mut output),
            kind => {
                put_method(channel, LinkPosition { first: source.number() }, &mut output);
                let deliver = Method::from(BasicDeliver { routing_key: &text, ..Default::default() });
                put_method(
                    channel,
                    if kind == 2 { deliver } else { BasicReturn::default().into() },
                    &mut output,
                );
                encode_content(channel, b"\0\0", &source.bytes(80).into(), FRAME_MAX, &mut output);
            }
        }
    }
    (output.concat().to_vec(), count)
}

fn assemble(bytes: &[u8]) -> Result<usize, ClientError> {
    let mut assembler = Assembler::default();
    let mut input = BytesMut::from(bytes);
    let mut count = 0;

    while assembler.next(&mut input)?.is_some() {
        count += 1;
    }
    Ok(count)
}

#[test]
fn fuzz_client_input() {
    run!(|source, stats| {
        let (mut bytes, count) = frames(source);
        assert_eq!(assemble(&bytes).ok(), Some(count));
        stats.count_valid();

        source.damage(&mut bytes);
        let (result, peak) = peak_bytes(|| assemble(&bytes));
        assert!(peak <= 8_192 + 8 * bytes.len(), "{peak} bytes for an input of {}", bytes.len());
        stats.count_damaged(result.is_ok());
    });
}

#[test]
fn message_that_is_too_large_is_skipped_without_keeping_it() {
    let mut output = Parts::default();
    for (delivery_tag, length) in [(1, 18 << 20), (2, 1)] {
        put_method(1, BasicDeliver { delivery_tag, ..Default::default() }, &mut output);
        encode_content(1, b"\0\0", &Bytes::from(vec![0; length]), 128 << 10, &mut output);
    }
    let mut input = BytesMut::from(&output.concat()[..]);
    let mut assembler = Assembler::default();

    assert!(matches!(assembler.next(&mut input), Err(ClientError::MessageTooLarge { .. })));
    let (next, peak) = peak_bytes(|| assembler.next(&mut input));
    assert!(matches!(next, Ok(Some(Incoming::Event(Event::Delivery(delivery)))) if delivery.tag == 2));
    assert!(peak < 1 << 20);
}

#[test]
fn incomplete_messages_on_many_channels_are_refused() {
    let mut output = Parts::default();
    (1..100).for_each(|channel| put_method(channel, BasicDeliver::default(), &mut output));

    assert!(matches!(assemble(&output.concat()), Err(ClientError::TooManyIncompleteMessages)));
}
