//! Tests of merging small consecutive blocks into one. A merge must not change the offsets, bodies or timestamps of
//! messages; it only changes which log entries are retained.

use crate::common::{self, Driver, SHARD, Step, create_subscription, create_topic, merge_proposal, topic};
use crate::machine::events::{Event, any_event, apply_event};
use bytes::Bytes;
use proptest::prelude::*;
use quorate_fuzz::cases;
use quorate_machine::{
    MessageOptions, Publish, PublishRun, Settlement, ShardOp, SubscriptionConfig, TopicConfig, Verdict, block,
};
use quorate_types::{Limits, Millis, SessionId, Subject};
use std::time::Duration;

fn body(offset: u64) -> Bytes {
    offset.to_le_bytes().to_vec().into()
}

/// Publishes `count` messages in an entry of their own. The body of each is its offset.
fn publish(driver: &mut Driver, session: SessionId, name: &str, first: u64, count: u32) {
    let bodies: Vec<Bytes> = (first..first + u64::from(count)).map(body).collect();
    let fragment = block::fragment(&bodies);
    let run = PublishRun { subject: Subject::parse("a").unwrap(), count, options: MessageOptions::default() };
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
        let bodies = block::bodies(&batch.block, slice.fragment, slice.slot, slice.count).unwrap();
        found.extend((slice.offset..).zip(bodies).map(|(offset, body)| (offset, body, slice.timestamp)));
    }
    found
}

fn merge(driver: &mut Driver, parts_min: usize) -> bool {
    let Some(step) = merge_proposal(driver, parts_min) else { return false };
    driver.run_step(&step).0.unwrap();
    driver.check();
    true
}

#[derive(Clone, Debug)]
enum Action {
    Publish(u32),
    Merge(usize),
    /// The leader prepares a merge, which `ProposePrepared` proposes later.
    Prepare,
    ProposePrepared,
    Configure(bool),
    Event(Event),
}

fn any_action() -> impl Strategy<Value = Action> {
    let pass = prop_oneof![3 => 1u64..400, 1 => 1_000u64..9_000];
    prop_oneof![
        12 => (1u32..4).prop_map(Action::Publish),
        4 => (2usize..6).prop_map(Action::Merge),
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
    fn merging_preserves_bodies_and_timestamps(
        actions in prop::collection::vec(any_action(), 1..80), age in 500u64..20_000, transitions_max in prop_oneof![Just(10_000u32), 3u32..30],
    ) {
        let mut driver = Driver::with_limits(SHARD, Limits { transitions_max, ..Limits::default() });
        let session = driver.hello(1, 1);
        driver.run_ok(session, create_topic("t", config(false, age)));
        driver.create_topic(session, "dead");
        let settings = SubscriptionConfig { dead_letter_topic: Some(topic("dead")), ..SubscriptionConfig::default() };
        driver.run_ok(session, create_subscription("s", settings));
        driver.run_ok(session, common::bind("t", "s", "#"));
        driver.run_ok(session, create_subscription("letters", SubscriptionConfig::default()));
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
                Action::Merge(parts_min) => drop(merge(&mut driver, parts_min)),
                Action::Prepare => prepared = merge_proposal(&driver, 2),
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

/// Creates a topic with a subscription and publishes one message per entry, 100 ms apart.
fn trickle(messages: u64, settings: SubscriptionConfig) -> (Driver, SessionId) {
    let (mut driver, session) = Driver::shard();
    driver.create_topic(session, "t");
    driver.run_ok(session, create_subscription("s", settings));
    driver.run_ok(session, common::bind("t", "s", "#"));
    for offset in 0..messages {
        driver.time += 100;
        publish(&mut driver, session, "t", offset, 1);
    }
    (driver, session)
}

#[test]
fn single_messages_are_merged_and_released_when_settled() {
    let (mut driver, session) = trickle(10_000, SubscriptionConfig::default());
    assert_eq!(driver.state().retained_entries(), 10_000);
    assert!(merge(&mut driver, 64));
    assert_eq!(driver.state().retained_entries(), 1, "all merged blocks are in one entry");
    assert!(merge_proposal(&driver, 2).is_none(), "merged blocks are not merged again");
    assert_eq!(retained_messages(&driver, "t").len(), 10_000);
    assert_eq!(driver.reloaded().image(), driver.machine.image());
    let (consumer, _) = driver.attach(session, 1, "s", 10_000);
    let ack = |first, last| Settlement { first, last, attempt: 1, verdict: Verdict::Ack };
    driver.run_ok(session, ShardOp::Settle { consumer, settlements: vec![ack(0, 4), ack(6, 9_999)] });
    driver.check();
    assert_eq!(
        retained_messages(&driver, "t").len(),
        512,
        "one unsettled message retains its whole merged block"
    );
    driver.run_ok(session, ShardOp::Settle { consumer, settlements: vec![ack(5, 5)] });
    assert_eq!(driver.state().retained_entries(), 0);
    assert_eq!(driver.machine.live_blocks(), [] as [u64; 0]);
}

#[test]
fn blocks_with_counted_bytes_or_timed_messages_are_not_merged() {
    let limit = quorate_machine::BacklogLimit { bytes_max: Some(1 << 20), ..Default::default() };
    let byte_limited = SubscriptionConfig { backlog: limit, ..SubscriptionConfig::default() };
    assert!(
        merge_proposal(&trickle(100, byte_limited).0, 2).is_none(),
        "a merge would change the byte shares"
    );
    let (mut driver, session) = trickle(100, SubscriptionConfig::default());
    let deliver_late = MessageOptions { delay_ms: 60_000, ..MessageOptions::default() };
    let step = driver.publish_with_step(session, "t", &[("a", 1, deliver_late)]);
    driver.run_step(&step).0.unwrap();
    assert!(merge(&mut driver, 2));
    assert_eq!(
        driver.state().retained_entries(),
        2,
        "a backfill must still read the delayed message's block"
    );
}

#[test]
fn merge_search_respects_minimum_parts_and_visit_limit() {
    let (driver, _) = trickle(100, SubscriptionConfig::default());
    let search = |after, parts_min, visits| driver.state().find_small_blocks(after, parts_min, visits);
    assert_eq!(search(None, 101, usize::MAX).0, []);
    let (found, end) = search(None, 2, 60);
    assert_eq!((found.len(), end.is_some()), (0, true), "an unfinished group is left to the next search");
    let (found, end) = search(None, 2, 101);
    assert_eq!((found.len(), found[0].parts.len(), end), (1, 100, None));
}

/// Concurrent publishers produce blocks of several messages. Fewer than `parts_min` of those already fill a merged
/// block, and they must be merged nevertheless.
#[test]
fn few_blocks_are_merged_when_they_fill_a_merged_block() {
    let (mut driver, session) = trickle(0, SubscriptionConfig::default());
    for block in 0..100 {
        publish(&mut driver, session, "t", block * 17, 17);
    }
    let (found, _) = driver.state().find_small_blocks(None, 64, usize::MAX);
    let parts: Vec<usize> = found.iter().map(|blocks| blocks.parts.len()).collect();
    assert_eq!(parts, [30, 30, 30], "512 messages each; the rest waits for more");
}
