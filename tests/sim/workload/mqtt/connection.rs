//! An MQTT connection with the deadlines and the pings that a real client has.
//!
//! It also checks the invariant `failover`: after a fault, the server may give only reasons that make a client try again.

use crate::net::{self, TracedStream};
use crate::oracle::Violation;
use crate::plan::{GUEST, MQTT_PORT, NODES, host};
use crate::rng::Rng;
use crate::trace;
use crate::workload::Shared;
use quorate_mqtt::client::{Client, ClientError, ConnectOptions, Event};
use quorate_mqtt::codec::{Qos, ReasonCode, Version};
use quorate_types::NodeId;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// Lets a node notice a vanished client well before the end of the run.
const KEEP_ALIVE_S: u16 = 2;

const PING_INTERVAL: Duration = Duration::from_millis(500);

/// The client gives up after this long without a packet. Longer than the nodes' operation timeout.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// A crashed host does not refuse connections, so an attempt needs a deadline.
const DIAL_TIMEOUT: Duration = Duration::from_millis(600);

/// The reasons that a fault can cause. A delayed `CONNECT` takes the session over from a newer connection.
const FAULT_CODES: [ReasonCode; 6] = [
    ReasonCode::SERVER_UNAVAILABLE,
    ReasonCode::SERVER_BUSY,
    ReasonCode::SERVER_SHUTTING_DOWN,
    ReasonCode::KEEP_ALIVE_TIMEOUT,
    ReasonCode::SESSION_TAKEN_OVER,
    ReasonCode::QUOTA_EXCEEDED,
];

/// Why a client stops using a connection before it has finished.
#[derive(Debug)]
pub(crate) enum Interruption {
    TimedOut,
    Failed(ClientError),
    /// The server broke a rule. The text says how.
    Misbehaved(String),
}

pub(crate) struct Connection {
    pub(crate) client: Client<TracedStream>,
    last_received: Instant,
    next_ping: Instant,
}

/// The options of a client whose session never ends.
pub(crate) fn persistent(client_id: &str, version: Version) -> ConnectOptions<'_> {
    let session_expiry_s = if version == Version::V5 { u32::MAX } else { 0 };

    ConnectOptions { version, client_id, clean_start: false, session_expiry_s, ..ConnectOptions::default() }
}

/// Checks why a connection has ended, and pauses before the next one.
pub(crate) async fn finish(
    shared: &Shared,
    client_id: &str,
    result: Result<(), Interruption>,
    rng: &mut Rng,
) {
    trace::detail(format_args!("MQTT {client_id} ends: {result:?}"));

    if let Some(detail) = result.err().and_then(Interruption::into_misbehavior) {
        shared.oracle.borrow_mut().report(Violation::new("failover", format!("MQTT {client_id}: {detail}")));
    }

    let pause = if rng.percent(50) { Duration::from_millis(1) } else { rng.ms(10, 300) };
    shared.pause(pause).await;
}

impl Connection {
    /// Connects to a random node. `has_session` says whether the server must have the client's session.
    pub(crate) async fn open(
        options: ConnectOptions<'_>,
        has_session: bool,
        rng: &mut Rng,
    ) -> Result<Self, Interruption> {
        Self::open_at(&host(NodeId::new(rng.between(1, NODES))), options, has_session).await
    }

    pub(crate) async fn open_at(
        node: &str,
        options: ConnectOptions<'_>,
        has_session: bool,
    ) -> Result<Self, Interruption> {
        trace::detail(format_args!("MQTT {} connects to {node}", options.client_id));

        let socket = within(DIAL_TIMEOUT, async { Ok(net::open(node, MQTT_PORT).await?) }).await?;
        let options = ConnectOptions {
            keep_alive_s: KEEP_ALIVE_S,
            user: options.user.or(Some(GUEST)),
            password: options.password.or(Some(GUEST)),
            ..options
        };
        let client = within(SILENCE_MAX, Client::connect(socket, options)).await?;

        if has_session && !client.session_present() {
            return Err(Interruption::Misbehaved("the session is lost".to_owned()));
        }
        Ok(Self { client, last_received: Instant::now(), next_ping: Instant::now() + PING_INTERVAL })
    }

    pub(crate) async fn subscribe(&mut self, filter: &str, qos: Qos) -> Result<(), Interruption> {
        match within(SILENCE_MAX, self.client.subscribe(filter, qos)).await {
            // MQTT 3.1.1 has only this code for a refused filter, even in a shortage.
            Err(Interruption::Failed(ClientError::Refused(ReasonCode::UNSPECIFIED_ERROR))) => {
                Err(Interruption::Failed(ClientError::Refused(ReasonCode::QUOTA_EXCEEDED)))
            }
            result => result.map(|_| self.last_received = Instant::now()),
        }
    }

    pub(crate) async fn disconnect(self) -> Result<(), Interruption> {
        within(SILENCE_MAX, self.client.disconnect()).await
    }

    /// Waits for a message or an acknowledgement. Returns `None` if none has arrived by `deadline`.
    pub(crate) async fn next_event(&mut self, deadline: Instant) -> Result<Option<Event>, Interruption> {
        loop {
            if Instant::now() >= self.next_ping {
                self.client.ping();
                self.next_ping = Instant::now() + PING_INTERVAL;
            }

            match timeout_at(deadline.min(self.next_ping), self.client.next_event()).await {
                Ok(event) => {
                    self.last_received = Instant::now();
                    match event.map_err(Interruption::Failed)? {
                        Event::Pong => {}
                        event => return Ok(Some(event)),
                    }
                }
                Err(_) if self.last_received.elapsed() > SILENCE_MAX => return Err(Interruption::TimedOut),
                Err(_) if Instant::now() >= deadline => return Ok(None),
                Err(_) => {}
            }
        }
    }
}

impl Interruption {
    pub(crate) fn unexpected(event: &Event) -> Self {
        Self::Misbehaved(format!("the server sent {event:?}"))
    }

    /// Describes the server's mistake, or returns `None` if a fault explains the interruption.
    fn into_misbehavior(self) -> Option<String> {
        match self {
            Self::TimedOut | Self::Failed(ClientError::Io(_)) => None,
            Self::Failed(ClientError::Refused(code) | ClientError::Disconnected(code))
                if FAULT_CODES.contains(&code) =>
            {
                None
            }
            Self::Failed(error) => Some(error.to_string()),
            Self::Misbehaved(detail) => Some(detail),
        }
    }
}

async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, Interruption> {
    timeout(limit, request).await.map_err(|_| Interruption::TimedOut)?.map_err(Interruption::Failed)
}
