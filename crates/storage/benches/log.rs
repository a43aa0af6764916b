//! Benchmarks of the log's CPU cost on an in-memory disk: checksums, copies, the in-memory index and replay.
#![allow(clippy::unwrap_used, reason = "a bench fails by panicking")]

mod support;

use bytes::Bytes;
use criterion::{BatchSize, Criterion, Throughput};
use quorate_storage::{GroupStorage, Record, SimStore, Storage, StorageOptions};
use quorate_types::{GroupId, LogId};
use std::cell::{Cell, LazyCell};
use std::sync::Arc;
use std::time::Duration;
use support::MemoryDisk;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

const GROUP: GroupId = GroupId::new(7);
const MESSAGES: u64 = 1_000;
const MESSAGE_BYTES: usize = 256;
/// Number of appends between two purges. Purging keeps the log short and lets it reuse its files.
const PURGE_APPENDS: u64 = 32;
/// Number of appends in the replayed log. They must not fill a segment, because a replay reads only the index of a
/// sealed segment.
const REPLAYED_APPENDS: u64 = 32;

/// The two ways to append 1,000 messages, as pairs of entries per append and benchmark name.
const SHAPES: [(u64, &str); 2] = [(1, "as one entry"), (MESSAGES, "as an entry each")];

/// Uses short runs so that all benchmarks finish in a minute or two, with enough samples to detect a 10% change.
fn criterion() -> Criterion {
    Criterion::default()
        .warm_up_time(Duration::from_millis(300))
        .measurement_time(Duration::from_secs(1))
        .sample_size(20)
        .without_plots()
        .configure_from_args()
}

/// The production options, with smaller segments because the files are in memory.
fn options() -> StorageOptions {
    StorageOptions { segment_bytes: 16 << 20, ..StorageOptions::default() }
}

/// Uses one thread, so that the measurement includes the writer's work and no cross-core wake-ups.
fn runtime() -> Runtime {
    Builder::new_current_thread().enable_time().build().unwrap()
}

/// A data directory that survives a restart of the storage.
#[derive(Clone)]
struct Directory {
    disk: MemoryDisk,
    store: SimStore,
}

impl Directory {
    fn new() -> Self {
        Self { disk: MemoryDisk::default(), store: SimStore::new(1) }
    }

    async fn open(&self) -> Storage {
        Storage::open(Arc::new(self.disk.clone()), self.store.mount(), options()).await.unwrap()
    }
}

/// Creates the `entries` records of append number `number`.
fn records(number: u64, entries: u64) -> Vec<Record> {
    let first = number * entries;
    let len = usize::try_from(MESSAGES / entries).unwrap() * MESSAGE_BYTES;
    let bytes = Bytes::from(vec![b'x'; len]);
    // The entries have no blocks, because blocks are retained until a checkpoint drops them.
    let record = |index| Record { id: LogId { term: 1, index }, has_block: false, bytes: bytes.clone() };
    (first..first + entries).map(record).collect()
}

/// Appends records and waits until they are durable.
async fn append(group: &GroupStorage, records: Vec<Record>) {
    let (sender, receiver) = oneshot::channel();
    group.append(records, Box::new(move |result| drop(sender.send(result)))).unwrap();
    receiver.await.unwrap().unwrap();
}

/// Measures messages appended per second, including the background work of pre-filling and retiring segments.
fn bench_append(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("log/append");
    group.throughput(Throughput::Elements(MESSAGES));
    for (entries, shape) in SHAPES {
        let runtime = runtime();
        let storage = LazyCell::new(|| runtime.block_on(Directory::new().open()));
        let number = Cell::new(0_u64);
        group.bench_function(shape, |bencher| {
            let log = storage.group(GROUP);
            let next = || {
                let this = number.replace(number.get() + 1);
                if this > 0 && this.is_multiple_of(PURGE_APPENDS) {
                    let last = LogId { term: 1, index: this * entries - 1 };
                    runtime.block_on(log.purge(last)).unwrap();
                }
                records(this, entries)
            };
            let append = |records| runtime.block_on(append(&log, records));
            bencher.iter_batched(next, append, BatchSize::PerIteration);
        });
    }
    group.finish();
}

fn directory_with_log(entries: u64) -> Directory {
    let directory = Directory::new();
    runtime().block_on(async {
        let storage = directory.open().await;
        let log = storage.group(GROUP);
        for number in 0..REPLAYED_APPENDS {
            append(&log, records(number, entries)).await;
        }
        storage.close().await;
    });
    directory
}

/// Measures messages replayed per second.
fn bench_replay(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("log/replay");
    group.throughput(Throughput::Elements(MESSAGES * REPLAYED_APPENDS));
    for (entries, shape) in SHAPES {
        let directory = LazyCell::new(|| directory_with_log(entries));
        group.bench_function(shape, |bencher| {
            // Criterion drops the return value outside the measurement. Dropping the runtime ends the log's tasks.
            let open = |runtime: Runtime| {
                let storage = runtime.block_on(directory.open());
                assert_eq!(storage.group(GROUP).last().unwrap().index + 1, entries * REPLAYED_APPENDS);
                (storage, runtime)
            };
            bencher.iter_batched(runtime, open, BatchSize::PerIteration);
        });
    }
    group.finish();
}

fn main() {
    let mut criterion = criterion();
    bench_append(&mut criterion);
    bench_replay(&mut criterion);
    criterion.final_summary();
}
