//! The in-memory state of the log: group indexes, segments, the write queue and the entry cache.
//!
//! One mutex protects all of it and is never held across an await.
//!
//! A [`Slot`] is the index data of one entry. An entry's record is *live* until a later durable record or a
//! checkpoint *releases* it. A *received block* is an entry block that arrived with a snapshot.

use super::group::{GroupLog, Released, ReleasedRecord, Slot};
use super::record::{GroupMetadata, Header, Kind, Location, record_size};
use super::scan::Scan;
use super::segment::SegmentId;
use crate::disk::DiskFile;
use crate::error::{Result, StorageError};
use crate::stats::StorageStats;
use bytes::Bytes;
use quorate_types::{GroupId, LogId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use tokio::time::Instant;

/// A callback that is called when all records queued before it are durable, or with the error that stopped the log.
pub type DurableCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A record in the write queue.
pub(crate) struct QueuedRecord {
    /// The writer adds the write number when it writes the record.
    pub(crate) header: Header,
    pub(crate) body: Bytes,
    /// The group's purge point and last log ID after this record, if its kind sets them.
    pub(crate) metadata: Option<GroupMetadata>,
    /// The records that become garbage once this record is durable.
    pub(crate) released: Released,
    /// The previous location of an entry that is being relocated.
    pub(crate) old_location: Option<Location>,
    /// The [`Slot::append_id`] of the entry.
    pub(crate) append_id: u64,
    /// Seals the active segment even if the record would fit.
    pub(crate) starts_segment: bool,
}

impl QueuedRecord {
    pub(crate) fn new(kind: Kind, group: GroupId, id: LogId, body: Bytes) -> Self {
        let header = Header::new(kind, group, id, &body);
        Self {
            header,
            body,
            metadata: None,
            released: Vec::new(),
            old_location: None,
            append_id: 0,
            starts_segment: false,
        }
    }

    /// Creates an empty record.
    pub(crate) fn noop() -> Self {
        Self::new(Kind::Noop, GroupId::SYSTEM, LogId::default(), Bytes::new())
    }

    /// Creates the last record of a segment.
    pub(crate) fn segment_end() -> Self {
        Self::new(Kind::SegmentEnd, GroupId::SYSTEM, LogId::default(), Bytes::new())
    }

    /// Creates a record that sets the group's purge point and last log ID.
    pub(crate) fn with_metadata(
        kind: Kind,
        group: GroupId,
        metadata: &GroupMetadata,
        released: Released,
    ) -> Self {
        // Replay reads neither `vote` nor `last_install` from this record, so both are omitted.
        let metadata = GroupMetadata { vote: None, last_install: None, ..metadata.clone() };
        let body = Bytes::from(metadata.encode());
        let id = metadata.last.unwrap_or_default();
        Self { metadata: Some(metadata), released, ..Self::new(kind, group, id, body) }
    }
}

/// An item in the write queue.
#[expect(clippy::large_enum_variant, reason = "boxing would cost an allocation for every entry")]
pub(crate) enum Op {
    Record(QueuedRecord),
    Callback(DurableCallback),
}

impl Op {
    fn size(&self) -> u64 {
        if let Self::Record(record) = self { record.header.size() } else { 0 }
    }
}

/// Calls the callbacks among `ops` with `error`, and discards the records.
pub(crate) fn fail_callbacks(ops: VecDeque<Op>, error: &StorageError) {
    for op in ops {
        if let Op::Callback(done) = op {
            done(Err(io::Error::other(error.to_string())));
        }
    }
}

/// One file of the log.
pub(crate) struct Segment {
    pub(crate) id: SegmentId,
    /// `None` if the file of a sealed segment is closed: see [`super::Log::open_segment`].
    pub(crate) file: Option<Arc<dyn DiskFile>>,
    /// The offset at which the durable records end.
    pub(crate) end: u64,
    /// Bytes of entries that are still needed. Votes and other metadata do not count, because each new segment repeats
    /// them.
    pub(crate) live_bytes: u64,
    /// Whether a newer segment exists, so that this one accepts no more writes.
    pub(crate) is_sealed: bool,
    /// Whether the segment has an index file.
    pub(crate) is_indexed: bool,
    /// The content for the index file, if the writer collected it. Otherwise indexing has to scan the segment.
    pub(crate) pending_index: Option<Scan>,
    /// Whether damage was found in the segment. If so, its file is not reused, and its live entries are relocated once
    /// it is no longer among the newest segments.
    pub(crate) is_damaged: bool,
    /// Whether live bytes remained after a relocation. If so, relocation is not attempted again.
    pub(crate) relocation_failed: bool,
    /// Whether the segment is sealed before it is full, in order to free its file.
    pub(crate) is_abandoned: bool,
}

impl Segment {
    pub(crate) fn new(id: SegmentId, file: Arc<dyn DiskFile>) -> Self {
        Self {
            id,
            file: Some(file),
            end: 0,
            live_bytes: 0,
            is_sealed: false,
            is_indexed: false,
            pending_index: None,
            is_damaged: false,
            relocation_failed: false,
            is_abandoned: false,
        }
    }
}

/// The file of a retired segment, extended to the full segment size and kept for reuse as a new segment.
pub(crate) struct Spare {
    pub(crate) path: String,
    pub(crate) file: Arc<dyn DiskFile>,
}

/// The progress of pre-filling the active segment with zeros. It coordinates the writer and the maintenance task.
#[derive(Debug, Default)]
pub(crate) struct Prefill {
    /// The offset up to which the file has been written, with zeros or records.
    pub(crate) filled_to: u64,
    /// Whether the maintenance task is writing zeros from `filled_to` on.
    pub(crate) in_progress: bool,
    /// The offset up to which the writer has written or is writing records.
    pub(crate) writing_to: u64,
    /// Number of small writes that must follow before pre-filling resumes.
    pub(crate) paused_for_writes: u8,
}

impl Prefill {
    /// Pre-filling is not worth its cost for large writes. A fast publisher also causes a few small ones between them, and
    /// each of those would otherwise start a write of zeros.
    const PAUSE_WRITES: u8 = 16;

    pub(crate) fn record_write(&mut self, is_large: bool) {
        self.paused_for_writes =
            if is_large { Self::PAUSE_WRITES } else { self.paused_for_writes.saturating_sub(1) };
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.paused_for_writes > 0
    }
}

/// An entry or received block whose bytes are cached in memory.
struct CachedEntry {
    group: GroupId,
    index: u64,
    len: u32,
    /// The [`Slot::append_id`] of the entry.
    append_id: u64,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) groups: BTreeMap<GroupId, GroupLog>,
    pub(crate) segments: BTreeMap<u64, Segment>,
    /// The sealed segments whose file is open, in the order in which they were opened.
    pub(super) open_sealed: VecDeque<u64>,
    pub(crate) spares: Vec<Spare>,
    pub(crate) prefill: Prefill,
    queue: VecDeque<Op>,
    /// The location at which the durable records end.
    pub(super) durable_end: Location,
    /// The value of `durable_end` when the active segment was last indexed.
    pub(super) indexed_end: Location,
    pub(super) queued_bytes: u64,
    /// The cached entries, oldest first.
    cache: VecDeque<CachedEntry>,
    pub(super) cache_bytes: u64,
    /// The newest *append ID*: a counter that tells apart appends at the same index, before and after a truncation.
    last_append_id: u64,
    /// The locations, by append ID, of entries that a later record removed while they were still in the write queue.
    /// They stay live until the removing record is durable, because a crash before that would make them valid again.
    superseded: BTreeMap<u64, Location>,
    /// The locations of the damaged entries, by group and index.
    pub(super) damaged: BTreeMap<(GroupId, u64), Location>,
    /// The damaged entries that no replica can supply, by group and index. Reads of their messages fail.
    pub(super) lost: BTreeSet<(GroupId, u64)>,
    /// Whether a damaged log was opened for a cluster recovery. If so, no file is changed or removed in the background.
    pub(crate) is_salvaged: bool,
    /// See [`super::Log::has_lost_writes`].
    pub(crate) has_lost_writes: bool,
    /// The free bytes of the disk while it is low on space. The log then frees space even at the cost of more writes.
    pub(super) scarce_free_bytes: Option<u64>,
    /// The counters. [`Log::stats`](super::Log::stats) fills in the gauges.
    pub(super) counters: StorageStats,
    /// The start time of the group commit in progress.
    pub(super) sync_start: Option<Instant>,
    pub(crate) stop_error: Option<Arc<StorageError>>,
    pub(crate) is_closed: bool,
}

impl State {
    /// Fails if the log has stopped or is closed.
    pub(crate) fn check_usable(&self) -> Result<()> {
        match &self.stop_error {
            Some(error) => Err(StorageError::Stopped(Arc::clone(error))),
            None if self.is_closed => Err(StorageError::Closed),
            None => Ok(()),
        }
    }

    /// Returns true if the active segment has at least one durable write.
    pub(crate) fn active_has_records(&self) -> bool {
        self.segments.last_key_value().is_some_and(|(_, active)| active.end > 0)
    }

    /// Changes a segment, unless it has been retired.
    pub(crate) fn update_segment(&mut self, number: u64, update: impl FnOnce(&mut Segment)) {
        self.segments.entry(number).and_modify(update);
    }

    pub(crate) fn enqueue(&mut self, op: Op) {
        self.queued_bytes += op.size();
        self.queue.push_back(op);
    }

    /// Removes operations from the front of the queue, up to `bytes_max` bytes but at least one operation.
    pub(crate) fn dequeue(&mut self, bytes_max: usize) -> VecDeque<Op> {
        let mut bytes = 0;
        let fits = |op: &&Op| {
            bytes += op.size();
            bytes <= bytes_max as u64
        };
        let count = self.queue.iter().take_while(fits).count().max(1).min(self.queue.len());
        let rest = self.queue.split_off(count);
        let ops = std::mem::replace(&mut self.queue, rest);
        self.queued_bytes = self.queued_bytes.saturating_sub(ops.iter().map(Op::size).sum());
        ops
    }

    /// Assigns an append ID to a new entry or received block, and registers its bytes with the cache so that they are
    /// evicted later. Returns the slot that the caller must add to the [`GroupLog`].
    pub(crate) fn register_append(&mut self, record: &mut QueuedRecord) -> Slot {
        self.last_append_id += 1;
        record.append_id = self.last_append_id;
        let Header { group, id, has_block, len, body_crc: crc, .. } = record.header;
        let (bytes, append_id) = (Some(record.body.clone()), record.append_id);
        self.cache.push_back(CachedEntry { group, index: id.index, len, append_id });
        self.cache_bytes += u64::from(len);
        Slot { term: id.term, len, crc, has_block, location: None, bytes, append_id }
    }

    /// Evicts the oldest entries until the cache holds at most `bytes_max` bytes. Stops at an entry that is not durable
    /// yet.
    pub(crate) fn evict(&mut self, bytes_max: u64) {
        while self.cache_bytes > bytes_max {
            let Some(&CachedEntry { group, index, len, append_id }) = self.cache.front() else { break };
            let group = self.groups.get_mut(&group);
            if let Some(slot) = group.and_then(|group| group.find(index, |slot| slot.append_id == append_id))
            {
                if slot.location.is_none() {
                    break;
                }
                slot.bytes = None;
            }
            self.cache.pop_front();
            self.cache_bytes -= u64::from(len);
        }
    }

    pub(crate) fn add_live_bytes(&mut self, location: Location, len: u32) {
        self.update_segment(location.segment, |segment| segment.live_bytes += record_size(len));
    }

    /// Subtracts released records from the live bytes of their segments.
    pub(crate) fn release(&mut self, released: Released) {
        for ReleasedRecord { location, len, append_id } in released {
            if let Some(location) = location.or_else(|| self.superseded.remove(&append_id))
                && let Some(segment) = self.segments.get_mut(&location.segment)
            {
                segment.live_bytes = segment.live_bytes.saturating_sub(record_size(len));
            }
        }
    }

    /// Updates the index and the live byte counts after `record` has become durable at `location`.
    pub(crate) fn mark_durable(&mut self, record: &mut QueuedRecord, location: Location) {
        self.release(std::mem::take(&mut record.released));
        let Header { kind, group, id, len, body_crc, .. } = record.header;
        if !kind.has_entry() {
            return;
        }
        let QueuedRecord { old_location, append_id, .. } = *record;
        let is_same_append = |slot: &Slot| slot.append_id == append_id && slot.location == old_location;
        match self.groups.get_mut(&group).and_then(|group| group.find(id.index, is_same_append)) {
            Some(slot) => {
                // The length can change, because a cluster recovery replaces an entry with different bytes.
                let old_record = ReleasedRecord { location: old_location, len: slot.len, append_id: 0 };
                (slot.location, slot.len, slot.crc) = (Some(location), len, body_crc);
                self.add_live_bytes(location, len);
                self.release(old_location.map(|_| old_record).into_iter().collect());
            }
            // The entry was removed during its relocation. Only its old record stays live until the removal is durable.
            None if kind == Kind::Relocated || old_location.is_some() => {}
            // The entry was removed while it was queued. See `superseded`.
            None => {
                self.add_live_bytes(location, len);
                self.superseded.insert(append_id, location);
            }
        }
    }

    pub(crate) fn is_queue_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, SimDisk};
    use crate::log::{Log, replay};
    use crate::options::StorageOptions;

    const G: GroupId = GroupId::new(3);

    fn in_memory(log: &Log) -> u64 {
        let state = log.state.lock();
        let slots = state.groups.values().flat_map(GroupLog::all_slots);
        slots.filter_map(|slot| slot.bytes.as_ref()).map(|bytes| bytes.len() as u64).sum()
    }

    #[tokio::test]
    async fn received_blocks_are_evicted_from_cache() {
        let disk: Arc<dyn Disk> = SimDisk::new(1).mount();
        let options = StorageOptions { cache_bytes: 8 << 10, ..StorageOptions::default() };
        let found = replay(&*disk, &options).await.unwrap();
        let log = Log::start(disk, options, found).unwrap();
        for index in 0..1024 {
            log.receive(G, LogId { term: 1, index }, vec![1; 1024].into()).unwrap();
            log.barrier().await.unwrap();
        }
        assert!(in_memory(&log) <= 8 << 10, "{} bytes", in_memory(&log));
        let (last, live) = (LogId { term: 1, index: 2000 }, (0..1024).collect::<Vec<u64>>());
        log.change_group(Kind::Install, G, |group| Some(group.install(last, &live))).await.unwrap();
        assert!(in_memory(&log) <= 8 << 10, "{} bytes", in_memory(&log));
        let cache_bytes = log.state.lock().cache_bytes;
        assert_eq!(cache_bytes, in_memory(&log));
        assert_eq!(log.retained_entry(G, 77).await.unwrap().unwrap().bytes, vec![1; 1024]);
    }
}
