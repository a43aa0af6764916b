//! The segmented log: one sequence of files (*segments*) that holds the Raft entries and votes of all groups of a node.
//!
//! Callers update the in-memory [`State`] and queue *records*. Four background tasks do the rest:
//!
//! - The writer appends queued records to the newest (*active*) segment and syncs them. A full segment is *sealed*.
//! - The maintenance task indexes sealed segments and reclaims their space.
//! - The verifier rereads entries to find damage.
//! - A fourth task syncs the file that records the end of the log ([`end_file`]).
//!
//! An entry is *live* while Raft needs it or, after Raft has purged it, while the state machine needs its block (its
//! payloads).

mod damage;
pub(crate) mod end_file;
mod group;
pub(crate) mod index;
mod maintenance;
mod open_files;
mod read;
pub(crate) mod record;
mod replay;
mod salvage;
pub(crate) mod scan;
pub(crate) mod segment;
mod space;
mod state;
mod verifier;
mod writer;

pub use damage::{DamagedEntry, FoundEntry};
pub(crate) use end_file::END_FILE;
pub(crate) use group::{GroupLog, Released};
pub(crate) use replay::{Replay, replay};
pub(crate) use salvage::salvage;
pub(crate) use segment::DIR;
pub use state::DurableCallback;
pub(crate) use state::QueuedRecord;

use crate::disk::Disk;
use crate::error::{OpenError, Result, StorageError, check_len};
use crate::file;
use crate::options::StorageOptions;
use crate::stats::{StorageStats, micros};
use bytes::Bytes;
use end_file::EndFile;
use parking_lot::{Mutex, MutexGuard};
use quorate_types::{GroupId, LogId, simulation};
use record::{BODY_BYTES_MAX, Kind};
use state::{Op, State, fail_callbacks};
use std::sync::{Arc, OnceLock};
use tokio::sync::{Notify, oneshot, watch};

/// Appends wait while more bytes are queued. A leader whose disk has stalled would otherwise queue entries without limit,
/// because its followers commit them. 64 MiB are 16 full batches.
const QUEUED_BYTES_MAX: u64 = 64 << 20;

/// Bodies up to this size are copied by [`copy_if_small`]. gRPC frames are read into buffers of at least 8 KiB.
const COPIED_BYTES_MAX: usize = 8 << 10;

/// A marker file that is written when a running node finds damage that stops the log. The next start then rejects the
/// directory.
pub(crate) const DAMAGED_MARKER: &str = "log.damaged";
/// A marker file that exists while the log is open and is deleted by a clean shutdown. If a start finds it, a sync may
/// have failed, and parts of the newest segment may exist only in the page cache. The marker needs no sync, because it
/// only matters while that page cache survives.
pub(crate) const UNSYNCED_MARKER: &str = "log.unsynced";

/// One Raft entry, as it is appended to and read from the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The term and index of the entry in its group's log.
    pub id: LogId,
    /// Whether the entry contains a block of message payloads. Such an entry is retained after Raft purges it, until a
    /// checkpoint drops the block.
    pub has_block: bool,
    /// The opaque content of the entry, at most [`BODY_BYTES_MAX`] bytes.
    pub bytes: Bytes,
}

/// The log of all groups, shared between the callers and the background tasks.
pub struct Log {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) options: StorageOptions,
    pub(crate) state: Mutex<State>,
    wake_writer: Notify,
    pub(crate) wake_maintenance: Notify,
    wake_verifier: Notify,
    /// Not set in a salvaged log, which must not hide its loss before the operator has accepted it.
    end_file: OnceLock<EndFile>,
    /// Notified after each commit.
    end_changed: Notify,
    /// Notified when the writer has started a new segment.
    segment_started: Notify,
    /// Notified when the log is closed or stopped.
    stopping: Notify,
    /// Incremented whenever damage is found or repaired.
    damage_changes: watch::Sender<u64>,
    /// Notified when the maintenance task has finished a write of zeros.
    prefill_done: Notify,
    /// Set to the first fatal error when the log stops.
    pub(crate) failed: watch::Sender<Option<Arc<StorageError>>>,
    /// Each background task holds a receiver until it ends, so the channel is closed when all of them have ended.
    running_tasks: watch::Sender<()>,
}

impl Log {
    /// Starts the background tasks on the state that a replay produced.
    ///
    /// # Errors
    /// [`OpenError::Incomplete`] when entries that Raft needs are missing.
    pub(crate) fn start(
        disk: Arc<dyn Disk>,
        options: StorageOptions,
        mut replay: Replay,
    ) -> Result<Arc<Self>, OpenError> {
        let end_file = replay.end_file.take().map_or_else(OnceLock::new, OnceLock::from);
        let (state, tail) = replay.finish()?;
        let log = Arc::new(Self {
            disk,
            options,
            state: Mutex::new(state),
            wake_writer: Notify::new(),
            wake_maintenance: Notify::new(),
            wake_verifier: Notify::new(),
            end_file,
            end_changed: Notify::new(),
            segment_started: Notify::new(),
            stopping: Notify::new(),
            damage_changes: watch::Sender::new(0),
            prefill_done: Notify::new(),
            failed: watch::Sender::new(None),
            running_tasks: watch::Sender::new(()),
        });
        log.spawn(writer::Writer::new(Arc::clone(&log), tail).run());
        log.spawn(maintenance::MaintenanceTask::new(Arc::clone(&log)).run());
        log.spawn(verifier::run(Arc::clone(&log)));
        log.spawn(end_file::sync_periodically(Arc::clone(&log)));
        Ok(log)
    }

    /// Runs a background task. If the task fails or panics, the log stops.
    fn spawn(self: &Arc<Self>, task: impl Future<Output = Result<()>> + Send + 'static) {
        let (log, running) = (Arc::clone(self), self.running_tasks.subscribe());
        tokio::spawn(async move {
            let _running = running;
            let _guard = StopOnPanic(&log);
            match task.await {
                Ok(()) | Err(StorageError::Stopped(_) | StorageError::Closed) => {}
                Err(error) => drop(log.fail(error).await),
            }
        });
    }

    fn lock_if_usable(&self) -> Result<MutexGuard<'_, State>> {
        let state = self.state.lock();
        state.check_usable()?;
        Ok(state)
    }

    /// Stops the log. If `error` reports damage, first writes the [`DAMAGED_MARKER`] marker for the next start.
    pub(crate) async fn fail(&self, error: StorageError) -> StorageError {
        if matches!(error, StorageError::Corrupt { .. })
            && let Err(error) =
                file::replace_checked(&*self.disk, DAMAGED_MARKER, error.to_string().as_bytes()).await
        {
            tracing::warn!(%error, "could not record the log damage for the next start");
        }
        self.stop(error)
    }

    /// Stops the log permanently. Only the first error is retained, and every queued callback receives it.
    pub(crate) fn stop(&self, error: StorageError) -> StorageError {
        let error = Arc::new(error);
        let (first_error, queued) = {
            let mut state = self.state.lock();
            let first_error = Arc::clone(state.stop_error.get_or_insert_with(|| Arc::clone(&error)));
            (first_error, state.dequeue(usize::MAX))
        };
        if Arc::ptr_eq(&first_error, &error) {
            tracing::error!(%error, "stopping the storage");
            self.failed.send_replace(Some(Arc::clone(&first_error)));
        }
        self.wake_all();
        fail_callbacks(queued, &first_error);
        StorageError::Stopped(first_error)
    }

    /// Starts a write without content if the log is idle, so that the statistics show the current speed of the disk.
    pub fn start_test_write(&self) {
        if let Ok(mut state) = self.lock_if_usable()
            && state.sync_start.is_none()
            && state.is_queue_empty()
        {
            state.enqueue(Op::Record(QueuedRecord::noop()));
            self.wake_writer.notify_one();
        }
    }

    fn wake_all(&self) {
        self.wake_writer.notify_one();
        self.wake_maintenance.notify_one();
        self.wake_verifier.notify_one();
        self.end_changed.notify_one();
        self.stopping.notify_one();
        self.prefill_done.notify_one();
    }

    /// Appends entries. They can be read when this returns; `done` is called after they are durable.
    pub(crate) fn append(
        &self,
        group_id: GroupId,
        records: Vec<Record>,
        done: DurableCallback,
    ) -> Result<()> {
        let mut queued = Vec::with_capacity(records.len());
        for Record { id, has_block, bytes } in records {
            check_len(group_id, "an entry", bytes.len(), BODY_BYTES_MAX)?;
            // The checksum is computed on the caller's thread, to keep that work off the single writer task.
            let mut record = QueuedRecord::new(Kind::Entry, group_id, id, copy_if_small(bytes));
            record.header.has_block = has_block;
            queued.push(record);
        }
        let mut state = self.lock_if_usable()?;
        let group = state.groups.entry(group_id).or_default();
        let mut next_index = group.next_index();
        for index in queued.iter().map(|record| record.header.id.index) {
            if let Some(expected) = next_index.filter(|next_index| *next_index != index) {
                return Err(StorageError::NotNext { group: group_id, expected, got: index });
            }
            next_index = Some(index + 1);
        }
        for mut record in queued {
            let slot = state.register_append(&mut record);
            state.groups.entry(group_id).or_default().push(record.header.id, slot);
            state.enqueue(Op::Record(record));
        }
        if simulation::bug_enabled("acknowledge before the fsync") {
            drop(state);
            done(Ok(()));
        } else {
            state.enqueue(Op::Callback(done));
            drop(state);
        }
        self.wake_writer.notify_one();
        Ok(())
    }

    /// Queues a block that was received with a snapshot. It is durable after the next [`Log::barrier`].
    pub(crate) fn receive(&self, group_id: GroupId, entry_id: LogId, bytes: Bytes) -> Result<()> {
        check_len(group_id, "a block", bytes.len(), BODY_BYTES_MAX)?;
        let mut record = QueuedRecord::new(Kind::Received, group_id, entry_id, copy_if_small(bytes));
        record.header.has_block = true;
        let mut state = self.lock_if_usable()?;
        let slot = state.register_append(&mut record);
        record.released = state.groups.entry(group_id).or_default().receive(entry_id.index, slot);
        state.enqueue(Op::Record(record));
        drop(state);
        self.wake_writer.notify_one();
        Ok(())
    }

    /// Runs `change` under the lock, queues the record that it returns, and waits until the record is durable. If it
    /// returns no record, waits for the records that were queued earlier.
    pub(crate) async fn change(&self, change: impl FnOnce(&mut State) -> Option<QueuedRecord>) -> Result<()> {
        let (sender, receiver) = oneshot::channel();
        {
            let mut state = self.lock_if_usable()?;
            if let Some(record) = change(&mut state) {
                state.enqueue(Op::Record(record));
            }
            // The caller may have been cancelled. The record is written regardless.
            state.enqueue(Op::Callback(Box::new(move |result| drop(sender.send(result)))));
        }
        self.wake_writer.notify_one();
        match receiver.await {
            Ok(Ok(())) => Ok(()),
            _ => Err(self.lock_if_usable().err().unwrap_or(StorageError::Closed)),
        }
    }

    /// Like [`Log::change`], for a change of a group's purge point or last log ID. `change` returns the records that it
    /// releases, or `None` if it changed nothing.
    pub(crate) async fn change_group(
        &self,
        kind: Kind,
        id: GroupId,
        change: impl FnOnce(&mut GroupLog) -> Option<Released>,
    ) -> Result<()> {
        self.change(|state| {
            let group = state.groups.entry(id).or_default();
            let released = change(group)?;
            Some(QueuedRecord::with_metadata(kind, id, &group.metadata, released))
        })
        .await
    }

    /// Waits until all records queued so far are durable.
    pub(crate) async fn barrier(&self) -> Result<()> {
        self.change(|_| None).await
    }

    pub(crate) fn stats(&self) -> StorageStats {
        let damaged_entries = self.damaged().len() as u64;
        let state = self.state.lock();
        StorageStats {
            damaged_entries,
            lost_entries: state.lost.len() as u64,
            log_bytes: state.segments.values().map(|segment| segment.end).sum(),
            live_bytes: state.segments.values().map(|segment| segment.live_bytes).sum(),
            segments: state.segments.len() as u64,
            spare_segments: state.spares.len() as u64,
            cache_bytes: state.cache_bytes,
            queued_bytes: state.queued_bytes,
            syncing_us: state.sync_start.map_or(0, |start| micros(start.elapsed())),
            ..state.counters.clone()
        }
    }

    /// Waits while more than [`QUEUED_BYTES_MAX`] are queued.
    pub(crate) async fn wait_for_room(&self) -> Result<()> {
        if self.state.lock().queued_bytes > QUEUED_BYTES_MAX { self.barrier().await } else { Ok(()) }
    }

    /// Writes all queued records and stops the background tasks.
    pub(crate) async fn close(&self) {
        self.state.lock().is_closed = true;
        self.wake_all();
        self.running_tasks.closed().await;

        let has_failed = self.state.lock().stop_error.is_some();
        if !has_failed && let Err(error) = self.record_clean_shutdown().await {
            tracing::warn!(%error, "could not record the clean shutdown; the next start rewrites the newest segment");
        }
    }

    async fn record_clean_shutdown(&self) -> Result<()> {
        if self.state.lock().is_salvaged {
            return Ok(());
        }
        self.sync_end().await?;
        self.index_active_segment().await?;
        file::remove_if_exists(&*self.disk, UNSYNCED_MARKER).await
    }
}

/// Stops the log if the task that holds this guard panics. The task may have left a change half done, and callers may
/// be waiting for it.
pub(crate) struct StopOnPanic<'a>(pub(crate) &'a Log);

impl Drop for StopOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // There is no caller to return the error to.
            drop(self.0.stop(StorageError::Panicked));
        }
    }
}

/// Copies a small body. It may be a slice of a much larger network buffer, which would stay allocated while the entry
/// is cached.
fn copy_if_small(body: Bytes) -> Bytes {
    if body.len() > COPIED_BYTES_MAX { body } else { Bytes::copy_from_slice(&body) }
}
