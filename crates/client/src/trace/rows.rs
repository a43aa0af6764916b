//! Sums up the story of a message in one row for each topic and each queue.

use super::{format_consumer, format_event, shown_events};
use quorate_wire::v1::{self, TraceEventKind as Kind};
use std::collections::BTreeMap;

/// All events of a message in one topic or queue.
#[derive(Clone, Debug)]
pub struct Row<'a> {
    /// The events before [`Self::last`], oldest first.
    earlier: Vec<&'a v1::TraceEvent>,
    /// The result. It is the present state, if the place still has the message.
    pub last: &'a v1::TraceEvent,
}

/// The rows of a story, in the order in which the message has reached their places.
pub fn rows(story: &v1::MessageStory) -> Vec<Row<'_>> {
    let mut rows: Vec<Row<'_>> = Vec::new();

    for event in shown_events(story) {
        let is_same_place = |row: &&mut Row<'_>| {
            row.last.queue == event.queue && (!event.queue.is_empty() || row.last.topic == event.topic)
        };

        match rows.iter_mut().find(is_same_place) {
            Some(row) => row.earlier.push(std::mem::replace(&mut row.last, event)),
            None => rows.push(Row { earlier: Vec::new(), last: event }),
        }
    }
    rows
}

impl<'a> Row<'a> {
    /// Oldest first.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = &'a v1::TraceEvent> {
        self.earlier.iter().copied().chain([self.last])
    }

    /// When the message reached a topic, or got its result in a queue, in milliseconds since 1970. `None` for the present state.
    pub fn time_ms(&self) -> Option<u64> {
        let event = self.earlier.first().filter(|_| self.last.queue.is_empty()).unwrap_or(&self.last);

        (event.at_ms > 0).then_some(event.at_ms)
    }

    /// Such as "3 attempts failed, the last by billing-7; acked in attempt 4 by billing-7". Of events that repeat, it names the
    /// last, with their number. `format_time` receives milliseconds since 1970.
    pub fn format(&self, format_time: impl Fn(u64) -> String) -> String {
        let mut folded: Vec<(&v1::TraceEvent, u64)> = Vec::new();

        // Every other event of a queue implies that it has taken the message.
        for event in
            self.earlier.iter().copied().filter(|event| event.kind() != Kind::Enqueued).chain([self.last])
        {
            let known = folded.iter().position(|(other, _)| repeats(other, event));
            let count = known.map_or(0, |index| folded.remove(index).1);
            folded.push((event, count + 1));
        }

        let failed_attempts = self.failed_attempts();
        let phrases = folded.into_iter().map(|(event, count)| match event.kind() {
            Kind::Requeued if failed_attempts > 1 => {
                let last = format_consumer(event).map(|name| format!(", the last by {name}"));
                format!("{failed_attempts} attempts failed{}", last.unwrap_or_default())
            }
            _ if count > 1 => format!("{} ({count} times)", format_event(event, &format_time)),
            _ => format_event(event, &format_time),
        });
        Vec::from_iter(phrases).join("; ")
    }

    /// A story has only the last of consecutive failed attempts. Each copy of the message numbers its own attempts.
    fn failed_attempts(&self) -> u64 {
        let mut latest = BTreeMap::new();
        let mut total = 0;

        for event in self.events().filter(|event| event.attempts > 0) {
            let previous = latest.insert((&event.topic, event.offset), event.attempts);
            if event.kind() == Kind::Requeued {
                total += u64::from(
                    event.attempts - previous.filter(|before| *before < event.attempts).unwrap_or(0),
                );
            }
        }
        total
    }
}

fn repeats(earlier: &v1::TraceEvent, later: &v1::TraceEvent) -> bool {
    let state = |event: &v1::TraceEvent| event.status.as_ref().map(|status| status.state);

    earlier.kind == later.kind
        && earlier.cause == later.cause
        && earlier.is_auto_acked == later.is_auto_acked
        && state(earlier) == state(later)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::format_place;

    fn event(kind: Kind, queue: &str, cause: &str, attempts: u32) -> v1::TraceEvent {
        let consumer = if attempts > 0 { "worker" } else { "" };

        v1::TraceEvent {
            kind: kind.into(),
            topic: "orders".to_owned(),
            queue: queue.to_owned(),
            cause: cause.to_owned(),
            attempts,
            consumer: consumer.to_owned(),
            client: consumer.to_owned(),
            ..Default::default()
        }
    }

    fn lines(events: Vec<v1::TraceEvent>) -> Vec<String> {
        let story = v1::MessageStory { events, omitted_events: 0 };

        rows(&story)
            .iter()
            .map(|row| format!("{}: {}", format_place(row.last), row.format(|_| String::new())))
            .collect()
    }

    #[test]
    fn interleaved_queues_get_one_row_each() {
        let published = v1::TraceEvent {
            routing_key: Some("order.payed".to_owned()),
            publisher: "checkout".to_owned(),
            ..event(Kind::Published, "", "", 0)
        };
        let events = vec![
            published,
            event(Kind::Enqueued, "audit", "", 0),
            event(Kind::Enqueued, "billing", "", 0),
            event(Kind::Enqueued, "mail", "", 0),
            event(Kind::Requeued, "billing", "", 1_228),
            v1::TraceEvent { is_auto_acked: true, ..event(Kind::Removed, "audit", "acked", 1) },
            event(Kind::Removed, "billing", "acked", 1_229),
        ];

        let expected = [
            "orders: published by checkout with the key \"order.payed\"",
            "audit: sent to worker, which sends no acks, and then deleted",
            "billing: 1228 attempts failed, the last by worker; acked in attempt 1229 by worker",
            "mail: queued",
        ];
        assert_eq!(lines(events), expected);
    }

    #[test]
    fn retained_message_keeps_the_time_of_its_publish() {
        let events = vec![
            v1::TraceEvent { at_ms: 7, ..event(Kind::Published, "", "", 0) },
            v1::TraceEvent { at_ms: 7, ..event(Kind::Enqueued, "audit", "", 0) },
            event(Kind::Retained, "", "", 0),
            event(Kind::Waiting, "audit", "", 0),
        ];
        let story = v1::MessageStory { events, omitted_events: 0 };

        assert_eq!(Vec::from_iter(rows(&story).iter().map(Row::time_ms)), [Some(7), None]);
    }

    #[test]
    fn rounds_through_a_retry_queue_are_folded() {
        let round = |offset| {
            let events = [
                event(Kind::Enqueued, "billing", "", 0),
                event(Kind::Requeued, "billing", "", 2),
                event(Kind::DeadLettered, "billing", "rejected", 3),
                event(Kind::Removed, "billing", "moved", 0),
            ];
            events.map(|event| v1::TraceEvent { offset, ..event })
        };

        let expected = "billing: 24 attempts failed, the last by worker; dead-lettered: rejected in attempt 3 by worker (12 times)";
        assert_eq!(lines((0..12).flat_map(round).collect()), [expected]);
    }
}
