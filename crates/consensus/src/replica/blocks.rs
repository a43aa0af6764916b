//! Compares the blocks on disk with the blocks that the state machine needs, before a replica starts.

use crate::codec;
use quorate_machine::{Effect, Machine, entry};
use quorate_storage::{GroupStorage, StorageError};
use quorate_types::{LogId, simulation};
use std::collections::BTreeSet;

/// The result of [`check`].
#[derive(Default)]
pub(super) struct Findings {
    /// The stored blocks that the state machine no longer needs. They remain if the node stopped while a transfer or a backup was
    /// delaying their release.
    pub(super) orphans: Vec<u64>,
    /// The entry that drops the last missing block. It is committed, because storage has lost no segment, and only a checkpoint
    /// releases a block.
    pub(super) committed: Option<LogId>,
}

/// Compares the blocks.
///
/// # Errors
/// Fatal, if a block that the state machine needs is missing. The replica must not vote as if it had a copy.
pub(super) async fn check(storage: &GroupStorage, machine: &Machine) -> Result<Findings, StorageError> {
    let Some(applied) = machine.applied() else { return Ok(Findings::default()) };
    let mut missing = BTreeSet::from_iter(machine.live_blocks());
    let mut orphans = Vec::new();
    let mut committed = None;

    for (index, _) in storage.held_blocks(applied.index) {
        if !missing.remove(&index) && index <= applied.index {
            orphans.push(index);
        }
    }

    if !missing.is_empty() && !simulation::bug_enabled("overlook missing blocks") {
        committed = remove_dropped_later(storage, machine.clone(), applied.index + 1, &mut missing).await?;
        if let Some(index) = missing.first() {
            return Err(storage.report_missing_block(*index).await);
        }
    }
    Ok(Findings { orphans, committed })
}

/// Rows that were rebuilt from a snapshot refer to blocks that later entries have dropped. This finds them by applying the log
/// from index `next` on. Returns the last entry that it has applied.
async fn remove_dropped_later(
    storage: &GroupStorage,
    mut machine: Machine,
    mut next: u64,
    blocks: &mut BTreeSet<u64>,
) -> Result<Option<LogId>, StorageError> {
    while !blocks.is_empty()
        && let Some(record) = storage.read(next, next + 1, usize::MAX).await?.pop()
    {
        next += 1;
        let Some(Ok(batch)) = codec::extract_batch(record.bytes).map(entry::decode) else {
            machine.skip(record.id);
            continue;
        };

        for effect in machine.apply(record.id, &batch).effects {
            if let Effect::DropBlock { index } = effect {
                blocks.remove(&index);
            }
        }
    }
    Ok(machine.applied())
}
