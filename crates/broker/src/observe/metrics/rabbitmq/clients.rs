//! Writes the series of connections, channels and messages.

use super::meter::{AmqpTotals, VersionTotals};
use crate::observe::metrics::page::Page;
use quorate_wire::{Activity, ActivityCounts};
use std::fmt;

/// The label of a series that RabbitMQ has for each version of AMQP.
type Label = [(&'static str, &'static str); 1];

fn by_protocol(
    [amqp091, amqp10]: &[VersionTotals; 2],
    value: impl Fn(&VersionTotals) -> u64,
) -> [(Label, u64); 2] {
    [([("protocol", "amqp091")], value(amqp091)), ([("protocol", "amqp10")], value(amqp10))]
}

/// One counter, which RabbitMQ serves under two names. Older dashboards and the usual alerts read the second.
struct MessageCounter {
    activity: Activity,
    global_name: &'static str,
    older_name: &'static str,
    help: &'static str,
}

const COUNTERS: [MessageCounter; 12] = [
    MessageCounter {
        activity: Activity::Received,
        global_name: "rabbitmq_global_messages_received",
        older_name: "rabbitmq_channel_messages_published",
        help: "Messages received from publishers",
    },
    MessageCounter {
        activity: Activity::Routed,
        global_name: "rabbitmq_global_messages_routed",
        older_name: "rabbitmq_queue_messages_published",
        help: "Published messages that reached at least one queue",
    },
    MessageCounter {
        activity: Activity::Confirmed,
        global_name: "rabbitmq_global_messages_confirmed",
        older_name: "rabbitmq_channel_messages_confirmed",
        help: "Messages confirmed to publishers",
    },
    MessageCounter {
        activity: Activity::Dropped,
        global_name: "rabbitmq_global_messages_unroutable_dropped",
        older_name: "rabbitmq_channel_messages_unroutable_dropped",
        help: "Messages that reached no queue and were dropped",
    },
    MessageCounter {
        activity: Activity::Returned,
        global_name: "rabbitmq_global_messages_unroutable_returned",
        older_name: "rabbitmq_channel_messages_unroutable_returned",
        help: "Mandatory messages that reached no queue and were returned",
    },
    MessageCounter {
        activity: Activity::DeliveredWithAck,
        global_name: "rabbitmq_global_messages_delivered_consume_manual_ack",
        older_name: "rabbitmq_channel_messages_delivered_ack",
        help: "Messages delivered to consumers that ack",
    },
    MessageCounter {
        activity: Activity::DeliveredWithoutAck,
        global_name: "rabbitmq_global_messages_delivered_consume_auto_ack",
        older_name: "rabbitmq_channel_messages_delivered",
        help: "Messages delivered to consumers that do not ack",
    },
    MessageCounter {
        activity: Activity::FetchedWithAck,
        global_name: "rabbitmq_global_messages_delivered_get_manual_ack",
        older_name: "rabbitmq_channel_get_ack",
        help: "Messages fetched with basic.get that must be acked",
    },
    MessageCounter {
        activity: Activity::FetchedWithoutAck,
        global_name: "rabbitmq_global_messages_delivered_get_auto_ack",
        older_name: "rabbitmq_channel_get",
        help: "Messages fetched with basic.get that need no ack",
    },
    MessageCounter {
        activity: Activity::FetchedNothing,
        global_name: "rabbitmq_global_messages_get_empty",
        older_name: "rabbitmq_channel_get_empty",
        help: "Times that basic.get found no message",
    },
    MessageCounter {
        activity: Activity::Redelivered,
        global_name: "rabbitmq_global_messages_redelivered",
        older_name: "rabbitmq_channel_messages_redelivered",
        help: "Messages that were delivered or fetched again",
    },
    MessageCounter {
        activity: Activity::Acked,
        global_name: "rabbitmq_global_messages_acknowledged",
        older_name: "rabbitmq_channel_messages_acked",
        help: "Messages acked by consumers",
    },
];

const DELIVERIES: [Activity; 4] = [
    Activity::DeliveredWithAck,
    Activity::DeliveredWithoutAck,
    Activity::FetchedWithAck,
    Activity::FetchedWithoutAck,
];

pub(super) fn write(page: &mut Page<'_>, totals: &AmqpTotals) -> fmt::Result {
    let AmqpTotals { connections, channels, by_version } = totals;
    let consumers: u64 = by_version.iter().map(|version| version.consumers).sum();
    let mut activity = ActivityCounts::default();
    by_version.iter().for_each(|version| activity.add(&version.activity));

    page.gauge("rabbitmq_connections", "Open AMQP connections", connections.open())?;
    page.counter("rabbitmq_connections_opened", "AMQP connections opened", connections.opened)?;
    page.counter("rabbitmq_connections_closed", "AMQP connections closed", connections.closed)?;

    page.gauge("rabbitmq_channels", "Open channels", channels.open())?;
    page.counter("rabbitmq_channels_opened", "Channels opened", channels.opened)?;
    page.counter("rabbitmq_channels_closed", "Channels closed", channels.closed)?;

    let help = "AMQP consumers connected to this node";
    page.gauge("rabbitmq_consumers", help, consumers)?;
    page.gauge("rabbitmq_channel_consumers", help, consumers)?;
    page.gauges("rabbitmq_global_consumers", help, by_protocol(by_version, |version| version.consumers))?;
    page.gauges(
        "rabbitmq_global_publishers",
        "Open channels that have published",
        by_protocol(by_version, |version| version.publishers),
    )?;

    page.counter(
        "rabbitmq_queues_declared",
        "Declarations of queues",
        activity.get(Activity::QueueDeclared),
    )?;
    write_messages(page, &activity, by_version)
}

fn write_messages(
    page: &mut Page<'_>,
    counts: &ActivityCounts,
    by_version: &[VersionTotals; 2],
) -> fmt::Result {
    for MessageCounter { activity, global_name, older_name, help } in COUNTERS {
        page.counters(global_name, help, by_protocol(by_version, |version| version.activity.get(activity)))?;
        page.counter(older_name, help, counts.get(activity))?;
    }

    let help = "Messages received on channels with confirms";
    let received = by_protocol(by_version, |version| version.activity.get(Activity::ReceivedWithConfirms));
    page.counters("rabbitmq_global_messages_received_confirm", help, received)?;

    let delivered = by_protocol(by_version, |version| {
        DELIVERIES.iter().map(|activity| version.activity.get(*activity)).sum()
    });
    page.counters("rabbitmq_global_messages_delivered", "Messages delivered or fetched", delivered)?;

    let bounds = ActivityCounts::BODY_BYTES_BOUNDS.iter().map(|bytes| *bytes as f64).chain([f64::INFINITY]);
    let buckets: Vec<(f64, u64)> = bounds.zip(counts.bodies_by_size).collect();
    let help = "Size of the bodies received from publishers";
    page.histogram("rabbitmq_message_size_bytes", help, counts.body_bytes as f64, &buckets)
}
