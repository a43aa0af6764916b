//! The options of clients, publishers, producers and consumers, and the targets of bindings and seeks.

use crate::credentials::Credentials;
use crate::entropy::OsEntropy;
use quorate_types::{Entropy, Millis, VhostName};
use quorate_wire::{ChannelOptions, ClientTls, Connect, TcpNet, v1};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Options of a [`crate::Client`].
#[derive(Clone)]
pub struct ClientOptions {
    /// The virtual host of all topics and queues that the client names. Default `/`.
    pub vhost: String,
    /// The name under which operators see this client's connections and consumers, such as `billing-7f9c`. It is cut to
    /// 255 characters, and any that are not ASCII become `?`. Default: empty.
    pub name: String,
    /// Total timeout of a call, including all retries. Default 15 s, which is longer than an election.
    pub call_timeout: Duration,
    /// How long to wait for one node before trying the next. Default 5 s. To allow for slow links, this timeout and
    /// `call_timeout` grow by one second for each 64 KiB of a request.
    pub attempt_timeout: Duration,
    /// Timeout of the health check that a publisher or consumer sends when a response is overdue. If the check times
    /// out, the client fails over to another node. Must be longer than three round trips. Default 1 s.
    pub ping_timeout: Duration,
    /// Options of the gRPC connections.
    pub channel: ChannelOptions,
    /// Connects with TLS over TCP, using these certificates. Default: none, so `connect` is used.
    pub tls: Option<ClientTls>,
    /// Makes connections when `tls` is not set. The client treats them as unencrypted. Default: TCP.
    pub connect: Arc<dyn Connect>,
    /// The password or token that is sent with every call. Requires `tls`, loopback addresses or `insecure`.
    /// Default: none.
    pub credentials: Option<Credentials>,
    /// Allows sending passwords and tokens to other machines without `tls`. Set this only if something else encrypts
    /// the traffic, such as a service mesh. Default false.
    pub insecure: bool,
    /// Randomness for backoff jitter, node selection and IDs. Default: the operating system's.
    pub entropy: Arc<dyn Entropy>,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            vhost: VhostName::DEFAULT.to_owned(),
            name: String::new(),
            call_timeout: Duration::from_secs(15),
            attempt_timeout: Duration::from_secs(5),
            ping_timeout: Duration::from_secs(1),
            channel: ChannelOptions::client(),
            tls: None,
            connect: Arc::new(TcpNet),
            credentials: None,
            insecure: false,
            entropy: Arc::new(OsEntropy),
        }
    }
}

impl fmt::Debug for ClientOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientOptions")
            .field("vhost", &self.vhost)
            .field("name", &self.name)
            .field("call_timeout", &self.call_timeout)
            .field("attempt_timeout", &self.attempt_timeout)
            .field("ping_timeout", &self.ping_timeout)
            .field("channel", &self.channel)
            .field("tls", &self.tls.is_some())
            .field("insecure", &self.insecure)
            .finish_non_exhaustive()
    }
}

/// Where a new binding starts, or where a queue continues after a seek. If the queue is already bound to the topic, a
/// different binding to that topic must use `Latest`, or it fails with `BINDING_EXISTS`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// Start with messages that are published from now on.
    #[default]
    Latest,
    /// Start at the oldest retained message.
    Earliest,
    /// Start at the first retained message at or after this offset.
    Offset(u64),
    /// Start at the first retained message that was stored at or after this time.
    Time(Millis),
}

impl Start {
    /// The field `start` of a request. It is absent for [`Start::Latest`].
    pub fn to_proto(self) -> Option<v1::Start> {
        let from = match self {
            Self::Latest => return None,
            Self::Earliest => v1::start::From::Offset(0),
            Self::Offset(offset) => v1::start::From::Offset(offset),
            Self::Time(time) => v1::start::From::TimeMs(time.get()),
        };
        Some(v1::Start { from: Some(from) })
    }

    /// The field `to` of a request to seek.
    pub(crate) fn to_seek_target(self) -> Option<v1::seek_queue_request::To> {
        use v1::seek_queue_request::To;
        Some(match self {
            Self::Latest => return None,
            Self::Earliest => To::TimeMs(0),
            Self::Offset(offset) => To::Offset(offset),
            Self::Time(time) => To::TimeMs(time.get()),
        })
    }
}

/// Options of a [`crate::Publisher`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublisherOptions {
    /// Maximum number of unconfirmed messages. At the limit, publishing waits. Default 4,096.
    pub window_messages: u32,
    /// Maximum total size of unconfirmed messages. Default 64 MiB.
    pub window_bytes: u32,
    /// A message that is not confirmed within this time after it was queued fails with a timeout. Waiting for room in
    /// the window can take this long too. Timeouts are checked at intervals of a tenth of this time (10 to 500 ms), so
    /// the error can be that much late. Default 30 s.
    pub timeout: Duration,
    /// How long the cluster keeps the publisher's session while it is idle. After a longer outage, unconfirmed messages
    /// fail with [`crate::PublishError::OutcomeUnknown`]. Default 5 min.
    pub session_timeout: Duration,
    /// Connect to the virtual host's leader if it is one of the configured nodes, which saves one network hop. If false,
    /// publishers spread over all nodes. Default true.
    pub prefer_leader: bool,
    /// Refuse messages that match no queue with `UNROUTABLE`. A message that is published alone fails alone. In
    /// a batch, the messages that share its confirmation fail with it. A commit fails as a whole. Default false.
    pub mandatory: bool,
}

impl Default for PublisherOptions {
    fn default() -> Self {
        Self {
            window_messages: 4_096,
            window_bytes: 64 << 20,
            timeout: Duration::from_secs(30),
            session_timeout: Duration::from_secs(300),
            prefer_leader: true,
            mandatory: false,
        }
    }
}

/// Options of a [`crate::Producer`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerOptions {
    /// Maximum number of unconfirmed messages, at most 10,000. At the limit, publishing waits. Default 4,096.
    pub window_messages: u32,
    /// Maximum total size of unconfirmed messages. Default 64 MiB.
    pub window_bytes: u32,
    /// A message that is not confirmed within this time fails with a timeout. It is still sent, because its sequence
    /// number is taken. Publish it again with the same number to get the result. Default 30 s.
    pub timeout: Duration,
    /// The producer expires after this long without a publish: 1 min to 365 days. Default 7 days.
    pub expiry: Duration,
    /// Connect to the virtual host's leader. See [`PublisherOptions::prefer_leader`]. Default true.
    pub prefer_leader: bool,
    /// Refuse a request with `UNROUTABLE` if one of its messages matches no queue. Default false.
    pub mandatory: bool,
}

impl Default for ProducerOptions {
    fn default() -> Self {
        let PublisherOptions { window_messages, window_bytes, timeout, prefer_leader, mandatory, .. } =
            PublisherOptions::default();
        let expiry = Duration::from_secs(7 * 24 * 3600);
        Self { window_messages, window_bytes, timeout, expiry, prefer_leader, mandatory }
    }
}

/// Options of a [`crate::Consumer`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerOptions {
    /// Maximum number of unsettled messages that the consumer can hold: 1 to 65,535. Throughput is at most the credit
    /// divided by the time to process and settle one message. Default 1,000.
    pub credit: u32,
    /// Limit on the total size of messages that have arrived and that the application has not taken yet.
    /// Default 32 MiB.
    ///
    /// Above the limit, deliveries pause until the prefetched size has fallen to half of the limit. Messages that are
    /// already in flight still arrive, at most about 12 MiB. A message that is larger than the limit is
    /// delivered like any other. Network buffers and the allocator add overhead: with the default and messages of 1 MB,
    /// a process uses about 150 MB.
    pub prefetch_bytes: usize,
    /// Consumers with a higher priority are served first. In a shared queue, messages go to the consumers of the
    /// highest priority that have credit. In a failover queue, the consumer with the highest priority is active.
    /// Default 0.
    pub priority: i32,
    /// Maximum number of messages to deliver. The consumer ends when they are settled. No further
    /// message is leased, so stopping does not use up delivery attempts. A redelivery counts as a message.
    /// Default 0: no limit.
    pub messages_max: u64,
    /// Whether deliveries stay valid when the connection breaks, so that a long job is not repeated. The consumer must
    /// attach again within the session timeout (10 s by default). It keeps up to 10,000 deliveries that the application
    /// has taken and not dropped, and their settlements wait for the new connection.
    ///
    /// If the process crashes, its messages are redelivered only after that timeout. Default `false`.
    pub keep_leases: bool,
}

impl Default for ConsumerOptions {
    fn default() -> Self {
        Self { credit: 1_000, prefetch_bytes: 32 << 20, priority: 0, messages_max: 0, keep_leases: false }
    }
}

/// Converts a duration to the whole milliseconds of the protocol. Saturates.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
