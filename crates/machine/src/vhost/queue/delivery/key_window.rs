//! The key window: the ready runs at the head of a key-ordered queue, whose keys are indexed.
//!
//! An index of all keys would take hundreds of bytes for each waiting message. So a run enters the index only when a
//! consumer finds nothing to take among the earlier runs, and a queue without consumers indexes nothing. Until the
//! window is full, consumers are granted the same messages as with a complete index. When it is full, later keys wait.

use crate::context::Context;
use crate::rows::RowKey;
use crate::vhost::Queue;
use crate::vhost::queue::packed_runs::BY_BACKOFF;
use quorate_types::{ConsumerId, Limits, simulation};

impl Queue {
    /// Position of the first run that the consumer may be granted. Extends the window to find one. Each run that it has
    /// to pass uses one unit of the grant budget.
    pub(super) fn next_grantable_by_key(&mut self, consumer: ConsumerId, ctx: &mut Context) -> Option<u64> {
        if let Some(position) = self.keys.next_grantable(consumer) {
            return Some(position);
        }

        for (position, run) in self.ready.starting_from(self.keys_indexed_below) {
            if self.keys.ready_count() >= window_runs_max(&ctx.limits) {
                simulation::reached("key window full");
                return None;
            }

            self.keys.set_ready(run.label.key, position, true);
            self.keys_indexed_below = position + 1;
            ctx.touch(RowKey::Queue(self.id));

            let grantable = self.keys.next_grantable(consumer);
            if grantable.is_some() || !ctx.grant_budget.spend() {
                return grantable;
            }
        }

        None
    }

    /// Whether ready runs wait behind the window.
    pub(crate) fn has_runs_beyond_key_window(&self) -> bool {
        self.config.kind.has_sticky_keys() && self.keys.ready_count() < self.ready.len()
    }

    /// Whether the window has no room for the ready runs behind it.
    pub(crate) fn is_key_window_full(&self, limits: &Limits) -> bool {
        self.has_runs_beyond_key_window() && self.keys.ready_count() >= window_runs_max(limits)
    }

    /// Moves the end of the window back, if runs within it have become ready and have overfilled it.
    pub(crate) fn shrink_key_window(&mut self, ctx: &mut Context) {
        while self.keys.ready_count() > window_runs_max(&ctx.limits)
            && let Some((position, run)) = self.ready.last_before(self.keys_indexed_below)
        {
            self.keys.set_ready(run.label.key, position, false);
            self.keys_indexed_below = position;
            ctx.touch(RowKey::Queue(self.id));
        }
    }

    /// Indexes the keys of the ready runs in the window and of the runs in backoff, after their pages were loaded.
    pub(crate) fn index_loaded_keys(&mut self) {
        if !self.config.kind.has_sticky_keys() {
            return;
        }

        for (position, run) in
            self.ready.iter().take_while(|(position, _)| *position < self.keys_indexed_below)
        {
            self.keys.set_ready(run.label.key, position, true);
        }
        for (position, delayed) in self.delayed.ranked_in(BY_BACKOFF, 0) {
            self.keys.set_delayed(delayed.run.label.key, position, true);
        }
    }
}

fn window_runs_max(limits: &Limits) -> usize {
    limits.key_window_runs_max.max(1) as usize
}
