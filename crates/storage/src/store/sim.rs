//! The simulated row store: an in-memory map with atomic batches, simulated crashes and injected failures.

use super::{Change, OpenStore, Pair, Store, StoreError, StoreFuture, broken, check_sizes, take_rows};
use crate::disk::{Rng, wait_for_latency};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A test's handle to a simulated row store. A node uses the store through [`SimStore::mount`]. [`SimStore::crash`]
/// invalidates all earlier mounts.
#[derive(Clone)]
pub struct SimStore {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Batches that have started but not completed. A crash either applies or discards each of them completely.
    in_flight: BTreeMap<u64, Vec<Change>>,
    next_batch: u64,
    rng: Rng,
    /// Incremented by each crash or wipe. Mounts from an earlier epoch are invalid.
    epoch: u64,
    is_broken: bool,
    /// Number of batches that succeed before one fails.
    applies_left: Option<u64>,
    latency_max: Duration,
    /// Number of stores that were moved aside and have not been deleted.
    aside_count: usize,
    times_set_aside: u64,
}

impl SimStore {
    /// Creates an empty store without faults or latency.
    pub fn new(seed: u64) -> Self {
        Self { state: Arc::new(Mutex::new(State { rng: Rng::new(seed), ..State::default() })) }
    }

    /// Returns the [`OpenStore`] for a node process. It is valid until the next crash.
    pub fn mount(&self) -> Arc<dyn OpenStore> {
        Arc::new(Mount { store: self.clone(), epoch: self.state.lock().epoch })
    }

    /// Simulates a power cut and invalidates all mounts. Each batch in flight is applied or lost, depending on the
    /// seed.
    pub fn crash(&self) {
        let mut state = self.state.lock();
        for (_, changes) in std::mem::take(&mut state.in_flight) {
            if state.rng.one_in(2) {
                state.apply_changes(changes);
            }
        }
        state.epoch += 1;
        state.applies_left = None;
    }

    /// Replaces the store with an empty one and invalidates all mounts.
    pub fn wipe(&self) {
        let mut state = self.state.lock();
        state.clear();
        state.aside_count = 0;
        state.epoch += 1;
    }

    /// Replaces the rows with those of another store, and invalidates all mounts.
    pub fn copy_from(&self, original: &Self) {
        let rows = original.state.lock().rows.clone();
        self.wipe();
        self.state.lock().rows = rows;
    }

    /// Damages the store: every open, read and write fails until [`OpenStore::set_aside`] or [`SimStore::wipe`]
    /// replaces it with an empty one.
    pub fn damage(&self) {
        self.state.lock().is_broken = true;
    }

    /// Flips a bit in the first non-empty value whose key starts with `prefix`. Returns false if there is no such
    /// value.
    pub fn flip_bit(&self, prefix: &[u8]) -> bool {
        let mut state = self.state.lock();
        let row = state.rows.iter_mut().find(|(key, value)| key.starts_with(prefix) && !value.is_empty());
        row.and_then(|(_, value)| value.first_mut()).map(|byte| *byte ^= 1).is_some()
    }

    /// Lets `applies` more batches succeed and fails the next one, as a full disk would. The store is damaged from then
    /// on.
    pub fn fail_apply_after(&self, applies: u64) {
        self.state.lock().applies_left = Some(applies);
    }

    /// Delays opening, reading and [`OpenStore::set_aside`] by a random time of at most `max`. Applying a batch takes
    /// up to three times `max`.
    pub fn set_latency(&self, max: Duration) {
        self.state.lock().latency_max = max;
    }

    /// Returns how many calls of [`OpenStore::set_aside`] have succeeded.
    pub fn times_set_aside(&self) -> u64 {
        self.state.lock().times_set_aside
    }
}

impl State {
    fn draw_latency(&mut self) -> Duration {
        self.rng.duration_below(self.latency_max)
    }

    /// Removes all rows and all faults.
    fn clear(&mut self) {
        self.rows.clear();
        self.in_flight.clear();
        self.is_broken = false;
        self.applies_left = None;
    }

    fn apply_changes(&mut self, changes: Vec<Change>) {
        for (key, value) in changes {
            match value {
                Some(value) => self.rows.insert(key, value),
                None => self.rows.remove(&key),
            };
        }
    }

    fn check_usable(&self, epoch: u64) -> Result<(), StoreError> {
        if epoch != self.epoch {
            return Err(StoreError::Closed);
        }
        if self.is_broken { Err(broken("simulated damage")) } else { Ok(()) }
    }

    fn begin_batch(&mut self, changes: Vec<Change>) -> Result<u64, StoreError> {
        if self.applies_left == Some(0) {
            self.is_broken = true;
            return Err(broken("simulated failure"));
        }
        self.applies_left = self.applies_left.map(|left| left - 1);
        self.next_batch += 1;
        self.in_flight.insert(self.next_batch, changes);
        Ok(self.next_batch)
    }
}

#[derive(Clone)]
struct Mount {
    store: SimStore,
    epoch: u64,
}

impl Mount {
    async fn pause(&self) {
        let latency = self.store.state.lock().draw_latency();
        wait_for_latency(latency).await;
    }

    fn call<T, F>(&self, call: F) -> StoreFuture<T>
    where
        T: Send + 'static,
        F: FnOnce(&mut State) -> Result<T, StoreError> + Send + 'static,
    {
        let mount = self.clone();
        Box::pin(async move {
            mount.pause().await;
            let mut state = mount.store.state.lock();
            state.check_usable(mount.epoch)?;
            call(&mut state)
        })
    }
}

/// A store that was opened through a mount.
struct OpenedStore {
    mount: Mount,
    is_closed: AtomicBool,
}

impl OpenedStore {
    /// Rejects a call that is made after the store was closed. As in production, earlier calls still complete.
    fn if_open<T: Send + 'static>(&self, call: StoreFuture<T>) -> StoreFuture<T> {
        if self.is_closed.load(Ordering::Relaxed) {
            Box::pin(async { Err(StoreError::Closed) })
        } else {
            call
        }
    }
}

impl Store for OpenedStore {
    fn get(&self, key: Vec<u8>) -> StoreFuture<Option<Vec<u8>>> {
        self.if_open(self.mount.call(move |state| Ok(state.rows.get(&key).cloned())))
    }

    fn scan(&self, from: Vec<u8>, to: Vec<u8>, bytes_max: usize) -> StoreFuture<Vec<Pair>> {
        self.if_open(self.mount.call(move |state| {
            let rows = state.rows.range(from..).map(|(key, value)| Ok((key.clone(), value.clone())));
            take_rows(rows, &to, bytes_max)
        }))
    }

    fn apply(&self, changes: Vec<Change>) -> StoreFuture<()> {
        let mount = self.mount.clone();
        self.if_open(Box::pin(async move {
            check_sizes(&changes)?;
            let batch = mount.call(move |state| state.begin_batch(changes)).await?;
            mount.pause().await;
            let finish = move |state: &mut State| {
                let changes = state.in_flight.remove(&batch).unwrap_or_default();
                state.apply_changes(changes);
                Ok(())
            };
            mount.call(finish).await
        }))
    }

    fn close(&self) -> StoreFuture<()> {
        self.is_closed.store(true, Ordering::Relaxed);
        Box::pin(async { Ok(()) })
    }
}

impl OpenStore for Mount {
    fn open(&self) -> StoreFuture<Arc<dyn Store>> {
        let opened = OpenedStore { mount: self.clone(), is_closed: AtomicBool::new(false) };
        self.call(|_| Ok(Arc::new(opened) as Arc<dyn Store>))
    }

    fn set_aside(&self) -> StoreFuture<()> {
        let mount = self.clone();
        Box::pin(async move {
            mount.pause().await;
            let mut state = mount.store.state.lock();
            if mount.epoch != state.epoch {
                return Err(StoreError::Closed);
            }
            state.clear();
            state.aside_count += 1;
            state.times_set_aside += 1;
            Ok(())
        })
    }

    fn count_aside(&self) -> StoreFuture<usize> {
        let count = self.store.state.lock().aside_count;
        Box::pin(async move { Ok(count) })
    }

    fn remove_aside(&self) -> StoreFuture<()> {
        self.store.state.lock().aside_count = 0;
        Box::pin(async { Ok(()) })
    }
}
