//! Renders the results of the backlog and failover benchmarks as Markdown tables.
//!
//! A [`Spread`] is the median and range of a value. The *floor* is a minimal replicated log that serves as a baseline:
//! [`Broker::Floor`] overwrites its file, and [`Broker::FloorKeeping`] lets the file grow.

use crate::backlog::{BacklogResult, RECLAIM_TIMEOUT, reclaims_disk_space};
use crate::brokers::Broker;
use crate::failover::FailoverResult;
use crate::report::{cell, table};
use crate::results::{Results, Spread};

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

/// Renders one table for each backlog size.
pub(crate) fn backlogs(results: &Results) -> String {
    let mut text = String::new();
    let mut sizes: Vec<_> = results.backlogs.iter().map(BacklogResult::size).collect();
    sizes.sort_unstable();
    sizes.dedup();
    for size in sizes {
        let results_of =
            |broker: Broker| results.backlogs.iter().filter(move |b| b.size() == size && b.broker == broker);
        let spread = |broker, metric: fn(&BacklogResult) -> Option<f64>| {
            Spread::of(results_of(broker).filter_map(metric).collect())
        };
        let brokers: Vec<Broker> =
            Broker::ALL.into_iter().filter(|b| results_of(*b).next().is_some()).collect();
        let mut rows: Vec<(String, Vec<String>)> = BACKLOG_ROWS
            .iter()
            .map(|(title, metric, decimals)| {
                ((*title).to_owned(), brokers.iter().map(|b| cell(spread(*b, *metric), *decimals)).collect())
            })
            .collect();
        let ingest: fn(&BacklogResult) -> Option<f64> = |b| Some(b.ingest.megabytes_per_second);
        // Also show ingest relative to each variant of the floor.
        for floor_variant in [Broker::FloorKeeping, Broker::Floor] {
            let Some(floor) = spread(floor_variant, ingest) else { continue };
            let percent = |broker: &Broker| {
                let share = spread(*broker, ingest).map(|s| 100.0 * s.median / floor.median);
                cell(share.and_then(|share| Spread::of(vec![share])), 0)
            };
            rows.insert(
                2,
                (
                    format!("ingest, percent of: {}", floor_variant.title()),
                    brokers.iter().map(percent).collect(),
                ),
            );
        }
        let reclaim_cell = |broker: &Broker| match spread(*broker, |b| b.disk.back_seconds) {
            None if reclaims_disk_space(*broker) => format!("not within {}", RECLAIM_TIMEOUT.as_secs()),
            seconds => cell(seconds, 1),
        };
        rows.push(("disk space reclaimed after, s".to_owned(), brokers.iter().map(reclaim_cell).collect()));
        let (messages, bytes) = size;
        let total = megabytes(messages.saturating_mul(bytes as u64)) / 1_000.0;
        let heading = format!(
            "Backlog: {total:.2} GB in {messages} messages of {bytes} bytes, published without a consumer, then drained"
        );
        table(&mut text, &heading, &brokers, rows);
    }
    text
}

const FAILOVER_ROWS: [FailoverRow; 7] = [
    ("load, messages/s", |o| Some(o.per_second.into())),
    ("confirmed messages", |o| Some(count_to_f64(o.confirmed))),
    ("lost", |o| Some(count_to_f64(o.lost))),
    ("stored twice", |o| Some(count_to_f64(o.duplicates))),
    ("delivered after a committed ack", |o| o.after_ack.map(count_to_f64)),
    ("redelivered before its ack", |o| Some(count_to_f64(o.redelivered))),
    ("delivered out of order", |o| Some(count_to_f64(o.reorders))),
];

#[expect(clippy::cast_precision_loss, reason = "far below 2^52")]
const fn count_to_f64(value: u64) -> f64 {
    value as f64
}

/// Renders one table with the time until confirms resume, followed by message counts.
pub(crate) fn failovers(results: &Results) -> String {
    let mut text = String::new();
    let result_of = |broker: &Broker| results.failovers.iter().find(|o| o.broker == *broker);
    let brokers: Vec<Broker> = Broker::ALL.into_iter().filter(|b| result_of(b).is_some()).collect();
    let times = |broker: &Broker, faults: fn(&FailoverResult) -> &Vec<f64>| {
        let faults = result_of(broker).map(faults).filter(|faults| !faults.is_empty());
        faults.map_or_else(
            || cell(None, 0),
            |faults| format!("{}; n = {}", cell(Spread::of(faults.clone()), 0), faults.len()),
        )
    };
    let row = |title: &str, faults: fn(&FailoverResult) -> &Vec<f64>| {
        (title.to_owned(), brokers.iter().map(|b| times(b, faults)).collect::<Vec<_>>())
    };
    let mut rows = vec![
        row("leader killed: confirms resume after, ms", |o| &o.killed_ms),
        row("leader paused: confirms resume after, ms", |o| &o.paused_ms),
    ];
    rows.extend(FAILOVER_ROWS.iter().map(|(title, metric)| {
        let cells =
            brokers.iter().map(|b| cell(result_of(b).and_then(metric).and_then(|f| Spread::of(vec![f])), 0));
        ((*title).to_owned(), cells.collect())
    }));
    table(&mut text, "Failover under a steady load", &brokers, rows);
    text
}
