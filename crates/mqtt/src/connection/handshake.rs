//! From `CONNECT` to `CONNACK` (§3.1, §3.2).

use super::closing::Farewell;
use super::input::{PACKET_BYTES_MAX, TOPIC_ALIAS_MAX};
use super::system_topics::is_state_of_bridge;
use super::{Connection, State};
use crate::codec::{
    ConnAck, Connect, FixedHeader, Packet, PacketType, Properties, Property, ReasonCode, Version, Will,
};
use crate::message::forwarded_properties;
use crate::{Login, Request};
use bytes::Bytes;
use quorate_types::Parts;
use quorate_types::mqtt::{self, ClientId, TopicPath};
use quorate_wire::TOKEN_BYTES_MAX;
use std::time::Duration;

/// The time in which a client must send its `CONNECT`. RabbitMQ has the same.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The largest `CONNECT`. It has room for the longest token, and is below the bytes that a port accepts before a login.
const CONNECT_BYTES_MAX: usize = 28 << 10;

/// The longest user name in `CONNECT`. It has room for the longest names of a virtual host and a user.
const USER_NAME_BYTES_MAX: usize = 1 << 10;

/// The most incomplete deliveries to a client that sets no limit. Mosquitto's 20 would need a round of replication for every 20
/// messages.
const RECEIVE_MAXIMUM_DEFAULT: u16 = 1_000;

/// The same for QoS 2, as in Mosquitto. Paho keeps such messages in memory until their `PUBREL`, and loses them if it stops.
const QOS_2_MAXIMUM_DEFAULT: u16 = 20;

/// A `CONNECT` that waits for its answer.
#[derive(Debug)]
pub(super) struct Handshake {
    /// The packet without its password.
    packet: Connect,
    /// The will has no properties yet. Decoding them takes more memory than a client may use before its login.
    connect: mqtt::Connect,
    /// The properties of a successful `CONNACK`.
    answer: Properties,
    /// Whether the client has already closed its socket.
    has_input_ended: bool,
}

impl Connection {
    /// Answers [`Request::Login`].
    pub fn logged_in(&mut self) {
        let State::Connecting(handshake) = &self.state else { return };
        let mut connect = handshake.connect.clone();

        if let Some((will, encoded)) = connect.will.as_mut().zip(handshake.packet.will.as_ref()) {
            will.message.properties = forwarded_properties(&encoded.properties);
        }
        self.requests.finish_oldest();
        self.requests.push(Request::Connect(Box::new(connect)), 0);
    }

    /// Answers [`Request::Connect`], and says whether a former session continues.
    pub fn connected(&mut self, session_present: bool) {
        let State::Connecting(handshake) = &mut self.state else { return };
        let properties = std::mem::take(&mut handshake.answer);
        let has_input_ended = handshake.has_input_ended;

        self.requests.finish_oldest();
        // MQTT 3.1 reserves that flag.
        self.output.send(&acceptance(session_present && !self.variant.is_legacy, properties));
        self.state = State::Open;
        self.receive(&[]);

        if has_input_ended {
            self.end_input();
        }
    }

    /// Handles the end of the input before `CONNACK`.
    ///
    /// A client that has given up may have continued on another node. Its old `CONNECT` must not take its lasting session over or
    /// discard it, and the packets behind it must not repeat a message with QoS 2. But a script may publish and leave without waiting.
    pub(super) fn end_input_while_connecting(&mut self) {
        if self.has_lasting_session && !contains_disconnect(&self.input, self.output.version()) {
            self.close(None);
        } else if let State::Connecting(handshake) = &mut self.state {
            handshake.has_input_ended = true;
        }
    }

    /// Answers [`Request::Login`] if another node takes the connection over, and closes this state machine. Returns all input
    /// so far, without the password.
    pub fn hand_over(&mut self) -> Bytes {
        let mut input = Parts::default();

        if let State::Connecting(handshake) = std::mem::replace(&mut self.state, State::Closed) {
            Packet::Connect(Box::new(handshake.packet)).encode(self.output.version(), &mut input);
            input.inline().extend_from_slice(&self.input);
        }
        input.concat()
    }

    /// Accepts the first packet if it is complete.
    pub(super) fn read_connect(&mut self) -> Result<(), Farewell> {
        let Some(header) = FixedHeader::decode(&self.input, Version::V3)? else { return Ok(()) };
        if header.packet_type != PacketType::CONNECT {
            return Err(Farewell::new(ReasonCode::PROTOCOL_ERROR, "the first packet is not CONNECT"));
        }

        if let Some(version) = Connect::version_in(&self.input, header) {
            self.output.limit.version = version;
        }
        if header.packet_bytes > CONNECT_BYTES_MAX {
            let text = format!("CONNECT has {} bytes; the limit is {CONNECT_BYTES_MAX}", header.packet_bytes);
            return Err(Farewell::new(ReasonCode::PACKET_TOO_LARGE, text));
        }

        match Packet::decode(&mut self.input, self.output.version())? {
            Some(Packet::Connect(packet)) => self.accept(*packet),
            _ => Ok(()),
        }
    }

    fn accept(&mut self, mut packet: Connect) -> Result<(), Farewell> {
        let is_lasting = packet.version == Version::V3 && !packet.clean_start;
        let mut connect = mqtt::Connect {
            client_id: self.client_id_of(&packet)?,
            clean_start: packet.clean_start,
            expiry_secs: if is_lasting { u32::MAX } else { 0 },
            will: packet
                .will
                .as_ref()
                .filter(|will| !is_state_of_bridge(&will.topic))
                .map(will_of)
                .transpose()?,
            receive_maximum: RECEIVE_MAXIMUM_DEFAULT,
            qos_2_maximum: QOS_2_MAXIMUM_DEFAULT,
            closes_on_refusal: packet.version == Version::V3,
        };
        self.apply_properties(&packet.properties, &mut connect)?;

        let mut answer =
            vec![Property::MaximumPacketSize(PACKET_BYTES_MAX), Property::TopicAliasMaximum(TOPIC_ALIAS_MAX)];
        if connect.expiry_secs > self.settings.session_expiry_secs_max {
            connect.expiry_secs = self.settings.session_expiry_secs_max;
            answer.push(Property::SessionExpiry(connect.expiry_secs));
        }
        if packet.client_id.is_empty() {
            answer.push(Property::AssignedClientId(connect.client_id.as_str()));
        }
        let answer = Properties::from_iter(answer);

        // Checked before the session is taken over for a client that could not learn of it.
        if !self.output.allows(&acceptance(false, answer.clone())) {
            let text = "the client's maximum packet size has no room for CONNACK";
            return Err(Farewell::new(ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR, text));
        }

        self.variant = packet.variant;
        self.has_lasting_session = connect.expiry_secs > 0;
        self.silence_max =
            (packet.keep_alive_s > 0).then(|| Duration::from_millis(1_500 * u64::from(packet.keep_alive_s)));

        let login = take_login(&mut packet, connect.client_id.clone())?;
        self.requests.push(Request::Login(Box::new(login)), 0);
        self.state =
            State::Connecting(Box::new(Handshake { packet, connect, answer, has_input_ended: false }));
        Ok(())
    }

    fn client_id_of(&self, packet: &Connect) -> Result<ClientId, Farewell> {
        // MQTT 3.1.1 cannot tell the client its ID, so the client could never resume such a session.
        let is_generated =
            packet.client_id.is_empty() && (packet.clean_start || packet.version == Version::V5);

        let parsed = if is_generated {
            let entropy = &self.settings.entropy;
            ClientId::parse(&format!("auto-{:016x}{:016x}", entropy.next_u64(), entropy.next_u64()))
        } else {
            ClientId::parse(&packet.client_id)
        };
        parsed.map_err(|error| {
            Farewell::new(ReasonCode::CLIENT_ID_NOT_VALID, format!("invalid client ID: {error}"))
        })
    }

    fn apply_properties(
        &mut self,
        properties: &Properties,
        connect: &mut mqtt::Connect,
    ) -> Result<(), Farewell> {
        let mut has_method = false;
        let mut has_data = false;

        for property in properties.iter() {
            match property {
                Property::SessionExpiry(seconds) => connect.expiry_secs = seconds,
                Property::ReceiveMaximum(count) => {
                    connect.receive_maximum = count;
                    connect.qos_2_maximum = count;
                }
                Property::MaximumPacketSize(bytes) => self.output.limit.bytes_max = Some(bytes),
                Property::RequestProblemInformation(is_wanted) => self.output.explains_acks = is_wanted,
                Property::AuthenticationMethod(_) => has_method = true,
                Property::AuthenticationData(_) => has_data = true,
                _ => {}
            }
        }

        if has_method {
            let text = "enhanced authentication is not supported: use a password, a token or a certificate";
            Err(Farewell::new(ReasonCode::BAD_AUTHENTICATION_METHOD, text))
        } else if has_data {
            Err(Farewell::new(ReasonCode::PROTOCOL_ERROR, "CONNECT has authentication data, but no method"))
        } else {
            Ok(())
        }
    }

    /// MQTT 3.1.1 has no return code for an invalid packet, and closes the connection without one (§3.1.4 of that version).
    pub(super) fn send_refusal_of_connect(&mut self, farewell: &Farewell) {
        let is_invalid_packet = matches!(
            farewell.code,
            ReasonCode::MALFORMED_PACKET
                | ReasonCode::PROTOCOL_ERROR
                | ReasonCode::TOPIC_NAME_INVALID
                | ReasonCode::PACKET_TOO_LARGE
        );

        if ConnAck::allows(farewell.code) && !(is_invalid_packet && self.output.version() == Version::V3) {
            let properties = self.output.reason_string(&farewell.text);
            self.output.send(&Packet::ConnAck(ConnAck {
                session_present: false,
                code: farewell.code,
                properties,
            }));
        }
    }
}

/// A successful `CONNACK`.
fn acceptance(session_present: bool, properties: Properties) -> Packet {
    Packet::ConnAck(ConnAck { session_present, code: ReasonCode::SUCCESS, properties })
}

/// Removes the password from the packet.
fn take_login(packet: &mut Connect, client_id: ClientId) -> Result<Login, Farewell> {
    let name = packet.user.as_deref().unwrap_or_default();
    // Some firmware always sends a password, also next to a certificate.
    let password = packet.password.take().filter(|password| !password.0.is_empty());

    // A login makes copies of both.
    if name.len() > USER_NAME_BYTES_MAX
        || password.as_ref().is_some_and(|password| password.0.len() > TOKEN_BYTES_MAX)
    {
        return Err(Farewell::new(
            ReasonCode::BAD_USER_NAME_OR_PASSWORD,
            "the user name or the password is too long",
        ));
    }

    Ok(Login { name: name.to_owned(), password, client_id })
}

fn will_of(will: &Will) -> Result<mqtt::Will, Farewell> {
    let topic = TopicPath::parse(&will.topic).map_err(|error| {
        Farewell::new(ReasonCode::TOPIC_NAME_INVALID, format!("invalid topic name of the will: {error}"))
    })?;
    if mqtt::is_system_topic(&will.topic) {
        return Err(Farewell::new(ReasonCode::NOT_AUTHORIZED, "only the broker may publish below $SYS"));
    }

    let delay_secs = will.properties.iter().find_map(|property| match property {
        Property::WillDelay(seconds) => Some(seconds),
        _ => None,
    });

    let message = mqtt::Message {
        topic,
        payload: will.payload.clone(),
        qos: will.qos,
        retain: will.retain,
        properties: mqtt::Properties::default(),
    };
    Ok(mqtt::Will { message, delay_secs: delay_secs.unwrap_or(0) })
}

fn contains_disconnect(mut packets: &[u8], version: Version) -> bool {
    while let Ok(Some(header)) = FixedHeader::decode(packets, version) {
        if header.packet_type == PacketType::DISCONNECT {
            return true;
        }
        packets = packets.get(header.packet_bytes..).unwrap_or_default();
    }
    false
}
