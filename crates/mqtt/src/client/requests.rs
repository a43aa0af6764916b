//! The handshake, and the requests that wait for an answer.

use super::{Client, ClientError};
use crate::codec::{
    Connect, Disconnect, Packet, Password, Property, Qos, ReasonCode, SubAck, Subscribe, Subscription,
    Unsubscribe, Version, Will, qos_from_bits,
};
use quorate_wire::BufferedSocket;
use std::collections::VecDeque;
use tokio::io::{AsyncRead, AsyncWrite};

/// The login and the settings of a connection.
#[derive(Clone, Debug)]
pub struct ConnectOptions<'a> {
    /// Default: MQTT 5.
    pub version: Version,
    /// Default: empty, so that the server chooses one.
    pub client_id: &'a str,
    /// Discards the former session. Default: on. In MQTT 3.1.1, only a session without it outlives the connection.
    pub clean_start: bool,
    /// How long the session outlives the connection in MQTT 5, in seconds. Default 0.
    pub session_expiry_s: u32,
    /// Default: none.
    pub user: Option<&'a str>,
    /// Default: none.
    pub password: Option<&'a str>,
    /// Default: none.
    pub will: Option<Will>,
    /// Default 0, which turns the keep-alive off. With any other value, call [`Client::ping`] within this many seconds.
    pub keep_alive_s: u16,
    /// The most incomplete deliveries in MQTT 5. Default: the server chooses.
    pub receive_max: Option<u16>,
}

impl Default for ConnectOptions<'_> {
    fn default() -> Self {
        Self {
            version: Version::V5,
            client_id: "",
            clean_start: true,
            session_expiry_s: 0,
            user: None,
            password: None,
            will: None,
            keep_alive_s: 0,
            receive_max: None,
        }
    }
}

impl From<ConnectOptions<'_>> for Connect {
    fn from(options: ConnectOptions<'_>) -> Self {
        let expiry =
            (options.session_expiry_s > 0).then_some(Property::SessionExpiry(options.session_expiry_s));

        Self {
            variant: Default::default(),
            version: options.version,
            client_id: options.client_id.to_owned(),
            clean_start: options.clean_start,
            keep_alive_s: options.keep_alive_s,
            user: options.user.map(str::to_owned),
            password: options.password.map(|password| Password(password.into())),
            will: options.will,
            properties: expiry.into_iter().chain(options.receive_max.map(Property::ReceiveMaximum)).collect(),
        }
    }
}

/// These methods are not cancel safe: drop the client after cancelling one. They fail like [`Client::next_event`], or with
/// [`ClientError::Refused`].
impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    /// Logs in, and starts or resumes the session.
    pub async fn connect(socket: S, options: ConnectOptions<'_>) -> Result<Self, ClientError> {
        let mut client = Self {
            socket: BufferedSocket::new(socket),
            version: options.version,
            events: VecDeque::new(),
            last_packet_id: 0,
            session_present: false,
            send_max: u16::MAX,
        };
        client.send(&Packet::Connect(Box::new(options.into())));

        let connack = match client.receive().await? {
            Packet::ConnAck(connack) if connack.code.is_error() => {
                return Err(ClientError::Refused(connack.code));
            }
            Packet::ConnAck(connack) => connack,
            other => return Err(ClientError::unexpected(&other)),
        };

        client.session_present = connack.session_present;
        for property in connack.properties.iter() {
            if let Property::ReceiveMaximum(count) = property {
                client.send_max = count;
            }
        }
        Ok(client)
    }

    /// Subscribes to one filter, and returns the QoS that the server has granted.
    pub async fn subscribe(&mut self, filter: &str, qos: Qos) -> Result<Qos, ClientError> {
        let subscriptions = vec![Subscription { filter: filter.to_owned(), qos, ..Subscription::default() }];
        let packet_id = self.next_packet_id();
        self.send(&Packet::Subscribe(Subscribe { packet_id, subscriptions, ..Subscribe::default() }));

        match self.next_answer().await? {
            Packet::SubAck(answer) if answer.packet_id == packet_id => {
                Ok(qos_from_bits(code_of(&answer)?.0)?)
            }
            other => Err(ClientError::unexpected(&other)),
        }
    }

    /// Removes one filter.
    pub async fn unsubscribe(&mut self, filter: &str) -> Result<(), ClientError> {
        let filters = vec![filter.to_owned()];
        let packet_id = self.next_packet_id();
        self.send(&Packet::Unsubscribe(Unsubscribe { packet_id, filters, ..Unsubscribe::default() }));

        match self.next_answer().await? {
            Packet::UnsubAck(answer) if answer.packet_id == packet_id => code_of(&answer).map(drop),
            other => Err(ClientError::unexpected(&other)),
        }
    }

    /// Writes the buffered packets and `DISCONNECT`, and waits until the server closes the socket.
    pub async fn disconnect(mut self) -> Result<(), ClientError> {
        self.send(&Packet::Disconnect(Disconnect::default()));
        self.flush().await?;

        loop {
            match self.receive().await {
                Ok(_) => {}
                Err(ClientError::Io(_)) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
}

fn code_of(answer: &SubAck) -> Result<ReasonCode, ClientError> {
    let code = answer.codes.first().copied().unwrap_or_default();
    if code.is_error() { Err(ClientError::Refused(code)) } else { Ok(code) }
}
