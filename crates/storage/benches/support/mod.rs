//! An in-memory disk whose only cost is copying bytes, so that benchmarks measure the code above it. `SimDisk` is not
//! suitable, because it stores every byte twice and unsynced bytes three times.

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_storage::{DeferredWrite, Disk, DiskFile, DiskFuture};
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::io;
use std::sync::Arc;

/// In-memory files, by path. Clones share the same files.
#[derive(Clone, Default)]
pub(crate) struct MemoryDisk {
    files: Arc<Mutex<BTreeMap<String, Arc<MemoryFile>>>>,
}

#[derive(Default)]
struct MemoryFile {
    bytes: Mutex<Vec<u8>>,
}

fn done<T: Send + 'static>(result: io::Result<T>) -> DiskFuture<T> {
    Box::pin(ready(result))
}

fn to_index(offset: u64) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX)
}

impl Disk for MemoryDisk {
    fn list(&self, dir: &str) -> DiskFuture<Vec<String>> {
        let files = self.files.lock();
        let inside = |path: &String| {
            let rest =
                if dir.is_empty() { path.as_str() } else { path.strip_prefix(dir)?.strip_prefix('/')? };
            rest.split('/').next().map(str::to_owned)
        };
        let names: BTreeSet<String> = files.keys().filter_map(inside).collect();
        done(Ok(names.into_iter().collect()))
    }

    fn open(&self, path: &str, create: bool) -> DiskFuture<Arc<dyn DiskFile>> {
        let mut files = self.files.lock();
        if create {
            files.entry(path.to_owned()).or_default();
        }
        let file = files.get(path).map(|file| Arc::clone(file) as Arc<dyn DiskFile>);
        done(file.ok_or_else(|| io::ErrorKind::NotFound.into()))
    }

    fn create_dir(&self, _path: &str) -> DiskFuture<()> {
        done(Ok(()))
    }

    fn remove(&self, path: &str) -> DiskFuture<()> {
        let removed = self.files.lock().remove(path);
        done(removed.map(drop).ok_or_else(|| io::ErrorKind::NotFound.into()))
    }

    fn rename(&self, from: &str, to: &str) -> DiskFuture<()> {
        let mut files = self.files.lock();
        let file = files.remove(from);
        done(
            file.map(|file| drop(files.insert(to.to_owned(), file)))
                .ok_or_else(|| io::ErrorKind::NotFound.into()),
        )
    }

    fn sync_dir(&self, _dir: &str) -> DiskFuture<()> {
        done(Ok(()))
    }

    fn free_bytes(&self) -> DiskFuture<u64> {
        done(Ok(u64::MAX))
    }

    fn total_bytes(&self) -> DiskFuture<u64> {
        done(Ok(u64::MAX))
    }

    fn random(&self) -> u64 {
        7
    }
}

impl DiskFile for MemoryFile {
    fn size(&self) -> DiskFuture<u64> {
        done(Ok(self.bytes.lock().len() as u64))
    }

    fn read_at(&self, offset: u64, len: usize) -> DiskFuture<Bytes> {
        let bytes = self.bytes.lock();
        let from = to_index(offset).min(bytes.len());
        let to = from.saturating_add(len).min(bytes.len());
        done(Ok(Bytes::copy_from_slice(bytes.get(from..to).unwrap_or_default())))
    }

    fn write_at(&self, offset: u64, bytes: Bytes) -> DiskFuture<()> {
        let mut file = self.bytes.lock();
        let (from, to) = (to_index(offset), to_index(offset) + bytes.len());
        if file.len() < to {
            file.resize(to, 0);
        }
        if let Some(target) = file.get_mut(from..to) {
            target.copy_from_slice(&bytes);
        }
        done(Ok(()))
    }

    fn commit_then(&self, offset: u64, parts: Vec<Bytes>, _: DeferredWrite) -> DiskFuture<()> {
        self.write_at(offset, parts.concat().into())
    }

    fn defer_write(&self, _: u64, _: Bytes) -> DeferredWrite {
        Box::new(|| Ok(()))
    }

    fn sync(&self) -> DiskFuture<()> {
        done(Ok(()))
    }

    fn truncate(&self, len: u64) -> DiskFuture<()> {
        self.bytes.lock().resize(to_index(len), 0);
        done(Ok(()))
    }
}
