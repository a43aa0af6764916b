//! The invariants of the queues that AMQP clients consume.
//!
//! An AMQP delivery has no position, offset or attempt. This file therefore checks the invariants `content`, `duplicates`,
//! `acked`, `lost`, `conservation`, `exactly_once` and `drain` by message ID alone.

use super::Violation;
use super::history::{History, MessageUid, Outcome, SentMessage, uid_of};
use bytes::Bytes;
use quorate_amqp::client::Delivery;
use quorate_machine::{MessageCounters, VhostState};
use quorate_types::Filter;
use quorate_types::simulation::reached;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The start of the names that the server chooses. The workload makes all of these queues exclusive.
const SERVER_NAMED_PREFIX: &str = "amq.gen-";

const DEATH_HEADER: &[u8] = b"x-death";

/// A permanent queue of the AMQP workload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Queue {
    pub(crate) name: &'static str,
    pub(crate) source: Source,
}

/// Where the messages of a queue come from.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Source {
    /// One topic, through a binding with this key.
    Binding(&'static str),
    /// Workers that ack each message of the queue with this name, and publish its body in the same transaction.
    ResultsOf(&'static str),
}

/// A delivery in either version of AMQP.
#[derive(Debug)]
pub(crate) struct QueueDelivery<'a> {
    /// The delivery tag of AMQP 0-9-1. In 1.0, a tag is no number.
    pub(crate) tag: Option<u64>,
    pub(crate) redelivered: bool,
    pub(crate) exchange: &'a [u8],
    pub(crate) routing_key: &'a [u8],
    pub(crate) body: &'a [u8],
    pub(crate) encoding: Encoding<'a>,
}

/// The bytes that must arrive unchanged if the publisher has used the same version.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Encoding<'a> {
    /// The properties of AMQP 0-9-1.
    Properties(&'a [u8]),
    /// The bare message of AMQP 1.0.
    BareMessage(&'a [u8]),
}

impl<'a> From<&'a Delivery> for QueueDelivery<'a> {
    fn from(delivery: &'a Delivery) -> Self {
        let message = &delivery.message;

        Self {
            tag: Some(delivery.tag),
            redelivered: delivery.redelivered,
            exchange: &message.exchange,
            routing_key: &message.routing_key,
            body: &message.body,
            encoding: Encoding::Properties(&message.properties),
        }
    }
}

/// The deliveries of all queues.
#[derive(Default)]
pub(crate) struct QueueChecker {
    queues: BTreeMap<&'static str, QueueHistory>,
    /// The encoded properties of each message that was published over AMQP 0-9-1.
    pub(crate) properties: BTreeMap<MessageUid, Bytes>,
    /// The bare message of each message that was published over AMQP 1.0.
    pub(crate) bare_messages: BTreeMap<MessageUid, Bytes>,
    /// The auto-delete queues that have had a consumer.
    pub(crate) used_auto_delete_queues: BTreeSet<String>,
    /// A queue that passes all its messages on as dead letters.
    pub(crate) delay_queue: Option<&'static str>,
}

struct QueueHistory {
    source: Source,
    /// The number of the bound topic, and the time after which the queue must receive its messages.
    binding: Option<Binding>,
    delivered: BTreeSet<MessageUid>,
    /// The messages that were delivered without the flag `redelivered`.
    delivered_as_new: BTreeSet<MessageUid>,
    /// The messages that a consumer has rejected. The server may not have received every rejection.
    rejected: BTreeSet<MessageUid>,
}

#[derive(Clone, Copy)]
struct Binding {
    topic: u64,
    since: Duration,
}

/// The deliveries on one channel that consumes one queue.
#[derive(Default)]
pub(crate) struct ChannelHistory {
    last_tag: u64,
    /// The messages that the channel holds or has acked.
    taken: BTreeSet<MessageUid>,
}

impl ChannelHistory {
    /// Records that the client has returned a message to its queue.
    pub(crate) fn record_requeue(&mut self, body: &[u8]) {
        if let Some(uid) = uid_of(body) {
            self.taken.remove(&uid);
        }
    }

    /// An AMQP lease does not expire, so only a nack can bring a message back to an open channel. A failover must not.
    fn check_delivery(&mut self, uid: MessageUid, tag: Option<u64>) -> Result<(), Violation> {
        self.last_tag += 1;
        if let Some(tag) = tag.filter(|tag| *tag != self.last_tag) {
            let detail = format!("message {} has the delivery tag {tag} instead of {}", uid.0, self.last_tag);
            return Err(Violation::new("delivery_tags", detail));
        }

        if !self.taken.insert(uid) {
            let detail =
                format!("message {} was delivered to a channel that holds it or has acked it", uid.0);
            return Err(Violation::new("acked", detail));
        }
        Ok(())
    }
}

impl QueueChecker {
    /// Makes the end of the run wait until `queue` exists and is drained.
    pub(crate) fn require(&mut self, queue: Queue) {
        self.queues.entry(queue.name).or_insert(QueueHistory {
            source: queue.source,
            binding: None,
            delivered: BTreeSet::new(),
            delivered_as_new: BTreeSet::new(),
            rejected: BTreeSet::new(),
        });
    }

    /// Records a confirmed binding. Repeating it changes nothing.
    pub(crate) fn record_binding(&mut self, queue: Queue, topic: u64, now: Duration) {
        if let Some(queue) = self.queues.get_mut(queue.name) {
            queue.binding.get_or_insert(Binding { topic, since: now });
        }
    }

    /// Records that a consumer has asked the queue to discard the message with this body.
    pub(crate) fn record_rejection(&mut self, queue: Queue, body: &[u8]) {
        if let Some(queue) = self.queues.get_mut(queue.name) {
            queue.rejected.extend(uid_of(body));
        }
    }

    pub(super) fn undelivered(&self, history: &History, queue: Queue) -> Vec<MessageUid> {
        self.queues.get(queue.name).map(|queue| queue.undelivered(history).collect()).unwrap_or_default()
    }

    pub(super) fn check_drain(&self, queue: Queue, awaited: &[MessageUid]) -> Result<(), Violation> {
        let name = queue.name;
        let Some(queue) = self.queues.get(name).filter(|_| !awaited.is_empty()) else { return Ok(()) };
        reached("AMQP 1.0 drain checked");

        let Some(uid) = awaited.iter().find(|uid| !queue.delivered.contains(uid)) else { return Ok(()) };
        let detail =
            format!("a drain of queue {name} ended without message {}, which was confirmed before it", uid.0);
        Err(Violation::new("drain", detail))
    }

    pub(super) fn check_delivery(
        &mut self,
        history: &History,
        queue: Queue,
        channel: &mut ChannelHistory,
        delivery: &QueueDelivery<'_>,
    ) -> Result<(), Violation> {
        let name = queue.name;
        let uid = self
            .check_content(history, queue.source, delivery)
            .map_err(|detail| Violation::new("content", format!("queue {name}: {detail}")))?;
        channel.check_delivery(uid, delivery.tag)?;

        let Some(queue) = self.queues.get_mut(name) else {
            return Err(Violation::new("content", format!("queue {name} is not part of the workload")));
        };
        queue.delivered.insert(uid);

        if !delivery.redelivered && !queue.delivered_as_new.insert(uid) {
            let detail = format!("queue {name} delivered message {} twice without `redelivered`", uid.0);
            return Err(Violation::new("duplicates", detail));
        }
        Ok(())
    }

    fn check_content(
        &self,
        history: &History,
        source: Source,
        delivery: &QueueDelivery<'_>,
    ) -> Result<MessageUid, String> {
        let uid = uid_of(delivery.body).ok_or("the body is corrupt")?;
        let sent = &history.messages.get(&uid).ok_or("the message was never published")?.sent;
        let Source::Binding(key) = source else {
            // A worker publishes its results without headers.
            if let Encoding::Properties(properties) = delivery.encoding
                && properties.windows(DEATH_HEADER.len()).any(|bytes| bytes == DEATH_HEADER)
            {
                reached("AMQP dead letter delivered");
            }
            return Ok(uid);
        };

        let has_exchange =
            history.topics.get(&sent.topic).is_some_and(|topic| delivery.exchange == topic.as_bytes());
        if !has_exchange
            || delivery.routing_key != sent.routing_key.as_bytes()
            || !matches(key, &sent.routing_key)
        {
            return Err(format!("{sent:?} arrived as {delivery:?}"));
        }

        let (published, arrived) = match delivery.encoding {
            // The server may add headers to a redelivery.
            Encoding::Properties(arrived) => {
                (self.properties.get(&uid).filter(|_| !delivery.redelivered), arrived)
            }
            Encoding::BareMessage(arrived) => {
                (self.bare_messages.get(&uid).inspect(|_| reached("AMQP 1.0 bare message compared")), arrived)
            }
        };
        if let Some(published) = published.filter(|published| published[..] != *arrived) {
            return Err(format!("{published:?} arrived as {:?}", Bytes::copy_from_slice(arrived)));
        }
        Ok(uid)
    }

    /// Describes what the AMQP clients or the cluster still have to do, according to one replica.
    pub(super) fn pending_work(&self, vhost: &VhostState) -> Option<String> {
        for (name, queue) in &self.queues {
            let is_unbound = matches!(queue.source, Source::Binding(_)) && queue.binding.is_none();
            let Some(counters) = counters(vhost, name).filter(|_| !is_unbound) else {
                return Some(format!("queue {name} is not set up"));
            };

            if counters.ready + counters.leased + counters.delayed > 0 {
                return Some(format!("queue {name} is not drained: {counters:?}"));
            }
        }

        let delayed = self.delay_queue.and_then(|name| counters(vhost, name));
        if let Some(counters) = delayed.filter(|counters| counters.ready + counters.dead > 0) {
            return Some(format!("the delay queue is not drained: {counters:?}"));
        }

        let temporary = vhost.all_queue_stats().find(|queue| {
            let name = queue.name.as_str();
            name.starts_with(SERVER_NAMED_PREFIX) || self.used_auto_delete_queues.contains(name)
        });
        temporary.map(|queue| format!("the temporary queue {} still exists", queue.name))
    }

    /// Checks the queues of one replica of an idle cluster.
    pub(super) fn check_final(&self, history: &History, vhost: &VhostState) -> Result<(), Violation> {
        for (name, queue) in &self.queues {
            let counters = counters(vhost, name).unwrap_or_default();
            let delivered = queue.delivered.len() as u64;

            match queue.source {
                Source::Binding(_) => queue.check_outcomes(name, history)?,
                Source::ResultsOf(jobs) => {
                    let has_all = self.queues.get(jobs).is_some_and(|jobs| jobs.delivered == queue.delivered);
                    if !has_all || counters.routed != delivered {
                        let detail = format!(
                            "queue {name} does not have one result for each message of {jobs}: \
                             {delivered} were delivered, and it has {counters:?}"
                        );
                        return Err(Violation::new("exactly_once", detail));
                    }
                }
            }

            let discarded = counters.dead + counters.dropped;
            let is_settled =
                counters.acked + discarded == delivered && discarded <= queue.rejected.len() as u64;
            if counters.routed != delivered || !is_settled {
                let detail =
                    format!("queue {name} delivered {delivered} different messages, but has {counters:?}");
                return Err(Violation::new("conservation", detail));
            }
        }
        Ok(())
    }
}

impl QueueHistory {
    /// Checks that the queue delivered every confirmed message that it must have, and no refused one.
    fn check_outcomes(&self, name: &str, history: &History) -> Result<(), Violation> {
        if let Some(uid) = self.undelivered(history).next() {
            let detail = format!("message {} was confirmed but never delivered from queue {name}", uid.0);
            return Err(Violation::new("lost", detail));
        }

        let was_refused = |uid: &&MessageUid| {
            history.messages.get(uid).is_some_and(|message| message.outcome == Some(Outcome::Failed))
        };
        if let Some(uid) = self.delivered.iter().find(was_refused) {
            let detail = format!("message {} was refused but is stored in queue {name}", uid.0);
            return Err(Violation::new("content", detail));
        }
        Ok(())
    }

    /// The confirmed messages that the queue must have, and has not delivered.
    fn undelivered(&self, history: &History) -> impl Iterator<Item = MessageUid> {
        let confirmed = history.messages.iter().filter(|(_, message)| message.is_confirmed());

        confirmed
            .filter(|(uid, message)| !self.delivered.contains(uid) && self.must_receive(&message.sent))
            .map(|(uid, _)| *uid)
    }

    fn must_receive(&self, sent: &SentMessage) -> bool {
        let (Source::Binding(key), Some(binding)) = (self.source, self.binding) else { return false };

        sent.topic == binding.topic && sent.at > binding.since && matches(key, &sent.routing_key)
    }
}

fn matches(binding_key: &str, routing_key: &str) -> bool {
    Filter::parse(binding_key).is_ok_and(|filter| filter.matches(routing_key))
}

fn counters(vhost: &VhostState, queue: &str) -> Option<MessageCounters> {
    let name = quorate_types::QueueName::parse(queue).ok()?;
    Some(vhost.queue(&name)?.stats.counters)
}
