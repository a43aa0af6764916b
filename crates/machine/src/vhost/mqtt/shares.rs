//! Counts the members of shared subscriptions.

use crate::vhost::SessionFilter;
use quorate_types::QueueName;
use quorate_types::mqtt::Qos;
use std::collections::BTreeMap;

/// The members of each shared subscription, by the name of its queue. Derived from the filters of the sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shares(BTreeMap<QueueName, Members>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Members {
    count: u64,
    /// Number of members that have subscribed with QoS 1.
    acknowledging: u64,
}

impl Shares {
    pub(super) fn contains(&self, queue: &QueueName) -> bool {
        self.0.contains_key(queue)
    }

    /// Whether a member has subscribed with QoS 1.
    pub(super) fn has_acknowledging_member(&self, queue: &QueueName) -> bool {
        self.0.get(queue).is_some_and(|members| members.acknowledging > 0)
    }

    /// Counts a member, if the filter is shared.
    pub(crate) fn join(&mut self, stored: &SessionFilter) {
        let Some(queue) = stored.filter.share_queue() else { return };
        let members = self.0.entry(queue).or_default();

        members.count += 1;
        members.acknowledging += u64::from(stored.options.qos > Qos::AtMostOnce);
    }

    /// Undoes [`Self::join`]. Returns the queue if that was its last member.
    pub(crate) fn leave(&mut self, stored: &SessionFilter) -> Option<QueueName> {
        let queue = stored.filter.share_queue()?;
        let members = self.0.get_mut(&queue)?;

        members.count -= 1;
        members.acknowledging -= u64::from(stored.options.qos > Qos::AtMostOnce);
        if members.count > 0 {
            return None;
        }

        self.0.remove(&queue);
        Some(queue)
    }
}
