//! Marks the queues that have no consumer because their link is blocked or paused.

use crate::admin::link_admin::LinkAdmin;
use crate::vhost::links::{LinkReport, LinkState};
use quorate_wire::v1;
use std::collections::BTreeSet;

/// The names of the queues of one virtual host whose links do not run.
#[derive(Default)]
pub(crate) struct StoppedLinks {
    blocked: BTreeSet<String>,
    paused: BTreeSet<String>,
}

impl StoppedLinks {
    pub(crate) fn new(reports: Vec<LinkReport>) -> Self {
        let mut stopped = Self::default();

        for LinkReport { status, .. } in reports {
            match status.state {
                LinkState::Blocked => stopped.blocked.extend(status.ends.local_queue),
                LinkState::Paused => stopped.paused.extend(status.ends.local_queue),
                LinkState::Starting | LinkState::Running | LinkState::Waiting | LinkState::Finished => {}
            }
        }
        stopped
    }

    pub(crate) fn mark(&self, queue: &mut v1::QueueStats) {
        if let Some(health) = queue.health.as_mut().filter(|_| queue.consumers == 0) {
            health.has_blocked_link = self.blocked.contains(&queue.name);
            health.has_paused_link = self.paused.contains(&queue.name);
        }
    }
}

/// Marks the queues of a virtual host. Their descriptions are useful without the marks, so a failure is ignored.
pub(crate) async fn mark_queues(links: &LinkAdmin, vhost: &str, queues: &mut [v1::Queue]) {
    if queues.iter().all(|queue| queue.stats().consumers > 0) {
        return;
    }

    let Ok(group) = links.gateway.group_of(vhost).await else { return };
    let stopped = StoppedLinks::new(Box::pin(links.reports(group)).await);

    for stats in queues.iter_mut().filter_map(|queue| queue.stats.as_mut()) {
        stopped.mark(stats);
    }
}
