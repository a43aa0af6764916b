//! The methods that open a connection (§2.2.4): start, tune and open.

use super::context::Context;
use super::{Connection, Settings, State};
use crate::codec::method::{
    ConnectionOpen, ConnectionOpenOk, ConnectionStart, ConnectionStartOk, ConnectionTune, ConnectionTuneOk,
};
use crate::codec::{LongString, Method, PROTOCOL_HEADER, Table, TableBuilder, Value};
use crate::exception::{Exception, ReplyCode};
use crate::request::{Credentials, Request};
use std::time::Duration;

/// How long a client has for the whole handshake, as in RabbitMQ.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The largest frame before the limits are negotiated, as in RabbitMQ. It has room for a token as the password.
pub(super) const INITIAL_FRAME_MAX: usize = 8_192;

/// The lowest `frame_max` that the specification allows.
const FRAME_MAX_MIN: u32 = 4_096;

/// The limits that the server offers. They are RabbitMQ's defaults.
const OFFER: ConnectionTune = ConnectionTune { channel_max: 2_047, frame_max: 128 << 10, heartbeat: 60 };

/// The protocol header of AMQP 0-9, which some older clients send although they speak 0-9-1.
const PROTOCOL_HEADER_0_9: &[u8; 8] = b"AMQP\x01\x01\x00\x09";

/// The extensions of RabbitMQ that the server supports.
const CAPABILITIES: [&str; 9] = [
    "authentication_failure_close",
    "basic.nack",
    "connection.blocked",
    "consumer_cancel_notify",
    "consumer_priorities",
    "direct_reply_to",
    "exchange_exchange_bindings",
    "per_consumer_qos",
    "publisher_confirms",
];

/// The step of the handshake that comes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    ProtocolHeader,
    StartOk,
    /// The node checks the credentials.
    Login(Mechanism),
    TuneOk,
    Open,
    /// The node opens the virtual host.
    Opening,
}

impl Step {
    pub(super) fn waits_for_node(self) -> bool {
        matches!(self, Self::Login(_) | Self::Opening)
    }
}

/// A way to send credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mechanism {
    /// RFC 4616: an unused identity, the user and the password, separated by zero bytes.
    Plain,
    /// The entries `LOGIN` and `PASSWORD` of a field table.
    AmqPlain,
}

impl Mechanism {
    fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::AmqPlain => "AMQPLAIN",
        }
    }

    /// Returns `None` if the response is malformed.
    fn credentials(self, response: &[u8]) -> Option<Credentials> {
        let (user, password) = match self {
            Self::Plain => {
                let mut fields = response.splitn(3, |byte| *byte == 0).skip(1);
                (fields.next()?, fields.next()?)
            }
            Self::AmqPlain => {
                let table = Table::decode(response).ok()?;
                (string_entry(table, "LOGIN")?, string_entry(table, "PASSWORD")?)
            }
        };

        Some(Credentials {
            user: String::from_utf8(user.to_vec()).ok()?,
            password: String::from_utf8(password.to_vec()).ok()?,
        })
    }
}

/// The client's name and capabilities, from `connection.start-ok`.
#[derive(Debug, Default)]
pub(super) struct ClientProperties {
    connection_name: Option<String>,
    understands_login_failure: bool,
    pub(super) understands_blocked: bool,
    pub(super) understands_cancel: bool,
}

impl ClientProperties {
    fn from_table(properties: Table<'_>) -> Self {
        let capabilities = match properties.get("capabilities") {
            Some(Value::Table(capabilities)) => capabilities,
            _ => Table::default(),
        };
        let name = string_entry(properties, "connection_name");

        Self {
            connection_name: name.map(|name| String::from_utf8_lossy(name).into_owned()),
            understands_login_failure: is_true(capabilities, "authentication_failure_close"),
            understands_blocked: is_true(capabilities, "connection.blocked"),
            understands_cancel: is_true(capabilities, "consumer_cancel_notify"),
        }
    }
}

fn is_true(table: Table<'_>, name: &str) -> bool {
    table.get(name) == Some(Value::Bool(true))
}

fn string_entry<'a>(table: Table<'a>, name: &str) -> Option<&'a [u8]> {
    match table.get(name)? {
        Value::String(bytes) => Some(bytes),
        _ => None,
    }
}

impl Connection {
    /// Answers [`Request::Login`]. The client learns only that a login failed, not why.
    pub fn logged_in(&mut self, is_accepted: bool) {
        let State::Handshake(Step::Login(mechanism)) = self.state else { return };

        if is_accepted {
            self.context.send(0, OFFER);
            self.state = State::Handshake(Step::TuneOk);
        } else {
            self.refuse_login(mechanism);
        }
        self.receive(&[]);
    }

    /// Answers [`Request::Open`].
    pub fn opened(&mut self, result: Result<(), Exception>) {
        let State::Handshake(Step::Opening) = self.state else { return };

        match result {
            Ok(()) => {
                self.context.send(0, ConnectionOpenOk::default());
                self.state = State::Open;
            }
            Err(exception) => self.abort(exception.caused_by(ConnectionOpen::ID)),
        }
        self.receive(&[]);
    }

    /// Answers the first bytes of a client. For an unknown protocol, the answer is our own header (§4.2.2).
    pub(super) fn receive_protocol_header(&mut self, header: &[u8; 8]) {
        if header == PROTOCOL_HEADER || header == PROTOCOL_HEADER_0_9 {
            send_start(&mut self.context);
            self.state = State::Handshake(Step::StartOk);
        } else {
            self.context.output.inline().extend_from_slice(PROTOCOL_HEADER);
            self.close_socket();
        }
    }

    pub(super) fn receive_handshake_method(
        &mut self,
        step: Step,
        method: Method<'_>,
    ) -> Result<(), Exception> {
        match (step, method) {
            (Step::StartOk, Method::ConnectionStartOk(start_ok)) => self.log_in(&start_ok),
            (Step::TuneOk, Method::ConnectionTuneOk(tune_ok)) => self.tune(tune_ok),
            (Step::Open, Method::ConnectionOpen(open)) => {
                self.open(&open);
                Ok(())
            }
            _ => Err(ReplyCode::ChannelError
                .because(format_args!("unexpected method {} during the handshake", method.name()))),
        }
    }

    fn log_in(&mut self, start_ok: &ConnectionStartOk<'_>) -> Result<(), Exception> {
        self.context.client = ClientProperties::from_table(start_ok.client_properties);

        let mechanism = match start_ok.mechanism {
            b"PLAIN" => Mechanism::Plain,
            b"AMQPLAIN" => Mechanism::AmqPlain,
            other => {
                let other = String::from_utf8_lossy(other);
                return Err(ReplyCode::CommandInvalid
                    .because(format_args!("unknown authentication mechanism '{other}'")));
            }
        };

        match mechanism.credentials(start_ok.response.0) {
            Some(credentials) => {
                self.context.user.clone_from(&credentials.user);
                self.context.request(Request::Login(credentials));
                self.state = State::Handshake(Step::Login(mechanism));
            }
            None => self.refuse_login(mechanism),
        }
        Ok(())
    }

    fn refuse_login(&mut self, mechanism: Mechanism) {
        if !self.context.client.understands_login_failure {
            return self.close_socket();
        }

        self.abort(ReplyCode::AccessRefused.because(format_args!(
            "Login was refused using authentication mechanism {}. For details see the broker logfile.",
            mechanism.name()
        )));
    }

    fn tune(&mut self, tune_ok: ConnectionTuneOk) -> Result<(), Exception> {
        check_negotiated("frame_max", tune_ok.frame_max, FRAME_MAX_MIN, OFFER.frame_max)?;
        check_negotiated("channel_max", tune_ok.channel_max.into(), 1, OFFER.channel_max.into())?;

        self.context.frame_max = tune_ok.frame_max as usize;
        self.channel_max = tune_ok.channel_max;
        self.timers.heartbeat =
            (tune_ok.heartbeat > 0).then(|| Duration::from_secs(tune_ok.heartbeat.into()));
        self.timers.record_sent();

        self.state = State::Handshake(Step::Open);
        Ok(())
    }

    fn open(&mut self, open: &ConnectionOpen<'_>) {
        let virtual_host = String::from_utf8_lossy(open.virtual_host).into_owned();
        let connection_name = self.context.client.connection_name.take();

        self.context.virtual_host.clone_from(&virtual_host);
        self.context.request(Request::Open { virtual_host, connection_name });

        self.timers.set_limit(None);
        self.state = State::Handshake(Step::Opening);
    }
}

fn send_start(context: &mut Context) {
    let Settings { product, version, cluster_name, .. } = &*context.settings;

    let mut capabilities = TableBuilder::default();
    for name in CAPABILITIES {
        capabilities.push(name, Value::Bool(true));
    }

    let mut properties = TableBuilder::default();
    properties
        .push("capabilities", Value::Table(capabilities.table()))
        .push("cluster_name", Value::String(cluster_name.as_bytes()))
        .push("platform", Value::String(concat!("Quorate ", env!("CARGO_PKG_VERSION")).as_bytes()))
        .push("product", Value::String(product.as_bytes()))
        .push("version", Value::String(version.as_bytes()));

    let start = ConnectionStart {
        version_major: 0,
        version_minor: 9,
        server_properties: properties.table(),
        mechanisms: LongString(b"PLAIN AMQPLAIN"),
        locales: LongString(b"en_US"),
    };
    context.send(0, start);
}

/// A client may lower a limit, but not raise it. 0 means no limit, which is higher than every offer.
fn check_negotiated(name: &str, value: u32, min: u32, max: u32) -> Result<(), Exception> {
    let problem = match value {
        0 => format!("0 (no limit) is higher than the maximum allowed value ({max})"),
        _ if value > max => format!("{value} is higher than the maximum allowed value ({max})"),
        _ if value < min => format!("{value} is lower than the minimum allowed value ({min})"),
        _ => return Ok(()),
    };

    Err(ReplyCode::NotAllowed.because(format_args!("negotiated {name} = {problem}")))
}
