//! Renders benchmark results as Markdown, and writes the output directory.
//!
//! The output is a summary page (template `head.txt`), a page with all tables (template `details.txt`), two charts, and
//! a JSON file with every measurement.

use crate::brokers::Broker;
use crate::results::{Measurement, RESULTS_FILE, Results, Spread};
use crate::workloads::{self, ConsumerPlacement, Workload};
use crate::{plot, scenario_tables};
use anyhow::{Context, Result};
use std::path::Path;
use std::time::Duration;

type MetricFn = fn(&Measurement) -> Option<f64>;

type WorkloadFilter = fn(&Workload) -> bool;
/// A table's heading, its metric, the number of decimals, and the workloads that it includes.
type TableSpec = (&'static str, MetricFn, usize, WorkloadFilter);
/// A chart's file name, its title, the workloads that it includes, and its metric.
type ChartSpec = (&'static str, &'static str, WorkloadFilter, MetricFn);
/// A summary row's title, the name of its workload, its metric, the number of decimals, and which values are better.
type SummaryRow = (&'static str, &'static str, MetricFn, usize, Better);

#[derive(Clone, Copy)]
enum Better {
    Higher,
    Lower,
}

impl Better {
    fn beats(self, value: f64, other: f64) -> bool {
        match self {
            Self::Higher => value > other,
            Self::Lower => value < other,
        }
    }
}

const CONFIRM_RATE: MetricFn = |m| Some(m.report.publish.messages_per_second);
const DELIVERY_RATE: MetricFn = |m| Some(m.report.deliver.as_ref()?.messages_per_second);
const DELIVERY_P50: MetricFn = |m| Some(m.report.deliver.as_ref()?.latency_ms.p50);
const DELIVERY_P99: MetricFn = |m| Some(m.report.deliver.as_ref()?.latency_ms.p99);
const DELIVERY_P999: MetricFn = |m| Some(m.report.deliver.as_ref()?.latency_ms.p999);

const TABLES: [TableSpec; 15] = [
    ("Confirmed messages/s", CONFIRM_RATE, 0, Workload::is_saturated),
    ("Payload confirmed, MB/s", |m| Some(m.report.publish.megabytes_per_second), 1, Workload::is_saturated),
    ("Delivered messages/s", DELIVERY_RATE, 0, |w| w.is_saturated() && w.load.consumers > 0),
    ("Confirm p50, ms", |m| Some(m.report.publish.latency_ms.p50), 2, |_| true),
    ("Confirm p99, ms", |m| Some(m.report.publish.latency_ms.p99), 2, |_| true),
    ("Confirm p99.9, ms", |m| Some(m.report.publish.latency_ms.p999), 2, |_| true),
    ("End to end p50, ms", DELIVERY_P50, 2, |w| w.load.consumers > 0),
    ("End to end p99, ms", DELIVERY_P99, 2, |w| w.load.consumers > 0),
    ("End to end p99.9, ms", DELIVERY_P999, 2, |w| w.load.consumers > 0),
    ("CPU of all nodes, µs per published message", |m| Some(m.costs.node_cpu_us), 1, |_| true),
    ("CPU of the client, µs per published message", |m| Some(m.costs.client_cpu_us), 1, |_| true),
    ("Disk writes (block device), bytes per published message", |m| m.costs.disk_bytes, 0, |_| true),
    (
        "Disk writes (per-process counters of all nodes), bytes per published message",
        |m| Some(m.costs.written_bytes),
        0,
        |_| true,
    ),
    (
        "Leader's writes to files and sockets, bytes per published message",
        |m| m.costs.leader_bytes,
        0,
        |w| w.consumer_placement != ConsumerPlacement::Anywhere,
    ),
    ("Resident memory of all nodes at the end, MB", |m| Some(m.costs.memory_megabytes), 0, |_| true),
];

/// Renders all tables as Markdown. Each cell is `median (min–max)`.
pub(crate) fn tables(results: &Results) -> String {
    let workloads = measured_workloads(results);
    let brokers = results.brokers();
    let mut text = String::new();
    for (heading, metric, decimals, includes) in TABLES {
        let rows = workloads.iter().filter(|w| includes(w)).map(|workload| {
            row(workload.title, &brokers, |broker| {
                cell(results.spread(broker, workload.name, metric), decimals)
            })
        });
        text += &table(results, heading, &brokers, rows);
    }
    text + &scenario_tables::backlogs(results)
        + &scenario_tables::memory(results)
        + &scenario_tables::failovers(results)
        + &scenario_tables::amqp(results)
        + &scenario_tables::everyday(results)
        + &scenario_tables::perf_test(results)
        + &scenario_tables::mqtt(results)
}

/// Returns the workloads that have at least one measurement.
fn measured_workloads(results: &Results) -> Vec<Workload> {
    // The duration is irrelevant here, because it is not shown.
    let all = workloads::all(Duration::ZERO);
    all.into_iter().filter(|w| results.measurements.iter().any(|m| m.workload == w.name)).collect()
}

/// Renders a row with one cell per broker. Returns an empty string if no cell has a value.
pub(crate) fn row(title: &str, brokers: &[Broker], cell: impl Fn(Broker) -> String) -> String {
    let cells: Vec<String> = brokers.iter().copied().map(cell).collect();
    if cells.iter().all(|cell| cell == EMPTY_CELL) {
        return String::new();
    }
    format!("| {title} | {} |\n", cells.join(" | "))
}

/// Renders a heading, the commit, and a table with one column per broker. Returns an empty string if all rows are empty.
pub(crate) fn table(
    results: &Results,
    heading: &str,
    brokers: &[Broker],
    rows: impl IntoIterator<Item = String>,
) -> String {
    let rows = String::from_iter(rows);
    if rows.is_empty() {
        return rows;
    }
    let titles: Vec<_> = brokers.iter().map(|b| b.title()).collect();
    let alignments = "---:|".repeat(brokers.len());
    let source = match results.commit.as_str() {
        "" => String::new(),
        commit => format!("Measured at commit {commit}.\n\n"),
    };

    format!("### {heading}\n\n{source}| | {} |\n|---|{alignments}\n{rows}\n", titles.join(" | "))
}

/// The text of a cell without a value.
const EMPTY_CELL: &str = "–";

/// Formats a cell as `median (min–max)`, or as one number if all values are equal.
pub(crate) fn cell(spread: Option<Spread>, decimals: usize) -> String {
    let number = |value| number_cell(value, decimals);
    match spread {
        Some(Spread { median, min, max }) if min < max => {
            format!("{} ({}–{})", number(Some(median)), number(Some(min)), number(Some(max)))
        }
        _ => number(spread.map(|spread| spread.median)),
    }
}

/// Formats a cell with one number.
pub(crate) fn number_cell(value: Option<f64>, decimals: usize) -> String {
    value.map_or_else(|| EMPTY_CELL.to_owned(), |value| thousands(&format!("{value:.decimals$}")))
}

/// Inserts thousands separators: `1234567.8` becomes `1,234,567.8`.
pub(crate) fn thousands(number: &str) -> String {
    let (integer_part, rest) = number.find('.').map_or((number, ""), |point| number.split_at(point));
    let mut text = String::new();
    for (index, digit) in integer_part.chars().enumerate() {
        if index > 0 && (integer_part.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text + rest
}

/// Merges the results with those stored in `out`, then writes the JSON file, the charts and both pages.
pub(crate) fn write(mut results: Results, out: &Path) -> Result<()> {
    // A run without results (`--rounds 0`) only regenerates the pages, so this machine must not be listed.
    if results.commands().is_empty() {
        results.about.clear();
    }
    let results = &Results::load(out)?.merge(results);
    let workloads = measured_workloads(results);
    let write_file = |name: &str, bytes: &[u8]| {
        let path = out.join(name);
        std::fs::write(&path, bytes).with_context(|| format!("writing {}", path.display()))
    };
    std::fs::create_dir_all(out)?;
    write_file(RESULTS_FILE, results.to_json()?.as_bytes())?;
    let mut charts = String::new();
    let plots: [ChartSpec; 2] = [
        ("benchmarks-throughput.svg", "Confirmed messages/s", Workload::is_saturated, CONFIRM_RATE),
        ("benchmarks-latency.svg", "End to end p99, ms", |w| !w.is_saturated(), DELIVERY_P99),
    ];
    for (name, title, includes, metric) in plots {
        let plotted_workloads: Vec<&Workload> = workloads.iter().filter(|w| includes(w)).collect();
        if !plotted_workloads.is_empty() {
            write_file(name, plot::bar_chart(title, results, &plotted_workloads, metric).as_bytes())?;
            charts += &format!("![{title}]({name})\n\n");
        }
    }
    write_file("benchmarks.md", summary_page(results, &charts).as_bytes())?;
    write_file("benchmarks-details.md", details_page(results).as_bytes())
}

/// Renders the summary page. `charts` is the Markdown that embeds the charts.
fn summary_page(results: &Results, charts: &str) -> String {
    let hardware: String = results.about.iter().map(|description| format!("- {description}\n")).collect();
    include_str!("head.txt")
        .replace("@SUMMARY@", &summary_table(results))
        .replace("@COMMIT@", &results.commit)
        .replace("@LOSSES@", &losses(results))
        .replace("@CHARTS@", charts)
        .replace("@HARDWARE@", &hardware)
}

/// Renders the medians of [`SUMMARY_ROWS`], without their ranges.
fn summary_table(results: &Results) -> String {
    let brokers = results.brokers();
    let rows = SUMMARY_ROWS.map(|(title, workload, metric, decimals, _)| {
        let median = |broker| Some(results.spread(broker, workload, metric)?.median);
        row(title, &brokers, |broker| number_cell(median(broker), decimals))
    });
    let perf_test = row("RabbitMQ's PerfTest: publish, deliver and ack, messages/s", &brokers, |broker| {
        number_cell(results.perf_test_spread(broker).map(|spread| spread.median), 0)
    });

    table(results, "Summary", &brokers, [perf_test].into_iter().chain(rows))
}

/// Renders a table row for each of [`SUMMARY_ROWS`] and each of Quorate's protocols, if another broker is better.
fn losses(results: &Results) -> String {
    const PEERS: [Broker; 4] =
        [Broker::JetstreamAlways, Broker::Jetstream, Broker::RabbitmqQuorum, Broker::RabbitmqStream];
    let mut text = String::new();

    for (title, workload, metric, decimals, better) in SUMMARY_ROWS {
        let median = |broker| Some(results.spread(broker, workload, metric)?.median);
        let number = |broker| number_cell(median(broker), decimals);

        for (quorate, protocol) in [(Broker::Quorate, "gRPC"), (Broker::QuorateAmqp, "AMQP")] {
            let Some(own) = median(quorate) else { continue };
            let winners: Vec<String> = PEERS
                .into_iter()
                .filter(|peer| median(*peer).is_some_and(|theirs| better.beats(theirs, own)))
                .map(|peer| format!("{}: {}", peer.title(), number(peer)))
                .collect();

            if !winners.is_empty() {
                text +=
                    &format!("| {title} | {protocol} | {} | {} |\n", number(quorate), winners.join("<br>"));
            }
        }
    }
    text
}

/// Renders the page with all tables and the commands that produced them.
fn details_page(results: &Results) -> String {
    let commands: String =
        results.commands().iter().map(|command| format!("{COMPARE_COMMAND} {command}\n")).collect();
    include_str!("details.txt").replace("@COMMANDS@", &commands) + tables(results).trim_end() + "\n"
}

/// The rows of the summary table.
const SUMMARY_ROWS: [SummaryRow; 15] = [
    ("Publish, window 1, messages/s", "w1", CONFIRM_RATE, 0, Better::Higher),
    ("Publish, window 64, messages/s", "w64", CONFIRM_RATE, 0, Better::Higher),
    ("Publish, window 1,024, messages/s", "w1024", CONFIRM_RATE, 0, Better::Higher),
    ("Publish, window 4,096, messages/s", "w4096", CONFIRM_RATE, 0, Better::Higher),
    ("Publish 16 KiB, window 64, messages/s", "16k", CONFIRM_RATE, 0, Better::Higher),
    ("1,000 connections, window 1 each, messages/s", "connections1", CONFIRM_RATE, 0, Better::Higher),
    ("1,000 connections, window 4 each, messages/s", "connections", CONFIRM_RATE, 0, Better::Higher),
    ("Publish, deliver and ack, messages/s", "e2e", DELIVERY_RATE, 0, Better::Higher),
    ("The same with window and prefetch 300, messages/s", "prefetch300", DELIVERY_RATE, 0, Better::Higher),
    ("Drain a backlog with prefetch 1, messages/s", "prefetch1", DELIVERY_RATE, 0, Better::Higher),
    ("Fan-out to 50 queues, deliveries/s", "fan50", DELIVERY_RATE, 0, Better::Higher),
    ("End-to-end p50 at 1,000 messages/s, ms", "open1k", DELIVERY_P50, 2, Better::Lower),
    ("End-to-end p99 at 1,000 messages/s, ms", "open1k", DELIVERY_P99, 2, Better::Lower),
    (
        "Node CPU (publish, deliver and ack), µs per message",
        "e2e",
        |m| Some(m.costs.node_cpu_us),
        1,
        Better::Lower,
    ),
    (
        "Memory of all nodes (publish, deliver and ack), MB",
        "e2e",
        |m| Some(m.costs.memory_megabytes),
        0,
        Better::Lower,
    ),
];

/// The command that runs this binary, as shown on the details page.
const COMPARE_COMMAND: &str = "target/dist/compare";

/// Describes the processor and kernel of this machine.
pub(crate) fn describe_machine() -> String {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let cpu = read("/proc/cpuinfo");
    let model = cpu.lines().find_map(|line| line.strip_prefix("model name"));
    let model = model.map(|model| model.trim_start_matches(['\t', ' ', ':']));
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let (model, kernel) = (model.unwrap_or("unknown processor"), read("/proc/sys/kernel/osrelease"));
    format!("{cores} cores ({model}), Linux {}", kernel.trim().split('-').next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::thousands;

    #[test]
    fn thousands_separators_are_inserted() {
        assert_eq!(
            ["7", "1234", "123456", "1234567.8"].map(thousands),
            ["7", "1,234", "123,456", "1,234,567.8"]
        );
    }
}
