//! Leases a burst beyond the send windows of a queue's consumers, if the queue would otherwise drop or refuse its messages.
//!
//! A backlog that the queue can keep never stretches a window, so it stays available to other consumers.

use crate::context::Context;
use crate::op::WindowSize;
use crate::vhost::{Consumers, Queue, Tables};
use quorate_types::{Limits, simulation};

/// All bursts of a virtual host may have as many leases as this many of the largest windows: 192,000, which take 73 MiB. Paused
/// subscribers could otherwise fill the memory before their nodes close their windows.
const WINDOWS_MAX: u64 = 6;

impl Queue {
    /// Leases the ready messages to the consumers that have credit and a full window, and that take bursts.
    pub(crate) fn grant_burst(&mut self, tables: &mut Tables<'_>, ctx: &mut Context) {
        if ctx.version < 3 || self.counters.ready == 0 || self.with_full_window.is_empty() {
            return;
        }

        let leases_left =
            *ctx.burst_leases_left.get_or_insert_with(|| free_leases(tables.consumers, &ctx.limits));
        let share = leases_left / self.with_full_window.len() as u64;

        let mut stretched = Vec::new();
        for id in self.with_full_window.clone() {
            if let Some(consumer) = tables.consumers.get_mut(&id)
                && let Some(bounds) = consumer.send_window.stretch(share, &ctx.limits)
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
