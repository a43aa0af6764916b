//! Tests of the limits on forwarding messages from topic to topic.

use crate::common::{self, Driver, VHOST, create_topic, reason, topic};
use quorate_machine::{Op, Verdict, VhostOp};
use quorate_topology::{QueueConfig, TopicConfig};
use quorate_types::{Filter, Limits, Reason, SessionId};

fn bind_topic(from: &str, to: &str, filters: &[&str]) -> Op {
    let selectors = filters.iter().map(|filter| Filter::parse(filter).unwrap().into()).collect();
    Op::Vhost(VhostOp::BindTopic { from: topic(from), to: topic(to), selectors })
}

fn retain_all() -> TopicConfig {
    TopicConfig { retention_bytes: Some(u64::MAX), ..TopicConfig::default() }
}

fn with_alternate(to: &str) -> TopicConfig {
    TopicConfig { alternate_topic: Some(topic(to)), ..retain_all() }
}

fn topics(driver: &mut Driver, session: SessionId, count: usize) -> Vec<String> {
    let names: Vec<String> = (0..count).map(|n| format!("t{n}")).collect();
    names.iter().for_each(|name| drop(driver.run_ok(session, create_topic(name, retain_all()))));
    names
}

#[test]
fn work_of_a_publish_does_not_grow_with_bindings_that_it_does_not_match() {
    let mut driver = Driver::with_limits(VHOST, Limits { steps_max: 100, ..Limits::default() });
    let session = driver.open_node_session(1, 1);
    for name in topics(&mut driver, session, 300) {
        driver.run_ok(session, bind_topic("t0", &name, &[&name]));
        driver.subscribe(session, &name, "t0", &format!("#{{all:k=v&name={name}}}"));
    }
    driver.subscribe(session, "s", "t7", "#{all:k=v}");

    driver.bodies = [common::BODY_WITH_HEADER; 2];
    driver.publish(session, "t0", &[("t7", 1)]);
    assert_eq!(driver.queue("s").stats.counters.ready, 1);
}

#[test]
fn batch_along_too_long_a_chain_is_refused_as_a_whole() {
    let mut driver = Driver::with_limits(VHOST, Limits { steps_max: 2_000, ..Limits::default() });
    let session = driver.open_node_session(1, 1);
    for pair in topics(&mut driver, session, 300).windows(2) {
        driver.run_ok(session, bind_topic(&pair[0], &pair[1], &["#"]));
    }

    assert_eq!(reason(&driver.try_publish(session, "t0", &[("a", 2)]).0), Some(Reason::LimitReached));
    driver.publish(session, "t200", &[("a", 2)]);
    assert_eq!(["t0", "t299"].map(|name| driver.topic_view(name).messages), [0, 2]);
    driver.check();
}

/// The topology of NServiceBus: every endpoint is behind a chain of delay topics.
#[test]
fn hundreds_of_topics_can_follow_a_long_chain() {
    let (mut driver, session) = Driver::vhost();
    let names = topics(&mut driver, session, 229);
    let (chain, endpoints) = names.split_at(29);
    for pair in chain.windows(2) {
        driver.run_ok(session, bind_topic(&pair[0], &pair[1], &["#"]));
    }
    for endpoint in endpoints {
        driver.run_ok(session, bind_topic(&chain[28], endpoint, &[&format!("#.{endpoint}")]));
    }

    driver.publish(session, &chain[0], &[("0.1.t200", 1)]);
    let reached: Vec<&String> =
        endpoints.iter().filter(|name| driver.topic_view(name).messages > 0).collect();
    assert_eq!(reached, ["t200"]);
}

/// An operation that visited every topic or queue would use up the steps of the entry.
#[test]
fn work_of_declarations_does_not_grow_with_the_vhost() {
    let mut driver = Driver::with_limits(VHOST, Limits { steps_max: 300, ..Limits::default() });
    let session = driver.open_node_session(1, 1);
    for name in topics(&mut driver, session, 300) {
        driver.subscribe(session, &name, "t0", &name);
    }

    let ops = [
        create_topic("new", with_alternate("t1")),
        bind_topic("t2", "new", &["#"]),
        Op::Vhost(VhostOp::DeleteTopic { topic: topic("new"), if_unused: false }),
        create_topic("new", retain_all()),
    ];
    let steps = ops.map(|op| driver.step(session, op));
    let applied = driver.apply(&steps);
    assert!(applied.replies.iter().all(Result::is_ok), "{:?}", applied.replies);
}

#[test]
fn bound_of_a_publish_counts_only_the_bindings_that_one_routing_key_can_match() {
    let (mut driver, session) = Driver::vhost();
    topics(&mut driver, session, 2);
    for number in 0..100 {
        driver.subscribe(session, &format!("direct{number}"), "t0", &format!("key{number}"));
        driver.subscribe(session, &format!("fanout{number}"), "t1", "#");
    }
    assert!(driver.state().publish_steps_per_message_bound("t0") < 50);

    driver.run_ok(session, bind_topic("t0", "t1", &["#"]));
    for name in ["t0", "t1"] {
        let publish = driver.publish_step(session, name, &[("key7", 1)]).envelope.op;
        assert!(driver.machine.steps_of(&publish) <= driver.state().publish_steps_per_message_bound(name));
    }
}

#[test]
fn message_reaches_each_topic_once_over_many_paths() {
    let (mut driver, session) = Driver::vhost();
    let names = topics(&mut driver, session, 16);
    // Bind each topic to all later topics with overlapping filters, which creates thousands of paths.
    for (n, from) in names.iter().enumerate() {
        for to in &names[n + 1..] {
            driver.run_ok(session, bind_topic(from, to, &["#", "a.*", "a.b"]));
        }
    }
    driver.publish(session, &names[0], &[("a.b", 3), ("c", 1)]);
    assert!(names.iter().all(|name| driver.topic_view(name).messages == 4));
    assert_eq!(driver.machine.live_blocks().len(), 1);
    driver.check();
}

#[test]
fn binding_limit_applies_to_each_operation_and_not_to_the_total() {
    let limits = Limits { bindings_max: 2, ..Limits::default() };
    let mut driver = Driver::with_limits(VHOST, limits);
    let session = driver.open_node_session(1, 1);
    topics(&mut driver, session, 2);
    driver.run_ok(session, common::create_queue("s", QueueConfig::default()));

    let refused = driver.run(session, bind_topic("t0", "t1", &["a", "b", "c"])).0;
    assert_eq!(reason(&refused), Some(Reason::LimitReached));

    for filter in ["a", "b", "c"] {
        driver.run_ok(session, bind_topic("t0", "t1", &[filter]));
        driver.run_ok(session, common::bind("t0", "s", filter));
    }
    driver.check();
}

#[test]
fn dead_letter_stays_pending_if_a_new_binding_needs_its_headers() {
    let (mut driver, session) = Driver::vhost();
    topics(&mut driver, session, 2);
    let config = QueueConfig { dead_letter_topic: Some(topic("t1")), ..QueueConfig::default() };
    driver.run_ok(session, common::create_queue("s", config));
    driver.run_ok(session, common::bind("t0", "s", "#"));

    driver.publish(session, "t0", &[("a", 1)]);
    let (consumer, _) = driver.attach(session, 1, "s", 1);
    driver.settle_part(consumer, 0, 0, Verdict::Reject);
    let outdated = common::move_dead_letters(driver.state(), 1, |_, _| Default::default()).unwrap();

    driver.subscribe(session, "failed", "t1", "#{all:k=v}");
    driver.run_leader(outdated).0.unwrap();
    assert!(driver.state().has_pending_dead_letters());

    driver.move_dead_letters();
    assert_eq!(driver.queue("failed").stats.counters.ready, 1);
}
