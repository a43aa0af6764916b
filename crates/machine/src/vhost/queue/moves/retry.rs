//! Tries waiting dead letters again after their routes may have changed. One *pass* tries each of them once, oldest first.

use crate::context::Context;
use crate::message::provenance::Address;
use crate::paged::Keyed;
use crate::vhost::{DeadLetters, DeadRun, MoveState, Queue};
use quorate_types::QueueId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;

/// A change restarts the pass, so that no message overtakes an older one. After this many restarts the pass is finished first,
/// because constant changes would otherwise block the newer messages forever.
const RESTARTS_MAX: u8 = 16;

/// The retries of one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retry {
    /// The addresses with which dead letters have waited, since none was waiting.
    addresses: BTreeSet<Address>,
    /// The numbers that the current pass has not tried yet.
    untried: Range<u64>,
    restarts: u8,
}

impl DeadLetters {
    /// Whether the leader has work here, even if all destinations stay full.
    pub(crate) fn has_pending(&self) -> bool {
        self.pending.messages > 0 || self.untried_runs().next().is_some()
    }

    /// The rest of the current pass.
    pub(crate) fn untried_runs(&self) -> impl Iterator<Item = Keyed<'_, DeadRun>> {
        self.moving_in(self.retry.untried.clone())
    }

    pub(crate) fn start_retry(&mut self) {
        if self.waiting.messages == 0 {
            return;
        }

        self.retry.restarts = self.retry.restarts.saturating_add((self.retry.untried.start > 0).into());
        if self.retry.restarts <= RESTARTS_MAX {
            self.retry.untried = 0..self.next_number;
        }
    }

    /// Records an attempt to move the next dead letters, up to the number `end`.
    pub(super) fn record_attempt(&mut self, end: u64) {
        self.retry.untried.start = end.min(self.retry.untried.end);
    }

    /// Asks for a retry when the routes of this address change.
    pub(super) fn watch(&mut self, address: &Address) {
        self.retry.addresses.insert(address.clone());
    }

    /// The addresses whose routes decide whether a retry can succeed.
    pub(crate) fn watched_addresses(&self) -> impl Iterator<Item = &Address> {
        self.retry.addresses.iter()
    }

    /// Whether a change to the bindings of these queues can end a wait.
    pub(crate) fn depend_on(&self, rebound: &BTreeSet<QueueId>) -> bool {
        self.has(MoveState::Unrouted) || self.awaited_queues().any(|id| rebound.contains(&id))
    }

    /// Ends a pass that is complete, and begins the next if that had to wait.
    pub(crate) fn resume_retries(&mut self) {
        if self.waiting.messages == 0 {
            self.retry = Retry::default();
        } else if self.untried_runs().next().is_none() {
            let was_postponed = std::mem::take(&mut self.retry.restarts) > RESTARTS_MAX;
            self.retry.untried = 0..if was_postponed { self.next_number } else { 0 };
        }
    }
}

impl Queue {
    /// Starts a pass, because the routes of the waiting dead letters may have changed.
    pub(crate) fn retry_moves(&mut self, ctx: &mut Context) {
        self.dead_letters.start_retry();
        ctx.touch_queue(self.id);
    }
}
