//! The messages that are being routed. Their headers are read only if a topic on their way needs them, and only once.

use super::range_set::MessageRange;
use super::take_steps;
use crate::block;
use crate::op::publishes::{RunView, Runs};
use quorate_types::message::Headers;

/// Cost in steps of reading and sorting one header.
pub(super) const STEPS_PER_HEADER: u64 = 4;

/// Where routing finds the headers and properties of messages.
#[derive(Clone, Copy)]
pub(crate) enum Content<'a> {
    /// The entry block, from the first fragment of the messages on.
    Fragments(&'a [u8]),
    /// One encoded message, which stands for all of them.
    Shared(&'a [u8]),
}

impl Content<'_> {
    /// Messages without headers. The routing is only an estimate if it [depends on them](super::RoutingPlan::depends_on_content).
    pub(crate) const UNKNOWN: Self = Self::Shared(&[]);

    /// The content after the first `bytes` of fragments.
    pub(crate) fn skip(self, bytes: u32) -> Self {
        match self {
            Self::Fragments(block) => Self::Fragments(block.get(bytes as usize..).unwrap_or_default()),
            Self::Shared(_) => self,
        }
    }
}

pub(super) struct Messages<'a> {
    runs: Runs<'a>,
    content: Content<'a>,
    /// Empty until a topic needs them.
    subjects: Vec<(&'a str, MessageRange)>,
    decoded: Vec<Message<'a>>,
}

/// A message whose content was read.
pub(super) struct Message<'a> {
    /// A range with only this message.
    pub(super) range: MessageRange,
    pub(super) subject_list: &'a str,
    pub(super) encoded: &'a [u8],
    pub(super) headers: Headers<'a>,
}

impl<'a> Messages<'a> {
    pub(super) fn new(runs: Runs<'a>, content: Content<'a>) -> Self {
        Self { runs, content, subjects: Vec::new(), decoded: Vec::new() }
    }

    pub(super) fn was_content_read(&self) -> bool {
        !self.decoded.is_empty()
    }

    /// Splits a range where the subject changes.
    pub(super) fn by_subject(
        &mut self,
        range: MessageRange,
    ) -> impl Iterator<Item = (&'a str, MessageRange)> {
        if self.subjects.is_empty() {
            self.group_by_subject();
        }

        let first = self.subjects.partition_point(|(_, group)| group.end() <= range.start);
        self.subjects[first..].iter().map_while(move |(subject, group)| {
            Some((
                *subject,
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

    fn group_by_subject(&mut self) {
        let mut start = 0;

        for RunView { subject, count, .. } in self.runs {
            let count = u64::from(count);
            match self.subjects.last_mut() {
                Some((last, group)) if *last == subject => group.count += count,
                _ => self.subjects.push((subject, MessageRange { start, count })),
            }
            start += count;
        }
    }

    fn read_all(&mut self, steps_left: &mut u64) -> Option<()> {
        let (fragments, shared) = match self.content {
            Content::Fragments(block) => (block, &[][..]),
            Content::Shared(message) => (&[][..], message),
        };
        let mut bodies = block::all_bodies(fragments);
        let subjects = self.runs.flat_map(|run| std::iter::repeat_n(run.subject, run.count as usize));

        for (start, subject_list) in (0..).zip(subjects) {
            let encoded = bodies.next().unwrap_or(shared);
            let headers = Headers::of(encoded);

            take_steps(steps_left, (1 + headers.cost()) * STEPS_PER_HEADER)?;
            self.decoded.push(Message {
                range: MessageRange { start, count: 1 },
                subject_list,
                encoded,
                headers,
            });
        }
        Some(())
    }
}
