//! The methods that open a connection (§2.2.4): start, tune and open.

use super::Connection;
use crate::codec::method::{
    ConnectionOpen, ConnectionOpenOk, ConnectionStart, ConnectionStartOk, ConnectionTune, ConnectionTuneOk,
    ConnectionUpdateSecret, ConnectionUpdateSecretOk,
};
use crate::codec::{LongString, Method, PROTOCOL_HEADER, Table, TableBuilder, Value};
use crate::exception::{Exception, ReplyCode};
use crate::protocol::{
    ClientProperties, Closing, Context, FRAME_MAX, Handshake, Heartbeats, Protocol, Settings, State,
    plain_credentials,
};
use crate::request::{Credentials, Request, Secret};
use quorate_types::Reason;
use quorate_wire::peer::AmqpHandover;

use std::time::Duration;

/// The lowest `frame_max` that the specification allows.
const FRAME_MAX_MIN: u32 = 4_096;

/// The limits that the server offers. They are RabbitMQ's defaults.
const OFFER: ConnectionTune = ConnectionTune { channel_max: 2_047, frame_max: FRAME_MAX, heartbeat: 60 };

/// The protocol header of AMQP 0-9, which some older clients send although they speak 0-9-1.
const PROTOCOL_HEADER_0_9: &[u8; 8] = b"AMQP\x01\x01\x00\x09";

/// The extensions that the server supports. All but the last are RabbitMQ's.
const CAPABILITIES: [&str; 10] = [
    "authentication_failure_close",
    "basic.nack",
    "connection.blocked",
    "consumer_cancel_notify",
    "consumer_priorities",
    "direct_reply_to",
    "exchange_exchange_bindings",
    "per_consumer_qos",
    "publisher_confirms",
    crate::codec::method::LINK_CAPABILITY,
];

/// The step of the handshake that comes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    ProtocolHeader,
    /// The node replaces this connection with one of AMQP 1.0.
    OtherVersion,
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
        matches!(self, Self::OtherVersion | Self::Login(_) | Self::Opening)
    }
}

/// A way to send credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mechanism {
    /// See [`plain_credentials`].
    Plain,
    /// The entries `LOGIN` and `PASSWORD` of a field table.
    AmqPlain,
    /// The client certificate of the TLS connection.
    External,
}

impl Mechanism {
    fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::AmqPlain => "AMQPLAIN",
            Self::External => "EXTERNAL",
        }
    }

    /// Returns `None` if the response is malformed.
    fn credentials(self, response: &[u8]) -> Option<Credentials> {
        match self {
            Self::External => Some(Credentials::Certificate),
            Self::Plain => plain_credentials(response),
            Self::AmqPlain => {
                let table = Table::decode(response).ok()?;
                let text = |name| String::from_utf8(string_entry(table, name)?.to_vec()).ok();

                Some(Credentials::Password { user: text("LOGIN")?, password: Secret(text("PASSWORD")?) })
            }
        }
    }
}

/// Reads the properties in `connection.start-ok`.
fn client_properties(properties: Table<'_>) -> ClientProperties {
    let capabilities = match properties.get("capabilities") {
        Some(Value::Table(capabilities)) => capabilities,
        _ => Table::default(),
    };
    let texts = properties.entries().filter_map(|entry| match entry.value {
        Value::String(text) => Some([entry.name, text]),
        _ => None,
    });

    ClientProperties {
        understands_login_failure: is_true(capabilities, "authentication_failure_close"),
        understands_blocked: is_true(capabilities, "connection.blocked"),
        understands_cancel: is_true(capabilities, "consumer_cancel_notify"),
        ..ClientProperties::new(string_entry(properties, "connection_name"), texts)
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

impl Handshake for Connection {
    fn secret_updated(&mut self, is_accepted: bool) {
        self.context.is_updating_secret = false;

        if !is_accepted {
            let exception = ReplyCode::NotAllowed.because("New secret was refused by one of the backends");
            self.abort(exception.caused_by(ConnectionUpdateSecret::ID));
        } else if self.context.is_open() {
            self.context.send(0, ConnectionUpdateSecretOk {});
        }
    }

    fn logged_in(&mut self, is_accepted: bool) {
        let (State::Handshake, Step::Login(mechanism)) = (&self.context.state, self.step) else { return };

        if is_accepted {
            self.context.send(0, OFFER);
            self.step = Step::TuneOk;
        } else {
            self.refuse_login(mechanism);
        }
        self.receive(&[]);
    }

    fn opened(&mut self, result: Result<(), Exception>) {
        let (State::Handshake, Step::Opening) = (&self.context.state, self.step) else { return };

        match result {
            Ok(()) => {
                self.context.send(0, ConnectionOpenOk::default());
                self.context.state = State::Open;
            }
            Err(exception) => self.abort(exception.caused_by(ConnectionOpen::ID)),
        }
        self.receive(&[]);
    }

    fn handover(&self) -> AmqpHandover {
        AmqpHandover {
            channel_max: self.channel_max.into(),
            heartbeat_s: self.context.timers.heartbeat_interval().as_secs(),
            understands_blocked: self.context.client.understands_blocked,
            understands_cancel: self.context.client.understands_cancel,
            ..self.context.handover()
        }
    }

    fn take_over(&mut self, handover: AmqpHandover) {
        self.context.user = handover.user;
        self.context.client = ClientProperties {
            connection_name: handover.connection_name,
            texts: handover.client_properties,
            understands_login_failure: true,
            understands_blocked: handover.understands_blocked,
            understands_cancel: handover.understands_cancel,
        };

        let tuned = self.tune(ConnectionTuneOk {
            frame_max: handover.frame_max,
            channel_max: handover.channel_max.try_into().unwrap_or(u16::MAX),
            heartbeat: handover.heartbeat_s.try_into().unwrap_or(u16::MAX),
        });

        match tuned {
            Ok(()) => self.open(&ConnectionOpen {
                virtual_host: handover.virtual_host.as_bytes(),
                ..Default::default()
            }),
            Err(exception) => self.abort(exception),
        }
    }
}

impl Connection {
    pub(super) fn update_secret(&mut self, method: &ConnectionUpdateSecret<'_>) -> Result<(), Exception> {
        if std::mem::replace(&mut self.context.is_updating_secret, true) {
            return Err(ReplyCode::CommandInvalid
                .because("the previous connection.update-secret is not answered yet"));
        }

        let secret = Secret(String::from_utf8_lossy(method.new_secret.0).into_owned());
        self.context.request(Request::UpdateSecret(secret));
        Ok(())
    }

    /// Answers the first bytes of a client. For an unknown protocol, the answer is our own header (§4.2.2).
    pub(super) fn receive_protocol_header(&mut self, header: &[u8; 8]) {
        if header == PROTOCOL_HEADER || header == PROTOCOL_HEADER_0_9 {
            send_start(&mut self.context);
            self.step = Step::StartOk;
        } else {
            self.context.output.inline().extend_from_slice(PROTOCOL_HEADER);
            self.context.report(&ReplyCode::FrameError.because(format_args!(
                "expected the header of AMQP 0-9-1 or 1.0, got {}",
                header.escape_ascii()
            )));
            self.close_socket();
        }
    }

    pub(super) fn receive_handshake_method(&mut self, method: Method<'_>) -> Result<(), Exception> {
        match (self.step, method) {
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
        self.context.client = client_properties(start_ok.client_properties);

        let mechanism = match start_ok.mechanism {
            b"PLAIN" => Mechanism::Plain,
            b"AMQPLAIN" => Mechanism::AmqPlain,
            b"EXTERNAL" if self.context.has_certificate => Mechanism::External,
            other => {
                let other = String::from_utf8_lossy(other);
                return Err(ReplyCode::CommandInvalid
                    .because(format_args!("unknown authentication mechanism '{other}'")));
            }
        };

        match mechanism.credentials(start_ok.response.0) {
            Some(credentials) => {
                if let Credentials::Password { user, .. } = &credentials {
                    self.context.user.clone_from(user);
                }
                self.context.request(Request::Login(credentials));
                self.step = Step::Login(mechanism);
            }
            None => self.refuse_login(mechanism),
        }
        Ok(())
    }

    fn refuse_login(&mut self, mechanism: Mechanism) {
        let text = format!(
            "Login was refused using authentication mechanism {}. For details see the broker logfile.",
            mechanism.name()
        );
        let exception = ReplyCode::AccessRefused.because(text).with_reason(Reason::Unauthenticated);

        if self.context.client.understands_login_failure {
            self.abort(exception);
        } else {
            self.context.report(&exception);
            self.close_socket();
        }
    }

    fn tune(&mut self, tune_ok: ConnectionTuneOk) -> Result<(), Exception> {
        check_negotiated("frame_max", tune_ok.frame_max, FRAME_MAX_MIN, OFFER.frame_max)?;
        check_negotiated("channel_max", tune_ok.channel_max.into(), 1, OFFER.channel_max.into())?;

        self.context.frame_max = tune_ok.frame_max as usize;
        self.channel_max = tune_ok.channel_max;
        if tune_ok.heartbeat > 0 {
            let interval = Duration::from_secs(tune_ok.heartbeat.into());
            self.context
                .timers
                .start_heartbeats(Heartbeats { from_client: interval, to_client: Some(interval) });
        }

        self.step = Step::Open;
        Ok(())
    }

    fn open(&mut self, open: &ConnectionOpen<'_>) {
        self.context.open(String::from_utf8_lossy(open.virtual_host).into_owned());
        self.step = Step::Opening;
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
        mechanisms: LongString(if context.has_certificate {
            b"PLAIN AMQPLAIN EXTERNAL"
        } else {
            b"PLAIN AMQPLAIN"
        }),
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
