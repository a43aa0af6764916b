//! Replay: rebuilds the log's in-memory state from the segment files at startup.
//!
//! Sealed (full) segments are read from their index files where possible. The newest segment is scanned. If
//! its last write is torn, that write is discarded from its first invalid record on. The *head* of a segment
//! is its [`Kind::SegmentStart`] record followed by the metadata of every group, in [`Kind::State`] records.
//!
//! Older segments may be missing because they were retired. Blocks that were *received* with a snapshot
//! become part of the group when that snapshot is *installed*.

use super::UNSYNCED_MARKER;
use super::end_file::{END_FILE, EndFile, LogExtent};
use super::group::{GroupLog, Slot};
use super::index;
use super::record::{GroupMetadata, Header, Kind, Location, SegmentStart, put};
use super::scan::{End, OnDestroyed, Scan, ScannedRecord, read_start};
use super::segment::{DIR, FileKind, SegmentId, index_path};
use super::state::{Segment, Spare, State};
use super::writer::Tail;
use crate::disk::{Disk, DiskFile, unreadable};
use crate::envelope::Malformed;
use crate::error::{OpenError, Result, corrupt, io};
use crate::file::remove_if_exists;
use crate::formats::NewerFormat;
use crate::options::StorageOptions;
use bytes::Bytes;
use quorate_types::{GroupId, LogId, Parts, simulation};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The state of one group according to the records replayed so far.
#[derive(Default)]
pub(super) struct ReplayedGroup {
    pub(super) metadata: GroupMetadata,
    pub(super) entries: BTreeMap<u64, Slot>,
    /// Blocks that were received with a snapshot that is not installed yet.
    pub(super) received: BTreeMap<u64, Slot>,
}

/// The state of the log as read from its files.
pub(crate) struct Replay {
    pub(super) groups: BTreeMap<GroupId, ReplayedGroup>,
    /// The groups listed so far in the head of the current segment. `None` outside of a head.
    groups_in_head: Option<BTreeSet<GroupId>>,
    pub(super) segments: BTreeMap<u64, Segment>,
    spares: Vec<Spare>,
    /// The entries that were found to be damaged.
    pub(super) damaged: Vec<(GroupId, u64, Location)>,
    /// Whether a damaged log is being read for a cluster recovery. See [`State::is_salvaged`].
    pub(super) is_salvaged: bool,
    pub(super) has_lost_writes: bool,
    tail_file_len: u64,
    pub(super) tail: Tail,
    /// `None` in a salvaged log.
    pub(super) end_file: Option<EndFile>,
}

impl Replay {
    /// Creates an empty replay. The log continues at `tail`, whose file is `tail_file_len` bytes long.
    pub(super) fn new(tail: Tail, tail_file_len: u64) -> Self {
        Self {
            groups: BTreeMap::new(),
            groups_in_head: None,
            segments: BTreeMap::new(),
            spares: Vec::new(),
            damaged: Vec::new(),
            is_salvaged: false,
            has_lost_writes: false,
            tail_file_len,
            tail,
            end_file: None,
        }
    }

    /// Sets which blocks are live according to the row store, or to the snapshot from which it was rebuilt. The blocks
    /// of all other entries up to `applied` were dropped.
    pub(crate) fn set_live_blocks(
        &mut self,
        group: GroupId,
        applied: Option<LogId>,
        live_blocks: &BTreeSet<u64>,
    ) {
        let Some(replayed) = self.groups.get_mut(&group) else { return };
        let Some(applied) = applied else { return };
        for (index, slot) in replayed.entries.range_mut(..=applied.index) {
            slot.has_block = live_blocks.contains(index);
        }
    }

    /// Returns true if the log has the entry at `index`, either appended or received with a snapshot.
    pub(crate) fn contains(&self, group: GroupId, index: u64) -> bool {
        let Some(replayed) = self.groups.get(&group) else { return false };
        replayed.entries.contains_key(&index) || replayed.received.contains_key(&index)
    }

    pub(crate) fn is_salvaged(&self) -> bool {
        self.is_salvaged
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.groups.keys().copied()
    }

    pub(crate) fn purged(&self, group: GroupId) -> Option<LogId> {
        self.groups.get(&group)?.metadata.purged
    }

    pub(crate) fn last(&self, group: GroupId) -> Option<LogId> {
        self.groups.get(&group)?.metadata.last
    }

    /// Returns the initial state of the running log and of its writer. Builds the index of each group, and counts the
    /// live bytes of each segment.
    ///
    /// # Errors
    /// [`OpenError::Incomplete`] when entries that Raft needs are missing.
    pub(super) fn finish(mut self) -> Result<(State, Tail), OpenError> {
        let mut state = State::default();
        state.segments = self.segments;
        state.spares = self.spares;
        state.durable_end = self.tail.location();
        state.is_salvaged = self.is_salvaged;
        state.has_lost_writes = self.has_lost_writes;
        state.prefill.filled_to = self.tail_file_len;
        state.prefill.writing_to = self.tail.end;
        for (id, ReplayedGroup { metadata, entries, received }) in self.groups {
            self.tail.group_metadata.insert(id, metadata.clone());
            let group = GroupLog::from_replay(metadata, entries, received)
                .map_err(|reason| OpenError::Incomplete { group: id, reason })?;
            for (location, len) in group.all_slots().filter_map(|slot| Some((slot.location?, slot.len))) {
                state.add_live_bytes(location, len);
            }
            state.groups.insert(id, group);
        }
        for (group, index, location) in self.damaged {
            state.mark_damaged(group, index, location);
        }
        Ok((state, self.tail))
    }

    fn apply(&mut self, segment: u64, record: &ScannedRecord) -> Result<(), Malformed> {
        let Header { kind, group, id, .. } = record.header;
        let location = Location { segment, offset: record.offset };
        if record.is_damaged {
            self.damaged.push((group, id.index, location));
        }
        match (kind, &mut self.groups_in_head) {
            (Kind::State, Some(groups_in_head)) => drop(groups_in_head.insert(group)),
            _ => self.finish_head(),
        }
        match kind {
            Kind::SegmentStart => self.groups_in_head = Some(BTreeSet::new()),
            Kind::Noop | Kind::SegmentEnd => {}
            Kind::Remove => drop(self.groups.remove(&group)),
            _ => self.groups.entry(group).or_default().apply(record, location)?,
        }
        Ok(())
    }

    /// Removes the groups that the head of the segment did not list. They were removed before the segment was started.
    fn finish_head(&mut self) {
        if let Some(groups_in_head) = self.groups_in_head.take() {
            self.groups.retain(|group, _| groups_in_head.contains(group));
        }
    }
}

impl ReplayedGroup {
    fn apply(&mut self, record: &ScannedRecord, location: Location) -> Result<(), Malformed> {
        let Header { kind, id, has_block, len, body_crc: crc, .. } = record.header;
        let slot = Slot { term: id.term, len, crc, has_block, location: Some(location), ..Slot::unknown() };
        match kind {
            Kind::Entry | Kind::Relocated if id.index == u64::MAX => return Err(Malformed::Field),
            Kind::Entry => {
                self.entries.insert(id.index, slot);
                self.metadata.last = Some(id);
            }
            Kind::Relocated => drop(self.entries.insert(id.index, slot)),
            Kind::Received => drop(self.received.insert(id.index, slot)),
            Kind::Vote => self.metadata.vote = Some(record.body.to_vec()),
            Kind::State => {
                self.metadata = GroupMetadata::decode(&record.body)?;
                self.apply_metadata();
            }
            Kind::Truncate | Kind::Purge | Kind::Install => {
                self.metadata.update(kind, &GroupMetadata::decode(&record.body)?, location);
                self.apply_metadata();
            }
            Kind::SegmentStart | Kind::Remove | Kind::Noop | Kind::SegmentEnd => {}
        }
        Ok(())
    }

    /// Brings the entries and the received blocks in line with the metadata, which has changed.
    fn apply_metadata(&mut self) {
        let last_install = self.metadata.last_install;
        // Only entries after the end are removed. Those up to the purge point may hold live blocks.
        match self.metadata.last {
            Some(last) => drop(self.entries.split_off(&last.index.saturating_add(1))),
            None => self.entries.clear(),
        }
        // Apply the last install, whose record may have been retired with its segment while the received blocks still
        // exist. Blocks that were received after it, or are beyond the purge point, wait for a later install.
        let purged = self.metadata.purged.map(|purged| purged.index);
        for (index, slot) in std::mem::take(&mut self.received) {
            let has_newer_entry = self.entries.get(&index).is_some_and(|entry| entry.location > last_install);
            if slot.location > last_install || Some(index) > purged {
                self.received.insert(index, slot);
            } else if !has_newer_entry {
                self.entries.insert(index, slot);
            }
        }
    }
}

/// The files in the log directory, by type.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) segments: BTreeSet<SegmentId>,
    spares: Vec<String>,
}

/// Lists the log directory. Deletes stray files, and index files without a segment.
pub(super) async fn list(disk: &dyn Disk) -> Result<Listing> {
    disk.create_dir(DIR).await.map_err(io("creating", DIR))?;
    let (mut listing, mut indexes) = (Listing::default(), BTreeSet::new());
    for name in disk.list(DIR).await.map_err(io("listing", DIR))? {
        let path = format!("{DIR}/{name}");
        match FileKind::parse(&name) {
            FileKind::Segment(segment) => drop(listing.segments.insert(segment)),
            FileKind::Index(number) => drop(indexes.insert(number)),
            FileKind::ActiveIndex => {}
            FileKind::Spare => listing.spares.push(path),
            FileKind::Stray => remove_if_exists(disk, &path).await?,
        }
    }
    let numbers: BTreeSet<u64> = listing.segments.iter().map(|segment| segment.number).collect();
    for orphan in indexes.difference(&numbers) {
        remove_if_exists(disk, &index_path(*orphan)).await?;
    }
    Ok(listing)
}

pub(super) async fn open_file(disk: &dyn Disk, path: &str, create: bool) -> Result<Arc<dyn DiskFile>> {
    disk.open(path, create).await.map_err(io("opening", path))
}

/// The chunk size for rewriting a segment.
const REWRITE_BYTES: usize = 1 << 20;

/// Replays the log and cuts off a torn last write at its first invalid record. On return, everything that was read is
/// durable.
///
/// # Errors
/// [`StorageError::Corrupt`](crate::StorageError::Corrupt) if a record that cannot be torn is damaged. Damage to the
/// body of an entry is not an error: the entry is marked for repair. [`OpenError::LogLost`] if a file is missing.
/// [`OpenError::Newer`] if a record has an unknown format.
pub(crate) async fn replay(disk: &dyn Disk, options: &StorageOptions) -> Result<Replay, OpenError> {
    let mut recorded = LogExtent::read(disk).await?;
    if simulation::bug_enabled("overlook the lost end of the log") {
        recorded = Some(LogExtent { retired_segments: u64::MAX, ..LogExtent::default() });
    }
    let mut listing = list(disk).await?;
    let newest = last_segment(disk, &mut listing, &recorded.unwrap_or_default()).await?;

    let newest_end = newest.as_ref().map(|(id, _, scan)| Location { segment: id.number, offset: scan.end });
    let extent = match newest_end {
        Some(end) => LogExtent::of_files(end, listing.segments.len() + 1),
        None => LogExtent::default(),
    };
    match recorded {
        Some(recorded) => recorded.check(&extent)?,
        None if newest.is_some() => {
            return Err(OpenError::LogLost { path: END_FILE, reason: "the record of its end is missing" });
        }
        None => {}
    }

    let (segment, file, newest_scan) = match newest {
        Some(newest) => newest,
        None => {
            let first = SegmentId::new(1, disk.random());
            (first, open_file(disk, &first.path(), true).await?, Scan::empty())
        }
    };
    let tail_file_len = file.size().await.map_err(io("measuring", &segment.path()))?;
    let previous = segment_start(&newest_scan).and_then(|start| start.previous);
    let mut tail = Tail::new(segment, Arc::clone(&file), previous);
    (tail.end, tail.write_number) = (newest_scan.end, newest_scan.write_number);
    let mut replay = Replay::new(tail, tail_file_len);
    read_sealed_segments(disk, &mut replay, &listing.segments, &newest_scan).await?;
    apply_scan(&mut replay, segment, &newest_scan)?;
    let names = disk.list("").await.map_err(io("listing", "the data directory"))?;
    if names.iter().any(|name| name == UNSYNCED_MARKER) {
        rewrite_segment(&*file, segment, newest_scan.end).await?;
    } else {
        disk.open(UNSYNCED_MARKER, true).await.map_err(io("creating", UNSYNCED_MARKER))?;
    }
    repair_tail(&mut replay.tail, &newest_scan).await?;
    replay.segments.insert(segment.number, Segment { end: replay.tail.end, ..Segment::new(segment, file) });
    replay.spares = load_spares(disk, listing.spares, options).await?;
    disk.sync_dir(DIR).await.map_err(io("syncing", DIR))?;
    // This also syncs the data directory.
    replay.end_file = Some(EndFile::create(disk, LogExtent { end: replay.tail.location(), ..extent }).await?);
    Ok(replay)
}

/// Returns the newest segment whose first write is complete, and which therefore has the metadata of every group.
/// Deletes newer segments.
///
/// # Errors
/// `StorageError::Corrupt` if the first write of a segment is incomplete but the previous segment was retired. That
/// happens only after the write was durable, so the write must have been damaged later.
async fn last_segment(
    disk: &dyn Disk,
    listing: &mut Listing,
    recorded: &LogExtent,
) -> Result<Option<(SegmentId, Arc<dyn DiskFile>, Scan)>> {
    while let Some(segment) = listing.segments.pop_last() {
        let path = segment.path();
        let file = open_file(disk, &path, false).await?;
        let end = End::AtLeast(recorded.durable_bytes(segment.number));
        let segment_scan = index::scan_unindexed(disk, &file, segment, end, OnDestroyed::Fail).await?;
        if segment_scan.is_first_write_complete() {
            // The segment may have been sealed and indexed just before a crash. That index would lack the records
            // written from now on.
            remove_if_exists(disk, &index_path(segment.number)).await?;
            return Ok(Some((segment, file, segment_scan)));
        }
        let previous_number = listing.segments.last().map_or(0, |before| before.number);
        if previous_number + 1 != segment.number {
            return Err(corrupt(&path, segment_scan.end, Malformed::Checksum));
        }
        simulation::reached("unbegun segment removed");
        remove_if_exists(disk, &path).await?;
        disk.sync_dir(DIR).await.map_err(io("syncing", DIR))?;
    }
    Ok(None)
}

/// Replays `segments` in order. `newest_scan` is the scan of the newest segment, which follows them.
async fn read_sealed_segments(
    disk: &dyn Disk,
    replay: &mut Replay,
    segments: &BTreeSet<SegmentId>,
    newest_scan: &Scan,
) -> Result<(), OpenError> {
    // The end offset of each segment is recorded in the first record of the next one.
    let mut previous_end: Option<(SegmentId, u64)> = None;
    let mut next_segments = segments.iter().copied().skip(1);
    for id in segments.iter().copied() {
        let (file, next) = (open_file(disk, &id.path(), false).await?, next_segments.next());
        let (segment_scan, is_indexed) = match index::read(disk, id).await? {
            Some(segment_index) => (segment_index, true),
            None => {
                let start = match next {
                    Some(next) => read_start(&open_file(disk, &next.path(), false).await?, next).await?,
                    None => segment_start(newest_scan),
                };
                let end = start.and_then(|start| start.previous).filter(|(number, _)| *number == id.number);
                (scan_sealed(disk, &file, id, end.map(|(_, end)| end)).await?, false)
            }
        };
        check_end(previous_end, &segment_scan)?;
        previous_end = (!segment_scan.is_salvaged).then_some((id, segment_scan.end));
        apply_scan(replay, id, &segment_scan)?;
        let segment = Segment {
            file: None,
            end: segment_scan.end,
            is_sealed: true,
            is_indexed,
            ..Segment::new(id, file)
        };
        replay.segments.insert(id.number, segment);
    }
    Ok(check_end(previous_end, newest_scan)?)
}

/// Scans a sealed segment that has no index. `end` is known if the next segment still exists.
async fn scan_sealed(
    disk: &dyn Disk,
    file: &Arc<dyn DiskFile>,
    id: SegmentId,
    end: Option<u64>,
) -> Result<Scan> {
    let expected = end.map_or(End::AtLeast(0), End::Exactly);
    let scan = index::scan_unindexed(disk, file, id, expected, OnDestroyed::Fail).await?;

    let has_last_record = scan.records.last().is_some_and(|record| record.header.kind == Kind::SegmentEnd);
    if end.is_none() && !has_last_record && !simulation::bug_enabled("overlook missing blocks") {
        return Err(corrupt(&id.path(), scan.end, Malformed::Length));
    }
    Ok(scan)
}

/// Decodes the segment's [`Kind::SegmentStart`] record, if the scan found one.
fn segment_start(scan: &Scan) -> Option<SegmentStart> {
    let first = scan.records.first().filter(|record| record.header.kind == Kind::SegmentStart)?;
    SegmentStart::decode(&first.body).ok()
}

/// Checks that the previous segment ends at the offset that the first record in `scan` states.
fn check_end(previous_end: Option<(SegmentId, u64)>, scan: &Scan) -> Result<()> {
    let Some((segment, end)) = previous_end.filter(|_| !scan.is_salvaged) else { return Ok(()) };
    let corrupt = |reason| corrupt(&segment.path(), end, reason);
    let first = scan.records.first().filter(|record| record.header.kind == Kind::SegmentStart);
    let first = first.ok_or_else(|| corrupt(Malformed::Field))?;
    match SegmentStart::decode(&first.body).map_err(corrupt)?.previous {
        // A segment between the two was retired, so no record of the end offset exists.
        Some((previous, _)) if previous != segment.number => Ok(()),
        Some((_, recorded_end)) if recorded_end == end => Ok(()),
        _ => Err(corrupt(Malformed::Checksum)),
    }
}

pub(super) fn apply_scan(replay: &mut Replay, segment: SegmentId, scan: &Scan) -> Result<(), OpenError> {
    for record in &scan.records {
        replay.apply(segment.number, record).map_err(|reason| match reason {
            Malformed::Version(found) => OpenError::Newer(NewerFormat::numbered(&segment.path(), found)),
            reason => corrupt(&segment.path(), record.offset, reason).into(),
        })?;
    }
    replay.finish_head();
    Ok(())
}

/// Writes the bytes of a segment again, after an unclean shutdown. A sync may have failed, and the process may have
/// died before reporting it. After a failed sync the kernel serves bytes that it will never write, and another sync
/// succeeds without writing them (Rebello et al., "Can Applications Recover from fsync Failures?", ATC 2020). The bytes
/// reach the disk only if they are written again.
///
/// Unreadable pages are skipped. If they were overwritten with zeros, the next start could mistake the damage for a
/// torn write.
pub(super) async fn rewrite_segment(file: &dyn DiskFile, segment: SegmentId, end: u64) -> Result<()> {
    simulation::reached("log segment rewritten during recovery");
    let path = segment.path();
    let (mut offset, mut chunk_bytes) = (0, REWRITE_BYTES);
    while offset < end {
        let len = usize::try_from(end - offset).unwrap_or(usize::MAX).min(chunk_bytes);
        match unreadable::try_read(file, offset, len).await.map_err(io("reading", &path))? {
            Some(bytes) => file.write_at(offset, bytes).await.map_err(io("writing", &path))?,
            None if chunk_bytes == unreadable::PAGE => {}
            None => {
                chunk_bytes = unreadable::PAGE;
                continue;
            }
        }
        offset += len as u64;
    }
    Ok(())
}

/// Zeroes the records that a torn write left beyond the end of the log, and terminates a partial write with an empty
/// record. Always syncs the file, because the replay may have read data that existed only in the page cache.
async fn repair_tail(tail: &mut Tail, scan: &Scan) -> Result<()> {
    let path = tail.segment.path();
    if !scan.is_write_complete || !scan.stray.is_empty() {
        simulation::reached("torn tail truncated");
    }
    for (offset, size) in &scan.stray {
        tracing::warn!(path, offset, size, "discarding a record of a torn write");
        let zeros = Bytes::from(vec![0; usize::try_from(*size).unwrap_or(0)]);
        tail.file.write_at(*offset, zeros).await.map_err(io("writing", &path))?;
    }
    if !scan.is_write_complete {
        // The stray records must be durably erased first. Together with the next record they would look like damage.
        tail.file.sync().await.map_err(io("syncing", &path))?;
        let mut record = Parts::default();
        put(&mut record, tail.segment, tail.end, &Header::noop(tail.write_number + 1), &Bytes::new());
        let len = record.len() as u64;
        tail.file.commit_at(tail.end, vec![record.concat()]).await.map_err(io("writing", &path))?;
        tail.end += len;
        tail.write_number += 1;
    }
    tail.file.sync().await.map_err(io("syncing", &path))
}

/// Keeps up to the configured number of spare files that have the full segment size, and deletes the others.
async fn load_spares(disk: &dyn Disk, paths: Vec<String>, options: &StorageOptions) -> Result<Vec<Spare>> {
    let mut spares = Vec::new();
    for path in paths {
        let file = open_file(disk, &path, false).await?;
        let len = file.size().await.map_err(io("measuring", &path))?;
        if spares.len() < options.spare_segments && len >= options.segment_bytes {
            spares.push(Spare { path, file });
        } else {
            remove_if_exists(disk, &path).await?;
        }
    }
    Ok(spares)
}
