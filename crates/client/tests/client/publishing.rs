//! Tests for a publisher's guarantees when connections fail.

use crate::fake::{FakeNode, Fault};
use crate::proxy::{Proxy, client_through};
use futures::future::join_all;
use quorate_client::{Client, ClientOptions, Commit, Message, PublishError, PublisherOptions, Reason};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

fn client_of(fakes: &[&FakeNode]) -> Client {
    let proxies = Vec::from_iter(fakes.iter().map(|fake| Proxy::of(fake)));

    client_through(
        &proxies,
        ClientOptions { attempt_timeout: Duration::from_millis(500), ..Default::default() },
    )
}

fn payload(number: u32) -> Message {
    Message::new(number.to_be_bytes().to_vec())
}

fn payloads(count: u32) -> Vec<Vec<u8>> {
    (0..count).map(|n| n.to_be_bytes().to_vec()).collect()
}

async fn publish_all(client: &Client, count: u32) -> Vec<Result<u64, PublishError>> {
    let publisher = client.publisher(PublisherOptions::default());
    let mut confirmations = Vec::new();
    for number in 0..count {
        confirmations.push(publisher.send("t", payload(number)).await.unwrap());
    }
    join_all(confirmations).await.into_iter().map(|c| c.map(|r| r.offset)).collect()
}

#[tokio::test(start_paused = true)]
async fn resent_messages_are_stored_once_and_in_order() {
    let fake = FakeNode::default();
    fake.state().faults.extend([Fault::ApplyAndDisconnect, Fault::Disconnect, Fault::ApplyAndDisconnect]);
    let client = client_of(&[&fake]);
    let outcomes = publish_all(&client, 5_000).await;
    let offsets: Vec<u64> = outcomes.into_iter().map(Result::unwrap).collect();
    assert_eq!(offsets, (0..5_000).collect::<Vec<_>>());
    let state = fake.state();
    assert_eq!(state.stored, payloads(5_000));
    assert!(state.streams >= 4, "three streams were broken");
    let firsts = state.requests.iter().filter(|r| r.1 == 1).count();
    assert!(firsts >= 2, "the first request was resent with its original number");
    assert!(state.requests.iter().all(|r| r.0 == 1), "all in one session");
}

#[tokio::test(start_paused = true)]
async fn waiting_messages_share_requests() {
    let fake = FakeNode::default();
    let client = client_of(&[&fake]);
    publish_all(&client, 4_000).await;
    let requests = fake.state().requests.len();
    assert!(requests < 400, "{requests} requests for 4,000 messages");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_is_confirmed_after_its_publisher_is_dropped() {
    let fake = FakeNode::default();
    let client = client_of(&[&fake]);
    for number in 0..1_000 {
        let sent = client.publisher(PublisherOptions::default()).send("a", Message::new("x")).await.unwrap();
        assert!(sent.await.is_ok(), "message {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn messages_to_alternating_topics_are_batched_in_order() {
    let fake = FakeNode::default();
    fake.state().faults.extend([
        Fault::ApplyAndDisconnect,
        Fault::Disconnect,
        Fault::Error(Reason::NotLeader),
        Fault::ApplyAndDisconnect,
    ]);
    fake.state().unknown_topic = "unknown";
    let client = client_of(&[&fake]);
    let publisher = client.publisher(PublisherOptions::default());
    let mut confirmations = Vec::new();
    for number in 0..3_000 {
        let topic = ["a", "b", "unknown", "b"][number as usize % 4];
        confirmations.push(publisher.send(topic, payload(number)).await.unwrap());
    }
    let outcomes = join_all(confirmations).await;
    let mut next = 0;
    for (at, outcome) in outcomes.into_iter().enumerate() {
        match outcome {
            Err(PublishError::Refused(refusal)) if at % 4 == 2 => {
                assert_eq!(refusal.reason, Reason::TopicNotFound);
            }
            outcome => {
                assert_eq!(outcome.map(|receipt| (receipt.offset, receipt.count)), Ok((next, 1)), "{at}");
                next += 1;
            }
        }
    }
    let state = fake.state();
    let expected = (0..3_000u32).filter(|n| n % 4 != 2).map(|n| n.to_be_bytes().to_vec());
    assert_eq!(state.stored, expected.collect::<Vec<_>>());
    assert!(state.requests.len() < 300, "{} requests for 3,000 messages", state.requests.len());
}

#[tokio::test(start_paused = true)]
async fn retryable_error_resends_all_unconfirmed_messages() {
    let fake = FakeNode::default();
    fake.state().faults.extend([Fault::Error(Reason::NoQuorum), Fault::Error(Reason::NotLeader)]);
    let client = client_of(&[&fake]);
    assert!(publish_all(&client, 100).await.iter().all(Result::is_ok));
    assert_eq!(fake.state().stored, payloads(100));
}

#[tokio::test(start_paused = true)]
async fn refusal_is_reported_with_its_reason() {
    let fake = FakeNode::default();
    fake.state().faults.push_back(Fault::Error(Reason::TopicNotFound));
    let client = client_of(&[&fake]);
    let publisher = client.publisher(PublisherOptions::default());
    let Err(PublishError::Refused(refusal)) = publisher.publish("t", payload(0)).await else {
        panic!("not refused")
    };
    assert_eq!(refusal.reason, Reason::TopicNotFound);
    for (topic, routing_key) in [("no\ntopic", "ok"), ("t", "line\nbreak")] {
        let sent = publisher.send(topic, payload(0).routing_key(routing_key)).await;
        assert!(matches!(sent, Err(PublishError::Refused(r)) if r.reason == Reason::InvalidArgument));
    }
}

#[tokio::test(start_paused = true)]
async fn session_loss_fails_only_possibly_stored_messages() {
    let fake = FakeNode::default();
    let client = client_of(&[&fake]);
    let publisher = client.publisher(PublisherOptions::default());
    publisher.publish("t", payload(0)).await.unwrap();
    // The session expires between two messages. The second is certainly not stored, so it is resent in a new session.
    fake.state().sessions.clear();
    publisher.publish("t", payload(1)).await.unwrap();
    // The session expires after a request was applied and its response was lost.
    fake.state().faults.extend([Fault::ApplyAndDisconnect, Fault::Error(Reason::SessionNotFound)]);
    let lost = publisher.publish("t", payload(2)).await;
    assert_eq!(lost, Err(PublishError::OutcomeUnknown));
    publisher.publish("t", payload(3)).await.unwrap();
    assert_eq!(fake.state().stored, payloads(4));
}

#[tokio::test(start_paused = true)]
async fn timeout_reports_whether_the_message_was_sent() {
    let fake = FakeNode::default();
    fake.state().faults.extend([Fault::DropResponse; 100]);
    let client = client_of(&[&fake]);
    let timeout = Duration::from_secs(1);
    let publisher = client.publisher(PublisherOptions { timeout, ..Default::default() });
    let silent = publisher.publish("t", payload(0)).await;
    assert!(matches!(silent, Err(PublishError::TimedOut { after, .. }) if after == timeout), "{silent:?}");

    let unreachable = Client::new(&["127.0.0.1:1"], ClientOptions::default()).unwrap();
    let publisher = unreachable.publisher(PublisherOptions { timeout, ..Default::default() });
    assert_eq!(
        publisher.publish("t", payload(0)).await,
        Err(PublishError::NotSent { after: timeout, last: None })
    );
}

#[tokio::test(start_paused = true)]
async fn publish_times_out_while_the_window_is_full() {
    let fake = FakeNode::default();
    fake.state().faults.extend([Fault::DropResponse; 100]);
    let client = client_of(&[&fake]);
    let timeout = Duration::from_secs(1);
    let options = PublisherOptions { timeout, window_messages: 1, ..Default::default() };
    let publisher = client.publisher(options);
    let silent = publisher.publish("t", payload(0)).await;
    assert!(matches!(silent, Err(PublishError::TimedOut { after, .. }) if after == timeout), "{silent:?}");
    let second = tokio::time::timeout(Duration::from_secs(10), publisher.publish("t", payload(1))).await;
    assert_eq!(second.unwrap(), Err(PublishError::NotSent { after: timeout, last: None }));
    assert!(fake.state().stored.len() <= 1, "a message reported as not sent must not be stored");
}

#[tokio::test(start_paused = true)]
async fn commit_larger_than_the_window_does_not_enlarge_it() {
    let fake = FakeNode::default();
    let client = client_of(&[&fake]);
    let options = PublisherOptions {
        window_messages: 2,
        timeout: Duration::from_millis(300),
        ..PublisherOptions::default()
    };
    let publisher = client.publisher(options);
    let commit = (0..5).fold(Commit::new(), |commit, number| commit.publish("t", payload(number)));
    publisher.commit(commit).await.unwrap();
    fake.state().faults.extend([Fault::DropResponse; 8]);
    let sent = [publisher.send("t", payload(5)).await, publisher.send("t", payload(6)).await];
    assert!(sent.iter().all(Result::is_ok));
    let beyond = publisher.send("t", payload(7)).await.map(drop);
    assert!(
        matches!(beyond, Err(PublishError::NotSent { .. })),
        "a third message must not fit into a window of two: {beyond:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn timeout_includes_the_last_error() {
    let fake = FakeNode::default();
    fake.state().faults.extend([Fault::Error(Reason::DiskLow); 100]);
    let client = client_of(&[&fake]);
    let publisher =
        client.publisher(PublisherOptions { timeout: Duration::from_millis(500), ..Default::default() });
    let Err(error) = publisher.publish("t", payload(0)).await else { panic!("the publish should fail") };
    assert!(error.to_string().contains("DISK_LOW"), "{error}");
    let PublishError::TimedOut { last: Some(last), .. } = error else { panic!("{error:?}") };
    assert_eq!(last.reason, Reason::DiskLow);
}

#[tokio::test(start_paused = true)]
async fn unanswered_messages_are_resent_on_a_new_stream() {
    let silent = FakeNode::default();
    silent.state().faults.extend([Fault::DropResponse; 3]);
    let client = client_of(&[&silent]);
    assert!(publish_all(&client, 10).await.iter().all(Result::is_ok));
    assert_eq!(silent.state().stored, payloads(10));
    assert!(silent.state().streams > 1);
}

#[tokio::test(start_paused = true)]
async fn hung_node_causes_failover_but_slow_node_does_not() {
    let fake = FakeNode::default();
    let proxy = Proxy::of(&fake);
    let ping_timeout = Duration::from_millis(300);
    let options = ClientOptions { ping_timeout, ..Default::default() };
    let attempt_timeout = options.attempt_timeout;
    let client = client_through(&[proxy.clone(), Proxy::of(&fake)], options);
    let publisher = client.publisher(PublisherOptions::default());
    fake.state().faults.push_back(Fault::DelayResponse);
    publisher.publish("t", payload(0)).await.unwrap();
    assert_eq!(fake.state().streams, 1, "a slow node passes the health check");
    proxy.pause();
    let paused = Instant::now();
    publisher.publish("t", payload(1)).await.unwrap();
    assert!(paused.elapsed() < attempt_timeout / 2, "failed over after {:?}", paused.elapsed());
    assert_eq!(fake.state().stored, payloads(2));
}

#[tokio::test(start_paused = true)]
async fn node_at_its_connection_limit_is_not_considered_hung() {
    let fake = FakeNode::default();
    let proxy = Proxy::of(&fake);
    let client = client_through(std::slice::from_ref(&proxy), ClientOptions::default());
    let publisher = client.publisher(PublisherOptions::default());
    publisher.publish("t", payload(0)).await.unwrap();
    proxy.refuse_connections();
    fake.state().faults.push_back(Fault::DelayResponse);
    publisher.publish("t", payload(1)).await.unwrap();
    assert_eq!(fake.state().streams, 1, "the existing stream is still in use");
}

#[tokio::test(start_paused = true)]
async fn partly_queued_batch_reports_only_the_rest_as_not_sent() {
    let fake = FakeNode::default();
    fake.state().faults.extend([Fault::DropResponse; 100]);
    let client = client_of(&[&fake]);
    let timeout = Duration::from_secs(1);
    let options = PublisherOptions { timeout, window_messages: 2, ..Default::default() };
    let sent = client.publisher(options).send_batch("t", (0..4).map(payload)).await.unwrap();
    let result = join_all(sent.into_parts()).await;
    let is_not_sent: Vec<_> = result.iter().map(|t| matches!(t, Err(PublishError::NotSent { .. }))).collect();
    assert_eq!(is_not_sent, [false, true], "{result:?}");
    assert_eq!(fake.state().stored, payloads(2));
}

#[tokio::test(start_paused = true)]
async fn flush_does_not_wait_for_later_or_timed_out_messages() {
    let fake = FakeNode::default();
    let client = client_of(&[&fake]);
    let timeout = Duration::from_secs(1);
    let publisher = client.publisher(PublisherOptions { timeout, ..Default::default() });
    let (other, stop) = (publisher.clone(), Arc::new(AtomicBool::new(false)));
    let stopped = Arc::clone(&stop);
    let publishing = tokio::spawn(async move {
        while !stopped.load(Ordering::Relaxed) {
            drop(other.send("t", payload(0)).await);
        }
    });
    let soon = Duration::from_secs(10);
    tokio::time::timeout(soon, publisher.flush()).await.expect("flush must not wait for later messages");
    stop.store(true, Ordering::Relaxed);
    publishing.await.unwrap();
    publisher.flush().await;
    fake.state().faults.extend([Fault::DropResponse; 100]);
    let sent = publisher.send("t", payload(1)).await.unwrap();
    tokio::time::timeout(soon, publisher.flush()).await.expect("flush must end when the message times out");
    assert!(matches!(sent.await, Err(PublishError::TimedOut { .. })));
}

#[tokio::test(start_paused = true)]
async fn large_message_times_out_even_if_no_stream_opens() {
    let fake = FakeNode::default();
    let proxy = Proxy::of(&fake);
    let client = client_through(std::slice::from_ref(&proxy), ClientOptions::default());
    let after = Duration::from_secs(2);
    let publisher = client.publisher(PublisherOptions { timeout: after, ..Default::default() });
    publisher.publish("t", payload(0)).await.unwrap();
    proxy.pause();
    let began = Instant::now();
    let result = publisher.publish("t", Message::new(vec![7_u8; 1 << 20])).await;
    assert!(matches!(result, Err(PublishError::TimedOut { .. })), "{result:?}");
    assert!(began.elapsed() < 2 * after, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn large_message_on_a_slow_link_is_sent_once() {
    let fake = FakeNode::default();
    let proxy = Proxy::of(&fake).with_delay(Duration::from_millis(25));
    let options = ClientOptions { attempt_timeout: Duration::from_millis(500), ..Default::default() };
    let client = client_through(&[proxy], options);
    let publisher = client.publisher(PublisherOptions::default());
    // Sending 64 chunks of 4 KiB takes at least 1.5 s.
    publisher.publish("t", Message::new(vec![7_u8; 256 << 10])).await.unwrap();
    let state = fake.state();
    assert_eq!((state.streams, state.requests.len()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn batch_has_one_receipt_per_request_and_flush_waits_for_all() {
    let fake = FakeNode::default();
    let client = client_of(&[&fake]);
    let publisher = client.publisher(PublisherOptions::default());
    let receipts = publisher.publish_batch("t", (0..2_500).map(payload)).await.unwrap();
    let parts: Vec<_> = receipts.iter().map(|r| (r.offset, r.count)).collect();
    assert_eq!(parts, [(0, 1_000), (1_000, 1_000), (2_000, 500)]);
    for number in 2_500..2_600 {
        drop(publisher.send("t", payload(number)).await.unwrap());
    }
    publisher.flush().await;
    assert_eq!(fake.state().stored, payloads(2_600));
}
