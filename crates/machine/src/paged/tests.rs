//! Compares [`PagedMap`] with a `BTreeMap`, and loads damaged pages.

use super::{Fields, PagedMap, Ranked, Ranks, Record, RowSource, Table, Totals};
use crate::context::Context;
use crate::rows::RowKey;
use crate::rows::dirty::DirtyRows;
use bytes::Bytes;
use proptest::prelude::*;
use quorate_types::{Limits, LogId, Millis};
use std::collections::BTreeMap;
use std::ops::Range;

/// Each record has its own range of this many keys, so that records never overlap.
const SLOT_KEYS: u64 = 4;

#[derive(Clone, Debug, PartialEq)]
struct Item {
    extent: u64,
    value: u64,
    name: Vec<u8>,
}

impl Record for Item {
    fn row_key(_: u64, bound: u64) -> RowKey {
        RowKey::EntryPage(bound)
    }

    fn extent(&self) -> u64 {
        self.extent
    }

    fn totals(&self) -> Totals {
        [self.extent, self.value, 0]
    }

    fn ranks(&self) -> Ranks {
        [Some(self.value % 5), self.value.is_multiple_of(3).then_some(self.value), None]
    }

    fn span(&self) -> Range<u64> {
        self.value % 16..self.value % 16 + 1
    }

    fn to_fields(&self, table: &mut Table) -> Fields {
        let mut fields = Fields::default();
        fields[1] = self.extent;
        fields[2] = table.index_of(self.name.clone());
        fields[13] = self.value;
        fields
    }

    fn from_fields(fields: &Fields, table: &[&[u8]]) -> Option<Self> {
        let name = table.get(usize::try_from(fields[2]).ok()?)?.to_vec();
        Some(Self { extent: fields[1], value: fields[13], name })
    }

    fn predict_next(_: &mut Fields) {}
}

#[derive(Clone, Debug)]
enum Step {
    Put { slot: u64, item: Item },
    Remove { slot: u64 },
    NextEntry,
    Checkpoint,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let item = (1..=SLOT_KEYS, prop_oneof![0..20u64, any::<u64>()], prop::collection::vec(0..2u8, 0..3))
        .prop_map(|(extent, value, name)| Item { extent, value, name });
    let step = prop_oneof![
        20 => (0..80u64, item).prop_map(|(slot, item)| Step::Put { slot, item }),
        12 => (0..80u64).prop_map(|slot| Step::Remove { slot }),
        1 => Just(Step::NextEntry),
        1 => Just(Step::Checkpoint),
    ];

    prop::collection::vec(step, 0..300)
}

/// A map with pages of four records, and the rows that its checkpoints have written.
struct Replica {
    map: PagedMap<Item>,
    ctx: Context,
    rows: BTreeMap<u64, Bytes>,
}

impl Replica {
    fn new() -> Self {
        let limits = Limits { page_records_max: 4, ..Limits::default() };
        let ctx = Context::new(
            LogId::default(),
            Millis::default(),
            crate::Machine::VERSION,
            limits,
            DirtyRows::default(),
        );

        Self { map: PagedMap::new(0), ctx, rows: BTreeMap::new() }
    }

    fn apply(&mut self, step: &Step) {
        let Self { map, ctx, .. } = self;

        match step {
            Step::Put { slot, item } if map.get(slot * SLOT_KEYS).is_some() => {
                map.update(slot * SLOT_KEYS, ctx, |old| *old = item.clone()).unwrap();
            }
            Step::Put { slot, item } => map.insert(slot * SLOT_KEYS, item.clone(), ctx),
            Step::Remove { slot } => _ = map.remove(slot * SLOT_KEYS, ctx),
            Step::NextEntry | Step::Checkpoint => ctx.id.index += 1,
        }
    }

    fn checkpoint(&mut self) {
        for key in std::mem::take(&mut self.ctx.dirty).into_keys() {
            let RowKey::EntryPage(bound) = key else { unreachable!("{key:?}") };

            self.map.pack(bound);
            match self.map.row(bound) {
                Some(row) => self.rows.insert(bound, row),
                None => self.rows.remove(&bound),
            };
        }
    }
}

fn assert_matches(map: &PagedMap<Item>, expected: &BTreeMap<u64, Item>) {
    let keys = |records: &mut dyn Iterator<Item = super::Keyed<'_, Item>>| {
        records.map(|(key, _)| key).collect::<Vec<_>>()
    };
    let select = |test: &dyn Fn(u64, &Item) -> bool| {
        expected.iter().filter(|(key, item)| test(**key, item)).map(|(key, _)| *key).collect::<Vec<_>>()
    };

    assert!(map.is_consistent());
    assert_eq!(map.iter().map(|(key, item)| (key, item.into_owned())).collect::<BTreeMap<_, _>>(), *expected);
    assert!(keys(&mut map.iter_backwards()).iter().eq(expected.keys().rev()));
    assert_eq!(map.total(0), expected.values().map(|item| item.extent).sum::<u64>());
    assert_eq!(map.first_key(), expected.keys().next().copied());
    assert_eq!(keys(&mut map.ranked_in(1, 0)), select(&|_, item| item.ranks()[1].is_some()));

    let found = keys(&mut map.candidates(3..4));
    assert!(select(&|_, item| item.span() == (3..4)).iter().all(|key| found.contains(key)));

    for order in 0..2 {
        let ranked =
            expected.iter().filter_map(|(key, item)| Some(Ranked { rank: item.ranks()[order]?, key: *key }));
        assert_eq!(map.first_by(order), ranked.min());
    }

    for probe in (0..80 * SLOT_KEYS).step_by(13) {
        let ending_after = select(&|key, item| key + item.extent > probe);
        assert_eq!(keys(&mut map.ending_after(probe)), ending_after);
        assert_eq!(
            map.containing(probe).map(|(key, _)| key),
            ending_after.first().copied().filter(|key| *key <= probe)
        );
        assert_eq!(map.last_before(probe).map(|(key, _)| key), select(&|key, _| key < probe).pop());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn map_behaves_like_a_btree_map_whenever_it_is_packed(steps in steps()) {
        let mut packing = Replica::new();
        let mut never_packing = Replica::new();
        let mut expected = BTreeMap::new();

        for step in &steps {
            packing.apply(step);
            never_packing.apply(step);

            match step {
                Step::Put { slot, item } => _ = expected.insert(slot * SLOT_KEYS, item.clone()),
                Step::Remove { slot } => _ = expected.remove(&(slot * SLOT_KEYS)),
                Step::NextEntry => assert_matches(&packing.map, &expected),
                Step::Checkpoint => packing.checkpoint(),
            }
        }

        prop_assert_eq!(&packing.map, &never_packing.map);
        prop_assert_eq!(packing.ctx.budget(), never_packing.ctx.budget());

        packing.checkpoint();
        let mut loaded = PagedMap::new(0);
        for (bound, row) in packing.rows.into_iter().rev() {
            loaded.load(bound, row, u64::MAX, RowSource::Foreign).unwrap();
        }
        assert_matches(&loaded, &expected);
        prop_assert_eq!(loaded, never_packing.map);
    }

    #[test]
    fn damaged_page_is_refused_or_is_a_valid_page(steps in steps(), damage in any::<[(prop::sample::Index, u8); 20]>()) {
        let mut replica = Replica::new();
        steps.iter().for_each(|step| replica.apply(step));
        replica.checkpoint();

        for ((bound, row), (at, byte)) in replica.rows.iter().cycle().zip(damage) {
            let mut damaged = row.to_vec();
            damaged[at.index(row.len())] = byte;

            let mut loaded = PagedMap::<Item>::new(0);
            let is_loaded = loaded.load(*bound, damaged.into(), u64::MAX, RowSource::Foreign).is_ok();
            prop_assert!(loaded.is_consistent());
            prop_assert_eq!(loaded.is_empty(), !is_loaded);
        }
    }
}

#[test]
fn page_that_overlaps_a_loaded_page_is_refused() {
    let row = |key: u64, extent: u64| {
        let mut replica = Replica::new();
        replica.map.insert(key, Item { extent, value: 0, name: Vec::new() }, &mut replica.ctx);
        replica.map.row(0).unwrap()
    };
    let mut map = PagedMap::<Item>::new(0);
    let mut load = |bound, row| map.load(bound, row, 100, RowSource::Foreign).is_ok();

    assert!(load(10, row(12, 8)));
    assert!(!load(10, row(30, 1)), "the bound is taken");
    assert!(!load(15, row(19, 1)), "the previous page covers the key");
    assert!(!load(0, row(11, 1)), "the key belongs to the next page");
    assert!(!load(40, row(39, 1)), "the key is below the bound");
    assert!(!load(40, row(99, 2)), "the record ends too late");
    assert!(load(0, row(9, 3)));
}
