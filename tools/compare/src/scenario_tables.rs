//! Renders the results of the backlog, memory, failover, AMQP and MQTT benchmarks as Markdown tables.
//!
//! A [`Spread`] is the median and range of a value. The *floor* is a minimal replicated log that serves as a baseline:
//! [`Broker::Floor`] overwrites its file, and [`Broker::FloorKeeping`] lets the file grow.

use crate::amqp::AmqpResult;
use crate::backlog::{BacklogResult, RECLAIM_TIMEOUT, reclaims_disk_space};
use crate::brokers::Broker;
use crate::everyday::EverydayResult;
use crate::failover::FailoverResult;
use crate::memory::{Kind, MemoryResult};
use crate::mqtt::MqttResult;
use crate::ordinary::{OrdinaryResult, WORKLOADS};
use crate::report::{cell, number_cell, row, table};
use crate::results::{Results, Spread, distinct};

/// A row's title, the function that reads its value, and the number of decimals.
type BacklogRow = (&'static str, fn(&BacklogResult) -> Option<f64>, usize);
type FailoverRow = (&'static str, fn(&FailoverResult) -> Option<f64>);

#[expect(clippy::cast_precision_loss, reason = "shown with one digit")]
const fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}

const BACKLOG_ROWS: [BacklogRow; 9] = [
    ("ingest, messages/s", |b| Some(b.ingest.messages_per_second), 0),
    ("ingest, MB/s", |b| Some(b.ingest.megabytes_per_second), 1),
    ("drain, messages/s", |b| Some(b.drain.as_ref()?.messages_per_second), 0),
    ("drain, MB/s", |b| Some(b.drain.as_ref()?.megabytes_per_second), 1),
    ("peak resident memory of a node, MB", |b| Some(b.memory_bytes_max / 1e6), 0),
    ("disk usage before publishing, MB", |b| Some(megabytes(b.disk.before)), 0),
    ("peak disk usage, MB", |b| Some(megabytes(b.disk.most)), 0),
    ("disk usage after draining, MB", |b| Some(megabytes(b.disk.drained)), 0),
    ("final disk usage, MB", |b| Some(megabytes(b.disk.after)), 0),
];

/// Renders one table for each backlog size. *Ingest* is the publishing stage, and *drain* the consuming stage.
pub(crate) fn backlogs(results: &Results) -> String {
    let mut text = String::new();
    for size in distinct(results.backlogs.iter().map(BacklogResult::size)) {
        let backlogs = || results.backlogs.iter().filter(|b| b.size() == size);
        let brokers = distinct(backlogs().map(|b| b.broker));
        let spread = |broker: Broker, metric: fn(&BacklogResult) -> Option<f64>| {
            Spread::of(backlogs().filter(|b| b.broker == broker).filter_map(metric).collect())
        };
        let mut rows = Vec::from(BACKLOG_ROWS.map(|(title, metric, decimals)| {
            row(title, &brokers, |broker| cell(spread(broker, metric), decimals))
        }));
        let ingest = |broker| Some(spread(broker, |b| Some(b.ingest.megabytes_per_second))?.median);
        // Below the two ingest rows, show ingest relative to each variant of the floor.
        for floor_variant in [Broker::FloorKeeping, Broker::Floor] {
            let Some(floor) = ingest(floor_variant) else { continue };
            let title = format!("ingest, percent of: {}", floor_variant.title());
            let percent = |broker| number_cell(ingest(broker).map(|rate| 100.0 * rate / floor), 0);
            rows.insert(2, row(&title, &brokers, percent));
        }
        let reclaim_cell = |broker| match spread(broker, |b| b.disk.back_seconds) {
            None if reclaims_disk_space(broker) => format!("not within {}", RECLAIM_TIMEOUT.as_secs()),
            seconds => cell(seconds, 1),
        };
        rows.push(row("disk space reclaimed after, s", &brokers, reclaim_cell));
        let (messages, bytes) = size;
        let total = megabytes(messages.saturating_mul(bytes as u64)) / 1_000.0;
        let heading = format!(
            "Backlog: {total:.2} GB in {messages} messages of {bytes} bytes, published without a consumer, then drained"
        );
        text += &table(results, &heading, &brokers, rows);
    }
    text
}

/// Renders the table of the memory benchmark.
pub(crate) fn memory(results: &Results) -> String {
    let brokers = distinct(results.memory.iter().map(|result| result.broker));
    let memory_row = |title: &str, kind: Kind, metric: fn(&MemoryResult) -> Option<f64>, decimals| {
        row(title, &brokers, |broker| {
            let result = results.memory.iter().find(|result| result.broker == broker && result.kind == kind);
            number_cell(result.and_then(metric), decimals)
        })
    };

    let mut rows =
        vec![memory_row("waiting messages at the end", Kind::Plain, |m| Some(m.messages as f64), 0)];
    for kind in distinct(results.memory.iter().map(|result| result.kind)) {
        let title = kind.title();
        rows.push(memory_row(
            &format!("{title}: bytes for each message"),
            kind,
            |m| Some(m.bytes_per_message()),
            1,
        ));
        rows.push(memory_row(
            &format!("{title}: memory of a node, MB"),
            kind,
            |m| Some(m.last_bytes / 1e6),
            0,
        ));
    }
    rows.push(memory_row(
        "restart with 100 queues: longer than when empty, s",
        Kind::Alternating,
        |m| m.restart_seconds,
        2,
    ));
    rows.push(memory_row(
        "backup of the key-ordered queue: added memory, percent",
        Kind::KeyOrdered,
        |m| m.backup_percent,
        0,
    ));

    table(results, "Memory of waiting messages of 256 bytes", &brokers, rows)
}

const FAILOVER_ROWS: [FailoverRow; 7] = [
    ("load, messages/s", |o| Some(o.per_second.into())),
    ("confirmed messages", |o| Some(o.confirmed as f64)),
    ("lost", |o| Some(o.lost as f64)),
    ("stored twice", |o| Some(o.duplicates as f64)),
    ("delivered after a committed ack", |o| Some(o.after_ack? as f64)),
    ("redelivered before its ack", |o| Some(o.redelivered as f64)),
    ("delivered out of order", |o| Some(o.reorders as f64)),
];

/// Renders one table with the time until confirms resume, followed by message counts.
pub(crate) fn failovers(results: &Results) -> String {
    let result_of = |broker: Broker| results.failovers.iter().find(|o| o.broker == broker);
    let brokers = distinct(results.failovers.iter().map(|o| o.broker));
    let times_row = |title: &str, resume_times: fn(&FailoverResult) -> &Vec<f64>| {
        row(title, &brokers, |broker| match result_of(broker).map(resume_times) {
            Some(times) if !times.is_empty() => {
                format!("{}; n = {}", cell(Spread::of(times.clone()), 0), times.len())
            }
            _ => cell(None, 0),
        })
    };
    let mut rows = vec![
        times_row("leader killed: confirms resume after, ms", |o| &o.killed_ms),
        times_row("leader paused: confirms resume after, ms", |o| &o.paused_ms),
    ];
    for (title, metric) in FAILOVER_ROWS {
        rows.push(row(title, &brokers, |broker| number_cell(result_of(broker).and_then(metric), 0)));
    }
    table(results, "Failover under a steady load", &brokers, rows)
}

/// Renders the table of the AMQP benchmark.
pub(crate) fn amqp(results: &Results) -> String {
    let brokers = distinct(results.amqp.iter().map(|result| result.broker));

    let mut rows = vec![row("publish, window 1,024, messages/s", &brokers, |broker| {
        cell(amqp_spread(results, broker, |result| Some(result.confirms_per_second)), 0)
    })];

    for reference in [Broker::Quorate, Broker::RabbitmqQuorum] {
        let title = format!("publish, relative to: {}", reference.title());
        rows.push(row(&title, &brokers, |broker| number_cell(publish_ratio(results, broker, reference), 2)));
    }

    rows.push(row("memory of an idle connection with one channel, KiB", &brokers, |broker| {
        cell(amqp_spread(results, broker, |result| Some(result.idle_connection_bytes? / 1024.0)), 1)
    }));
    rows.push(row("declare, bind, consume and delete on 64 connections, cycles/s", &brokers, |broker| {
        cell(amqp_spread(results, broker, |result| result.cycles_per_second), 0)
    }));

    table(results, "AMQP 0-9-1", &brokers, rows)
}

fn amqp_spread(results: &Results, broker: Broker, metric: fn(&AmqpResult) -> Option<f64>) -> Option<Spread> {
    Spread::of(results.amqp.iter().filter(|result| result.broker == broker).filter_map(metric).collect())
}

/// The median rate of confirms of `broker`, divided by that of `reference`.
fn publish_ratio(results: &Results, broker: Broker, reference: Broker) -> Option<f64> {
    let rate = amqp_spread(results, broker, |result| Some(result.confirms_per_second))?;
    let reference_rate = amqp_spread(results, reference, |result| Some(result.confirms_per_second))?;

    Some(rate.median / reference_rate.median)
}

/// Renders the results of `compare everyday`.
pub(crate) fn everyday(results: &Results) -> String {
    everyday_table(results, "Everyday operations: time, µs", |result| result.elapsed_us)
        + &everyday_table(results, "Everyday operations: CPU of all nodes, µs", |result| result.node_cpu_us)
        + &everyday_table(results, "Everyday operations: bytes read from files", |result| result.read_bytes)
}

fn everyday_table(results: &Results, title: &str, metric: fn(&EverydayResult) -> f64) -> String {
    let brokers = distinct(results.everyday.iter().map(|result| result.broker));
    let operations = distinct(results.everyday.iter().map(|result| result.operation));

    let rows = operations.into_iter().map(|operation| {
        row(operation.title(), &brokers, |broker| {
            let matching = results
                .everyday
                .iter()
                .filter(|result| result.broker == broker && result.operation == operation);
            cell(Spread::of(matching.map(metric).collect()), 0)
        })
    });
    table(results, title, &brokers, rows)
}

/// Renders the results of `compare ordinary`.
pub(crate) fn ordinary(results: &Results) -> String {
    ordinary_table(results, "Ordinary clients: operations/s", |result| result.per_second)
        + &ordinary_table(results, "Ordinary clients: CPU of all nodes, µs", |result| result.node_cpu_us)
}

fn ordinary_table(results: &Results, title: &str, metric: fn(&OrdinaryResult) -> f64) -> String {
    let brokers = distinct(results.ordinary.iter().map(|result| result.broker));

    let rows = WORKLOADS.map(|workload| {
        row(workload.title, &brokers, |broker| {
            let matching = results
                .ordinary
                .iter()
                .filter(|result| result.broker == broker && result.workload == workload.name);
            cell(Spread::of(matching.map(metric).collect()), 0)
        })
    });
    table(results, title, &brokers, rows)
}

/// Renders the results of RabbitMQ's load generator.
pub(crate) fn perf_test(results: &Results) -> String {
    let brokers = distinct(results.perf_test.iter().map(|result| result.broker));
    let received = row("received messages/s", &brokers, |broker| cell(results.perf_test_spread(broker), 0));

    table(results, "PerfTest", &brokers, [received])
}

/// Renders the results of `compare mqtt`.
pub(crate) fn mqtt(results: &Results) -> String {
    let brokers = distinct(results.mqtt.iter().map(|result| result.broker));
    let rate = |title, value: fn(&MqttResult) -> f64| {
        row(title, &brokers, |broker| {
            let matching = results.mqtt.iter().filter(|result| result.broker == broker);
            cell(Spread::of(matching.map(value).collect()), 0)
        })
    };
    let rows = [
        rate("acknowledged messages/s", |result| result.acked_per_second),
        rate("received messages/s", |result| result.received_per_second),
    ];

    table(results, "MQTT with QoS 1, from 100 publishers to a persistent session", &brokers, rows)
}
