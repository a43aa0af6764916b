//! `quorate bench --overload`: measures throughput and memory use while a cluster is offered ten times its peak load.

use super::{BenchArgs, measure_load, requested_load, with_cluster};
use crate::connect::access::ClusterTarget;
use crate::output::failure::Failure;
use crate::output::{Column, Output, table_of};
use quorate_bench::{FloodStats, Load, Pace, StopCondition};
use quorate_client::Client;
use serde::Serialize;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval};

/// The overload offers this multiple of the peak rate, and uses this multiple of `--producers`.
const OVERLOAD_FACTOR: u32 = 10;
/// Maximum duration of the peak measurement. It is long enough for the nodes to write their first snapshot and their
/// first log segment files.
const PEAK_DURATION_MAX: Duration = Duration::from_secs(30);
/// Time between two samples of the nodes' memory use.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The result of the measurement.
#[derive(Debug, Serialize)]
struct OverloadReport {
    peak_messages_per_second: f64,
    offered_messages_per_second: f64,
    /// Rate of confirmed messages under overload.
    goodput_messages_per_second: f64,
    goodput_to_peak: f64,
    seconds: f64,
    /// Message counts under overload.
    flood: FloodStats,
    /// The 99th percentile of the confirm latency, at the peak and under overload.
    p99_ms: [f64; 2],
    nodes: Vec<Memory>,
}

/// Resident memory of a node, in megabytes (10^6 bytes).
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
struct Memory {
    node: u64,
    /// Memory use before the overload.
    before: f64,
    /// Maximum in the first half of the overload.
    first_half_max: f64,
    /// Maximum in the second half. A value well above that of the first half shows that memory use keeps growing.
    second_half_max: f64,
}

pub(super) async fn run(args: &BenchArgs, duration: Duration, output: Output) -> Result<(), Failure> {
    let report =
        with_cluster(args, output, async |cluster| overload(args, cluster, duration, output).await).await?;
    output.result(format_report(&report), &report)
}

async fn overload(
    args: &BenchArgs,
    cluster: &ClusterTarget,
    duration: Duration,
    output: Output,
) -> Result<OverloadReport, Failure> {
    output.note("measuring the peak throughput");
    let peak =
        Load { until: StopCondition::Elapsed(duration.min(PEAK_DURATION_MAX)), ..requested_load(args) };
    let peak = measure_load(&peak, cluster, output).await?;
    let per_second = rate_to_integer(peak.publish.messages_per_second * f64::from(OVERLOAD_FACTOR));
    output.note(format!("offering {per_second} messages per second"));
    let flood_load = Load {
        topic: format!("{}-flood", requested_load(args).topic),
        producers: args.producers.saturating_mul(OVERLOAD_FACTOR),
        until: StopCondition::Elapsed(duration),
        pace: Pace::Flood { per_second },
        ..requested_load(args)
    };
    let client = cluster.client(0)?;
    let before = sample_memory(&client).await;
    let mut memory_peaks = [MemoryByNode::new(), MemoryByNode::new()];
    let flood_report = tokio::select! {
        biased;
        flood_report = measure_load(&flood_load, cluster, output) => flood_report?,
        // `track_memory` never returns, so this branch only drives the sampling.
        () = track_memory(&client, Instant::now() + duration / 2, &mut memory_peaks) => return Err(Failure::Interrupted),
    };

    let seconds = duration.as_secs_f64().max(f64::MIN_POSITIVE);
    let flood = flood_report.flood.unwrap_or_default();
    let goodput = flood_report.publish.messages_per_second;
    let peak_rate = peak.publish.messages_per_second;
    let megabytes =
        |memory: &MemoryByNode, node: &u64| memory.get(node).copied().unwrap_or_default() as f64 / 1e6;
    let node_memory = |node: &u64| Memory {
        node: *node,
        before: megabytes(&before, node),
        first_half_max: megabytes(&memory_peaks[0], node),
        second_half_max: megabytes(&memory_peaks[1], node),
    };
    Ok(OverloadReport {
        peak_messages_per_second: peak_rate,
        offered_messages_per_second: flood.offered as f64 / seconds,
        goodput_messages_per_second: goodput,
        goodput_to_peak: if peak_rate > 0.0 { goodput / peak_rate } else { 0.0 },
        seconds,
        flood,
        p99_ms: [peak.publish.latency_ms.p99, flood_report.publish.latency_ms.p99],
        nodes: before.keys().map(node_memory).collect(),
    })
}

/// Truncates a rate to an integer of at least 1.
#[expect(clippy::cast_possible_truncation, reason = "rates are positive and far below 2^52")]
fn rate_to_integer(rate: f64) -> NonZeroU64 {
    NonZeroU64::new(rate as u64).unwrap_or(NonZeroU64::MIN)
}

/// Resident bytes by node id.
type MemoryByNode = BTreeMap<u64, u64>;

/// Returns the resident bytes of each reachable node. The sample is empty if the cluster is too busy to answer.
async fn sample_memory(client: &Client) -> MemoryByNode {
    // Only the node totals are needed, so ask for the fewest topics and queues (0 would mean the maximum).
    let nodes = client.stats(1).await.unwrap_or_default();
    nodes.iter().filter(|node| node.reachable).map(|node| (node.node, node.memory_used_bytes)).collect()
}

/// Records each node's maximum memory use before and after `halftime`. Never returns.
async fn track_memory(client: &Client, halftime: Instant, peaks: &mut [MemoryByNode; 2]) {
    let mut ticks = interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        for (node, bytes) in sample_memory(client).await {
            let bytes_max = peaks[usize::from(Instant::now() > halftime)].entry(node).or_default();
            *bytes_max = bytes.max(*bytes_max);
        }
    }
}

fn format_report(report: &OverloadReport) -> String {
    let columns: &[Column<Memory>] = &[
        ("NODE", |m| m.node.to_string()),
        ("MEMORY MB BEFORE", |m| format!("{:.0}", m.before)),
        ("MAX IN FIRST HALF", |m| format!("{:.0}", m.first_half_max)),
        ("MAX IN SECOND HALF", |m| format!("{:.0}", m.second_half_max)),
    ];
    format!(
        "peak {:.0} messages/s; offered {:.0}/s for {:.0} s; confirmed {:.0}/s ({:.0} % of the peak)\n\
         {} sent, {} failed; p99 {:.1} ms at the peak, {:.1} ms under overload\n{}",
        report.peak_messages_per_second,
        report.offered_messages_per_second,
        report.seconds,
        report.goodput_messages_per_second,
        report.goodput_to_peak * 100.0,
        report.flood.sent,
        report.flood.failed,
        report.p99_ms[0],
        report.p99_ms[1],
        table_of(columns, &report.nodes),
    )
}
