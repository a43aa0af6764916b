//! The background task that maintains the log's files. It has four jobs:
//!
//! - *Zero*: pre-fill the active segment with zeros, because overwriting is faster than growing a file.
//! - *Index*: write an index file for each sealed (full) segment.
//! - *Relocate*: copy the live entries of a mostly empty or damaged segment to the end of the log.
//! - *Retire*: delete a segment that has no live entries, or keep its file as a spare for reuse.
//!
//! Only the active segment is appended to.

use super::Log;
use super::index;
use super::open_files::OpenSegment;
use super::record::{Header, Location};
use super::scan::{End, OnDestroyed, ScannedRecord, read_bodies};
use super::segment::{DIR, SegmentId, index_path, spare_path};
use super::state::{Segment, Spare};
use crate::disk::{COMMIT_PAGE_BYTES, DiskFile};
use crate::envelope::Malformed;
use crate::error::{Result, corrupt, io};
use crate::file::remove_if_exists;
use bytes::Bytes;
use quorate_types::simulation;
use std::sync::Arc;

/// Relocation waits for a sync after about this many bytes.
const RELOCATE_BATCH_BYTES: u64 = 256 << 10;

/// One unit of maintenance work.
enum Work {
    Retire(u64),
    DeleteSpare(Spare),
    Zero { segment: SegmentId, from: u64, len: u64 },
    Index { segment: SegmentId, end: u64 },
    Relocate { segment: SegmentId },
}

pub(crate) struct MaintenanceTask {
    log: Arc<Log>,
    /// A separate handle to the segment that is being pre-filled. Linux reports a failed write once to each open file
    /// (`errseq_t`). With a shared handle, a sync of zeros could consume the error that tells the writer that its
    /// records are lost.
    prefill_file: Option<(SegmentId, Arc<dyn DiskFile>)>,
    /// Number of the newest segment that had records when the log was opened.
    newest_at_start: u64,
}

impl MaintenanceTask {
    pub(crate) fn new(log: Arc<Log>) -> Self {
        let number_if_written = |segment: &Segment| (segment.end > 0).then_some(segment.id.number);
        let newest_at_start =
            log.state.lock().segments.values().filter_map(number_if_written).max().unwrap_or(0);
        Self { log, prefill_file: None, newest_at_start }
    }

    /// Runs until it fails, at the latest because the log is closed or stopped.
    pub(crate) async fn run(mut self) -> Result<()> {
        let log = Arc::clone(&self.log);
        loop {
            let wakeup = log.wake_maintenance.notified();
            log.state.lock().check_usable()?;
            match self.next_work() {
                Some(Work::Retire(number)) => self.retire(number).await?,
                Some(Work::DeleteSpare(spare)) => remove_if_exists(&*log.disk, &spare.path).await?,
                Some(Work::Zero { segment, from, len }) => self.prefill(segment, from, len).await?,
                Some(Work::Index { segment, end }) => self.write_index(segment, end).await?,
                Some(Work::Relocate { segment }) => self.relocate(segment).await?,
                None => wakeup.await,
            }
        }
    }

    fn next_work(&self) -> Option<Work> {
        let mut state = self.log.state.lock();
        if state.is_salvaged {
            // The log was opened for a cluster recovery. The operator may still decline the loss, so segments with
            // discarded entries must stay. Maintenance resumes with the next normal start.
            return None;
        }
        if state.scarce_free_bytes.is_some()
            && let Some(spare) = state.spares.pop()
        {
            return Some(Work::DeleteSpare(spare));
        }

        let sealed = || state.segments.values().filter(|segment| segment.is_sealed);
        let sealed_count = sealed().count();
        let planted_bug = simulation::bug_enabled("retire a segment that is still in use");
        // The active segment begins with a copy of each group's metadata. The newest sealed segment must stay until
        // that copy is durable.
        let retirable_count = sealed_count.saturating_sub(usize::from(!state.active_has_records()));
        let empty = sealed().take(retirable_count).find(|segment| segment.live_bytes == 0);
        if let Some(segment) = empty.or_else(|| sealed().next().filter(|_| planted_bug)) {
            return Some(Work::Retire(segment.id.number));
        }
        let other_work = if let Some(segment) = sealed().find(|segment| !segment.is_indexed) {
            Some(Work::Index { segment: segment.id, end: segment.end })
        } else {
            state.segment_to_relocate().map(|segment| Work::Relocate { segment: segment.id })
        };
        let options = &self.log.options;
        let (_, active) = state.segments.last_key_value()?;
        let (segment, end) = (active.id, active.end);
        let prefill = &mut state.prefill;
        if prefill.in_progress || prefill.is_paused() {
            return other_work;
        }
        let from = prefill.filled_to.max(prefill.writing_to).next_multiple_of(COMMIT_PAGE_BYTES);
        let ahead_bytes = from.saturating_sub(end.max(prefill.writing_to));
        if from >= options.segment_bytes || ahead_bytes >= options.zero_ahead_bytes {
            return other_work;
        }
        prefill.in_progress = true;
        prefill.filled_to = from;
        let len = options.zero_step_bytes().min(options.segment_bytes - from);
        Some(Work::Zero { segment, from, len })
    }

    async fn prefill(&mut self, segment: SegmentId, from: u64, len: u64) -> Result<()> {
        let result = self.try_prefill(segment, from, len).await;
        let mut state = self.log.state.lock();
        state.prefill.in_progress = false;
        if result.is_ok() {
            state.prefill.filled_to = from + len;
        }
        drop(state);
        self.log.prefill_done.notify_one();
        result
    }

    async fn try_prefill(&mut self, segment: SegmentId, from: u64, len: u64) -> Result<()> {
        let path = segment.path();
        let file = match &self.prefill_file {
            Some((open, file)) if *open == segment => Arc::clone(file),
            _ => self.log.disk.open(&path, false).await.map_err(io("opening", &path))?,
        };
        self.prefill_file = Some((segment, Arc::clone(&file)));
        if !write_zeros(&*file, &path, from, len).await? {
            // The disk is full. Stop pre-filling until the writer's next write resets this offset.
            self.log.state.lock().prefill.writing_to = self.log.options.segment_bytes;
        }
        Ok(())
    }

    async fn write_index(&self, segment: SegmentId, end: u64) -> Result<()> {
        let take_index = |segment: &mut Segment| segment.pending_index.take();
        let pending_index = self.log.state.lock().segments.get_mut(&segment.number).and_then(take_index);
        let segment_scan = match pending_index {
            Some(pending_index) => pending_index,
            None => {
                let Some(OpenSegment { file, .. }) = self.log.open_segment(segment.number).await? else {
                    return Ok(());
                };
                index::scan_unindexed(&*self.log.disk, &file, segment, End::Exactly(end), OnDestroyed::Fail)
                    .await?
            }
        };
        for record in segment_scan.records.iter().filter(|record| record.is_damaged) {
            let location = Location { segment: segment.number, offset: record.offset };
            self.log.report_damage(record.header.group, record.header.id.index, location);
        }
        if segment_scan.end != end {
            return Err(corrupt(&segment.path(), segment_scan.end, Malformed::Checksum));
        }
        index::write(&*self.log.disk, segment, &segment_scan).await?;
        self.log.state.lock().update_segment(segment.number, |segment| segment.is_indexed = true);
        Ok(())
    }

    /// Deletes a segment without live entries, or turns it into a spare. The records that released its entries are
    /// already durable: see [`super::state::State::mark_durable`].
    async fn retire(&mut self, number: u64) -> Result<()> {
        let (segment, needs_spare) = {
            let mut state = self.log.state.lock();
            let needs_spare =
                state.spares.len() < self.log.options.spare_segments && state.scarce_free_bytes.is_none();
            (state.segments.remove(&number), needs_spare)
        };
        let Some(segment) = segment else { return Ok(()) };
        // Damage that an earlier process repaired is not recorded anywhere, so a segment that already had records at
        // startup is never reused.
        let is_reusable = needs_spare && !segment.is_damaged && number > self.newest_at_start;
        self.prefill_file.take_if(|(zeroed, _)| *zeroed == segment.id);

        if let Some(end_file) = self.log.end_file.get() {
            end_file.allow_retirement().await?;
        }
        let (disk, path) = (&self.log.disk, segment.id.path());
        remove_if_exists(&**disk, &index_path(number)).await?;
        let file = if is_reusable {
            Some(disk.open(&path, false).await.map_err(io("opening", &path))?)
        } else {
            None
        };
        if let Some(file) = file
            && self.extend_with_zeros(&*file, &path).await?
        {
            let to = spare_path(number);
            disk.rename(&path, &to).await.map_err(io("renaming", &path))?;
            disk.sync_dir(DIR).await.map_err(io("syncing", DIR))?;
            self.log.state.lock().spares.push(Spare { path: to, file });
        } else {
            disk.remove(&path).await.map_err(io("removing", &path))?;
            disk.sync_dir(DIR).await.map_err(io("syncing", DIR))?;
        }
        simulation::reached("segment retired");
        self.log.state.lock().counters.retired_segments += 1;
        Ok(())
    }

    /// Extends a retired file to the segment size with zeros, because only a fully written file is useful as a spare.
    /// Returns false if the disk is full; the file should then be deleted.
    async fn extend_with_zeros(&self, file: &dyn DiskFile, path: &str) -> Result<bool> {
        let (mut len, options) = (file.size().await.map_err(io("measuring", path))?, &self.log.options);
        while len < options.segment_bytes {
            let chunk_bytes = options.zero_step_bytes().min(options.segment_bytes - len);
            if !write_zeros(file, path, len, chunk_bytes).await? {
                return Ok(false);
            }
            len += chunk_bytes;
        }
        Ok(true)
    }

    /// Appends the live entries of a segment to the end of the log.
    async fn relocate(&self, id: SegmentId) -> Result<()> {
        let Some(OpenSegment { ref file, .. }) = self.log.open_segment(id.number).await? else {
            return Ok(());
        };

        let Some(segment_index) = index::read(&*self.log.disk, id).await? else {
            self.log.state.lock().update_segment(id.number, |segment| segment.is_indexed = false);
            return Ok(());
        };
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for ScannedRecord { header, offset, .. } in segment_index.records {
            let location = Location { segment: id.number, offset };
            let is_live = header.kind.has_entry()
                && self.log.state.lock().slot_at(header.group, header.id.index, location).is_some();
            if !is_live {
                continue;
            }
            bytes += header.size();
            batch.push((location, header));
            if bytes >= RELOCATE_BATCH_BYTES {
                self.relocate_batch(file, id, std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
        }
        self.relocate_batch(file, id, batch).await?;
        if let Some(segment) =
            self.log.state.lock().segments.get_mut(&id.number).filter(|segment| segment.live_bytes > 0)
        {
            tracing::warn!(segment = id.number, bytes = segment.live_bytes, "could not empty a segment");
            segment.relocation_failed = true;
        }
        Ok(())
    }

    async fn relocate_batch(
        &self,
        file: &Arc<dyn DiskFile>,
        id: SegmentId,
        batch: Vec<(Location, Header)>,
    ) -> Result<()> {
        for (location, header) in batch {
            let read = read_bodies(file, id, &[(location.offset, header.len)]).await?.pop().flatten();
            let Some((header, body)) = read else {
                self.log.report_damage(header.group, header.id.index, location);
                continue;
            };
            // The entry is skipped if it was truncated or dropped since it was listed.
            if self.log.lock_if_usable()?.rewrite(header.group, header.id, location, body) {
                simulation::reached("entry relocated out of an old segment");
            }
        }
        self.log.barrier().await
    }
}

/// Writes and syncs zeros. Returns false if the disk is full. That is not an error, because pre-filling is only an
/// optimization and the records themselves may still fit.
async fn write_zeros(file: &dyn DiskFile, path: &str, from: u64, len: u64) -> Result<bool> {
    let zeros = Bytes::from(vec![0; usize::try_from(len).unwrap_or(0)]);
    // `commit_at` is not used here, because its thread is reserved for the writer.
    match file.write_at(from, zeros).await {
        Err(error) if error.kind() == std::io::ErrorKind::StorageFull => return Ok(false),
        result => result.map_err(io("writing", path))?,
    }
    file.sync().await.map_err(io("syncing", path))?;
    Ok(true)
}
