//! Settings of topics and subscriptions.

use crate::backlog::{BacklogLimit, WhenFull};
use crate::backoff::Backoff;
use quorate_types::TopicName;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A topic's settings. A settled message is retained until it exceeds either retention limit, and not at all if there is no
/// limit. An unsettled message is always kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicConfig {
    /// Maximum age of retained messages.
    pub retention_age: Option<Duration>,
    /// Maximum size of the retained messages, counted from the newest.
    pub retention_bytes: Option<u64>,
    /// How long a message may wait to be processed, unless it says a shorter time itself. At least 1 ms; `None`: for ever.
    pub ttl: Option<Duration>,
    /// Where messages are passed on to that no binding selects, neither to a subscription nor to a topic. It must be there
    /// first, and is not deleted before. A binding with headers counts as if it had none.
    pub alternate_topic: Option<TopicName>,
    /// Of each key the newest message is kept, however old, for readers and late subscriptions; older ones of the key go when
    /// nobody has to settle them and no retention keeps them. A message without a key is kept by retention alone. An empty one
    /// with a key deletes the key: it goes itself when it is as old as the retention, or a day.
    pub compacted: bool,
    /// For so long after a message with a message id was stored another one with that id is the same message: it is not stored,
    /// and its publish gets the first answer. At least 1 ms; `None`: ids mean nothing to the topic.
    pub message_id_window: Option<Duration>,
    /// In a namespace with several shards: it lies on all of them, each message where its key belongs. Else all of it lies on
    /// the home shard of its name. Fixed at its creation.
    pub spread_by_key: bool,
}

impl TopicConfig {
    /// Whether settled messages are retained at all.
    pub(crate) fn has_retention(&self) -> bool {
        self.retention_age.is_some() || self.retention_bytes.is_some()
    }
}

/// A subscription's settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionConfig {
    /// A lease that is not settled for so long ends, and the message is delivered again. Default 30 minutes
    /// (RabbitMQ's delivery acknowledgement timeout): a consumer that dies is noticed by its connection.
    pub lease_timeout: Duration,
    /// Number of failed attempts after which a message becomes a dead letter. At least 1; `None`: no limit.
    ///
    /// If the last attempt ends by a crash or a timeout of a consumer with several messages, each is delivered once more, alone.
    pub max_attempts: Option<u32>,
    /// What a message waits whose lease ended by a nack or by its timeout.
    pub backoff: Backoff,
    /// Where dead letters go: rejected messages, and those that had their last attempt. Dead letters that nothing stores there
    /// stay in the subscription. The topic must exist before the subscription, cannot be deleted before it, and is not bound to
    /// it. `None`: all dead letters stay in the subscription.
    pub dead_letter_topic: Option<TopicName>,
    /// How many dead letters stay in the subscription, and for how long.
    pub dead_letters: DeadLetterLimits,
    /// What becomes of a message whose time to live ends while it waits: it is counted as expired and dropped, or, with this,
    /// is a dead letter.
    pub dead_letter_expired: bool,
    /// How much may be unsettled in it.
    pub backlog: BacklogLimit,
    /// Messages of a higher priority come first. Not where keys stick to consumers: each key has its order.
    pub priorities: bool,
    /// Which of its consumers get its messages.
    pub kind: SubscriptionKind,
}

impl Default for SubscriptionConfig {
    fn default() -> Self {
        Self {
            lease_timeout: Duration::from_secs(30 * 60),
            max_attempts: None,
            backoff: Backoff::default(),
            dead_letter_topic: None,
            dead_letters: DeadLetterLimits::default(),
            dead_letter_expired: false,
            backlog: BacklogLimit::default(),
            priorities: false,
            kind: SubscriptionKind::default(),
        }
    }
}

/// How many dead letters stay in a subscription, and for how long. At the limit nothing is dropped: messages that fail return to
/// the queue after the longest backoff. Expired and overflowing messages are kept beyond the limit, and their subscription refuses
/// publishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterLimits {
    /// A dead letter is dropped after this time. At least 1 ms.
    pub age: Duration,
    /// The most messages. 0: none are kept, and what fails is dropped.
    pub messages_max: u64,
    /// The most bytes, except that the last message may exceed it. At least 1.
    pub bytes_max: u64,
}

impl Default for DeadLetterLimits {
    /// A week leaves time for somebody to look. 100,000 dead letters that all died at different moments need some 20 MB of memory
    /// on each node.
    fn default() -> Self {
        Self { age: Duration::from_secs(7 * 24 * 60 * 60), messages_max: 100_000, bytes_max: 1 << 30 }
    }
}

impl DeadLetterLimits {
    /// Why these limits make no sense, if they do not.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        if self.age < Duration::from_millis(1) {
            return Err("would end at once: keep them for at least 1 ms, or allow 0 messages to drop them");
        }
        if self.bytes_max == 0 {
            return Err("may have 0 bytes: allow at least 1, or allow 0 messages to drop them");
        }
        Ok(())
    }
}

/// Which consumers of a subscription get its messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubscriptionKind {
    /// All of them: each message goes to one that has credit. Those of a higher priority come first, equal ones take turns.
    #[default]
    Shared,
    /// The only one: while a consumer is attached no other can be, save the same one that comes back.
    Exclusive,
    /// One of them, the active one: that of the highest priority, among equals the one that attached first. The others wait.
    Failover,
    /// All of them, but a key sticks to one: while a consumer holds a message of a key nobody else gets another of it, and
    /// what comes back of a key comes before all that is later in it.
    KeyShared,
}

impl SubscriptionConfig {
    /// Whether publishes are refused while the dead letters are at their limit. Expired and overflowing messages cannot return to
    /// the queue, so only refusing new messages bounds the dead letters without dropping any.
    pub(crate) fn rejects_at_dead_letter_limit(&self) -> bool {
        let is_automatic = self.dead_letter_expired || self.backlog.when_full == WhenFull::DeadLetterOldest;
        is_automatic && self.dead_letters.messages_max > 0
    }

    /// Whether an attempt is the last one that a message has.
    pub(crate) fn is_last(&self, attempt: u32) -> bool {
        self.max_attempts.is_some_and(|max| attempt >= max)
    }

    /// Whether what it does with a message depends on more than the subject: on what only its bytes say once it is stored.
    #[must_use]
    pub(crate) fn looks_at_options(&self) -> bool {
        self.priorities || self.kind.has_sticky_keys()
    }
}

impl SubscriptionKind {
    /// Whether one consumer at a time holds messages, so that they are processed in their order. Another one is granted
    /// something only when the former holds nothing any more.
    #[must_use]
    pub fn has_one_active(self) -> bool {
        match self {
            Self::Shared | Self::KeyShared => false,
            Self::Exclusive | Self::Failover => true,
        }
    }

    /// Whether what is held of a key decides who gets more of it.
    #[must_use]
    pub(crate) fn has_sticky_keys(self) -> bool {
        self == Self::KeyShared
    }
}
