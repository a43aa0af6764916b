//! The oracle's own rule for dead-letter cycles.

use super::snapshot::{QueueContent, QueuedCopy};
use quorate_machine::{DeathReason, PeekedState};
use quorate_topology::QueueType;

/// The queues in which a dead letter has died since its last rejection or delayed retry, newest first, with the reasons.
#[derive(Default)]
pub(super) struct Cycle<'a>(Vec<(&'a str, DeathReason)>);

impl<'a> Cycle<'a> {
    /// The cycle of a message that leaves `queue`.
    pub(super) fn of(queue: &'a QueueContent, copy: &'a QueuedCopy) -> Self {
        Self::new(queue, copy, queue.view.config.queue_type == QueueType::Delay)
    }

    /// The same after a topic has delayed the message.
    pub(super) fn after_delay(queue: &'a QueueContent, copy: &'a QueuedCopy) -> Self {
        Self::new(queue, copy, true)
    }

    fn new(queue: &'a QueueContent, copy: &'a QueuedCopy, is_delayed: bool) -> Self {
        let earlier = &copy.stored.deaths;
        let mut deaths = Vec::from_iter(
            earlier.iter().map(|death| (death.queue.as_str(), death.reason, death.was_delayed)),
        );
        if let PeekedState::Dead { reason, .. } = copy.state
            && queue.view.config.queue_type != QueueType::Delay
        {
            deaths.retain(|other| (other.0, other.1) != (queue.view.stats.name.as_str(), reason));
            deaths.insert(0, (queue.view.stats.name.as_str(), reason, false));
        }

        let automatic = deaths.into_iter().enumerate().map_while(|(index, (name, reason, was_delayed))| {
            let has_delay = was_delayed || (index == 0 && is_delayed);
            let is_retry = reason == DeathReason::Rejected || has_delay;
            (!is_retry).then_some((name, reason))
        });
        Self(automatic.collect())
    }

    pub(super) fn contains(&self, queue: &QueueContent) -> bool {
        self.position(queue).is_some()
    }

    /// The queue whose delivery limit the message has reached since it last entered `queue`. It must keep the message.
    pub(super) fn limit_since(&self, queue: &QueueContent) -> Option<&'a str> {
        let recent = &self.0[..=self.position(queue)?];

        recent.iter().find(|(_, reason)| *reason == DeathReason::MaxAttempts).map(|(name, _)| *name)
    }

    fn position(&self, queue: &QueueContent) -> Option<usize> {
        self.0.iter().position(|(name, _)| *name == queue.view.stats.name.as_str())
    }
}
