//! Randomized crash test. It runs random operations on several groups, cuts the power at a random moment, restarts, and
//! repeats. After each restart, all confirmed data must exist in order, and no data may exist that was never written.

mod drive;
mod model;

use crate::support::{Rng, small_options};
use drive::{GROUPS, Shared, drive, observe};
use model::Model;
use parking_lot::Mutex;
use quorate_fuzz::cases;
use quorate_storage::{SimDisk, SimStore, Storage, StorageOptions};
use quorate_types::GroupId;
use std::ops::Range;
use std::sync::Arc;

/// Number of times that the storage is started and crashed for each seed.
const CRASHES: usize = 8;

async fn crash_repeatedly(seed: u64, options: &StorageOptions) {
    let mut rng = Rng::new(seed);
    let (disk, store) = (SimDisk::new(seed), SimStore::new(seed));
    let models: Shared = Arc::new(Mutex::new(vec![Model::new(); GROUPS]));
    for life in 0..CRASHES {
        let opened = Storage::open(disk.mount(), store.mount(), options.clone()).await;
        let storage = opened.unwrap_or_else(|error| panic!("seed {seed} life {life}: {error}"));
        for number in 0..GROUPS {
            let group = storage.group(GroupId::new(number as u64));
            let (log, rows) = observe(&group, &format!("seed {seed} life {life} group {number}")).await;
            let checked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                models.lock()[number].check_after_crash(log, rows);
            }));
            assert!(checked.is_ok(), "seed {seed} life {life} group {number}");
            let alive = models.lock()[number].live_blocks.clone();
            for (index, (term, len)) in alive {
                let found = group.entry(index).await.unwrap();
                let expected = crate::support::body(term, index, len);
                let dropping = models.lock()[number].dropping.contains(&index);
                let exists = found == Some(expected);
                assert!(
                    exists || (dropping && found.is_none()),
                    "seed {seed} life {life} group {number} block {index} of term {term}, {len} bytes: {:?}",
                    found.map(|found| String::from_utf8_lossy(&found[..12.min(found.len())]).into_owned())
                );
            }
            models.lock()[number].forget_dropped();
        }
        let driver = tokio::spawn(drive(storage.clone(), Arc::clone(&models), rng.below(u64::MAX)));
        if rng.below(2) == 0 {
            disk.cut_power_after(rng.below(300));
        }
        for _ in 0..rng.below(1500) {
            if driver.is_finished() || disk.is_power_cut() {
                break;
            }
            tokio::task::yield_now().await;
        }
        disk.crash();
        store.crash();
        driver.abort();
        drop(driver.await);
    }
}

fn run(seeds: Range<u64>, options: &StorageOptions) {
    for seed in seeds {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(crash_repeatedly(seed, options));
    }
}

/// Returns `full` seeds in a full run, and fewer otherwise.
fn seeds(first: u64, full: u32) -> Range<u64> {
    first..first + u64::from(cases(full))
}

#[test]
fn power_cuts_neither_lose_confirmed_data_nor_invent_data() {
    run(seeds(0, 100), &small_options());
}

#[test]
fn power_cuts_lose_nothing_when_every_write_fills_a_segment() {
    run(seeds(1_000, 30), &StorageOptions { segment_bytes: 2 << 10, spare_segments: 1, ..small_options() });
}

#[test]
fn power_cuts_lose_nothing_without_entry_cache() {
    run(seeds(2_000, 30), &StorageOptions { cache_bytes: 0, write_bytes_max: 64 << 10, ..small_options() });
}
