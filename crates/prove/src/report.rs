//! The report that `quorate prove` prints.

use crate::nemesis::FaultCounts;
use crate::verdict::{Counts, Violations};
use serde::Serialize;
use std::fmt::Display;

/// Faults are injected only into a cluster of this size.
const NODES: u64 = 3;

/// The result of a trial (one run of `quorate prove`).
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The seed of the faults. Absent if no faults were injected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    pub(crate) seconds: f64,
    pub(crate) publishers: u32,
    pub(crate) queues: usize,
    /// The counts of normal events.
    #[serde(flatten)]
    pub counts: Counts,
    /// Number of times that a confirmed message was missing from a queue or a topic.
    pub lost: u64,
    /// Number of messages that were stored or moved twice, or delivered after their ack.
    pub duplicates: u64,
    /// Number of messages that were first delivered after a later message of the same publisher.
    pub out_of_order: u64,
    /// The count of each kind of violation.
    pub(crate) violations: Violations,
    pub(crate) longest_time_without_confirm_ms: u64,
    #[serde(flatten)]
    pub(crate) faults: FaultCounts,
    /// Absent when there were no workers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) worker_kills: Option<u64>,
    /// The MQTT connections that were lost, each of which must have one will. Absent for other protocols.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) wills: Option<u64>,
    /// True if there was no violation.
    pub passed: bool,
}

impl Report {
    pub(crate) fn new(
        mut counts: Counts,
        mut violations: Violations,
        longest_gap: std::time::Duration,
        faults: FaultCounts,
    ) -> Self {
        // A message that is still unanswered at the end has an unknown outcome too.
        counts.unknown = counts.sent.saturating_sub(counts.confirmed + counts.refused);
        violations.nodes_ended += faults.unexpected_exits;
        Self {
            seed: None,
            seconds: 0.0,
            publishers: 0,
            queues: 0,
            counts,
            lost: violations.lost(),
            duplicates: violations.duplicates(),
            out_of_order: violations.out_of_order,
            passed: violations.is_empty(),
            violations,
            longest_time_without_confirm_ms: u64::try_from(longest_gap.as_millis()).unwrap_or(u64::MAX),
            faults,
            worker_kills: None,
            wills: None,
        }
    }

    /// Formats the report. Indented numbers add up to the number above them.
    pub fn text(&self) -> String {
        [self.fault_lines(), self.message_lines(), self.violation_lines()]
            .map(|lines| lines.join("\n"))
            .join("\n\n")
    }

    fn fault_lines(&self) -> Vec<String> {
        let FaultCounts { kills, pauses, full_stops, .. } = self.faults;
        let full_stop_kills = NODES * full_stops;
        let mut lines = vec![
            line("kills", kills, "nodes killed with SIGKILL and restarted"),
            line("  one node", kills.saturating_sub(full_stop_kills), "the other nodes kept running"),
            line("  all nodes", full_stop_kills, &format!("{full_stops} x {NODES} nodes at once")),
            line("pauses", pauses, "nodes frozen with SIGSTOP and resumed"),
        ];
        lines.extend(
            self.worker_kills.map(|kills| line("worker kills", kills, "workers killed and restarted")),
        );
        let outage = format!("{:.1} s", self.longest_time_without_confirm_ms as f64 / 1000.0);
        lines.push(line("longest outage", outage, "longest time without any confirm"));
        lines
    }

    fn message_lines(&self) -> Vec<String> {
        let (counts, queues) = (&self.counts, self.queues as u64);
        let first_deliveries = counts.delivered.saturating_sub(counts.redelivered);
        let of_confirmed = (queues * counts.confirmed).saturating_sub(self.violations.lost_undelivered);
        let of_unknown = first_deliveries.saturating_sub(of_confirmed);
        let unanswered = first_deliveries.saturating_sub(counts.acked);
        let expected = match self.violations.lost_undelivered {
            0 => format!("{} confirmed x {queues} queues", counts.confirmed),
            lost => format!("{} confirmed x {queues} queues - {lost} lost", counts.confirmed),
        };
        let mut lines = vec![
            line("sent", counts.sent, &format!("messages from {} publishers", self.publishers)),
            line("  confirmed", counts.confirmed, "must be stored exactly once"),
            line("  refused", counts.refused, "must not be stored"),
            line("  unknown", counts.unknown, "no answer in time; may be stored, at most once"),
            line("delivered", counts.delivered, "deliveries to consumers"),
            line("  of confirmed", of_confirmed, &expected),
            line("  of unknown", of_unknown, "stored, although the confirm was lost"),
            line("  redelivered", counts.redelivered, "nacked on purpose, or interrupted by a fault"),
        ];
        match self.wills {
            Some(wills) => lines.push(line("lost connections", wills, "each must have one will, in order")),
            None => lines.extend([
                line("acks", first_deliveries, "one per message and queue"),
                line("  answered", counts.acked, "the consumer learned that the ack is committed"),
                line("  unanswered", unanswered, "a fault cut off the ack or its answer"),
            ]),
        }
        if self.worker_kills.is_some() {
            let of_confirmed =
                counts.confirmed.saturating_sub(self.violations.lost_unmoved).min(counts.moved);
            lines.extend([
                line("moved by workers", counts.moved, "published to a second topic and acked in one commit"),
                line("  of confirmed", of_confirmed, "must equal the number of confirmed messages"),
                line("  of unknown", counts.moved - of_confirmed, "stored, although the confirm was lost"),
            ]);
        }
        lines
    }

    /// Formats the numbers that must be zero. Causes and rare violations are shown only if they occurred.
    fn violation_lines(&self) -> Vec<String> {
        let violations = &self.violations;
        let totals = [
            ("lost", self.lost, "confirmed, but missing; must be 0"),
            ("duplicates", self.duplicates, "stored twice, or delivered after the ack; must be 0"),
            ("out of order", self.out_of_order, "overtaken by the publisher's later messages; must be 0"),
        ];
        let [lost, duplicates, out_of_order] = totals;
        let rows = [
            lost,
            ("  undelivered", violations.lost_undelivered, "never delivered to a queue"),
            ("  not stored", violations.lost_stored, "missing when the topic was read back"),
            ("  not moved", violations.lost_unmoved, "never moved by a worker"),
            duplicates,
            ("  stored twice", violations.stored_twice, "one message at two offsets"),
            (
                "  delivered after ack",
                violations.delivered_after_ack,
                "delivered although the ack was committed",
            ),
            ("  moved twice", violations.moved_twice, "published twice by workers"),
            out_of_order,
            ("leased twice", violations.leased_twice, "one attempt delivered to two consumers"),
            ("offset clashes", violations.offset_clash, "two messages at one offset"),
            ("phantoms", violations.phantom, "refused, but stored"),
            ("corrupt", violations.corrupt, "content that no publisher sent"),
            ("counters not adding up", violations.not_conserved, "queues with inconsistent counters"),
            ("replicas that differ", violations.replicas_differ, "same log, but different state"),
            ("wills missing", violations.wills_missing, "a connection was lost without its will"),
            ("wills repeated", violations.wills_repeated, "published more than once"),
            ("wills late", violations.wills_late, "after a message of the next connection"),
            ("nodes that exited", violations.nodes_ended, "exited without being killed"),
            ("workers that crashed", violations.workers_crashed, "panicked or died of a signal"),
        ];
        let shown = rows.into_iter().filter(|row @ (_, count, _)| *count > 0 || totals.contains(row));
        shown.map(|(name, count, meaning)| line(name, count, meaning)).collect()
    }
}

fn line(name: &str, value: impl Display, meaning: &str) -> String {
    format!("{name:<22}{value:>9}  {meaning}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn every_number_is_explained_and_parts_add_up() {
        let counts = Counts {
            sent: 100,
            confirmed: 90,
            refused: 4,
            unknown: 5,
            delivered: 190,
            redelivered: 7,
            acked: 170,
            moved: 92,
        };
        let violations = Violations { lost_undelivered: 1, stored_twice: 2, ..Violations::default() };
        let faults = FaultCounts { kills: 5, full_stops: 1, ..FaultCounts::default() };
        let report = Report::new(counts, violations, Duration::ZERO, faults);
        let text = Report { queues: 2, worker_kills: Some(3), ..report }.text();
        let mut totals: Vec<(u64, Vec<u64>)> = Vec::new();
        for line in text.lines().filter(|line| !line.is_empty() && !line.contains("outage")) {
            assert!(line.len() > 40, "no explanation: {line}");
            let number = line[22..31].trim().parse().unwrap();
            if line.starts_with(' ') {
                totals.last_mut().unwrap().1.push(number);
            } else {
                totals.push((number, Vec::new()));
            }
        }
        totals.retain(|(_, parts)| !parts.is_empty());
        assert_eq!(totals.len(), 7, "{text}");
        assert!(totals.iter().all(|(total, parts)| *total == parts.iter().sum::<u64>()), "{text}");
    }

    #[test]
    fn any_violation_fails_the_trial() {
        let report = |violations, faults| Report::new(Counts::default(), violations, Duration::ZERO, faults);
        assert!(report(Violations::default(), FaultCounts::default()).passed);
        let lost = Violations { lost_stored: 1, ..Violations::default() };
        assert!(!report(lost, FaultCounts::default()).passed);
        let ended = FaultCounts { unexpected_exits: 1, ..FaultCounts::default() };
        let report = report(Violations::default(), ended);
        assert!(!report.passed && report.text().contains("nodes that exited"));
    }
}
