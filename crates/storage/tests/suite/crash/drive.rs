//! Runs random operations on the storage. Each operation is added to the model before it starts, and is marked as
//! confirmed when it completes.

use super::model::{LogState, Model, Rows};
use crate::support::{Rng, append, block, body, entry, id, start_append};
use parking_lot::Mutex;
use quorate_storage::{Checkpoint, GroupStorage, Row, Storage};
use quorate_types::{GroupId, LogId};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) const GROUPS: usize = 3;

pub(crate) type Shared = Arc<Mutex<Vec<Model>>>;

/// Reads the log and the rows of a group, for comparison with the model.
pub(crate) async fn observe(group: &GroupStorage, context: &str) -> (LogState, Rows) {
    let mut state =
        LogState { vote: group.vote(), purged: group.purged(), last: group.last(), ..LogState::default() };
    for record in crate::support::read_all(group).await {
        let LogId { term, index } = record.id;
        assert_eq!(record.bytes, body(term, index, record.bytes.len()), "{context}: entry {index}");
        state.entries.insert(index, (term, record.bytes.len(), record.has_block));
    }
    let recovered = group.recovered().await.unwrap();
    let rows = recovered.rows.into_iter().map(|row| (row.key, row.value.to_vec())).collect();
    for (index, entry) in &mut state.entries {
        // A checkpoint may have dropped the block, which the model of the log does not track.
        entry.2 |= recovered.applied.is_some_and(|applied| *index <= applied.index) && is_block(*index);
    }
    (state, Rows { applied: recovered.applied, rows })
}

fn is_block(index: u64) -> bool {
    index.is_multiple_of(2)
}

struct Driver {
    group: GroupStorage,
    models: Shared,
    number: usize,
}

impl Driver {
    fn model<T>(&self, change: impl FnOnce(&mut Model) -> T) -> T {
        change(&mut self.models.lock()[self.number])
    }

    /// Appends without waiting, so that several appends are in flight at once.
    fn append(&self, rng: &mut Rng) {
        let mut records = Vec::new();
        let step = self.model(|model| {
            let mut step = 0;
            for _ in 0..=rng.below(4) {
                let mut state = model.current_log();
                let index = state.last.map_or(0, |last| last.index + 1);
                let (term, len) = (model.term, usize::try_from(30 + rng.below(1500)).unwrap());
                let record = if is_block(index) { block(term, index, len) } else { entry(term, index, len) };
                if record.has_block {
                    model.live_blocks.insert(index, (term, len));
                    model.dropping.remove(&index);
                }
                state.entries.insert(index, (term, len, record.has_block));
                state.last = Some(record.id);
                records.push(record);
                step = model.step(state);
            }
            step
        });
        let (models, number) = (Arc::clone(&self.models), self.number);
        let done = Box::new(move |result: std::io::Result<()>| {
            if result.is_ok() {
                models.lock()[number].confirm_log(step);
            }
        });
        // An error means that the power has been cut.
        drop(self.group.append(records, done));
    }

    async fn vote(&self, rng: &mut Rng) -> Option<()> {
        let vote = rng.below(u64::MAX).to_le_bytes().to_vec();
        let step = self.model(|model| {
            let state = LogState { vote: Some(vote.clone()), ..model.current_log() };
            model.step(state)
        });
        self.group.save_vote(vote).await.ok()?;
        self.model(|model| model.confirm_log(step));
        Some(())
    }

    async fn truncate(&self, rng: &mut Rng) -> Option<()> {
        let (keep, step) = self.model(|model| {
            let mut state = model.current_log();
            // Applied entries are committed and are never truncated.
            let floor = model.current_rows().applied.max(state.purged).map_or(0, |id| id.index + 1);
            let end = state.last.map_or(0, |last| last.index + 1);
            let keep = floor + rng.below(end.saturating_sub(floor) + 1);
            if keep == 0 {
                state.entries.clear();
                state.last = None;
            } else if keep < end {
                drop(state.entries.split_off(&keep));
                let last = state.entries.last_key_value().map(|(index, entry)| id(entry.0, *index));
                state.last = last.or(state.purged);
            }
            model.live_blocks.retain(|index, _| *index < keep);
            model.term += 1;
            (keep.checked_sub(1), model.step(state))
        });
        self.group.truncate_after(keep).await.ok()?;
        self.model(|model| model.confirm_log(step));
        Some(())
    }

    async fn checkpoint(&self, rng: &mut Rng) -> Option<()> {
        let planned = self.model(|model| {
            let (state, mut rows) = (model.current_log(), model.current_rows());
            let (index, entry) = state.entries.iter().nth(usize::try_from(rng.below(40)).unwrap())?;
            let applied = id(entry.0, *index);
            if rows.applied.is_some_and(|before| applied < before) {
                return None;
            }
            rows.applied = Some(applied);
            let mut changes = Vec::new();
            for _ in 0..rng.below(6) {
                let key = vec![b'k', u8::try_from(rng.below(12)).unwrap()];
                let value = (rng.below(4) > 0).then(|| vec![u8::try_from(rng.below(250)).unwrap(); 40]);
                match &value {
                    Some(value) => rows.rows.insert(key.clone(), value.clone()),
                    None => rows.rows.remove(&key),
                };
                changes.push((key, value));
            }
            let dropped: Vec<u64> = model
                .live_blocks
                .range(..=applied.index)
                .map(|(index, _)| *index)
                .filter(|_| rng.below(3) > 0)
                .collect();
            model.dropping.extend(&dropped);
            model.rows.push(rows);
            let step = (model.log.len() - 1, model.rows.len() - 1);
            Some((
                Checkpoint { applied, meta: vec![7], rows: changes, dropped: dropped.clone() },
                dropped,
                step,
            ))
        });
        let Some((checkpoint, dropped, (log, rows))) = planned else { return Some(()) };
        self.group.checkpoint(checkpoint).await.ok()?;
        self.model(|model| {
            // A checkpoint waits for the log that it covers.
            model.confirm_log(log);
            model.rows_confirmed = model.rows_confirmed.max(rows);
            model.live_blocks.retain(|index, _| !dropped.contains(index));
        });
        Some(())
    }

    /// Writes a snapshot of the last checkpoint and then purges the log, as a running node does.
    async fn snapshot_and_purge(&self, rng: &mut Rng) -> Option<()> {
        let (rows, confirmed) =
            self.model(|model| (model.current_rows(), model.rows.len() - 1 == model.rows_confirmed));
        let Some(applied) = rows.applied.filter(|_| confirmed) else { return Some(()) };
        let content = rows.rows.into_iter().map(|(key, value)| Row { key, value: value.into() }).collect();
        self.group.write_snapshot(vec![7], applied, content).await.ok()?;
        let purged = self.model(|model| {
            let mut state = model.current_log();
            let last = rng.below(applied.index + 1);
            let purged = if last == applied.index {
                Some(applied)
            } else {
                state.entries.get(&last).map(|entry| id(entry.0, last))
            };
            let purged =
                purged.filter(|purged| state.purged.is_none_or(|before| before.index < purged.index))?;
            state.entries = state.entries.split_off(&(purged.index + 1));
            state.purged = Some(purged);
            Some((purged, model.step(state)))
        });
        let Some((purged, step)) = purged else { return Some(()) };
        self.group.purge(purged).await.ok()?;
        self.model(|model| model.confirm_log(step));
        Some(())
    }

    /// Installs a snapshot that is far ahead of the log and has some blocks.
    async fn install(&self, rng: &mut Rng) -> Option<()> {
        let (last, kept, new) = self.model(|model| {
            let (last, new) = model.pending_install.clone().unwrap_or_else(|| {
                model.term += 1;
                let from = model.current_log().last.map_or(0, |last| last.index + 1);
                let last = id(model.term, from + 4 + rng.below(20));
                let new = (from..last.index).filter(|index| is_block(*index) && rng.below(2) == 0).collect();
                (last, new)
            });
            model.pending_install = Some((last, new.clone()));
            let kept: Vec<u64> = model.live_blocks.keys().copied().filter(|_| rng.below(2) == 0).collect();
            let kept: Vec<u64> = kept.into_iter().filter(|index| !model.dropping.contains(index)).collect();
            (last, kept, new)
        });
        // Like a real sender, send every block that the receiver does not report, even if it was sent before.
        let held: BTreeMap<u64, u32> = self.group.held_blocks(u64::MAX).into_iter().collect();
        for index in &kept {
            let (term, len) = self.model(|model| model.live_blocks[index]);
            if held.get(index) != Some(&crc32c::crc32c(&body(term, *index, len))) {
                self.group.receive_block(id(term, *index), body(term, *index, len)).ok()?;
            }
        }
        for index in &new {
            self.group.receive_block(id(last.term, *index), body(last.term, *index, 300)).ok()?;
        }
        let rows: Vec<Row> = (0..u8::try_from(rng.below(9)).unwrap())
            .map(|n| Row { key: vec![b'i', n], value: last.index.to_le_bytes().to_vec().into() })
            .collect();
        let (log, rows_step) = self.model(|model| {
            let gone: Vec<u64> =
                model.live_blocks.keys().copied().filter(|index| !kept.contains(index)).collect();
            model.dropping.extend(gone);
            let state = LogState {
                purged: Some(last),
                last: Some(last),
                entries: BTreeMap::new(),
                ..model.current_log()
            };
            let content = rows.iter().map(|row| (row.key.clone(), row.value.to_vec())).collect();
            model.rows.push(Rows { applied: Some(last), rows: content });
            (model.step(state), model.rows.len() - 1)
        });
        let live = kept.iter().chain(&new).copied().collect();
        self.group.install(vec![7], last, rows, live).await.ok()?;
        self.model(|model| {
            model.confirm_log(log);
            model.rows_confirmed = rows_step;
            model.pending_install = None;
            model.live_blocks.retain(|index, _| kept.contains(index));
            model.live_blocks.extend(new.iter().map(|index| (*index, (last.term, 300))));
        });
        Some(())
    }

    async fn read(&self, rng: &mut Rng) -> Option<()> {
        let state = self.model(|model| model.current_log());
        let (Some((first, _)), Some((last, _))) =
            (state.entries.first_key_value(), state.entries.last_key_value())
        else {
            return Some(());
        };
        let from = first + rng.below(last - first + 1);
        let found = self.group.read(from, last + 1, 5000).await.ok()?;
        assert!(!found.is_empty(), "entry {from} cannot be read");
        for (record, index) in found.iter().zip(from..) {
            let (term, len, _) = state.entries[&index];
            assert_eq!((record.id, &record.bytes), (id(term, index), &body(term, index, len)));
        }
        Some(())
    }
}

/// Runs random operations until the power is cut.
pub(crate) async fn drive(storage: Storage, models: Shared, seed: u64) {
    let mut rng = Rng::new(seed);
    loop {
        let number = usize::try_from(rng.below(GROUPS as u64)).unwrap();
        let group = storage.group(GroupId::new(number as u64));
        let driver = Driver { group, models: Arc::clone(&models), number };
        let install_pending = driver.model(|model| model.pending_install.is_some());
        let succeeded = match rng.below(24) {
            _ if install_pending => driver.install(&mut rng).await,
            0..=11 => {
                driver.append(&mut rng);
                Some(())
            }
            12..=13 => driver.vote(&mut rng).await,
            14 => driver.truncate(&mut rng).await,
            15..=17 => driver.checkpoint(&mut rng).await,
            18..=19 => driver.snapshot_and_purge(&mut rng).await,
            20 => driver.install(&mut rng).await,
            21 => append(&driver.group, Vec::new()).await.ok(),
            _ => driver.read(&mut rng).await,
        };
        if succeeded.is_none() || storage.failed().borrow().is_some() {
            return;
        }
        if rng.below(3) == 0 {
            tokio::task::yield_now().await;
        }
        drop(start_append(&driver.group, Vec::new()));
    }
}
