//! Pauses and resumes queues.
//!
//! A pause only stops new leases. Routing, settlements, timeouts and backlog limits work as before.

use crate::context::Context;
use crate::op::applied::{Answer, Reply};
use crate::vhost::{Pause, VhostState};
use quorate_types::{QueueName, UserName};

impl VhostState {
    /// Pauses or resumes a queue.
    ///
    /// A queue that is already paused keeps the user and the time of its first pause. After a resume, the ready
    /// messages are granted at the end of this log entry, and in later ticks if they exceed the entry's grant budget.
    pub(crate) fn set_paused(
        &mut self,
        name: &QueueName,
        paused: bool,
        user: Option<&UserName>,
        ctx: &mut Context,
    ) -> Reply {
        let id = self.queue_id(name)?;

        if let Some(queue) = self.queues.get_mut(&id)
            && queue.pause.is_some() != paused
        {
            queue.pause = paused.then(|| Pause { user: user.cloned(), at: ctx.now });
            ctx.touch_queue(id);
        }
        Ok(Answer::Done)
    }
}
