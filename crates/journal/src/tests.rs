//! Tests of the journal on simulated disks.

use crate::codec::Frame;
use crate::frame_builder::FrameBuilder;
use crate::journal::ConsumerNames;
use crate::{Journal, Position, Search, Target};
use quorate_machine::{
    Attempt, BlockSlice, Cause, EntryEvents, EventKind, MessageEvent, MessageRef, Place, TopicArrival, block,
};
use quorate_storage::SimDisk;
use quorate_types::{
    ClientLabel, ClusterId, ConsumerId, GroupId, Millis, QueueId, QueueName, TopicId, TopicName,
};
use std::ops::RangeInclusive;
use std::sync::Arc;
use tokio::task::JoinSet;

const GROUP: GroupId = GroupId::new(1);

struct Node {
    journal: Arc<Journal>,
    _writer: JoinSet<()>,
}

/// The entry with the index N has the time N. It publishes a message at the offset N, and acks the previous one.
fn with_entry(index: u64, id: &str, visit: impl FnOnce(EntryEvents<'_>)) {
    let topic = TopicId::new(1);
    let event = |offset, place, kind| MessageEvent {
        first: MessageRef { topic, offset },
        count: 1,
        place,
        kind,
        arrival: None,
    };
    let attempt = Attempt { number: 1, consumer: Some(ConsumerId::default()), is_auto_acked: false };

    let events = [
        event(
            index,
            Place::Topic(topic, TopicName::parse("orders").unwrap()),
            EventKind::Published { fragment: 0, is_duplicate: false },
        ),
        event(
            index - 1,
            Place::Queue(QueueId::new(1), QueueName::parse("billing").unwrap()),
            EventKind::Removed(Cause::Acked, attempt),
        ),
    ];
    // The field `message_id` has the number 5.
    let message = [&[5 << 3 | 2, u8::try_from(id.len()).unwrap()], id.as_bytes()].concat();

    visit(EntryEvents {
        timeline: 0,
        index,
        at: Millis::new(index),
        events: &events,
        block: &block::fragment(&[message]),
    });
}

impl Node {
    async fn start(disk: &SimDisk, bytes_max: u64) -> Self {
        let journal = Journal::new(disk.mount(), ClusterId::new(7), Some(bytes_max));
        let mut writer = JoinSet::new();
        writer.spawn(Arc::clone(&journal).run(std::future::pending()));

        journal.is_loaded.wait().await;
        Self { journal, _writer: writer }
    }

    fn record(&self, group: GroupId, indexes: RangeInclusive<u64>) {
        indexes.for_each(|index| {
            with_entry(index, &format!("order-{index}"), |entry| self.journal.record(group, &entry))
        });
    }

    async fn write(&self, indexes: RangeInclusive<u64>) {
        self.record(GROUP, indexes);
        self.journal.flush().await;
    }
}

async fn find(nodes: &[&Node], id: &str, last_index: u64) -> Search {
    find_target(nodes, Target::id(id.as_bytes()), last_index).await
}

async fn find_target(nodes: &[&Node], target: Target, last_index: u64) -> Search {
    let mut search = Search::new(GROUP, 0, target, Millis::default());
    search.end = Position { index: last_index, at: Millis::new(last_index) };

    'search: while !search.is_finished() {
        for node in nodes {
            search = Search::decode(&search.encode()).unwrap();
            if node.journal.advance(&mut search).await {
                continue 'search;
            }
        }
        search.skip_gap();
    }
    search
}

fn step_indexes(search: &Search) -> Vec<u64> {
    search.stories.iter().flat_map(|story| &story.steps).map(|step| step.position.index).collect()
}

fn gaps(search: &Search) -> Vec<[u64; 2]> {
    search.gaps.iter().map(|gap| [gap.from.get(), gap.until.get()]).collect()
}

#[tokio::test(start_paused = true)]
async fn story_and_names_survive_a_restart_with_a_replay() {
    let disk = SimDisk::new(1);
    let node = Node::start(&disk, 1 << 20).await;
    node.journal.name_consumer(GROUP, ConsumerId::default(), "billing-7");
    node.record(GROUP, 1..=10);
    node.journal.close().await;
    drop(node);
    disk.crash();

    let node = Node::start(&disk, 1 << 20).await;
    node.write(5..=15).await;
    let mut search = find(&[&node], "order-7", 15).await;
    search.want_consumer_names([]);
    node.journal.find_consumer_names(&mut search).await;

    assert_eq!(step_indexes(&search), [7, 8]);
    assert!(search.gaps.is_empty());
    assert_eq!(search.consumer_names[&ConsumerId::default()], "billing-7");
}

#[tokio::test(start_paused = true)]
async fn other_replica_fills_a_gap() {
    let one = Node::start(&SimDisk::new(1), 1 << 20).await;
    let other = Node::start(&SimDisk::new(2), 1 << 20).await;
    one.write(1..=5).await;
    one.write(20..=30).await;
    other.write(3..=12).await;

    assert_eq!(gaps(&find(&[&one], "order-5", 40).await), [[5, 20], [30, 40]]);

    let search = find(&[&one, &other], "order-5", 30).await;
    assert_eq!(step_indexes(&search), [5, 6]);
    assert_eq!(gaps(&search), [[12, 20]]);
}

#[tokio::test(start_paused = true)]
async fn every_missing_event_is_in_a_gap_after_crashes_and_damage() {
    for seed in 0..40 {
        let disk = SimDisk::new(seed);
        for start in [1, 8 + seed % 5, 20] {
            let node = Node::start(&disk, 1 << 20).await;
            node.write(start..=start + 4).await;
            node.journal.close().await;
            node.write(start + 5..=start + 10).await;
            disk.crash();
        }
        disk.flip_bit(&disk.files()[0].0, usize::try_from(seed).unwrap() * 3, 1).unwrap();

        let node = Node::start(&disk, 1 << 20).await;
        for index in 1..30 {
            let search = find(&[&node], &format!("order-{index}"), 30).await;
            let is_in_gap = gaps(&search).iter().any(|[from, until]| *from <= index && index < *until);

            assert!(step_indexes(&search) == [index, index + 1] || is_in_gap, "seed {seed}: {search:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn busy_group_erases_only_its_own_history() {
    let disk = SimDisk::new(1);
    let node = Node::start(&disk, 256 << 10).await;
    node.write(1..=10).await;

    node.record(GroupId::new(2), 1..=30_000);
    node.journal.flush().await;

    assert!((100_000..=256 << 10).contains(&disk.used_bytes()));
    assert_eq!(step_indexes(&find(&[&node], "order-1", 10).await), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn blocked_writer_costs_bounded_memory_and_leaves_a_gap() {
    let disk = SimDisk::new(1);
    let node = Node::start(&disk, 1 << 30).await;
    let long_name = "x".repeat(64 << 10);
    let _name = node.journal.name_consumer(GROUP, ConsumerId::default(), &long_name);

    disk.stall(true);
    node.record(GROUP, 1..=1_000);
    disk.stall(false);
    node.journal.flush().await;

    let recorded = 1_000 - node.journal.stats().skipped_entries;
    assert!(recorded < 300);
    assert_eq!(gaps(&find(&[&node], "order-900", 1_000).await), [[recorded, 1_000]]);
}

#[tokio::test(start_paused = true)]
async fn full_disk_leaves_a_gap_and_low_space_keeps_a_small_journal() {
    let disk = SimDisk::new(1);
    let node = Node::start(&disk, 1 << 20).await;
    node.write(1..=5).await;
    disk.set_capacity(disk.used_bytes());
    node.write(6..=9).await;
    disk.set_capacity(1 << 20);
    node.write(10..=12).await;
    assert_eq!(gaps(&find(&[&node], "order-7", 12).await), [[5, 10]]);

    assert_eq!(node.journal.yield_space(0, 1 << 30), 0);
    node.write(13..=14).await;
    assert_eq!(step_indexes(&find(&[&node], "order-1", 14).await), [1, 2]);
    assert_eq!(step_indexes(&find(&[&node], "order-13", 14).await), [13, 14]);
}

#[tokio::test(start_paused = true)]
async fn low_space_shrinks_a_large_journal() {
    let disk = SimDisk::new(1);
    let node = Node::start(&disk, 1 << 30).await;
    let _name = node.journal.name_consumer(GROUP, ConsumerId::default(), &"x".repeat(1 << 20));
    for index in 1..=80 {
        node.write(index..=index).await;
    }

    assert!(node.journal.yield_space(0, 1 << 30) >= 16 << 20);
    node.journal.flush().await;

    assert!((60 << 20..=64 << 20).contains(&disk.used_bytes()));
    assert_eq!(step_indexes(&find(&[&node], "order-79", 80).await), [79, 80]);
}

/// Records a publish of one message for each key. Its first offset is 100 times its index.
fn record_publish(node: &Node, index: u64, topic: &str, keys: &[&str]) {
    // The field `routing_key` has the number 1.
    let messages =
        keys.iter().map(|key| [&[1 << 3 | 2, u8::try_from(key.len()).unwrap()], key.as_bytes()].concat());
    let first = MessageRef { topic: TopicId::new(1), offset: 100 * index };
    let slice = BlockSlice {
        index,
        start: 0,
        bytes: 0,
        offset: first.offset,
        count: 0,
        timestamp: Millis::new(index),
        provenance: None,
    };
    let publisher = ClientLabel::new(&format!("client-{}", index % 2));

    let event = MessageEvent {
        first,
        count: keys.len() as u64,
        place: Place::Topic(first.topic, TopicName::parse(topic).unwrap()),
        kind: EventKind::Published { fragment: 0, is_duplicate: false },
        arrival: Some(Box::new(TopicArrival { slice, publisher, continues_routing: false })),
    };
    let block = &block::fragment(&Vec::from_iter(messages));
    node.journal
        .record(GROUP, &EntryEvents { timeline: 0, index, at: Millis::new(index), events: &[event], block });
}

#[tokio::test(start_paused = true)]
async fn routing_key_finds_the_messages_of_its_topic_with_their_publishers() {
    let node = Node::start(&SimDisk::new(1), 1 << 20).await;
    record_publish(&node, 1, "orders", &["paid", "payed", "payed", "paid"]);
    record_publish(&node, 2, "orders", &["payed"]);
    record_publish(&node, 3, "refunds", &["payed"]);

    let search = find_target(&[&node], Target::routing_key("orders", "payed"), 3).await;

    let steps = Vec::from_iter(search.stories.iter().map(|story| &story.steps[0]));
    assert!(steps.iter().all(|step| step.routing_key.as_deref() == Some("payed")) && !search.has_more);
    assert_eq!(
        Vec::from_iter(steps.iter().map(|step| (step.message.offset, step.publisher.as_str()))),
        [(101, "client-1"), (102, "client-1"), (200, "client-0")]
    );
}

#[tokio::test(start_paused = true)]
async fn name_of_a_publisher_is_no_id() {
    let node = Node::start(&SimDisk::new(1), 1 << 20).await;
    for index in 1..=200 {
        record_publish(&node, index, "orders", &["paid"]);
        node.journal.flush().await;
    }

    let search = find(&[&node], "client-1", 200).await;

    assert!(search.stories.is_empty() && !search.has_more, "{search:?}");
}

#[tokio::test(start_paused = true)]
async fn common_routing_key_finds_its_newest_messages_and_is_stored_once_per_frame() {
    let disk = SimDisk::new(1);
    let node = Node::start(&disk, 1 << 20).await;
    let key = "k".repeat(100);
    for index in 1..=3_000 {
        record_publish(&node, index, "orders", &[key.as_str(); 15]);
        if index % 10 == 0 {
            node.journal.flush().await;
        }
    }

    let search = find_target(&[&node], Target::routing_key("orders", &key), 3_000).await;

    let offsets = search.stories.iter().map(|story| story.copies[0].offset);
    assert!(offsets.eq((299_910..299_915).chain(300_000..300_015)) && search.has_more, "{search:?}");
    assert!(disk.used_bytes() < 3_000 * 50, "{}", disk.used_bytes());
}

#[tokio::test(start_paused = true)]
async fn new_timeline_or_departure_deletes_the_files() {
    let disk = SimDisk::new(1);
    let node = Node::start(&disk, 1 << 20).await;
    node.write(1..=9).await;

    with_entry(5, "new", |entry| node.journal.record(GROUP, &EntryEvents { timeline: 1, ..entry }));
    node.journal.flush().await;
    assert!(!find(&[&node], "order-7", 9).await.has_found());
    assert_eq!(disk.files().len(), 1);

    node.journal.remove_group(GROUP);
    node.journal.flush().await;
    assert_eq!(disk.files(), []);
}

#[tokio::test(start_paused = true)]
async fn common_id_finds_its_newest_messages() {
    for count in [30, 300, 5_000] {
        let node = Node::start(&SimDisk::new(1), 1 << 20).await;
        (1..=count).for_each(|index| with_entry(index, "same", |entry| node.journal.record(GROUP, &entry)));

        let search = find(&[&node], "same", count).await;
        let offsets = search.stories.iter().map(|story| story.copies[0].offset);

        assert!(offsets.eq(count - 19..=count) && search.has_more && search.gaps.is_empty(), "{search:?}");
    }
}

/// The checksum would stop nearly all damage, so the records are also read without it.
#[test]
fn fuzz_journal() {
    let mut builder = FrameBuilder::new(Position::default());
    (1..=3).for_each(|index| with_entry(index, "id", |entry| builder.add(&entry, &ConsumerNames::default())));
    let file = builder.seal().bytes.to_vec();

    quorate_fuzz::run!(|source, seen| {
        let intact = Frame::decode_all(&file).next().unwrap();
        let target = if source.boolean() { Target::id(b"id") } else { Target::routing_key("orders", "") };
        let mut search = Search::new(GROUP, 0, target, Millis::default());
        seen.count_valid();

        let mut records = intact.records.to_vec();
        source.damage(&mut records);
        search.read_frame(&Frame { records: &records, ..intact });

        let mut damaged = file.clone();
        source.damage(&mut damaged);
        assert!(Frame::decode_all(&damaged).all(|frame| frame.records == intact.records));

        let mut encoded = search.encode().to_vec();
        source.damage(&mut encoded);
        seen.count_damaged(Search::decode(&encoded).map(|mut decoded| decoded.read_frame(&intact)).is_some());
    });
}

#[tokio::test(start_paused = true)]
async fn file_is_refused_only_if_all_its_frames_have_a_newer_format() {
    let disk = SimDisk::new(1);
    let node = Node::start(&disk, 1 << 20).await;
    node.write(1..=5).await;
    let (path, second_frame, _) = disk.files().remove(0);

    disk.flip_bit(&path, 0, 0).unwrap();
    crate::check_formats(&*disk.mount()).await.unwrap();

    node.write(6..=9).await;
    crate::check_formats(&*disk.mount()).await.unwrap();

    disk.flip_bit(&path, usize::try_from(second_frame).unwrap(), 0).unwrap();
    assert_eq!(crate::check_formats(&*disk.mount()).await.unwrap_err().path, path);
}
