//! Continues a batch of single messages that one operation could not route.
//!
//! A node sizes its batches for the bindings that it knows, but another user can add bindings while a batch is in flight. The
//! virtual host then stores the first publishes of the batch, and *interrupts* the node's session, so that no later operation
//! overtakes the others. The node sends those in smaller parts, and the publisher receives one answer for the whole batch.

use super::applied::{Appended, Discarded};
use super::publishes::{PublishView, Publishes, PublishesBuilder, RunView, Runs};
use crate::block::{self, BlockError};
use crate::op_error::{Limit, OpError};

use bytes::{Bytes, BytesMut};

use std::ops::Range;

/// Each failed part costs the work of a whole operation, so parts shrink fast.
const SHRINK_FACTOR: u64 = 8;

/// The result of one publish.
type Outcome = Result<Appended, OpError>;

/// A batch that is sent in parts, and the outcomes so far.
#[derive(Debug)]
pub struct SplitPublish {
    publishes: Publishes,
    fragments: Bytes,
    /// One for each publish of which at least one message has an outcome.
    outcomes: Vec<Outcome>,
    /// The number of messages that have an outcome. The current part begins behind them.
    done: u64,
    part_messages_max: u64,
}

/// The messages of one publish that belong to the current part.
struct Piece<'a> {
    publish: PublishView<'a>,
    /// The byte position of the publish's fragment.
    fragment: u32,
    /// Numbered from the start of the publish.
    messages: Range<u32>,
}

impl Publishes {
    /// Whether these outcomes leave messages for a [`SplitPublish`]. Publishes that must be stored as a whole are refused instead.
    pub fn is_interrupted(&self, outcomes: &[Outcome]) -> bool {
        outcomes.iter().any(is_too_much_work)
            && self.messages() > 1
            && self.iter().all(|publish| publish.allow_partial && !publish.create_topic)
    }
}

impl SplitPublish {
    /// The first part is the whole batch. Pass its outcomes to [`Self::record`].
    pub fn new(publishes: Publishes, fragments: Bytes) -> Self {
        let part_messages_max = publishes.messages();

        Self { publishes, fragments, outcomes: Vec::new(), done: 0, part_messages_max }
    }

    /// Records the outcomes of the current part, and begins the next one.
    pub fn record(&mut self, outcomes: Vec<Outcome>) {
        let pieces: Vec<Range<u32>> = self.pieces().map(|piece| piece.messages).collect();
        let part_messages: u64 = pieces.iter().map(|messages| messages.len() as u64).sum();

        for (messages, outcome) in pieces.into_iter().zip(outcomes) {
            // No steps were left for the publishes behind this one, so they had no effect either.
            if is_too_much_work(&outcome) && part_messages > 1 {
                self.part_messages_max = part_messages.div_ceil(SHRINK_FACTOR);
                return;
            }

            self.done += messages.len() as u64;
            let earlier = if messages.start > 0 { self.outcomes.pop() } else { None };
            self.outcomes.push(match earlier {
                Some(earlier) => merge(earlier, outcome, messages),
                None => outcome,
            });
        }

        // Later messages may be cheaper.
        self.part_messages_max = 2 * part_messages;
    }

    /// Whether every message has an outcome.
    pub fn is_finished(&self) -> bool {
        self.done == self.publishes.messages()
    }

    /// The outcomes of the batch's publishes. The offsets of a publish that was split need not be consecutive.
    pub fn into_outcomes(self) -> Vec<Outcome> {
        self.outcomes
    }

    /// Encodes the current part, and returns its publishes and their fragments.
    ///
    /// # Errors
    /// [`BlockError`] if the fragments do not match the publishes.
    pub fn part(&self) -> Result<(Publishes, Bytes), BlockError> {
        let mut builder = PublishesBuilder::default();
        let mut fragments = BytesMut::new();

        for Piece { publish, fragment, messages } in self.pieces() {
            let bodies = block::bodies(&self.fragments, fragment, messages.end)?;
            let start = fragments.len();
            block::append_fragment(&mut fragments, &bodies[messages.start as usize..]);

            builder.push(&PublishView {
                runs: Runs::Listed(&runs_within(publish.runs, &messages)),
                fragment_bytes: u32::try_from(fragments.len() - start).unwrap_or(u32::MAX),
                ..publish
            });
        }

        let mut part = builder.build();
        part.publisher = self.publishes.publisher.clone();
        Ok((part, fragments.freeze()))
    }

    fn pieces(&self) -> impl Iterator<Item = Piece<'_>> {
        let part = self.done..self.done + self.part_messages_max;
        let mut next_message = 0;
        let mut next_fragment = 0;

        self.publishes.iter().filter_map(move |publish| {
            let first = next_message;
            let fragment = next_fragment;
            next_message += publish.count();
            next_fragment += publish.fragment_bytes;

            let start = u32::try_from(part.start.saturating_sub(first)).ok()?;
            let end = u32::try_from(part.end.min(next_message).saturating_sub(first)).ok()?;
            (start < end).then_some(Piece { publish, fragment, messages: start..end })
        })
    }
}

fn is_too_much_work(outcome: &Outcome) -> bool {
    matches!(outcome, Err(OpError::Limit(Limit::PublishWork { .. })))
}

fn runs_within<'a>(runs: Runs<'a>, messages: &Range<u32>) -> Vec<RunView<'a>> {
    let mut next = 0;

    runs.filter_map(|run| {
        let start = next.max(messages.start);
        next += run.count;
        let end = next.min(messages.end);

        (start < end).then(|| RunView { count: end - start, ..run })
    })
    .collect()
}

/// Adds the outcome of `messages` to that of the earlier messages of their publish. If only one of the two is an error, its
/// messages count as refused.
fn merge(earlier: Outcome, later: Outcome, messages: Range<u32>) -> Outcome {
    if earlier.is_err() && later.is_err() {
        return earlier;
    }

    let refused =
        |count| Appended { count, refused: vec![Discarded { first: 0, count }], ..Appended::default() };
    let mut merged = earlier.unwrap_or_else(|_| refused(messages.start));
    let later = later.unwrap_or_else(|_| refused(messages.end - messages.start));

    let shift = |range: Discarded| Discarded { first: messages.start + range.first, ..range };
    merged.count += later.count;
    merged.routed = merged.routed.max(later.routed);
    merged.discarded.extend(later.discarded.into_iter().map(shift));
    merged.refused.extend(later.refused.into_iter().map(shift));
    Ok(merged)
}
