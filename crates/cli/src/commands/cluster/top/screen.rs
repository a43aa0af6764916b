//! Prints the updates of `top`. On a terminal, each update replaces the previous one.

use super::rates::{Frame, GroupRow, NodeRow, QueueRow, TopicRow};
use crate::commands::queue_state::format_state;
use crate::output::failure::Failure;
use crate::output::{Column, Output, table, table_of, terminal};
use quorate_client::syntax::{format_rounded_ms, format_rounded_size};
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
    let header: Vec<&str> = NODE_COLUMNS.iter().map(|(heading, _)| *heading).collect();
    let nodes = table(&header, frame.nodes.iter().map(node_cells).collect());
    let groups = table_of(GROUP_COLUMNS, &frame.groups);
    let topics = table_of(TOPIC_COLUMNS, frame.topics.iter().take(rows));
    let queues = table_of(QUEUE_COLUMNS, frame.queues.iter().take(rows));
    format!("{nodes}\n\n{groups}\n\n{topics}\n\n{queues}")
}

/// Formats a rate, with one decimal place if it is between 0 and 10.
fn format_rate(rate: f64) -> String {
    if rate == 0.0 || rate >= 10.0 { format!("{rate:.0}") } else { format!("{rate:.1}") }
}

fn with_flag(text: String, is_flagged: bool, word: &str) -> String {
    if is_flagged { format!("{text} {word}") } else { text }
}

fn node_cells(row: &NodeRow) -> Vec<String> {
    if !row.stats.reachable {
        return vec![row.stats.node.to_string(), "UNREACHABLE".to_owned()];
    }
    NODE_COLUMNS.iter().map(|(_, cell)| cell(row)).collect()
}

const NODE_COLUMNS: &[Column<NodeRow>] = &[
    ("NODE", |row| row.stats.node.to_string()),
    ("LEADS", |row| row.groups_led.to_string()),
    ("PUBLISHED/S", |row| format_rate(row.published)),
    ("MB/S", |row| format_rate(row.published_bytes / 1e6)),
    ("REFUSED/S", |row| format_rate(row.refused)),
    ("DELIVERED/S", |row| format_rate(row.delivered)),
    ("SETTLED/S", |row| format_rate(row.settled)),
    ("FSYNC/S", |row| format_rate(row.fsyncs)),
    ("FSYNC MS", |row| format!("{:.2}", row.fsync_ms)),
    ("CLIENTS", |row| row.stats.client_connections.to_string()),
    ("CONSUMERS", |row| row.stats.consumers.to_string()),
    ("PENDING", |row| format!("{} %", 100 * row.stats.pending_bytes / row.stats.pending_bytes_max.max(1))),
    ("MEMORY", |row| {
        with_flag(format_rounded_size(row.stats.memory_used_bytes), row.stats.memory_high, "HIGH")
    }),
    ("DISK FREE", |row| with_flag(format_rounded_size(row.stats.disk_free_bytes), row.stats.disk_low, "LOW")),
    ("LOG", |row| format_rounded_size(row.stats.log_bytes)),
];

const GROUP_COLUMNS: &[Column<GroupRow>] = &[
    ("GROUP", |row| row.group.to_string()),
    ("VHOST", |row| if row.group == 0 { "(system)".to_owned() } else { row.vhost.clone() }),
    ("LEADER", |row| if row.leader == 0 { "NONE".to_owned() } else { row.leader.to_string() }),
    ("TERM", |row| row.term.to_string()),
    ("ENTRIES/S", |row| format_rate(row.entries)),
    ("LAG", |row| row.lag.to_string()),
    ("UNSETTLED", |row| row.unsettled.to_string()),
    ("CONSUMERS", |row| row.consumers.to_string()),
];

const TOPIC_COLUMNS: &[Column<TopicRow>] = &[
    ("TOPIC", |row| row.stats.name.clone()),
    ("VHOST", |row| row.vhost.clone()),
    ("PUBLISHED/S", |row| format_rate(row.published)),
    ("PUBLISHED", |row| row.stats.published.to_string()),
    ("STORED", |row| row.stats.messages.to_string()),
    ("SIZE", |row| format_rounded_size(row.stats.bytes)),
];

const QUEUE_COLUMNS: &[Column<QueueRow>] = &[
    ("QUEUE", |row| row.backlog.stats.name.clone()),
    ("VHOST", |row| row.vhost.clone()),
    ("OLDEST", |row| row.backlog.age_ms.map_or_else(|| "-".to_owned(), format_rounded_ms)),
    ("READY", |row| row.backlog.stats.ready.to_string()),
    ("UNACKED", |row| row.backlog.stats.leased.to_string()),
    ("DELAYED", |row| row.backlog.stats.delayed.to_string()),
    ("DEAD LETTERS", |row| row.dead_letters().to_string()),
    ("IN/S", |row| format_rate(row.routed)),
    ("ACKED/S", |row| format_rate(row.acked)),
    ("REDELIVERED/S", |row| format_rate(row.redelivered)),
    ("CONSUMERS", |row| row.backlog.stats.consumers.to_string()),
    ("STATE", |row| format_state(&row.backlog)),
];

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
    let topic = |row: &TopicRow| {
        json!({
            "topic": row.stats.name,
            "vhost": row.vhost,
            "published_per_second": row.published,
            "published": row.stats.published,
            "messages": row.stats.messages,
            "bytes": row.stats.bytes,
        })
    };
    let queue = |row: &QueueRow| {
        json!({
            "queue": row.backlog.stats.name,
            "vhost": row.vhost,
            "consumers": row.backlog.stats.consumers,
            "routed_per_second": row.routed,
            "acked_per_second": row.acked,
            "redelivered_per_second": row.redelivered,
            "ready": row.backlog.stats.ready,
            "unacked": row.backlog.stats.leased,
            "delayed": row.backlog.stats.delayed,
            "dead_letters": row.dead_letters(),
            "oldest_age_seconds": row.backlog.age_ms.map(|ms| ms / 1_000),
            "state": format_state(&row.backlog),
            "behind": row.backlog.is_behind(),
            "paused": row.backlog.stats.pause.is_some(),
        })
    };
    json!({
        "nodes": frame.nodes.iter().map(node).collect::<Vec<_>>(),
        "groups": frame.groups,
        "topics": frame.topics.iter().take(rows).map(topic).collect::<Vec<_>>(),
        "queues": frame.queues.iter().take(rows).map(queue).collect::<Vec<_>>(),
    })
}
