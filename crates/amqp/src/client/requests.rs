//! The handshake, and the methods that wait for a reply.

use super::incoming::{Assembler, Reply};
use super::{Answer, Client, ClientError, Delivery, FRAME_BYTES_MAX};
use crate::codec::method::{
    BasicConsume, BasicGet, BasicQos, ChannelOpen, ConnectionClose, ConnectionOpen, ConnectionStart,
    ConnectionStartOk, ConnectionTuneOk, LINK_CAPABILITY, QueueBind, QueueDeclare,
};
use crate::codec::{LongString, Method, MethodId, PROTOCOL_HEADER, TableBuilder, Value};
use quorate_wire::BufferedSocket;
use std::collections::VecDeque;
use tokio::io::{AsyncRead, AsyncWrite};

/// The extensions that the client understands. A server uses them only if the client names them.
const CAPABILITIES: [&str; 5] = [
    "authentication_failure_close",
    "basic.nack",
    "connection.blocked",
    "consumer_cancel_notify",
    "publisher_confirms",
];

/// The reply code of a close without an error (§1.2).
const REPLY_SUCCESS: u16 = 200;

/// The smallest `frame_max` that a peer may ask for (§4.2.3).
const FRAME_BYTES_MIN: u32 = 4096;

/// The login and the settings of a connection.
#[derive(Clone, Copy, Debug)]
pub struct ConnectOptions<'a> {
    /// The user. Default `guest`. If the password is empty too, the client logs in with its certificate.
    pub user: &'a str,
    /// The password. Default `guest`.
    pub password: &'a str,
    /// The virtual host. Default `/`.
    pub virtual_host: &'a str,
    /// The heartbeat timeout in seconds. Default 0, which turns heartbeats off. With any other value, call
    /// [`Client::send_heartbeat`] twice within each timeout.
    pub heartbeat_s: u16,
    /// The name under which the server lists the connection. Default: none.
    pub name: Option<&'a str>,
}

impl Default for ConnectOptions<'_> {
    fn default() -> Self {
        Self { user: "guest", password: "guest", virtual_host: "/", heartbeat_s: 0, name: None }
    }
}

/// The reply to `queue.declare`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclaredQueue {
    /// The name of the queue. The server chooses it if the declaration has none.
    pub name: String,
    /// The number of ready messages.
    pub message_count: u32,
    /// The number of consumers.
    pub consumer_count: u32,
}

/// These methods are not cancel safe: drop the client after cancelling one. They fail like [`Client::next_event`].
impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    /// Logs in with the mechanism `PLAIN` or `EXTERNAL`, and opens the virtual host (§2.2.4).
    pub async fn connect(socket: S, options: ConnectOptions<'_>) -> Result<Self, ClientError> {
        let mut client = Self {
            transport: BufferedSocket::new(socket),
            assembler: Assembler::default(),
            events: VecDeque::new(),
            frame_max: FRAME_BYTES_MAX as usize,
            is_open: false,
            has_link_methods: false,
        };

        client.transport.output.inline().extend_from_slice(PROTOCOL_HEADER);
        let reply = client.expect_reply(0, ConnectionStart::ID).await?;
        if let Method::ConnectionStart(start) = reply.method()?
            && let Some(Value::Table(capabilities)) = start.server_properties.get("capabilities")
        {
            client.has_link_methods = capabilities.get(LINK_CAPABILITY) == Some(Value::Bool(true));
        }

        client.send_login(options);
        let reply = client.next_reply().await?;
        let Method::ConnectionTune(tune) = reply.method()? else { return Err(reply.unexpected()) };

        let frame_max = match tune.frame_max {
            0 => FRAME_BYTES_MAX,
            limit => limit.clamp(FRAME_BYTES_MIN, FRAME_BYTES_MAX),
        };
        client.frame_max = frame_max as usize;
        client.send(
            0,
            ConnectionTuneOk { channel_max: tune.channel_max, frame_max, heartbeat: options.heartbeat_s },
        );

        let open = ConnectionOpen { virtual_host: options.virtual_host.as_bytes(), ..Default::default() };
        client.call(0, open).await?;
        client.is_open = true;
        Ok(client)
    }

    /// Sends a synchronous method, such as `exchange.declare` or `tx.commit`, and waits for its `-ok`.
    pub async fn call<'a>(&mut self, channel: u16, method: impl Into<Method<'a>>) -> Result<(), ClientError> {
        self.request(channel, method.into()).await.map(drop)
    }

    /// Opens a channel.
    pub async fn open_channel(&mut self, channel: u16) -> Result<(), ClientError> {
        self.call(channel, ChannelOpen::default()).await
    }

    /// Declares a queue.
    pub async fn declare_queue(
        &mut self,
        channel: u16,
        method: QueueDeclare<'_>,
    ) -> Result<DeclaredQueue, ClientError> {
        let reply = self.request(channel, method.into()).await?;
        let Method::QueueDeclareOk(declared) = reply.method()? else { return Err(reply.unexpected()) };

        Ok(DeclaredQueue {
            name: String::from_utf8_lossy(declared.queue).into_owned(),
            message_count: declared.message_count,
            consumer_count: declared.consumer_count,
        })
    }

    /// Binds a queue to an exchange, without arguments.
    pub async fn bind_queue(
        &mut self,
        channel: u16,
        queue: &str,
        exchange: &str,
        routing_key: &str,
    ) -> Result<(), ClientError> {
        let bind = QueueBind {
            queue: queue.as_bytes(),
            exchange: exchange.as_bytes(),
            routing_key: routing_key.as_bytes(),
            ..Default::default()
        };
        self.call(channel, bind).await
    }

    /// Limits the unacked deliveries of each consumer that the channel starts from now on.
    pub async fn set_prefetch(&mut self, channel: u16, prefetch_count: u16) -> Result<(), ClientError> {
        self.call(channel, BasicQos { prefetch_count, ..Default::default() }).await
    }

    /// Starts a consumer that acks its deliveries, and returns the tag that the server chose for it.
    pub async fn consume(&mut self, channel: u16, queue: &str) -> Result<String, ClientError> {
        let consume = BasicConsume { queue: queue.as_bytes(), ..Default::default() };
        let reply = self.request(channel, consume.into()).await?;
        let Method::BasicConsumeOk(started) = reply.method()? else { return Err(reply.unexpected()) };

        Ok(String::from_utf8_lossy(started.consumer_tag).into_owned())
    }

    /// Fetches one message, which the caller must settle. Returns `None` if the queue has no ready message.
    pub async fn get(&mut self, channel: u16, queue: &str) -> Result<Option<Delivery>, ClientError> {
        self.send(channel, BasicGet { queue: queue.as_bytes(), ..Default::default() });

        match self.next_answer().await? {
            Answer::Fetched(delivery) => Ok(Some(delivery)),
            Answer::Reply(reply) if matches!(reply.method()?, Method::BasicGetEmpty(_)) => Ok(None),
            Answer::Reply(reply) => Err(reply.unexpected()),
        }
    }

    /// Writes the buffered frames and closes the connection.
    pub async fn close(mut self) -> Result<(), ClientError> {
        self.call(0, ConnectionClose { reply_code: REPLY_SUCCESS, ..Default::default() }).await
    }

    fn send_login(&mut self, options: ConnectOptions<'_>) {
        let mut capabilities = TableBuilder::default();
        for name in CAPABILITIES {
            capabilities.push(name, Value::Bool(true));
        }

        let mut properties = TableBuilder::default();
        properties.push("product", Value::String(env!("CARGO_PKG_NAME").as_bytes()));
        properties.push("capabilities", Value::Table(capabilities.table()));

        if let Some(name) = options.name {
            properties.push("connection_name", Value::String(name.as_bytes()));
        }

        let is_external = options.user.is_empty() && options.password.is_empty();
        let response =
            if is_external { String::new() } else { format!("\0{}\0{}", options.user, options.password) };
        let start_ok = ConnectionStartOk {
            client_properties: properties.table(),
            mechanism: if is_external { b"EXTERNAL" } else { b"PLAIN" },
            response: LongString(response.as_bytes()),
            locale: b"en_US",
        };
        self.send(0, start_ok);
    }

    async fn request(&mut self, channel: u16, method: Method<'_>) -> Result<Reply, ClientError> {
        self.send(channel, method);

        self.expect_reply(channel, method.id().reply()).await
    }

    async fn expect_reply(&mut self, channel: u16, expected: MethodId) -> Result<Reply, ClientError> {
        let reply = self.next_reply().await?;

        if reply.channel != channel || reply.method()?.id() != expected {
            return Err(reply.unexpected());
        }
        Ok(reply)
    }
}
