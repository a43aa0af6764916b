//! An AMQP 1.0 connection with the deadlines and heartbeats that a real client has.
//!
//! As in AMQP 0-9-1, the server's only reaction to a fault is to close the connection. Any other error violates the invariant `failover`.

use super::{DRAINED, DRAINED_LENGTH_MAX, EXCHANGE, WORK};
use crate::net::{self, TracedStream};
use crate::oracle::{Queue, Source};
use crate::plan::{AMQP_PORT, GUEST, NODES, host};
use crate::rng::Rng;
use crate::workload::amqp::connection::{
    DIAL_TIMEOUT, HEARTBEAT_INTERVAL, Interruption, SILENCE_MAX, end_session,
};
use crate::workload::{Shared, now};
use quorate_amqp10::client::{Body, Client, ClientError, ConnectOptions, Delivery, Event};
use quorate_amqp10::codec::{Builder, Value};
use quorate_types::NodeId;
use quorate_types::simulation::reached;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// The condition with which a node closes a connection that it cannot serve.
const CONNECTION_FORCED: &str = "amqp:connection:forced";

/// The SASL code `sys-temp`, with which a node ends a login that it cannot check.
const LOGIN_UNAVAILABLE: u8 = 4;

/// The server sends a heartbeat after half of this time.
const IDLE_TIMEOUT_MS: u32 = 2_000;

/// A connection with one session.
pub(super) struct Connection {
    pub(super) client: Client<TracedStream>,
    last_received: Instant,
    next_heartbeat: Instant,
}

impl Connection {
    /// Connects to a random node and calls `session`. Then drops the socket, checks why the session ended, and pauses.
    pub(super) async fn run(
        shared: &Shared,
        role: &str,
        rng: &mut Rng,
        session: impl AsyncFnOnce(&mut Self, &mut Rng) -> Result<(), Interruption>,
    ) {
        let node = host(NodeId::new(rng.between(1, NODES)));
        let result = match Self::open(&node).await {
            Ok(mut connection) => session(&mut connection, rng).await,
            Err(interruption) => Err(interruption),
        };

        end_session(shared, &format!("1.0 {role} on {node}"), result, rng).await;
    }

    /// Makes a request that waits for a reply.
    pub(super) async fn request<T>(
        &mut self,
        request: impl AsyncFnOnce(&mut Client<TracedStream>) -> Result<T, ClientError>,
    ) -> Result<T, Interruption> {
        let reply = within(SILENCE_MAX, request(&mut self.client)).await?;

        self.last_received = Instant::now();
        Ok(reply)
    }

    /// Declares [`WORK`], and binds it to the first topic.
    pub(super) async fn set_up_work(&mut self, shared: &Shared) -> Result<(), Interruption> {
        self.manage("PUT", &address_of(WORK), Value::Null).await?;

        let Some((topic, exchange)) = shared.topics.borrow().first().cloned() else { return Ok(()) };
        self.bind(shared, WORK, topic, &exchange).await
    }

    /// Declares [`EXCHANGE`] and [`DRAINED`], and binds them. Returns the oracle's number for the exchange.
    pub(super) async fn set_up_drained(&mut self, shared: &Shared) -> Result<u64, Interruption> {
        let mut exchange = Builder::default();
        exchange.insert(Value::string("type"), "topic");
        self.manage("PUT", &format!("/exchanges/{EXCHANGE}"), exchange.map()).await?;

        let mut arguments = Builder::default();
        arguments
            .insert(Value::string("x-max-length"), Value::Long(DRAINED_LENGTH_MAX))
            .insert(Value::string("x-overflow"), "reject-publish");
        let mut queue = Builder::default();
        queue.insert(Value::string("arguments"), arguments.map());
        self.manage("PUT", &address_of(DRAINED), queue.map()).await?;

        let topic = shared.oracle.borrow_mut().history.find_or_add_topic(EXCHANGE);
        self.bind(shared, DRAINED, topic, EXCHANGE).await?;
        Ok(topic)
    }

    /// Asks the cluster for the current number of a queue's consumers.
    pub(super) async fn count_consumers(&mut self, queue: Queue) -> Result<i128, Interruption> {
        let response = self.manage("GET", &address_of(queue), Value::Null).await?;

        let count = match response.message().map(|message| message.body) {
            Ok(Body::Value(description)) => description.get("consumer_count").as_integer(),
            _ => None,
        };
        count.ok_or_else(|| Interruption::Misbehaved(format!("{response:?} describes no queue")))
    }

    /// Waits for the next event. Returns `None` if none has arrived by `deadline`.
    pub(super) async fn next_event(&mut self, deadline: Instant) -> Result<Option<Event>, Interruption> {
        loop {
            if Instant::now() >= self.next_heartbeat {
                self.client.send_heartbeat();
                self.next_heartbeat = Instant::now() + HEARTBEAT_INTERVAL;
            }

            let frames_before = self.client.frames_received();
            let event = timeout_at(deadline.min(self.next_heartbeat), self.client.next_event()).await;
            if self.client.frames_received() != frames_before {
                self.last_received = Instant::now();
            }

            match event {
                Ok(event) => return event.map(Some).map_err(classify),
                Err(_) if self.last_received.elapsed() > SILENCE_MAX => return Err(Interruption::TimedOut),
                Err(_) if Instant::now() >= deadline => return Ok(None),
                Err(_) => {}
            }
        }
    }

    async fn open(node: &str) -> Result<Self, Interruption> {
        let socket = within(DIAL_TIMEOUT, async { Ok(net::open(node, AMQP_PORT).await?) }).await?;

        let options = ConnectOptions {
            user: Some(GUEST),
            password: GUEST,
            idle_timeout_ms: Some(IDLE_TIMEOUT_MS),
            ..ConnectOptions::default()
        };
        let client = within(SILENCE_MAX, Client::connect(socket, options)).await?;

        Ok(Self { client, last_received: Instant::now(), next_heartbeat: Instant::now() })
    }

    async fn bind(
        &mut self,
        shared: &Shared,
        queue: Queue,
        topic: u64,
        exchange: &str,
    ) -> Result<(), Interruption> {
        let Source::Binding(key) = queue.source else { return Ok(()) };

        let mut binding = Builder::default();
        binding
            .insert(Value::string("source"), exchange)
            .insert(Value::string("destination_queue"), queue.name)
            .insert(Value::string("binding_key"), key);
        self.manage("POST", "/bindings", binding.map()).await?;

        shared.oracle.borrow_mut().queues.record_binding(queue, topic, now());
        Ok(())
    }

    async fn manage(&mut self, method: &str, path: &str, body: Value<'_>) -> Result<Delivery, Interruption> {
        self.request(async |client| client.manage(method, path, body).await).await
    }
}

/// The address of a queue, which is also its path on the management link.
pub(super) fn address_of(queue: Queue) -> String {
    format!("/queues/{}", queue.name)
}

/// Tells the errors that a fault explains from the server's mistakes.
fn classify(error: ClientError) -> Interruption {
    match error {
        ClientError::Io(_) | ClientError::LoginRefused(LOGIN_UNAVAILABLE) => Interruption::Lost,
        ClientError::ConnectionClosed(refusal) if refusal.condition == CONNECTION_FORCED => {
            reached("AMQP 1.0 connection forced");
            Interruption::Lost
        }
        error => Interruption::Misbehaved(error.to_string()),
    }
}

async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, Interruption> {
    timeout(limit, request).await.map_err(|_| Interruption::TimedOut)?.map_err(classify)
}
