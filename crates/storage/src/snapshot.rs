//! Snapshot files. A snapshot holds all rows of a group as of one log entry, and the list of its live entry
//! blocks.
//!
//! A file is a sequence of length-prefixed *frames*, each with its own checksum. It is written under a temporary name
//! and renamed when it is durable.

use crate::disk::{Disk, DiskFile, unreadable};
use crate::envelope::{Encoder, Malformed, unseal};
use crate::error::{Result, StorageError, corrupt, io};
use crate::file::remove_if_exists;
use bytes::{BufMut, Bytes, BytesMut};
use quorate_types::{GroupId, LogId};
use std::sync::Arc;

/// The directory of the snapshot files.
pub(crate) const DIR: &str = "snapshots";
const VERSION: u8 = 1;
/// A new frame begins once the rows or block indexes in a frame reach this size.
const FRAME_BYTES: usize = 256 << 10;
/// Frames are buffered, and written and synced when the buffer reaches this size. One sync of a large file would occupy the
/// disk, and the log's syncs would wait for it.
const WRITE_BYTES: usize = 1 << 20;

/// One key-value record of state machine state. This crate does not interpret it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Row {
    /// The key, at most 1 KiB.
    pub key: Vec<u8>,
    /// The value, of any length. The row store splits values of about 64 KiB or more into parts.
    pub value: Bytes,
}

/// The contents of a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredSnapshot {
    /// The last entry that the snapshot covers.
    pub last: LogId,
    /// The opaque data that was stored with the snapshot.
    pub meta: Vec<u8>,
    /// All rows, in the order in which they were written.
    pub rows: Vec<Row>,
    /// The indexes of the entries whose blocks were live when the snapshot was taken.
    pub live_blocks: Vec<u64>,
}

// The kinds of frames. These numbers are part of the on-disk format.
const HEAD: u8 = 1;
const ROWS: u8 = 2;
const LIVE: u8 = 3;
const END: u8 = 4;

pub(crate) fn path(group: GroupId, last: LogId) -> String {
    format!("{DIR}/{:016x}-{:016x}-{:016x}.snap", group.get(), last.index, last.term)
}

fn parse(name: &str) -> Option<(GroupId, LogId)> {
    let mut parts = name.strip_suffix(".snap")?.split('-').map(|part| u64::from_str_radix(part, 16).ok());
    let (group, index, term) = (parts.next()??, parts.next()??, parts.next()??);
    parts.next().is_none().then_some((GroupId::new(group), LogId { term, index }))
}

/// Lists the snapshot files, sorted by group and then from oldest to newest.
pub(crate) async fn list(disk: &dyn Disk) -> Result<Vec<(GroupId, LogId)>> {
    let names = disk.list(DIR).await.map_err(io("listing", DIR))?;
    let mut snapshots: Vec<_> = names.iter().filter_map(|name| parse(name)).collect();
    snapshots.sort_by_key(|(group, last)| (*group, last.index, last.term));
    Ok(snapshots)
}

/// Appends frames to a temporary snapshot file.
struct FrameWriter {
    file: Arc<dyn DiskFile>,
    path: String,
    offset: u64,
    buffer: BytesMut,
}

impl FrameWriter {
    async fn put(&mut self, frame: Encoder) -> Result<()> {
        let sealed = frame.seal();
        self.buffer.put_u32_le(u32::try_from(sealed.len()).unwrap_or(u32::MAX));
        self.buffer.put_slice(&sealed);

        if self.buffer.len() >= WRITE_BYTES { self.flush().await } else { Ok(()) }
    }

    async fn flush(&mut self) -> Result<()> {
        let bytes = self.buffer.split().freeze();
        let len = bytes.len() as u64;
        self.file.write_at(self.offset, bytes).await.map_err(io("writing", &self.path))?;
        self.offset += len;

        self.file.sync().await.map_err(io("syncing", &self.path))
    }
}

/// Writes a snapshot file. On return it is durable under its final name.
pub(crate) async fn write(disk: &dyn Disk, group: GroupId, snapshot: &StoredSnapshot) -> Result<()> {
    let path = path(group, snapshot.last);
    let temp_path = format!("{path}.tmp");
    let file = disk.open(&temp_path, true).await.map_err(io("creating", &temp_path))?;
    file.truncate(0).await.map_err(io("emptying", &temp_path))?;
    let mut frames = FrameWriter { file, path: temp_path.clone(), offset: 0, buffer: BytesMut::new() };
    let head =
        Encoder::new(VERSION).u8(HEAD).u64(group.get()).log_id(Some(snapshot.last)).bytes(&snapshot.meta);
    frames.put(head).await?;
    let (mut frame, mut bytes) = (Encoder::new(VERSION).u8(ROWS), 0);
    for row in &snapshot.rows {
        frame = frame.bytes(&row.key).bytes(&row.value);
        bytes += row.key.len() + row.value.len();
        if bytes >= FRAME_BYTES {
            frames.put(std::mem::replace(&mut frame, Encoder::new(VERSION).u8(ROWS))).await?;
            bytes = 0;
        }
    }
    frames.put(frame).await?;
    for part in snapshot.live_blocks.chunks(FRAME_BYTES / 8) {
        let frame = part.iter().fold(Encoder::new(VERSION).u8(LIVE), |frame, index| frame.u64(*index));
        frames.put(frame).await?;
    }
    let (rows, live) = (snapshot.rows.len() as u64, snapshot.live_blocks.len() as u64);
    frames.put(Encoder::new(VERSION).u8(END).u64(rows).u64(live)).await?;
    frames.flush().await?;
    disk.rename(&temp_path, &path).await.map_err(io("renaming", &temp_path))?;
    disk.sync_dir(DIR).await.map_err(io("syncing", DIR))
}

/// Reads a snapshot file.
async fn read(disk: &dyn Disk, group: GroupId, last: LogId) -> Result<StoredSnapshot> {
    let path = path(group, last);
    let file = disk.open(&path, false).await.map_err(io("opening", &path))?;
    let len = file.size().await.map_err(io("measuring", &path))?;
    let mut snapshot = StoredSnapshot { last, meta: Vec::new(), rows: Vec::new(), live_blocks: Vec::new() };
    let (mut offset, mut has_end, mut has_head) = (0, false, false);
    while offset < len {
        let corrupt = |reason| corrupt(&path, offset, reason);
        let length_prefix = unreadable::read(&*file, offset, 4).await.map_err(io("reading", &path))?;
        let frame_len =
            u32::from_le_bytes(*length_prefix.first_chunk().ok_or_else(|| corrupt(Malformed::Length))?);
        if has_end || u64::from(frame_len) > len - offset - 4 {
            return Err(corrupt(Malformed::Length));
        }
        let frame = unreadable::read(&*file, offset + 4, frame_len as usize).await;
        let frame = frame.map_err(io("reading", &path))?;
        let kind = decode_frame(&mut snapshot, group, &frame).map_err(corrupt)?;
        has_head |= kind == HEAD;
        has_end |= kind == END;
        offset += 4 + u64::from(frame_len);
    }
    if has_head && has_end { Ok(snapshot) } else { Err(corrupt(&path, offset, Malformed::Length)) }
}

/// Checks the checksum and the format number of a frame.
pub(crate) fn check_version(frame: &[u8]) -> Result<(), Malformed> {
    unseal(frame, VERSION).map(drop)
}

/// Adds the content of a frame to the snapshot and returns the kind of the frame.
fn decode_frame(snapshot: &mut StoredSnapshot, group: GroupId, frame: &Bytes) -> Result<u8, Malformed> {
    let mut fields = unseal(frame, VERSION)?;
    let kind = fields.u8()?;
    match kind {
        HEAD => {
            if fields.u64()? != group.get() || fields.log_id()? != Some(snapshot.last) {
                return Err(Malformed::Field);
            }
            snapshot.meta = fields.bytes()?.to_vec();
        }
        ROWS => {
            while !fields.is_empty() {
                snapshot.rows.push(Row {
                    key: fields.bytes()?.to_vec(),
                    value: Bytes::copy_from_slice(fields.bytes()?),
                });
            }
        }
        LIVE => {
            while !fields.is_empty() {
                snapshot.live_blocks.push(fields.u64()?);
            }
        }
        END => {
            let counts = (snapshot.rows.len() as u64, snapshot.live_blocks.len() as u64);
            if (fields.u64()?, fields.u64()?) != counts {
                return Err(Malformed::Length);
            }
        }
        _ => return Err(Malformed::Field),
    }
    fields.end()?;
    Ok(kind)
}

/// Returns the newest snapshot of a group whose file is intact.
pub(crate) async fn newest(disk: &dyn Disk, group: GroupId) -> Result<Option<StoredSnapshot>> {
    for (_, last) in list(disk).await?.into_iter().rev().filter(|(owner, _)| *owner == group) {
        match read(disk, group, last).await {
            Ok(snapshot) => return Ok(Some(snapshot)),
            Err(StorageError::Corrupt { path, reason, .. }) => {
                tracing::warn!(path, %reason, "skipping a damaged snapshot file");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Deletes a group's snapshots that are older than `keep`, or all of them if `keep` is `None`.
pub(crate) async fn remove(disk: &dyn Disk, group: GroupId, keep: Option<LogId>) -> Result<()> {
    let mut has_removed = false;
    for (_, last) in list(disk).await?.into_iter().filter(|(owner, _)| *owner == group) {
        let is_older = keep.is_none_or(|keep| (last.index, last.term) < (keep.index, keep.term));
        if is_older {
            remove_if_exists(disk, &path(group, last)).await?;
            has_removed = true;
        }
    }
    if has_removed { disk.sync_dir(DIR).await.map_err(io("syncing", DIR)) } else { Ok(()) }
}

/// Creates the snapshot directory and deletes the temporary files of interrupted writes.
pub(crate) async fn prepare(disk: &dyn Disk) -> Result<()> {
    disk.create_dir(DIR).await.map_err(io("creating", DIR))?;
    for name in disk.list(DIR).await.map_err(io("listing", DIR))? {
        if name.ends_with(".tmp") {
            remove_if_exists(disk, &format!("{DIR}/{name}")).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;

    const G: GroupId = GroupId::new(3);

    fn snapshot(index: u64) -> StoredSnapshot {
        let row = |n: u64| Row { key: n.to_be_bytes().to_vec(), value: vec![7; 1000].into() };
        let last = LogId { term: 2, index };
        StoredSnapshot {
            last,
            meta: b"meta".to_vec(),
            rows: (0..700).map(row).collect(),
            live_blocks: vec![3, 9],
        }
    }

    #[tokio::test]
    async fn the_newest_readable_snapshot_is_found() {
        let disk = SimDisk::new(1);
        let mount = disk.mount();
        prepare(&*mount).await.unwrap();
        for index in [9, 12] {
            write(&*mount, G, &snapshot(index)).await.unwrap();
        }
        assert_eq!(newest(&*mount, G).await.unwrap(), Some(snapshot(12)));
        disk.flip_bit(&path(G, snapshot(12).last), 300_000, 3).unwrap();
        assert_eq!(newest(&*mount, G).await.unwrap(), Some(snapshot(9)));
        remove(&*mount, G, None).await.unwrap();
        assert_eq!(newest(&*mount, G).await.unwrap(), None);
    }

    #[tokio::test]
    async fn power_cut_during_write_keeps_previous_snapshot() {
        for seed in 0..60 {
            let disk = SimDisk::new(seed);
            prepare(&*disk.mount()).await.unwrap();
            write(&*disk.mount(), G, &snapshot(9)).await.unwrap();
            disk.cut_power_after(seed % 8);
            let written = write(&*disk.mount(), G, &snapshot(12)).await.is_ok();
            disk.crash();
            let found = newest(&*disk.mount(), G).await.unwrap();
            assert!(found == Some(snapshot(12)) || (!written && found == Some(snapshot(9))), "seed {seed}");
        }
    }
}
