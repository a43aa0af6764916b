//! The composite types of the specification. The fields have its names, except where a name states what a boolean means.

use super::composite::{Field, FieldWriter, composites, fields_of};
use super::outcome::Outcome;
use super::reader::Reader;
use super::value::{Descriptor, Value};
use bytes::BytesMut;
use quorate_types::message::field::Malformed;

/// The values of the fields `snd_settle_mode` and `rcv_settle_mode` (§2.8.2, §2.8.3).
pub mod settle_mode {
    /// The sender sends every delivery unsettled.
    pub const UNSETTLED: u8 = 0;
    /// The sender settles every delivery when it sends it.
    pub const SETTLED: u8 = 1;
    /// The receiver settles a delivery when it sends its outcome.
    pub const FIRST: u8 = 0;
    /// The receiver settles a delivery only after the sender.
    pub const SECOND: u8 = 1;
}

composites! {
    /// Negotiates the limits of a connection (§2.7.1).
    0x10 "amqp:open:list" Open {
        container_id: &'a str, hostname: Option<&'a str>, max_frame_size: Option<u32>, channel_max: Option<u16>,
        idle_time_out: Option<u32>, outgoing_locales: Value<'a>, incoming_locales: Value<'a>,
        offered_capabilities: Value<'a>, desired_capabilities: Value<'a>, properties: Value<'a>,
    }
    /// Begins a session (§2.7.2).
    0x11 "amqp:begin:list" Begin {
        remote_channel: Option<u16>, next_outgoing_id: u32, incoming_window: u32, outgoing_window: u32,
        handle_max: Option<u32>, offered_capabilities: Value<'a>,
    }
    /// Attaches a link to a session (§2.7.3).
    0x12 "amqp:attach:list" Attach {
        name: &'a str, handle: u32, is_receiver: bool, snd_settle_mode: Option<u8>, rcv_settle_mode: Option<u8>,
        source: Value<'a>, target: Value<'a>, unsettled: Value<'a>, incomplete_unsettled: bool,
        initial_delivery_count: Option<u32>, max_message_size: Option<u64>,
        offered_capabilities: Value<'a>, desired_capabilities: Value<'a>, properties: Value<'a>,
    }
    /// Updates the window of a session, and the credit of a link (§2.7.4).
    0x13 "amqp:flow:list" Flow {
        next_incoming_id: Option<u32>, incoming_window: u32, next_outgoing_id: u32, outgoing_window: u32,
        handle: Option<u32>, delivery_count: Option<u32>, link_credit: Option<u32>, available: Option<u32>,
        drain: bool, echo: bool, properties: Value<'a>,
    }
    /// Precedes a message, or a part of one (§2.7.5).
    0x14 "amqp:transfer:list" Transfer {
        handle: u32, delivery_id: Option<u32>, delivery_tag: Value<'a>, message_format: Option<u32>,
        settled: bool, more: bool, rcv_settle_mode: Option<u8>, state: Value<'a>, resume: Option<bool>,
        aborted: Option<bool>,
    }
    /// States the outcome of a range of deliveries (§2.7.6).
    0x15 "amqp:disposition:list" Disposition {
        is_receiver: bool, first: u32, last: Option<u32>, settled: bool, state: Option<Outcome<'a>>,
    }
    /// Detaches a link (§2.7.7).
    0x16 "amqp:detach:list" Detach { handle: u32, closed: bool, error: Option<Error<'a>> }
    /// Ends a session (§2.7.8).
    0x17 "amqp:end:list" End { error: Option<Error<'a>> }
    /// Closes a connection (§2.7.9).
    0x18 "amqp:close:list" Close { error: Option<Error<'a>> }
    /// The reason for which a delivery is rejected, or a link, a session or a connection ends (§2.8.14).
    0x1d "amqp:error:list" Error { condition: Value<'a>, description: Value<'a> }
    /// The node from which a link takes its messages (§3.5.3).
    0x28 "amqp:source:list" Source {
        address: Option<&'a str>, durable: Value<'a>, expiry_policy: Value<'a>, timeout: Value<'a>, dynamic: bool,
        dynamic_node_properties: Value<'a>, distribution_mode: Value<'a>, filter: Value<'a>,
        default_outcome: Option<Outcome<'a>>, outcomes: Value<'a>, capabilities: Value<'a>,
    }
    /// The node to which a link passes its messages (§3.5.4).
    0x29 "amqp:target:list" Target {
        address: Option<&'a str>, durable: Value<'a>, expiry_policy: Value<'a>, timeout: Value<'a>, dynamic: bool,
    }
    /// The server's ways to log in (§5.3.3.1).
    0x40 "amqp:sasl-mechanisms:list" SaslMechanisms { mechanisms: Value<'a> }
    /// The client's credentials (§5.3.3.2).
    0x41 "amqp:sasl-init:list" SaslInit { mechanism: Value<'a>, initial_response: Value<'a> }
    /// The result of the login. The code 0 means success (§5.3.3.5).
    0x44 "amqp:sasl-outcome:list" SaslOutcome { code: u8, additional_data: Value<'a> }
    /// The first section of a message, which brokers may change (§3.2.1).
    0x70 "amqp:header:list" Header {
        durable: bool, priority: Option<u8>, ttl: Option<u32>, first_acquirer: bool, delivery_count: Value<'a>,
    }
    /// The standard properties of a message (§3.2.4).
    0x73 "amqp:properties:list" Properties {
        message_id: Value<'a>, user_id: Value<'a>, to: Value<'a>, subject: Value<'a>, reply_to: Value<'a>,
        correlation_id: Value<'a>, content_type: Value<'a>, content_encoding: Value<'a>,
        absolute_expiry_time: Value<'a>, creation_time: Value<'a>, group_id: Value<'a>,
    }
}

/// Defines [`Performative`] from the composite types that begin a frame.
macro_rules! performatives {
    ($($type:ident),*) => {
        /// The first value in the body of a frame.
        #[derive(Clone, Copy, Debug, PartialEq)]
        pub enum Performative<'a> {
            $(#[doc = concat!("See [`", stringify!($type), "`].")] $type($type<'a>),)*
        }

        impl<'a> Performative<'a> {
            /// Decodes the body of a frame. Also returns the rest, which in a transfer is a part of a message.
            ///
            /// # Errors
            /// The body is malformed, or begins with no performative.
            pub fn decode(body: &'a [u8]) -> Result<(Self, &'a [u8]), Malformed> {
                let mut reader = Reader::new(body);
                let descriptor = reader.read_descriptor()?;

                $(if $type::is_described_by(descriptor) {
                    return Ok((Self::$type($type::read_fields(&mut reader)?), reader.rest()));
                })*
                Err(Malformed)
            }

            pub(super) fn write(self, bytes: &mut BytesMut) {
                match self {
                    $(Self::$type(fields) => fields.write(bytes),)*
                }
            }
        }

        $(impl<'a> From<$type<'a>> for Performative<'a> {
            fn from(fields: $type<'a>) -> Self {
                Self::$type(fields)
            }
        })*
    };
}

performatives!(
    Transfer,
    Disposition,
    Flow,
    Attach,
    Detach,
    Begin,
    End,
    Open,
    Close,
    SaslMechanisms,
    SaslInit,
    SaslOutcome
);

/// The kinds of sections, in the order in which a message must have them (§3.2). The numbers are their descriptors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    /// See [`Header`].
    Header = 0x70,
    /// A map for the next broker only.
    DeliveryAnnotations,
    /// A map that brokers may change.
    MessageAnnotations,
    /// See [`Properties`]. The *bare message*, which no broker may change, begins here.
    Properties,
    /// A map with the application's own properties.
    ApplicationProperties,
    /// Bytes of the body.
    Data,
    /// A list that is a part of the body.
    Sequence,
    /// A value that is the whole body.
    Value,
    /// A map that follows the bare message.
    Footer,
}

impl Section {
    /// Reads the descriptor of the next section if it is of this kind, and returns whether it is.
    #[inline]
    pub fn enter(self, reader: &mut Reader<'_>) -> bool {
        let mut content = *reader;
        let is_next =
            content.read_descriptor().is_ok_and(|descriptor| descriptor.is(self as u64, self.name()));

        if is_next {
            *reader = content;
        }
        is_next
    }

    /// Appends a section of this kind. [`Header`] and [`Properties`] write their own descriptor.
    pub fn write(self, content: Value<'_>, bytes: &mut BytesMut) {
        super::write_descriptor(Descriptor::Code(self as u64), bytes);
        content.write(bytes);
    }

    fn name(self) -> &'static str {
        match self {
            Self::Header => "amqp:header:list",
            Self::DeliveryAnnotations => "amqp:delivery-annotations:map",
            Self::MessageAnnotations => "amqp:message-annotations:map",
            Self::Properties => "amqp:properties:list",
            Self::ApplicationProperties => "amqp:application-properties:map",
            Self::Data => "amqp:data:binary",
            Self::Sequence => "amqp:amqp-sequence:list",
            Self::Value => "amqp:amqp-value:*",
            Self::Footer => "amqp:footer:map",
        }
    }
}
