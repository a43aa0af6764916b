//! Tracks whether a caller is waiting for this node to be *drained*: relieved of its clients and leaderships, so that
//! it can be stopped safely.
//!
//! The node says in its status report whether a caller is waiting. When all nodes of a cluster are stopped together,
//! each node can then see that the others are waiting as well, and that there is no majority left to protect.

use parking_lot::Mutex;
use tokio::time::Instant;

/// The prefix of `Node.not_ready_reason` in the cluster status while a caller is waiting for that node to be drained.
pub const WAITING_TO_DRAIN: &str = "waiting to be drained";

/// The time until which a caller counts as waiting.
#[derive(Debug, Default)]
pub(crate) struct DrainWait(Mutex<Option<Instant>>);

impl DrainWait {
    /// Records that a caller waits until this time. `None` ends the wait.
    pub(crate) fn set(&self, until: Option<Instant>) {
        *self.0.lock() = until;
    }

    /// The text for the node's report: [`WAITING_TO_DRAIN`] while a caller waits, then the reason why the node is not ready.
    pub(crate) fn describe(&self, unready: Option<String>) -> String {
        let until = *self.0.lock();
        let is_waiting = until.is_some_and(|until| Instant::now() < until);
        match unready {
            Some(reason) if is_waiting => format!("{WAITING_TO_DRAIN}; {reason}"),
            None if is_waiting => WAITING_TO_DRAIN.to_owned(),
            unready => unready.unwrap_or_default(),
        }
    }
}
