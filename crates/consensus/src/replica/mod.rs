//! This node's replica of one Raft group: the state machine, and the bookkeeping that persists it.
//!
//! The state is persisted in two ways. A *snapshot* contains all rows; it allows the log to be purged and
//! followers to be rebuilt. An [entry block](quorate_machine::block) is retained even after a purge, until
//! the state machine drops it. An [`Image`] holds all rows in memory, for example for a *transfer*, which
//! sends a snapshot to a follower.
//!
//! A replica is shared by the openraft adapters ([`crate::log_store`], [`crate::state_machine`]), the maintenance task
//! ([`crate::maintenance`]) and the public handle ([`crate::Group`]).

mod apply;
mod blocks;
mod checkpoint;
mod entry_times;
mod hash_history;
mod image;
mod rivals;
#[cfg(test)]
mod tests;

pub(crate) use checkpoint::BlockDropGuard;
pub use entry_times::Lag;
pub use hash_history::StateHash;
pub use image::FrozenState;
pub(crate) use image::{Image, LogRetentionGuard, live_blocks_of};

use crate::blocking;
use crate::codec;
use crate::effects::{EffectSink, GroupEvent};
use crate::error::StartError;
use crate::options::ConsensusOptions;
use crate::type_config::{SnapshotMeta, StoredMembership, raft_log_id};
use crate::version_record::VersionRecord;
use entry_times::EntryTimes;
use hash_history::HashHistory;
use parking_lot::{Mutex, MutexGuard};
use quorate_machine::{Machine, VhostState};
use quorate_storage::{GroupStorage, Row, StorageError};
use quorate_types::simulation::{self, Fact};
use quorate_types::{GroupId, LogId, Millis, NodeId, Voter};
use rivals::Rivals;
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// The state of one replica, shared by all tasks of its group.
pub(crate) struct Replica {
    pub(crate) me: Voter,
    pub(crate) group: GroupId,
    pub(crate) storage: GroupStorage,
    pub(crate) options: Arc<ConsensusOptions>,
    effects: Arc<dyn EffectSink>,
    pub(crate) versions: Arc<dyn VersionRecord>,
    state: Mutex<State>,
    /// Serializes checkpoints and snapshot installs, so that they reach the disk in order.
    write_lock: Arc<tokio::sync::Mutex<()>>,
    /// Index of the last applied entry, 0 before the first.
    pub(crate) applied: watch::Sender<u64>,
    /// Index of the last entry appended since this replica started, or 0. The entry may not be durable yet.
    pub(crate) appended: watch::Sender<u64>,
    /// The newest read index that this replica has given to each other node.
    pub(crate) read_indexes: watch::Sender<BTreeMap<NodeId, u64>>,
    /// Whether the state machine needs the leader to scan payloads for a backfill.
    pub(crate) scan_pending: watch::Sender<bool>,
    /// Whether the state machine needs the leader to read dead letters or unmeasured messages.
    pub(crate) reads_pending: watch::Sender<bool>,
    /// The bytes that compaction by key would free.
    pub(crate) compactable_bytes: watch::Sender<u64>,
    /// Whether the leader should merge small log entries.
    pub(crate) needs_merge: watch::Sender<bool>,
    /// Notified when a checkpoint or snapshot may be due.
    pub(crate) maintenance_wakeup: Notify,
    /// Notified when more of the log may be purged, for example because a [`LogRetentionGuard`] was dropped.
    pub(crate) log_released: Arc<Notify>,
    /// This replica's share of [`ConsensusOptions::tail_bytes`].
    pub(crate) tail_bytes: AtomicU64,
    /// The most log that is retained for a follower that is catching up. At most [`ConsensusOptions::catch_up_bytes`].
    pub(crate) catch_up_bytes: AtomicU64,
    /// Whether the node refuses publishes for lack of disk space.
    pub(crate) is_disk_low: AtomicBool,
    /// The disk space that was lacking for the last snapshot that a leader has offered, or 0.
    pub(crate) missing_disk_bytes: AtomicU64,
    pub(crate) rivals: Rivals,
    /// The guards that retain the log for followers.
    log_guards: Mutex<Vec<Weak<LogRetentionGuard>>>,
    /// The highest index up to which openraft was asked to purge the log, or 0.
    pub(crate) purge_target: AtomicU64,
    /// See [`VhostState::routing_revision`].
    pub(crate) routing_revision: AtomicU64,
    /// The entry up to which the start applies the log. An earlier state lacks blocks, so no follower could get it as a snapshot.
    pub(crate) committed_at_start: Option<LogId>,
}

/// The state that changes as entries are applied. Locked for one entry at a time, and never across an await.
struct State {
    machine: Machine,
    /// When the last batch was applied, or the state was loaded.
    applied_at: Instant,

    hashes: HashHistory,
    entry_times: EntryTimes,
    membership: StoredMembership,
    /// Blocks that the state machine has dropped. The next checkpoint releases them unless a transfer or a backup needs
    /// them.
    pending_drops: Vec<u64>,
    /// Time of the first change after the last checkpoint; `None` if nothing has changed.
    dirty_since: Option<Instant>,
    bytes_since_checkpoint: u64,
    /// How long the last checkpoint took.
    checkpoint_duration: Duration,
    /// Number of changed rows as of the previous entry. Used to wake the maintenance task as that number grows.
    last_changed_rows: usize,
    bytes_since_snapshot: u64,
    /// The size of the rows in the last snapshot.
    snapshot_size_bytes: u64,
    snapshot_index: Option<u64>,
    /// Raises the snapshot thresholds by this many thirds, so that replicas write their snapshots at different times.
    /// 0 once this replica has built a snapshot. Installing a snapshot sets it again.
    snapshot_delay: u64,
    /// The last index to replay after a start. These entries may have been applied before the restart, so their effects
    /// are discarded. `None` once the replay has finished.
    replay_until: Option<u64>,
    /// Images in use by transfers or backups. Their blocks are retained until [`Image::pinned_until`].
    pinned_images: Vec<Weak<Image>>,
    /// The most recent image read for a transfer, cached for further attempts.
    transfer_image: Option<(SnapshotMeta, Arc<Image>)>,
    /// Number of live [`BlockDropGuard`]s. While it is not 0, no block is released.
    drop_guards: usize,
    /// The newest snapshot on disk, or the checkpoint if no readable snapshot covers the purged log. openraft needs it
    /// only during startup, after which it is cleared.
    stored_snapshot: Option<(SnapshotMeta, Arc<Image>)>,
    /// Whether openraft has finished starting.
    is_running: bool,
    /// A panic may have left the state half-changed, so it must not reach the disk.
    is_poisoned: bool,
}

/// The locked [`State`]. A panic poisons it, as with the standard mutex, which cannot wait for a limited time.
struct StateGuard<'a>(MutexGuard<'a, State>);

impl Deref for StateGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.0
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut State {
        &mut self.0
    }
}

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        self.0.is_poisoned |= std::thread::panicking();
    }
}

impl Replica {
    /// Loads a replica from its last checkpoint and snapshot. openraft replays the rest of the log.
    pub(crate) async fn recover(
        me: Voter,
        group: GroupId,
        storage: GroupStorage,
        effects: Arc<dyn EffectSink>,
        versions: Arc<dyn VersionRecord>,
        options: Arc<ConsensusOptions>,
    ) -> Result<Arc<Self>, StartError> {
        let unreadable = |source| StartError::Storage { group, source };
        let recovered = storage.recovered().await.map_err(unreadable)?;
        let machine = checkpointed_machine(group, recovered.applied, recovered.rows)?;
        let meta = recovered.meta.map(|meta| validated_meta(group, meta)).transpose()?;
        let membership = meta.map(|meta| meta.last_membership).unwrap_or_default();
        let stored = match storage.snapshot().await.map_err(unreadable)? {
            None => None,
            Some(stored) => Some((validated_meta(group, stored.meta)?, Arc::new(Image::stored(stored.rows)))),
        };
        let last = storage.last();
        simulation::record(|| Fact::Recovered { voter: me, group, purged: storage.purged(), last });
        let mut state = State::new(machine, membership);
        state.replay_until = last.map(|id| id.index).filter(|last| *last > state.applied_index());
        state.snapshot_index = stored.as_ref().and_then(|(meta, _)| meta.last_log_id.map(|id| id.index));
        state.bytes_since_snapshot = storage.log_bytes_since(state.snapshot_index.unwrap_or(0));
        state.snapshot_delay = if stored.is_some() { 0 } else { checkpoint::snapshot_delay(me.node) };
        state.snapshot_size_bytes = stored.as_ref().map_or(0, |(_, image)| image.size_bytes());
        state.stored_snapshot = stored;
        state.use_rows_if_snapshot_unreadable(storage.purged());
        let findings = blocks::check(&storage, &state.machine).await.map_err(unreadable)?;
        state.pending_drops = findings.orphans;
        let (applied, caught_up) = (state.applied_index(), state.replay_until.is_none());

        // A vote without an entry of its term protects nothing. It can date from a replica that has left this node.
        let rivals = Rivals::default();
        let vote = storage.vote().and_then(|vote| codec::decode_vote(vote.into()).ok());
        if let Some(vote) = vote.filter(|vote| last.is_some_and(|last| last.term == vote.leader_id.term)) {
            rivals.record_vote(&vote);
        }

        let replica = Self {
            me,
            group,
            storage,
            effects,
            versions,
            tail_bytes: AtomicU64::new(options.tail_bytes),
            catch_up_bytes: AtomicU64::new(options.catch_up_bytes),
            is_disk_low: AtomicBool::new(false),
            missing_disk_bytes: AtomicU64::new(0),
            rivals,
            log_guards: Mutex::default(),
            purge_target: AtomicU64::new(0),
            routing_revision: AtomicU64::new(0),
            committed_at_start: findings.committed,
            options,
            state: Mutex::new(state),
            write_lock: Arc::default(),
            applied: watch::Sender::default(),
            appended: watch::Sender::default(),
            read_indexes: watch::Sender::default(),
            scan_pending: watch::Sender::default(),
            reads_pending: watch::Sender::default(),
            compactable_bytes: watch::Sender::default(),
            needs_merge: watch::Sender::default(),
            maintenance_wakeup: Notify::new(),
            log_released: Arc::default(),
        };
        replica.publish_progress(replica.lock(), applied);
        if caught_up {
            replica.effects.emit(group, GroupEvent::CaughtUp);
        }
        Ok(Arc::new(replica))
    }

    /// Unlocks the state, then publishes the applied index and the values that the leader derives from the state. The
    /// leader's background tasks are woken only if their value changed, which is rare.
    fn publish_progress(&self, state: StateGuard<'_>, applied: u64) {
        let vhost = state.machine.vhost();
        self.routing_revision.store(vhost.map_or(0, VhostState::routing_revision), Ordering::Relaxed);
        let scan_pending = vhost.is_some_and(VhostState::has_scan);
        let reads_pending =
            vhost.is_some_and(|vhost| vhost.has_pending_dead_letters() || vhost.has_unmeasured());
        let compactable_bytes = vhost.map_or(0, VhostState::compactable_bytes);
        let needs_merge =
            vhost.is_some_and(|vhost| vhost.movable_entries() >= self.options.merge_entries_min.max(2));
        drop(state);
        self.applied.send_replace(applied);
        send_if_changed(&self.scan_pending, scan_pending);
        send_if_changed(&self.reads_pending, reads_pending);
        send_if_changed(&self.compactable_bytes, compactable_bytes);
        send_if_changed(&self.needs_merge, needs_merge);
    }

    /// Calls `query` with the state machine. It must be short, because it blocks the applying of entries.
    pub(crate) fn read<R>(&self, query: impl FnOnce(&Machine) -> R) -> R {
        // A reader cannot leave the state half-changed, so its panic must not poison the lock and stop the replica.
        let state = blocking::lock(&self.state);
        query(&state.machine)
    }

    /// Like [`Self::read`], but returns `None` instead of waiting for an entry that is being applied.
    pub(crate) fn try_read<R>(&self, query: impl FnOnce(&Machine) -> R) -> Option<R> {
        self.state.try_lock().map(|state| query(&state.machine))
    }

    /// See [`crate::Group::estimated_time`].
    pub(crate) fn estimated_time(&self) -> Millis {
        let state = blocking::lock(&self.state);
        state.machine.now().after(state.applied_at.elapsed())
    }

    /// The lag of a follower that has the log up to index `matched`.
    pub(crate) fn lag_after(&self, matched: u64) -> Lag {
        self.lock().entry_times.lag_after(matched)
    }

    /// Calls `query` with the state hashes after earlier entries.
    pub(crate) fn read_hashes<R>(&self, query: impl FnOnce(&HashHistory) -> R) -> R {
        query(&self.lock().hashes)
    }

    /// Returns whether this replica has applied a different entry than `id` at the same index.
    pub(crate) fn has_applied_other_than(&self, id: LogId) -> bool {
        let applied = *self.applied.borrow();
        if applied == 0 || id.index > applied {
            return false;
        }

        // The term of a purged entry is unknown, but it cannot be later than that of the last purged one.
        match self.storage.term_at(id.index) {
            Some(term) => term != id.term,
            None => {
                self.storage.purged().is_some_and(|purged| id.index <= purged.index && id.term > purged.term)
            }
        }
    }

    /// The last applied entry and the membership as of it.
    pub(crate) fn applied_state(&self) -> (Option<LogId>, StoredMembership) {
        let state = self.lock();
        (state.machine.applied(), state.membership.clone())
    }

    /// Returns index and checksum of the blocks that the sender of a snapshot can skip: the blocks of applied entries,
    /// and those received in an earlier transfer. Blocks of later entries do not count, because installing the snapshot
    /// may truncate them.
    pub(crate) fn stable_blocks(&self) -> Vec<(u64, u32)> {
        let applied = self.lock().applied_index();
        self.storage.held_blocks(applied)
    }

    /// Records that openraft has started. From now on it requests snapshots only to send them to followers.
    pub(crate) fn mark_running(&self) {
        let mut state = self.lock();
        state.is_running = true;
        state.stored_snapshot = None;
    }

    /// Records that the entries after index `last` were removed, so that the replay does not wait for them.
    pub(crate) fn record_truncation(&self, last: Option<u64>) {
        let mut state = self.lock();
        let Some(until) = state.replay_until else { return };
        let applied = state.applied_index();
        state.replay_until = last.map(|last| last.min(until)).filter(|until| *until > applied);
        let caught_up = state.replay_until.is_none();
        drop(state);
        if caught_up {
            self.effects.emit(self.group, GroupEvent::CaughtUp);
        }
    }

    /// Locks the state, even if a panic has poisoned the lock. A poisoned replica stops at its next entry.
    fn lock(&self) -> StateGuard<'_> {
        StateGuard(blocking::lock(&self.state))
    }

    /// Locks the state to apply an entry or write a checkpoint. Fails if a panic may have left the state half-changed.
    /// The next start then continues from the last checkpoint.
    fn lock_unpoisoned(&self) -> Result<StateGuard<'_>, StorageError> {
        Some(self.lock()).filter(|state| !state.is_poisoned).ok_or(StorageError::Panicked)
    }
}

impl State {
    /// If no readable snapshot file covers the purged log, reports the checkpointed rows as the current snapshot and
    /// makes a new snapshot file due at once. The checkpoint always covers the purged entries.
    fn use_rows_if_snapshot_unreadable(&mut self, purged: Option<LogId>) {
        let covered =
            self.stored_snapshot.as_ref().and_then(|(meta, _)| meta.last_log_id.as_ref()).map(|id| id.index);
        if purged.is_none_or(|purged| covered >= Some(purged.index)) {
            return;
        }
        simulation::reached("checkpoint used in place of a snapshot");
        tracing::warn!(?purged, ?covered, "the newest snapshot is unreadable; writing a new one");
        self.stored_snapshot = Some((self.meta(), Arc::new(Image::stored(self.rows()))));
        self.make_snapshot_due();
    }

    fn new(machine: Machine, membership: StoredMembership) -> Self {
        let mut hashes = HashHistory::default();
        if let Some(applied) = machine.applied() {
            hashes.record(StateHash { index: applied.index, hash: machine.hash() });
        }

        Self {
            hashes,
            entry_times: EntryTimes::new(machine.applied().map_or(0, |id| id.index)),

            machine,
            applied_at: Instant::now(),
            membership,
            pending_drops: Vec::new(),
            dirty_since: None,
            bytes_since_checkpoint: 0,
            checkpoint_duration: Duration::ZERO,
            last_changed_rows: 0,
            bytes_since_snapshot: 0,
            snapshot_size_bytes: 0,
            snapshot_index: None,
            snapshot_delay: 0,
            replay_until: None,
            pinned_images: Vec::new(),
            transfer_image: None,
            drop_guards: 0,
            stored_snapshot: None,
            is_running: false,
            is_poisoned: false,
        }
    }

    fn applied_index(&self) -> u64 {
        self.machine.applied().map_or(0, |id| id.index)
    }

    /// Returns the snapshot metadata for the current state.
    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.machine.applied().map(raft_log_id),
            last_membership: self.membership.clone(),
        }
    }
}

/// Sets the value of a channel, and wakes its receivers only if the value is different.
pub(crate) fn send_if_changed<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|current| std::mem::replace(current, value) != *current);
}

/// Loads the state machine from the rows of a checkpoint, or creates an empty one if no entry was `applied`.
pub(crate) fn checkpointed_machine(
    group: GroupId,
    applied: Option<LogId>,
    rows: Vec<Row>,
) -> Result<Machine, StartError> {
    if applied.is_none() {
        return Ok(Machine::new(group));
    }
    let rows = rows.into_iter().map(|row| (row.key, row.value));
    Machine::load_own(group, rows).map_err(|source| StartError::Machine { group, source })
}

fn validated_meta(group: GroupId, meta: Vec<u8>) -> Result<SnapshotMeta, StartError> {
    codec::decode_snapshot_meta(meta.into()).map_err(|source| StartError::Format { group, source })
}
