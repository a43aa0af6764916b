//! The writer task, which implements group commit. It takes the queued records of all groups, up to a size limit,
//! appends them with one write and one sync, and then calls the callbacks in order. When a segment is full, it starts
//! the next one.
//!
//! The writer appends to the active segment, which the maintenance task pre-fills with zeros. [`Prefill`]
//! prevents the two tasks from writing to the same range. The maintenance task also retires segments that are
//! no longer needed.

use super::Log;
use super::record::{GroupMetadata, HEADER_LEN, Header, Kind, Location, SegmentStart, put, record_size};
use super::scan::{Scan, ScannedRecord};
use super::segment::{DIR, SegmentId};
use super::state::{DurableCallback, Op, Prefill, QueuedRecord, Segment, fail_callbacks};
use crate::disk::DiskFile;
use crate::error::{Result, io};
use bytes::Bytes;
use quorate_types::{GroupId, LogId, Parts, simulation};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A write buffer larger than this is freed after the write, so that an idle node uses little memory.
const IDLE_BUFFER_BYTES_MAX: usize = 1 << 20;

/// Maximum number of records (about 2 MiB of memory) that are collected for the index of the active segment. A segment
/// with more records is scanned from disk when it is sealed.
const INDEX_RECORDS_MAX: usize = 16 << 10;

/// The end of the log, and the metadata of each group as of that point.
pub(crate) struct Tail {
    pub(crate) segment: SegmentId,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) end: u64,
    /// The number of writes so far in this segment.
    pub(crate) write_number: u32,
    /// The number and end offset of the previous segment.
    pub(crate) previous: Option<(u64, u64)>,
    pub(crate) group_metadata: BTreeMap<GroupId, GroupMetadata>,
}

impl Tail {
    /// Returns the tail at the start of a segment, without the metadata of any group.
    pub(crate) fn new(segment: SegmentId, file: Arc<dyn DiskFile>, previous: Option<(u64, u64)>) -> Self {
        Self { segment, file, end: 0, write_number: 0, previous, group_metadata: BTreeMap::new() }
    }

    /// Returns the location of the next record.
    pub(super) fn location(&self) -> Location {
        Location { segment: self.segment.number, offset: self.end }
    }

    /// Applies `record` to the group metadata. This copy lags behind the one in the log's state, which includes queued
    /// records.
    fn update_metadata(&mut self, record: &QueuedRecord, location: Location) {
        let Header { kind, group, id, .. } = record.header;
        match kind {
            Kind::Remove => return drop(self.group_metadata.remove(&group)),
            // A `Noop` belongs to no group.
            Kind::Noop => return,
            _ => {}
        }
        let metadata = self.group_metadata.entry(group).or_default();
        match (&record.metadata, kind) {
            (Some(new_metadata), _) => metadata.update(kind, new_metadata, location),
            (None, Kind::Entry) => metadata.last = Some(id),
            (None, Kind::Vote) => metadata.vote = Some(record.body.to_vec()),
            (None, _) => {}
        }
    }
}

/// The records and callbacks of one write.
#[derive(Default)]
struct Write {
    records: Vec<(QueuedRecord, Location)>,
    callbacks: Vec<DurableCallback>,
    last: Option<LastHeader>,
}

/// The header of the last record that was added to a write.
#[derive(Clone, Copy)]
struct LastHeader {
    header: Header,
    /// The offset of the header in the segment.
    offset: u64,
    /// The offset of the header in `parts.inline()`.
    buffer_offset: usize,
}

pub(crate) struct Writer {
    log: Arc<Log>,
    tail: Tail,
    /// The buffer for the next write. Only bodies smaller than a page are copied into it.
    parts: Parts,
    /// The records of the active segment in order, for its index. `None` if there are too many, and for the segment
    /// that was active at startup.
    index_records: Option<Vec<ScannedRecord>>,
}

impl Writer {
    pub(crate) fn new(log: Arc<Log>, tail: Tail) -> Self {
        Self { log, tail, parts: Parts::default(), index_records: None }
    }

    /// Writes until the log is closed and its queue is empty, or until the first error.
    pub(crate) async fn run(mut self) -> Result<()> {
        while let Some(mut ops) = self.next_ops().await {
            if let Err(error) = self.commit(&mut ops).await {
                let error = self.log.fail(error).await;
                fail_callbacks(ops, &error);
                return Err(error);
            }
        }
        Ok(())
    }

    /// Waits for the next operations to write. Returns `None` if the log has stopped, or is closed and has nothing
    /// queued.
    async fn next_ops(&self) -> Option<VecDeque<Op>> {
        loop {
            let wakeup = self.log.wake_writer.notified();
            {
                let mut state = self.log.state.lock();
                if state.stop_error.is_some() {
                    return None;
                }
                if !state.is_queue_empty() {
                    return Some(state.dequeue(self.log.options.write_bytes_max));
                }
                if state.is_closed {
                    return None;
                }
            }
            wakeup.await;
        }
    }

    /// Writes and syncs `ops`, and calls their callbacks. Takes several writes if the active segment fills up.
    async fn commit(&mut self, ops: &mut VecDeque<Op>) -> Result<()> {
        while !ops.is_empty() {
            let mut write = self.build_write(ops);
            let result = match self.flush(&mut write).await {
                Ok(()) => Ok(()),
                // Record the failure before any callback reports it, because the process may then exit immediately.
                Err(error) => Err(self.log.fail(error).await),
            };
            for done in write.callbacks {
                done(result.as_ref().copied().map_err(|error| std::io::Error::other(error.to_string())));
            }
            result?;
            if matches!(ops.front(), Some(Op::Record(_))) {
                self.rotate().await?;
            }
        }
        Ok(())
    }

    /// Encodes the next write from as many operations as fit in the active segment.
    fn build_write(&mut self, ops: &mut VecDeque<Op>) -> Write {
        let mut write = Write::default();
        while let Some(op) = ops.pop_front() {
            match op {
                Op::Callback(done) => write.callbacks.push(done),
                Op::Record(record) => {
                    let used_bytes = self.tail.end + self.parts.len() as u64;
                    let needed_bytes = record.header.size() + record_size(0);
                    if used_bytes > 0
                        && (used_bytes + needed_bytes > self.log.options.segment_bytes
                            || record.starts_segment)
                    {
                        self.put(&mut write, &QueuedRecord::segment_end());
                        ops.push_front(Op::Record(record));
                        break;
                    }
                    if used_bytes == 0 {
                        self.begin_segment(&mut write);
                    }
                    let location = self.put(&mut write, &record);
                    self.tail.update_metadata(&record, location);
                    write.records.push((record, location));
                }
            }
        }
        self.end_write(&write);
        write
    }

    /// Adds the [`Kind::SegmentStart`] record and the metadata of every group, so that no earlier segment has to be
    /// retained for that metadata.
    fn begin_segment(&mut self, write: &mut Write) {
        let start = SegmentStart { previous: self.tail.previous }.encode();
        let no_id = LogId::default();
        self.put(write, &QueuedRecord::new(Kind::SegmentStart, GroupId::SYSTEM, no_id, start.into()));
        for (group, metadata) in self.tail.group_metadata.clone() {
            self.put(write, &QueuedRecord::new(Kind::State, group, no_id, metadata.encode().into()));
        }
    }

    /// Adds a record to the write and returns its location.
    fn put(&mut self, write: &mut Write, record: &QueuedRecord) -> Location {
        let header = Header { write_number: self.tail.write_number + 1, ..record.header };
        let offset = self.tail.end + self.parts.len() as u64;
        let buffer_offset = put(&mut self.parts, self.tail.segment, self.tail.end, &header, &record.body);
        write.last = Some(LastHeader { header, offset, buffer_offset });
        self.index_records.take_if(|index_records| index_records.len() >= INDEX_RECORDS_MAX);
        if let Some(index_records) = &mut self.index_records {
            let body = if header.kind.has_entry() { Bytes::new() } else { record.body.clone() };
            index_records.push(ScannedRecord { header, offset, body, is_damaged: false });
        }
        Location { segment: self.tail.segment.number, offset }
    }

    /// Flags the last record of the write, so that a scan can tell a torn write from damage.
    fn end_write(&mut self, write: &Write) {
        let Some(LastHeader { header, offset, buffer_offset }) = write.last else { return };
        let header = Header { ends_write: true, ..header };
        if let Some(header_bytes) = self.parts.inline().get_mut(buffer_offset..buffer_offset + HEADER_LEN) {
            header_bytes.copy_from_slice(&header.encode(self.tail.segment, offset));
        }
        if let Some([.., last_record]) = self.index_records.as_deref_mut() {
            last_record.header = header;
        }
    }

    /// Writes and syncs the buffer, and marks the records of `write` as durable. Does not call the callbacks.
    async fn flush(&mut self, write: &mut Write) -> Result<()> {
        if write.last.is_none() {
            return Ok(());
        }
        let bytes = self.parts.len() as u64;
        let end = self.tail.end + bytes;
        self.reserve(end).await;
        let (parts, buffer) = std::mem::take(&mut self.parts).into_parts();
        let start_time = Instant::now();
        self.log.state.lock().sync_start = Some(start_time);
        let mut result = if simulation::bug_enabled("skip the fsync") {
            self.tail.file.write_at(self.tail.end, parts.concat().into()).await
        } else if let Some(end_file) = self.log.end_file.get() {
            let record_end = end_file.record(Location { segment: self.tail.segment.number, offset: end });
            self.tail.file.commit_then(self.tail.end, parts, record_end).await
        } else {
            self.tail.file.commit_at(self.tail.end, parts).await
        };
        if result.is_err() && simulation::bug_enabled("continue after a failed fsync") {
            result = self.tail.file.sync().await;
        }
        result.map_err(io("writing", &self.tail.segment.path()))?;
        self.tail.end = end;
        self.tail.write_number += 1;

        self.mark_durable(write, bytes, start_time.elapsed());
        self.parts = Parts::reuse(buffer, IDLE_BUFFER_BYTES_MAX);
        Ok(())
    }

    /// Reserves the segment up to `end` for records. Waits while the maintenance task is writing zeros to that range.
    async fn reserve(&self, end: u64) {
        loop {
            let zeroed = self.log.prefill_done.notified();
            {
                let mut state = self.log.state.lock();
                if !state.prefill.in_progress || end <= state.prefill.filled_to || state.stop_error.is_some()
                {
                    state.prefill.writing_to = end;
                    return;
                }
            }
            zeroed.await;
        }
    }

    /// Updates the log's state after `write` has become durable, and wakes the maintenance task if it may have work.
    fn mark_durable(&self, write: &mut Write, bytes: u64, sync_duration: Duration) {
        // The first write of a segment allows the previous segment to be retired.
        let mut may_free_space = self.tail.write_number == 1;
        let mut state = self.log.state.lock();
        state.sync_start = None;
        if !simulation::bug_enabled("skip the fsync") {
            state.durable_end = self.tail.location();
        }
        state.counters.count_sync(sync_duration, bytes);
        state.update_segment(self.tail.segment.number, |segment| segment.end = self.tail.end);
        if !state.prefill.in_progress {
            state.prefill.filled_to = state.prefill.filled_to.max(self.tail.end);
        }
        for (record, location) in &mut write.records {
            may_free_space |= !record.released.is_empty() || record.old_location.is_some();
            if record.header.kind == Kind::Relocated {
                state.counters.relocated_bytes += record.header.size();
            }
            state.mark_durable(record, *location);
        }
        state.evict(self.log.options.cache_bytes);
        state.prefill.record_write(bytes >= self.log.options.large_write_bytes());
        let ahead_bytes = state.prefill.filled_to.saturating_sub(self.tail.end);
        let needs_prefill = !state.prefill.is_paused()
            && ahead_bytes < self.log.options.zero_ahead_bytes / 2
            && state.prefill.filled_to < self.log.options.segment_bytes;
        drop(state);
        self.log.end_changed.notify_one();
        if may_free_space || needs_prefill {
            self.log.wake_maintenance.notify_one();
        }
    }

    /// Seals the active segment and starts the next one, reusing a spare file if there is one.
    async fn rotate(&mut self) -> Result<()> {
        let next = SegmentId::new(self.tail.segment.number + 1, self.log.disk.random());
        let path = next.path();
        // Reserving all of the old segment waits for a write of zeros that is in progress, and prevents further ones.
        self.reserve(self.tail.end.max(self.log.options.segment_bytes)).await;
        let spare = self.log.state.lock().spares.pop();
        let file = match spare {
            Some(spare) => {
                self.log.disk.rename(&spare.path, &path).await.map_err(io("renaming", &spare.path))?;
                spare.file
            }
            None => self.log.disk.open(&path, true).await.map_err(io("creating", &path))?,
        };
        let file_len = file.size().await.map_err(io("measuring", &path))?;
        self.log.disk.sync_dir(DIR).await.map_err(io("syncing", DIR))?;
        let mut state = self.log.state.lock();
        if let Some(segment) = state.segments.get_mut(&self.tail.segment.number) {
            segment.is_sealed = true;
            let index_records = self.index_records.take();
            segment.pending_index =
                index_records.map(|records| Scan::of_sealed(records, self.tail.end, self.tail.write_number));
        }
        state.close_later(self.tail.segment.number);
        state.segments.insert(next.number, Segment::new(next, Arc::clone(&file)));
        let paused_for_writes = state.prefill.paused_for_writes;
        state.prefill = Prefill { filled_to: file_len, in_progress: false, writing_to: 0, paused_for_writes };
        drop(state);
        let previous = Some((self.tail.segment.number, self.tail.end));
        let group_metadata = std::mem::take(&mut self.tail.group_metadata);
        self.tail = Tail { group_metadata, ..Tail::new(next, file, previous) };
        self.index_records = Some(Vec::new());
        self.log.wake_maintenance.notify_one();
        self.log.segment_started.notify_one();
        Ok(())
    }
}
