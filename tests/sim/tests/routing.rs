//! Scenarios for forwarding between topics, header bindings and mandatory publishes, with and without a leader failure.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::one_core;
use quorate_client::{
    CallError, Client, ConsumeError, ConsumerOptions, Headers, Message, PublishError, PublisherOptions,
    Reason, Settings, Start, v1,
};
use quorate_sim::Scenario;
use quorate_types::GroupId;
use std::collections::BTreeSet;
use std::time::Duration;

const ALL: u64 = 3_000;

/// Every second message is marked, and every third has the routing key `third`.
fn message(number: u64) -> Message {
    let message = Message::new(number.to_le_bytes().to_vec());
    let message = if number.is_multiple_of(2) { message.header("mark", "x") } else { message };
    if number.is_multiple_of(3) { message.routing_key("third") } else { message.routing_key("other") }
}

async fn publish(client: Client, topic: &'static str, count: u64) -> Result<(), PublishError> {
    let publisher = client.publisher(PublisherOptions::default());
    for number in 0..count {
        drop(publisher.send(topic, message(number)).await?);
        if number % 50 == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    publisher.flush().await;
    Ok(())
}

/// Consumes until `count` different messages have arrived. Returns the number of each, in the order of their first arrival, and the
/// offset at which a forwarded message was published.
///
/// A message may arrive again, or for the first time, as a later attempt: its consumer's node may have died before it was sent.
async fn consume_numbers(
    client: Client,
    queue: &'static str,
    count: usize,
) -> Result<Vec<(u64, Option<u64>)>, ConsumeError> {
    let mut consumer = client.consume(queue, ConsumerOptions::default()).await?;
    let (mut got, mut seen) = (Vec::new(), BTreeSet::new());
    while got.len() < count {
        let Some(delivery) = consumer.next().await.transpose()? else { break };
        let number = u64::from_le_bytes(delivery.message.payload[..].try_into().unwrap());
        if seen.insert(number) {
            let mut headers = delivery.message.headers.iter();
            let origin = headers.find(|(name, _)| name == "quorate-origin-offset");
            let origin = origin.map(|(_, offset)| std::str::from_utf8(offset).unwrap().parse().unwrap());
            got.push((number, origin));
        } else {
            assert!(delivery.attempt > 1, "message {number} arrived twice as its first attempt");
        }
        drop(delivery.ack());
    }
    consumer.close().await;
    Ok(got)
}

#[test]
fn header_binding_delivers_once_and_in_order_across_failover() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario
            .run_client(async |client: Client| {
                client.create_topic("t", Settings::new()).await?;
                client.create_queue("s", Settings::new(), &[]).await?;
                let wanted = Headers::all([("mark", "x")]);
                client.bind_headers("t", "s", ("#", &wanted), Start::Latest).await?;
                client.bind("t", "s", "third").await
            })
            .unwrap();
        let publishing = scenario.spawn(None, |client| publish(client, "t", ALL));
        let wanted: Vec<(u64, Option<u64>)> =
            (0..ALL).filter(|n| n.is_multiple_of(2) || n.is_multiple_of(3)).map(|n| (n, None)).collect();
        let count = wanted.len();
        let consuming = scenario.spawn(None, move |client| consume_numbers(client, "s", count));

        scenario.advance(Duration::from_millis(150));
        assert!(!publishing.is_done());
        let leader = scenario.leader(GroupId::new(1)).unwrap();
        scenario.kill(leader);
        assert_eq!(scenario.finish(&consuming).unwrap(), wanted);
        scenario.finish(&publishing).unwrap();
    };
    Scenario::run(1, |_| {}, script);
}

#[test]
fn forwarded_messages_arrive_once_and_in_order_across_failover() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario
            .run_client(async |client: Client| {
                for topic in ["rest", "bottom", "t"] {
                    client.create_topic(topic, Settings::new()).await?;
                }
                let between = Settings::new().alternate_exchange("rest");
                client.create_topic("between", between).await?;
                // Every third message reaches `bottom` by two paths.
                for (from, to, filter) in
                    [("t", "between", "#"), ("t", "bottom", "third"), ("between", "bottom", "third")]
                {
                    client.bind_topic(from, to, filter).await?;
                }
                client.bind_topic("bottom", "t", "#").await?;
                for (name, topic) in [("b", "bottom"), ("r", "rest")] {
                    let config = Settings::new();
                    client.create_queue(name, config, &[(topic, "#")]).await?;
                }
                Ok::<_, CallError>(())
            })
            .unwrap();
        let publishing = scenario.spawn(None, |client| publish(client, "t", ALL));
        scenario.advance(Duration::from_millis(150));
        let leader = scenario.leader(GroupId::new(1)).unwrap();
        scenario.kill(leader);
        let (thirds, others): (Vec<u64>, Vec<u64>) = (0..ALL).partition(|n| n.is_multiple_of(3));
        for (name, numbered) in [("b", thirds), ("r", others)] {
            let count = numbered.len();
            let got = scenario.run_client(move |client| consume_numbers(client, name, count)).unwrap();
            // Nothing else was published to the first topic, so the offset there is the number.
            assert_eq!(got, numbered.into_iter().map(|n| (n, Some(n))).collect::<Vec<_>>(), "{name}");
        }
        scenario.finish(&publishing).unwrap();
    };
    Scenario::run(2, |_| {}, script);
}

/// Returns the mean time from publish to delivery, for messages sent one at a time.
async fn mean_latency(client: Client, queue: &'static str, count: u32) -> Duration {
    let mut consumer = client.consume(queue, ConsumerOptions::default()).await.unwrap();
    let publisher = client.publisher(PublisherOptions::default());
    let mut total = Duration::ZERO;
    for _ in 0..count {
        let started = tokio::time::Instant::now();
        drop(publisher.send("t", message(0)).await.unwrap());
        drop(consumer.next().await.unwrap().unwrap().ack());
        total += started.elapsed();
        // Pause, so that any task that only polls periodically is asleep when the next message arrives.
        tokio::time::sleep(Duration::from_millis(7)).await;
    }
    consumer.close().await;
    total / count
}

#[test]
fn header_binding_adds_only_one_log_entry_of_latency() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario
            .run_client(async |client: Client| {
                client.create_topic("t", Settings::new()).await?;
                client.create_queue("plain", Settings::new(), &[("t", "#")]).await
            })
            .unwrap();
        let plain = scenario.run_client(|client| mean_latency(client, "plain", 30));
        // Create this queue only now, so that it has no backlog from the first measurement.
        scenario
            .run_client(async |client: Client| {
                client.create_queue("s", Settings::new(), &[]).await?;
                let wanted = Headers::any([("mark", "x"), ("other", "y")]);
                client.bind_headers("t", "s", ("#", &wanted), Start::Latest).await
            })
            .unwrap();
        let by_headers = scenario.run_client(|client| mean_latency(client, "s", 30));
        assert!(by_headers > plain, "{plain:?}, {by_headers:?}");
        assert!(by_headers < 2 * plain + Duration::from_millis(10), "{plain:?}, {by_headers:?}");
        println!("plain {plain:?}, by headers {by_headers:?}");
    };
    Scenario::run(3, |_| {}, script);
}

#[test]
fn unroutable_mandatory_message_is_refused_alone_but_fails_its_whole_commit() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario
            .run_client(async |client: Client| {
                client.create_topic("t", Settings::new()).await.unwrap();
                let config = Settings::new();
                client.create_queue("s", config, &[("t", "third")]).await.unwrap();
                let options = PublisherOptions { mandatory: true, ..PublisherOptions::default() };
                let publisher = client.publisher(options);
                let mut confirmations = Vec::new();
                for number in 0..30 {
                    confirmations.push(publisher.send("t", message(number)).await.unwrap());
                }
                for (number, confirmation) in (0_u64..).zip(confirmations) {
                    let refused = confirmation.await.err().map(|error| match error {
                        PublishError::Refused(refusal) => Some(refusal.reason),
                        _ => None,
                    });
                    let expected = (!number.is_multiple_of(3)).then_some(Some(Reason::Unroutable));
                    assert_eq!(refused, expected, "{number}");
                }
                let commit = |second| {
                    quorate_client::Commit::new().publish("t", message(0)).publish("t", message(second))
                };
                assert!(publisher.commit(commit(1)).await.is_err());
                assert_eq!(publisher.commit(commit(3)).await.unwrap()[0].offset, 10);
                Ok::<_, CallError>(())
            })
            .unwrap();
    };
    Scenario::run(4, |_| {}, script);
}

#[test]
fn mandatory_message_with_unmatched_headers_is_refused() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario.run_client(async |client: Client| {
            let wanted = Headers::all([("mark", "x")]);
            client.create_topic("t", Settings::new()).await.unwrap();
            client.create_queue("s", Settings::new(), &[]).await.unwrap();
            client.bind_headers("t", "s", ("#", &wanted), Start::Latest).await.unwrap();

            let publisher = client.publisher(PublisherOptions { mandatory: true, ..PublisherOptions::default() });
            let mut confirmations = Vec::new();
            for number in 0..10 {
                confirmations.push(publisher.send("t", message(number)).await.unwrap());
            }

            for (number, confirmation) in (0_u64..).zip(confirmations) {
                let outcome = confirmation.await;
                let is_refused =
                    matches!(&outcome, Err(PublishError::Refused(refusal)) if refusal.reason == Reason::Unroutable);
                assert_eq!(is_refused, !number.is_multiple_of(2), "{number}: {outcome:?}");
            }
        });
    };
    Scenario::run(4, |_| {}, script);
}

#[track_caller]
fn assert_refused(result: Result<(), CallError>, reason: Reason) {
    assert!(matches!(&result, Err(CallError::Refused(refusal)) if refusal.reason == reason), "{result:?}");
}

#[test]
fn services_refuse_missing_targets_and_protect_targets_in_use() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario.run_client(async |client: Client| {
            let topic = Settings::new().alternate_exchange("rest");
            let worker = Settings::new().dead_letter_exchange("rest");
            assert_refused(client.create_topic("t", topic.clone()).await, Reason::TopicNotFound);

            client.create_topic("rest", Settings::new()).await.unwrap();
            client.create_topic("t", topic).await.unwrap();
            assert_refused(client.delete_topic("rest").await, Reason::TopicInUse);

            client.create_queue("s", worker, &[("t", "#")]).await.unwrap();
            assert_refused(client.delete_topic_if_unused("t").await, Reason::TopicHasBindings);
            client.delete_topic("t").await.unwrap();
            assert_refused(client.delete_topic("rest").await, Reason::TopicInUse);
        });
    };
    Scenario::run(4, |_| {}, script);
}

#[test]
fn message_of_an_unused_topic_is_delivered_with_its_name_after_the_topic_is_deleted() {
    const TOPIC: &str = "Shop.Events:Paid / ü";
    const QUEUE: &str = "celery@host.celery.pidbox";

    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario.run_client(async |client: Client| {
            let config = Settings::new().auto_delete(true);
            let binding = v1::Binding {
                topic: TOPIC.to_owned(),
                queue: QUEUE.to_owned(),
                filter: "a*".to_owned(),
                filter_kind: v1::FilterKind::Exact.into(),
                headers: None,
                arguments: String::new(),
            };
            client.create_topic(TOPIC, config).await.unwrap();
            client.create_queue(QUEUE, Settings::new(), &[]).await.unwrap();
            client.add_binding(binding.clone(), Start::Latest).await.unwrap();
            assert_eq!(client.describe_topic(TOPIC).await.unwrap().bindings, std::slice::from_ref(&binding));

            let publisher = client.publisher(PublisherOptions::default());
            publisher.publish(TOPIC, Message::new("paid").routing_key("a*")).await.unwrap();
            client.remove_binding(binding).await.unwrap();
            assert_refused(client.describe_topic(TOPIC).await.map(drop), Reason::TopicNotFound);

            let mut consumer = client.consume(QUEUE, ConsumerOptions::default()).await.unwrap();
            let delivery = consumer.next().await.unwrap().unwrap();
            assert_eq!(&*delivery.topic, TOPIC);
            delivery.ack().await.unwrap();
        });
    };
    Scenario::run(5, |_| {}, script);
}
