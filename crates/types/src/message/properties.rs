//! The properties of a message: a word of flags, then the value of each property whose flag is set (AMQP 0-9-1 §4.2.6.1).

use super::field::{Malformed, Reader, Writer};
use super::table::{Table, Value};
use bytes::BytesMut;
use serde_json::{Map, Value as Json};

/// The longest `expiration` that RabbitMQ accepts: ten years.
pub const EXPIRATION_MS_MAX: u64 = 315_360_000_000;

/// The property `type` of a message whose body is encoded as in AMQP 1.0, because it was no plain bytes there.
pub const ENCODED_BODY_TYPE: &str = "amqp-1.0";

/// Defines [`Properties`] from the bit and the type of each property, in their encoded order.
macro_rules! properties {
    ($($(#[$doc:meta])* $bit:literal $name:ident: $type:ty,)*) => {
        /// The properties of a message of the class `basic`.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Properties<'a> {
            $($(#[$doc])* pub $name: Option<$type>,)*
        }

        impl<'a> Properties<'a> {
            /// Validates encoded properties, including the headers.
            ///
            /// # Errors
            /// The flags name an unknown property, or do not match the values.
            pub fn decode(bytes: &'a [u8]) -> Result<Self, Malformed> {
                let mut reader = Reader::new(bytes);

                let flags: u16 = reader.read()?;
                if flags & !(0 $(| 1 << $bit)*) != 0 {
                    return Err(Malformed);
                }

                let properties = Self {
                    $($name: if flags & 1 << $bit == 0 { None } else { Some(reader.read()?) },)*
                };
                reader.finish()?;
                Ok(properties)
            }

            /// Appends the encoded properties to `buffer`.
            pub fn encode(&self, buffer: &mut BytesMut) {
                let mut writer = Writer::new(buffer);

                let flags = 0 $(| u16::from(self.$name.is_some()) << $bit)*;
                writer.write(&flags);

                $(if let Some(value) = &self.$name {
                    writer.write(value);
                })*
            }
        }
    };
}

properties! {
    /// The MIME type of the body.
    15 content_type: &'a [u8],
    /// The MIME encoding of the body.
    14 content_encoding: &'a [u8],
    /// The application's headers.
    13 headers: Table<'a>,
    /// 1 for transient and 2 for persistent. Quorate stores both on disk.
    12 delivery_mode: u8,
    /// Queues with priorities deliver higher numbers first.
    11 priority: u8,
    /// Matches a reply with its request.
    10 correlation_id: &'a [u8],
    /// The address for the reply.
    9 reply_to: &'a [u8],
    /// The time to live in milliseconds, as decimal digits.
    8 expiration: &'a [u8],
    /// The application's ID of the message.
    7 message_id: &'a [u8],
    /// Seconds since the Unix epoch.
    6 timestamp: u64,
    /// The application's name for the type of the message. The specification calls this property `type`.
    5 message_type: &'a [u8],
    /// The publishing user. The server refuses any other name.
    4 user_id: &'a [u8],
    /// The publishing application.
    3 app_id: &'a [u8],
    /// Unused since AMQP 0-9-1.
    2 cluster_id: &'a [u8],
}

impl<'a> Properties<'a> {
    /// The `delivery_mode` of a message that must survive a restart.
    pub const PERSISTENT: u8 = 2;

    /// The properties that are short strings, with their names in the specification.
    pub fn texts_mut(&mut self) -> [(&'static str, &mut Option<&'a [u8]>); 10] {
        [
            ("content_type", &mut self.content_type),
            ("content_encoding", &mut self.content_encoding),
            ("correlation_id", &mut self.correlation_id),
            ("reply_to", &mut self.reply_to),
            ("expiration", &mut self.expiration),
            ("message_id", &mut self.message_id),
            ("type", &mut self.message_type),
            ("user_id", &mut self.user_id),
            ("app_id", &mut self.app_id),
            ("cluster_id", &mut self.cluster_id),
        ]
    }

    /// The names and values of the properties that are set, except for the headers.
    pub fn values(mut self) -> impl Iterator<Item = (&'static str, Value<'a>)> {
        let texts = self.texts_mut().map(|(name, text)| (name, text.map(Value::String)));
        let numbers = [
            ("delivery_mode", self.delivery_mode.map(|mode| Value::Integer(mode.into()))),
            ("priority", self.priority.map(|priority| Value::Integer(priority.into()))),
            ("timestamp", self.timestamp.map(Value::Timestamp)),
        ];

        texts.into_iter().chain(numbers).filter_map(|(name, value)| Some((name, value?)))
    }

    /// The properties that are set, as RabbitMQ's HTTP API shows them.
    pub fn to_json(self) -> Map<String, Json> {
        let headers = self.headers.map(|headers| ("headers", Value::Table(headers)));

        self.values().chain(headers).map(|(name, value)| (name.to_owned(), value.to_json())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_follow_the_order_of_their_flags() {
        let encoded = b"\x90\x10\x04text\x02\x05alice";
        let properties = Properties {
            content_type: Some(b"text"),
            delivery_mode: Some(2),
            user_id: Some(b"alice"),
            ..Properties::default()
        };
        assert_eq!(Properties::decode(encoded), Ok(properties));

        let mut buffer = BytesMut::new();
        properties.encode(&mut buffer);
        assert_eq!(buffer, &encoded[..]);
    }

    #[test]
    fn flags_must_match_the_values() {
        for malformed in [&b""[..], b"\x00\x01", b"\x00\x00\x00", b"\x80\x00"] {
            assert_eq!(Properties::decode(malformed), Err(Malformed));
        }
    }
}
