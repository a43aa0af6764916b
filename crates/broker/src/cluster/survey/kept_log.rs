//! Describes the part of a replica's log that a recovery keeps.

use super::{ClusterView, ReplicaReport};
use quorate_consensus::StartError;
use quorate_consensus::recovery::GroupRecovery;
use quorate_machine::VhostState;
use quorate_storage::GroupStorage;
use quorate_types::LogId;

/// A replica as of the last entry that a recovery keeps.
pub(crate) struct KeptLog {
    /// The caller adds whether the replica has lost writes, or differs.
    pub(crate) replica: ReplicaReport,
    /// `None` unless the replica belongs to the system group, and lists the nodes.
    pub(crate) view: Option<ClusterView>,
}

impl KeptLog {
    /// Replays the usable `part` of a `log`.
    ///
    /// # Errors
    /// If the disk fails, or the state cannot be read.
    pub(crate) async fn read(log: &GroupStorage, part: &GroupRecovery) -> Result<Self, StartError> {
        let state = part.newest_state().await?;
        let voters =
            part.voter_sets().await.map_err(|source| StartError::Storage { group: log.id(), source })?;

        // The replay needs the entries after the checkpoint, and the state needs its live blocks.
        let live_blocks = state.live_blocks();
        let is_needed = |index: &&u64| **index >= part.first_unapplied || live_blocks.contains(index);
        let replica = ReplicaReport {
            last: state.applied().unwrap_or(LogId { term: 0, index: part.last_index }),
            voters,
            catch_up_target: log.catch_up_target(),
            written: state.now(),
            damaged_entries: part.lost_blocks.iter().filter(is_needed).count() as u64,
            cut_entries: part.cut_entries,
            is_restoring: state.vhost().is_some_and(VhostState::is_restoring),
            ..ReplicaReport::default()
        };

        let view = state.system().filter(|system| !system.nodes().is_empty()).map(ClusterView::of);
        Ok(Self { replica, view })
    }
}
