//! Collects and writes the series of queues.

use super::{Endpoint, Families};
use crate::observe::metrics::page::Page;
use quorate_types::Millis;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The most queues that a node names. With five series each, the page has about 2 MB.
const NAMED_MAX: usize = 5_000;

/// The figures of one queue, or their sums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct QueueFigures {
    pub(crate) messages: u64,
    pub(crate) ready: u64,
    pub(crate) unacked: u64,
    pub(crate) consumers: u64,
    /// When the oldest message was stored.
    pub(crate) oldest_stored: Option<Millis>,
}

impl QueueFigures {
    fn add(&mut self, other: Self) {
        self.messages += other.messages;
        self.ready += other.ready;
        self.unacked += other.unacked;
        self.consumers += other.consumers;
        self.oldest_stored = self.oldest_stored.into_iter().chain(other.oldest_stored).min();
    }
}

#[derive(Debug)]
struct NamedQueue {
    virtual_host: Arc<str>,
    name: String,
    figures: QueueFigures,
}

/// Receives the queues that a node reports, and keeps the names of the longest ones.
#[derive(Debug, Default)]
pub(crate) struct QueueTable {
    named_max: usize,
    count: u64,
    sum: QueueFigures,
    named: Vec<NamedQueue>,
    /// For each virtual host, the sums over its other queues.
    unnamed: BTreeMap<Arc<str>, QueueFigures>,
}

impl QueueTable {
    pub(crate) fn new(endpoint: &Endpoint) -> Self {
        let named_max = if *endpoint == Endpoint::Aggregated { 0 } else { NAMED_MAX };

        Self { named_max, ..Self::default() }
    }

    /// Adds a queue. Among equally long queues, the earlier ones keep their names.
    pub(crate) fn add(&mut self, virtual_host: &Arc<str>, name: &str, figures: QueueFigures) {
        self.count += 1;
        self.sum.add(figures);

        if self.named_max > 0 {
            self.named.push(NamedQueue {
                virtual_host: Arc::clone(virtual_host),
                name: name.to_owned(),
                figures,
            });
        }
        if self.named.len() > 2 * self.named_max {
            self.keep_longest();
        }
    }

    /// Must be called after the last queue.
    pub(crate) fn keep_longest(&mut self) {
        self.named.sort_by_key(|queue| Reverse(queue.figures.messages));

        for queue in self.named.split_off(self.named_max.min(self.named.len())) {
            self.unnamed.entry(queue.virtual_host).or_default().add(queue.figures);
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn write_sums(&self, page: &mut Page<'_>) -> fmt::Result {
        page.gauge("rabbitmq_queue_messages", MESSAGES_HELP, self.sum.messages)?;
        page.gauge("rabbitmq_queue_messages_ready", READY_HELP, self.sum.ready)?;
        page.gauge("rabbitmq_queue_messages_unacked", UNACKED_HELP, self.sum.unacked)?;

        // A usual alert fires for the value 0, which says nothing on a node that reports no queue.
        if self.count > 0 {
            page.gauge("rabbitmq_queue_consumers", CONSUMERS_HELP, self.sum.consumers)?;
        }
        Ok(())
    }

    /// Writes the series of each queue. Their names begin with `prefix`.
    pub(super) fn write_each(&self, page: &mut Page<'_>, prefix: &str, families: Families) -> fmt::Result {
        let mut write = |name: &str, help: &str, value: fn(&QueueFigures) -> Option<u64>| {
            let samples = self.rows().filter_map(|(labels, figures)| Some((labels, value(figures)?)));
            page.gauges(&format!("{prefix}_queue_{name}"), help, samples)
        };

        if families.lengths {
            write("messages", MESSAGES_HELP, |queue| Some(queue.messages))?;
            write("messages_ready", READY_HELP, |queue| Some(queue.ready))?;
            write("messages_unacked", UNACKED_HELP, |queue| Some(queue.unacked))?;
        }
        if families.consumers {
            write("consumers", CONSUMERS_HELP, |queue| Some(queue.consumers))?;
        }
        if families.ages {
            let help = "Time at which the oldest message was stored, in seconds since 1970";
            write("head_message_timestamp", help, |queue| Some(queue.oldest_stored?.get() / 1_000))?;
        }
        Ok(())
    }

    /// The labels and figures of each series. No queue has the empty name.
    fn rows(&self) -> impl Iterator<Item = ([(&'static str, &str); 2], &QueueFigures)> {
        let named =
            self.named.iter().map(|queue| (&*queue.virtual_host, queue.name.as_str(), &queue.figures));
        let unnamed = self.unnamed.iter().map(|(virtual_host, figures)| (&**virtual_host, "", figures));

        named
            .chain(unnamed)
            .map(|(virtual_host, name, figures)| ([("vhost", virtual_host), ("queue", name)], figures))
    }
}

const MESSAGES_HELP: &str = "Messages in queues, including delayed messages and kept dead letters";
const READY_HELP: &str = "Messages that wait for a consumer";
const UNACKED_HELP: &str = "Messages that consumers hold";
const CONSUMERS_HELP: &str = "Consumers of queues, on any node";
