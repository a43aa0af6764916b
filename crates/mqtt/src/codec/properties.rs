//! The properties of MQTT 5 (§2.2.2).

use super::field::{Reader, Writer, varint_bytes};
use super::{PacketError, ReasonCode, Version};
use bytes::BufMut;

/// The most bytes of properties in one packet. An empty user property takes ten times as much memory when it is decoded.
const LIST_BYTES_MAX: usize = 256 << 10;

/// The part of a packet that has properties. Each allows other ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Connect,
    Will,
    ConnAck,
    Publish,
    /// All other answers, from `PUBACK` to `UNSUBACK`.
    Ack,
    Subscribe,
    Unsubscribe,
    Disconnect,
}

/// Defines [`Property`] from the identifier of each property, its type, its method in [`Reader`] and [`Writer`], and its places.
macro_rules! properties {
    ($($(#[$doc:meta])* $id:literal $name:ident($type:ty) $codec:ident in $($place:ident)|+,)*) => {
        /// One property.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Property<'a> {
            $($(#[$doc])* $name($type),)*
        }

        impl<'a> Property<'a> {
            fn read(reader: &mut Reader<'a>) -> Result<Self, PacketError> {
                match reader.u8()? {
                    $($id => reader.$codec().map(Self::$name),)*
                    _ => Err(PacketError::malformed("a property has an unknown identifier")),
                }
            }

            fn write(self, buffer: &mut Vec<u8>) {
                buffer.u8(self.id());

                match self {
                    $(Self::$name(value) => buffer.$codec(value),)*
                }
            }

            const fn id(self) -> u8 {
                match self {
                    $(Self::$name(_) => $id,)*
                }
            }

            const fn is_allowed_in(self, place: Place) -> bool {
                match self {
                    $(Self::$name(_) => matches!(place, $(Place::$place)|+),)*
                }
            }
        }
    };
}

properties! {
    /// Whether the payload is UTF-8.
    0x01 PayloadIsText(bool) flag in Publish | Will,
    /// The remaining lifetime of the message, in seconds.
    0x02 MessageExpiry(u32) u32 in Publish | Will,
    /// The application's name for the format of the payload.
    0x03 ContentType(&'a str) string in Publish | Will,
    /// The topic name for the response.
    0x08 ResponseTopic(&'a str) string in Publish | Will,
    /// Matches a response with its request.
    0x09 CorrelationData(&'a [u8]) binary in Publish | Will,
    /// The client's number for a subscription. A delivery has one for each matching subscription.
    0x0B SubscriptionId(u32) varint in Publish | Subscribe,
    /// How long the session outlives its connection, in seconds. `u32::MAX` means forever.
    0x11 SessionExpiry(u32) u32 in Connect | ConnAck | Disconnect,
    /// The ID that the server has chosen for a client without one.
    0x12 AssignedClientId(&'a str) string in ConnAck,
    /// Replaces the client's keep-alive, in seconds.
    0x13 ServerKeepAlive(u16) u16 in ConnAck,
    /// The method of an enhanced authentication.
    0x15 AuthenticationMethod(&'a str) string in Connect | ConnAck,
    /// The data of an enhanced authentication.
    0x16 AuthenticationData(&'a [u8]) binary in Connect | ConnAck,
    /// Whether acknowledgements may have a [`Self::ReasonString`]. Default: yes.
    0x17 RequestProblemInformation(bool) flag in Connect,
    /// The time between the end of the connection and the publishing of the will, in seconds.
    0x18 WillDelay(u32) u32 in Will,
    /// Whether the client asks for a [`Self::ResponseInformation`].
    0x19 RequestResponseInformation(bool) flag in Connect,
    /// A prefix for response topics.
    0x1A ResponseInformation(&'a str) string in ConnAck,
    /// Another server for the client.
    0x1C ServerReference(&'a str) string in ConnAck | Disconnect,
    /// Explains a reason code to a person.
    0x1F ReasonString(&'a str) string in ConnAck | Ack | Disconnect,
    /// The most incomplete publishes with QoS 1 or 2 that the sender of this property accepts.
    0x21 ReceiveMaximum(u16) u16 in Connect | ConnAck,
    /// The highest [`Self::TopicAlias`] that the sender of this property accepts.
    0x22 TopicAliasMaximum(u16) u16 in Connect | ConnAck,
    /// A number that stands for a topic name within one connection.
    0x23 TopicAlias(u16) u16 in Publish,
    /// The highest QoS of the server is 1 if this is true, and otherwise 0. Absent for 2.
    0x24 MaximumQos(bool) flag in ConnAck,
    /// Whether the server retains messages. Default: yes.
    0x25 RetainAvailable(bool) flag in ConnAck,
    /// A name and a value of the application. Names may repeat.
    0x26 User((&'a str, &'a str)) pair
        in Connect | Will | ConnAck | Publish | Ack | Subscribe | Unsubscribe | Disconnect,
    /// The largest packet that the sender of this property accepts, in bytes.
    0x27 MaximumPacketSize(u32) u32 in Connect | ConnAck,
    /// Whether the server accepts filters with wildcards. Default: yes.
    0x28 WildcardsAvailable(bool) flag in ConnAck,
    /// Whether the server accepts a [`Self::SubscriptionId`]. Default: yes.
    0x29 SubscriptionIdsAvailable(bool) flag in ConnAck,
    /// Whether the server has shared subscriptions. Default: yes.
    0x2A SharedSubscriptionsAvailable(bool) flag in ConnAck,
}

impl Property<'_> {
    fn check_value(self) -> Result<(), PacketError> {
        match self {
            Self::SubscriptionId(0) | Self::ReceiveMaximum(0) | Self::MaximumPacketSize(0) => {
                Err(PacketError::protocol("a subscription identifier or a maximum is 0"))
            }
            Self::TopicAlias(0) => {
                Err(PacketError { code: ReasonCode::TOPIC_ALIAS_INVALID, text: "the topic alias is 0" })
            }
            Self::ResponseTopic(name) if name.is_empty() || name.contains(['+', '#']) => {
                Err(PacketError::protocol("the response topic is empty or contains a wildcard"))
            }
            _ => Ok(()),
        }
    }

    fn may_repeat_in(self, place: Place) -> bool {
        matches!((self, place), (Self::User(_), _) | (Self::SubscriptionId(_), Place::Publish))
    }
}

/// An encoded list of properties. MQTT 3.1.1 does not send it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Properties(Vec<u8>);

impl Properties {
    /// Validates a list that is not preceded by its length.
    fn decode(list: &[u8], place: Place) -> Result<Self, PacketError> {
        let mut reader = Reader(list);
        let mut seen = 0_u64;

        while !reader.is_empty() {
            let property = Property::read(&mut reader)?;
            if !property.is_allowed_in(place) {
                return Err(PacketError::malformed("a property does not belong to this type of packet"));
            }
            property.check_value()?;

            let bit = 1_u64 << property.id();
            if seen & bit != 0 && !property.may_repeat_in(place) {
                return Err(PacketError::protocol("a property occurs twice"));
            }
            seen |= bit;
        }
        Ok(Self(list.to_vec()))
    }

    /// Reads the length and the list.
    pub(super) fn read(reader: &mut Reader<'_>, version: Version, place: Place) -> Result<Self, PacketError> {
        if version == Version::V3 {
            return Ok(Self::default());
        }

        let length = reader.varint()? as usize;
        let list = reader.take(length)?;
        if length > LIST_BYTES_MAX {
            let text = "the properties of a packet exceed 256 KiB";
            return Err(PacketError { code: ReasonCode::PACKET_TOO_LARGE, text });
        }

        Self::decode(list, place)
    }

    pub(super) fn write(&self, version: Version, buffer: &mut impl BufMut) {
        if version == Version::V5 {
            buffer.length(self.0.len());
            buffer.put_slice(&self.0);
        }
    }

    /// Number of bytes that [`Self::write`] appends.
    pub(super) fn encoded_bytes(&self, version: Version) -> usize {
        match version {
            Version::V3 => 0,
            Version::V5 => varint_bytes(self.0.len()) + self.0.len(),
        }
    }

    /// Whether the list has no property.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the properties in their encoded order.
    pub fn iter(&self) -> impl Iterator<Item = Property<'_>> {
        let mut reader = Reader(&self.0);
        std::iter::from_fn(move || Property::read(&mut reader).ok())
    }

    /// Appends a property. The caller must choose one that its packet allows.
    #[must_use]
    pub fn with(mut self, property: Property<'_>) -> Self {
        property.write(&mut self.0);
        self
    }
}

impl<'a> FromIterator<Property<'a>> for Properties {
    fn from_iter<I: IntoIterator<Item = Property<'a>>>(properties: I) -> Self {
        let mut list = Vec::new();
        properties.into_iter().for_each(|property| property.write(&mut list));
        Self(list)
    }
}
