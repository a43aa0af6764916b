//! The provenance of messages that a topic received from another topic, by forwarding or as dead letters.
//!
//! A *death* records that a queue dead-lettered a message, like RabbitMQ's `x-death` header.

use quorate_types::{FailureText, Millis, QueueName, RoutingKey, TopicName};
use serde::{Deserialize, Serialize};

/// Where consecutive messages were first stored, before they were forwarded or dead-lettered to another topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provenance {
    /// The topic that the messages were published to. It may have been deleted since.
    pub topic: TopicName,
    /// The offset of the first message in that topic. The other messages have consecutive offsets.
    pub offset: u64,
    /// The log time at which the messages were stored in that topic.
    pub stored: Millis,
    /// The deaths of dead letters, newest first: one per queue and reason, and at most [`Self::DEATHS_MAX`].
    /// Empty if the messages were only forwarded.
    pub deaths: Vec<Death>,
    /// Whether a topic has held the messages for their `x-delay`. That header then counts as negative, as in RabbitMQ's plugin:
    /// consumers receive it negated, and no topic delays the messages again.
    pub is_after_delay: bool,
}

/// A record that a queue dead-lettered a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Death {
    /// The queue that dead-lettered the message.
    pub queue: QueueName,
    /// Why the message was dead-lettered.
    pub reason: DeathReason,
    /// Number of delivery attempts before the most recent death.
    pub attempts: u32,
    /// Number of times that this queue dead-lettered the message for this reason.
    pub count: u32,
    /// The log time of the most recent death.
    pub at: Millis,
    /// The topic from which the queue received the message.
    pub topic: TopicName,
    /// The address under which the message reached the queue before the first of these deaths.
    pub first_address: Address,
    /// The same before the most recent death.
    pub address: Address,
    /// The address to which the most recent death sent the message.
    pub next_address: Address,
    /// Whether the message's very first death is among these.
    pub is_first: bool,
    /// Whether a topic has delayed the message after the most recent death.
    pub was_delayed: bool,
    /// Whether the message must wait for a route when its delay ends, because it must not be lost and is stored nowhere else.
    pub needs_route: bool,
    /// The consumer's explanation. Only the newest death keeps it, so that a message stores at most one text.
    pub failure: Option<FailureText>,
}

/// The topic and routing key with which a message was published or dead-lettered, before any forwarding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Address {
    /// The topic, which may have been deleted since.
    pub topic: TopicName,
    /// `None` stands for the routing key with which the message was published.
    pub routing_key: Option<RoutingKey>,
}

impl Death {
    /// A single death of a message that was published to `topic`, and that keeps its routing key in `dead_letter_topic`.
    pub fn new(
        queue: QueueName,
        reason: DeathReason,
        topic: TopicName,
        dead_letter_topic: TopicName,
    ) -> Self {
        let address = Address { topic: topic.clone(), routing_key: None };

        Self {
            queue,
            reason,
            attempts: 0,
            count: 1,
            at: Millis::default(),
            topic,
            first_address: address.clone(),
            address,
            next_address: Address { topic: dead_letter_topic, routing_key: None },
            is_first: true,
            was_delayed: false,
            needs_route: false,
            failure: None,
        }
    }

    /// Whether the message may return to the queues in which it has died so far.
    ///
    /// RabbitMQ allows that after a rejection. Applications also retry through a delay. That cannot repeat forever, because a
    /// message is [delayed only once](Provenance::is_after_delay).
    fn allows_return(&self) -> bool {
        self.reason == DeathReason::Rejected || self.was_delayed
    }
}

impl Provenance {
    /// The most deaths that are remembered. The oldest are forgotten.
    pub const DEATHS_MAX: usize = 64;

    /// The newest death; `None` if the messages were only forwarded.
    pub fn death(&self) -> Option<&Death> {
        self.deaths.first()
    }

    /// The address under which the messages are routed now.
    pub fn address(&self) -> Address {
        match self.death() {
            Some(death) => death.next_address.clone(),
            None => Address { topic: self.topic.clone(), routing_key: None },
        }
    }

    /// The routing key that replaces the published one, if a queue has set it for its dead letters.
    pub fn replaced_routing_key(&self) -> Option<&RoutingKey> {
        self.death()?.next_address.routing_key.as_ref()
    }

    /// Gives messages that were redriven to `queue` the address with which they had reached it before.
    pub fn restore_address(&mut self, queue: &QueueName) {
        if let Some(death) = self.deaths.first_mut().filter(|death| death.queue == *queue) {
            death.next_address = death.address.clone();
        }
    }

    /// Adds a death, which is newer than all others. Takes its addresses, except a new routing key, from the messages' history.
    pub fn add_death(&mut self, mut death: Death) {
        death.is_first = self.deaths.is_empty();
        death.address = self.address();
        death.first_address = self.address();
        death.next_address.routing_key =
            death.next_address.routing_key.or_else(|| self.replaced_routing_key().cloned());

        let is_same = |other: &Death| other.queue == death.queue && other.reason == death.reason;
        if let Some(index) = self.deaths.iter().position(is_same) {
            let previous = self.deaths.remove(index);
            death.count = death.count.saturating_add(previous.count);
            death.first_address = previous.first_address;
            death.is_first = previous.is_first;
        }

        if let Some(previous) = self.deaths.first_mut() {
            previous.failure = None;
        }

        self.deaths.insert(0, death);
        self.deaths.truncate(Self::DEATHS_MAX);
    }

    /// Whether routing the message to `queue` would continue an automatic dead-letter cycle: the message died
    /// there before, and neither that death nor a later one [allows a return](Death::allows_return).
    pub(crate) fn is_cycle(&self, queue: &QueueName) -> bool {
        self.deaths_in_cycle(queue).is_some()
    }

    /// The newest death at a delivery limit in the [cycle](Self::is_cycle) through `queue`.
    pub(crate) fn limit_in_cycle(&self, queue: &QueueName) -> Option<&Death> {
        self.deaths_in_cycle(queue)?.iter().find(|death| death.reason == DeathReason::MaxAttempts)
    }

    fn deaths_in_cycle(&self, queue: &QueueName) -> Option<&[Death]> {
        let index = self.deaths.iter().position(|death| death.queue == *queue)?;

        self.deaths.get(..=index).filter(|recent| !recent.iter().any(Death::allows_return))
    }
}

/// Why a queue dead-lettered a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeathReason {
    /// A consumer rejected the message.
    Rejected,
    /// The message used up the queue's maximum number of delivery attempts.
    MaxAttempts,
    /// The message's time to live ended, and it was not leased to a consumer.
    Expired,
    /// The queue exceeded its backlog limit, and evicted or refused the message.
    BacklogFull,
}

impl DeathReason {
    /// The stable name of the reason.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::MaxAttempts => "max_attempts",
            Self::Expired => "expired",
            Self::BacklogFull => "backlog_full",
        }
    }
}

/// The reason for a death, with the explanation of the consumer that caused it.
pub(crate) struct DeathCause {
    pub(crate) reason: DeathReason,
    pub(crate) failure: Option<FailureText>,
}

impl From<DeathReason> for DeathCause {
    fn from(reason: DeathReason) -> Self {
        Self { reason, failure: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add_death(provenance: &mut Provenance, queue: &str, reason: DeathReason) {
        let queue = QueueName::parse(queue).unwrap();
        let (topic, at) = (provenance.topic.clone(), Millis::new(1));
        provenance.add_death(Death { attempts: 1, at, ..Death::new(queue, reason, topic.clone(), topic) });
    }

    fn without_deaths() -> Provenance {
        let topic = TopicName::parse("t").unwrap();
        Provenance { topic, offset: 0, stored: Millis::default(), deaths: Vec::new(), is_after_delay: false }
    }

    #[test]
    fn repeated_death_is_counted_and_becomes_the_newest() {
        let mut provenance = without_deaths();
        for queue in ["a", "b", "a"] {
            add_death(&mut provenance, queue, DeathReason::Expired);
        }
        add_death(&mut provenance, "b", DeathReason::Rejected);
        let deaths: Vec<_> =
            provenance.deaths.iter().map(|d| (d.queue.as_str(), d.reason, d.count)).collect();
        let expected =
            [("b", DeathReason::Rejected, 1), ("a", DeathReason::Expired, 2), ("b", DeathReason::Expired, 1)];
        assert_eq!(deaths, expected);
        (0..100).for_each(|n| add_death(&mut provenance, &format!("s{n}"), DeathReason::Expired));
        assert_eq!(provenance.deaths.len(), Provenance::DEATHS_MAX);
    }

    #[test]
    fn cycle_without_a_rejection_is_detected() {
        let is_cycle = |provenance: &Provenance, name| provenance.is_cycle(&QueueName::parse(name).unwrap());
        let mut provenance = without_deaths();
        assert!(!is_cycle(&provenance, "work"));
        add_death(&mut provenance, "work", DeathReason::Rejected);
        add_death(&mut provenance, "wait", DeathReason::Expired);
        assert!(!is_cycle(&provenance, "work"), "a rejection followed by a delay is a retry, not a cycle");
        assert!(is_cycle(&provenance, "wait"));
        add_death(&mut provenance, "work", DeathReason::Expired);
        assert!(is_cycle(&provenance, "work") && is_cycle(&provenance, "wait"));
    }
}
