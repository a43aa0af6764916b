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
    let (mut driver, session) = Driver::shard();
    let max = Limits::default().topics_reached_max as usize;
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
    let session = driver.hello(1, 1);
    topics(&mut driver, session, 6);
    driver.run_ok(session, bind_topic("t0", "t1", &["a", "b"]));
    let refused = driver.run(session, bind_topic("t0", "t2", &["a", "b"])).0;
    assert_eq!(reason(&refused), Some(Reason::LimitReached));
    driver.run_ok(session, bind_topic("t0", "t2", &["a", "a"]));
    driver.run_ok(session, bind_topic("t0", "t2", &["a"]));
    driver.run_ok(session, bind_topic("t3", "t1", &["a"]));
    let refused = driver.run(session, bind_topic("t4", "t1", &["a"])).0;
    assert_eq!(reason(&refused), Some(Reason::LimitReached));
    driver.run_ok(session, ShardOp::DeleteTopic { topic: topic("t3") });
    driver.run_ok(session, bind_topic("t4", "t1", &["a"]));
    driver.check();
}
