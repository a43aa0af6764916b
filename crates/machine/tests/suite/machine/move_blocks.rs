//! Tests of moving the blocks of small entries into one entry. A move must not change the offsets, bodies or timestamps
//! of messages; it only changes which log entries are retained.

use crate::common::{self, Driver, Step, VHOST, create_queue, create_topic, move_proposal, topic};
use crate::machine::events::{Event, any_event, apply_event};
use bytes::Bytes;
use proptest::prelude::*;
use quorate_fuzz::cases;
use quorate_machine::{MessageOptions, Publish, PublishRun, Settlement, Verdict, VhostOp, block};
use quorate_topology::{QueueConfig, TopicConfig};
use quorate_types::{Limits, Millis, RoutingKey, SessionId};
use std::time::Duration;

fn body(offset: u64) -> Bytes {
    offset.to_le_bytes().to_vec().into()
}

/// Publishes `count` messages in an entry of their own. The body of each is its offset.
fn publish(driver: &mut Driver, session: SessionId, name: &str, first: u64, count: u32) {
    let bodies: Vec<Bytes> = (first..first + u64::from(count)).map(body).collect();
    let fragment = block::fragment(&bodies);
    let run = PublishRun {
        routing_key: RoutingKey::parse("a").unwrap(),
        count,
        options: MessageOptions::default(),
    };
    let publish = Publish {
        topic: topic(name),
        runs: vec![run],
        fragment_bytes: u32::try_from(fragment.len()).unwrap(),
        message_bytes_max: 8,
        create_topic: false,
        mandatory: false,
    };
    let step = driver.step(session, publish);
    driver.run_step(&Step { fragment, ..step }).0.unwrap();
}

/// The offset, body and timestamp of each retained message of a topic.
fn retained_messages(driver: &Driver, name: &str) -> Vec<(u64, Bytes, Millis)> {
    let mut found = Vec::new();
    for slice in driver.state().locate(driver.topic_view(name).id, 0, u64::MAX) {
        let (_, batch) = &driver.log[usize::try_from(slice.index).unwrap()];
        let bodies = block::bodies(&batch.block, slice.start, slice.count).unwrap();
        found.extend((slice.offset..).zip(bodies).map(|(offset, body)| (offset, body, slice.timestamp)));
    }
    found
}

fn move_blocks(driver: &mut Driver, blocks_max: u64) -> bool {
    let Some(step) = move_proposal(driver, blocks_max) else { return false };
    driver.run_step(&step).0.unwrap();
    driver.check();
    true
}

#[derive(Clone, Debug)]
enum Action {
    Publish(u32),
    Move(u64),
    /// The leader prepares a move, which `ProposePrepared` proposes later.
    Prepare,
    ProposePrepared,
    Configure(bool),
    Event(Event),
}

fn any_action() -> impl Strategy<Value = Action> {
    let pass = prop_oneof![3 => 1u64..400, 1 => 1_000u64..9_000];
    prop_oneof![
        12 => (1u32..4).prop_map(Action::Publish),
        4 => (2u64..20).prop_map(Action::Move),
        2 => Just(Action::Prepare),
        2 => Just(Action::ProposePrepared),
        1 => any::<bool>().prop_map(Action::Configure),
        13 => any_event(pass).prop_map(Action::Event),
    ]
}

fn config(compacted: bool, age: u64) -> TopicConfig {
    let retention_age = Some(Duration::from_millis(age));
    TopicConfig { compacted, retention_age, ..TopicConfig::default() }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(1_000), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn moving_preserves_bodies_and_timestamps(
        actions in prop::collection::vec(any_action(), 1..80), age in 500u64..20_000, transitions_max in prop_oneof![Just(10_000u32), 3u32..30],
    ) {
        let mut driver = Driver::with_limits(VHOST, Limits { transitions_max, page_records_max: 4, ..Limits::default() });
        let session = driver.open_node_session(1, 1);
        driver.run_ok(session, create_topic("t", config(false, age)));
        driver.create_topic(session, "dead");
        let settings = QueueConfig { dead_letter_topic: Some(topic("dead")), ..QueueConfig::default() };
        driver.run_ok(session, create_queue("s", settings));
        driver.run_ok(session, common::bind("t", "s", "#"));
        driver.run_ok(session, create_queue("letters", QueueConfig::default()));
        driver.run_ok(session, common::bind("dead", "letters", "#"));
        let (consumer, _) = driver.attach(session, 1, "s", 7);
        let (mut published, mut prepared) = (Vec::new(), None);
        for action in actions {
            match action {
                Action::Publish(count) => {
                    let first = published.len() as u64;
                    publish(&mut driver, session, "t", first, count);
                    published.extend((0..count).map(|_| driver.time));
                }
                Action::Move(blocks_max) => drop(move_blocks(&mut driver, blocks_max)),
                Action::Prepare => prepared = move_proposal(&driver, u64::MAX),
                Action::ProposePrepared => {
                    if let Some(step) = &prepared {
                        driver.run_step(step).0.unwrap();
                    }
                }
                Action::Configure(compacted) => {
                    driver.run_ok(session, common::configure_topic(topic("t"), config(compacted, age)));
                }
                Action::Event(event) => apply_event(&mut driver, consumer, &event),
            }
            driver.check();
            let found = retained_messages(&driver, "t");
            for (offset, found_body, timestamp) in &found {
                prop_assert_eq!(found_body, &body(*offset));
                prop_assert_eq!(timestamp.get(), published[usize::try_from(*offset).unwrap()], "timestamp of message {}", offset);
            }
            for (_, dead_body, _) in retained_messages(&driver, "dead") {
                prop_assert!(published.len() as u64 > u64::from_le_bytes(dead_body[..8].try_into().unwrap()));
            }
            // A lookup by time finds the first message that was stored at that time or later.
            let id = driver.topic_view("t").id;
            for time in found.iter().flat_map(|(_, _, timestamp)| [timestamp.get(), timestamp.get() + 1]) {
                let first = found.iter().find(|(_, _, timestamp)| timestamp.get() >= time);
                let expected = first.map_or(published.len() as u64, |(offset, ..)| *offset);
                prop_assert_eq!(driver.state().offset_at(id, Millis::new(time)), expected);
            }
        }
    }
}

/// Creates a topic with a queue and publishes one message per entry, 100 ms apart.
fn trickle(messages: u64, settings: QueueConfig) -> (Driver, SessionId) {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    driver.run_ok(session, create_queue("s", settings));
    driver.run_ok(session, common::bind("t", "s", "#"));
    for offset in 0..messages {
        driver.time += 100;
        publish(&mut driver, session, "t", offset, 1);
    }
    (driver, session)
}

#[test]
fn single_messages_are_moved_and_released_when_settled() {
    let limit = quorate_topology::BacklogLimit { bytes_max: Some(1 << 20), ..Default::default() };
    let (mut driver, session) = trickle(1_000, QueueConfig { backlog: limit, ..QueueConfig::default() });
    let bytes = driver.queue("s").stats.backlog_bytes;
    assert_eq!(driver.state().movable_entries(), 1_000);

    assert!(move_blocks(&mut driver, u64::MAX));
    assert_eq!(driver.state().retained_entries(), 1);
    assert_eq!(driver.state().movable_entries(), 0, "the new entry is large enough to stay");
    assert_eq!(driver.queue("s").stats.backlog_bytes, bytes);
    assert_eq!(driver.reloaded().image(), driver.machine.image());

    let (consumer, _) = driver.attach(session, 1, "s", 1_000);
    let ack = |first, last| Settlement { first, last, attempt: 1, verdict: Verdict::Ack, failure: None };
    driver.run_ok(session, VhostOp::Settle { consumer, settlements: vec![ack(0, 4), ack(6, 999)] });
    driver.check();
    assert_eq!(retained_messages(&driver, "t").len(), 1);

    driver.run_ok(session, VhostOp::Settle { consumer, settlements: vec![ack(5, 5)] });
    assert_eq!(driver.machine.live_blocks(), [] as [u64; 0]);
}

#[test]
fn search_starts_at_an_index_and_stops_at_its_limits() {
    let (driver, _) = trickle(100, QueueConfig::default());
    let indexes = |from, bytes_max, blocks_max| -> Vec<u64> {
        driver
            .state()
            .entries_to_move(from, bytes_max, blocks_max)
            .iter()
            .map(|entry| entry.index())
            .collect()
    };
    let all = driver.machine.live_blocks();

    assert_eq!(indexes(0, u64::MAX, u64::MAX), all);
    assert_eq!(indexes(all[10], u64::MAX, 5), all[10..15]);
    assert_eq!(indexes(0, 1, u64::MAX), all[..2], "moving one entry would gain nothing");
    assert_eq!(indexes(all[all.len() - 1], u64::MAX, u64::MAX), [] as [u64; 0], "only one entry is left");
}
