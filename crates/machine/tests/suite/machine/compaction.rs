//! Tests of compaction by key.
//!
//! A compacted topic must always retain the newest message of each key with its content, and should retain little else.
//! A tombstone is an empty message that deletes its key.

use crate::common::{
    self, Driver, Step, VHOST, compaction_proposal, create_queue, create_topic, queue_name, topic,
};
use crate::machine::events::{Event, any_event, apply_event};
use bytes::Bytes;
use proptest::prelude::*;
use quorate_fuzz::cases;
use quorate_machine::{Answer, KeyHash, MessageOptions, Publish, PublishRun, Reply, Verdict, VhostOp, block};
use quorate_topology::{QueueConfig, TopicConfig};
use quorate_types::{Limits, Millis, Reason, RoutingKey, SessionId};
use std::collections::BTreeMap;
use std::time::Duration;

/// One day in milliseconds: how long a tombstone is retained in a topic without a retention age.
const DAY: u64 = 24 * 60 * 60 * 1_000;

fn compacted_config(age: Option<u64>) -> TopicConfig {
    let retention_age = age.map(Duration::from_millis);
    TopicConfig { compacted: true, retention_age, ..TopicConfig::default() }
}

/// The (key, is tombstone, timestamp) of each published message, indexed by offset. Key 0 means no key.
type Published = Vec<(u8, bool, u64)>;

fn body(offset: u64, bytes: usize) -> Vec<u8> {
    let mut body = offset.to_le_bytes().to_vec();
    body.resize(8 + bytes, 7);
    body
}

fn publish(driver: &mut Driver, session: SessionId, name: &str, first: u64, keys: &[(u8, bool)]) -> Reply {
    let run = |(key, tombstone): &(u8, bool)| PublishRun {
        routing_key: RoutingKey::parse("a").unwrap(),
        count: 1,
        options: MessageOptions {
            key: if *key > 0 { KeyHash::of(&[*key]) } else { KeyHash::NONE },
            tombstone: *tombstone && *key > 0,
            ..MessageOptions::default()
        },
    };
    let bodies: Vec<Vec<u8>> = (first..).take(keys.len()).map(|offset| body(offset, 20)).collect();
    let fragment = block::fragment(&bodies);
    let publish = Publish {
        topic: topic(name),
        runs: keys.iter().map(run).collect(),
        fragment_bytes: u32::try_from(fragment.len()).unwrap(),
        message_bytes_max: 28,
        create_topic: false,
        mandatory: false,
    };
    let step = driver.step(session, publish);
    driver.run_step(&Step { fragment, ..step }).0
}

/// The body of a message, or `None` if the message is not retained.
fn read(driver: &Driver, name: &str, offset: u64) -> Option<Bytes> {
    let slices = driver.state().locate(driver.topic_view(name).id, offset, 1);
    let slice = slices.first()?;
    let (_, batch) = &driver.log[usize::try_from(slice.index).unwrap()];
    let mut found = block::bodies(&batch.block, slice.start, slice.count).unwrap();
    Some(found.remove(0))
}

fn compact(driver: &mut Driver) -> bool {
    let Some(step) = compaction_proposal(driver) else { return false };
    driver.run_step(&step).0.unwrap();
    driver.check();
    true
}

/// The last of these offsets for each key.
fn newest(published: &Published, offsets: impl IntoIterator<Item = u64>) -> BTreeMap<u8, u64> {
    let keyed = offsets.into_iter().map(|offset| (published[usize::try_from(offset).unwrap()].0, offset));
    keyed.filter(|(key, _)| *key > 0).collect()
}

/// Checks that the newest message of each key is retained, unless it is an expired tombstone, and that every retained
/// message has its original body.
fn check_newest(driver: &Driver, name: &str, published: &Published, tombstone_retention_ms: u64) {
    for offset in 0..published.len() as u64 {
        if let Some(found) = read(driver, name, offset) {
            assert_eq!(found, body(offset, 20), "message {offset}");
        }
    }
    for (key, offset) in newest(published, 0..published.len() as u64) {
        let (_, tombstone, at) = published[usize::try_from(offset).unwrap()];
        let expired = tombstone && at + tombstone_retention_ms <= driver.time;
        assert!(expired || read(driver, name, offset).is_some(), "key {key}: message {offset} was lost");
    }
}

#[derive(Clone, Debug)]
enum Action {
    Publish(Vec<(u8, bool)>),
    Compact,
    /// The leader prepares a compaction, which `ProposePrepared` proposes later.
    Prepare,
    ProposePrepared,
    Purge,
    Event(Event),
}

fn any_action() -> impl Strategy<Value = Action> {
    let keys = prop::collection::vec((0u8..5, prop::bool::weighted(0.2)), 1..7);
    let pass = prop_oneof![3 => 0u64..4_000, 1 => Just(DAY)];
    prop_oneof![
        8 => keys.prop_map(Action::Publish),
        4 => Just(Action::Compact),
        2 => Just(Action::Prepare),
        2 => Just(Action::ProposePrepared),
        1 => Just(Action::Purge),
        14 => any_event(pass).prop_map(Action::Event),
    ]
}

/// Runs the actions and checks the newest messages after each. The topic has a queue that dead-letters, and
/// forwards to a second compacted topic.
fn check_actions(actions: Vec<Action>, age: Option<u64>, transitions_max: u32) {
    let mut driver = Driver::with_limits(VHOST, Limits { transitions_max, ..Limits::default() });
    let session = driver.open_node_session(1, 1);
    driver.run_ok(session, create_topic("t", compacted_config(age)));
    driver.run_ok(session, create_topic("copy", compacted_config(None)));
    driver.run_ok(
        session,
        create_topic("dead", TopicConfig { retention_bytes: Some(200), ..TopicConfig::default() }),
    );
    let selectors = vec![common::selector("#")];
    driver.run_ok(session, VhostOp::BindTopic { from: topic("t"), to: topic("copy"), selectors });
    let config = QueueConfig { dead_letter_topic: Some(topic("dead")), ..QueueConfig::default() };
    driver.run_ok(session, create_queue("s", config));
    driver.run_ok(session, common::bind("t", "s", "#"));
    let (consumer, _) = driver.attach(session, 1, "s", 7);
    let (mut published, mut prepared) = (Published::new(), None);
    for action in actions {
        match action {
            Action::Publish(keys) => {
                let first = published.len() as u64;
                publish(&mut driver, session, "t", first, &keys).unwrap();
                published.extend(keys.iter().map(|(key, empty)| (*key, *empty && *key > 0, driver.time)));
            }
            Action::Compact => drop(compact(&mut driver)),
            Action::Prepare => prepared = compaction_proposal(&driver),
            Action::ProposePrepared => {
                if let Some(step) = &prepared {
                    driver.run_step(step).0.unwrap();
                }
            }
            Action::Purge => {
                drop(driver.run(session, VhostOp::Purge { queue: queue_name("s"), before: None }))
            }
            Action::Event(event) => apply_event(&mut driver, consumer, &event),
        }
        driver.check();
        check_newest(&driver, "t", &published, age.unwrap_or(DAY));
        check_newest(&driver, "copy", &published, DAY);
    }
    check_late_reader(&mut driver, session, &published);
}

/// Purges all queues, waits until tombstones can expire, and reads the topic from the start. The reader must
/// receive messages in order, and end up with the newest value of each key and without deleted keys.
fn check_late_reader(driver: &mut Driver, session: SessionId, published: &Published) {
    let names: Vec<_> = driver.state().queues().iter().map(|s| s.stats.name.clone()).collect();
    for queue in names {
        driver.run_ok(session, VhostOp::Purge { queue, before: None });
    }
    driver.advance(DAY);
    driver.subscribe_from(session, "t", "all", 0);
    driver.advance(0);
    let (reader, effects) = driver.attach(session, 9, "all", 10_000);
    let got: Vec<u64> =
        common::delivered(&effects, reader).iter().flat_map(|r| r.offset..r.offset + r.count).collect();
    assert!(got.is_sorted());
    let without_tombstones = |mut newest: BTreeMap<u8, u64>| {
        newest.retain(|_, offset| !published[usize::try_from(*offset).unwrap()].1);
        newest
    };
    let all = newest(published, 0..published.len() as u64);
    assert_eq!(
        without_tombstones(newest(published, got.iter().copied())),
        without_tombstones(all),
        "delivered offsets: {got:?}"
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(1_000), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn newest_message_of_each_key_is_always_retained(
        actions in prop::collection::vec(any_action(), 1..60), age in prop::option::of(500u64..5_000), transitions_max in prop_oneof![Just(10_000u32), 3u32..9],
    ) {
        check_actions(actions, age, transitions_max);
    }
}

#[test]
fn key_stays_deleted_when_the_later_of_two_tombstones_is_removed_first() {
    // The first tombstone expires before the second is published, but key 2 keeps its block alive.
    let actions = vec![
        Action::Publish(vec![(1, true), (2, false)]),
        Action::Event(Event::AdvanceTime(808)),
        Action::Publish(vec![(1, true)]),
        Action::Event(Event::Settle(1, 0, Verdict::Ack)),
    ];
    check_actions(actions, Some(500), 10_000);
}

/// Publishes to a compacted topic without queues.
struct Writer {
    driver: Driver,
    session: SessionId,
    next: u64,
}

impl Writer {
    fn new(limits: Limits) -> Self {
        let mut driver = Driver::with_limits(VHOST, limits);
        let session = driver.open_node_session(1, 1);
        driver.run_ok(session, create_topic("t", compacted_config(None)));
        Self { driver, session, next: 0 }
    }

    /// Publishes one message per key, all in one entry.
    fn write(&mut self, keys: impl Iterator<Item = u64>) -> Reply {
        let runs: Vec<PublishRun> = keys
            .map(|key| PublishRun {
                routing_key: RoutingKey::parse("a").unwrap(),
                count: 1,
                options: MessageOptions { key: KeyHash::of(&key.to_le_bytes()), ..MessageOptions::default() },
            })
            .collect();
        let bodies: Vec<Vec<u8>> = (self.next..).take(runs.len()).map(|offset| body(offset, 100)).collect();
        let fragment = block::fragment(&bodies);
        let publish = Publish {
            topic: topic("t"),
            runs,
            fragment_bytes: u32::try_from(fragment.len()).unwrap(),
            message_bytes_max: 108,
            create_topic: false,
            mandatory: false,
        };
        let step = self.driver.step(self.session, publish);
        let reply = self.driver.run_step(&Step { fragment, ..step }).0;
        if reply.is_ok() {
            self.next += bodies.len() as u64;
        }
        reply
    }

    /// Total size in bytes of the live blocks.
    fn bytes(&self) -> usize {
        let live = self.driver.machine.live_blocks();
        live.iter().map(|index| self.driver.log[usize::try_from(*index).unwrap()].1.block.len()).sum()
    }
}

#[test]
#[ignore = "run by `cargo xtask check machine-sample`"]
fn retained_size_depends_on_keys_not_on_updates() {
    let mut writer = Writer::new(Limits::default());
    writer.write(1..1_001).unwrap();
    let initial_bytes = writer.bytes();
    let mut compactions = 0;
    // Every entry updates one hot key, 100,000 times in total. Each other key is updated a few times.
    for n in 0..10_000u64 {
        let hot = std::iter::repeat_n(0, 10);
        let rare = (n % 3 == 0).then_some(1 + n % 1_000);
        writer.write(hot.chain(rare)).unwrap();
        if writer.driver.state().compactable_bytes() > 1 << 16 {
            let step = compaction_proposal(&writer.driver).unwrap();
            writer.driver.run_step(&step).0.unwrap();
            compactions += 1;
        }
    }
    writer.driver.check();
    assert_eq!(writer.driver.topic_view("t").keys, 1_001);
    assert!(
        writer.bytes() < 2 * initial_bytes + (1 << 16) + 4_096,
        "{} of {initial_bytes} bytes",
        writer.bytes()
    );
    assert!(writer.driver.machine.live_blocks().len() < 1_100);
    assert!(writer.driver.topic_view("t").messages < 2_200, "{}", writer.driver.topic_view("t").messages);
    assert!((2..200).contains(&compactions), "unexpected number of compactions: {compactions}");
    assert_eq!(writer.driver.reloaded().image(), writer.driver.machine.image());
}

#[test]
fn key_limit_refuses_new_keys_but_accepts_existing_ones() {
    let mut writer = Writer::new(Limits { keys_max: 3, ..Limits::default() });
    writer.write([1, 2, 1].into_iter()).unwrap();
    assert_eq!(common::reason(&writer.write([3, 4].into_iter())), Some(Reason::LimitReached));
    assert_eq!(writer.driver.topic_view("t").next_offset, 3, "a refused publish must store nothing");
    writer.write([3, 2, 1].into_iter()).unwrap();
    assert_eq!(common::reason(&writer.write([4].into_iter())), Some(Reason::LimitReached));
    // The limit also applies to forwarded messages and to commits.
    let Writer { mut driver, session, .. } = writer;
    driver.create_topic(session, "from");
    let selectors = vec![common::selector("#")];
    driver.run_ok(session, VhostOp::BindTopic { from: topic("from"), to: topic("t"), selectors });
    let part = |name: &str, key: u64| {
        let options = MessageOptions { key: KeyHash::of(&key.to_le_bytes()), ..MessageOptions::default() };
        common::publish_with(name, &[("a", 1, options)])
    };
    for (keys, refused) in [(vec![("from", 4)], true), (vec![("from", 3), ("t", 2)], false)] {
        let (op, fragment) = common::commit(Vec::new(), keys.iter().map(|(name, key)| part(name, *key)));
        let step = driver.step(session, op);
        let reply = driver.run_step(&Step { fragment, ..step }).0;
        assert_eq!(common::reason(&reply), refused.then_some(Reason::LimitReached), "{reply:?}");
        driver.check();
    }
    // A deleted key stops counting towards the limit when its tombstone is removed.
    let options = MessageOptions {
        key: KeyHash::of(&3u64.to_le_bytes()),
        tombstone: true,
        ..MessageOptions::default()
    };
    let (publish, fragment) = common::publish_with("t", &[("a", 1, options)]);
    let step = driver.step(session, publish);
    driver.run_step(&Step { fragment, ..step }).0.unwrap();
    // The tombstone is retained until no block contains a superseded message.
    while compact(&mut driver) {}
    driver.advance(DAY);
    assert_eq!(driver.topic_view("t").keys, 2);
    let (publish, fragment) = part("from", 4);
    let step = driver.step(session, publish);
    assert!(matches!(driver.run_step(&Step { fragment, ..step }).0, Ok(Answer::Published { .. })));
    driver.check();
}

#[test]
fn keys_are_removed_in_bounded_steps_after_compaction_is_disabled() {
    let mut writer = Writer::new(Limits { transitions_max: 10, ..Limits::default() });
    for first in 0..10 {
        writer.write(first * 10..first * 10 + 10).unwrap();
    }
    let Writer { mut driver, session, .. } = writer;
    driver.run_ok(session, common::configure_topic(topic("t"), TopicConfig::default()));
    driver.check();
    assert_eq!(driver.topic_view("t").keys, 90);
    driver.run_ok(session, common::configure_topic(topic("t"), compacted_config(None)));
    driver.advance(0);
    assert_eq!(driver.topic_view("t").keys, 90, "re-enabling compaction keeps the remaining keys");
    driver.run_ok(session, VhostOp::DeleteTopic { topic: topic("t"), if_unused: false });
    driver.advance(0);
    driver.check();
    assert_eq!(driver.machine.live_blocks(), [] as [u64; 0]);
    assert!(driver.machine.next_due().is_none_or(|at| at > Millis::new(driver.time)));
}

#[test]
fn delayed_tombstones_leave_room_for_new_keys() {
    let mut driver = Driver::with_limits(VHOST, Limits::default());
    let session = driver.open_node_session(1, 1);
    // Retention by size keeps all blocks, including the first, whose superseded message delays the tombstones.
    driver.run_ok(
        session,
        create_topic("t", TopicConfig { retention_bytes: Some(1 << 40), ..compacted_config(None) }),
    );
    let mut write = |keys: std::ops::Range<u64>, tombstone| {
        let run = |key: u64| {
            let key = KeyHash::of(&key.to_le_bytes());
            ("a", 1, MessageOptions { key, tombstone, ..MessageOptions::default() })
        };
        let (publish, fragment) = common::publish_with("t", &keys.map(run).collect::<Vec<_>>());
        let step = driver.step(session, publish);
        driver.run_step(&Step { fragment, ..step }).0.unwrap();
    };
    write(0..1, false);
    (0..11).for_each(|n| write(n * 10_000..(n + 1) * 10_000, true));
    assert_eq!(driver.topic_view("t").keys, 110_000);
    driver.advance(DAY);
    assert_eq!(driver.topic_view("t").keys, 100_000);
}
