//! Tests of reading ranges of a topic across blocks and fragments.
use super::*;
use crate::data::delivery::replica::MessageLocations;
use futures::future::BoxFuture;
use quorate_machine::block;
use quorate_types::Millis;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A replica whose blocks, keyed by entry index, each have a first offset and two fragments of two messages.
#[derive(Default)]
struct Fake {
    blocks: BTreeMap<u64, (u64, Bytes)>,
    reads: AtomicUsize,
}

impl Fake {
    fn entry(mut self, index: u64, first: u64) -> Self {
        let mut block = Vec::new();
        for fragment in 0..2_u64 {
            let message = |n| format!("message {}", first + fragment * 2 + n);
            block.extend_from_slice(&block::fragment(&[message(0), message(1)]));
        }
        self.blocks.insert(index, (first, block.into()));
        self
    }
}

fn bytes_of_first(block: &Bytes, count: u32) -> u32 {
    block::fragment(&block::bodies(block, 0, count).unwrap()).len().try_into().unwrap()
}

impl MessageSource for Fake {
    fn locate(&self, _: TopicId, offset: u64, count: u64) -> MessageLocations {
        let slice = |(&index, (first, block)): (&u64, &(u64, Bytes))| {
            let from = offset.max(*first);
            let to = (offset + count).min(first + 4);
            let of = |n: u64| u32::try_from(n).unwrap();
            (from < to).then(|| BlockSlice {
                index,
                start: bytes_of_first(block, of(from - first)),
                bytes: bytes_of_first(block, of(to - first)) - bytes_of_first(block, of(from - first)),
                offset: from,
                count: of(to - from),
                timestamp: Millis::new(index),
                provenance: None,
            })
        };
        MessageLocations { topic: Some("t".into()), slices: self.blocks.iter().filter_map(slice).collect() }
    }

    fn block(&self, index: u64) -> BoxFuture<'_, Result<Option<Bytes>, Refusal>> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move { Ok(self.blocks.get(&index).map(|(_, block)| block.clone())) })
    }
}

fn offsets(result: &ReadResult) -> Vec<u64> {
    result.runs.iter().flat_map(|p| p.first..p.end()).collect()
}

#[tokio::test]
async fn messages_are_read_in_order_across_fragments_and_entries() {
    let replica = Arc::new(Fake::default().entry(3, 10).entry(5, 14));
    let result = MessageReader::new(replica).read(TopicId::new(1), 11, 5, 1 << 20).await.unwrap();
    assert_eq!(offsets(&result), [11, 12, 13, 14, 15]);
    assert_eq!(result.end, 16);
    assert_eq!(result.runs[0].run.messages[0], "message 11");
    assert_eq!(result.runs[1].run.messages[1], "message 15");
    assert_eq!(result.runs[1].run.timestamp_ms, 5);
}

#[tokio::test]
async fn read_stops_at_byte_limit_but_returns_at_least_one_message() {
    let replica = Arc::new(Fake::default().entry(3, 10));
    let mut reader = MessageReader::new(replica.clone());
    let result = reader.read(TopicId::new(1), 10, 4, 1).await.unwrap();
    assert_eq!((offsets(&result), result.end), (vec![10], 11));
    let result = reader.read(TopicId::new(1), 11, 3, 22).await.unwrap();
    assert_eq!((offsets(&result), result.end), (vec![11, 12], 13));
    // Consecutive reads from one block load it only once.
    assert_eq!(replica.reads.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn removed_messages_are_skipped() {
    let replica = Arc::new(Fake::default().entry(3, 10).entry(5, 20));
    let result = MessageReader::new(replica).read(TopicId::new(1), 12, 10, 1 << 20).await.unwrap();
    assert_eq!(offsets(&result), [12, 13, 20, 21]);
    assert_eq!(result.end, 22);
}

/// A replica on which a block is rewritten as entry 9 after it was located in entry 3.
struct Moving {
    before: Fake,
    after: Fake,
    moved: AtomicUsize,
}

impl MessageSource for Moving {
    fn locate(&self, topic: TopicId, offset: u64, count: u64) -> MessageLocations {
        let now = if self.moved.load(Ordering::Relaxed) > 0 { &self.after } else { &self.before };
        now.locate(topic, offset, count)
    }

    fn block(&self, index: u64) -> BoxFuture<'_, Result<Option<Bytes>, Refusal>> {
        self.moved.fetch_add(1, Ordering::Relaxed);
        self.after.block(index)
    }
}

#[tokio::test]
async fn rewritten_block_is_located_again() {
    let before = Fake::default().entry(3, 10).entry(5, 14);
    let after = Fake::default().entry(9, 10).entry(5, 14);
    let replica = Arc::new(Moving { before, after, moved: AtomicUsize::default() });
    let mut result = MessageReader::new(replica).read(TopicId::new(1), 10, 8, 1 << 20).await.unwrap();
    result.runs.sort_unstable_by_key(|run| run.first);
    assert_eq!(offsets(&result), (10..18).collect::<Vec<_>>());
}
