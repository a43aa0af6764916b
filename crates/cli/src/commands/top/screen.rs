//! Prints the updates of `top`. On a terminal, each update replaces the previous one.

use super::rates::{Frame, GroupRow, NodeRow, SubscriptionRow, TopicRow};
use crate::failure::Failure;
use crate::output::{Output, table};
use crate::terminal;
use serde_json::{Value, json};
use std::io::IsTerminal;

/// Switches to the terminal's alternate screen and hides the cursor.
const ENTER_SCREEN: &str = "\x1b[?1049h\x1b[?25l";
/// Moves the cursor to the upper left corner.
const CURSOR_HOME: &str = "\x1b[H";
const CLEAR_LINE: &str = "\x1b[K";
const CLEAR_BELOW: &str = "\x1b[J";
/// Shows the cursor and switches back to the normal screen.
const LEAVE_SCREEN: &str = "\x1b[?25h\x1b[?1049l";

/// The display of `top`. Restores the terminal when it is dropped.
pub(super) struct Screen {
    output: Output,
    is_live: bool,
    has_entered: bool,
}

impl Screen {
    pub(super) fn new(output: Output, once: bool) -> Self {
        let is_live = !once && !output.is_json() && std::io::stdout().is_terminal();
        Self { output, is_live, has_entered: false }
    }

    pub(super) fn show(&mut self, frame: &Frame, rows: usize) -> Result<(), Failure> {
        if self.output.is_json() {
            return self.output.document(&document(frame, rows));
        }
        let text = text(frame, rows);
        if !self.is_live {
            return self.output.text(text);
        }
        let enter = if self.has_entered { "" } else { ENTER_SCREEN };
        self.has_entered = true;
        // Overwriting line by line avoids flicker.
        let lines = terminal::escape(text.as_bytes()).replace('\n', &format!("{CLEAR_LINE}\n"));
        self.output.unescaped(format!("{enter}{CURSOR_HOME}{lines}{CLEAR_LINE}\n{CLEAR_BELOW}").as_bytes())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        if self.has_entered {
            // A failure to restore the terminal cannot be reported anywhere.
            drop(self.output.unescaped(LEAVE_SCREEN.as_bytes()));
        }
    }
}

fn text(frame: &Frame, rows: usize) -> String {
    let nodes = frame.nodes.iter().map(node_cells).collect();
    let header = [
        "NODE",
        "LEADS",
        "PUB/S",
        "MB/S",
        "REFUSED/S",
        "DELIV/S",
        "SETTLED/S",
        "FSYNC/S",
        "FSYNC MS",
        "CLIENTS",
        "CONSUMERS",
        "QUEUE",
        "MEMORY",
        "DISK FREE",
        "LOG",
    ];
    let nodes = table(&header, nodes);
    let groups = frame.groups.iter().map(group_cells).collect();
    let header = ["GROUP", "NAMESPACE", "LEADER", "TERM", "ENTRIES/S", "LAG", "UNSETTLED", "CONSUMERS"];
    let groups = table(&header, groups);
    let topics = frame.topics.iter().take(rows).map(topic_cells).collect();
    let topics = table(&["TOPIC", "NAMESPACE", "GROUP", "PUB/S", "PUBLISHED", "RETAINED", "MB"], topics);
    let subscriptions = frame.subscriptions.iter().take(rows).map(subscription_cells).collect();
    let header = [
        "SUBSCRIPTION",
        "NAMESPACE",
        "GROUP",
        "CONSUMERS",
        "IN/S",
        "ACKED/S",
        "REDELIV/S",
        "READY",
        "LEASED",
        "DELAYED",
        "OLDEST",
    ];
    let subscriptions = table(&header, subscriptions);
    format!("{nodes}\n\n{groups}\n\n{topics}\n\n{subscriptions}")
}

/// Formats a rate, with one decimal place if it is between 0 and 10.
fn format_rate(rate: f64) -> String {
    if rate == 0.0 || rate >= 10.0 { format!("{rate:.0}") } else { format!("{rate:.1}") }
}

fn megabytes(bytes: u64) -> String {
    format!("{:.0} MB", bytes as f64 / 1e6)
}

fn with_flag(text: String, is_flagged: bool, word: &str) -> String {
    if is_flagged { format!("{text} {word}") } else { text }
}

fn node_cells(row: &NodeRow) -> Vec<String> {
    let stats = &row.stats;
    if !stats.reachable {
        return vec![stats.node.to_string(), "UNREACHABLE".to_owned()];
    }
    let queue_percent = 100 * stats.pending_bytes / stats.pending_bytes_max.max(1);
    vec![
        stats.node.to_string(),
        row.groups_led.to_string(),
        format_rate(row.published),
        format_rate(row.published_bytes / 1e6),
        format_rate(row.refused),
        format_rate(row.delivered),
        format_rate(row.settled),
        format_rate(row.fsyncs),
        format!("{:.2}", row.fsync_ms),
        stats.client_connections.to_string(),
        stats.consumers.to_string(),
        format!("{queue_percent} %"),
        with_flag(megabytes(stats.memory_used_bytes), stats.memory_high, "HIGH"),
        with_flag(megabytes(stats.disk_free_bytes), stats.disk_low, "LOW"),
        megabytes(stats.log_bytes),
    ]
}

fn group_cells(row: &GroupRow) -> Vec<String> {
    vec![
        row.group.to_string(),
        if row.group == 0 { "(system)".to_owned() } else { row.namespace.clone() },
        if row.leader == 0 { "NONE".to_owned() } else { row.leader.to_string() },
        row.term.to_string(),
        format_rate(row.entries),
        row.lag.to_string(),
        row.unsettled.to_string(),
        row.consumers.to_string(),
    ]
}

fn topic_cells(row: &TopicRow) -> Vec<String> {
    vec![
        row.stats.name.clone(),
        row.namespace.clone(),
        row.group.to_string(),
        format_rate(row.published),
        row.stats.published.to_string(),
        row.stats.messages.to_string(),
        format!("{:.1}", row.stats.bytes as f64 / 1e6),
    ]
}

fn subscription_cells(row: &SubscriptionRow) -> Vec<String> {
    vec![
        row.stats.name.clone(),
        row.namespace.clone(),
        row.group.to_string(),
        row.stats.consumers.to_string(),
        format_rate(row.routed),
        format_rate(row.acked),
        format_rate(row.redelivered),
        row.stats.ready.to_string(),
        row.stats.leased.to_string(),
        row.stats.delayed.to_string(),
        row.age_seconds.map_or_else(|| "-".to_owned(), |seconds| format!("{seconds} s")),
    ]
}

fn document(frame: &Frame, rows: usize) -> Value {
    let node = |row: &NodeRow| {
        let stats = &row.stats;
        json!({
            "node": stats.node,
            "reachable": stats.reachable,
            "leads": row.groups_led,
            "published_per_second": row.published,
            "published_bytes_per_second": row.published_bytes,
            "refused_per_second": row.refused,
            "delivered_per_second": row.delivered,
            "settled_per_second": row.settled,
            "fsyncs_per_second": row.fsyncs,
            "fsync_ms": row.fsync_ms,
            "client_connections": stats.client_connections,
            "consumers": stats.consumers,
            "pending_bytes": stats.pending_bytes,
            "memory_used_bytes": stats.memory_used_bytes,
            "memory_high": stats.memory_high,
            "disk_free_bytes": stats.disk_free_bytes,
            "disk_low": stats.disk_low,
            "log_bytes": stats.log_bytes,
        })
    };
    let group = |row: &GroupRow| {
        json!({
            "group": row.group,
            "namespace": row.namespace,
            "leader": row.leader,
            "term": row.term,
            "entries_per_second": row.entries,
            "lag": row.lag,
            "unsettled": row.unsettled,
            "consumers": row.consumers,
        })
    };
    let topic = |row: &TopicRow| {
        json!({
            "topic": row.stats.name,
            "namespace": row.namespace,
            "group": row.group,
            "published_per_second": row.published,
            "published": row.stats.published,
            "messages": row.stats.messages,
            "bytes": row.stats.bytes,
        })
    };
    let subscription = |row: &SubscriptionRow| {
        json!({
            "subscription": row.stats.name,
            "namespace": row.namespace,
            "group": row.group,
            "consumers": row.stats.consumers,
            "routed_per_second": row.routed,
            "acked_per_second": row.acked,
            "redelivered_per_second": row.redelivered,
            "ready": row.stats.ready,
            "leased": row.stats.leased,
            "delayed": row.stats.delayed,
            "oldest_age_seconds": row.age_seconds,
        })
    };
    json!({
        "nodes": frame.nodes.iter().map(node).collect::<Vec<_>>(),
        "groups": frame.groups.iter().map(group).collect::<Vec<_>>(),
        "topics": frame.topics.iter().take(rows).map(topic).collect::<Vec<_>>(),
        "subscriptions": frame.subscriptions.iter().take(rows).map(subscription).collect::<Vec<_>>(),
    })
}
