//! Adds up what the AMQP clients of a node do. Each event is counted on the node that serves the connection, so no counter
//! changes when the leadership of a group moves.

use crate::config::ports::Protocol;
use parking_lot::Mutex;
use quorate_wire::{ActivityCounts, ChannelUse};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The sums over all AMQP connections that a node has served since its start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AmqpTotals {
    pub(super) connections: Churn,
    pub(super) channels: Churn,
    /// For AMQP 0-9-1 and for AMQP 1.0.
    pub(super) by_version: [VersionTotals; 2],
}

/// The sums that RabbitMQ keeps for each version of AMQP.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct VersionTotals {
    pub(super) activity: ActivityCounts,
    /// Number of current consumers.
    pub(super) consumers: u64,
    /// Number of open channels that have published.
    pub(super) publishers: u64,
}

/// How many objects were ever opened or created, and how many of them were closed or deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Churn {
    pub(crate) opened: u64,
    pub(crate) closed: u64,
}

impl Churn {
    pub(super) fn open(self) -> u64 {
        self.opened - self.closed
    }
}

/// Counts one AMQP connection. Dropping it counts the connection and its channels as closed.
#[derive(Debug)]
pub struct AmqpMeter {
    totals: Arc<Mutex<AmqpTotals>>,
    /// The index in [`AmqpTotals::by_version`].
    version: usize,
    channels: BTreeMap<u16, ChannelUse>,
}

impl AmqpMeter {
    pub(crate) fn new(totals: &Arc<Mutex<AmqpTotals>>, protocol: Protocol) -> Self {
        totals.lock().connections.opened += 1;

        Self {
            totals: Arc::clone(totals),
            version: usize::from(protocol == Protocol::AMQP10),
            channels: BTreeMap::new(),
        }
    }

    /// Adds events of the connection.
    pub fn record(&self, activity: &ActivityCounts) {
        self.totals.lock().by_version[self.version].activity.add(activity);
    }

    /// Records what a channel is used for, or with `None` that it is closed.
    pub fn set_channel(&mut self, number: u16, usage: Option<ChannelUse>) {
        let previous = match usage {
            Some(usage) => self.channels.insert(number, usage),
            None => self.channels.remove(&number),
        };

        self.totals.lock().replace_channel(self.version, previous, usage);
    }
}

impl Drop for AmqpMeter {
    fn drop(&mut self) {
        let mut totals = self.totals.lock();

        self.channels.values().for_each(|usage| totals.replace_channel(self.version, Some(*usage), None));
        totals.connections.closed += 1;
    }
}

impl AmqpTotals {
    fn replace_channel(&mut self, version: usize, old: Option<ChannelUse>, new: Option<ChannelUse>) {
        self.channels.opened += u64::from(old.is_none() && new.is_some());
        self.channels.closed += u64::from(old.is_some() && new.is_none());

        let old = old.unwrap_or_default();
        let new = new.unwrap_or_default();
        let totals = &mut self.by_version[version];
        totals.consumers = totals.consumers + new.consumers - old.consumers;
        totals.publishers = totals.publishers + u64::from(new.is_publisher) - u64::from(old.is_publisher);
    }
}
