//! Measures the messages that a queue with a limit in bytes has received without their sizes: the messages that are older
//! than the limit, and replayed ones.
//!
//! An unmeasured message counts as empty. So a message is evicted only if the newer ones are known to exceed the limit.

use quorate_types::QueueId;

use crate::context::Context;
use crate::vhost::{DelayedRun, Queue, QueuedRun, ReadyRun};
use crate::{Answer, MeasuredRun, Reply, VhostState};

impl VhostState {
    /// Records sizes from the first unmeasured message on, within the entry's budget. The leader proposes the rest again.
    pub(crate) fn measure(&mut self, id: QueueId, sizes: &[MeasuredRun], ctx: &mut Context) -> Reply {
        let Some(queue) = self.queues.get_mut(&id) else { return Ok(Answer::Done) };
        ctx.touch_queue(id);

        while let Some(from) = queue.unmeasured_from
            && ctx.spend()
        {
            let Some((position, mut run)) = queue.next_unleased(from) else {
                queue.unmeasured_from = None;
                break;
            };

            if run.label.payload_bytes.is_none() {
                let Some(size) = size_at(sizes, position) else { break };
                run.count = run.count.min(size.count);
                run.label.payload_bytes = Some(size.payload_bytes);
                queue.replace_unleased(position, run, ctx);
            }
            queue.unmeasured_from = Some(position + run.count);
        }
        Ok(Answer::Done)
    }
}

/// The part of a run that starts at `position`.
fn size_at(sizes: &[MeasuredRun], position: u64) -> Option<MeasuredRun> {
    let run = sizes[..sizes.partition_point(|run| run.position <= position)].last()?;
    let count = run.count.saturating_sub(position.checked_sub(run.position)?);

    (count > 0).then_some(MeasuredRun { position, count, ..*run })
}

impl Queue {
    fn replace_unleased(&mut self, position: u64, run: ReadyRun, ctx: &mut Context) {
        let due = self.delayed.containing(position).map(|(_, delayed)| delayed.due);
        self.take_unleased((position, run.count), ctx);

        match due {
            Some(due) => self.put(position, QueuedRun::Delayed(DelayedRun { run, due }), ctx),
            None => self.put_ready(position, run, ctx),
        }
    }
}
