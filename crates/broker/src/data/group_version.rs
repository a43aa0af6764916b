//! Keeps operations out of the log of a group whose [version](Machine::version) lacks them.
//!
//! The node that submits an operation checks it, because the leader may run an older release that cannot even decode it. The
//! local replica may lag, but a version only rises. So an operation that passes follows the raise in the log.

use quorate_consensus::Group;
use quorate_machine::{Machine, Op};
use quorate_types::{Reason, Refusal};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The version of a group's local replica. Cheap to clone.
#[derive(Clone)]
pub(crate) struct GroupVersion {
    group: Group,
    /// Saves the lock of the state machine, except during an upgrade.
    is_newest: Arc<AtomicBool>,
}

impl GroupVersion {
    pub(crate) fn new(group: Group) -> Self {
        Self { group, is_newest: Arc::default() }
    }

    pub(crate) fn get(&self) -> u32 {
        if self.is_newest.load(Ordering::Relaxed) {
            return Machine::VERSION;
        }

        let version = self.group.read(Machine::version);
        self.is_newest.fetch_or(version == Machine::VERSION, Ordering::Relaxed);
        version
    }
}

/// Checks that a group at `version` has an operation.
///
/// # Errors
/// `UPGRADING` if the operation is newer.
pub(crate) fn check_supported(op: &Op, version: u32) -> Result<(), Refusal> {
    if version == Machine::VERSION || op.since() <= version {
        return Ok(());
    }
    Err(upgrading("this request uses a feature of a newer release"))
}

/// The refusal of something that needs the end of an upgrade.
pub(crate) fn upgrading(cause: &str) -> Refusal {
    let text =
        format!("{cause}: upgrade all nodes first. `quorate cluster status` names the nodes that are behind");

    Refusal::new(Reason::Upgrading, text)
}
