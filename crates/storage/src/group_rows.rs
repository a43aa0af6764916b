//! One group's data in the row store: its checkpoint metadata, its rows and its live blocks.
//!
//! Rows are stored under a *generation* number. Installing a snapshot writes the new rows under the next
//! generation and then switches to it in one atomic step. A row that is too large for one value of the store
//! is split into *parts*. The store has one key for each live entry block.

use crate::envelope::{Encoder, Malformed, unseal};
use crate::error::{Result, StorageError};
use crate::snapshot::{Row, StoredSnapshot};
use crate::store::{
    Change, Key, Pair, Store, StoreError, VALUE_BYTES_MAX, broken, parse_row_key, parts_of, row_key,
};
use quorate_types::{GroupId, LogId};
use std::collections::{BTreeMap, BTreeSet};

const VERSION: u8 = 1;
/// Approximate batch size for scans and writes that need not be atomic.
const BATCH_BYTES: usize = 1 << 20;
/// Maximum length of a row key, chosen so that the escaped key stays below the store's limit.
pub(crate) const ROW_KEY_BYTES_MAX: usize = 1 << 10;
/// Maximum length of `meta`, which must fit in one value of the store together with the other fields.
pub(crate) const META_BYTES_MAX: usize = VALUE_BYTES_MAX - 256;

/// The checkpoint metadata of one group, and the operations on its rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupRows {
    /// The last entry whose effects are included in the rows.
    pub(crate) applied: Option<LogId>,
    /// Opaque data that the caller stored with the checkpoint, such as the membership.
    pub(crate) meta: Option<Vec<u8>>,
    /// The generation of the current rows. Installing a snapshot increments it.
    pub(crate) generation: u64,
    /// The last entry of the snapshot that started this generation. The log must be purged up to this entry.
    pub(crate) installed: Option<LogId>,
    /// Whether the group was removed. A group that is created again gets a new `GroupRows`.
    pub(crate) is_removed: bool,
    /// The number of parts of each row that has more than one, by row key.
    part_counts: BTreeMap<Vec<u8>, u16>,
    /// The rows that were read at startup, held until the replica takes them. They do not reflect later changes, so a
    /// checkpoint discards them.
    pub(crate) preloaded_rows: Option<Vec<Row>>,
}

impl GroupRows {
    /// Creates an empty generation.
    pub(crate) fn with_generation(generation: u64) -> Self {
        Self { generation, ..Self::default() }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        Encoder::new(VERSION)
            .log_id(self.applied)
            .log_id(self.installed)
            .u64(self.generation)
            .optional(self.meta.as_deref())
            .seal()
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, Malformed> {
        let mut fields = unseal(value, VERSION)?;
        let group_rows = Self {
            applied: fields.log_id()?,
            installed: fields.log_id()?,
            generation: fields.u64()?,
            meta: fields.optional()?.map(<[u8]>::to_vec),
            ..Self::default()
        };
        fields.end()?;
        Ok(group_rows)
    }

    /// Returns the change that stores this checkpoint metadata for `group`.
    pub(crate) fn metadata_change(&self, group: GroupId) -> Change {
        (Key::Applied(group).encode(), Some(self.encode()))
    }

    /// Reads a group's checkpoint metadata. Returns `None` if the group has no checkpoint.
    pub(crate) async fn load(store: &dyn Store, group: GroupId) -> Result<Option<Self>> {
        let value = store.get(Key::Applied(group).encode()).await?;
        value.map(|value| Self::decode(&value)).transpose().map_err(damaged(group))
    }

    /// Returns the changes that set a row, or delete it if `value` is `None`.
    pub(crate) fn row_changes(&mut self, group: GroupId, key: &[u8], value: Option<&[u8]>) -> Vec<Change> {
        let parts = value.map(parts_of).unwrap_or_default();
        let count = u16::try_from(parts.len()).unwrap_or(u16::MAX);
        let previous_count = if count > 1 {
            self.part_counts.insert(key.to_vec(), count)
        } else {
            self.part_counts.remove(key)
        };
        let part = |(number, part): (usize, &&[u8])| {
            let encoder = Encoder::with_capacity(VERSION, 2 * size_of::<u32>() + part.len());
            let sealed = encoder.u32(u32::from(count)).bytes(part).seal();
            (row_key(group, self.generation, key, u16::try_from(number).unwrap_or(u16::MAX)), Some(sealed))
        };
        let mut changes: Vec<Change> = parts.iter().enumerate().map(part).collect();
        let surplus_parts = count..previous_count.unwrap_or(1);
        changes.extend(surplus_parts.map(|part| (row_key(group, self.generation, key, part), None)));
        changes
    }

    /// Writes the rows of a snapshot in batches under `generation`, which must not be in use yet. They take effect when
    /// the caller applies the [`GroupRows::commit_changes`] of the result.
    pub(crate) async fn write_generation(
        store: &dyn Store,
        group: GroupId,
        generation: u64,
        snapshot: &StoredSnapshot,
    ) -> Result<Self, StoreError> {
        let mut group_rows = Self::with_generation(generation);
        (group_rows.applied, group_rows.meta) = (Some(snapshot.last), Some(snapshot.meta.clone()));
        let (mut changes, mut bytes) = (Vec::new(), 0);
        for row in &snapshot.rows {
            changes.extend(group_rows.row_changes(group, &row.key, Some(&row.value)));
            bytes += row.key.len() + row.value.len();
            if bytes >= BATCH_BYTES {
                store.apply(std::mem::take(&mut changes)).await?;
                bytes = 0;
            }
        }
        if !changes.is_empty() {
            store.apply(changes).await?;
        }
        Ok(group_rows)
    }

    /// Returns the changes that make this generation the current one and record the blocks in `live` as live.
    pub(crate) fn commit_changes(&self, group: GroupId, live: &[u64]) -> Vec<Change> {
        let live_blocks = live.iter().map(|index| put_live_block(group, *index));
        live_blocks.chain([self.metadata_change(group)]).collect()
    }

    /// Reads the rows whose key `is_wanted`, and deletes parts that no longer belong to a row. An unwanted row makes the scan
    /// skip all keys with the same first byte.
    pub(crate) async fn read_rows(
        &mut self,
        store: &dyn Store,
        group: GroupId,
        is_wanted: fn(&[u8]) -> bool,
    ) -> Result<Vec<Row>> {
        let damaged = damaged(group);
        let mut rows: Vec<Pair> = Vec::new();
        let (mut from, to) =
            (Key::Rows(group, self.generation).encode(), Key::Rows(group, self.generation + 1).encode());
        let (mut next_part, mut part_count, mut orphans) = (0, 0, Vec::new());
        // Assigned to `self` only after all rows are read, because the caller may cancel this future.
        let mut part_counts = BTreeMap::new();
        loop {
            let page = store.scan(from, to.clone(), BATCH_BYTES).await?;
            let Some((last, _)) = page.last() else { break };
            from = next_key(last);
            for (key, value) in page {
                let (row, part) =
                    parse_row_key(group, self.generation, &key).ok_or(damaged(Malformed::Field))?;
                if !is_wanted(&row) {
                    let next_kind = row.first().and_then(|kind| kind.checked_add(1));
                    from = next_kind
                        .map_or_else(|| to.clone(), |kind| row_key(group, self.generation, &[kind], 0));
                    break;
                }

                let (count, bytes) = decode_part(&value).map_err(damaged)?;
                if part == 0 {
                    check_complete(next_part, part_count).map_err(damaged)?;
                    (next_part, part_count) = (1, count);
                    if let Some(count) = u16::try_from(count).ok().filter(|count| *count > 1) {
                        part_counts.insert(row.clone(), count);
                    }

                    rows.push((row, bytes.to_vec()));
                } else if let Some((_, value)) =
                    rows.last_mut().filter(|(key, _)| *key == row && u32::from(part) < part_count)
                {
                    if u32::from(part) != next_part || count != part_count {
                        return Err(damaged(Malformed::Length));
                    }
                    next_part += 1;
                    value.extend_from_slice(bytes);
                } else {
                    orphans.push((key, None));
                }
            }
        }
        check_complete(next_part, part_count).map_err(damaged)?;
        self.part_counts.retain(|row, _| !is_wanted(row));
        self.part_counts.append(&mut part_counts);
        if !orphans.is_empty() {
            store.apply(orphans).await?;
        }

        Ok(rows.into_iter().map(|(key, value)| Row { key, value: value.into() }).collect())
    }
}

/// Returns a function that builds the error for data of `group` that cannot be decoded.
fn damaged(group: GroupId) -> impl Fn(Malformed) -> StorageError + Copy {
    move |reason| StorageError::Rows { group, reason }
}

/// Decodes one part of a row. Returns the number of parts of that row, and the bytes of this part.
fn decode_part(value: &[u8]) -> Result<(u32, &[u8]), Malformed> {
    let mut fields = unseal(value, VERSION)?;
    let part = (fields.u32()?, fields.bytes()?);
    fields.end().map(|()| part)
}

/// Checks that all parts of the previous row were read.
fn check_complete(next_part: u32, part_count: u32) -> Result<(), Malformed> {
    if next_part == part_count { Ok(()) } else { Err(Malformed::Length) }
}

/// Returns the smallest key that is greater than `key`.
fn next_key(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Returns the change that records a block as live. Only the key matters: the log has the block's location.
pub(crate) fn put_live_block(group: GroupId, index: u64) -> Change {
    (Key::LiveBlock(group, index).encode(), Some(Encoder::new(VERSION).seal()))
}

/// Returns the change that removes a block from the live blocks.
pub(crate) fn delete_live_block(group: GroupId, index: u64) -> Change {
    (Key::LiveBlock(group, index).encode(), None)
}

/// Returns the indexes of the entries whose blocks are recorded as live.
pub(crate) async fn live_blocks(store: &dyn Store, group: GroupId) -> Result<BTreeSet<u64>> {
    let (mut from, to) =
        (Key::LiveBlock(group, 0).encode(), next_key(&Key::LiveBlock(group, u64::MAX).encode()));
    let mut indexes = BTreeSet::new();
    loop {
        let page = store.scan(from, to.clone(), BATCH_BYTES).await?;
        let Some((last, _)) = page.last() else { return Ok(indexes) };
        from = next_key(last);
        for (key, value) in &page {
            unseal(value, VERSION).map_err(damaged(group))?;
            indexes.insert(Key::index_of(key).ok_or(Malformed::Field).map_err(damaged(group))?);
        }
    }
}

/// Returns the groups that have at least one key in the store.
pub(crate) async fn groups(store: &dyn Store) -> Result<Vec<GroupId>> {
    let (mut from, to) = Key::all_groups();
    let mut groups = Vec::new();
    while let Some((key, _)) = store.scan(from, to.clone(), 1).await?.into_iter().next() {
        let group = Key::group_of(&key).ok_or_else(|| broken("a key has no group id"))?;
        groups.push(group);
        from = Key::GroupEnd(group).encode();
    }
    Ok(groups)
}

/// Deletes all keys in `from..to`, in batches.
pub(crate) async fn clear(store: &dyn Store, from: Vec<u8>, to: Vec<u8>) -> Result<(), StoreError> {
    loop {
        let page: Vec<Pair> = store.scan(from.clone(), to.clone(), BATCH_BYTES).await?;
        if page.is_empty() {
            return Ok(());
        }
        store.apply(page.into_iter().map(|(key, _)| (key, None)).collect()).await?;
    }
}

/// Removes the rows of every generation but `current`.
pub(crate) async fn keep_generation(
    store: &dyn Store,
    group: GroupId,
    current: u64,
) -> Result<(), StoreError> {
    clear(store, Key::Rows(group, 0).encode(), Key::Rows(group, current).encode()).await?;
    clear(store, Key::Rows(group, current + 1).encode(), Key::Removed(group).encode()).await
}
