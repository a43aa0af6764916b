//! Salvage: reads the remaining records of a log with destroyed headers or missing files, for `quorate cluster
//! recover`.
//!
//! A salvage treats every existing segment as sealed (full), and continues the log in a new one. It adds no record
//! until the operator has accepted the loss. Then each segment that lacks an index gets one that lists the records
//! found, so later starts never scan the destroyed bytes.

use super::end_file::{EndFile, LogExtent};
use super::group::Slot;
use super::record::{Kind, Location};
use super::replay::{Replay, apply_scan, list, open_file, rewrite_segment};
use super::scan::{End, OnDestroyed, Scan};
use super::segment::{DIR, SegmentId};
use super::state::{QueuedRecord, Segment};
use super::writer::Tail;
use super::{DAMAGED_MARKER, Log, index};
use crate::disk::{Disk, DiskFile};
use crate::error::{OpenError, Result, io};
use crate::file::remove_if_exists;
use quorate_types::{GroupId, LogId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The location of a block whose record was not found. It cannot be a real location, because segments are numbered from
/// 1.
const MISSING_LOCATION: Location = Location { segment: 0, offset: 0 };

/// Reads all records that can be found. [`Replay::keep_usable`] must be called for each group before the log is started.
///
/// # Errors
/// Fails if a disk operation fails or a newer version wrote the log.
pub(crate) async fn salvage(disk: &dyn Disk) -> Result<Replay, OpenError> {
    let mut segments = list(disk).await?.segments;
    let (id, file) = empty_newest_segment(disk, &mut segments).await?;
    let mut scanned_segments = Vec::new();
    for id in segments {
        let path = id.path();
        let file = open_file(disk, &path, false).await?;
        let (records, is_indexed) = match index::read(disk, id).await? {
            Some(records) => (records, true),
            None => {
                let records =
                    index::scan_unindexed(disk, &file, id, End::AtLeast(0), OnDestroyed::Skip).await?;
                (without_broken_head(records), false)
            }
        };
        let segment =
            Segment { file: None, end: records.end, is_sealed: true, is_indexed, ..Segment::new(id, file) };
        scanned_segments.push((segment, records));
    }
    let previous = scanned_segments.last().map(|(segment, _)| (segment.id.number, segment.end));
    let mut replay = Replay::new(Tail::new(id, Arc::clone(&file), previous), 0);
    replay.is_salvaged = true;

    let (segment, offset) = previous.unwrap_or_default();
    let found = LogExtent::of_files(Location { segment, offset }, scanned_segments.len());
    let required = LogExtent::read(disk).await.ok().flatten();
    replay.has_lost_writes = required.is_some_and(|required| required.check(&found).is_err());

    replay.segments.insert(id.number, Segment::new(id, file));
    for (mut segment, records) in scanned_segments {
        apply_scan(&mut replay, segment.id, &records)?;
        segment.pending_index = (!segment.is_indexed).then_some(Scan { is_salvaged: true, ..records });
        replay.segments.insert(segment.id.number, segment);
    }
    Ok(replay)
}

/// Returns the segment in which the log continues. If an earlier salvage left an empty newest segment, it is removed
/// from `segments` and reused. Otherwise a new segment is created.
async fn empty_newest_segment(
    disk: &dyn Disk,
    segments: &mut BTreeSet<SegmentId>,
) -> Result<(SegmentId, Arc<dyn DiskFile>)> {
    if let Some(newest) = segments.last().copied() {
        let file = open_file(disk, &newest.path(), false).await?;
        if file.size().await.map_err(io("measuring", &newest.path()))? == 0 {
            segments.remove(&newest);
            return Ok((newest, file));
        }
    }
    let id = SegmentId::new(segments.last().map_or(0, |newest| newest.number) + 1, disk.random());
    let file = open_file(disk, &id.path(), true).await?;
    disk.sync_dir(DIR).await.map_err(io("syncing", DIR))?;
    Ok((id, file))
}

/// Drops the [`Kind::SegmentStart`] record if its head (the list of all groups that follows that record) may be
/// incomplete. A replay would otherwise remove the groups that are missing from the list.
fn without_broken_head(mut scan: Scan) -> Scan {
    let mut end = 0;
    let mut adjacent = scan.records.iter().take_while(|record| {
        let is_adjacent = record.offset == end;
        end += record.header.size();
        is_adjacent
    });
    if adjacent.all(|record| matches!(record.header.kind, Kind::SegmentStart | Kind::State)) {
        scan.records.retain(|record| record.header.kind != Kind::SegmentStart);
    }
    scan
}

impl Replay {
    /// Reduces a group's log to what can be used with rows as of `applied`: the live blocks, and the entries after
    /// `applied` up to the first gap. A missing block is reported as a damaged entry. Returns the number of discarded
    /// entries.
    pub(crate) fn keep_usable(
        &mut self,
        group: GroupId,
        applied: Option<LogId>,
        live_blocks: &BTreeSet<u64>,
    ) -> u64 {
        let replayed = self.groups.entry(group).or_default();
        let received = std::mem::take(&mut replayed.received);
        // The install record of the received blocks may be lost. Setting `last_install` makes later starts install them
        // too.
        replayed.metadata.last_install = Some(Location { segment: self.tail.segment.number, offset: 0 });
        for index in live_blocks {
            // A block that came with a snapshot is committed. An entry with the same index may not be.
            if let Some(slot) = received.get(index) {
                replayed.entries.insert(*index, slot.clone());
            }
            replayed.entries.entry(*index).or_insert_with(|| {
                self.damaged.push((group, *index, MISSING_LOCATION));
                Slot { location: Some(MISSING_LOCATION), ..Slot::unknown() }
            });
        }
        let next_index = |last: Option<LogId>| last.map_or(0, |last| last.index + 1);
        let mut last = applied;
        while let Some(slot) = replayed.entries.get(&next_index(last)) {
            if last.is_some_and(|last| slot.term < last.term) {
                // This entry was truncated, but the truncation record is lost.
                break;
            }
            last = Some(LogId { term: slot.term, index: next_index(last) });
        }
        let discarded_count = next_index(replayed.metadata.last).saturating_sub(next_index(last));
        (replayed.metadata.purged, replayed.metadata.last) = (applied, last);
        discarded_count
    }

    /// Removes a group from the replayed log.
    pub(crate) fn remove_group(&mut self, group: GroupId) {
        self.groups.remove(&group);
    }
}

impl Log {
    /// Whether a salvage has found less of the log than had been synced.
    pub fn has_lost_writes(&self) -> bool {
        self.state.lock().has_lost_writes
    }

    /// Makes the salvaged log the one that later starts read. Durable on return.
    pub(crate) async fn accept_salvage(&self) -> Result<()> {
        let unindexed: Vec<_> = self
            .lock_if_usable()?
            .segments
            .values_mut()
            .filter_map(|segment| Some((segment.id, segment.pending_index.take()?)))
            .collect();
        for (id, records) in unindexed {
            let file = self.disk.open(&id.path(), false).await.map_err(io("opening", &id.path()))?;
            rewrite_segment(&*file, id, records.end).await?;
            file.sync().await.map_err(io("syncing", &id.path()))?;
            index::write(&*self.disk, id, &records).await?;
        }
        // Force the first write of the new segment, which records the metadata of every group.
        self.change(|_| Some(QueuedRecord::noop())).await?;
        let extent = {
            let state = self.state.lock();
            LogExtent::of_files(state.durable_end, state.segments.len())
        };
        // A salvaged log has no end file yet.
        drop(self.end_file.set(EndFile::create(&*self.disk, extent).await?));

        remove_if_exists(&*self.disk, DAMAGED_MARKER).await?;
        self.disk.sync_dir("").await.map_err(io("syncing", "the data directory"))
    }
}
