//! The implementation of a *commit*: an append to a file followed by a sync (unrelated to a Raft commit).
//! [`super::OsDisk`] uses it for writes to the log. Commits write whole device blocks, and small commits bypass the
//! page cache if the file system supports that.
//!
//! For a small commit, dirtying a page and writing it back costs the kernel as much as the rest of the commit. A
//! partial write to an uncached page also has to read the page first. A direct write avoids both: it is one request
//! with as few blocks as the device allows. Large commits use the page cache, from which lagging consumers can then
//! read them.

use super::os::read_up_to;
use super::{COMMIT_PAGE_BYTES, sync_error, unreadable};
use bytes::{BufMut, Bytes};
use std::fs::File;
use std::io::{self, ErrorKind, IoSlice};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// Commits above this size use the page cache. From about this size the page cache is no slower than a direct write,
/// and it keeps several requests in flight.
const SMALL_BYTES_MAX: usize = 32 << 10;
/// Maximum number of buffers in one system call, on Linux (`UIO_MAXIOV`) and macOS.
const IOV_MAX: usize = 1_024;

/// See [`COMMIT_PAGE_BYTES`].
pub(super) const PAGE: usize = 4096;
const ZEROS: [u8; PAGE] = [0; PAGE];

/// The state of the commit thread.
#[derive(Default)]
pub(super) struct Committer {
    buffer: AlignedBuffer,
    target: Option<Target>,
}

/// The file that the last commit wrote to.
struct Target {
    file: Arc<File>,
    direct: Option<DirectFile>,
    /// The end offset of the last commit. The committer's buffer begins with the bytes from the start of that page up
    /// to this offset.
    end: Option<u64>,
}

/// A second handle to the file, opened for direct writes.
struct DirectFile {
    file: File,
    /// The required alignment of offsets, lengths and memory addresses.
    block_bytes: usize,
}

/// A buffer that is aligned for direct writes. It holds a small commit and the preceding bytes of its first page.
#[derive(Default)]
struct AlignedBuffer {
    /// Empty until the first commit.
    bytes: Vec<u8>,
    /// The offset of the first page-aligned byte in `bytes`.
    start: usize,
}

impl AlignedBuffer {
    fn get(&mut self) -> &mut [u8] {
        if self.bytes.is_empty() {
            self.bytes = vec![0; SMALL_BYTES_MAX + 3 * PAGE];
            self.start = self.bytes.as_ptr().align_offset(PAGE).min(PAGE);
        }
        self.bytes.get_mut(self.start..).unwrap_or_default()
    }
}

impl Committer {
    /// Writes `parts` consecutively at `offset` and syncs. See [`super::DiskFile::commit_at`].
    pub(super) fn commit(&mut self, file: &Arc<File>, offset: u64, parts: &[Bytes]) -> io::Result<()> {
        // The target is put back only on success, so nothing cached is used after an error.
        let cached_target = self.target.take().filter(|target| Arc::ptr_eq(&target.file, file));
        let mut target = cached_target.unwrap_or_else(|| Target {
            file: Arc::clone(file),
            direct: DirectFile::open(file),
            end: None,
        });
        let buffer = self.buffer.get();
        // The number of bytes before `offset` in its page.
        let head_bytes = usize::try_from(offset % COMMIT_PAGE_BYTES).unwrap_or_default();
        let page_offset = offset - head_bytes as u64;
        if target.end != Some(offset) {
            let head = buffer.get_mut(..head_bytes).unwrap_or_default();
            let filled = match read_up_to(file, page_offset, head) {
                // The bytes of an unreadable page are already lost. Writing the page makes it usable again.
                Err(error) if unreadable::is_unreadable(&error) => 0,
                filled => filled?,
            };
            head.get_mut(filled..).unwrap_or_default().fill(0);
        }
        let len = parts.iter().map(Bytes::len).sum::<usize>();
        let end = head_bytes + len;
        if len <= SMALL_BYTES_MAX {
            let mut unfilled = buffer.get_mut(head_bytes..).unwrap_or_default();
            parts.iter().for_each(|part| unfilled.put_slice(part));
            buffer.get_mut(end..end.next_multiple_of(PAGE)).unwrap_or_default().fill(0);
            write_small(&mut target.direct, file, page_offset, head_bytes..end, buffer)?;
            buffer.copy_within(end / PAGE * PAGE..end, 0);
        } else {
            let pad = ZEROS.get(..end.next_multiple_of(PAGE) - end).unwrap_or_default();
            let mut slices = vec![IoSlice::new(buffer.get(..head_bytes).unwrap_or_default())];
            slices.extend(parts.iter().map(|part| IoSlice::new(part)));
            slices.push(IoSlice::new(pad));
            write_all_vectored(file, page_offset, &mut slices)?;
            file.sync_data().map_err(sync_error)?;
            copy_tail(parts, buffer.get_mut(..end % PAGE).unwrap_or_default());
        }
        target.end = Some(offset + len as u64);
        self.target = Some(target);
        Ok(())
    }
}

impl DirectFile {
    /// Reopens `file` for direct writes through its descriptor, because the file may have been renamed. Returns `None`
    /// if the file system reports no alignment for direct writes, or one above a page. File systems that report it
    /// (ext4, XFS, F2FS) keep cached reads coherent with direct writes. Linux before 6.1 never reports it.
    #[cfg(target_os = "linux")]
    fn open(file: &File) -> Option<Self> {
        use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags, open, statx};
        use std::os::fd::AsRawFd;
        let flags = OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC;
        let direct = open(format!("/proc/self/fd/{}", file.as_raw_fd()), flags, Mode::empty()).ok()?;
        // The alignment fields are zero if the file system does not report them.
        let stat = statx(&direct, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok()?;
        let block_bytes = usize::try_from(stat.stx_dio_offset_align.max(stat.stx_dio_mem_align)).ok()?;
        (block_bytes > 0 && PAGE.is_multiple_of(block_bytes))
            .then(|| Self { file: File::from(direct), block_bytes })
    }

    #[cfg(not(target_os = "linux"))]
    fn open(_: &File) -> Option<Self> {
        None
    }
}

/// Writes the device blocks that contain `new_range` of `buffer`, and syncs. `buffer` begins at `page_offset` in the
/// file.
fn write_small(
    direct: &mut Option<DirectFile>,
    file: &File,
    page_offset: u64,
    new_range: std::ops::Range<usize>,
    buffer: &[u8],
) -> io::Result<()> {
    if let Some(DirectFile { file, block_bytes }) = direct {
        let from = new_range.start / *block_bytes * *block_bytes;
        let blocks = buffer.get(from..new_range.end.next_multiple_of(*block_bytes)).unwrap_or_default();
        match file.write_all_at(blocks, page_offset + from as u64) {
            Ok(()) => return file.sync_data().map_err(sync_error),
            // The file system rejects the direct write. Fall back to the page cache.
            Err(error) if error.kind() == ErrorKind::InvalidInput => {}
            // The device may have written some of the blocks, so treat this as a failed sync.
            Err(error) => return Err(sync_error(error)),
        }
    }
    *direct = None;
    file.write_all_at(buffer.get(..new_range.end.next_multiple_of(PAGE)).unwrap_or_default(), page_offset)?;
    file.sync_data().map_err(sync_error)
}

/// Fills `tail` with the last bytes of `parts`.
fn copy_tail(parts: &[Bytes], tail: &mut [u8]) {
    let mut remaining = tail.len();
    for part in parts.iter().rev() {
        let len = part.len().min(remaining);
        tail[remaining - len..remaining].copy_from_slice(&part[part.len() - len..]);
        remaining -= len;
    }
}

/// Writes all `slices` consecutively at `offset`.
fn write_all_vectored(file: &File, mut offset: u64, mut slices: &mut [IoSlice<'_>]) -> io::Result<()> {
    IoSlice::advance_slices(&mut slices, 0);
    while !slices.is_empty() {
        let batch = slices.get(..slices.len().min(IOV_MAX)).unwrap_or_default();
        match rustix::io::pwritev(file, batch, offset) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => {
                offset += written as u64;
                IoSlice::advance_slices(&mut slices, written);
            }
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_commits_fall_back_to_page_cache() {
        let dir = tempfile::tempdir().unwrap();
        let open =
            File::options().read(true).write(true).create(true).truncate(true).open(dir.path().join("f"));
        let file = Arc::new(open.unwrap());
        let mut committer = Committer::default();
        let mut expected = Vec::new();
        for n in 1..6 {
            // No file system accepts direct writes with an alignment of one byte.
            if let Some(direct) = committer.target.as_mut().and_then(|target| target.direct.as_mut()) {
                direct.block_bytes = 1;
            }
            let part = Bytes::from(vec![n; 1_500]);
            committer.commit(&file, expected.len() as u64, std::slice::from_ref(&part)).unwrap();
            expected.extend(part);
            let mut read = vec![0; expected.len()];
            file.read_exact_at(&mut read, 0).unwrap();
            assert_eq!(read, expected);
        }
        assert!(committer.target.unwrap().direct.is_none());
    }
}
