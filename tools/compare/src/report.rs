//! Renders benchmark results as Markdown, and writes the output directory.
//!
//! The output is two charts, a JSON file with every measurement, and the two measured sections of `benchmarks.md`.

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
/// A summary row's title, the name of its workload, its metric, and the number of decimals.
type SummaryRow = (&'static str, &'static str, MetricFn, usize);

const PAGE: &str = "benchmarks.md";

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
        + &scenario_tables::ordinary(results)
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

/// Renders a heading, the version, and a table with one column per broker. Returns an empty string if all rows are empty.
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
    let source = if results.commit.is_empty() {
        ""
    } else {
        concat!("Measured with version ", env!("CARGO_PKG_VERSION"), ".\n\n")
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

/// Merges the results with those stored in `out`, then writes the JSON file and the charts, and updates the page.
pub(crate) fn write(results: Results, out: &Path) -> Result<()> {
    let results = &Results::load(out)?.merge(results);
    let workloads = measured_workloads(results);
    let write_file = |name: &str, bytes: &[u8]| {
        let path = out.join(name);
        std::fs::write(&path, bytes).with_context(|| format!("writing {}", path.display()))
    };
    std::fs::create_dir_all(out)?;
    write_file(RESULTS_FILE, results.to_json()?.as_bytes())?;
    let plots: [ChartSpec; 2] = [
        ("benchmarks-throughput.svg", "Confirmed messages/s", Workload::is_saturated, CONFIRM_RATE),
        ("benchmarks-latency.svg", "End to end p99, ms", |w| !w.is_saturated(), DELIVERY_P99),
    ];
    for (name, title, includes, metric) in plots {
        let plotted_workloads: Vec<&Workload> = workloads.iter().filter(|w| includes(w)).collect();
        if !plotted_workloads.is_empty() {
            write_file(name, plot::bar_chart(title, results, &plotted_workloads, metric).as_bytes())?;
        }
    }

    let Ok(page) = std::fs::read_to_string(out.join(PAGE)) else { return Ok(()) };
    let hardware: String = results.about.iter().map(|description| format!("- {description}\n")).collect();
    let page = replace_section(&page, &summary_table(results))?;
    write_file(PAGE, replace_section(&page, &format!("## Hardware and versions\n\n{hardware}\n"))?.as_bytes())
}

/// Replaces the text from the heading with which `section` begins to the next heading.
fn replace_section(page: &str, section: &str) -> Result<String> {
    let Some(heading) = section.split_inclusive('\n').next() else { return Ok(page.to_owned()) };
    let (before, rest) =
        page.split_once(heading).with_context(|| format!("{PAGE} lacks the heading {heading}"))?;
    let after = rest.find("\n#").map_or("", |end| &rest[end + 1..]);

    Ok([before, section, after].concat())
}

/// Renders the medians of [`SUMMARY_ROWS`], without their ranges.
fn summary_table(results: &Results) -> String {
    let brokers = results.brokers();
    let rows = SUMMARY_ROWS.map(|(title, workload, metric, decimals)| {
        let median = |broker| Some(results.spread(broker, workload, metric)?.median);
        row(title, &brokers, |broker| number_cell(median(broker), decimals))
    });
    let perf_test = row("RabbitMQ's PerfTest: publish, deliver and ack, messages/s", &brokers, |broker| {
        number_cell(results.perf_test_spread(broker).map(|spread| spread.median), 0)
    });

    table(results, "Summary", &brokers, [perf_test].into_iter().chain(rows))
}

/// The rows of the summary table.
const SUMMARY_ROWS: [SummaryRow; 15] = [
    ("Publish, window 1, messages/s", "w1", CONFIRM_RATE, 0),
    ("Publish, window 64, messages/s", "w64", CONFIRM_RATE, 0),
    ("Publish, window 1,024, messages/s", "w1024", CONFIRM_RATE, 0),
    ("Publish, window 4,096, messages/s", "w4096", CONFIRM_RATE, 0),
    ("Publish 16 KiB, window 64, messages/s", "16k", CONFIRM_RATE, 0),
    ("1,000 connections, window 1 each, messages/s", "connections1", CONFIRM_RATE, 0),
    ("1,000 connections, window 4 each, messages/s", "connections", CONFIRM_RATE, 0),
    ("Publish, deliver and ack, messages/s", "e2e", DELIVERY_RATE, 0),
    ("The same with window and prefetch 300, messages/s", "prefetch300", DELIVERY_RATE, 0),
    ("Drain a backlog with prefetch 1, messages/s", "prefetch1", DELIVERY_RATE, 0),
    ("Fan-out to 50 queues, deliveries/s", "fan50", DELIVERY_RATE, 0),
    ("End-to-end p50 at 1,000 messages/s, ms", "open1k", DELIVERY_P50, 2),
    ("End-to-end p99 at 1,000 messages/s, ms", "open1k", DELIVERY_P99, 2),
    ("Node CPU (publish, deliver and ack), µs per message", "e2e", |m| Some(m.costs.node_cpu_us), 1),
    ("Memory of all nodes (publish, deliver and ack), MB", "e2e", |m| Some(m.costs.memory_megabytes), 0),
];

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
    use super::*;

    #[test]
    fn only_the_named_section_is_replaced() {
        assert_eq!(
            replace_section("# A\n\n## B\n\nold\n\n## C\n", "## B\n\nnew\n\n").unwrap(),
            "# A\n\n## B\n\nnew\n\n## C\n"
        );
    }

    #[test]
    fn thousands_separators_are_inserted() {
        assert_eq!(
            ["7", "1234", "123456", "1234567.8"].map(thousands),
            ["7", "1,234", "123,456", "1,234,567.8"]
        );
    }
}
