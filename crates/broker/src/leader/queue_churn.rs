//! Counts the queues that are created and deleted while this node leads their group.
//!
//! The totals of a group cannot be reported as they are, because the counters of a node would jump whenever a leadership moves.

use crate::observe::metrics::DataMetrics;
use crate::observe::metrics::rabbitmq::Churn;
use quorate_consensus::Group;

/// Adds the changes of one group to the node's metrics, for the last time when it is dropped.
pub(super) struct QueueChurn<'a> {
    metrics: &'a DataMetrics,
    group: &'a Group,
    counted: Churn,
}

impl<'a> QueueChurn<'a> {
    pub(super) fn new(metrics: &'a DataMetrics, group: &'a Group) -> Self {
        Self { metrics, group, counted: totals_of(group) }
    }

    pub(super) fn update(&mut self) {
        let totals = totals_of(self.group);
        let mut sum = self.metrics.queue_churn.lock();

        sum.opened += totals.opened.saturating_sub(self.counted.opened);
        sum.closed += totals.closed.saturating_sub(self.counted.closed);
        self.counted = totals;
    }
}

impl Drop for QueueChurn<'_> {
    fn drop(&mut self) {
        self.update();
    }
}

fn totals_of(group: &Group) -> Churn {
    let totals = group.read(|machine| {
        machine.vhost().map(|state| Churn { opened: state.queues_created(), closed: state.queues_deleted() })
    });
    totals.unwrap_or_default()
}
