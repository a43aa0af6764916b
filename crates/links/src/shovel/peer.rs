//! One AMQP connection of a shovel, with heartbeats, time limits and bounded buffers.

use super::problem::Problem;
use crate::context::LinkContext;
use crate::definition::uri::{AmqpUri, Remote};
use quorate_amqp::client::{
    BODY_BYTES_MAX, Client, ClientError, ConnectOptions, Delivery, Event, Input, Reply,
};
use quorate_amqp::codec::method::{ChannelOpen, ConnectionClose, QueueDeclare};
use quorate_amqp::codec::{Method, MethodId, TableBuilder};
use quorate_wire::Socket;
use serde_json::{Map, Value as Json};
use std::collections::VecDeque;
use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep, timeout};

/// The only channel of a connection.
pub(crate) const CHANNEL: u16 = 1;

/// The time for connecting to one server, with the handshake. It is longer than the broker's own limit, whose error says more.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The time for the reply to a method. It outlasts an election at the server.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for `connection.close`. A connection that is only dropped has the same effect, but later.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// A server has failed after two heartbeat timeouts without input (§4.2.7). The link sends twice in each.
const SILENT_INTERVALS_MAX: u32 = 4;

/// The limit for a body, and for the input that is kept while the link waits for something else. It has room for the largest checkpoint.
const INPUT_BYTES_MAX: u64 = 2 << 20;
/// The limit for that input at a source. It has room for the largest message.
const SOURCE_DEFERRED_BYTES_MAX: u64 = BODY_BYTES_MAX + INPUT_BYTES_MAX;
/// The most output that the server has not read, apart from the current batch. It has room for an ack of each prefetched message.
const UNWRITTEN_BYTES_MAX: usize = 1 << 20;
/// A frame keeps its read buffer alive, which is at most one frame and one read.
pub(super) const READ_BUFFER_BYTES_MAX: u64 = 192 << 10;

pub(crate) const NOT_FOUND: u16 = 404;
const ACCESS_REFUSED: u16 = 403;
/// A shorter password would be found in ordinary words.
const HIDDEN_PASSWORD_BYTES_MIN: usize = 6;

/// A connection with an open channel. Unless a method says otherwise, it is cancel safe.
pub(crate) struct Peer {
    pub(crate) client: Client<Socket>,
    /// `None` within the node, where an idle connection needs no timer.
    heartbeat: Option<Heartbeat>,
    deferred: DeferredInput,
    password: String,
}

#[derive(Default, PartialEq, Eq)]
pub(crate) struct QueueCounts {
    pub(crate) ready: u64,
    pub(crate) consumers: u32,
}

/// Input that arrived while the link waited for something else.
#[derive(Default)]
struct DeferredInput {
    entries: VecDeque<Deferred>,
    bytes: u64,
    bytes_max: u64,
    /// The number of received bytes when the last entry was added.
    counted_until: u64,
}

struct Deferred {
    /// The only error is a message that is too large.
    input: Result<Input, ClientError>,
    /// The memory that the entry keeps alive.
    bytes: u64,
}

struct Heartbeat {
    interval: Duration,
    timer: Pin<Box<Sleep>>,
    received_bytes: u64,
    silent_intervals: u32,
}

impl Peer {
    /// Connects to the first server that answers, beginning at a random one.
    pub(crate) async fn connect(uris: &[AmqpUri], context: &LinkContext) -> Result<Self, Problem> {
        let start = usize::from(context.term.random().to_le_bytes()[0]);
        let mut problem = Problem::Timeout;

        for index in start..start + uris.len() {
            let connecting = Box::pin(Self::connect_to(&uris[index % uris.len()], context));
            match timeout(CONNECT_TIMEOUT, connecting).await.unwrap_or(Err(Problem::Timeout)) {
                Ok(peer) => return Ok(peer),
                Err(cause) => problem = cause,
            }
        }
        Err(problem)
    }

    async fn connect_to(uri: &AmqpUri, context: &LinkContext) -> Result<Self, Problem> {
        let name = format!("Shovel {}", context.key.name);
        let options = ConnectOptions {
            virtual_host: &uri.virtual_host,
            name: Some(&name),
            ..ConnectOptions::default()
        };

        let Some(Remote { endpoint, tls, user, password, heartbeat_s }) = &uri.remote else {
            let socket = Arc::clone(&context.amqp).connect_as(context.client.clone());
            return Self::open(Box::pin(socket), options).await;
        };

        let password = context.term.secret(password).await?;
        let socket = context.term.connect(endpoint, tls.as_ref()).await?;
        Self::open(socket, ConnectOptions { user, password: &password, heartbeat_s: *heartbeat_s, ..options })
            .await
    }

    pub(super) async fn open(socket: Socket, options: ConnectOptions<'_>) -> Result<Self, Problem> {
        let mut client =
            Client::connect(socket, options).await.map_err(|error| without(options.password, error))?;
        client.set_body_bytes_max(INPUT_BYTES_MAX);

        let interval = Duration::from_secs(options.heartbeat_s.into()) / 2;
        let heartbeat = (!interval.is_zero()).then(|| Heartbeat {
            interval,
            timer: Box::pin(sleep(interval)),
            received_bytes: 0,
            silent_intervals: 0,
        });

        let password = options.password.to_owned();
        let deferred = DeferredInput { bytes_max: INPUT_BYTES_MAX, ..DeferredInput::default() };
        let mut peer = Self { client, heartbeat, deferred, password };
        peer.call(ChannelOpen::default()).await?;
        Ok(peer)
    }

    /// Raises the limits for input. Only a source has a reason to send much.
    pub(super) fn expect_messages(&mut self) {
        self.client.set_body_bytes_max(BODY_BYTES_MAX);
        self.deferred.bytes_max = SOURCE_DEFERRED_BYTES_MAX;
    }

    pub(crate) fn is_quorate(&self) -> bool {
        self.client.has_link_methods()
    }

    /// Buffers a method.
    pub(crate) fn send<'a>(&mut self, method: impl Into<Method<'a>>) {
        self.client.send(CHANNEL, method);
    }

    /// Sends a synchronous method, and waits for its reply. After a cancelled call, the connection can only be closed.
    pub(crate) async fn call<'a>(&mut self, method: impl Into<Method<'a>>) -> Result<Reply, Problem> {
        let method: Method<'a> = method.into();
        self.send(method);

        timeout(REPLY_TIMEOUT, self.reply_to(method.id())).await.map_err(|_| Problem::Timeout)?
    }

    /// Waits for the reply to a method that was sent, without a time limit.
    pub(super) async fn reply_to(&mut self, request: MethodId) -> Result<Reply, Problem> {
        match self.wait_for(|input| is_reply_to(request, input)).await? {
            Input::Reply(reply) => Ok(reply),
            Input::Event(_) => Err(Problem::Flood),
        }
    }

    /// Declares a durable queue. As in RabbitMQ's shovel, an existing queue may have any arguments.
    pub(crate) async fn ensure_queue(
        &mut self,
        name: &str,
        arguments: &Map<String, Json>,
    ) -> Result<(), Problem> {
        self.declare_if_missing(name, arguments, true).await
    }

    pub(super) async fn declare_if_missing(
        &mut self,
        name: &str,
        arguments: &Map<String, Json>,
        durable: bool,
    ) -> Result<(), Problem> {
        let method = QueueDeclare { queue: name.as_bytes(), durable, ..QueueDeclare::default() };
        let Err(problem) = self.call(QueueDeclare { passive: true, ..method }).await else { return Ok(()) };

        // A user can publish to a queue without the permission to look at it.
        let Some(code @ (NOT_FOUND | ACCESS_REFUSED)) = problem.reply_code() else { return Err(problem) };
        self.call(ChannelOpen::default()).await?;

        if code == NOT_FOUND {
            let arguments = TableBuilder::from_json(arguments);
            self.call(QueueDeclare { arguments: arguments.table(), ..method }).await?;
        }
        Ok(())
    }

    /// Looks at an existing queue.
    pub(crate) async fn count_queue(&mut self, name: &str) -> Result<QueueCounts, Problem> {
        let reply =
            self.call(QueueDeclare { queue: name.as_bytes(), passive: true, ..Default::default() }).await?;
        let Method::QueueDeclareOk(report) = reply.method()? else { return Err(reply.unexpected().into()) };

        Ok(QueueCounts { ready: report.message_count.into(), consumers: report.consumer_count })
    }

    /// The next input, in the order of arrival.
    pub(crate) async fn next(&mut self) -> Result<Input, Problem> {
        match self.next_deferred() {
            Some(input) => input,
            None => self.receive().await,
        }
    }

    pub(super) fn next_deferred(&mut self) -> Option<Result<Input, Problem>> {
        Some(self.deferred.remove(0)?.map_err(Problem::Client))
    }

    /// The first input that is wanted. All other input is deferred.
    pub(super) async fn wait_for(
        &mut self,
        is_wanted: impl Fn(&Input) -> bool + Send,
    ) -> Result<Input, Problem> {
        let index = self.deferred.entries.iter().position(|entry| entry.input.as_ref().is_ok_and(&is_wanted));
        if let Some(input) = index.and_then(|index| self.deferred.remove(index)) {
            return Ok(input?);
        }

        loop {
            match self.receive().await {
                Ok(input) if is_wanted(&input) => return Ok(input),
                Ok(input) => self.deferred.push(Ok(input), self.client.received_bytes())?,
                Err(Problem::Client(error @ ClientError::MessageTooLarge { .. })) => {
                    self.deferred.push(Err(error), self.client.received_bytes())?
                }
                Err(problem) => return Err(problem),
            }
        }
    }

    /// Writes, and sends heartbeats, but reads nothing. Returns when the connection has failed.
    pub(super) async fn keep_alive(&mut self) -> Problem {
        loop {
            if let Err(error) = self.client.write().await {
                return error.into();
            }

            let Some(heartbeat) = &mut self.heartbeat else { return pending().await };
            heartbeat.timer.as_mut().await;
            heartbeat.send(&mut self.client);
        }
    }

    /// Fails if the output grows, because the server answers methods that it has not read.
    pub(super) fn check_output(&mut self) -> Result<(), Problem> {
        if self.client.unwritten_bytes() > UNWRITTEN_BYTES_MAX { Err(Problem::Flood) } else { Ok(()) }
    }

    /// Closes the connection. The server has then received all acks, and has requeued the other messages.
    pub(crate) async fn close(&mut self) {
        self.client.send(0, ConnectionClose { reply_code: 200, ..ConnectionClose::default() });

        let closed = async {
            while self.receive().await.is_ok_and(|input| !is_reply_to(ConnectionClose::ID, &input)) {}
        };
        timeout(CLOSE_TIMEOUT, closed).await.ok();
    }

    async fn receive(&mut self) -> Result<Input, Problem> {
        loop {
            let input = match &mut self.heartbeat {
                None => self.client.next_input().await,
                Some(heartbeat) => tokio::select! {
                    biased;
                    () = heartbeat.timer.as_mut() => {
                        heartbeat.send(&mut self.client);
                        heartbeat.check_input(self.client.received_bytes())?;
                        continue;
                    }
                    input = self.client.next_input() => input,
                },
            };

            match input.map_err(|error| without(&self.password, error))? {
                Input::Event(Event::Heartbeat | Event::Blocked | Event::Unblocked) => {}
                input => return Ok(input),
            }
        }
    }
}

impl DeferredInput {
    fn push(&mut self, input: Result<Input, ClientError>, received_bytes: u64) -> Result<(), Problem> {
        // A server could hide each frame in a large buffer. A message has two frames before its body.
        let buffer_bytes_max = match &input {
            Ok(Input::Event(Event::Delivery(Delivery { message, .. }) | Event::Returned { message, .. })) => {
                message.body.len() as u64 + 3 * READ_BUFFER_BYTES_MAX
            }
            _ => READ_BUFFER_BYTES_MAX,
        };
        let new_bytes = received_bytes - std::mem::replace(&mut self.counted_until, received_bytes);
        let bytes = size_of::<Deferred>() as u64 + new_bytes.min(buffer_bytes_max);

        if self.bytes + bytes > self.bytes_max {
            return Err(Problem::Flood);
        }
        self.bytes += bytes;
        self.entries.push_back(Deferred { input, bytes });
        Ok(())
    }

    fn remove(&mut self, index: usize) -> Option<Result<Input, ClientError>> {
        let Deferred { input, bytes } = self.entries.remove(index)?;

        self.bytes -= bytes;
        Some(input)
    }
}

impl Heartbeat {
    fn send(&mut self, client: &mut Client<Socket>) {
        client.send_heartbeat();
        self.timer.as_mut().reset(Instant::now() + self.interval);
    }

    /// Counts intervals instead of time, so that a time in which the link did not read is not the server's fault.
    fn check_input(&mut self, received_bytes: u64) -> Result<(), Problem> {
        let has_input = std::mem::replace(&mut self.received_bytes, received_bytes) != received_bytes;
        self.silent_intervals = if has_input { 0 } else { self.silent_intervals + 1 };

        if self.silent_intervals >= SILENT_INTERVALS_MAX { Err(Problem::Silent) } else { Ok(()) }
    }
}

pub(super) fn is_reply_to(request: MethodId, input: &Input) -> bool {
    let expected = request.reply();
    matches!(input, Input::Reply(reply) if reply.method().is_ok_and(|method| method.id() == expected))
}

/// A server can quote the password, and its text is shown to users who must not know it.
fn without(password: &str, mut error: ClientError) -> Problem {
    if let ClientError::ConnectionClosed(reason) | ClientError::ChannelClosed { reason, .. } = &mut error
        && password.len() >= HIDDEN_PASSWORD_BYTES_MIN
    {
        reason.text = reason.text.replace(password, "(hidden)");
    }
    error.into()
}
