//! Whether this node serves clients. It does not while it is drained, while it stops, and as a standby.

use parking_lot::Mutex;
use quorate_types::{Reason, Refusal};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio_util::sync::CancellationToken;

/// Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Serving(Arc<State>);

#[derive(Default)]
struct State {
    /// Cancelled while the node does not serve clients. Replaced by a new token when it resumes.
    draining: Mutex<CancellationToken>,
    is_shutting_down: AtomicBool,
    /// Follows the system group, and is cheaper to read for each operation.
    is_standby: AtomicBool,
    /// Each connection that a drain waits for holds a clone.
    connections: Arc<()>,
}

impl Serving {
    /// # Errors
    /// `UNAVAILABLE` if the node is draining or stopping, or is a standby.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        if self.is_draining() {
            return Err(self.unavailable("use another node"));
        }
        if self.is_standby() {
            let text = "the node is a standby, which serves no applications: use another node";
            return Err(Refusal::new(Reason::Unavailable, text));
        }
        Ok(())
    }

    pub(crate) fn unavailable(&self, what_to_do: &str) -> Refusal {
        let why = if self.is_shutting_down() { "is stopping" } else { "is being drained" };
        Refusal::new(Reason::Unavailable, format!("the node {why}: {what_to_do}"))
    }

    /// A token that is cancelled when the node is drained or shuts down.
    pub(crate) fn draining(&self) -> CancellationToken {
        self.0.draining.lock().clone()
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.0.draining.lock().is_cancelled()
    }

    /// Serves clients again, unless the node is shutting down.
    pub(crate) fn resume(&self) {
        let mut draining = self.0.draining.lock();
        if draining.is_cancelled() && !self.is_shutting_down() {
            *draining = CancellationToken::new();
        }
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.0.is_shutting_down.load(Ordering::Relaxed)
    }

    /// From then on, [`Self::resume`] has no effect.
    pub(crate) fn begin_shutdown(&self) {
        self.0.is_shutting_down.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_standby(&self) -> bool {
        self.0.is_standby.load(Ordering::Relaxed)
    }

    pub(crate) fn set_standby(&self, is_standby: bool) {
        self.0.is_standby.store(is_standby, Ordering::Relaxed);
    }

    /// Makes a drain give a connection the time to close in order, until the result is dropped.
    pub(crate) fn count_connection(&self) -> Arc<()> {
        Arc::clone(&self.0.connections)
    }

    pub(crate) fn has_connections(&self) -> bool {
        Arc::strong_count(&self.0.connections) > 1
    }
}
