//! `SUBSCRIBE`, `UNSUBSCRIBE` and their answers (§3.8 to §3.11).

use super::field::{Reader, Writer};
use super::{
    PacketError, PacketType, Place, Properties, Qos, ReasonCode, RetainHandling, Version, qos_from_bits,
};

/// The bits of the subscription options, above the QoS (§3.8.3.1).
const NO_LOCAL: u8 = 0b0100;
const RETAIN_AS_PUBLISHED: u8 = 0b1000;
const RETAIN_HANDLING_SHIFT: u8 = 4;

/// The most filters in one packet. A filter of four bytes takes ten times as much memory when it is decoded.
const FILTERS_MAX: usize = 1 << 16;

/// One filter of a `SUBSCRIBE`. MQTT 3.1.1 has only the option `qos`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    /// The topic filter. The codec does not check its syntax.
    pub filter: String,
    /// The highest QoS of deliveries.
    pub qos: Qos,
    /// Leaves out the messages that the same client ID has published.
    pub no_local: bool,
    /// Passes the publisher's retain flag on.
    pub retain_as_published: bool,
    /// When the retained messages are sent.
    pub retain_handling: RetainHandling,
}

impl Subscription {
    fn read(reader: &mut Reader<'_>, version: Version) -> Result<Self, PacketError> {
        let filter = reader.string()?.to_owned();
        let options = reader.u8()?;

        let reserved = if version == Version::V3 { 0b1111_1100 } else { 0b1100_0000 };
        if options & reserved != 0 {
            return Err(PacketError::malformed("the reserved options of a subscription are set"));
        }

        let retain_handling = match options >> RETAIN_HANDLING_SHIFT {
            0 => RetainHandling::Always,
            1 => RetainHandling::IfNew,
            2 => RetainHandling::Never,
            _ => return Err(PacketError::protocol("the retain handling is 3")),
        };

        Ok(Self {
            filter,
            qos: qos_from_bits(options).map_err(|error| PacketError::protocol(error.text))?,
            no_local: options & NO_LOCAL != 0,
            retain_as_published: options & RETAIN_AS_PUBLISHED != 0,
            retain_handling,
        })
    }

    fn write(&self, version: Version, body: &mut Vec<u8>) {
        let retain_handling: u8 = match self.retain_handling {
            RetainHandling::Always => 0,
            RetainHandling::IfNew => 1,
            RetainHandling::Never => 2,
        };
        let further_options = (u8::from(self.no_local) * NO_LOCAL)
            | (u8::from(self.retain_as_published) * RETAIN_AS_PUBLISHED)
            | retain_handling << RETAIN_HANDLING_SHIFT;

        body.string(&self.filter);
        body.u8(self.qos.number() | if version == Version::V5 { further_options } else { 0 });
    }
}

/// Adds filters to the session, or replaces their options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscribe {
    /// Repeated in the answer.
    pub packet_id: u16,
    /// At least one.
    pub subscriptions: Vec<Subscription>,
    /// The properties.
    pub properties: Properties,
}

impl Subscribe {
    pub(super) fn read(reader: &mut Reader<'_>, version: Version) -> Result<Self, PacketError> {
        let packet_id = reader.packet_id()?;
        let properties = Properties::read(reader, version, Place::Subscribe)?;
        let subscriptions = read_filters(reader, |reader| Subscription::read(reader, version))?;

        Ok(Self { packet_id, subscriptions, properties })
    }

    pub(super) fn write(&self, version: Version, body: &mut Vec<u8>) -> PacketType {
        body.u16(self.packet_id);
        self.properties.write(version, body);
        self.subscriptions.iter().for_each(|subscription| subscription.write(version, body));
        PacketType::SUBSCRIBE
    }
}

/// Removes filters from the session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unsubscribe {
    /// Repeated in the answer.
    pub packet_id: u16,
    /// At least one.
    pub filters: Vec<String>,
    /// The properties.
    pub properties: Properties,
}

impl Unsubscribe {
    pub(super) fn read(reader: &mut Reader<'_>, version: Version) -> Result<Self, PacketError> {
        let packet_id = reader.packet_id()?;
        let properties = Properties::read(reader, version, Place::Unsubscribe)?;
        let filters = read_filters(reader, |reader| reader.string().map(str::to_owned))?;

        Ok(Self { packet_id, filters, properties })
    }

    pub(super) fn write(&self, version: Version, body: &mut Vec<u8>) -> PacketType {
        body.u16(self.packet_id);
        self.properties.write(version, body);
        self.filters.iter().for_each(|filter| body.string(filter));
        PacketType::UNSUBSCRIBE
    }
}

fn read_filters<T>(
    reader: &mut Reader<'_>,
    read: impl Fn(&mut Reader<'_>) -> Result<T, PacketError>,
) -> Result<Vec<T>, PacketError> {
    if reader.is_empty() {
        return Err(PacketError::protocol("a packet has no topic filter"));
    }

    let mut filters = Vec::new();
    while !reader.is_empty() {
        if filters.len() == FILTERS_MAX {
            let text = "a packet has more than 65,536 topic filters";
            return Err(PacketError { code: ReasonCode::PACKET_TOO_LARGE, text });
        }
        filters.push(read(reader)?);
    }
    Ok(filters)
}

/// The answer to [`Subscribe`] or [`Unsubscribe`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubAck {
    /// The identifier of the request.
    pub packet_id: u16,
    /// One for each filter. The code of a new subscription is its QoS.
    pub codes: Vec<ReasonCode>,
    /// The properties.
    pub properties: Properties,
}

impl SubAck {
    /// Whether the answers to both requests may have the error code.
    pub(crate) const fn allows_error(code: ReasonCode) -> bool {
        matches!(code.0, 0x80 | 0x83 | 0x87 | 0x8F | 0x91)
    }

    pub(super) fn read(reader: &mut Reader<'_>, version: Version) -> Result<Self, PacketError> {
        let packet_id = reader.packet_id()?;
        let properties = Properties::read(reader, version, Place::Ack)?;
        let codes: Vec<ReasonCode> = reader.rest().iter().copied().map(ReasonCode).collect();

        if version == Version::V3 && codes.iter().any(|code| !matches!(code.0, 0..=2 | 0x80)) {
            return Err(PacketError::protocol("SUBACK has an invalid return code"));
        }
        Ok(Self { packet_id, codes, properties })
    }

    pub(super) fn write(&self, packet_type: PacketType, version: Version, body: &mut Vec<u8>) -> PacketType {
        body.u16(self.packet_id);
        self.properties.write(version, body);

        let codes = self.codes.iter().map(|code| code.0);
        match version {
            Version::V5 => body.extend(codes),
            Version::V3 if packet_type == PacketType::SUBACK => {
                body.extend(codes.map(|code| code.min(ReasonCode::UNSPECIFIED_ERROR.0)));
            }
            Version::V3 => {}
        }
        packet_type
    }
}
