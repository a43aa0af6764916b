//! Writes the metrics of the node as a whole to the `/metrics` page: identity, memory, disk and log.

use super::page::{Label, Page};
use crate::observe::stats::NodeStats;
use quorate_storage::{SYNC_BUCKETS_US, StorageStats};
use std::fmt;

pub(super) fn write(page: &mut Page<'_>, stats: &NodeStats) -> fmt::Result {
    let build: [Label<'_>; 2] = [
        ("version", env!("CARGO_PKG_VERSION").into()),
        ("machine_version", stats.machine_version.to_string().into()),
    ];
    page.gauges("quorate_build_info", "The binary's versions, as labels; always 1", [(build, 1_u64)])?;
    let node: [Label<'_>; 2] =
        [("cluster", stats.cluster.as_str().into()), ("node", stats.node.to_string().into())];
    page.gauges("quorate_node_info", "The cluster and node IDs, as labels; always 1", [(node, 1_u64)])?;
    let help = "1 while the definitions file of this node is not applied";
    page.gauge("quorate_definitions_not_applied", help, u64::from(stats.definitions_not_applied))?;
    let faults = stats.faults.iter().map(|(cause, has_fault)| ([("cause", *cause)], u64::from(*has_fault)));
    page.gauges(
        "quorate_node_fault",
        "1 while this node runs but makes too little progress, by cause",
        faults,
    )?;
    let help = "Time at which the node started to serve, in seconds since 1970";
    page.gauge("quorate_start_timestamp_seconds", help, stats.started_at)?;
    page.gauge("quorate_memory_used_bytes", "Resident memory of the process", stats.memory.used_bytes)?;
    let help = "Memory available to the process: its control group's limit, or the host's memory";
    page.gauge("quorate_memory_limit_bytes", help, stats.memory.limit_bytes)?;
    page.gauge("quorate_disk_free_bytes", "Free bytes on the data disk", stats.free_bytes)?;
    let help = "1 while this node has too little free disk for new messages";
    page.gauge("quorate_disk_low", help, u64::from(stats.disk_low))?;
    let help = "1 while this node or one of its virtual hosts uses too much memory for new messages";
    page.gauge("quorate_memory_high", help, u64::from(stats.memory_high))?;
    let help = "Bytes of operations submitted through this node that their groups have not answered yet";
    page.gauge("quorate_pending_bytes", help, stats.pending_bytes)?;
    let help =
        "Limit on this node's bytes of pending operations; above it, publishes are refused with OVERLOADED";
    page.gauge("quorate_pending_bytes_max", help, stats.pending_bytes_max)?;
    page.gauge("quorate_journal_bytes", "Size of the journal that traces read", stats.journal.bytes)?;
    let help = "Log entries that the journal has left out, because the disk was slow, full or failing";
    page.counter("quorate_journal_skipped_entries", help, stats.journal.skipped_entries)?;
    write_log_metrics(page, &stats.storage)
}

fn write_log_metrics(page: &mut Page<'_>, stats: &StorageStats) -> fmt::Result {
    page.gauge("quorate_log_bytes", "Bytes of log segments in use", stats.log_bytes)?;
    page.gauge("quorate_log_live_bytes", "Bytes in the log that are still needed", stats.live_bytes)?;
    page.gauge("quorate_log_segments", "Log segments in use", stats.segments)?;
    page.gauge("quorate_log_spare_segments", "Empty log segments kept for reuse", stats.spare_segments)?;
    let help = "Bytes of recent log entries cached in memory";
    page.gauge("quorate_log_cache_bytes", help, stats.cache_bytes)?;
    page.gauge("quorate_log_queued_bytes", "Bytes waiting to be written to the log", stats.queued_bytes)?;
    page.counter("quorate_log_written_bytes", "Bytes written to the log", stats.written_bytes)?;
    let help = "Bytes written to the log to relocate live entries from old segments";
    page.counter("quorate_log_relocated_bytes", help, stats.relocated_bytes)?;
    page.counter("quorate_log_retired_segments", "Log segments reclaimed", stats.retired_segments)?;
    let help = "Bytes of old log entries read in the background to verify their checksums";
    page.counter("quorate_log_verified_bytes", help, stats.verified_bytes)?;
    let help = "Log entries that are damaged on this disk and await repair from another replica";
    page.gauge("quorate_log_damaged_entries", help, stats.damaged_entries)?;
    let help = "Damaged log entries that were repaired from other replicas";
    page.counter("quorate_log_repaired_entries", help, stats.repaired_entries)?;
    let bounds = SYNC_BUCKETS_US.iter().map(|us| seconds(*us)).chain([f64::INFINITY]);
    let buckets: Vec<(f64, u64)> = bounds.zip(stats.sync_buckets).collect();
    let help = "Duration of the log's group commits, each one write and one fsync";
    page.histogram("quorate_fsync_seconds", help, seconds(stats.sync_us), &buckets)
}

fn seconds(us: u64) -> f64 {
    // The conversion is exact below 2^52 microseconds, which is 142 years.
    us as f64 / 1e6
}
