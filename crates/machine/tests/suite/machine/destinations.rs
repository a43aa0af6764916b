//! Tests of what happens between routing and a queue: waiting dead letters, delays, duplicates, streams and quorum queues.

use quorate_machine::{Cause, DeadLetterRun, PeekStates, Stall};
use quorate_topology::Settings;
use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;
use quorate_machine::{
    Appended, DeadLetterRange, KeyHash, MessageOptions, NewMessage, Op, PublishBatch, VhostOp, VhostSetting,
};
use quorate_topology::{BacklogLimit, QueueConfig, QueueType, Routing, TopicConfig};
use quorate_types::{Limits, Reason, SessionId};

use crate::common::{self, BODY, Driver, Step, queue_name, topic};

const DELAYED_BODY: &[u8] = b"\x1a\x0f\x0a\x07x-delay\x12\x045000";
const HOUR: Duration = Duration::from_secs(3_600);

struct Host {
    driver: Driver,
    session: SessionId,
}

impl Host {
    /// Has the topic `t` with these settings, and the topic `dead`.
    fn new(config: TopicConfig) -> Self {
        Self::with_limits(config, Limits::default())
    }

    fn with_limits(config: TopicConfig, limits: Limits) -> Self {
        let (driver, session) = Driver::vhost_with(limits);
        let mut host = Self { driver, session };

        host.run(common::create_topic("t", config));
        host.run(common::create_topic("dead", TopicConfig::default()));
        host
    }

    fn run(&mut self, op: impl Into<Op>) {
        self.driver.run_ok(self.session, op);
    }

    fn refusal(&mut self, op: impl Into<Op>) -> Option<Reason> {
        let step = self.driver.step(self.session, op);
        common::reason(&self.driver.run_step(&step).0)
    }

    fn queue(&mut self, name: &str, source: &str, config: QueueConfig) {
        self.run(common::create_queue(name, config));
        self.run(common::bind(source, name, "#"));
    }

    fn publish(&mut self, count: u32, options: MessageOptions, body: &[u8]) {
        let (publish, fragment) = common::publish_with_bodies("t", &[("s", count, options)], [body; 2]);
        let step = Step { fragment, ..self.driver.step(self.session, publish) };

        assert_eq!(common::appended(&self.driver.run_step(&step).0).discarded, []);
    }

    /// Publishes one message as AMQP does: each queue decides for itself.
    fn offer(&mut self, topic_name: &str, id: u8) -> Appended {
        self.offer_with(topic_name, with_id(&[id]), false)
    }

    fn offer_with(&mut self, topic_name: &str, options: MessageOptions, mandatory: bool) -> Appended {
        let mut batch = PublishBatch::default();
        batch.push(&NewMessage {
            topic: &topic(topic_name),
            stored: self.driver.bodies[0],
            routing_key: 0..0,
            further_routing_keys: "s",
            options,
            mandatory,
            may_share_outcome: true,
        });

        let (publishes, fragment) = batch.encode();
        let step = Step { fragment, ..self.driver.step(self.session, VhostOp::Publish(publishes)) };
        common::appended(&self.driver.run_step(&step).0).clone()
    }

    /// Restarts, lets time pass, and does the work of the leader.
    fn wait(&mut self, millis: u64) {
        self.driver.machine = self.driver.reloaded();
        self.driver.time += millis;
        self.driver.run_leader(Op::Tick).0.unwrap();

        while let Some(op) =
            common::move_dead_letters(self.driver.state(), 100, |_, _| ("s".into(), with_id(b"a")))
        {
            self.driver.run_leader(op).0.unwrap();
        }
        self.driver.check();
    }

    /// Like [`Self::wait`], if all messages ask for a delay.
    fn wait_with_delays(&mut self, millis: u64) {
        self.driver.machine = self.driver.reloaded();
        self.driver.advance(millis);

        while let Some(pending) = self.driver.state().pending_dead_letters(None, 100) {
            let runs = pending.runs.iter().map(|run| DeadLetterRun {
                first: run.number,
                count: run.count,
                routing_key: "s".into(),
                options: MessageOptions::default(),
                content: Some(DELAYED_BODY.into()),
                payload_bytes: None,
            });
            self.driver
                .run_leader(VhostOp::MoveDeadLetters { queue: pending.queue, runs: runs.collect() })
                .0
                .unwrap();
        }
        self.driver.check();
    }

    fn routed(&self, name: &str) -> u64 {
        self.driver.queue(name).stats.counters.routed
    }
}

/// The options of a message with the header `x-deduplication-header`.
fn with_id(id: &[u8]) -> MessageOptions {
    MessageOptions { message_id: KeyHash::of(id), is_id_from_header: true, ..MessageOptions::default() }
}

fn delay_queue() -> QueueConfig {
    QueueConfig {
        ttl: Some(Duration::from_millis(10)),
        dead_letter_topic: Some(topic("dead")),
        dead_letter_at_least_once: true,
        ..Default::default()
    }
}

fn limited(max: u64) -> QueueConfig {
    QueueConfig {
        backlog: BacklogLimit { messages_max: Some(max), ..Default::default() },
        ..Default::default()
    }
}

#[test]
fn dead_letter_waits_for_its_destinations_and_reaches_each_once() {
    let mut host = Host::new(TopicConfig::default());
    host.queue("source", "t", delay_queue());
    host.publish(5, MessageOptions::default(), BODY);
    host.wait(10);
    host.wait(30 * 24 * 3_600_000);
    assert_eq!(host.driver.queue("source").stats.dead_letters.unmoved, 5);

    host.queue("small", "dead", limited(2));
    host.queue("large", "dead", limited(100));
    host.run(common::create_topic(
        "archive",
        TopicConfig { retention_age: Some(HOUR), ..Default::default() },
    ));
    host.run(VhostOp::BindTopic {
        from: topic("dead"),
        to: topic("archive"),
        selectors: vec![common::selector("#")],
    });

    for expected in [2, 4, 5] {
        host.wait(31_000);
        assert_eq!(
            [host.routed("small"), host.routed("large"), host.driver.topic_view("archive").messages],
            [expected; 3]
        );
        host.run(VhostOp::Purge { queue: queue_name("small"), before: None });
    }
    assert_eq!(host.driver.queue("source").stats.counters.dead, 0);
}

#[test]
fn dead_letter_that_must_arrive_waits_if_it_could_only_continue_a_cycle() {
    for messages_max in [0, 100] {
        let mut config = QueueConfig { dead_letter_topic: Some(topic("t")), ..delay_queue() };
        config.dead_letters.messages_max = messages_max;

        let mut host = Host::new(TopicConfig::default());
        host.queue("source", "t", config);
        host.publish(2, MessageOptions::default(), BODY);
        host.wait(10);

        let source = host.driver.queue("source");
        assert_eq!([source.stats.counters.dead, source.stats.dead_letters.unmoved], [2, 2]);
    }
}

#[test]
fn dead_letter_with_a_key_waits_for_a_queue_of_a_compacted_topic() {
    let keyed = MessageOptions { key: KeyHash::of(b"k"), ..Default::default() };
    let mut host = Host::new(TopicConfig::default());
    host.run(common::create_topic("table", TopicConfig { compacted: true, ..Default::default() }));
    host.queue("source", "t", QueueConfig { dead_letter_topic: Some(topic("table")), ..delay_queue() });
    host.publish(1, keyed, BODY);

    host.driver.time += 10;
    host.driver.run_leader(Op::Tick).0.unwrap();
    let op = common::move_dead_letters(host.driver.state(), 100, |_, _| ("s".into(), keyed)).unwrap();
    host.driver.run_leader(op).0.unwrap();

    assert_eq!(host.driver.queue("source").stats.dead_letters.unmoved, 1);
}

#[test]
fn retry_of_a_refused_message_is_confirmed_when_the_full_queue_is_gone() {
    let mut host = Host::new(TopicConfig { message_id_window: Some(HOUR), ..Default::default() });
    host.queue("small", "t", limited(1));
    host.queue("large", "t", limited(100));
    host.offer("t", 1);
    assert_ne!(host.offer("t", 2).refused, []);

    host.run(common::delete_queue("small"));
    let retry = host.offer("t", 2);

    assert!(retry.refused.is_empty() && retry.discarded.is_empty(), "{retry:?}");
    assert_eq!([host.routed("large"), host.driver.topic_view("t").unrouted], [3, 0]);
}

#[test]
fn redrive_leaves_no_message_in_a_delay_queue() {
    let mut host = Host::new(TopicConfig::default());
    host.queue("delay", "t", delay_queue());
    host.queue("work", "dead", QueueConfig::default());
    host.publish(5, MessageOptions::default(), BODY);
    host.wait(10);

    host.run(common::redrive_to_origin(queue_name("work"), vec![DeadLetterRange::ALL]));
    assert_eq!(host.driver.queue("work").stats.counters.ready, 5);
}

#[test]
fn due_messages_and_dead_letters_reach_more_queues_than_one_operation_allows() {
    let delays = TopicConfig { has_delays: true, ..Default::default() };
    let mut host = Host::with_limits(delays, Limits { steps_max: 400, fan_out_max: 10, ..Limits::default() });
    host.publish(3, MessageOptions::default(), DELAYED_BODY);

    host.queue("expiring", "t", delay_queue());
    let names = Vec::from_iter((0..100).map(|number| format!("q{number}")));
    for name in &names {
        host.queue(name, "t", QueueConfig::default());
        host.run(common::bind("dead", name, "#"));
    }

    host.wait(5_000);
    assert!(names.iter().all(|name| host.routed(name) == 3));
    host.wait(10);
    assert!(names.iter().all(|name| host.routed(name) == 6));
}

#[test]
fn due_message_without_a_route_ends_once() {
    let mut host = Host::new(TopicConfig { has_delays: true, ..Default::default() });
    host.publish(3, MessageOptions::default(), DELAYED_BODY);

    host.wait(5_000);

    let removals = host.driver.state().stats(0).removals;
    assert_eq!([Cause::NotTaken, Cause::Unrouted].map(|cause| removals.of(cause)), [3, 0]);
}

#[test]
fn delayed_message_follows_the_bindings_at_its_due_time() {
    let mut host = Host::new(TopicConfig { has_delays: true, ..Default::default() });
    host.publish(3, MessageOptions::default(), DELAYED_BODY);
    host.queue("late", "t", QueueConfig::default());

    host.wait(4_000);
    assert_eq!(host.driver.queue("amq.delayed.t").stats.counters.delayed, 3);
    assert_eq!(host.routed("late"), 0);
    host.wait(1_000);
    assert_eq!(host.routed("late"), 3);

    assert_eq!(host.refusal(common::delete_queue("amq.delayed.t")), Some(Reason::InvalidArgument));
    host.run(VhostOp::DeleteTopic { topic: topic("t"), if_unused: false });
    assert!(host.driver.state().queue_stats("amq.delayed.t").is_none());
}

#[test]
fn queue_skips_a_duplicate_but_not_a_dead_letter_with_the_same_id() {
    let mut host = Host::new(TopicConfig::default());
    host.queue("once", "t", QueueConfig { message_id_window: Some(HOUR), ..Default::default() });
    host.run(common::bind("dead", "once", "#"));
    host.queue("delay", "t", delay_queue());

    host.publish(2, with_id(b"a"), BODY);
    host.wait(0);
    host.publish(1, with_id(b"a"), BODY);
    assert_eq!([host.routed("once"), host.routed("delay")], [1, 3]);

    host.wait(10);
    assert_eq!(host.routed("once"), 4);
}

#[test]
fn id_that_is_no_header_counts_only_where_its_publisher_sends_it() {
    let window = TopicConfig { message_id_window: Some(HOUR), ..Default::default() };
    let mut host = Host::new(window.clone());
    host.run(common::create_topic("other", window.clone()));
    host.run(common::create_topic("behind", window));
    host.run(common::create_topic("names", TopicConfig { routing: Routing::Name, ..Default::default() }));
    host.queue("s", "behind", QueueConfig { message_id_window: Some(HOUR), ..Default::default() });
    for from in ["t", "other"] {
        host.run(VhostOp::BindTopic {
            from: topic(from),
            to: topic("behind"),
            selectors: vec![common::selector("#")],
        });
    }

    for (name, expected) in [("t", 1), ("t", 1), ("other", 2), ("behind", 3), ("names", 4), ("names", 4)] {
        host.offer_with(name, MessageOptions { is_id_from_header: false, ..with_id(b"a") }, false);
        assert_eq!(host.routed("s"), expected, "{name}");
    }
}

#[test]
fn mandatory_message_returns_despite_retention_and_can_be_published_again() {
    for first in ["t", "dead"] {
        let mut host = Host::new(TopicConfig {
            message_id_window: Some(HOUR),
            retention_age: Some(HOUR),
            ..Default::default()
        });
        host.run(VhostOp::BindTopic {
            from: topic("dead"),
            to: topic("t"),
            selectors: vec![common::selector("#")],
        });

        assert_ne!(host.offer_with(first, with_id(b"a"), true).discarded, []);
        assert_eq!(host.offer_with(first, with_id(b"b"), false).discarded, []);
        assert_eq!(host.driver.topic_view("t").messages, 2);

        host.queue("q", "t", QueueConfig::default());
        assert_eq!(host.offer_with(first, with_id(b"a"), true).discarded, []);
        assert_eq!(host.routed("q"), 1);
    }
}

#[test]
fn topic_behind_another_remembers_its_newest_ids() {
    let mut host = Host::new(TopicConfig { alternate_topic: Some(topic("once")), ..Default::default() });
    host.run(common::create_topic(
        "once",
        TopicConfig { message_id_window: Some(HOUR), message_ids_max: Some(2), ..Default::default() },
    ));
    host.queue("q", "once", QueueConfig::default());

    for (id, expected) in [(b"a", 1), (b"b", 2), (b"a", 2), (b"c", 3), (b"a", 4)] {
        host.publish(2, with_id(id), BODY);
        assert_eq!(host.routed("q"), expected);
    }

    host.offer("once", b'a');
    assert_eq!(host.driver.state().stats(0).removals.of(Cause::Duplicate), 7);
}

#[test]
fn stream_keeps_its_limits_and_its_newest_messages_despite_a_stalled_reader() {
    let mut host = Host::new(TopicConfig { routing: Routing::Name, ..Default::default() });
    host.run(common::create_topic(
        "amq.stream.s",
        TopicConfig { retention_bytes: Some(100), retention_age: Some(HOUR), ..Default::default() },
    ));
    host.queue(
        "reader",
        "amq.stream.s",
        QueueConfig { queue_type: QueueType::StreamReader, ..Default::default() },
    );

    for _ in 0..3 {
        host.publish(50, MessageOptions::default(), BODY);
        assert_eq!(host.driver.topic_view("amq.stream.s").messages, 50);
    }

    host.wait(3_600_000);
    assert_eq!(host.driver.topic_view("amq.stream.s").messages, 50);

    host.publish(1, MessageOptions::default(), BODY);
    assert_eq!(host.driver.topic_view("amq.stream.s").messages, 1);

    // A waiting reader gets even a burst beyond the limit.
    host.driver.attach(host.session, 1, "reader", 1_000);
    host.driver.publish(host.session, "t", &[("s", 50), ("other", 1), ("s", 50)]);
    assert_eq!(host.driver.queue("reader").stats.counters.leased, 101);
}

#[test]
fn quorum_queue_delivers_two_urgent_messages_for_each_normal_one() {
    let mut host = Host::new(TopicConfig::default());
    host.queue("q", "t", QueueConfig { queue_type: QueueType::Quorum, ..Default::default() });
    host.publish(3, MessageOptions { priority: 4, ..Default::default() }, BODY);
    host.publish(5, MessageOptions { priority: 5, ..Default::default() }, BODY);

    let (consumer, effects) = host.driver.attach(host.session, 1, "q", 10);
    assert_eq!(common::positions(&effects, consumer), [3, 4, 0, 5, 6, 1, 7, 2].map(|position| (position, 1)));
}

#[test]
fn queue_limit_counts_streams_but_no_internal_queues() {
    let mut host = Host::new(TopicConfig { has_delays: true, ..Default::default() });
    host.run(VhostOp::ConfigureVhost(vec![VhostSetting::QueuesMax(Some(1))]));
    host.run(common::create_topic("amq.stream.s", TopicConfig::default()));
    host.wait(0);

    host.run(common::create_queue(
        "reply",
        QueueConfig { queue_type: QueueType::Reply, ..Default::default() },
    ));
    assert_eq!(host.refusal(common::create_queue("q", QueueConfig::default())), Some(Reason::LimitReached));
}

#[test]
fn retry_keeps_the_order_and_stores_each_message_in_a_stream_once() {
    let mut host = Host::new(TopicConfig::default());
    host.queue("source", "t", delay_queue());
    host.queue("small", "dead", limited(1));
    host.run(common::create_topic(
        "amq.stream.s",
        TopicConfig { retention_age: Some(HOUR), ..Default::default() },
    ));
    host.run(VhostOp::BindTopic {
        from: topic("dead"),
        to: topic("amq.stream.s"),
        selectors: vec![common::selector("#")],
    });
    host.publish(2, MessageOptions::default(), BODY);
    host.wait(10);

    host.queue(
        "reader",
        "amq.stream.s",
        QueueConfig { queue_type: QueueType::StreamReader, ..Default::default() },
    );
    host.run(VhostOp::Purge { queue: queue_name("small"), before: None });
    host.publish(1, MessageOptions::default(), BODY);
    host.wait(10);

    let waiting = host.driver.state().peek(&queue_name("source"), 0, 9, PeekStates::DEAD).unwrap();
    assert_eq!(waiting.runs[0].offset, 2, "the third message has overtaken the second");
    assert_eq!([host.routed("small"), host.driver.topic_view("amq.stream.s").messages], [2, 2]);
}

#[test]
fn delayed_duplicate_does_not_pass_a_topic_that_deduplicates() {
    let mut host = Host::new(TopicConfig {
        has_delays: true,
        alternate_topic: Some(topic("once")),
        ..Default::default()
    });
    host.run(common::create_topic(
        "once",
        TopicConfig { message_id_window: Some(HOUR), ..Default::default() },
    ));
    host.queue("q", "once", QueueConfig::default());

    host.publish(3, with_id(b"a"), DELAYED_BODY);
    host.driver.advance(5_000);

    let queue = host.driver.queue("amq.delayed.t").id;
    let first_two = DeadLetterRun {
        first: 0,
        count: 2,
        routing_key: "s".into(),
        options: with_id(b"a"),
        content: Some(DELAYED_BODY.into()),
        payload_bytes: None,
    };
    host.driver.run_leader(VhostOp::MoveDeadLetters { queue, runs: vec![first_two] }).0.unwrap();
    host.wait(0);

    let removals = host.driver.state().stats(0).removals;
    assert_eq!(host.routed("q"), 1);
    assert_eq!([Cause::Moved, Cause::Duplicate, Cause::NotTaken].map(|cause| removals.of(cause)), [3, 2, 0]);
}

#[test]
fn due_messages_enter_a_full_queue_until_it_is_far_over_its_limit() {
    for backlog in [limited(10_000).backlog, BacklogLimit { bytes_max: Some(80_000), ..Default::default() }] {
        let mut host = Host::new(TopicConfig { has_delays: true, ..Default::default() });
        host.queue("full", "t", QueueConfig { backlog, ..Default::default() });
        host.driver.bodies = [DELAYED_BODY; 2];

        for _ in 0..11 {
            host.publish(10_000, MessageOptions::default(), DELAYED_BODY);
            host.driver.advance(5_000);
            host.driver.move_dead_letters();
        }
        assert_eq!(host.routed("full"), 110_000);

        let (reply, _) = host.driver.try_publish(host.session, "t", &[("s", 1)]);
        assert_eq!(common::reason(&reply), Some(Reason::BacklogFull));
        assert_ne!(host.offer("t", 1).refused, []);

        host.run(common::create_topic("other", TopicConfig { has_delays: true, ..Default::default() }));
        assert_eq!(host.offer("other", 1).refused, []);

        host.run(VhostOp::Purge { queue: queue_name("full"), before: Some(1) });
        assert_eq!(host.offer("t", 2).refused, []);
    }
}

#[test]
fn auto_delete_topic_stays_until_its_delayed_messages_are_due() {
    for returns in [true, false] {
        let mut host =
            Host::new(TopicConfig { has_delays: true, delete_when_unused: true, ..Default::default() });
        host.queue("worker", "t", QueueConfig::default());
        host.publish(3, MessageOptions::default(), DELAYED_BODY);
        host.run(common::delete_queue("worker"));
        if returns {
            host.queue("worker", "t", QueueConfig::default());
        }

        host.wait(5_000);
        assert_eq!(
            host.driver.state().topic(&topic("t")).map(|_| host.routed("worker")),
            returns.then_some(3)
        );
    }
}

#[test]
fn expired_message_returns_through_a_delay_but_does_not_multiply_forever() {
    let mut host = Host::new(TopicConfig { has_delays: true, ..Default::default() });
    for name in ["first", "second"] {
        host.queue(name, "t", QueueConfig { dead_letter_topic: Some(topic("t")), ..delay_queue() });
    }
    host.publish(1, MessageOptions::default(), BODY);

    for expected in [3, 5, 5] {
        host.wait_with_delays(10);
        host.wait_with_delays(5_000);
        assert_eq!(host.routed("first"), expected);
    }
}

#[test]
fn dead_letter_is_not_delayed_a_second_time() {
    let mut host = Host::new(TopicConfig { has_delays: true, ..Default::default() });
    host.run(common::create_topic("later", TopicConfig { has_delays: true, ..Default::default() }));
    host.queue("source", "t", QueueConfig { dead_letter_topic: Some(topic("later")), ..delay_queue() });
    host.queue("work", "later", QueueConfig::default());
    host.publish(1, MessageOptions::default(), DELAYED_BODY);

    host.wait_with_delays(5_000);
    host.wait_with_delays(10);
    assert_eq!([host.routed("amq.delayed.later"), host.routed("work")], [0, 1]);
}

#[test]
fn dead_letter_waits_after_its_delay_unless_another_queue_has_it() {
    for has_other_queue in [false, true] {
        let mut host = Host::new(TopicConfig::default());
        host.run(common::create_topic("later", TopicConfig { has_delays: true, ..Default::default() }));
        host.run(VhostOp::BindTopic {
            from: topic("dead"),
            to: topic("later"),
            selectors: vec![common::selector("#")],
        });
        host.queue("source", "t", delay_queue());
        host.queue("work", "later", QueueConfig::default());
        if has_other_queue {
            host.queue("other", "dead", QueueConfig::default());
        }
        host.publish(3, MessageOptions::default(), DELAYED_BODY);
        host.wait_with_delays(10);

        host.run(common::delete_queue("work"));
        host.wait_with_delays(5_000);
        let stall = host.driver.queue("amq.delayed.later").stats.dead_letters.stall;
        assert_eq!(stall, (!has_other_queue).then(|| Stall::Unrouted(topic("later"))));

        host.queue("work", "later", limited(1));
        host.wait_with_delays(0);
        assert_eq!(host.routed("work"), if has_other_queue { 0 } else { 3 });
    }
}

#[test]
fn dead_letter_for_two_busy_queues_is_not_overtaken_forever() {
    let mut host = Host::new(TopicConfig::default());
    host.queue("source", "t", delay_queue());
    for name in ["first", "second"] {
        host.run(common::create_topic(name, TopicConfig::default()));
        host.queue(name, name, limited(1));
        host.run(common::bind("dead", name, "#"));
        host.offer(name, 1);
    }
    host.publish(10, MessageOptions::default(), BODY);
    host.wait(10);

    // The first queue fills up again, and then has no consumer. It takes only one message too many.
    for (name, unmoved) in [("first", 10), ("second", 9), ("second", 9)] {
        host.run(VhostOp::Purge { queue: queue_name(name), before: None });
        host.wait(0);
        host.offer(name, 1);
        assert_eq!(host.driver.queue("source").stats.dead_letters.unmoved, unmoved);
    }
}

#[test]
fn waiting_dead_letters_slow_publishers_only_while_the_queue_asks_for_that() {
    let mut host = Host::new(TopicConfig::default());
    host.queue("source", "t", QueueConfig { backlog: limited(2).backlog, ..delay_queue() });
    host.publish(2, MessageOptions::default(), BODY);
    host.wait(10);
    assert_ne!(host.offer("t", 1).refused, []);

    host.run(common::configure_queue("source", Settings::new().dead_letter_strategy("at-most-once")));
    assert_eq!(host.offer("t", 1).refused, []);
}

#[test]
fn dead_letter_enters_no_delay_that_leads_nowhere() {
    let mut host = Host::new(TopicConfig::default());
    host.run(common::create_topic("later", TopicConfig { has_delays: true, ..Default::default() }));
    host.queue("source", "t", QueueConfig { dead_letter_topic: Some(topic("later")), ..delay_queue() });
    host.publish(1, MessageOptions::default(), DELAYED_BODY);
    host.driver.advance(10);

    // Without the headers, the move must not decide anything.
    for (content, stall) in [(None, None), (Some(DELAYED_BODY.into()), Some(Stall::Unrouted(topic("later"))))]
    {
        let read = DeadLetterRun {
            first: 0,
            count: 1,
            routing_key: "s".into(),
            options: MessageOptions::default(),
            content,
            payload_bytes: None,
        };
        let queue = host.driver.queue("source").id;

        host.driver.run_leader(VhostOp::MoveDeadLetters { queue, runs: vec![read] }).0.unwrap();
        assert_eq!(host.driver.queue("source").stats.dead_letters.stall, stall);
    }
}

#[test]
fn dead_letters_continue_when_the_full_queue_is_unbound() {
    let mut host = Host::new(TopicConfig::default());
    host.queue("source", "t", delay_queue());
    host.queue("small", "dead", limited(1));
    host.queue("large", "dead", limited(100));
    host.publish(3, MessageOptions::default(), BODY);
    host.wait(10);

    host.run(VhostOp::Unbind {
        topic: topic("dead"),
        queue: queue_name("small"),
        selector: common::selector("#"),
    });
    host.wait(0);
    assert_eq!(host.routed("large"), 3);
}

#[test]
fn waiting_dead_letters_count_towards_the_limit_in_bytes_and_their_own_limit() {
    let backlog = BacklogLimit { bytes_max: Some(20), ..Default::default() };
    let cases = [
        (QueueConfig { backlog, ..delay_queue() }, Limits::default()),
        (delay_queue(), Limits { waiting_dead_letters_max: 2, ..Limits::default() }),
        (delay_queue(), Limits { waiting_dead_letter_bytes_max: 20, ..Limits::default() }),
    ];

    for (config, limits) in cases {
        let mut host = Host::with_limits(TopicConfig::default(), limits);
        host.queue("source", "t", config);

        let accepted = [1, 2, 3].map(|id| {
            host.wait(10);
            host.offer("t", id).refused.is_empty()
        });
        assert_eq!(accepted, [true, true, false]);

        host.queue("failed", "dead", QueueConfig::default());
        host.wait(0);
        assert_eq!((host.routed("failed"), host.offer("t", 4).refused), (2, vec![]));
    }
}

#[test]
fn waiting_dead_letters_name_their_obstacle_and_need_no_work() {
    let mut host = Host::new(TopicConfig::default());
    host.queue("source", "t", delay_queue());
    host.run(common::configure_queue("source", Settings::new().expires(Duration::from_millis(50))));
    host.publish(1_000, MessageOptions::default(), BODY);
    host.wait(10);
    assert_eq!(host.driver.queue("source").stats.dead_letters.stall, Some(Stall::Unrouted(topic("dead"))));

    host.queue("small", "dead", limited(2));
    host.wait(100);
    assert_eq!(host.driver.queue("source").stats.dead_letters.stall, Some(Stall::Full(queue_name("small"))));

    host.queue("unrelated", "dead", QueueConfig::default());
    assert_eq!(
        (host.driver.machine.next_due(), host.driver.state().has_pending_dead_letters()),
        (None, false)
    );

    host.run(VhostOp::Purge { queue: queue_name("small"), before: None });
    let next = host.driver.state().pending_dead_letters(None, 10_000).unwrap();
    assert!(next.runs.iter().map(|run| run.count).sum::<u64>() < 100, "the leader reads far more than fits");
}

#[test]
fn proposal_from_before_a_change_lets_no_dead_letter_overtake() {
    for is_unrouted in [true, false] {
        let mut host = Host::new(TopicConfig::default());
        host.queue("source", "t", delay_queue());
        host.queue("small", if is_unrouted { "t" } else { "dead" }, limited(if is_unrouted { 9 } else { 1 }));
        host.publish(2, MessageOptions::default(), BODY);
        host.wait(10);

        host.publish(1, MessageOptions::default(), BODY);
        host.driver.advance(10);
        let only_third =
            common::move_dead_letters(host.driver.state(), 9, |_, _| ("s".into(), MessageOptions::default()))
                .unwrap();
        let change = if is_unrouted {
            common::bind("dead", "small", "#")
        } else {
            VhostOp::Purge { queue: queue_name("small"), before: None }.into()
        };

        let before = host.routed("small");
        let steps = [change, only_third].map(|op| host.driver.step(host.session, op));
        assert!(host.driver.apply(&steps).replies.iter().all(Result::is_ok));
        assert_eq!(host.routed("small"), before);
    }
}

#[test]
fn constant_changes_of_the_bindings_block_no_dead_letter() {
    let mut host = Host::new(TopicConfig::default());
    host.queue("source", "t", delay_queue());
    host.run(common::create_queue("late", QueueConfig::default()));
    host.publish(5, MessageOptions::default(), BODY);
    host.wait(10);

    // The leader tries one message after each change. The first gets its route after its last turn in the pass.
    for number in 0..50 {
        host.run(common::bind(
            "dead",
            "late",
            &match number {
                0 => "4".to_owned(),
                18 => "0".to_owned(),
                _ => format!("other{number}"),
            },
        ));
        let op = common::move_dead_letters(host.driver.state(), 1, |_, offset| {
            (offset.to_string(), MessageOptions::default())
        });
        host.driver.run_leader(op.unwrap()).0.unwrap();
    }
    assert_eq!(host.routed("late"), 2);
}

#[test]
fn message_can_shorten_the_window_for_its_id() {
    let mut host = Host::new(TopicConfig { message_id_window: Some(HOUR), ..Default::default() });
    host.queue("q", "t", QueueConfig::default());

    for (millis, expected) in [(0, 1), (99, 1), (1, 2)] {
        host.wait(millis);
        host.publish(1, MessageOptions { id_ttl_ms: 100, ..with_id(b"a") }, BODY);
        assert_eq!(host.routed("q"), expected);
    }
}

/// A queue behind the dead-letter topic: the number of its topic, and its limit. The topics with odd numbers retain messages.
type Destination = (usize, u64);

fn host_with_destinations(destinations: &[Destination]) -> Host {
    let mut host = Host::new(TopicConfig::default());
    host.queue("source", "t", delay_queue());

    for number in 0..4 {
        let name = format!("t{number}");
        let retention_age = (number % 2 == 1).then_some(HOUR);
        host.run(common::create_topic(&name, TopicConfig { retention_age, ..Default::default() }));
        host.run(VhostOp::BindTopic {
            from: topic("dead"),
            to: topic(&name),
            selectors: vec![common::selector("#")],
        });
    }
    for (number, (source, max)) in destinations.iter().enumerate() {
        host.queue(&format!("q{number}"), &format!("t{source}"), limited(*max));
    }
    host
}

/// Has the topic `once`, which deduplicates, between `t` and the destinations. The queue `before` is not behind it.
fn host_with_window(destinations: &[Destination], retention_age: Option<Duration>) -> Host {
    let mut host = host_with_destinations(destinations);
    host.run(common::delete_queue("source"));
    host.queue("before", "t", QueueConfig::default());

    let config = TopicConfig { message_id_window: Some(HOUR), retention_age, ..Default::default() };
    host.run(common::create_topic("once", config));
    host.run(common::create_topic(
        "amq.stream.s",
        TopicConfig { retention_age: Some(HOUR), ..Default::default() },
    ));

    for (from, to) in [("t", "once"), ("once", "dead"), ("dead", "amq.stream.s")] {
        host.run(VhostOp::BindTopic {
            from: topic(from),
            to: topic(to),
            selectors: vec![common::selector("#")],
        });
    }
    host
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn window_remembers_an_id_when_no_queue_refuses_its_message(
        destinations in prop::collection::vec((0..4usize, 1..4u64), 1..5),
        retention_age in prop::option::of(Just(HOUR)),
        steps in prop::collection::vec((any::<bool>(), 0..5u8, 0..8usize), 1..25),
    ) {
        let mut host = host_with_window(&destinations, retention_age);
        let mut taken = vec![0; destinations.len()];
        let mut remembered = BTreeSet::new();
        let mut attempts = 0;
        let mut forwarded = 0;

        for (is_forwarded, id, purged) in steps {
            if purged < destinations.len() {
                host.run(VhostOp::Purge { queue: queue_name(&format!("q{purged}")), before: None });
            }

            let is_new = !remembered.contains(&id);
            let mut is_refused = false;
            for (number, (_, max)) in destinations.iter().enumerate().filter(|_| is_new) {
                let has_room = host.driver.queue(&format!("q{number}")).stats.counters.ready < *max;
                taken[number] += u64::from(has_room);
                is_refused |= !has_room;
            }
            remembered.extend((!is_refused).then_some(id));
            attempts += u64::from(is_new);
            forwarded += u64::from(is_forwarded);

            let appended = host.offer(if is_forwarded { "t" } else { "once" }, id);
            host.wait(1);

            prop_assert_eq!(!appended.refused.is_empty(), is_refused);
            prop_assert_eq!(appended.discarded, []);
            for (number, count) in taken.iter().enumerate() {
                prop_assert_eq!(host.routed(&format!("q{number}")), *count);
            }
            prop_assert_eq!(host.driver.topic_view("amq.stream.s").messages, attempts);
            prop_assert_eq!(host.routed("before"), forwarded);
        }
    }

    #[test]
    fn retries_keep_all_limits_and_bring_each_dead_letter_everywhere_once(
        destinations in prop::collection::vec((0..4usize, 1..5u64), 1..6),
        steps in prop::collection::vec((1..4u32, 0..8usize, 10..1_500u64), 1..8),
    ) {
        let mut host = host_with_destinations(&destinations);
        let queues: Vec<_> = (0..destinations.len()).map(|number| format!("q{number}")).collect();
        let purge = |name: &str| VhostOp::Purge { queue: queue_name(name), before: None };
        let mut published = 0;

        for (count, purged, millis) in steps {
            host.publish(count, MessageOptions::default(), BODY);
            published += u64::from(count);
            if let Some(name) = queues.get(purged) {
                host.run(purge(name));
            }
            host.wait(millis);

            // A queue that fills up while a dead letter waits for another one takes that dead letter.
            let excess = u64::from(queues.len() > 1);
            for (name, (_, max)) in queues.iter().zip(&destinations) {
                prop_assert!(host.driver.queue(name).stats.counters.ready <= max + excess);
            }
        }

        for _ in 0..published {
            queues.iter().for_each(|name| host.run(purge(name)));
            host.wait(1_100);
        }
        for name in &queues {
            prop_assert_eq!(host.routed(name), published, "{}", name);
        }
        for name in ["t1", "t3"] {
            prop_assert_eq!(host.driver.topic_view(name).messages, published, "{}", name);
        }
        prop_assert_eq!(host.driver.queue("source").stats.counters.dead, 0);
    }
}

#[test]
fn large_eviction_waits_for_its_moves() {
    let mut host = Host::new(TopicConfig::default());
    let mut config = QueueConfig { dead_letter_topic: Some(topic("dead")), ..limited(1) };
    config.backlog.when_full = quorate_topology::WhenFull::DropOldest;
    host.run(common::create_queue("source", config));
    host.run(common::bind("t", "source", "a"));

    for _ in 0..3 {
        host.driver.publish(host.session, "t", &[("a", 1), ("b", 1)].repeat(5_000));
    }
    host.driver.advance(1);
    assert_eq!(host.driver.queue("source").stats.counters.dead, 10_000);
}
