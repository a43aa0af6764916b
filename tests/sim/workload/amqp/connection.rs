//! An AMQP connection with the deadlines and heartbeats that a real client has.
//!
//! It also checks the invariant `failover`: the server's only reaction to a fault is to close the connection with 320.
//! The workload makes no mistakes, so any other code, a closed channel and a cancelled consumer are violations.

use crate::net::{self, TracedStream};
use crate::oracle::{Queue, Source, Violation};
use crate::plan::{AMQP_PORT, NODES, host};
use crate::rng::Rng;
use crate::trace;
use crate::workload::{Shared, now};
use quorate_amqp::client::{Client, ClientError, ConnectOptions, Event};
use quorate_amqp::codec::Method;
use quorate_amqp::codec::method::QueueDeclare;
use quorate_types::NodeId;
use quorate_types::simulation::reached;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// The only channel of each connection.
pub(crate) const CHANNEL: u16 = 1;

/// The reply code with which a node closes a connection that it cannot serve.
const CONNECTION_FORCED: u16 = 320;

/// The negotiated heartbeat timeout. It lets a node notice a vanished client well before the end of the run.
const HEARTBEAT_TIMEOUT_S: u16 = 2;

/// How often the client sends a heartbeat while it waits for events.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// The client gives up after this long without a reply or a heartbeat. Longer than the nodes' operation timeout.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(3);

/// A crashed host does not refuse connections, so an attempt needs a deadline.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_millis(600);

/// Why a client stops using a connection before it has finished.
#[derive(Debug)]
pub(crate) enum Interruption {
    TimedOut,
    Failed(ClientError),
    /// A connection of AMQP 1.0 has ended in a way that a fault explains.
    Lost,
    /// The server broke a rule. The text says how.
    Misbehaved(String),
}

/// A connection on which [`CHANNEL`] is open.
pub(crate) struct Connection {
    pub(crate) client: Client<TracedStream>,
    last_received: Instant,
    next_heartbeat: Instant,
}

impl Connection {
    /// Connects to a random node and calls `session`. Then drops the socket, checks why the session ended, and pauses.
    pub(crate) async fn run(
        shared: &Shared,
        role: &str,
        rng: &mut Rng,
        session: impl AsyncFnOnce(&mut Self, &mut Rng) -> Result<(), Interruption>,
    ) {
        let node = host(NodeId::new(rng.between(1, NODES)));
        let result = match Self::open(&node, "/").await {
            Ok(mut connection) => session(&mut connection, rng).await,
            Err(interruption) => Err(interruption),
        };

        end_session(shared, &format!("{role} on {node}"), result, rng).await;
    }

    pub(crate) async fn open(node: &str, virtual_host: &str) -> Result<Self, Interruption> {
        let socket = within(DIAL_TIMEOUT, async { Ok(net::open(node, AMQP_PORT).await?) }).await?;

        let options =
            ConnectOptions { virtual_host, heartbeat_s: HEARTBEAT_TIMEOUT_S, ..ConnectOptions::default() };
        let mut client = within(SILENCE_MAX, Client::connect(socket, options)).await?;
        within(SILENCE_MAX, client.open_channel(CHANNEL)).await?;

        Ok(Self { client, last_received: Instant::now(), next_heartbeat: Instant::now() })
    }

    /// Makes a request that waits for a reply.
    pub(crate) async fn request<T>(
        &mut self,
        request: impl AsyncFnOnce(&mut Client<TracedStream>) -> Result<T, ClientError>,
    ) -> Result<T, Interruption> {
        let reply = within(SILENCE_MAX, request(&mut self.client)).await?;

        self.last_received = Instant::now();
        Ok(reply)
    }

    /// Sends a method on [`CHANNEL`] and waits for its `-ok`.
    pub(crate) async fn call<'a>(&mut self, method: impl Into<Method<'a>>) -> Result<(), Interruption> {
        self.request(async |client| client.call(CHANNEL, method).await).await
    }

    /// Declares and binds a permanent queue, as an application does on each new connection.
    pub(crate) async fn set_up(&mut self, shared: &Shared, queue: Queue) -> Result<(), Interruption> {
        self.call(QueueDeclare { queue: queue.name.as_bytes(), durable: true, ..Default::default() }).await?;

        let first_topic = shared.topics.borrow().first().cloned();
        if let (Source::Binding(key), Some((topic, exchange))) = (queue.source, first_topic) {
            self.request(async |client| client.bind_queue(CHANNEL, queue.name, &exchange, key).await).await?;
            shared.oracle.borrow_mut().queues.record_binding(queue, topic, now());
        }
        Ok(())
    }

    /// Waits for a delivery, a confirm or a return. Returns `None` if none has arrived by `deadline`.
    pub(crate) async fn next_event(&mut self, deadline: Instant) -> Result<Option<Event>, Interruption> {
        loop {
            if Instant::now() >= self.next_heartbeat {
                self.client.send_heartbeat();
                self.next_heartbeat = Instant::now() + HEARTBEAT_INTERVAL;
            }

            match timeout_at(deadline.min(self.next_heartbeat), self.client.next_event()).await {
                Ok(event) => {
                    self.last_received = Instant::now();
                    match event.map_err(Interruption::Failed)? {
                        Event::Heartbeat | Event::Blocked | Event::Unblocked => {}
                        Event::Cancelled { .. } => {
                            return Err(Interruption::Misbehaved("the server cancelled a consumer".into()));
                        }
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
    /// Describes the server's mistake, or returns `None` if a fault explains the interruption.
    fn into_misbehavior(self) -> Option<String> {
        match self {
            Self::TimedOut | Self::Lost | Self::Failed(ClientError::Io(_)) => None,
            Self::Failed(ClientError::ConnectionClosed(reason)) if reason.code == CONNECTION_FORCED => {
                reached("AMQP connection closed with 320");
                None
            }
            Self::Failed(error) => Some(error.to_string()),
            Self::Misbehaved(detail) => Some(detail),
        }
    }
}

/// Checks why the session of a client has ended, and pauses before its next one.
pub(crate) async fn end_session(
    shared: &Shared,
    client: &str,
    result: Result<(), Interruption>,
    rng: &mut Rng,
) {
    trace::detail(format_args!("AMQP {client} ends: {result:?}"));

    if let Some(detail) = result.err().and_then(Interruption::into_misbehavior) {
        let violation = Violation::new("failover", format!("AMQP {client}: {detail}"));
        shared.oracle.borrow_mut().report(violation);
    }

    shared.pause(rng.ms(10, 300)).await;
}

async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, Interruption> {
    timeout(limit, request).await.map_err(|_| Interruption::TimedOut)?.map_err(Interruption::Failed)
}
