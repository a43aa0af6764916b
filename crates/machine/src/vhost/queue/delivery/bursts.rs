//! Leases a burst beyond the send windows of a queue's consumers, if the queue would otherwise drop, refuse or expire its messages.
//!
//! Only that number of messages is leased. So the backlog that the queue can keep stays available to other consumers.

use super::send_window::Stretch;
use crate::context::Context;
use crate::op::WindowSize;
use crate::vhost::{Consumers, Queue, ReadyRun, Tables};
use quorate_types::{Limits, Millis, simulation};
use std::time::Duration;

/// All bursts of a virtual host may have as many leases as this many of the largest windows: 192,000, which take 73 MiB. Paused
/// subscribers could otherwise fill the memory before their nodes close their windows.
const WINDOWS_MAX: u64 = 6;

/// A message with at most this time to live can expire while a full window waits for its next report.
const SHORT_TTL: Duration = Duration::from_millis(250);

impl Queue {
    /// Leases the messages that the backlog limit would evict.
    pub(crate) fn grant_excess(&mut self, tables: &mut Tables<'_>, ctx: &mut Context) {
        while let Some((messages, bytes)) = self.excess() {
            let average_bytes = self.counted_bytes() / self.counted_messages().max(1);
            let wanted = messages.max(bytes.div_ceil(average_bytes.max(1)));

            if !self.grant_burst(wanted, tables, ctx) {
                return;
            }
        }
    }

    /// Counts arriving messages that cannot wait, for [`Self::grant_short_lived`].
    pub(crate) fn count_short_lived(&self, run: &ReadyRun, ctx: &mut Context) {
        if run.label.expires != Millis::default() && run.label.expires <= ctx.now.after(SHORT_TTL) {
            *ctx.short_lived.entry(self.id).or_default() += run.count;
        }
    }

    /// Leases as many messages as have just arrived with a short time to live.
    pub(crate) fn grant_short_lived(&mut self, tables: &mut Tables<'_>, ctx: &mut Context) {
        if let Some(count) = ctx.short_lived.remove(&self.id) {
            self.grant_burst(count, tables, ctx);
        }
    }

    /// Leases about `wanted` ready messages to the consumers that have credit and a full window, and that take bursts. Returns
    /// whether it has leased any.
    pub(crate) fn grant_burst(&mut self, wanted: u64, tables: &mut Tables<'_>, ctx: &mut Context) -> bool {
        if ctx.version < 3 || self.counters.ready == 0 || self.with_full_window.is_empty() {
            return false;
        }

        let leases_left =
            *ctx.burst_leases_left.get_or_insert_with(|| free_leases(tables.consumers, &ctx.limits));
        let consumer_count = self.with_full_window.len() as u64;
        let stretch =
            Stretch { wanted: wanted.div_ceil(consumer_count), leases_max: leases_left / consumer_count };

        let mut stretched = Vec::new();
        for id in self.with_full_window.clone() {
            if let Some(consumer) = tables.consumers.get_mut(&id)
                && let Some(bounds) = consumer.send_window.stretch(stretch, &ctx.limits)
            {
                self.update_credit_of(consumer);
                stretched.push((id, bounds));
            }
        }

        let leases_before = self.leases.len();
        self.grant(tables.consumers, tables.topics, ctx);

        for (id, bounds) in stretched {
            if let Some(consumer) = tables.consumers.get_mut(&id) {
                consumer.send_window.relax(bounds);
                self.update_credit_of(consumer);
            }
        }

        let new_leases = (self.leases.len() - leases_before) as u64;
        if new_leases > 0 {
            simulation::reached("burst leased beyond a send window");
            ctx.burst_leases_left = Some(leases_left.saturating_sub(new_leases));
        }
        new_leases > 0
    }
}

/// Number of further leases that bursts may create in a virtual host.
fn free_leases(consumers: &Consumers, limits: &Limits) -> u64 {
    let first_window = u64::from(WindowSize::first(limits).messages);
    let used = consumers.values().map(|consumer| {
        let beyond_first_window = consumer.send_window.unsent().saturating_sub(first_window);
        beyond_first_window.min(consumer.lease_starts.len() as u64)
    });

    (WINDOWS_MAX * u64::from(limits.unsent_messages_max)).saturating_sub(used.sum())
}
