//! An ordered map on top of a sled tree that packs adjacent rows into one sled value, called a *page*.
//!
//! For every changed value, however small, sled copies the tree node that holds it and occasionally rewrites that node.
//! For a row of 100 bytes this costs 20 µs of CPU time and a kilobyte of writes. The rows of a page share that cost.

use super::{Change, Pair, StoreError, broken};
use crate::envelope::{Encoder, Malformed, unseal};
use sled::IVec;
use std::ops::Range;

/// The format version of a page.
const VERSION: u8 = 1;
/// A page is split when its keys and values exceed this size. With larger pages, a small change rewrites more bytes.
/// With smaller pages, a batch writes more sled values.
const PAGE_BYTES: usize = 1 << 10;

/// The first byte of a page's name (its sled key). The rest of the name is the largest row key that the page may hold.
const UP_TO: u8 = 0;
/// The name of the last page. It sorts after all other names, so that page has no upper bound.
const LAST: &[u8] = &[1];

/// A key and its value.
type Row<'a> = (&'a [u8], &'a [u8]);

/// A decoded page. A checkpoint decodes every page that it changes, so decoding does not allocate for each row.
pub(crate) struct Page<'a> {
    /// The keys of all rows, concatenated.
    keys: Vec<u8>,
    /// For each row in key order: where its key is in `keys`, and its value.
    rows: Vec<(Range<usize>, &'a [u8])>,
}

/// A sled tree of pages. Each page holds the keys after the previous page's bound, up to and including its own. So a
/// key can only be in the first page whose bound is not less than the key.
pub(super) struct Pages(pub(super) sled::Tree);

/// Page writes that are applied atomically.
#[derive(Default)]
struct Batch {
    pages: sled::Batch,
    count: usize,
}

impl Pages {
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let (_, encoded) = self.page_of(key)?;
        let page = read_page(&encoded)?;
        Ok(page.rows().find(|(row_key, _)| *row_key == key).map(|(_, value)| value.to_vec()))
    }

    /// Iterates over the rows from `key` on, in key order. Concurrent changes may or may not be visible.
    pub(super) fn iter_from<'a>(
        &self,
        key: &'a [u8],
    ) -> impl Iterator<Item = Result<Pair, StoreError>> + use<'a> {
        let tree = self.0.clone();
        let rows = self.0.range(name_up_to(key)..).flat_map(move |page| {
            match page.map_err(broken).and_then(|(name, page)| copy_rows_of(&tree, &name, &page)) {
                Ok(rows) => rows.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            }
        });

        rows.skip_while(move |row| row.as_ref().is_ok_and(|(row_key, _)| row_key.as_slice() < key))
    }

    /// Applies the changes atomically, without syncing. The last change of a key wins. Returns the number of pages
    /// written or deleted. Calls must not overlap, because each one reads pages and then replaces them.
    pub(super) fn apply(&self, mut changes: Vec<Change>) -> Result<usize, StoreError> {
        // The sort is stable, so the changes of one key stay in order.
        changes.sort_by(|(one, _), (other, _)| one.cmp(other));
        let mut changes = changes.iter().peekable();
        let mut batch = Batch::default();
        while let Some((key, _)) = changes.peek() {
            let (name, encoded) = self.page_of(key)?;
            let page = read_page(&encoded)?;
            let mut rows: Vec<Row<'_>> = page.rows().collect();
            while let Some((key, value)) = changes.next_if(|(key, _)| is_within_bound(key, &name)) {
                match (rows.binary_search_by(|(row_key, _)| row_key.cmp(&key.as_slice())), value) {
                    (Ok(index), Some(value)) => rows[index] = (key, value),
                    (Ok(index), None) => _ = rows.remove(index),
                    (Err(index), Some(value)) => rows.insert(index, (key, value)),
                    (Err(_), None) => {}
                }
            }
            if !page.rows().eq(rows.iter().copied()) {
                batch.put(name, &rows);
            }
        }
        if batch.count > 0 {
            self.0.apply_batch(batch.pages).map_err(broken)?;
        }
        Ok(batch.count)
    }

    /// Returns the name and the encoding of the page that would hold `key`. A page that does not exist yet is empty.
    fn page_of(&self, key: &[u8]) -> Result<(IVec, IVec), StoreError> {
        let page = self.0.range(name_up_to(key)..).next().transpose().map_err(broken)?;
        Ok(page.unwrap_or_else(|| (LAST.into(), encode(&[]).into())))
    }
}

impl Batch {
    /// Adds the write of a page to the batch. An oversized page is split into pages of similar size, and an empty page
    /// is deleted. Small pages are not merged.
    fn put(&mut self, name: IVec, mut rows: &[Row<'_>]) {
        self.count += 1;
        if rows.is_empty() {
            return self.pages.remove(name);
        }
        let bytes: usize = rows.iter().map(bytes_of).sum();
        let target_bytes = bytes.div_ceil(bytes.div_ceil(PAGE_BYTES).max(1));
        while let (part @ [.., (last_key, _)], rest @ [_, ..]) = split_page(rows, target_bytes) {
            self.pages.insert(name_up_to(last_key), encode(part));
            self.count += 1;
            rows = rest;
        }
        self.pages.insert(name, encode(rows));
    }
}

/// Splits `rows` into one page of about `target_bytes` and the rest. A large row gets its own page. Otherwise it would
/// be rewritten whenever a neighbour changes.
fn split_page<'a, 'b>(rows: &'a [Row<'b>], target_bytes: usize) -> (&'a [Row<'b>], &'a [Row<'b>]) {
    let mut filled_bytes = 0;
    for (index, row) in rows.iter().enumerate() {
        if filled_bytes > 0 && (filled_bytes >= target_bytes || filled_bytes + bytes_of(row) > PAGE_BYTES) {
            return rows.split_at(index);
        }
        filled_bytes += bytes_of(row);
    }
    (rows, &[])
}

fn bytes_of((key, value): &Row<'_>) -> usize {
    key.len() + value.len()
}

fn name_up_to(key: &[u8]) -> Vec<u8> {
    [&[UP_TO], key].concat()
}

/// Returns whether `key` is at most the upper bound of the page with this name.
fn is_within_bound(key: &[u8], name: &[u8]) -> bool {
    name.strip_prefix(&[UP_TO]).is_none_or(|bound| key <= bound)
}

/// Copies the rows of a page that a scan has reached.
///
/// sled evicts from each of its 256 cache partitions only at every 64th access, and a scan accesses a tree node only once. So a
/// scan alone would keep up to 16,384 nodes in memory, whatever the size of the cache. The lookup adds an access for each page.
fn copy_rows_of(tree: &sled::Tree, name: &[u8], page: &[u8]) -> Result<Vec<Pair>, StoreError> {
    tree.contains_key(name).map_err(broken)?;

    Ok(read_page(page)?.copy_rows())
}

fn read_page(encoded: &[u8]) -> Result<Page<'_>, StoreError> {
    Page::decode(encoded).map_err(|error| match error {
        Malformed::Version(found) => StoreError::Version(found),
        error => broken(format!("cannot decode a page of rows: {error}")),
    })
}

/// Encodes a page. Each key is stored without the prefix that it shares with the previous key.
pub(crate) fn encode(rows: &[Row<'_>]) -> Vec<u8> {
    let capacity = rows.iter().map(|row| 3 * size_of::<u32>() + bytes_of(row)).sum();
    let (mut page, mut previous_key) = (Encoder::with_capacity(VERSION, capacity), &[][..]);
    for &(key, value) in rows {
        let prefix_len = previous_key.iter().zip(key).take_while(|(one, other)| one == other).count();
        page = page.u32(u32::try_from(prefix_len).unwrap_or_default()).bytes(&key[prefix_len..]).bytes(value);
        previous_key = key;
    }
    page.seal()
}

impl<'a> Page<'a> {
    pub(crate) fn decode(encoded: &'a [u8]) -> Result<Self, Malformed> {
        let mut fields = unseal(encoded, VERSION)?;
        let mut page = Self { keys: Vec::with_capacity(PAGE_BYTES), rows: Vec::new() };
        let mut key = 0..0;
        while !fields.is_empty() {
            let prefix_len = fields.u32()? as usize;
            if prefix_len > key.len() {
                return Err(Malformed::Field);
            }
            page.keys.extend_from_within(key.start..key.start + prefix_len);
            page.keys.extend_from_slice(fields.bytes()?);
            let (previous_key, next_key) = page.keys[key.start..].split_at(key.len());
            if next_key <= previous_key && !page.rows.is_empty() {
                return Err(Malformed::Field);
            }
            key = key.end..page.keys.len();
            page.rows.push((key.clone(), fields.bytes()?));
        }
        Ok(page)
    }

    /// Iterates over the rows in key order.
    fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        self.rows.iter().map(|(key, value)| (&self.keys[key.clone()], *value))
    }

    pub(crate) fn copy_rows(&self) -> Vec<Pair> {
        self.rows().map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn open() -> Pages {
        Pages(sled::Config::new().temporary(true).open().unwrap().open_tree("rows").unwrap())
    }

    /// Generates keys from a small set, so that keys repeat and share prefixes.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop_oneof![Just(0), Just(1), Just(u8::MAX)], 0..6)
    }

    /// Some values fill a page.
    fn change() -> impl Strategy<Value = Change> {
        let len = prop_oneof![0..100usize, 0..100usize, Just(PAGE_BYTES), Just(3 * PAGE_BYTES)];
        let value = (any::<u8>(), len).prop_map(|(byte, len)| vec![byte; len]);
        (key(), prop::option::weighted(0.7, value))
    }

    proptest! {
        #[test]
        fn pages_behave_like_a_map(
            batches in prop::collection::vec(prop::collection::vec(change(), 0..60), 1..12),
            from in key(),
        ) {
            let (pages, mut expected) = (open(), BTreeMap::new());
            for batch in batches {
                for (key, value) in batch.clone() {
                    match value {
                        Some(value) => drop(expected.insert(key, value)),
                        None => drop(expected.remove(&key)),
                    }
                }
                pages.apply(batch).unwrap();
                let all: Vec<Pair> = pages.iter_from(&[]).map(Result::unwrap).collect();
                prop_assert_eq!(all, expected.clone().into_iter().collect::<Vec<_>>());
            }
            let rest: Vec<Pair> = pages.iter_from(&from).map(Result::unwrap).collect();
            prop_assert_eq!(rest, expected.range(from.clone()..).map(|(k, v)| (k.clone(), v.clone())).collect::<Vec<_>>());
            prop_assert_eq!(pages.get(&from).unwrap(), expected.get(&from).cloned());
        }

        #[test]
        fn garbage_is_rejected_without_panic(garbage: Vec<u8>) {
            prop_assert!(Page::decode(&garbage).is_err());
            // Arbitrary content with a valid checksum must not cause a panic either.
            let inside = garbage.iter().fold(Encoder::new(VERSION), |page, byte| page.u8(*byte));
            let _ = Page::decode(&inside.seal());
        }
    }

    #[test]
    fn a_page_with_unsorted_or_repeated_keys_is_rejected() {
        let is_valid =
            |first: &[u8], second: &[u8]| Page::decode(&encode(&[(first, b""), (second, b"")])).is_ok();
        assert!(is_valid(b"", b"a") && is_valid(b"a", b"ab"));
        assert!(!is_valid(b"a", b"a") && !is_valid(b"ab", b"a"));
    }

    #[test]
    fn a_large_row_is_alone_in_its_page() {
        let pages = open();
        let row = |key: u8, len| (vec![key], Some(vec![key; len]));
        let large = PAGE_BYTES * 20;
        assert_eq!(pages.apply(vec![row(1, 500), row(2, large), row(3, 500), row(4, large)]).unwrap(), 4);
        assert_eq!(pages.apply(vec![row(3, 600)]).unwrap(), 1);
        let sizes: Vec<usize> = pages.0.iter().values().map(|page| page.unwrap().len() / 100).collect();
        assert_eq!(sizes, [5, large / 100, 6, large / 100]);
    }

    #[test]
    fn adjacent_rows_share_pages_and_unchanged_pages_are_not_written() {
        let pages = open();
        let rows = |value: Option<u8>| -> Vec<Change> {
            (0..1_000_u32).map(|n| (n.to_be_bytes().to_vec(), value.map(|v| vec![v; 60]))).collect()
        };
        let written = pages.apply(rows(Some(1))).unwrap();
        assert!((60..70).contains(&written), "{written} pages for 1,000 rows of 64 bytes");
        assert_eq!(pages.apply(rows(Some(1))).unwrap(), 0);
        assert_eq!(pages.apply(rows(None)).unwrap(), written);
        assert_eq!(pages.apply(rows(None)).unwrap(), 0, "deleting missing rows must write nothing");
        assert!(pages.0.is_empty());
    }
}
