//! Lets openraft apply committed entries, and build and install snapshots: implements its state machine traits on a
//! [`Replica`], this node's copy of one group's state.
//!
//! The state is stored as rows. A snapshot is a file with all rows, and an [`Image`] holds those rows in
//! memory.

use crate::blocking::RecurringWork;
use crate::codec;
use crate::replica::{Image, Replica};
use crate::type_config::{RaftLogId, SnapshotMeta, StoredMembership, TypeConfig, log_id, raft_log_id};
use futures::{Stream, TryStreamExt};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::SnapshotOf;
use quorate_machine::Machine;
use std::io;
use std::sync::Arc;

/// Entries between two yields to the scheduler: a replay of the whole log must not starve heartbeats on a runtime with
/// one thread.
const YIELD_ENTRIES: usize = 64;

/// Applies committed entries. Owned by openraft's worker task, so its methods never run concurrently. A clone builds each
/// snapshot.
#[derive(Clone)]
pub(crate) struct StateMachine {
    pub(crate) replica: Arc<Replica>,
    applying: Arc<RecurringWork>,
}

impl StateMachine {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        Self { replica, applying: Arc::default() }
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
            self.applying.run(|| {
                self.replica.apply(entry, |replies| {
                    if let Some(responder) = responder {
                        responder.send(replies);
                    }
                })
            })?;

            since_yield += 1;
            if since_yield == YIELD_ENTRIES {
                since_yield = 0;
                tokio::task::yield_now().await;
            }
        }

        // An older binary may have stored the entry that raised the version.
        let versions = &self.replica.versions;
        if !versions.is_newest() {
            versions.cover(self.replica.read(Machine::version)).await?;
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
