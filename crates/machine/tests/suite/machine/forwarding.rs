//! Tests of the limits on forwarding messages from topic to topic.

use crate::common::{Driver, SHARD, create_topic, reason, topic};
use quorate_machine::{Op, ShardOp, TopicConfig};
use quorate_types::{Filter, Limits, Reason, SessionId};

fn bind_topic(from: &str, to: &str, filters: &[&str]) -> Op {
    let filters = filters.iter().map(|filter| Filter::parse(filter).unwrap()).collect();
    Op::Shard(ShardOp::BindTopic { from: topic(from), to: topic(to), filters })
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
fn number_of_reachable_topics_is_limited() {
    let mut driver = Driver::with_limits(SHARD, Limits { topics_reached_max: 8, ..Limits::default() });
    let session = driver.open_node_session(1, 1);
    let max = 8;
    let names = topics(&mut driver, session, max + 2);
    for pair in names[..=max].windows(2) {
        driver.run_ok(session, bind_topic(&pair[0], &pair[1], &["#"]));
    }
    let (last, beyond) = (&names[max], &names[max + 1]);
    let refused = driver.run(session, bind_topic(last, beyond, &["#"])).0;
    assert_eq!(reason(&refused), Some(Reason::LimitReached));
    let config = with_alternate(beyond);
    let refused = driver.run(session, crate::common::configure_topic(topic(last), config)).0;
    assert_eq!(reason(&refused), Some(Reason::LimitReached));
    let refused = driver.run(session, bind_topic(beyond, &names[0], &["#"])).0;
    assert_eq!(reason(&refused), Some(Reason::LimitReached), "the chain cannot grow at its start");
    let refused = driver.run(session, create_topic("new", with_alternate(&names[0]))).0;
    assert_eq!(reason(&refused), Some(Reason::LimitReached));
    // A shortcut to a topic that is already reachable does not increase the number of reachable topics.
    driver.run_ok(session, bind_topic(&names[0], last, &["#"]));
    // Joining the chain at its second topic stays within the limit.
    driver.run_ok(session, bind_topic(beyond, &names[1], &["#"]));

    driver.publish(session, &names[0], &[("a", 2)]);
    let retained = |name: &String| driver.topic_view(name).messages;
    assert!(names[..=max].iter().all(|name| retained(name) == 2));
    assert_eq!(retained(beyond), 0);
    driver.check();
}

#[test]
fn chain_is_limited_and_counts_a_missing_alternate_topic() {
    let (mut driver, session) = Driver::shard();
    let names = topics(&mut driver, session, 63);
    for pair in names.windows(2) {
        driver.run_ok(session, bind_topic(&pair[0], &pair[1], &["#"]));
    }
    driver.run_ok(session, create_topic("last", with_alternate("missing")));
    driver.run_ok(session, bind_topic(&names[62], "last", &["#"]));

    for longer in
        [create_topic("first", with_alternate(&names[0])), create_topic("missing", with_alternate("more"))]
    {
        assert_eq!(reason(&driver.run(session, longer).0), Some(Reason::LimitReached));
    }

    driver.run_ok(session, create_topic("missing", retain_all()));
    driver.publish(session, &names[0], &[("a", 1)]);
    assert_eq!(driver.topic_view("missing").messages, 1);
    driver.check();
}

/// The topology of NServiceBus: every endpoint is behind a chain of delay topics.
#[test]
fn hundreds_of_topics_can_follow_a_long_chain() {
    let (mut driver, session) = Driver::shard();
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

/// An operation that visited every topic or subscription would use up the steps of the entry.
#[test]
fn work_of_declarations_does_not_grow_with_the_shard() {
    let mut driver = Driver::with_limits(SHARD, Limits { steps_max: 300, ..Limits::default() });
    let session = driver.open_node_session(1, 1);
    for name in topics(&mut driver, session, 300) {
        driver.subscribe(session, &name, "t0", &name);
    }

    let ops = [
        create_topic("new", with_alternate("t1")),
        bind_topic("t2", "new", &["#"]),
        Op::Shard(ShardOp::DeleteTopic { topic: topic("new"), if_unused: false }),
        create_topic("new", retain_all()),
    ];
    let steps = ops.map(|op| driver.step(session, op));
    let applied = driver.apply(&steps);
    assert!(applied.replies.iter().all(Result::is_ok), "{:?}", applied.replies);
}

#[test]
fn bound_of_a_publish_counts_only_the_bindings_that_one_subject_can_match() {
    let (mut driver, session) = Driver::shard();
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
    let (mut driver, session) = Driver::shard();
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
fn binding_limit_applies_to_source_and_target_topics() {
    let limits = Limits { bindings_max: 3, ..Limits::default() };
    let mut driver = Driver::with_limits(SHARD, limits);
    let session = driver.open_node_session(1, 1);
    topics(&mut driver, session, 6);
    driver.run_ok(session, bind_topic("t0", "t1", &["a", "b"]));
    let refused = driver.run(session, bind_topic("t0", "t2", &["a", "b"])).0;
    assert_eq!(reason(&refused), Some(Reason::LimitReached));
    driver.run_ok(session, bind_topic("t0", "t2", &["a", "a"]));
    driver.run_ok(session, bind_topic("t0", "t2", &["a"]));
    driver.run_ok(session, bind_topic("t3", "t1", &["a"]));
    let refused = driver.run(session, bind_topic("t4", "t1", &["a"])).0;
    assert_eq!(reason(&refused), Some(Reason::LimitReached));
    driver.run_ok(session, ShardOp::DeleteTopic { topic: topic("t3"), if_unused: false });
    driver.run_ok(session, bind_topic("t4", "t1", &["a"]));
    driver.check();
}
