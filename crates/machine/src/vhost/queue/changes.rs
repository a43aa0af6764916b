//! Changes a queue's messages: runs of ready, leased and delayed messages, keyed by their first position.
//!
//! Every run enters the queue through [`Queue::put`] and leaves it through `finish_removal`. Both call
//! `account_for`, which keeps the counters and the indexes in step with the runs. Only [`Queue::put_ready`]
//! changes a run in place: it extends the run at its end, which affects no index.

use super::Queue;
use super::run::{Lease, QueuedRun, ReadyRun};
use crate::context::Context;
use crate::vhost::Removed;
use crate::vhost::sets::set_member;
use std::collections::btree_map::Entry;
use std::ops::Range;

/// The part of a lease that [`Queue::take_lease_part`] removed.
#[derive(Debug)]
pub(crate) struct LeasePart {
    pub(crate) position: u64,
    pub(crate) lease: Lease,
    /// The first position of the new lease for the messages after the removed part, if there are any.
    pub(crate) remainder_start: Option<u64>,
}

impl Queue {
    /// Adds a run and marks its row as changed. [`Self::put_ready`] also merges ready runs.
    pub(crate) fn put(&mut self, position: u64, queued: QueuedRun, ctx: &mut Context) {
        match queued {
            QueuedRun::Ready(run) => self.ready.insert(position, run, ctx),
            QueuedRun::Delayed(delayed) => self.delayed.insert(position, delayed, ctx),
            QueuedRun::Leased(lease) => {
                self.leases.insert(position, lease);
                ctx.touch(self.lease_page_key(position));
            }
        }

        self.account_for(position, queued, true);
        self.count_exempt(queued, true, ctx);
        if !queued.is_leased() {
            self.request_measurement(position, queued.messages().label, ctx);
        }
    }

    /// Adds ready messages at their positions, and merges them with adjacent runs where possible.
    pub(super) fn put_ready(&mut self, position: u64, mut run: ReadyRun, ctx: &mut Context) {
        let next_start = position + run.count;
        if next_start < self.next_position
            && let Some(next) = self.ready.get(next_start).map(|next| *next)
            && run.is_continued_by(&next)
        {
            self.take_from_run(next_start, (0, next.count), ctx);
            run.append(&next);
        }

        let previous = position.checked_sub(1).and_then(|last| self.ready.containing(last));
        if let Some((start, _)) = previous.filter(|(_, previous)| previous.is_continued_by(&run)) {
            self.ready.update(start, ctx, |previous| previous.append(&run));
            self.counters.ready += run.count;
            self.redeliveries.count(QueuedRun::Ready(run), true);
            self.count_exempt(QueuedRun::Ready(run), true, ctx);
            return;
        }

        self.put(position, QueuedRun::Ready(run), ctx);
        self.shrink_key_window(ctx);
    }

    /// Adds a lease without marking its row as changed.
    pub(super) fn load_lease(&mut self, position: u64, lease: Lease) {
        self.leases.insert(position, lease);
        self.account_for(position, QueuedRun::Leased(lease), true);
    }

    /// Removes and returns up to `count` messages that follow the first `skipped` of the ready or delayed run at
    /// `position`. The run must have more than `skipped` messages.
    pub(super) fn take_from_run(
        &mut self,
        position: u64,
        (skipped, count): (u64, u64),
        ctx: &mut Context,
    ) -> Option<ReadyRun> {
        let whole = if self.delayed.is_empty() || self.ready.get(position).is_some() {
            QueuedRun::Ready(self.ready.remove(position, ctx)?)
        } else {
            QueuedRun::Delayed(self.delayed.remove(position, ctx)?)
        };

        let count = count.min(whole.messages().count - skipped);
        self.finish_removal(position, whole, skipped..skipped + count, ctx);

        Some(whole.messages().part(skipped, count))
    }

    /// Takes the message at `offset` from the delayed run at `position`, and keeps the messages before and after it.
    pub(crate) fn take_scheduled(
        &mut self,
        position: u64,
        offset: u64,
        ctx: &mut Context,
    ) -> Option<Removed<'static>> {
        let skipped = offset - self.delayed.get(position)?.run.offset;
        let run = self.take_from_run(position, (skipped, 1), ctx)?;

        ctx.touch_queue(self.id);
        Some(Removed::Unleased(position + skipped, run))
    }

    /// Removes `count` messages starting at `position`. They must all belong to one ready or delayed run.
    pub(super) fn take_unleased(&mut self, (position, count): (u64, u64), ctx: &mut Context) {
        let ready = self.ready.containing(position).map(|(start, _)| start);
        let start = ready.or_else(|| self.delayed.containing(position).map(|(start, _)| start));

        if let Some(start) = start {
            self.take_from_run(start, (position - start, count), ctx);
        }
    }

    /// Removes the whole lease at `position`.
    pub(crate) fn take_lease(&mut self, position: u64, ctx: &mut Context) -> Option<LeasePart> {
        self.take_lease_part(position, (0, u64::MAX), ctx)
    }

    /// Removes the positions `first..=last` from the lease that starts at `position`. Its other messages stay leased.
    pub(super) fn take_lease_part(
        &mut self,
        position: u64,
        (first, last): (u64, u64),
        ctx: &mut Context,
    ) -> Option<LeasePart> {
        let Entry::Occupied(entry) = self.leases.entry(position) else { return None };
        let lease_end = position + entry.get().count;
        let begin = first.max(position);
        let end = last.saturating_add(1).min(lease_end);
        if begin >= end {
            return None;
        }

        let whole = entry.remove();
        ctx.touch(self.lease_page_key(position));
        self.finish_removal(position, QueuedRun::Leased(whole), begin - position..end - position, ctx);

        let lease = whole.part(begin - position, end - begin);
        Some(LeasePart { position: begin, lease, remainder_start: (end < lease_end).then_some(end) })
    }

    /// Accounts for a run that was taken out of its map, and puts back its messages outside `removed`. That range is
    /// relative to the start of the run.
    fn finish_removal(&mut self, position: u64, whole: QueuedRun, removed: Range<u64>, ctx: &mut Context) {
        self.account_for(position, whole, false);
        self.count_exempt(whole, false, ctx);

        for kept in [0..removed.start, removed.end..whole.messages().count] {
            if !kept.is_empty() {
                self.put(position + kept.start, whole.part(kept.start, kept.end - kept.start), ctx);
            }
        }
    }

    /// Updates the counters and the indexes for a run that was added or removed.
    fn account_for(&mut self, position: u64, queued: QueuedRun, is_added: bool) {
        let ReadyRun { count, attempts, label, .. } = queued.messages();
        let has_sticky_keys = self.config.kind.has_sticky_keys();
        self.redeliveries.count(queued, is_added);

        let counter = match queued {
            QueuedRun::Ready(_) => {
                if has_sticky_keys && position < self.keys_indexed_below {
                    self.keys.set_ready(label.key, position, is_added);
                }
                &mut self.counters.ready
            }
            QueuedRun::Leased(lease) => {
                let bytes = label.bytes_of(count);
                self.leased_bytes = if is_added {
                    self.leased_bytes.wrapping_add(bytes)
                } else {
                    self.leased_bytes.wrapping_sub(bytes)
                };
                if let Some(renewed_at) = lease.renewed_at {
                    set_member(&mut self.lease_renewals, (renewed_at, position), is_added);
                }
                if has_sticky_keys {
                    self.keys.set_leased(label.key, position, is_added.then_some(lease.consumer));
                }
                &mut self.counters.leased
            }
            QueuedRun::Delayed(_) => {
                if has_sticky_keys && attempts > 0 {
                    self.keys.set_delayed(label.key, position, is_added);
                }
                &mut self.counters.delayed
            }
        };

        *counter = if is_added { counter.saturating_add(count) } else { *counter - count };
    }
}
