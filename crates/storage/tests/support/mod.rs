//! Helpers for this crate's tests: restartable hosts, test entries and a seeded random number generator.

#![allow(dead_code, reason = "each test binary uses only some of the helpers")]

use bytes::Bytes;
use quorate_storage::{
    Disk, GroupStorage, OpenStore, OsDisk, Record, Row, SimDisk, SimStore, SledStore, Storage, StorageOptions,
};
use quorate_types::{GroupId, LogId};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::oneshot;

pub(crate) const GROUP: GroupId = GroupId::new(7);

/// A real or simulated disk and row store on which a storage can be stopped and restarted.
pub(crate) enum Host {
    Real(TempDir, OsDisk),
    Simulated(SimDisk, SimStore),
}

impl Host {
    pub(crate) fn real() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let disk = OsDisk::open(directory.path()).unwrap();
        Self::Real(directory, disk)
    }

    pub(crate) fn simulated(seed: u64) -> Self {
        Self::Simulated(SimDisk::new(seed), SimStore::new(seed))
    }

    /// Returns the disk and the store for a new process.
    pub(crate) fn mount(&self) -> (Arc<dyn Disk>, Arc<dyn OpenStore>) {
        match self {
            Self::Simulated(disk, store) => (disk.mount(), store.mount()),
            Self::Real(directory, disk) => {
                (Arc::new(disk.clone()), SledStore::at(directory.path().join("store")))
            }
        }
    }

    pub(crate) async fn start(&self, options: &StorageOptions) -> Storage {
        let (disk, store) = self.mount();
        Storage::open(disk, store, options.clone()).await.unwrap()
    }

    /// Closes the storage cleanly and opens it again.
    pub(crate) async fn restart(&self, storage: Storage, options: &StorageOptions) -> Storage {
        storage.close().await;
        drop(storage);
        self.start(options).await
    }
}

/// Returns options with small segments, so that a test fills many of them.
pub(crate) fn small_options() -> StorageOptions {
    StorageOptions {
        segment_bytes: 16 << 10,
        cache_bytes: 8 << 10,
        write_bytes_max: 4 << 10,
        zero_ahead_bytes: 8 << 10,
        spare_segments: 2,
        verify_every: Duration::from_secs(1),
    }
}

pub(crate) fn id(term: u64, index: u64) -> LogId {
    LogId { term, index }
}

/// Creates an entry whose bytes are derived from its term and index.
pub(crate) fn entry(term: u64, index: u64, len: usize) -> Record {
    Record { id: id(term, index), has_block: false, bytes: body(term, index, len) }
}

pub(crate) fn block(term: u64, index: u64, len: usize) -> Record {
    Record { has_block: true, ..entry(term, index, len) }
}

pub(crate) fn body(term: u64, index: u64, len: usize) -> Bytes {
    let mut bytes = format!("{term}:{index};").into_bytes();
    let fill = u8::try_from((term * 31 + index) % 251).unwrap();
    bytes.resize(len.max(bytes.len()), fill);
    bytes.into()
}

pub(crate) fn row(key: &str, value: &str) -> Row {
    Row { key: key.into(), value: value.as_bytes().to_vec().into() }
}

/// Appends records and waits until they are durable.
pub(crate) async fn append(group: &GroupStorage, records: Vec<Record>) -> io::Result<()> {
    start_append(group, records)
        .await
        .unwrap_or_else(|_| Err(io::Error::other("the callback was never called")))
}

/// Appends records without waiting. The returned channel receives the result when they are durable.
pub(crate) fn start_append(group: &GroupStorage, records: Vec<Record>) -> oneshot::Receiver<io::Result<()>> {
    let (sender, receiver) = oneshot::channel();
    let done = Box::new(move |result| drop(sender.send(result)));
    if let Err(error) = group.append(records, done) {
        let (refused, receiver) = oneshot::channel();
        drop(refused.send(Err(io::Error::other(error))));
        return receiver;
    }
    receiver
}

/// Reads all unpurged entries.
pub(crate) async fn read_all(group: &GroupStorage) -> Vec<Record> {
    let from = group.purged().map_or(0, |purged| purged.index + 1);
    let Some(last) = group.last() else { return Vec::new() };
    let from = if group.purged().is_none() { first_index(group, from, last.index).await } else { from };
    group.read(from, last.index + 1, usize::MAX).await.unwrap()
}

async fn first_index(group: &GroupStorage, from: u64, last: u64) -> u64 {
    for index in from..=last {
        if !group.read(index, index + 1, usize::MAX).await.unwrap().is_empty() {
            return index;
        }
    }
    last + 1
}

/// Waits until `condition` holds. Panics with `what` after 20 seconds.
pub(crate) async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "{what}");
        tokio::task::yield_now().await;
    }
}

/// A small seeded random number generator (SplitMix64), so that a test can be reproduced from its seed.
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (z ^ (z >> 31)) % bound.max(1)
    }

    pub(crate) fn len(&mut self, bound: u64) -> usize {
        usize::try_from(self.below(bound)).unwrap()
    }
}
