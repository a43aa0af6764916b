//! The tick operation, which expires idle sessions and runs the timer tasks that are due.
//!
//! The state machine has no clock of its own, so the leader proposes a tick whenever a deadline has passed.

use crate::context::Context;
use crate::machine::Machine;
use crate::op::applied::{Answer, Reply};

impl Machine {
    /// Expires client and producer sessions first. Each uses one unit of the entry's work budget.
    pub(crate) fn tick(&mut self, ctx: &mut Context) -> Reply {
        while let Some(session) = self.sessions.first_expired(ctx.now) {
            if !ctx.spend() {
                return Ok(Answer::Done);
            }
            if self.sessions.is_overdue_producer(session, ctx.now) {
                self.sessions.renew(session, ctx.now, &mut ctx.dirty);
            } else {
                self.sessions.end(session, &mut ctx.dirty);
            }
        }
        if let Some(vhost) = self.vhost_mut() {
            vhost.tick(ctx);
        }
        if let Some(system) = self.system_mut() {
            system.tick(ctx);
        }
        Ok(Answer::Done)
    }
}
