//! Reading what is left of a log whose headers are destroyed or whose files are missing, for `quorate cluster recover`.
//!
//! A salvage treats every existing segment as closed, and continues the log in a new one. It writes no record until the operator has
//! accepted the loss. Then each segment gets an index of the records that were found, so later starts never scan the destroyed bytes.

use super::group::Slot;
use super::record::{Kind, Place};
use super::replay::{Replay, list, open_file, take_all, write_anew};
use super::scan::{OnDestroyed, Scan, scan};
use super::segment::{DIR, SegmentId};
use super::state::{Queued, Segment};
use super::writer::Tail;
use super::{DAMAGED, Log, index};
use crate::disk::{Disk, DiskFile};
use crate::error::{OpenError, StorageError, io};
use crate::file::remove_if_there;
use quorate_types::{GroupId, LogId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The place of a block whose record was not found. Segments are numbered from 1.
const NOWHERE: Place = Place { segment: 0, offset: 0 };

/// Reads all records that can be found. [`Replay::keep_usable`] must be called for each group before the log is started.
///
/// # Errors
/// When the disk fails, or a newer program wrote the log.
pub(crate) async fn salvage(disk: &dyn Disk) -> Result<Replay, OpenError> {
    let mut segments = list(disk).await?.segments;
    let (id, file) = empty_newest_segment(disk, &mut segments).await?;
    let mut found = Vec::new();
    for id in segments {
        let path = id.path();
        let file = open_file(disk, &path, false).await?;
        let (records, indexed) = match index::read(disk, id).await? {
            Some(records) => (records, true),
            None => {
                let records = scan(&file, id, None, OnDestroyed::Skip).await?;
                write_anew(&*file, id, records.end).await?;
                file.sync().await.map_err(io("syncing", &path))?;
                (without_broken_head(records), false)
            }
        };
        found.push((Segment { end: records.end, sealed: true, indexed, ..Segment::new(id, file) }, records));
    }
    let previous = found.last().map(|(segment, _)| (segment.id.number, segment.end));
    let tail =
        Tail { segment: id, file: Arc::clone(&file), end: 0, write: 0, previous, marks: BTreeMap::new() };
    let mut replay = Replay::new(tail, 0);
    replay.salvaged = true;
    replay.segments.insert(id.number, Segment::new(id, file));
    for (mut segment, records) in found {
        take_all(&mut replay, segment.id, &records)?;
        segment.listed = (!segment.indexed).then_some(Scan { salvaged: true, ..records });
        replay.segments.insert(segment.id.number, segment);
    }
    Ok(replay)
}

/// The segment in which the log continues. An empty newest one, as an earlier salvage leaves it, is taken out of `segments` and used.
async fn empty_newest_segment(
    disk: &dyn Disk,
    segments: &mut BTreeSet<SegmentId>,
) -> Result<(SegmentId, Arc<dyn DiskFile>), StorageError> {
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

/// A replay removes each group that the head of a segment does not name. So a head that may lack a group must not count as a head.
fn without_broken_head(mut scan: Scan) -> Scan {
    let mut end = 0;
    let mut adjacent = scan.records.iter().take_while(|record| {
        let is_adjacent = record.offset == end;
        end += record.header.size();
        is_adjacent
    });
    if adjacent.all(|record| matches!(record.header.kind, Kind::Header | Kind::State)) {
        scan.records.retain(|record| record.header.kind != Kind::Header);
    }
    scan
}

impl Replay {
    /// Reduces a group's log to what its rows, which are as of `applied`, can continue with: the blocks in `alive`, and the entries after
    /// `applied` up to the first missing one. A missing block is reported as a damaged entry. Returns the number of entries cut off.
    pub(crate) fn keep_usable(
        &mut self,
        group: GroupId,
        applied: Option<LogId>,
        alive: &BTreeSet<u64>,
    ) -> u64 {
        let replayed = self.groups.entry(group).or_default();
        let received = std::mem::take(&mut replayed.received);
        // The record of their install may be lost. With this mark, later starts also take in the received blocks.
        replayed.mark.installed = Some(Place { segment: self.tail.segment.number, offset: 0 });
        for index in alive {
            // A block that came with a snapshot is committed. An entry with the same index may not be.
            if let Some(slot) = received.get(index) {
                replayed.entries.insert(*index, slot.clone());
            }
            replayed.entries.entry(*index).or_insert_with(|| {
                self.damaged.push((group, *index, NOWHERE));
                Slot { place: Some(NOWHERE), ..Slot::unknown() }
            });
        }
        let next = |last: Option<LogId>| last.map_or(0, |last| last.index + 1);
        let mut last = applied;
        while let Some(slot) = replayed.entries.get(&next(last)) {
            if last.is_some_and(|last| slot.term < last.term) {
                // The record that cut this entry off is lost.
                break;
            }
            last = Some(LogId { term: slot.term, index: next(last) });
        }
        let cut = next(replayed.mark.last).saturating_sub(next(last));
        (replayed.mark.purged, replayed.mark.last) = (applied, last);
        cut
    }

    /// Leaves a group out of the log.
    pub(crate) fn forget(&mut self, group: GroupId) {
        self.groups.remove(&group);
    }
}

impl Log {
    /// Makes the salvaged log the one that later starts read. Durable on return.
    pub(crate) async fn accept_salvage(&self) -> Result<(), StorageError> {
        let listed = |segment: &mut Segment| Some((segment.id, segment.listed.take()?));
        let unindexed: Vec<_> = self.usable()?.segments.values_mut().filter_map(listed).collect();
        for (id, records) in unindexed {
            index::write(&*self.disk, id, &records).await?;
        }
        // The first write of a segment has the state of every group.
        self.change(|_| Ok(Some(Queued::resume()))).await?;
        remove_if_there(&*self.disk, DAMAGED).await?;
        self.disk.sync_dir("").await.map_err(io("syncing", "the data directory"))
    }
}
