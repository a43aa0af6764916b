//! Collects and writes the series of queues.

use super::{Endpoint, Families};
use crate::observe::metrics::page::Page;
use quorate_machine::QueueLength;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The most queues that a node names. With five series each, the page has about 2 MB.
const NAMED_MAX: usize = 5_000;

#[derive(Debug)]
struct NamedQueue {
    virtual_host: Arc<str>,
    name: String,
    length: QueueLength,
}

/// Receives the queues that a node reports, and keeps the names of the longest ones.
#[derive(Debug, Default)]
pub(crate) struct QueueTable {
    named_max: usize,
    count: u64,
    sum: QueueLength,
    named: Vec<NamedQueue>,
    /// For each virtual host, the sums over its other queues.
    unnamed: BTreeMap<Arc<str>, QueueLength>,
}

impl QueueTable {
    pub(crate) fn new(endpoint: &Endpoint) -> Self {
        let named_max = if *endpoint == Endpoint::Aggregated { 0 } else { NAMED_MAX };

        Self { named_max, ..Self::default() }
    }

    /// Adds a queue. Among equally long queues, the earlier ones keep their names.
    pub(crate) fn add(&mut self, virtual_host: &Arc<str>, name: &str, length: QueueLength) {
        self.count += 1;
        self.sum.add(length);

        if self.named_max > 0 {
            self.named.push(NamedQueue {
                virtual_host: Arc::clone(virtual_host),
                name: name.to_owned(),
                length,
            });
        }
        if self.named.len() > 2 * self.named_max {
            self.keep_longest();
        }
    }

    /// Must be called after the last queue.
    pub(crate) fn keep_longest(&mut self) {
        self.named.sort_by_key(|queue| Reverse(queue.length.messages));

        for queue in self.named.split_off(self.named_max.min(self.named.len())) {
            self.unnamed.entry(queue.virtual_host).or_default().add(queue.length);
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
        let mut write = |name: &str, help: &str, value: fn(&QueueLength) -> Option<u64>| {
            let samples = self.rows().filter_map(|(labels, length)| Some((labels, value(length)?)));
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

    /// The labels and length of each series. No queue has the empty name.
    fn rows(&self) -> impl Iterator<Item = ([(&'static str, &str); 2], &QueueLength)> {
        let named = self.named.iter().map(|queue| (&*queue.virtual_host, queue.name.as_str(), &queue.length));
        let unnamed = self.unnamed.iter().map(|(virtual_host, length)| (&**virtual_host, "", length));

        named
            .chain(unnamed)
            .map(|(virtual_host, name, length)| ([("vhost", virtual_host), ("queue", name)], length))
    }
}

const MESSAGES_HELP: &str = "Messages in queues, including delayed messages and kept dead letters";
const READY_HELP: &str = "Messages that wait for a consumer";
const UNACKED_HELP: &str = "Messages that consumers hold";
const CONSUMERS_HELP: &str = "Consumers of queues, on any node";
