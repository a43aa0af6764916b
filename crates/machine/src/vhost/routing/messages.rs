//! The messages that are being routed. Their headers are read only if a topic on their way needs them, and only once.

use std::collections::BTreeSet;
use std::time::Duration;

use super::STEPS_PER_ROUTE;
use super::arrivals::ComparedIds;
use super::range_set::MessageRange;
use super::range_set::{NumberedRuns, difference, intersection, union};
use super::take_steps;
use crate::block;
use crate::op::publishes::{RunView, Runs};
use crate::vhost::Topic;
use crate::{KeyHash, MessageOptions};
use quorate_types::message::Headers;
use quorate_types::message::{DELAY_HEADER, parse_delay_ms, payload_bytes};
use quorate_types::{Millis, TopicId};

/// Cost in steps of reading and sorting one header.
pub(super) const STEPS_PER_HEADER: u64 = 4;

/// Where routing finds the headers and properties of messages.
#[derive(Clone, Copy)]
pub(crate) enum Content<'a> {
    /// The entry block, from the first fragment of the messages on.
    Fragments(&'a [u8]),
    /// One encoded message, which stands for all of them.
    Shared { message: &'a [u8], payload_bytes: Option<u32> },
}

impl Content<'_> {
    /// Messages without headers. The routing is only an estimate if it [depends on them](super::RoutingPlan::depends_on_content).
    pub(crate) const UNKNOWN: Self = Self::Shared { message: &[], payload_bytes: None };
}

/// The message IDs that an operation has brought to each topic so far.
pub(crate) type NewIds = BTreeSet<(TopicId, KeyHash)>;

/// The messages of one publish or move, and what routing has found out about them.
pub(crate) struct Messages<'a> {
    pub(super) runs: Runs<'a>,
    content: Content<'a>,
    /// Empty until a topic needs them.
    routing_keys: Vec<(&'a str, MessageRange)>,
    decoded: Vec<Message<'a>>,
    numbered: Option<NumberedRuns<'a>>,
    /// Set if topics skip duplicates, with the log time.
    deduplication: Option<(&'a mut NewIds, Millis)>,
    /// The messages that a topic has skipped.
    pub(super) duplicates: Vec<(TopicId, MessageRange)>,
    /// Whether a topic has already held the messages, so that no topic delays them again.
    pub(super) is_after_delay: bool,
    /// Whether the messages that reach no queue or stream return to their publisher.
    pub(super) is_mandatory: bool,
    /// The delay of each message. Empty until a topic needs them.
    pub(super) delays: Vec<Duration>,
}

/// A message whose content was read.
pub(super) struct Message<'a> {
    /// A range with only this message.
    pub(super) range: MessageRange,
    pub(super) routing_key_list: &'a str,
    pub(super) encoded: &'a [u8],
    pub(super) headers: Headers<'a>,
}

impl<'a> Messages<'a> {
    pub(crate) fn new(runs: Runs<'a>, content: Content<'a>) -> Self {
        Self {
            runs,
            content,
            routing_keys: Vec::new(),
            decoded: Vec::new(),
            numbered: None,
            deduplication: None,
            duplicates: Vec::new(),
            is_after_delay: false,
            is_mandatory: false,
            delays: Vec::new(),
        }
    }

    pub(crate) fn after_delay(self, is_after_delay: bool) -> Self {
        Self { is_after_delay, ..self }
    }

    pub(crate) fn mandatory(self, is_mandatory: bool) -> Self {
        Self { is_mandatory, ..self }
    }

    /// Makes the queues and later topics on the route skip duplicates, unless `new_ids` is `None`.
    pub(crate) fn deduplicated(self, new_ids: Option<&'a mut NewIds>, now: Millis) -> Self {
        Self { deduplication: new_ids.map(|ids| (ids, now)), ..self }
    }

    /// The IDs that queues compare, if the messages enter through the topic `source`.
    pub(super) fn compared_by_queues(&self, source: Option<&Topic>) -> ComparedIds {
        match self.deduplication {
            None => ComparedIds::None,
            Some(_) if source.is_some_and(Topic::routes_by_name) => ComparedIds::All,
            Some(_) => ComparedIds::FromHeader,
        }
    }

    /// Leaves out the forwarded messages whose ID header a topic knows. `None` if `steps_left` does not suffice.
    pub(super) fn without_duplicates(
        &mut self,
        topic: &Topic,
        arrived: Vec<MessageRange>,
        steps_left: &mut u64,
    ) -> Option<Vec<MessageRange>> {
        let Some((window, (new_ids, now))) =
            topic.config().message_id_window.zip(self.deduplication.as_mut())
        else {
            return Some(arrived);
        };
        let runs = self.numbered.get_or_insert_with(|| NumberedRuns::new(self.runs));

        let mut duplicates = Vec::new();
        for (start, RunView { count, options, .. }) in arrived.iter().flat_map(|range| runs.in_range(*range))
        {
            take_steps(steps_left, STEPS_PER_ROUTE)?;
            let id = options.id_from_header();
            if id.is_some() {
                let is_new =
                    topic.message_ids().find(id, window, *now).is_none() && new_ids.insert((topic.id(), id));
                duplicates.extend(MessageRange::between(start + u64::from(is_new), start + u64::from(count)));
            }
        }

        self.duplicates.extend(duplicates.iter().map(|range| (topic.id(), *range)));
        Some(difference(&arrived, &union(duplicates)))
    }

    /// The messages that ask for a delay. `None` if `steps_left` does not suffice.
    pub(super) fn delayed(
        &mut self,
        received: &[MessageRange],
        steps_left: &mut u64,
    ) -> Option<Vec<MessageRange>> {
        if self.delays.is_empty() {
            self.read(MessageRange::all(0), steps_left)?;
            let millis = self
                .decoded
                .iter()
                .map(|message| message.headers.get(DELAY_HEADER).map_or(0, parse_delay_ms));
            self.delays =
                millis.map(|millis| Duration::from_millis(millis).min(MessageOptions::DELAY_MAX)).collect();
        }

        take_steps(steps_left, self.delays.len() as u64)?;
        let delayed = (0..)
            .zip(&self.delays)
            .filter(|(_, delay)| !delay.is_zero())
            .map(|(start, _)| MessageRange { start, count: 1 });
        Some(intersection(received, &union(delayed.collect())))
    }

    /// The size of each payload. Empty if the sizes are unknown.
    pub(super) fn payload_sizes(&self) -> Vec<u32> {
        let count = self.runs.counts().map(|count| count as usize).sum();

        match self.content {
            Content::Fragments(block) => block::all_bodies(block).take(count).map(payload_bytes).collect(),
            Content::Shared { payload_bytes, .. } => {
                payload_bytes.map(|bytes| vec![bytes; count]).unwrap_or_default()
            }
        }
    }

    pub(super) fn was_content_read(&self) -> bool {
        !self.decoded.is_empty()
    }

    /// Splits a range where the routing key changes.
    pub(super) fn by_routing_key(
        &mut self,
        range: MessageRange,
    ) -> impl Iterator<Item = (&'a str, MessageRange)> {
        if self.routing_keys.is_empty() {
            self.group_by_routing_key();
        }

        let first = self.routing_keys.partition_point(|(_, group)| group.end() <= range.start);
        self.routing_keys[first..].iter().map_while(move |(routing_key, group)| {
            Some((
                *routing_key,
                MessageRange::between(group.start.max(range.start), group.end().min(range.end()))?,
            ))
        })
    }

    /// The messages of a range, with their content. `None` if `steps_left` does not suffice.
    pub(super) fn read(&mut self, range: MessageRange, steps_left: &mut u64) -> Option<&[Message<'a>]> {
        if self.decoded.is_empty() {
            self.read_all(steps_left)?;
        }

        take_steps(steps_left, range.count)?;
        self.decoded.get(usize::try_from(range.start).ok()?..usize::try_from(range.end()).ok()?)
    }

    fn group_by_routing_key(&mut self) {
        let mut start = 0;

        for RunView { routing_key, count, .. } in self.runs {
            let count = u64::from(count);
            match self.routing_keys.last_mut() {
                Some((last, group)) if *last == routing_key => group.count += count,
                _ => self.routing_keys.push((routing_key, MessageRange { start, count })),
            }
            start += count;
        }
    }

    fn read_all(&mut self, steps_left: &mut u64) -> Option<()> {
        let (fragments, shared) = match self.content {
            Content::Fragments(block) => (block, &[][..]),
            Content::Shared { message, .. } => (&[][..], message),
        };
        let mut bodies = block::all_bodies(fragments);
        let routing_keys = self.runs.flat_map(|run| std::iter::repeat_n(run.routing_key, run.count as usize));

        for (start, routing_key_list) in (0..).zip(routing_keys) {
            let encoded = bodies.next().unwrap_or(shared);
            let headers = Headers::of(encoded);

            take_steps(steps_left, (1 + headers.cost()) * STEPS_PER_HEADER)?;
            self.decoded.push(Message {
                range: MessageRange { start, count: 1 },
                routing_key_list,
                encoded,
                headers,
            });
        }
        Some(())
    }
}
