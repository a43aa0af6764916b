//! `CONNECT` (§3.1) and `CONNACK` (§3.2).

use super::field::{Reader, Writer};
use super::{
    FixedHeader, PacketError, PacketType, Place, Properties, Qos, ReasonCode, Version, qos_from_bits,
};
use bytes::Bytes;
use std::fmt;

const PROTOCOL_NAME: &str = "MQTT";

/// The name of MQTT 3.1, which has the same packets as 3.1.1.
const LEGACY_NAME: &str = "MQIsdp";

/// A bridge of Mosquitto sets this bit in the protocol level.
const BRIDGE: u8 = 0x80;

/// The bits of the connect flags (§3.1.2.3).
const RESERVED: u8 = 0x01;
const CLEAN_START: u8 = 0x02;
const WILL: u8 = 0x04;
const WILL_QOS: u8 = 0x18;
const WILL_RETAIN: u8 = 0x20;
const PASSWORD: u8 = 0x40;
const USER: u8 = 0x80;

/// The return codes of MQTT 3.1.1, by their number.
const V3_CODES: [ReasonCode; 6] = [
    ReasonCode::SUCCESS,
    ReasonCode::UNSUPPORTED_PROTOCOL_VERSION,
    ReasonCode::CLIENT_ID_NOT_VALID,
    ReasonCode::SERVER_UNAVAILABLE,
    ReasonCode::BAD_USER_NAME_OR_PASSWORD,
    ReasonCode::NOT_AUTHORIZED,
];

/// The return code of MQTT 3.1.1 for every error that has none of its own.
const V3_UNAVAILABLE: u8 = 3;

/// The variants of [`Version::V3`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Variant {
    /// The client speaks MQTT 3.1.
    pub is_legacy: bool,
    /// The client is a bridge. It wants the publisher's retain flags, and none of its own messages.
    pub is_bridge: bool,
}

/// The first packet of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Connect {
    /// The version of this packet and of all later ones.
    pub version: Version,
    /// The default in MQTT 5.
    pub variant: Variant,
    /// The name of the session. If it is empty, the server chooses one.
    pub client_id: String,
    /// Discards the former session. In MQTT 3.1.1, the new session also ends with the connection.
    pub clean_start: bool,
    /// The longest time between two packets of the client, in seconds. 0 means no limit.
    pub keep_alive_s: u16,
    /// The user name.
    pub user: Option<String>,
    /// The password or token.
    pub password: Option<Password>,
    /// The will.
    pub will: Option<Will>,
    /// The properties.
    pub properties: Properties,
}

/// Secret bytes, which `Debug` does not show.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub Vec<u8>);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(..)")
    }
}

/// The message that the server publishes when a connection ends without a normal `DISCONNECT`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Will {
    /// The topic name. The codec does not check its syntax.
    pub topic: String,
    /// At most 65,535 bytes.
    pub payload: Bytes,
    /// The QoS of the message.
    pub qos: Qos,
    /// Whether the message is retained.
    pub retain: bool,
    /// The properties of the message, and its delay.
    pub properties: Properties,
}

impl Connect {
    /// The version of the `CONNECT` at the start of `input`, even if the rest of the packet is invalid or missing. An error is
    /// reported in this version.
    pub(crate) fn version_in(input: &[u8], header: FixedHeader) -> Option<Version> {
        read_version(&mut Reader(input.get(header.header_bytes..)?)).ok().map(|(version, _)| version)
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, PacketError> {
        let (version, variant) = read_version(reader)?;
        let flags = reader.u8()?;
        check_flags(flags, version)?;

        let keep_alive_s = reader.u16()?;
        let properties = Properties::read(reader, version, Place::Connect)?;
        let client_id = reader.string()?.to_owned();

        let will = (flags & WILL != 0).then(|| Will::read(flags, reader, version)).transpose()?;
        let user = (flags & USER != 0).then(|| reader.string()).transpose()?;
        let password = (flags & PASSWORD != 0).then(|| reader.binary()).transpose()?;

        Ok(Self {
            version,
            variant,
            client_id,
            clean_start: flags & CLEAN_START != 0,
            keep_alive_s,
            user: user.map(str::to_owned),
            password: password.map(|bytes| Password(bytes.to_vec())),
            will,
            properties,
        })
    }

    pub(super) fn write(&self, body: &mut Vec<u8>) -> PacketType {
        let (name, level) = match self.version {
            Version::V3 if self.variant.is_legacy => (LEGACY_NAME, 3),
            Version::V3 => (PROTOCOL_NAME, 4),
            Version::V5 => (PROTOCOL_NAME, 5),
        };
        body.string(name);
        body.u8(if self.variant.is_bridge { level | BRIDGE } else { level });
        body.u8(self.flags());
        body.u16(self.keep_alive_s);
        self.properties.write(self.version, body);
        body.string(&self.client_id);

        if let Some(will) = &self.will {
            will.properties.write(self.version, body);
            body.string(&will.topic);
            body.binary(&will.payload);
        }
        if let Some(user) = &self.user {
            body.string(user);
        }
        if let Some(Password(password)) = &self.password {
            body.binary(password);
        }
        PacketType::CONNECT
    }

    fn flags(&self) -> u8 {
        let bit = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
        let will = self
            .will
            .as_ref()
            .map_or(0, |will| WILL | will.qos.number() << 3 | bit(will.retain, WILL_RETAIN));

        will | bit(self.clean_start, CLEAN_START)
            | bit(self.user.is_some(), USER)
            | bit(self.password.is_some(), PASSWORD)
    }
}

impl Will {
    fn read(flags: u8, reader: &mut Reader<'_>, version: Version) -> Result<Self, PacketError> {
        let qos = qos_from_bits(flags >> 3)?;
        let properties = Properties::read(reader, version, Place::Will)?;
        let topic = reader.string()?.to_owned();
        let payload = Bytes::copy_from_slice(reader.binary()?);

        Ok(Self { topic, payload, qos, retain: flags & WILL_RETAIN != 0, properties })
    }
}

fn read_version(reader: &mut Reader<'_>) -> Result<(Version, Variant), PacketError> {
    let name = reader.string()?;
    let level = reader.u8()?;
    let variant = Variant { is_legacy: name == LEGACY_NAME, is_bridge: level & BRIDGE != 0 };

    match (name, level & !BRIDGE) {
        (LEGACY_NAME, 3) | (PROTOCOL_NAME, 4) => Ok((Version::V3, variant)),
        (PROTOCOL_NAME, 5) if !variant.is_bridge => Ok((Version::V5, variant)),
        _ => Err(PacketError {
            code: ReasonCode::UNSUPPORTED_PROTOCOL_VERSION,
            text: "the protocol is not MQTT 3.1, 3.1.1 or 5",
        }),
    }
}

fn check_flags(flags: u8, version: Version) -> Result<(), PacketError> {
    if flags & RESERVED != 0 {
        Err(PacketError::malformed("the reserved flag of CONNECT is set"))
    } else if flags & WILL == 0 && flags & (WILL_QOS | WILL_RETAIN) != 0 {
        Err(PacketError::malformed("CONNECT has the flags of a will, but no will"))
    } else if version == Version::V3 && flags & (USER | PASSWORD) == PASSWORD {
        Err(PacketError::malformed("CONNECT has a password, but no user name"))
    } else {
        Ok(())
    }
}

/// The answer to [`Connect`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnAck {
    /// Whether the server continues a former session.
    pub session_present: bool,
    /// After an error, the server closes the connection.
    pub code: ReasonCode,
    /// The properties.
    pub properties: Properties,
}

impl ConnAck {
    /// Whether the packet may have the code.
    pub(crate) const fn allows(code: ReasonCode) -> bool {
        matches!(code.0, 0x00 | 0x80..=0x8A | 0x8C | 0x90 | 0x95 | 0x97 | 0x99..=0x9D | 0x9F)
    }

    pub(super) fn read(reader: &mut Reader<'_>, version: Version) -> Result<Self, PacketError> {
        let session_present = reader.flag()?;
        let number = reader.u8()?;
        let code = match version {
            Version::V3 => V3_CODES.get(usize::from(number)).copied(),
            Version::V5 => Some(ReasonCode(number)).filter(|code| Self::allows(*code)),
        };

        let code = code.ok_or(PacketError::protocol("CONNACK has an invalid reason code"))?;
        Ok(Self { session_present, code, properties: Properties::read(reader, version, Place::ConnAck)? })
    }

    pub(super) fn write(&self, version: Version, body: &mut Vec<u8>) -> PacketType {
        body.flag(self.session_present);
        body.u8(match version {
            Version::V3 => (0..)
                .zip(V3_CODES)
                .find(|(_, code)| *code == self.code)
                .map_or(V3_UNAVAILABLE, |found| found.0),
            Version::V5 => self.code.0,
        });
        self.properties.write(version, body);
        PacketType::CONNACK
    }
}
