//! Ends dead-letter cycles: a dead letter does not return to a queue in which it has died, unless a consumer has rejected it since.
//!
//! RabbitMQ drops such a message. But a delivery limit alone never loses a message, so the queue of that limit keeps it.

use crate::context::Context;
use crate::message::cause::Cause;
use crate::message::provenance::Death;
use crate::vhost::{Admission, Block, Queue, ReadyRun, Removed, Tables};
use quorate_types::QueueId;

/// The fate of dead letters whose route would send them round in a cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CycleEnd {
    Dropped,
    /// They have reached a delivery limit in the cycle after this many attempts, and become dead letters of this queue.
    Kept {
        queue: QueueId,
        attempts: u32,
    },
}

impl CycleEnd {
    /// The queue that keeps the messages.
    pub(crate) fn keeper(self) -> Option<QueueId> {
        match self {
            Self::Dropped => None,
            Self::Kept { queue, .. } => Some(queue),
        }
    }

    /// Drops or keeps arriving messages. `queue` is their keeper, if they have one.
    pub(super) fn apply(
        self,
        queue: &mut Queue,
        run: ReadyRun,
        admission: Admission,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) {
        match self {
            Self::Dropped => queue.remove(Removed::Arriving(run, admission), Cause::Cycle, tables, ctx),
            Self::Kept { attempts, .. } => {
                queue.keep_from_cycle(ReadyRun { attempts, ..run }, admission, tables, ctx);
                ctx.receipt.record_taken(run.count);
            }
        }
    }
}

/// The death at a delivery limit for which dead letters must be kept, if their route to the queue forms a cycle.
pub(in crate::vhost) fn limit_in_cycle<'a>(
    dead_letters: &'a Block,
    queue: &Queue,
    ctx: &Context,
) -> Option<&'a Death> {
    let origin = dead_letters.origin.as_ref().filter(|_| ctx.version >= 3)?;

    origin.provenance.limit_in_cycle(queue.name())
}
