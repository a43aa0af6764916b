//! The invariants of the queues that AMQP clients consume.
//!
//! An AMQP delivery has no position, offset or attempt. This file therefore checks the invariants `content`, `duplicates`,
//! `acked`, `lost`, `conservation` and `exactly_once` by message ID alone.

use super::Violation;
use super::history::{History, MessageUid, Outcome, uid_of};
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
    /// The first topic, through a binding with this key.
    Binding(&'static str),
    /// Workers that ack each message of the queue with this name, and publish its body in the same transaction.
    ResultsOf(&'static str),
}

/// The deliveries of all queues.
#[derive(Default)]
pub(crate) struct QueueChecker {
    queues: BTreeMap<&'static str, QueueHistory>,
    /// The encoded properties of each message that was published over AMQP.
    pub(crate) properties: BTreeMap<MessageUid, Bytes>,
    /// The auto-delete queues that have had a consumer.
    pub(crate) used_auto_delete_queues: BTreeSet<String>,
    /// A queue that passes all its messages on as dead letters.
    pub(crate) delay_queue: Option<&'static str>,
}

struct QueueHistory {
    source: Source,
    /// The number of the first topic, and the time after which the queue must receive its messages.
    binding: Option<Binding>,
    delivered: BTreeSet<MessageUid>,
    /// The messages that were delivered without the flag `redelivered`.
    delivered_as_new: BTreeSet<MessageUid>,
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
    pub(crate) fn record_requeue(&mut self, delivery: &Delivery) {
        if let Some(uid) = uid_of(&delivery.message.body) {
            self.taken.remove(&uid);
        }
    }

    /// An AMQP lease does not expire, so only a nack can bring a message back to an open channel. A failover must not.
    fn check_delivery(&mut self, uid: MessageUid, tag: u64) -> Result<(), Violation> {
        self.last_tag += 1;
        if tag != self.last_tag {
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
        });
    }

    /// Records a confirmed binding. Repeating it changes nothing.
    pub(crate) fn record_binding(&mut self, queue: Queue, topic: u64, now: Duration) {
        if let Some(queue) = self.queues.get_mut(queue.name) {
            queue.binding.get_or_insert(Binding { topic, since: now });
        }
    }

    pub(super) fn check_delivery(
        &mut self,
        history: &History,
        queue: Queue,
        channel: &mut ChannelHistory,
        delivery: &Delivery,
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
        delivery: &Delivery,
    ) -> Result<MessageUid, String> {
        let message = &delivery.message;
        let uid = uid_of(&message.body).ok_or("the body is corrupt")?;
        let sent = &history.messages.get(&uid).ok_or("the message was never published")?.sent;
        let Source::Binding(key) = source else {
            // A worker publishes its results without headers.
            if message.properties.windows(DEATH_HEADER.len()).any(|bytes| bytes == DEATH_HEADER) {
                reached("AMQP dead letter delivered");
            }
            return Ok(uid);
        };

        let has_exchange = history.topics.get(&sent.topic).is_some_and(|topic| message.exchange == *topic);
        if !has_exchange || message.routing_key != sent.routing_key || !matches(key, &sent.routing_key) {
            return Err(format!("{sent:?} arrived as {message:?}"));
        }

        // The server may add headers to a redelivery.
        let published = self.properties.get(&uid).filter(|_| !delivery.redelivered);
        if published.is_some_and(|published| *published != message.properties) {
            return Err(format!("the properties {published:?} arrived as {:?}", message.properties));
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
                Source::Binding(key) => queue.check_outcomes(name, key, history)?,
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

            if counters.routed != delivered || counters.acked != delivered {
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
    fn check_outcomes(&self, name: &str, key: &str, history: &History) -> Result<(), Violation> {
        let Some(binding) = self.binding else { return Ok(()) };

        for (uid, message) in &history.messages {
            let sent = &message.sent;
            let is_routed =
                sent.topic == binding.topic && sent.at > binding.since && matches(key, &sent.routing_key);
            let is_delivered = self.delivered.contains(uid);

            if message.is_confirmed() && is_routed && !is_delivered {
                let detail = format!("message {} was confirmed but never delivered from queue {name}", uid.0);
                return Err(Violation::new("lost", detail));
            }

            if message.outcome == Some(Outcome::Failed) && is_delivered {
                let detail = format!("message {} was refused but is stored in queue {name}", uid.0);
                return Err(Violation::new("content", detail));
            }
        }
        Ok(())
    }
}

fn matches(binding_key: &str, routing_key: &str) -> bool {
    Filter::parse(binding_key).is_ok_and(|filter| filter.matches(routing_key))
}

fn counters(vhost: &VhostState, queue: &str) -> Option<MessageCounters> {
    let name = quorate_types::QueueName::parse(queue).ok()?;
    Some(vhost.queue(&name)?.stats.counters)
}
