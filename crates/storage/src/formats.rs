//! Finds the files that a newer version has written, without changing the data directory.
//!
//! A file is *newer* if its checksum is right and its format is unknown. A start must refuse it, because the code that opens the
//! storage would repair it like damage. These checks ignore damage and read errors, which that code reports.

use crate::departed_groups::{self, DEPARTED_GROUPS_FILE};
use crate::disk::{Disk, unreadable};
use crate::envelope::Malformed;
use crate::error::StorageError;
use crate::log::record::{HEADER_LEN, Header, Kind, SegmentStart};
use crate::log::segment::{FileKind, SegmentId};
use crate::log::{self, DAMAGED_MARKER, END_FILE, end_file, index};
use crate::shared::STORE_BROKEN_MARKER;
use crate::{file, snapshot};
use bytes::{Buf, Bytes};
use std::fmt::Display;
use thiserror::Error;

/// Covers the first record of a segment, which has the format of the whole file.
const SEGMENT_HEAD_BYTES: usize = 4 << 10;
/// Covers the first frame of a snapshot, whose metadata can have 64 KiB.
const SNAPSHOT_HEAD_BYTES: usize = 128 << 10;

/// An intact file in a format that this binary does not know.
#[derive(Debug, Error)]
#[error("a newer version of quorate has written `{path}` ({reason}): start this node with that version")]
pub struct NewerFormat {
    /// The file, relative to the data directory.
    pub path: String,
    /// The part of the file that this binary cannot read.
    pub reason: String,
}

impl NewerFormat {
    /// The error for a file that has the format number `found`.
    pub fn numbered(path: &str, found: impl Display) -> Self {
        Self { path: path.to_owned(), reason: format!("it has format {found}") }
    }
}

/// Checks the formats of the log, its indexes, the snapshots and the markers. The row store cannot be read without writing to it,
/// so [`Storage::open`](crate::Storage::open) checks that.
///
/// # Errors
/// [`NewerFormat`] for the first newer file.
pub async fn check_formats(disk: &dyn Disk) -> Result<(), NewerFormat> {
    for marker in [DAMAGED_MARKER, STORE_BROKEN_MARKER] {
        read_content(disk, marker).await?;
    }
    if let Some(content) = read_content(disk, DEPARTED_GROUPS_FILE).await? {
        refuse_newer(DEPARTED_GROUPS_FILE, departed_groups::decode(&content))?;
    }

    check_log(disk).await?;

    for (group, last) in snapshot::list(disk).await.unwrap_or_default() {
        check_snapshot(disk, &snapshot::path(group, last)).await?;
    }
    Ok(())
}

/// Checks that `parse` accepts the content of a file that [`file::replace_checked`] wrote, unless the file is missing or damaged.
///
/// # Errors
/// [`NewerFormat`], with the error of `parse` as its reason.
pub async fn check_file_format<T, E: Display>(
    disk: &dyn Disk,
    path: &str,
    parse: fn(&[u8]) -> Result<T, E>,
) -> Result<(), NewerFormat> {
    match read_content(disk, path).await?.as_deref().map(parse) {
        Some(Err(error)) => Err(NewerFormat { path: path.to_owned(), reason: error.to_string() }),
        Some(Ok(_)) | None => Ok(()),
    }
}

async fn check_log(disk: &dyn Disk) -> Result<(), NewerFormat> {
    let slots = read_head(disk, END_FILE, end_file::FILE_BYTES).await;
    for slot in slots.chunks(end_file::SLOT_BYTES) {
        refuse_newer(END_FILE, end_file::LogExtent::decode(slot))?;
    }

    for name in disk.list(log::DIR).await.unwrap_or_default() {
        let path = format!("{}/{name}", log::DIR);

        match FileKind::parse(&name) {
            FileKind::Segment(segment) => check_segment(disk, segment).await?,
            FileKind::Index(_) | FileKind::ActiveIndex => {
                let content = read_content(disk, &path).await?.unwrap_or_default();
                refuse_newer(&path, index::check_version(&content))?;
            }
            FileKind::Spare | FileKind::Stray => {}
        }
    }
    Ok(())
}

async fn check_segment(disk: &dyn Disk, segment: SegmentId) -> Result<(), NewerFormat> {
    let path = segment.path();
    let head = read_head(disk, &path, SEGMENT_HEAD_BYTES).await;

    let header = Header::decode(segment, 0, &head).filter(|header| header.kind == Kind::SegmentStart);
    let body = header.and_then(|header| head.get(HEADER_LEN..HEADER_LEN + header.len as usize));

    refuse_newer(&path, SegmentStart::decode(body.unwrap_or_default()))
}

async fn check_snapshot(disk: &dyn Disk, path: &str) -> Result<(), NewerFormat> {
    let mut head = read_head(disk, path, SNAPSHOT_HEAD_BYTES).await;
    let frame = head.try_get_u32_le().ok().and_then(|len| head.get(..len as usize));

    refuse_newer(path, snapshot::check_version(frame.unwrap_or_default()))
}

/// The content of a checked file. `None` if the file is missing or damaged.
async fn read_content(disk: &dyn Disk, path: &str) -> Result<Option<Vec<u8>>, NewerFormat> {
    match file::read_checked(disk, path).await {
        Err(StorageError::Corrupt { reason: Malformed::Version(found), .. }) => {
            Err(NewerFormat::numbered(path, found))
        }
        content => Ok(content.unwrap_or_default()),
    }
}

/// Up to `len` bytes from the start of a file. Empty if the file cannot be read.
async fn read_head(disk: &dyn Disk, path: &str, len: usize) -> Bytes {
    let Ok(file) = disk.open(path, false).await else { return Bytes::new() };

    unreadable::read(&*file, 0, len).await.unwrap_or_default()
}

fn refuse_newer<T>(path: &str, decoded: Result<T, Malformed>) -> Result<(), NewerFormat> {
    match decoded {
        Err(Malformed::Version(found)) => Err(NewerFormat::numbered(path, found)),
        _ => Ok(()),
    }
}

#[cfg(test)]
#[path = "formats_tests.rs"]
mod tests;
