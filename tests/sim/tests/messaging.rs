//! Scenarios for publishing, consuming, reading and elections, most with a node failure at a specific moment.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::{first_seeds, one_core};
use futures::future::join_all;
use quorate_client::{
    CallError, Client, Commit, ConsumeError, ConsumerOptions, Message, PeekOptions, PeekedState,
    ProducerOptions, PublishError, PublisherOptions, ReadFrom, ReadOptions, Reason, Receipt, RequestError,
    Settings, Start, v1,
};
use quorate_sim::Scenario;
use quorate_types::GroupId;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// Publishes `count` messages and returns the offset of the last one.
async fn publish(client: Client, count: u32) -> Result<u64, PublishError> {
    let publisher = client.publisher(PublisherOptions::default());
    let mut last = 0;
    for _ in 0..count {
        last = publisher.publish("t", Message::new("x")).await?.offset;
    }
    Ok(last)
}

/// The configuration of a topic that retains every message.
fn retain_all() -> Settings {
    Settings::new().retention_bytes(1 << 40)
}

#[test]
fn read_on_a_lagging_replica_waits_for_the_offset() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario.run_client(async |client: Client| client.create_topic("t", retain_all()).await).unwrap();
        scenario.run_client(|client| publish(client, 1)).unwrap();
        let leader = scenario.leader(GroupId::new(1)).unwrap();
        let behind = (1..=3).find(|node| *node != leader).unwrap();
        scenario.set_isolated(behind, true);
        let last = scenario.run_client(|client| publish(client, 10)).unwrap();
        let reading = scenario.spawn(Some(behind), async move |client| {
            let options = ReadOptions { from: ReadFrom::Offset(last), ..Default::default() };
            let mut reader = client.read("t", options);
            let mut offsets = Vec::new();
            while let Some(message) = reader.next().await {
                offsets.push(message.unwrap().offset);
            }
            offsets
        });
        scenario.advance(Duration::from_millis(500));
        scenario.set_isolated(behind, false);
        assert_eq!(scenario.finish(&reading), [last]);
    };
    Scenario::run(1, |_| {}, script);
}

/// Of the two surviving nodes, the first to become a candidate has the shorter log. It cannot win, but has used its
/// vote on itself.
#[test]
fn candidate_with_a_shorter_log_barely_delays_the_election() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario.run_client(async |client| client.create_topic("t", Settings::new()).await).unwrap();
        let publishing = scenario.spawn(None, |client| publish_steadily(client, 200));
        scenario.advance(Duration::from_millis(200));
        let group = GroupId::new(1);
        let leader = scenario.leader(group).unwrap();
        let first = (1..=3).find(|node| *node != leader).unwrap();
        scenario.set_partitioned(leader, first, true);
        scenario.advance(Duration::from_millis(20));
        scenario.kill(leader);
        let killed = scenario.now();
        scenario.wait_until(|scenario| scenario.leader(group).is_some());
        let leaderless_for = scenario.now() - killed;
        // Detecting the broken connection takes half a second. The rest must take much less than a leader lease.
        assert!(leaderless_for < Duration::from_millis(900), "no leader for {leaderless_for:?}");
        scenario.set_partitioned(leader, first, false);
        scenario.start(leader);
        scenario.finish(&publishing).unwrap();
    };
    // These timeouts are long enough that no follower starts an election before the leader is killed.
    let as_in_production = |config: &mut quorate_node::Config| {
        let defaults = quorate_consensus::ConsensusOptions::default();
        config.consensus.heartbeat_interval = defaults.heartbeat_interval;
        config.consensus.election_timeout_min = defaults.election_timeout_min;
        config.consensus.election_timeout_max = defaults.election_timeout_max;
    };
    first_seeds(5).for_each(|seed| Scenario::run(seed, as_in_production, script));
}

/// Publishes `count` messages, one every 5 ms, and continues through node failures.
async fn publish_steadily(client: Client, count: u64) -> Result<(), PublishError> {
    let publisher = client.publisher(PublisherOptions::default());
    for at in 0..count {
        drop(publisher.send("t", Message::new(at.to_le_bytes().to_vec())).await?);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    publisher.flush().await;
    Ok(())
}

/// The observations of a slow consumer: its current node, the messages in order of first delivery, and the number of
/// redeliveries.
#[derive(Default)]
struct ConsumerStats {
    node: Cell<u64>,
    first: RefCell<Vec<u64>>,
    redelivered: Cell<u64>,
}

/// Processes one message at a time, with more always prefetched, until it has seen `count` distinct messages.
async fn consume_slowly(client: Client, seen: Rc<ConsumerStats>, count: usize) -> Result<(), ConsumeError> {
    let mut consumer =
        client.consume("s", ConsumerOptions { credit: 100, ..ConsumerOptions::default() }).await?;
    let attachment = consumer.attachment();
    while seen.first.borrow().len() < count {
        let Some(delivery) = consumer.next().await.transpose()? else { return Ok(()) };
        seen.node.set(attachment.borrow().node);
        let payload = delivery.message.payload[..].try_into().unwrap();
        let number = u64::from_le_bytes(payload);
        if seen.first.borrow().contains(&number) {
            seen.redelivered.set(seen.redelivered.get() + 1);
        } else {
            seen.first.borrow_mut().push(number);
        }
        drop(delivery.ack());
        tokio::time::sleep(Duration::from_millis(8)).await;
    }
    Ok(())
}

/// Checks that a consumer whose node is removed by `lose` gets all messages in order, and resumes long before the
/// node's session expires.
fn assert_consumer_fails_over(seed: u64, within: Duration, lose: fn(&mut Scenario, u64)) {
    const COUNT: u64 = 400;
    let long = |config: &mut quorate_node::Config| config.session_timeout = Duration::from_secs(10);
    Scenario::run(seed, long, move |scenario| {
        scenario
            .run_client(async |client: Client| {
                client.create_topic("t", Settings::new()).await?;
                client.create_queue("s", Settings::new(), &[("t", "#")]).await
            })
            .unwrap();
        let seen = Rc::new(ConsumerStats::default());
        let consumer_stats = Rc::clone(&seen);
        let consuming = scenario.spawn(None, move |client| {
            consume_slowly(client, consumer_stats, usize::try_from(COUNT).unwrap())
        });
        let publishing = scenario.spawn(None, |client| publish_steadily(client, COUNT));
        scenario.wait_until(|_| seen.first.borrow().len() >= 100);
        let node = seen.node.get();
        lose(scenario, node);
        let lost = seen.first.borrow().len();
        let before = scenario.now();
        scenario.wait_until(|_| seen.first.borrow().len() > lost + 100);
        let gap = scenario.now() - before;
        assert_ne!(seen.node.get(), node);
        scenario.finish(&publishing).unwrap();
        scenario.finish(&consuming).unwrap();
        let misplaced =
            (0..COUNT).zip(&*seen.first.borrow()).find(|(at, number)| at != *number).map(|(at, _)| at);
        assert_eq!(misplaced, None, "first deliveries are in order");
        assert!(gap < within, "{gap:?}");
        println!("seed {seed}: {gap:?} for 100 messages, {} redelivered", seen.redelivered.get());
    });
}

#[test]
fn rule_5_consumer_resumes_quickly_and_in_order_when_its_node_dies() {
    let _core = one_core();
    // The seeds cover both a consumer attached to the leader and one attached to a follower.
    let within = Duration::from_secs(4);
    first_seeds(4).for_each(|seed| assert_consumer_fails_over(seed, within, Scenario::kill));
}

#[test]
fn rule_5_consumer_resumes_quickly_and_in_order_when_its_node_is_cut_off() {
    let _core = one_core();
    // The cut-off node may continue to deliver for half a session timeout (5 s).
    let within = Duration::from_secs(8);
    first_seeds(2).for_each(|seed| {
        assert_consumer_fails_over(seed, within, |scenario, node| scenario.set_isolated(node, true))
    });
}

/// The routing key of a message. The queues with a filter select every second message.
fn routing_key(number: u64) -> &'static str {
    if number.is_multiple_of(2) { "even" } else { "odd" }
}

async fn publish_even_and_odd(client: Client, numbers: std::ops::Range<u64>) -> Result<(), PublishError> {
    let publisher = client.publisher(PublisherOptions::default());
    for number in numbers {
        let message = Message::new(number.to_le_bytes().to_vec()).routing_key(routing_key(number));
        drop(publisher.send("t", message).await?);
        if number % 50 == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    publisher.flush().await;
    Ok(())
}

async fn consume_numbers(
    client: Client,
    queue: &'static str,
    count: usize,
) -> Result<Vec<u64>, ConsumeError> {
    let mut consumer = client.consume(queue, ConsumerOptions::default()).await?;
    let mut got = Vec::new();
    while got.len() < count {
        let Some(delivery) = consumer.next().await.transpose()? else { break };
        if delivery.attempt == 1 {
            got.push(u64::from_le_bytes(delivery.message.payload[..].try_into().unwrap()));
        }
        drop(delivery.ack());
    }
    consumer.close().await;
    Ok(got)
}

#[test]
fn backfill_delivers_once_and_in_order_across_failover() {
    const BEFORE: u64 = 25_000;
    const ALL: u64 = 26_000;
    let _core = one_core();
    Scenario::run(
        1,
        |_| {},
        |scenario| {
            scenario.run_client(async |client: Client| client.create_topic("t", retain_all()).await).unwrap();
            scenario.run_client(|client| publish_even_and_odd(client, 0..BEFORE)).unwrap();
            let publishing = scenario.spawn(None, |client| publish_even_and_odd(client, BEFORE..ALL));
            scenario
                .run_client(async |client: Client| {
                    let (config, bindings) = (Settings::new(), [("t", "even")]);
                    client.create_queue_from("s", config.clone(), &bindings, Start::Earliest).await?;
                    client.create_queue_from("all", config, &[("t", "#")], Start::Offset(100)).await
                })
                .unwrap();
            let leader = scenario.leader(GroupId::new(1)).unwrap();
            scenario.kill(leader);
            let wanted: Vec<u64> = (0..ALL).filter(|number| number.is_multiple_of(2)).collect();
            let count = wanted.len();
            assert_eq!(
                scenario.run_client(move |client| consume_numbers(client, "s", count)).unwrap(),
                wanted
            );
            let rest = usize::try_from(ALL - 100).unwrap();
            let all = scenario.run_client(move |client| consume_numbers(client, "all", rest)).unwrap();
            assert_eq!(all, (100..ALL).collect::<Vec<_>>());
            scenario.finish(&publishing).unwrap();
        },
    );
}

#[test]
fn seek_delivers_once_and_in_order_across_failover() {
    const ALL: u64 = 40_000;
    const BEGIN: u64 = 1_000;
    const HELD: usize = 500;
    let _core = one_core();
    Scenario::run(
        3,
        |_| {},
        |scenario| {
            scenario
                .run_client(async |client: Client| {
                    client.create_topic("t", retain_all()).await?;
                    // The filter makes the leader scan the messages. A new leader must continue that scan.
                    client.create_queue("s", Settings::new(), &[("t", "even")]).await
                })
                .unwrap();
            scenario.run_client(|client| publish_even_and_odd(client, 0..ALL)).unwrap();
            let (sought, purged_count) = (Rc::new(Cell::new(false)), Rc::new(Cell::new(0)));
            let (seek_done, purged) = (Rc::clone(&sought), Rc::clone(&purged_count));
            let consuming = scenario.spawn(None, async move |client: Client| {
                let mut consumer = client.consume("s", ConsumerOptions::default()).await.unwrap();
                let mut held = Vec::new();
                while held.len() < HELD {
                    held.push(consumer.next().await.unwrap().unwrap());
                }
                // Ack half of the messages. The consumer still holds the others during the seek.
                for delivery in held.drain(..HELD / 2) {
                    delivery.ack().await.unwrap();
                }
                purged.set(client.seek_queue("s", Start::Offset(BEGIN)).await.unwrap());
                let described = client.describe_queue("s").await.unwrap();
                assert!(!described.backfills.is_empty(), "the seek must still be in progress");
                seek_done.set(true);
                for delivery in held {
                    assert!(delivery.ack().await.is_err(), "the seek must end the lease");
                }
                let (before, count) = (ALL / 2, usize::try_from((ALL - BEGIN) / 2).unwrap());
                let (mut got, mut seen) = (Vec::new(), BTreeSet::new());
                while got.len() < count {
                    let delivery = consumer.next().await.unwrap().unwrap();
                    if delivery.position >= before && seen.insert(delivery.offset) {
                        got.push(delivery.offset);
                    }
                    drop(delivery.ack());
                }
                consumer.close().await;
                (got, client.describe_queue("s").await.unwrap())
            });
            scenario.wait_until(|_| sought.get());
            let leader = scenario.leader(GroupId::new(1)).unwrap();
            scenario.kill(leader);
            let (got, described) = scenario.finish(&consuming);
            assert_eq!(got, (BEGIN..ALL).filter(|offset| offset.is_multiple_of(2)).collect::<Vec<_>>());
            assert_eq!(purged_count.get(), ALL / 2 - HELD as u64 / 2, "all unacked messages are purged");
            let counters = described.counters();
            assert_eq!(counters.routed, ALL / 2 + (ALL - BEGIN) / 2);
            assert_eq!(counters.purged, purged_count.get());
        },
    );
}

#[test]
#[expect(clippy::too_many_lines, reason = "one scenario, whose steps depend on each other")]
fn peek_and_trace_work_through_every_node() {
    const LARGE: usize = 300_000;
    let _core = one_core();
    Scenario::run(
        4,
        |_| {},
        |scenario| {
            let holding = scenario.run_client(async |client: Client| {
                client.create_topic("t", Settings::new()).await.unwrap();
                for (name, filter) in [("s", "#"), ("odd", "odd")] {
                    let config = Settings::new();
                    client.create_queue(name, config, &[("t", filter)]).await.unwrap();
                }
                let publisher = client.publisher(PublisherOptions::default());
                for number in 0..8_u64 {
                    let message = Message::new(vec![1; LARGE])
                        .routing_key(routing_key(number))
                        .key(routing_key(number));
                    publisher.publish("t", message).await.unwrap();
                }
                let options = ConsumerOptions { credit: 3, ..ConsumerOptions::default() };
                let mut consumer = client.consume("s", options).await.unwrap();
                for _ in 0..3 {
                    let delivery = consumer.next().await.unwrap().unwrap();
                    match delivery.offset {
                        0 => delivery.ack().await.unwrap(),
                        1 => delivery.nack_after(Duration::from_secs(600)).await.unwrap(),
                        _ => {}
                    }
                }
                let holder = consumer.attachment().borrow().consumer.clone();
                (Rc::new(consumer), holder)
            });
            let (consumer, holder) = holding;
            for node in 1..=3 {
                let holder = holder.clone();
                let inspecting = scenario.spawn(Some(node), async move |client: Client| {
                    let mut seen = Vec::new();
                    let mut next = Some(0);
                    let mut pages = 0;
                    while let Some(position) = next {
                        let options = PeekOptions { position, linearizable: true, ..Default::default() };
                        let page = client.peek("s", options).await.unwrap();
                        seen.extend(page.messages);
                        next = page.next_position;
                        pages += 1;
                    }
                    assert!(pages > 1, "a response is limited to 1 MiB");
                    let states: Vec<&str> = seen
                        .iter()
                        .map(|peeked| match &peeked.state {
                            PeekedState::Ready => "ready",
                            PeekedState::Delayed { .. } => "delayed",
                            PeekedState::Leased { consumer, .. } if *consumer == holder => "leased",
                            other => panic!("{other:?}"),
                        })
                        .collect();
                    assert_eq!(states, ["delayed", "leased", "leased", "leased", "ready", "ready", "ready"]);
                    let positions: Vec<(u64, u64)> =
                        seen.iter().map(|p| (p.position, p.stored.offset)).collect();
                    assert_eq!(positions, (1..8).map(|n| (n, n)).collect::<Vec<_>>());
                    assert!(seen.iter().all(|peeked| peeked.stored.message.payload.len() == LARGE));
                    let states = vec![v1::PeekState::Delayed];
                    let delayed = PeekOptions { states, linearizable: true, ..Default::default() };
                    assert_eq!(client.peek("s", delayed).await.unwrap().messages.len(), 1);

                    let at = |offset| v1::TraceRequest {
                        topic: "t".to_owned(),
                        offset,
                        linearizable: true,
                        ..Default::default()
                    };
                    let traced = client.trace(at(1), drop).await.unwrap();
                    let waiting = traced.stories[0].events.iter().filter(|event| event.status.is_some());
                    assert_eq!(waiting.count(), 2);
                    assert_eq!(client.message_at("t", 0).await.unwrap(), None);

                    let gone = client.trace(at(0), drop).await.unwrap();
                    let [_, _, acked] = &gone.stories[0].events[..] else { panic!("{gone:?}") };
                    assert_eq!(
                        [&acked.queue, &acked.cause, &acked.consumer],
                        ["s", "acked", holder.as_str()]
                    );
                    assert!(gone.gaps.is_empty() && !acked.client.is_empty());
                    let beyond = client.trace(at(8), drop).await.unwrap_err();
                    assert!(matches!(beyond, CallError::Refused(r) if r.reason == Reason::OffsetOutOfRange));

                    let key = Some("odd".into());
                    let options =
                        ReadOptions { key, limit: Some(3), linearizable: true, ..Default::default() };
                    let mut reader = client.read("t", options);
                    let mut offsets = Vec::new();
                    while let Some(stored) = reader.next().await {
                        offsets.push(stored.unwrap().offset);
                    }
                    assert_eq!(offsets, [1, 3, 5]);
                });
                scenario.finish(&inspecting);
            }
            drop(consumer);
        },
    );
}

#[test]
fn second_consumer_takes_over_from_a_single_active_consumer() {
    let _core = one_core();
    Scenario::run(
        2,
        |_| {},
        |scenario| {
            scenario
                .run_client(async |client: Client| {
                    client.create_topic("t", Settings::new()).await?;
                    client
                        .create_queue("f", Settings::new().single_active_consumer(true), &[("t", "#")])
                        .await?;
                    Ok::<_, CallError>(())
                })
                .unwrap();
            scenario.run_client(async |client: Client| {
                let options = |priority| ConsumerOptions { priority, ..ConsumerOptions::default() };
                let mut first = client.consume("f", options(0)).await.unwrap();
                let mut second = client.consume("f", options(0)).await.unwrap();
                let third = client.consume("f", options(-1)).await.unwrap();
                let publisher = client.publisher(PublisherOptions::default());
                publisher.publish("t", Message::new("one")).await.unwrap();
                let one = first.next().await.unwrap().unwrap();
                one.ack().await.unwrap();
                let described = client.describe_queue("f").await.unwrap();
                let standby_order: Vec<(String, bool)> =
                    described.consumers.into_iter().map(|c| (c.consumer, c.active)).collect();
                let name =
                    |consumer: &quorate_client::Consumer| consumer.attachment().borrow().consumer.clone();
                assert_eq!(
                    standby_order,
                    [(name(&first), true), (name(&second), false), (name(&third), false)]
                );
                first.close().await;
                publisher.publish("t", Message::new("two")).await.unwrap();
                let two = second.next().await.unwrap().unwrap();
                assert_eq!((two.position, two.attempt), (1, 1));
            });
        },
    );
}

/// Publishes `count` messages to the topics in rotation, in bursts that span all topics. Returns the outcome of each
/// message.
async fn publish_round_robin(
    client: Client,
    count: u64,
    topics: &[&str],
) -> Vec<Result<Receipt, PublishError>> {
    let publisher = client.publisher(PublisherOptions::default());
    let mut confirmations = Vec::new();
    for (at, topic) in (0..count).zip(topics.iter().cycle()) {
        confirmations.push(publisher.send(topic, Message::new(at.to_le_bytes().to_vec())).await.unwrap());
        if at % 20 == 19 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    join_all(confirmations).await
}

#[test]
fn rule_5_publishes_to_several_topics_are_stored_once_and_in_order_across_failover() {
    const COUNT: u64 = 1_200;
    const TOPICS: [&str; 4] = ["a", "b", "missing", "b"];
    let _core = one_core();
    first_seeds(3).for_each(|seed| {
        Scenario::run(
            seed,
            |_| {},
            |scenario| {
                let create = async |client: Client| {
                    client.create_topic("a", Settings::new()).await?;
                    client.create_topic("b", Settings::new()).await?;
                    let bindings = [("a", "#"), ("b", "#")];
                    client.create_queue("s", Settings::new(), &bindings).await
                };
                scenario.run_client(create).unwrap();
                let seen = Rc::new(ConsumerStats::default());
                let consumer_stats = Rc::clone(&seen);
                let stored = usize::try_from(COUNT / 4 * 3).unwrap();
                let consuming =
                    scenario.spawn(None, move |client| consume_slowly(client, consumer_stats, stored));
                let publishing = scenario.spawn(None, |client| publish_round_robin(client, COUNT, &TOPICS));
                scenario.wait_until(|_| seen.first.borrow().len() >= 50);
                let leader = scenario.leader(GroupId::new(1)).unwrap();
                scenario.kill(leader);
                let outcomes = scenario.finish(&publishing);
                let mut next = BTreeMap::from([("a", 0), ("b", 0)]);
                for (at, (outcome, topic)) in outcomes.into_iter().zip(TOPICS.iter().cycle()).enumerate() {
                    match next.get_mut(topic) {
                        Some(next) => {
                            assert_eq!(
                                outcome.unwrap().offset,
                                *next,
                                "message {at} to {topic} must be stored exactly once"
                            );
                            *next += 1;
                        }
                        None => {
                            let Err(PublishError::Refused(refusal)) = outcome else { panic!("{outcome:?}") };
                            assert_eq!(refusal.reason, Reason::TopicNotFound);
                        }
                    }
                }
                scenario.finish(&consuming).unwrap();
                let expected: Vec<u64> = (0..COUNT).filter(|at| at % 4 != 2).collect();
                assert_eq!(
                    *seen.first.borrow(),
                    expected,
                    "the publisher's order must be preserved across topics"
                );
            },
        );
    });
}

/// Publishes the lines as a named producer, with line numbers as sequence numbers. Returns the outcome of each line.
async fn ingest(
    client: Client,
    lines: std::ops::RangeInclusive<u64>,
) -> Result<Vec<Result<u64, PublishError>>, CallError> {
    let options = ProducerOptions { timeout: Duration::from_secs(60), ..ProducerOptions::default() };
    let producer = client.producer("p", options).await?;
    let mut answers = Vec::new();
    for line in lines {
        let answer = producer.publish_at(line, "t", [Message::new(line.to_le_bytes().to_vec())]).await;
        answers.push(answer.map(|receipt| receipt.offset));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(answers)
}

#[test]
fn rule_8_reopened_producer_resumes_and_fences_the_old_one_despite_crashes() {
    let _core = one_core();
    Scenario::run(
        1,
        |_| {},
        |scenario| {
            scenario.run_client(async |client: Client| client.create_topic("t", retain_all()).await).unwrap();
            let group = GroupId::new(1);
            // The first instance is cut off with its node, and reconnects after a second instance has opened the
            // producer.
            let isolated = scenario.leader(group).unwrap();
            let former = scenario.spawn(Some(isolated), |client| ingest(client, 1..=200));
            scenario.advance(Duration::from_secs(1));
            scenario.set_isolated(isolated, true);
            scenario.advance(Duration::from_secs(3));
            let others = scenario.spawn(None, |client| ingest(client, 1..=300));
            scenario.advance(Duration::from_secs(1));
            scenario.set_isolated(isolated, false);
            let answers = scenario.finish(&former).unwrap();
            let stored = answers.iter().take_while(|answer| answer.is_ok()).count();
            assert!(stored > 10 && stored < 200, "{stored}");
            // The publish that was in flight may have an unknown outcome. All later ones are refused.
            let fenced = |answer: &Result<u64, PublishError>| matches!(answer, Err(PublishError::Refused(refusal)) if refusal.reason == Reason::ProducerFenced);
            assert!(fenced(&answers[stored]) || answers[stored] == Err(PublishError::OutcomeUnknown));
            assert!(answers[stored + 1..].iter().all(fenced), "{:?}", answers.last());
            // Kill the leader while the second instance publishes, and all nodes before the third instance starts.
            let dead = scenario.leader(group).unwrap();
            scenario.kill(dead);
            let answers = scenario.finish(&others).unwrap();
            scenario.start(dead);
            scenario.wait_until(|scenario| scenario.is_ready(dead));
            assert_eq!(
                answers,
                (0..300).map(Ok).collect::<Vec<_>>(),
                "each line has the offset of its first receipt"
            );
            (1..=3).for_each(|node| scenario.kill(node));
            (1..=3).for_each(|node| scenario.start(node));
            let answers = scenario.run_client(|client| ingest(client, 250..=310)).unwrap();
            assert_eq!(answers, (249..310).map(Ok).collect::<Vec<_>>());
            let producer =
                scenario.run_client(async |client: Client| client.describe_producer("p").await).unwrap();
            assert_eq!((producer.epoch, producer.last_sequence), (3, 310));
            let read = scenario.run_client(async |client: Client| {
                let mut reader = client.read("t", ReadOptions { linearizable: true, ..Default::default() });
                let mut lines = Vec::new();
                while let Some(message) = reader.next().await {
                    lines.push(u64::from_le_bytes(message.unwrap().message.payload[..].try_into().unwrap()));
                }
                lines
            });
            assert_eq!(read, (1..=310).collect::<Vec<_>>());
        },
    );
}

/// Replies to `count` requests, echoing their payloads.
async fn echo_requests(client: Client, count: usize) -> Result<(), ConsumeError> {
    let mut consumer = client.consume("s", ConsumerOptions::default()).await?;
    for _ in 0..count {
        let Some(delivery) = consumer.next().await.transpose()? else { break };
        let content = delivery.message.payload.clone();
        delivery.reply(Message::new(content)).await.unwrap();
        drop(delivery.ack());
    }
    consumer.close().await;
    Ok(())
}

#[test]
fn reply_is_routed_through_any_node_and_refused_after_the_requester_left() {
    let _core = one_core();
    Scenario::run(
        1,
        |_| {},
        |scenario| {
            scenario
                .run_client(async |client: Client| {
                    client.create_topic("t", Settings::new()).await?;
                    client.create_queue("s", Settings::new(), &[("t", "#")]).await
                })
                .unwrap();
            // Vary the node of the requester and the node to which the reply is sent.
            for (requester_node, replier_node) in [(1, 1), (1, 2), (2, 3), (3, 1)] {
                let answering = scenario.spawn(Some(replier_node), |client| echo_requests(client, 20));
                let asking = scenario.spawn(Some(requester_node), async |client: Client| {
                    let ask = |number: u32| {
                        let request = Message::new(number.to_string());
                        let client = &client;
                        async move { client.request("t", request, Duration::from_secs(5)).await }
                    };
                    join_all((0..20).map(ask)).await
                });
                let replies = scenario.finish(&asking);
                let replies = replies.into_iter().map(|reply| reply.unwrap().payload);
                let expected: Vec<String> = (0..20).map(|number| number.to_string()).collect();
                assert_eq!(replies.collect::<Vec<_>>(), expected);
                scenario.finish(&answering).unwrap();
            }
            // The requester times out and disconnects before its request is consumed.
            let late = scenario.run_client(async |client: Client| {
                let late = client.request("t", Message::new("late"), Duration::from_secs(1)).await;

                // A simulated host stops with this task, and could not detach afterwards.
                drop(client);
                tokio::time::sleep(Duration::from_secs(1)).await;
                late
            });
            assert!(matches!(late, Err(RequestError::TimedOut { stored: true, .. })), "{late:?}");
            let refused = scenario.run_client(async |client: Client| {
                let mut consumer = client.consume("s", ConsumerOptions::default()).await.unwrap();
                let delivery = consumer.next().await.unwrap().unwrap();
                drop(delivery.ack());
                delivery.reply(Message::new("too late")).await
            });
            assert!(
                matches!(refused, Err(PublishError::Refused(refusal)) if refusal.reason == Reason::Unroutable)
            );
        },
    );
}

/// Creates a topic and a queue that allows only one attempt per message.
async fn create_single_attempt_queue(client: Client, consumer_timeout_ms: u64) -> Result<(), CallError> {
    client.create_topic("t", Settings::new()).await?;
    let config =
        Settings::new().delivery_limit(0).consumer_timeout(Duration::from_millis(consumer_timeout_ms));
    client.create_queue("s", config, &[("t", "#")]).await
}

#[test]
fn messages_beyond_messages_max_use_no_attempt() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario.run_client(|client| create_single_attempt_queue(client, 2_000)).unwrap();
        // The consumer receives all three messages before it settles any. It then acks the first in a commit, works on
        // the second for longer than a lease, and never settles the third.
        let taking = scenario.spawn(None, async |client: Client| {
            let options = ConsumerOptions { messages_max: 3, ..ConsumerOptions::default() };
            let mut consumer = client.consume("s", options).await.unwrap();
            let mut taken = Vec::new();
            for _ in 0..3 {
                taken.push(consumer.next().await.unwrap().unwrap());
            }
            let publisher = client.publisher(PublisherOptions::default());
            publisher.commit(Commit::new().ack(&taken[0])).await.unwrap();
            for _ in 0..6 {
                tokio::time::sleep(Duration::from_secs(1)).await;
                taken[1].extend().await.unwrap();
            }
            taken[1].ack().await.unwrap();
            assert!(consumer.next().await.is_none(), "the consumer must end after messages_max");
        });
        scenario.advance(Duration::from_millis(500));
        scenario.run_client(|client| publish(client, 4)).unwrap();
        scenario.finish(&taking);
        let left = scenario.run_client(async |client: Client| {
            let mut consumer = client.consume("s", ConsumerOptions::default()).await.unwrap();
            // The lease of the third has expired, so it is a dead letter.
            let delivery = consumer.next().await.unwrap().unwrap();
            (delivery.offset, delivery.attempt)
        });
        assert_eq!(left, (3, 1));
    };
    first_seeds(3).for_each(|seed| Scenario::run(seed, |_| {}, script));
}

#[test]
fn killed_leader_is_replaced_before_its_lease_expires() {
    let _core = one_core();
    let long = |config: &mut quorate_node::Config| {
        config.consensus.election_timeout_max = Duration::from_secs(30);
    };
    Scenario::run(1, long, |scenario| {
        let group = GroupId::new(1);
        scenario.run_client(async |client: Client| client.create_topic("t", Settings::new()).await).unwrap();
        for _ in 0..3 {
            let leader = scenario.leader(group).unwrap();
            scenario.kill(leader);
            // The simulated network does not report a crash to the peers. They detect it with a keepalive.
            scenario.advance(Duration::from_secs(3));
            assert!(scenario.leader(group).is_some_and(|next| next != leader));
            scenario.run_client(|client| publish(client, 10)).unwrap();
            scenario.start(leader);
            scenario.wait_until(|scenario| scenario.is_ready(leader));
        }
    });
}

#[test]
fn follower_with_the_longest_log_replaces_a_killed_leader_without_waiting_for_its_turn() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        let group = GroupId::new(1);
        scenario.run_client(async |client: Client| client.create_topic("t", Settings::new()).await).unwrap();
        scenario.advance(Duration::from_secs(1));
        let leader = scenario.leader(group).unwrap();
        let followers: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();

        scenario.hold(leader, followers[0]);
        let publishing = scenario.spawn(Some(leader), |client| publish(client, 1));
        scenario.finish(&publishing).unwrap();
        scenario.kill(leader);
        let killed_at = scenario.now();

        scenario.wait_until(|scenario| scenario.leads(followers[1], group));
        let pause = scenario.now() - killed_at;
        assert!(pause < Duration::from_millis(100), "it took {pause:?}");
    };

    Scenario::run(1, |_| {}, script);
}

#[test]
fn killed_leader_is_replaced_during_a_dns_outage() {
    let _core = one_core();
    Scenario::run(
        1,
        |_| {},
        |scenario| {
            let group = GroupId::new(1);
            scenario
                .run_client(async |client: Client| client.create_topic("t", Settings::new()).await)
                .unwrap();
            let leader = scenario.leader(group).unwrap();
            scenario.set_names_resolve(false);
            scenario.kill(leader);
            let died = scenario.now();
            scenario.wait_until(|scenario| scenario.leader(group).is_some_and(|next| next != leader));
            assert!(scenario.now() - died < Duration::from_secs(5), "it took {:?}", scenario.now() - died);
            scenario.set_names_resolve(true);
            scenario.run_client(|client| publish(client, 10)).unwrap();
        },
    );
}

/// If a follower with the newest log asks for votes too early or cannot reach the others, it retries soon instead of
/// waiting for another leader lease.
#[test]
fn failed_candidate_retries_soon_when_the_leader_hangs() {
    let _core = one_core();
    let lease = Duration::from_secs(10);
    let long = move |config: &mut quorate_node::Config| config.consensus.election_timeout_max = lease;
    Scenario::run(1, long, move |scenario| {
        let group = GroupId::new(1);
        scenario.run_client(|client| async move { client.create_topic("t", Settings::new()).await }).unwrap();
        let leader = scenario.leader(group).unwrap();
        let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
        others.iter().for_each(|other| scenario.hold(leader, *other));
        scenario.set_partitioned(others[0], others[1], true);
        // When the leader lease expires, the vote requests get no response.
        scenario.advance(lease + Duration::from_secs(2));
        scenario.set_partitioned(others[0], others[1], false);
        let repaired_at = scenario.now();
        scenario.wait_until(|scenario| others.iter().any(|other| scenario.leads(*other, group)));
        let leaderless_for = scenario.now() - repaired_at;
        assert!(leaderless_for < lease / 2, "no leader for another {leaderless_for:?}");
        others.iter().for_each(|other| scenario.release(leader, *other));
    });
}

#[test]
fn consumer_on_a_lagging_node_gets_no_lease_until_the_node_can_deliver() {
    let _core = one_core();
    const COUNT: u32 = 400;
    let script = |scenario: &mut Scenario| {
        scenario.run_client(|client| create_single_attempt_queue(client, 1_000)).unwrap();
        let leader = scenario.leader(GroupId::new(1)).unwrap();
        let behind = (1..=3).find(|node| *node != leader).unwrap();
        scenario.kill(behind);
        scenario.run_client(|client| publish(client, COUNT)).unwrap();
        scenario.set_store_latency(behind, Duration::from_secs(2));
        scenario.start(behind);
        let consuming = scenario.spawn(Some(behind), async |client: Client| {
            // Attaching times out until the node has started.
            let mut consumer = loop {
                match client.consume("s", ConsumerOptions::default()).await {
                    Err(ConsumeError::TimedOut { .. }) => {}
                    attached => break attached?,
                }
            };
            for _ in 0..COUNT {
                let delivery = consumer.next().await.unwrap()?;
                drop(delivery.ack());
            }
            Ok::<_, ConsumeError>(())
        });
        scenario.finish(&consuming).unwrap();
    };
    first_seeds(3).for_each(|seed| Scenario::run(seed, |_| {}, script));
}
