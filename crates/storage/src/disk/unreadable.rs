//! Reads that tolerate unreadable sectors. The affected pages are returned as zeros, so a checksum detects them like
//! any other damage.

use super::DiskFile;
use bytes::{Bytes, BytesMut};
use quorate_types::simulation;
use rustix::io::Errno;
use std::io;

/// The size of each read around an unreadable sector. The kernel reads whole pages.
pub(crate) const PAGE: usize = 4096;

/// Like [`DiskFile::read_at`], but returns zeros for pages that the device reports as unreadable (`EIO`).
///
/// # Errors
/// Any disk error other than `EIO`.
pub(crate) async fn read(file: &dyn DiskFile, offset: u64, len: usize) -> io::Result<Bytes> {
    if let Some(bytes) = try_read(file, offset, len).await? {
        return Ok(bytes);
    }
    let size = usize::try_from(file.size().await?.saturating_sub(offset)).unwrap_or(usize::MAX);
    let len = len.min(size);
    let mut buffer = BytesMut::with_capacity(len);
    while buffer.len() < len {
        let read_offset = offset + buffer.len() as u64;
        let rest_of_page = PAGE - usize::try_from(read_offset % PAGE as u64).unwrap_or_default();
        let read_len = rest_of_page.min(len - buffer.len());
        let page = try_read(file, read_offset, read_len).await?.unwrap_or_else(|| vec![0; read_len].into());
        buffer.extend_from_slice(&page);
        if page.len() != read_len {
            // The file was truncated concurrently.
            break;
        }
    }
    Ok(buffer.freeze())
}

/// Like [`DiskFile::read_at`], but returns `None` if the device reports any of the bytes as unreadable (`EIO`).
///
/// # Errors
/// Any disk error other than `EIO`.
pub(crate) async fn try_read(file: &dyn DiskFile, offset: u64, len: usize) -> io::Result<Option<Bytes>> {
    match file.read_at(offset, len).await {
        Err(error) if is_unreadable(&error) => Ok(None),
        result => result.map(Some),
    }
}

pub(super) fn is_unreadable(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::IO)
        && !simulation::bug_enabled("an unreadable sector stops the node")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;

    #[tokio::test]
    async fn only_the_unreadable_page_is_missing() {
        let disk = SimDisk::new(1);
        let file = disk.mount().open("f", true).await.unwrap();
        file.write_at(0, vec![7; 3 * PAGE + 10].into()).await.unwrap();
        disk.lose_sector("f", PAGE as u64 + 600).unwrap();
        assert!(file.read_at(0, 3 * PAGE).await.is_err());
        let found = read(&*file, 100, 4 * PAGE).await.unwrap();
        assert_eq!(found.len(), 3 * PAGE - 90);
        let missing = found.iter().enumerate().filter(|(_, byte)| **byte == 0).map(|(at, _)| at + 100);
        assert!(missing.eq(PAGE..2 * PAGE));
        // The device remaps a bad sector when it is overwritten.
        file.write_at(PAGE as u64, vec![8; PAGE].into()).await.unwrap();
        assert!(file.read_at(0, 3 * PAGE).await.is_ok());
    }
}
