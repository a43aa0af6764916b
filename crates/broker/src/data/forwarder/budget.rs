//! The limits on the memory of a forwarder's unanswered operations.

use super::handle::{ForwarderOptions, Operation, Reservation};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The fixed memory overhead in bytes that is counted for each operation, in addition to its contents and payloads.
const OP_OVERHEAD_BYTES: usize = 256;

/// The byte budgets that the operations of one forwarder count against.
#[derive(Clone)]
pub(super) struct Budget {
    group: Arc<Semaphore>,
    /// Shared by all forwarders.
    node: Arc<Semaphore>,
    /// Limits callers that wait for room to half of the group's bytes and operations. They would otherwise take all
    /// room as soon as it is freed, and callers that do not wait would always be refused.
    waiting: Arc<Semaphore>,
    waiting_bytes_max: usize,
    /// The least that an operation takes from `waiting`. This limits the number of small operations.
    waiting_op_bytes_min: usize,
}

/// An operation's shares of the budgets. Dropping it returns them.
pub(super) struct Permits {
    _group: OwnedSemaphorePermit,
    _node: OwnedSemaphorePermit,
    _waiting: Option<OwnedSemaphorePermit>,
    _reservation: Reservation,
}

impl Permits {
    pub(super) fn with_reservation(self, reservation: Reservation) -> Self {
        Self { _reservation: reservation, ..self }
    }
}

impl Budget {
    pub(super) fn new(options: &ForwarderOptions, node: Arc<Semaphore>) -> Self {
        let waiting_bytes_max = options.bytes_max / 2;

        Self {
            group: Arc::new(Semaphore::new(options.bytes_max)),
            node,
            waiting: Arc::new(Semaphore::new(waiting_bytes_max)),
            waiting_bytes_max,
            waiting_op_bytes_min: options.bytes_max / options.ops_max,
        }
    }

    /// Takes the shares of an operation. Returns `None` if a budget is used up.
    pub(super) fn try_acquire(&self, operation: &Operation) -> Option<Permits> {
        let bytes = permit_count(memory_bytes(operation));

        Some(Permits {
            _group: Arc::clone(&self.group).try_acquire_many_owned(bytes).ok()?,
            _node: Arc::clone(&self.node).try_acquire_many_owned(bytes).ok()?,
            _waiting: None,
            _reservation: Reservation::default(),
        })
    }

    /// Waits for the shares of an operation. Callers are served in the order of their arrival. Returns `None` if a
    /// budget was closed.
    pub(super) async fn acquire(&self, operation: &Operation) -> Option<Permits> {
        let bytes = memory_bytes(operation);
        let waiting_bytes = bytes.max(self.waiting_op_bytes_min).min(self.waiting_bytes_max);

        let waiting = Arc::clone(&self.waiting).acquire_many_owned(permit_count(waiting_bytes)).await.ok()?;
        let group = Arc::clone(&self.group).acquire_many_owned(permit_count(bytes)).await.ok()?;
        let node = Arc::clone(&self.node).acquire_many_owned(permit_count(bytes)).await.ok()?;

        Some(Permits {
            _group: group,
            _node: node,
            _waiting: Some(waiting),
            _reservation: Reservation::default(),
        })
    }
}

fn memory_bytes(operation: &Operation) -> usize {
    operation.fragment.len() + operation.op.heap_bytes() + OP_OVERHEAD_BYTES
}

fn permit_count(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}
