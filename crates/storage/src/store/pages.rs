//! An ordered map on top of a sled tree that packs adjacent rows into one sled value, called a *page*.
//!
//! For every changed value, however small, sled copies the tree node that holds it and occasionally rewrites that node.
//! For a row of 100 bytes this costs 20 µs of CPU time and a kilobyte of writes. The rows of a page share that cost.

use super::{Change, Pair, StoreError, broken};
use crate::envelope::{Encoder, Malformed, unseal};
use std::collections::BTreeMap;

/// The format version of a page.
const VERSION: u8 = 1;
/// A page is split when its keys and values exceed this size. With larger pages, a small change rewrites more bytes.
/// With smaller pages, a batch writes more sled values.
const PAGE_BYTES: usize = 1 << 10;

/// The first byte of a page's name (its sled key). The rest of the name is the largest row key that the page may hold.
const UP_TO: u8 = 0;
/// The name of the last page. It sorts after all other names, so that page has no upper bound.
const LAST: &[u8] = &[1];

/// The rows of one page, by key.
pub(crate) type Page = BTreeMap<Vec<u8>, Vec<u8>>;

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
        let (_, mut page) = self.page_of(key)?;
        Ok(page.remove(key))
    }

    /// Iterates over the rows from `key` on, in key order. Concurrent changes may or may not be visible.
    pub(super) fn iter_from<'a>(
        &self,
        key: &'a [u8],
    ) -> impl Iterator<Item = Result<Pair, StoreError>> + use<'a> {
        let pages = self.0.range(name_up_to(key)..);
        let rows = pages.flat_map(|page| match page.map_err(broken).and_then(|(_, page)| rows_of(&page)) {
            Ok(rows) => rows.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        });
        rows.skip_while(move |row| row.as_ref().is_ok_and(|(row_key, _)| row_key.as_slice() < key))
    }

    /// Applies the changes atomically, without syncing. The last change of a key wins. Returns the number of pages
    /// written or deleted.
    pub(super) fn apply(&self, changes: Vec<Change>) -> Result<usize, StoreError> {
        let mut changes = changes.into_iter().collect::<BTreeMap<_, _>>().into_iter().peekable();
        let mut batch = Batch::default();
        while let Some((key, _)) = changes.peek() {
            let (name, mut page) = self.page_of(key)?;
            let mut has_changed = false;
            while let Some((key, value)) = changes.next_if(|(key, _)| name_up_to(key) <= name) {
                if page.get(&key) != value.as_ref() {
                    has_changed = true;
                    match value {
                        Some(value) => drop(page.insert(key, value)),
                        None => drop(page.remove(&key)),
                    }
                }
            }
            if has_changed {
                batch.put(name, &page);
            }
        }
        if batch.count > 0 {
            self.0.apply_batch(batch.pages).map_err(broken)?;
        }
        Ok(batch.count)
    }

    /// Returns the name and the rows of the page that would hold `key`. The page may not exist yet.
    fn page_of(&self, key: &[u8]) -> Result<(Vec<u8>, Page), StoreError> {
        match self.0.range(name_up_to(key)..).next().transpose().map_err(broken)? {
            Some((name, page)) => Ok((name.to_vec(), rows_of(&page)?)),
            None => Ok((LAST.to_vec(), Page::new())),
        }
    }
}

impl Batch {
    /// Adds the write of a page to the batch. An oversized page is split into similar sizes, and an empty page is
    /// deleted.
    fn put(&mut self, name: Vec<u8>, page: &Page) {
        if page.is_empty() {
            self.pages.remove(name);
            self.count += 1;
            return;
        }
        let bytes_of = |(key, value): (&Vec<u8>, &Vec<u8>)| key.len() + value.len();
        let bytes: usize = page.iter().map(bytes_of).sum();
        let target_bytes = bytes.div_ceil(bytes.div_ceil(PAGE_BYTES).max(1));
        let mut rows = page.iter().peekable();
        while rows.peek().is_some() {
            let (mut part, mut filled_bytes) = (Vec::new(), 0);
            // A large row gets its own page. Otherwise it would be rewritten whenever a neighbour changes.
            let fits = |row, filled_bytes| {
                filled_bytes == 0
                    || (filled_bytes < target_bytes && filled_bytes + bytes_of(row) <= PAGE_BYTES)
            };
            while let Some(row) = rows.next_if(|row| fits(*row, filled_bytes)) {
                filled_bytes += bytes_of(row);
                part.push(row);
            }
            let name = match part.last() {
                Some((last, _)) if rows.peek().is_some() => name_up_to(last),
                _ => name.clone(),
            };
            self.pages.insert(name, encode(part));
            self.count += 1;
        }
    }
}

fn name_up_to(key: &[u8]) -> Vec<u8> {
    [&[UP_TO], key].concat()
}

fn rows_of(page: &[u8]) -> Result<Page, StoreError> {
    decode(page).map_err(|error| broken(format!("cannot decode a page of rows: {error}")))
}

/// Encodes a page. Each key is stored without the prefix that it shares with the previous key.
pub(crate) fn encode<'a>(rows: impl IntoIterator<Item = (&'a Vec<u8>, &'a Vec<u8>)>) -> Vec<u8> {
    let (mut page, mut previous_key) = (Encoder::new(VERSION), &[][..]);
    for (key, value) in rows {
        let prefix_len = previous_key.iter().zip(key).take_while(|(one, other)| one == other).count();
        page = page.u32(u32::try_from(prefix_len).unwrap_or_default()).bytes(&key[prefix_len..]).bytes(value);
        previous_key = key;
    }
    page.seal()
}

pub(crate) fn decode(page: &[u8]) -> Result<Page, Malformed> {
    let mut fields = unseal(page, VERSION)?;
    let (mut rows, mut previous_key) = (Page::new(), Vec::new());
    while !fields.is_empty() {
        let prefix = previous_key.get(..fields.u32()? as usize).ok_or(Malformed::Field)?;
        let key = [prefix, fields.bytes()?].concat();
        rows.insert(key.clone(), fields.bytes()?.to_vec());
        previous_key = key;
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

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
            let (pages, mut expected) = (open(), Page::new());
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
            prop_assert!(decode(&garbage).is_err());
            // Arbitrary content with a valid checksum must not cause a panic either.
            let inside = garbage.iter().fold(Encoder::new(VERSION), |page, byte| page.u8(*byte));
            let _ = decode(&inside.seal());
        }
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
