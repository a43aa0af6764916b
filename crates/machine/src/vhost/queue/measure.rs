//! Measures the messages that a queue with a limit in bytes has received without their sizes: the messages that are older
//! than the limit, and replayed ones.
//!
//! An unmeasured message counts as empty. So a message is evicted only if the newer ones are known to exceed the limit.

use super::Queue;
use super::run::{DelayedRun, QueuedRun, ReadyRun};
use super::search::clip;
use crate::context::Context;
use crate::message::options::Label;
use crate::{MeasuredRun, PendingRun};
use quorate_types::QueueId;

/// Messages whose sizes the leader must read and propose in [`crate::VhostOp::Measure`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unmeasured {
    /// The queue, which has a limit in bytes.
    pub queue: QueueId,
    /// The messages. Their numbers are their positions. Even an empty list needs a proposal.
    pub runs: Vec<PendingRun>,
}

impl Queue {
    /// Has the leader measure the waiting messages at `position`, if the limit needs their size.
    pub(super) fn request_measurement(&mut self, position: u64, label: Label, ctx: &mut Context) {
        if self.tracks_bytes()
            && label.payload_bytes.is_none()
            && self.unmeasured_from.is_none_or(|from| position < from)
        {
            self.unmeasured_from = Some(position);
            ctx.touch_queue(self.id);
        }
    }

    /// Whether the leader has messages to measure.
    pub(crate) fn has_unmeasured(&self) -> bool {
        self.unmeasured_from.is_some()
    }

    /// The unmeasured messages among the next `messages_max`.
    pub(crate) fn unmeasured(&self, messages_max: u64) -> Option<Unmeasured> {
        let from = self.unmeasured_from?;

        let mut runs = Vec::new();
        let mut messages_left = messages_max;
        for (number, queued) in self.unleased_ending_after(from).map(|run| clip(run, from)) {
            let ReadyRun { topic, offset, count, label, .. } = queued.messages();
            let count = count.min(messages_left);
            if count == 0 {
                break;
            }

            if label.payload_bytes.is_none() {
                runs.push(PendingRun { number, topic, offset, count, death: None, is_redriven: false });
            }
            messages_left -= count;
        }
        Some(Unmeasured { queue: self.id, runs })
    }

    /// Records sizes from the first unmeasured message on, within the entry's budget. The leader proposes the rest again.
    pub(crate) fn record_sizes(&mut self, sizes: &[MeasuredRun], ctx: &mut Context) {
        ctx.touch_queue(self.id);

        while let Some(from) = self.unmeasured_from
            && ctx.spend()
        {
            let Some((position, mut run)) = self.next_unleased(from) else {
                self.unmeasured_from = None;
                break;
            };

            if run.label.payload_bytes.is_none() {
                let Some(size) = size_at(sizes, position) else { break };
                run.count = run.count.min(size.count);
                run.label.payload_bytes = Some(size.payload_bytes);
                self.replace_unleased(position, run, ctx);
            }
            self.unmeasured_from = Some(position + run.count);
        }
    }

    fn replace_unleased(&mut self, position: u64, run: ReadyRun, ctx: &mut Context) {
        let due = self.delayed.containing(position).map(|(_, delayed)| delayed.due);
        self.take_unleased((position, run.count), ctx);

        match due {
            Some(due) => self.put(position, QueuedRun::Delayed(DelayedRun { run, due }), ctx),
            None => self.put_ready(position, run, ctx),
        }
    }
}

/// The part of a run that starts at `position`.
fn size_at(sizes: &[MeasuredRun], position: u64) -> Option<MeasuredRun> {
    let run = sizes[..sizes.partition_point(|run| run.position <= position)].last()?;
    let count = run.count.saturating_sub(position.checked_sub(run.position)?);

    (count > 0).then_some(MeasuredRun { position, count, ..*run })
}
