//! The messages of the test. Each begins with a header that has its number.

use bytes::{BufMut, Bytes};
use quorate_machine::MessageOptions;

/// The bytes before the number: the tags and lengths of the header, and its name.
const NUMBER_START: usize = 7;
const NUMBER_DIGITS: usize = 6;

#[derive(Clone)]
pub(super) struct Message {
    pub(super) routing_key: &'static str,
    pub(super) options: MessageOptions,
    /// Whether a delayed exchange holds the message.
    pub(super) asks_for_delay: bool,
    pub(super) payload_bytes: u32,
    /// The encoded message without its payload.
    pub(super) headers: Bytes,
    pub(super) body: Bytes,
}

impl Message {
    pub(super) fn new(
        number: usize,
        routing_key: &'static str,
        options: MessageOptions,
        delay_ms: u64,
        payload_bytes: usize,
    ) -> Self {
        let mut body = header("n", &format!("{number:0NUMBER_DIGITS$}"));
        body.extend(header("x-delay", &delay_ms.to_string()));
        let headers = Bytes::copy_from_slice(&body);
        body.put_slice(&field(4, &vec![0; payload_bytes]));

        let payload_bytes = payload_bytes.try_into().unwrap();
        Self { routing_key, options, asks_for_delay: delay_ms > 0, payload_bytes, headers, body: body.into() }
    }

    /// The most that a limit may charge for the message, with some bytes for its framing.
    pub(super) fn size(&self) -> u64 {
        self.body.len() as u64 + 12
    }
}

pub(super) fn number_of(body: &[u8]) -> usize {
    std::str::from_utf8(&body[NUMBER_START..][..NUMBER_DIGITS]).unwrap().parse().unwrap()
}

fn header(name: &str, value: &str) -> Vec<u8> {
    field(3, &[field(1, name.as_bytes()), field(2, value.as_bytes())].concat())
}

/// A protobuf field with a length.
fn field(number: u8, value: &[u8]) -> Vec<u8> {
    let mut bytes = vec![number << 3 | 2];

    let mut length = value.len();
    while length >= 0x80 {
        bytes.push(length.to_le_bytes()[0] | 0x80);
        length >>= 7;
    }
    bytes.push(length.to_le_bytes()[0]);

    bytes.put_slice(value);
    bytes
}
