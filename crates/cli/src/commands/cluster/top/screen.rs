//! Prints the updates of `top`. On a terminal, each update replaces the previous one.

use super::rates::{Frame, GroupRow, NodeRow, QueueRow, TopicRow};
use crate::output::failure::Failure;
use crate::output::{Column, Output, table, table_of, terminal};
use quorate_client::syntax::{format_rounded_ms, format_rounded_size};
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

    pub(super) fn show(&mut self, mut frame: Frame, rows: usize) -> Result<(), Failure> {
        frame.topics.truncate(rows);
        frame.queues.truncate(rows);

        if self.output.is_json() {
            return self.output.document(&frame);
        }
        let text = text(&frame);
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

fn text(frame: &Frame) -> String {
    let header: Vec<&str> = NODE_COLUMNS.iter().map(|(heading, _)| *heading).collect();
    let nodes = table(&header, frame.nodes.iter().map(node_cells).collect());
    let groups = table_of(GROUP_COLUMNS, &frame.groups);
    let topics = table_of(TOPIC_COLUMNS, &frame.topics);
    let queues = table_of(QUEUE_COLUMNS, &frame.queues);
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
    ("READY", |row| row.backlog.stats.counters().ready.to_string()),
    ("UNACKED", |row| row.backlog.stats.counters().leased.to_string()),
    ("DELAYED", |row| row.backlog.stats.counters().delayed.to_string()),
    ("DEAD LETTERS", |row| row.dead_letters().to_string()),
    ("IN/S", |row| format_rate(row.routed)),
    ("ACKED/S", |row| format_rate(row.acked)),
    ("REDELIVERED/S", |row| format_rate(row.redelivered)),
    ("CONSUMERS", |row| row.backlog.stats.consumers.to_string()),
    ("STATE", |row| row.state.clone()),
];
