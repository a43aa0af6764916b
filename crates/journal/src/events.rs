//! Puts the records of a frame together into events.

use crate::codec::{Frame, Key, PlaceId, Record};
use crate::search::{Position, Step, Target};
use quorate_machine::{EventKind, MessageRef};
use std::collections::BTreeMap;
use std::time::Duration;

/// An event of consecutive messages, with everything that its frame says about them.
pub(crate) struct RecordedEvent<'a> {
    pub(crate) position: Position,
    pub(crate) first: MessageRef,
    pub(crate) count: u64,
    place: &'a str,
    is_queue: bool,
    kind: &'a EventKind,
    details: &'a Details<'a>,
}

/// The records that precede an event. Messages are numbered from the event's first.
#[derive(Default)]
struct Details<'a> {
    /// The number of a message, and the hash of one of its IDs.
    ids: Vec<(u64, Key)>,
    /// Each routing key, with the number of the first message that has it.
    routing_keys: Vec<(u64, Text<'a>)>,
    publisher: &'a str,
}

#[derive(Clone, Copy, Default)]
struct Text<'a> {
    text: &'a str,
    hash: Key,
}

impl Frame<'_> {
    /// Calls `visit` with each event, in order.
    pub(crate) fn visit_events(&self, mut visit: impl FnMut(&RecordedEvent<'_>)) {
        let mut position = self.first;
        let mut hashes = self.hashes.iter().copied();
        let mut names = BTreeMap::new();
        let mut texts: Vec<Text<'_>> = Vec::new();
        let mut details = Details::default();

        for record in self.records() {
            let text_at = |number: usize| texts.get(number).copied().unwrap_or_default();

            match record {
                Record::Entry { entries, millis } => {
                    position = Position {
                        index: self.first.index.saturating_add(entries),
                        at: self.first.at.after(Duration::from_millis(millis)),
                    };
                }
                Record::PlaceName(id, name) => drop(names.insert(id, name)),
                Record::ConsumerName(..) => {}
                Record::Id(number) => details.ids.push((number, hashes.next().unwrap_or_default())),
                Record::Text(text) => texts.push(Text { text, hash: hashes.next().unwrap_or_default() }),
                Record::RoutingKey { from, text } => details.routing_keys.push((from, text_at(text))),
                Record::Publisher(text) => details.publisher = text_at(text).text,
                Record::Event { first, count, place, kind } => visit(&RecordedEvent {
                    position,
                    first,
                    count,
                    place: names.get(&place).copied().unwrap_or_default(),
                    is_queue: matches!(place, PlaceId::Queue(_)),
                    kind: &kind,
                    details: &std::mem::take(&mut details),
                }),
            }
        }
    }
}

impl RecordedEvent<'_> {
    /// The last `count_max` messages with which a story about `target` begins, in order.
    pub(crate) fn messages_of(&self, target: Target, count_max: usize) -> Vec<MessageRef> {
        let Details { ids, routing_keys, .. } = self.details;
        let mut newest_first = Vec::new();

        match target {
            Target::Id(wanted) => {
                newest_first
                    .extend(ids.iter().rev().filter(|(_, hash)| *hash == wanted).map(|(number, _)| *number));
                // A message can have an ID twice: as its own, and as its correlation ID.
                newest_first.dedup();
            }
            Target::RoutingKey(wanted) => {
                let mut end = self.count;
                for (from, key) in routing_keys.iter().rev() {
                    if key.hash == wanted {
                        newest_first.extend((*from..end).rev().take(count_max));
                    }
                    end = *from;
                }
            }
            Target::Message(_) => {}
        }

        newest_first.into_iter().take(count_max).rev().map(|number| self.first.after(number)).collect()
    }

    /// The event as a step in the story of one of its messages.
    pub(crate) fn step_of(&self, message: MessageRef) -> Step {
        let number = message.offset - self.first.offset;
        let routing_key = self.details.routing_keys.iter().rfind(|(from, _)| *from <= number);

        Step {
            position: self.position,
            message: if let EventKind::Forwarded(to) = self.kind { to.after(number) } else { message },
            place: self.place.to_owned(),
            is_queue: self.is_queue,
            kind: self.kind.clone(),
            routing_key: routing_key.map(|(_, key)| key.text.to_owned()),
            publisher: self.details.publisher.to_owned(),
        }
    }
}
