//! Tests of publishes that the leader splits for a backlog limit in bytes.

use crate::common::{self, Driver, SHARD, Step, bind, create_subscription, filter, reason, topic};
use quorate_machine::{BacklogLimit, MessageOptions, Publishes, ShardOp, SubscriptionConfig, block};
use quorate_types::{Limits, Reason, SessionId};

const LARGE: &[u8] = &[7; 1_000];
const SMALL: &[u8] = b"small";

/// Topic `t` forwards the subject `a` to topic `u`, whose subscription `limited` refuses more than 500 bytes.
fn setup(limits: Limits) -> (Driver, SessionId) {
    let mut driver = Driver::with_limits(SHARD, limits);
    let session = driver.open_node_session(1, 1);

    driver.create_topic(session, "t");
    driver.create_topic(session, "u");
    driver.run_ok(
        session,
        ShardOp::BindTopic { from: topic("t"), to: topic("u"), selectors: vec![filter("a").into()] },
    );

    let backlog = BacklogLimit { bytes_max: Some(500), ..BacklogLimit::default() };
    driver.run_ok(
        session,
        create_subscription("limited", SubscriptionConfig { backlog, ..Default::default() }),
    );
    driver.run_ok(session, bind("u", "limited", "#"));

    (driver, session)
}

/// A publish to `t` with one message for each subject. All but the first message are small.
fn publish(first: &[u8], subjects: &[&str]) -> (quorate_machine::Publish, bytes::Bytes) {
    let runs: Vec<_> = subjects.iter().map(|subject| (*subject, 1, MessageOptions::default())).collect();
    common::publish_with_bodies("t", &runs, [first, SMALL])
}

/// Splits the step as the leader does. Returns `None` if it needs no split.
fn split(driver: &Driver, mut step: Step) -> Option<Step> {
    let publishes: &mut Publishes = step.envelope.op.publishes_mut()?;
    (*publishes, step.fragment) = driver.machine.split_by_size(publishes, &step.fragment.clone().into())?;
    Some(step)
}

fn publish_step(driver: &mut Driver, session: SessionId, first: &[u8], subjects: &[&str]) -> Step {
    let (publish, fragment) = publish(first, subjects);
    Step { fragment, ..driver.step(session, publish) }
}

#[test]
fn split_does_not_change_the_reply() {
    for subjects in [["x", "x", "a", "x"], ["b", "c", "a", "x"], ["x", "b", "b", "a"]] {
        let [whole, in_fragments] = [false, true].map(|should_split| {
            let (mut driver, session) = setup(Limits::default());
            driver.subscribe(session, "b", "t", "b");
            driver.subscribe(session, "c", "t", "c");

            let step = publish_step(&mut driver, session, LARGE, &subjects);
            let step = if should_split { split(&driver, step).unwrap() } else { step };
            let (reply, _) = driver.run_step(&step);

            driver.check();
            reply.unwrap()
        });

        assert_eq!(whole, in_fragments);
    }
}

#[test]
fn commit_counts_forwarded_messages_with_their_own_size() {
    let (mut driver, session) = setup(Limits::default());
    let parts = [publish(LARGE, &["x", "a", "a"]), publish(SMALL, &["a", "a"])];
    let (commit, fragment) = common::commit(Vec::new(), parts.into_iter());
    let step = Step { fragment, ..driver.step(session, commit) };

    let step = split(&driver, step).unwrap();
    driver.run_step(&step).0.unwrap();

    let expected_bytes = 2 * block::fragment(&[SMALL, SMALL]).len();
    assert_eq!(driver.subscription("limited").backlog_bytes, Some(expected_bytes as u64));
    assert_eq!(block::bodies(&step.fragment, 0, 0, 5).unwrap(), [LARGE, SMALL, SMALL, SMALL, SMALL]);
    driver.check();
}

#[test]
fn large_message_among_small_ones_is_refused_with_its_whole_publish() {
    let (mut driver, session) = setup(Limits::default());
    let step = publish_step(&mut driver, session, LARGE, &["a", "x", "x", "x"]);

    let step = split(&driver, step).unwrap();

    assert_eq!(reason(&driver.run_step(&step).0), Some(Reason::BacklogFull));
    assert_eq!(driver.topic_view("t").next_offset, 0);
}

#[test]
fn publish_is_split_once_and_only_if_mixed_sizes_reach_a_limit() {
    let (mut driver, session) = setup(Limits::default());
    let same_sizes = publish_step(&mut driver, session, SMALL, &["a", "a"]);
    let without_limit = publish_step(&mut driver, session, LARGE, &["x", "x"]);
    let mixed = publish_step(&mut driver, session, LARGE, &["a", "a"]);

    assert!(split(&driver, same_sizes).is_none());
    assert!(split(&driver, without_limit).is_none());
    assert!(split(&driver, split(&driver, mixed).unwrap()).is_none());
}

#[test]
fn fragments_count_against_the_step_limit() {
    let (mut driver, session) = setup(Limits { steps_max: 100, ..Limits::default() });
    let step = publish_step(&mut driver, session, b"x", &["a", "a"]);
    assert!(driver.machine.steps_of(&step.envelope.op) < 50);

    let step = split(&driver, step).unwrap();

    assert_eq!(driver.machine.steps_of(&step.envelope.op), 100);
    assert_eq!(reason(&driver.run_step(&step).0), Some(Reason::LimitReached));
}
