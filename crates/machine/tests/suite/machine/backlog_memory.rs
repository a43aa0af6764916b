//! Counts the bytes that the state machine allocates for each waiting message, and for each idle queue.
//!
//! `docs/operations/install.md` gives these figures to operators.

use crate::common::{self, Driver, Step, VHOST, topic};
use quorate_fuzz::freed_bytes;
use quorate_machine::{KeyHash, Machine, MessageOptions, Verdict};
use quorate_machine::{Publish, block};
use quorate_topology::{BacklogLimit, QueueConfig, QueueKind, TopicConfig};
use quorate_types::SessionId;
use std::time::Duration;

/// Enough to fill dozens of pages, so that the last, partly filled one does not matter.
const MESSAGES: u64 = 12_800;
const BODY: &[u8] = &[0; 512];
/// The memory that the log of a node needs for each retained entry, in addition to the state machine.
const LOG_BYTES_PER_ENTRY: usize = 200;

/// A topic `t` with a queue `s` for the routing key `a`.
struct Backlog {
    driver: Driver,
    session: SessionId,
    random_state: u64,
}

impl Backlog {
    fn new(topic_config: TopicConfig, config: QueueConfig) -> Self {
        let (mut driver, session) = Driver::vhost();
        driver.run_ok(session, common::create_topic("t", topic_config));
        driver.run_ok(session, common::create_queue("s", config));
        driver.run_ok(session, common::bind("t", "s", "a"));

        Self { driver, session, random_state: 1 }
    }

    /// A pseudo-random number below `end`.
    fn random(&mut self, end: u64) -> u64 {
        self.random_state = self.random_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random_state >> 16) % end
    }

    /// Publishes in a log entry of its own. The messages have random sizes, unless they are for other queues.
    fn publish(&mut self, runs: &[(&str, u32, MessageOptions)]) {
        self.driver.time += 1 + self.random(200);

        let size_max = if runs[0].0 == "a" { BODY.len() as u64 } else { 1 };
        let count: u32 = runs.iter().map(|(_, count, _)| count).sum();
        let fragment = block::fragment(&Vec::from_iter(
            (0..count).map(|_| &BODY[..usize::try_from(self.random(size_max)).unwrap()]),
        ));

        let publish = Publish {
            fragment_bytes: fragment.len().try_into().unwrap(),
            ..common::publish_with("t", runs).0
        };
        let step = Step { fragment, ..self.driver.step(self.session, publish) };
        self.driver.run_step(&step).0.unwrap();
    }

    /// The memory of a replica after the leader has moved the small entries and a checkpoint was written.
    fn bytes(&mut self) -> usize {
        // Ending the session frees its cached replies, which do not belong to the backlog.
        self.session = self.driver.open_node_session(1, self.driver.time);
        while let Some(step) = common::move_proposal(&self.driver, 4_096) {
            self.driver.run_step(&step).0.unwrap();
        }
        self.driver.machine.take_changes();

        let log_bytes = self.driver.machine.live_blocks().len() * LOG_BYTES_PER_ENTRY;
        let reloaded = self.driver.reloaded();
        freed_bytes(std::mem::replace(&mut self.driver.machine, reloaded)) + log_bytes
    }

    /// Calls `publish` until [`MESSAGES`] wait, and asserts that each takes at most `bytes_max` bytes.
    #[track_caller]
    fn assert_bytes_per_message(mut self, bytes_max: usize, publish: impl Fn(&mut Self)) {
        let waiting = |backlog: &Self| {
            let counters = backlog.driver.state().queue_stats("s").unwrap().counters;
            counters.ready + counters.delayed
        };
        publish(&mut self);
        let bytes_before = self.bytes();
        let waiting_before = waiting(&self);

        while waiting(&self) < waiting_before + MESSAGES {
            publish(&mut self);
        }

        let added = usize::try_from(waiting(&self) - waiting_before).unwrap();
        let tenths = 10 * self.bytes().saturating_sub(bytes_before) / added;
        println!("{}.{} bytes for each message", tenths / 10, tenths % 10);
        assert!(tenths <= 10 * bytes_max);
    }
}

fn plain() -> MessageOptions {
    MessageOptions::default()
}

#[test]
fn plain_queue() {
    let backlog = Backlog::new(TopicConfig::default(), QueueConfig::default());

    backlog.assert_bytes_per_message(6, |backlog| backlog.publish(&[("a", 100, plain())]));
}

#[test]
fn routing_key_filter() {
    let backlog = Backlog::new(TopicConfig::default(), QueueConfig::default());
    let alternating = [("a", 1, plain()), ("b", 1, plain())].repeat(100);

    backlog.assert_bytes_per_message(10, |backlog| backlog.publish(&alternating));
}

#[test]
#[ignore = "run by `cargo xtask check machine-sample`"]
fn byte_limit_with_single_publishes() {
    let limit = BacklogLimit { bytes_max: Some(1 << 40), ..BacklogLimit::default() };
    let backlog =
        Backlog::new(TopicConfig::default(), QueueConfig { backlog: limit, ..QueueConfig::default() });

    backlog.assert_bytes_per_message(16, |backlog| backlog.publish(&[("a", 1, plain())]));
}

#[test]
fn messages_scheduled_at_random_within_thirty_days() {
    let backlog = Backlog::new(TopicConfig::default(), QueueConfig::default());
    let scheduled = |backlog: &mut Backlog| MessageOptions {
        delay_ms: 3_600_000 + backlog.random(30 * 86_400_000),
        ..plain()
    };

    backlog.assert_bytes_per_message(16, |backlog| {
        let runs: Vec<_> = (0..100).map(|_| ("a", 1, scheduled(backlog))).collect();
        backlog.publish(&runs);
    });
}

#[test]
fn key_ordered_with_few_or_distinct_keys() {
    for keys in [1_000, u64::MAX] {
        let config = QueueConfig { kind: QueueKind::KeyOrdered, ..QueueConfig::default() };
        let keyed = |backlog: &mut Backlog| MessageOptions {
            key: KeyHash::of(&backlog.random(keys).to_le_bytes()),
            ..plain()
        };

        Backlog::new(TopicConfig::default(), config).assert_bytes_per_message(16, |backlog| {
            let runs: Vec<_> = (0..100).map(|_| ("a", 1, keyed(backlog))).collect();
            backlog.publish(&runs);
        });
    }
}

#[test]
#[ignore = "run by `cargo xtask check machine-sample`"]
fn slow_publisher_with_a_time_to_live_while_one_queue_of_many_is_down() {
    let config = QueueConfig { ttl: Some(Duration::from_secs(86_400)), ..QueueConfig::default() };
    let mut backlog = Backlog::new(TopicConfig::default(), config);
    backlog.driver.subscribe(backlog.session, "others", "t", "b");

    // One publish and a purge stand for the traffic of the other queues, which leaves gaps in the offsets and the log.
    backlog.assert_bytes_per_message(20, |backlog| {
        let others = u32::try_from(1 + backlog.random(200)).unwrap();
        backlog.publish(&[("b", others, plain())]);
        let purge = quorate_machine::VhostOp::Purge { queue: common::queue_name("others"), before: None };
        backlog.driver.run_ok(backlog.session, purge);

        backlog.publish(&[("a", 1, plain())]);
    });
}

#[test]
fn idle_queue_that_was_used_takes_at_most_five_kilobytes() {
    const QUEUES: u64 = 500;
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");

    for number in 0..QUEUES {
        let name = format!("queue-{number}");
        driver.subscribe(session, &name, "t", &name);
        driver.publish(session, "t", &[(&name, 1)]);

        let (consumer, _) = driver.attach(session, number, &name, 1);
        driver.settle_part(consumer, 0, 0, Verdict::Ack);
    }
    driver.open_node_session(1, 2);
    driver.advance(1);
    driver.machine.take_changes();
    assert_eq!(driver.state().topic(&topic("t")).unwrap().messages, 0);

    let bytes = freed_bytes(std::mem::replace(&mut driver.machine, Machine::new(VHOST))) as u64 / QUEUES;
    println!("{bytes} bytes for each queue");
    assert!(bytes <= 5_000);
}
