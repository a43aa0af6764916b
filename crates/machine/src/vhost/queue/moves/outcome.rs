//! The two outcomes of an attempt to move dead letters: they wait in their queue, or they leave it.

use crate::context::Context;
use crate::expected::Expected;
use crate::message::cause::Cause;
use crate::vhost::{DeadRun, Destination, Queue, Tables};

impl Queue {
    /// Lets dead letters wait that could not move to `destination`. `dead` replaces those from `number` on, and has their new state.
    pub(crate) fn hold_dead_letters(
        &mut self,
        number: u64,
        dead: DeadRun,
        destination: Destination,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) -> Option<()> {
        self.dead_letters.record_attempt(number + dead.run.count);
        self.dead_letters.watch(&destination.address);
        self.take_dead_letters(number, dead.run.count, tables, ctx).expected()?;

        self.put_dead_letters(number, DeadRun { destination: Some(destination), ..dead }, tables, ctx);
        Some(())
    }

    /// Removes `count` dead letters from `number` on after their move. The receipt decides their causes.
    pub(crate) fn finish_move(
        &mut self,
        number: u64,
        count: u64,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) {
        let taken = ctx.receipt.taken.min(count);
        self.dead_letters.record_attempt(number + count);

        self.remove_dead_letters(number, taken, Cause::Moved, tables, ctx);
        self.remove_dead_letters(number + taken, count - taken, Cause::NotTaken, tables, ctx);
    }
}
