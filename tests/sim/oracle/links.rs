//! Invariant: links between Quorate ends move each message exactly once, and in order.
//!
//! The messages pass a chain of links. Another queue receives a copy of each message that enters the chain.

use super::Violation;
use quorate_machine::VhostState;
use quorate_topology::is_link_queue;

const NAME: &str = "links";

/// The number of messages that the last link moves before it deletes itself. A prime, so that few wrong counts are a multiple of it.
pub(crate) const COUNT: usize = 37;

/// The progress of the links' workload. It survives crashes of the client host.
#[derive(Default)]
pub(crate) struct LinkChecker {
    /// Whether the run has links.
    pub(crate) is_required: bool,
    pub(crate) is_set_up: bool,
    pub(crate) is_checked: bool,
    pub(crate) last_number: u64,
}

/// The bodies of the messages in three queues, in the order of each queue.
pub(crate) struct ChainContents {
    /// The messages that entered the chain.
    pub(crate) entered: Vec<String>,
    /// The messages that the last link has moved.
    pub(crate) counted: Vec<String>,
    /// The messages that it has left in its source.
    pub(crate) rest: Vec<String>,
}

impl LinkChecker {
    pub(super) fn pending_work(&self, vhost: &VhostState) -> Option<String> {
        if self.is_required && !self.is_checked {
            let queues =
                vhost.queues().into_iter().filter(|queue| queue.stats.name.as_str().starts_with("link-"));
            let counts = queues
                .map(|queue| (queue.stats.name, queue.stats.counters.ready, queue.stats.counters.leased));
            return Some(format!("the links have not moved all messages: {:?}", Vec::from_iter(counts)));
        }

        let is_running = vhost
            .queues()
            .iter()
            .any(|queue| is_link_queue(queue.stats.name.as_str()) && queue.stats.consumers > 0);
        (is_running || !vhost.links().is_empty()).then(|| "a deleted link still runs".to_owned())
    }
}

impl ChainContents {
    pub(crate) fn check(&self) -> Result<(), Violation> {
        let Self { entered, counted, rest } = self;
        let arrived = Vec::from_iter(counted.iter().chain(rest));

        if let Some(index) =
            (0..entered.len().max(arrived.len())).find(|at| entered.get(*at) != arrived.get(*at).copied())
        {
            let detail = format!(
                "message {index} of {} should be {:?}, but is {:?} of {}",
                entered.len(),
                entered.get(index),
                arrived.get(index),
                arrived.len()
            );
            return Err(Violation::new(NAME, detail));
        }

        // A request that the network has delayed can define the link again after it has finished.
        if !rest.is_empty() && (counted.is_empty() || !counted.len().is_multiple_of(COUNT)) {
            return Err(Violation::new(
                NAME,
                format!("a link moved {} messages instead of {COUNT}", counted.len()),
            ));
        }
        Ok(())
    }
}
