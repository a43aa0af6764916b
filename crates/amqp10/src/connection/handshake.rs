//! The login with SASL (§5.3), and the frame `open` (§2.4.1).

use super::Connection;
use crate::codec::{
    AMQP_HEADER, ArrayBuilder, Builder, Open, Performative, SASL_HEADER, SaslInit, SaslMechanisms,
    SaslOutcome, Value,
};
use quorate_amqp::protocol::{ClientProperties, FRAME_MAX, Heartbeats, State, plain_credentials};
use quorate_amqp::{Closing, Credentials, Exception, Handshake, Protocol, ReplyCode, Request, Secret};
use quorate_types::{Reason, VhostName};
use quorate_wire::peer::AmqpHandover;
use std::time::Duration;

/// RabbitMQ's clients compare the server's version: they refresh tokens from 4.1 on, and use direct replies from 4.2 on.
const VERSION: &str = "4.2.0";

/// The highest channel, which allows 64 sessions as in RabbitMQ.
const CHANNEL_MAX: u16 = 63;

/// The lowest `max-frame-size` that the specification allows.
const FRAME_MAX_MIN: u32 = 512;

/// The server's `idle-time-out`, and the shortest one of a client. Both are RabbitMQ's.
const IDLE_TIMEOUT_MS: u32 = 30_000;
const IDLE_TIMEOUT_MS_MIN: u32 = 1_000;

/// The codes of `sasl-outcome` (§5.3.3.6).
const SASL_OK: u8 = 0;
const SASL_REFUSED: u8 = 1;
const SASL_UNAVAILABLE: u8 = 4;

/// The name of a connection is cut at this size, so that it fits into a handover.
const NAME_BYTES_MAX: usize = 1 << 10;

/// The user of the mechanism ANONYMOUS, as in RabbitMQ.
const ANONYMOUS_USER: &str = "guest";

/// The step of the handshake that comes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    SaslHeader,
    SaslInit,
    /// The node checks the credentials.
    Login,
    AmqpHeader,
    Open,
    /// The node opens the virtual host.
    Opening,
    /// The server has sent its `open`.
    Done,
}

impl Step {
    pub(super) fn waits_for_node(self) -> bool {
        matches!(self, Self::Login | Self::Opening)
    }
}

impl Handshake for Connection {
    fn logged_in(&mut self, is_accepted: bool) {
        let (State::Handshake, Step::Login) = (&self.context.state, self.step) else { return };

        if is_accepted {
            self.send(SaslOutcome { code: SASL_OK, ..SaslOutcome::default() });
            self.step = Step::AmqpHeader;
        } else {
            self.refuse_login();
        }
        self.receive(&[]);
    }

    fn secret_updated(&mut self, is_accepted: bool) {
        self.context.is_updating_secret = false;

        if is_accepted {
            self.with_sessions(
                |session| session.awaits_token(),
                |session, context| session.token_accepted(context),
            );
            self.continue_closing();
        } else {
            self.abort(ReplyCode::NotAllowed.because("the new token was refused"));
        }
    }

    fn opened(&mut self, result: Result<(), Exception>) {
        let (State::Handshake, Step::Opening) = (&self.context.state, self.step) else { return };

        match result {
            Ok(()) => {
                self.send_open();
                self.context.state = State::Open;
            }
            Err(exception) => self.abort(exception),
        }
        self.receive(&[]);
    }

    fn handover(&self) -> AmqpHandover {
        AmqpHandover {
            is_amqp10: true,
            channel_max: self.channel_max.into(),
            idle_timeout_ms: self.idle_timeout_ms,
            ..self.context.handover()
        }
    }

    fn take_over(&mut self, handover: AmqpHandover) {
        self.context.user = handover.user;
        self.context.client.connection_name = handover.connection_name;
        self.context.client.texts = handover.client_properties;
        self.step = Step::Open;

        let limits = Open {
            max_frame_size: Some(handover.frame_max),
            channel_max: handover.channel_max.try_into().ok(),
            idle_time_out: Some(handover.idle_timeout_ms),
            ..Open::default()
        };
        if let Err(exception) = self.open(&limits, handover.virtual_host) {
            self.abort(exception);
        }
    }
}

impl Connection {
    /// The answer to a wrong header is the right one (§2.2).
    pub(super) fn receive_protocol_header(&mut self, header: &[u8; 8]) {
        let expected = if self.step == Step::SaslHeader { SASL_HEADER } else { AMQP_HEADER };
        self.context.output.inline().extend_from_slice(expected);

        if header != expected {
            self.context.report(&ReplyCode::FrameError.because(format_args!(
                "expected the header {}, got {}: AMQP 1.0 needs SASL, so give the client a user name",
                expected.escape_ascii(),
                header.escape_ascii()
            )));
            self.close_socket();
        } else if self.step == Step::SaslHeader {
            let mechanisms = ArrayBuilder::symbols(self.mechanisms());
            self.send(SaslMechanisms { mechanisms: mechanisms.array() });
            self.step = Step::SaslInit;
        } else {
            self.step = Step::Open;
        }
    }

    pub(super) fn receive_handshake_frame(
        &mut self,
        performative: &Performative<'_>,
    ) -> Result<(), Exception> {
        match (self.step, performative) {
            (Step::SaslInit, Performative::SaslInit(init)) => {
                self.log_in(init);
                Ok(())
            }
            (Step::Open, Performative::Open(open)) => {
                let named = open.hostname.and_then(|hostname| hostname.strip_prefix("vhost:"));

                self.context.client = client_properties(open);
                self.open(open, named.unwrap_or(VhostName::DEFAULT).to_owned())
            }
            _ => Err(ReplyCode::UnexpectedFrame.because("unexpected frame during the handshake")),
        }
    }

    /// Prepares for an early close. Returns whether the client has come far enough to understand the frame `close`.
    pub(super) fn end_handshake(&mut self) -> bool {
        match self.step {
            Step::SaslHeader | Step::AmqpHeader => {}
            Step::SaslInit | Step::Login => {
                self.send(SaslOutcome { code: SASL_UNAVAILABLE, ..SaslOutcome::default() })
            }
            Step::Open | Step::Opening => self.send_open(),
            Step::Done => {}
        }

        self.step == Step::Done
    }

    fn mechanisms(&self) -> impl Iterator<Item = &'static str> + use<> {
        let mechanisms = [
            ("PLAIN", true),
            ("EXTERNAL", self.context.has_certificate),
            ("ANONYMOUS", !self.context.settings.authenticates),
        ];

        mechanisms.into_iter().filter_map(|(name, is_offered)| is_offered.then_some(name))
    }

    fn log_in(&mut self, init: &SaslInit<'_>) {
        let mechanism = self.mechanisms().find(|name| init.mechanism.as_str() == Some(name));
        let credentials = match (mechanism, init.initial_response) {
            (Some("PLAIN"), Value::Binary(response)) => plain_credentials(response),
            (Some("EXTERNAL"), _) => Some(Credentials::Certificate),
            (Some("ANONYMOUS"), _) => Some(Credentials::Password {
                user: ANONYMOUS_USER.to_owned(),
                password: Secret(String::new()),
            }),
            _ => None,
        };
        let Some(credentials) = credentials else { return self.refuse_login() };

        if let Credentials::Password { user, .. } = &credentials {
            self.context.user.clone_from(user);
        }
        self.context.request(Request::Login(credentials));
        self.step = Step::Login;
    }

    fn refuse_login(&mut self) {
        let exception = ReplyCode::AccessRefused.because("the login was refused");

        self.send(SaslOutcome { code: SASL_REFUSED, ..SaslOutcome::default() });
        self.context.report(&exception.with_reason(Reason::Unauthenticated));
        self.close_socket();
    }

    /// Applies the client's limits, and asks the node for the virtual host.
    fn open(&mut self, open: &Open<'_>, virtual_host: String) -> Result<(), Exception> {
        let frame_max = open.max_frame_size.unwrap_or(u32::MAX);
        let idle_timeout_ms = open.idle_time_out.unwrap_or(0);
        if frame_max < FRAME_MAX_MIN || (1..IDLE_TIMEOUT_MS_MIN).contains(&idle_timeout_ms) {
            return Err(ReplyCode::CommandInvalid.because(format_args!(
                "max-frame-size must be at least {FRAME_MAX_MIN} bytes, and idle-time-out 0 or at least {IDLE_TIMEOUT_MS_MIN} ms"
            )));
        }

        self.context.frame_max = frame_max.min(FRAME_MAX) as usize;
        self.channel_max = open.channel_max.unwrap_or(u16::MAX).min(CHANNEL_MAX);
        self.idle_timeout_ms = idle_timeout_ms;

        self.context.open(virtual_host);
        self.step = Step::Opening;
        Ok(())
    }

    fn send_open(&mut self) {
        let settings = self.context.settings.clone();
        let capabilities = ArrayBuilder::symbols(["LINK_PAIR_V1_0", "ANONYMOUS-RELAY"]);
        let mut properties = Builder::default();
        properties
            .insert(Value::symbol("cluster_name"), settings.cluster_name.as_str())
            .insert(Value::symbol("node"), settings.node_name.as_str())
            .insert(Value::symbol("platform"), concat!("Quorate ", env!("CARGO_PKG_VERSION")))
            .insert(Value::symbol("product"), settings.product.as_str())
            .insert(Value::symbol("version"), VERSION);

        self.send(Open {
            container_id: &settings.cluster_name,
            max_frame_size: Some(FRAME_MAX),
            channel_max: Some(self.channel_max),
            idle_time_out: Some(IDLE_TIMEOUT_MS),
            offered_capabilities: capabilities.array(),
            properties: properties.map(),
            ..Open::default()
        });
        self.step = Step::Done;

        let to_duration = |millis: u32| Duration::from_millis(millis.into());
        self.context.timers.start_heartbeats(Heartbeats {
            from_client: to_duration(IDLE_TIMEOUT_MS),
            to_client: (self.idle_timeout_ms > 0).then(|| to_duration(self.idle_timeout_ms)),
        });
    }
}

/// A client that has not named its connection is known by its container ID.
fn client_properties(open: &Open<'_>) -> ClientProperties {
    let container_id = open.container_id.as_bytes();
    let name = open.properties.get("connection_name").as_text().unwrap_or(container_id);
    let texts = open.properties.entries().filter_map(|(key, value)| Some([key.as_text()?, value.as_text()?]));

    ClientProperties::new(
        Some(&name[..name.len().min(NAME_BYTES_MAX)]),
        [[&b"container_id"[..], container_id]].into_iter().chain(texts),
    )
}
