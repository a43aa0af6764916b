//! Lets openraft apply committed entries, and build and install snapshots: implements its state machine traits on a
//! [`Replica`], this node's copy of one group's state.
//!
//! The state is stored as rows. A snapshot is a file with all rows, and an [`Image`] holds those rows in
//! memory.

use crate::blocking::{LONG_TIME, run_blocking};
use crate::codec;
use crate::replica::{Image, Replica};
use crate::type_config::{RaftLogId, SnapshotMeta, StoredMembership, TypeConfig, log_id, raft_log_id};
use futures::{Stream, TryStreamExt};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::SnapshotOf;
use std::io;
use std::sync::Arc;
use tokio::time::Instant;

/// Entries between two yields to the scheduler: a replay of the whole log must not starve heartbeats on a runtime with
/// one thread.
const YIELD_ENTRIES: usize = 64;

/// After a slow entry, this many are applied with [`run_blocking`]. Small entries often come between the slow ones.
const SLOW_ENTRIES: u32 = 8;

/// Applies committed entries. Owned by openraft's worker task, so its methods never run concurrently. A clone builds each
/// snapshot.
#[derive(Clone)]
pub(crate) struct StateMachine {
    pub(crate) replica: Arc<Replica>,
    /// How many of the next entries are expected to take long, because a recent one did.
    slow_entries: u32,
}

impl StateMachine {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        Self { replica, slow_entries: 0 }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Arc<Image>;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, StoredMembership)> {
        let (applied, membership) = self.replica.applied_state();
        Ok((applied.map(raft_log_id), membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut since_yield = 0;
        while let Some((entry, responder)) = entries.try_next().await? {
            // An entry has a responder only on the node that proposed it.
            let apply = || {
                self.replica.apply(entry, |replies| {
                    if let Some(responder) = responder {
                        responder.send(replies);
                    }
                })
            };

            let started_at = Instant::now();
            if self.slow_entries > 0 {
                run_blocking(apply)?
            } else {
                apply()?
            }
            self.slow_entries = if started_at.elapsed() > LONG_TIME {
                SLOW_ENTRIES
            } else {
                self.slow_entries.saturating_sub(1)
            };

            since_yield += 1;
            if since_yield == YIELD_ENTRIES {
                since_yield = 0;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.replica.begin_snapshot();
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, image: Arc<Image>) -> io::Result<()> {
        self.replica.install(meta, image).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, Arc<Image>>>> {
        let current = self.replica.current_snapshot();
        Ok(current.map(|(meta, snapshot)| openraft::Snapshot { meta, snapshot }))
    }
}

/// Reads the state and writes it to a snapshot file, while entries continue to be applied.
impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = Arc<Image>;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, Arc<Image>>> {
        // The order matters: sync the checkpoint, sync the snapshot file, then return to openraft. Only then may the
        // log be purged.
        let (meta, rows) = self.replica.read_state().await?;
        // openraft uses the rows only during startup, and there may be many.
        let startup_rows = if self.replica.is_running() { Vec::new() } else { rows.clone() };
        let snapshot = Arc::new(Image::stored(startup_rows));
        if let Some(last) = meta.last_log_id.as_ref().map(log_id) {
            let encoded = codec::encode_snapshot_meta(&meta);
            self.replica.storage.write_snapshot(encoded, last, rows).await.map_err(io::Error::other)?;
            self.replica.snapshot_written(&meta, &snapshot);
        }
        Ok(openraft::Snapshot { meta, snapshot })
    }
}
