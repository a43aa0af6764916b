//! Benchmark of writing a checkpoint to the sled row store in a temporary directory, including the final sync.
#![allow(clippy::unwrap_used, reason = "a bench fails by panicking")]

use criterion::{BatchSize, Criterion, Throughput};
use quorate_storage::{Change, SledStore};
use std::cell::Cell;
use std::time::Duration;
use tokio::runtime::Builder;

const ROWS: u64 = 4_096;
const ROW_BYTES: usize = 60;

/// The number of topics over which new rows are spread, and the benchmark name. The rows of one topic have adjacent
/// keys.
const SHAPES: [(u64, &str); 2] = [(1, "rows of one topic"), (1_000, "rows of 1,000 topics")];

fn rows(number: u64, topics: u64) -> Vec<Change> {
    let key = |row: u64| [(row % topics).to_be_bytes(), (row / topics).to_be_bytes()].concat();
    (number * ROWS..(number + 1) * ROWS).map(|row| (key(row), Some(vec![7; ROW_BYTES]))).collect()
}

/// Measures rows written per second.
fn main() {
    let mut criterion = Criterion::default()
        .warm_up_time(Duration::from_millis(300))
        .measurement_time(Duration::from_secs(2))
        .sample_size(20)
        .without_plots()
        .configure_from_args();
    let runtime = Builder::new_current_thread().enable_time().build().unwrap();
    let mut group = criterion.benchmark_group("store/write");
    group.throughput(Throughput::Elements(ROWS));
    for (topics, shape) in SHAPES {
        let (dir, number) = (tempfile::tempdir().unwrap(), Cell::new(0_u64));
        let store = runtime.block_on(SledStore::at(dir.path().join("store")).open()).unwrap();
        group.bench_function(shape, |bencher| {
            let next = || rows(number.replace(number.get() + 1), topics);
            let write = |rows| runtime.block_on(store.apply(rows)).unwrap();
            bencher.iter_batched(next, write, BatchSize::PerIteration);
        });
        runtime.block_on(store.close()).unwrap();
    }
    group.finish();
    criterion.final_summary();
}
