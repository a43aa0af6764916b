//! Counts what the client of a connection does, for the metrics of its node.

/// An event that RabbitMQ counts for a whole node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// A message was published.
    Received,
    /// A message was published on a channel with confirms.
    ReceivedWithConfirms,
    /// A published message has reached at least one queue.
    Routed,
    /// A published message was confirmed with an ack.
    Confirmed,
    /// A published message has reached no queue, and was not mandatory.
    Dropped,
    /// A mandatory message has reached no queue.
    Returned,
    /// A message was sent to a consumer that must ack it.
    DeliveredWithAck,
    /// A message was sent to a consumer with `no_ack`.
    DeliveredWithoutAck,
    /// `basic.get` has returned a message that must be acked.
    FetchedWithAck,
    /// `basic.get` with `no_ack` has returned a message.
    FetchedWithoutAck,
    /// `basic.get` has found the queue empty.
    FetchedNothing,
    /// A delivered or fetched message had the flag `redelivered`.
    Redelivered,
    /// The client has acked a message.
    Acked,
    /// A queue or a stream was declared, whether or not it existed.
    QueueDeclared,
}

impl Activity {
    const COUNT: usize = Self::QueueDeclared as usize + 1;
}

/// How often each [`Activity`] has happened, and the sizes of the received messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ActivityCounts {
    counts: [u64; Activity::COUNT],
    /// The number of bodies for each of [`Self::BODY_BYTES_BOUNDS`], followed by the number of larger ones.
    pub bodies_by_size: [u64; Self::BODY_BYTES_BOUNDS.len() + 1],
    /// The total size of the bodies.
    pub body_bytes: u64,
}

impl ActivityCounts {
    /// The upper bounds of RabbitMQ's histogram of message sizes. Its dashboard names each of them.
    pub const BODY_BYTES_BOUNDS: [u64; 8] =
        [100, 1_000, 10_000, 100_000, 1_000_000, 10_000_000, 50_000_000, 100_000_000];

    /// How often an event has happened.
    pub fn get(&self, activity: Activity) -> u64 {
        self.counts[activity as usize]
    }

    /// Adds the counts of another connection or of a later time.
    pub fn add(&mut self, other: &Self) {
        let sums = self.counts.iter_mut().chain(&mut self.bodies_by_size);
        sums.zip(other.counts.iter().chain(&other.bodies_by_size)).for_each(|(sum, count)| *sum += count);

        self.body_bytes += other.body_bytes;
    }

    /// Counts an event.
    #[inline]
    pub fn count(&mut self, activity: Activity, times: u64) {
        self.counts[activity as usize] += times;
    }

    /// Counts the body of a received message.
    #[inline]
    pub fn count_body(&mut self, bytes: u64) {
        self.bodies_by_size[Self::BODY_BYTES_BOUNDS.partition_point(|bound| *bound < bytes)] += 1;
        self.body_bytes += bytes;
    }
}

/// The use of an open channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChannelUse {
    /// Number of consumers from `basic.consume`.
    pub consumers: u64,
    /// Whether the channel has ever published.
    pub is_publisher: bool,
}

/// The numbers of messages that a channel has carried.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChannelTraffic {
    /// Received from the client.
    pub published: u64,
    /// Sent to a consumer, or in reply to `basic.get`.
    pub delivered: u64,
    /// Acked by the client.
    pub acked: u64,
}
