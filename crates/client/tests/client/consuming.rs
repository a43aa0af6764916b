//! Tests for a consumer's guarantees when connections fail.

use crate::fake::FakeNode;
use bytes::Bytes;
use futures::future::join_all;
use quorate_client::{
    Client, ClientOptions, Commit, ConsumeError, Consumer, ConsumerOptions, Delivery, Message,
    PublisherOptions, Reason, SettleError,
};
use quorate_wire::v1;
use std::time::Duration;
use tokio::time::timeout;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

fn deliveries(first_position: u64, attempt: u32, count: usize) -> v1::Deliveries {
    let messages = vec![Bytes::from_static(b"\x22\x01x"); count];
    let run = v1::Run { topic: "t".into(), first_offset: 100, timestamp_ms: 7, messages };
    v1::Deliveries {
        deliveries: vec![v1::Delivery { first_position, attempt, revocations: 0, run: Some(run) }],
        consumer_timeout_ms: 60_000,
    }
}

pub(crate) async fn client_of(fake: &FakeNode) -> Client {
    Client::new(&[fake.serve().await], ClientOptions::default()).unwrap()
}

async fn consumer_of(fake: &FakeNode) -> Consumer {
    client_of(fake).await.consume("s", ConsumerOptions::default()).await.unwrap()
}

pub(crate) async fn next_delivery(consumer: &mut Consumer) -> Delivery {
    timeout(TIMEOUT, consumer.next()).await.unwrap().unwrap().unwrap()
}

/// A consumer that has taken its first message, and that message.
async fn holding_one(fake: &FakeNode, credit: u32) -> (Consumer, Delivery) {
    fake.state().deliveries.push_back(deliveries(0, 1, 1));
    let options = ConsumerOptions { credit, ..ConsumerOptions::default() };
    let mut consumer = client_of(fake).await.consume("s", options).await.unwrap();
    let held = next_delivery(&mut consumer).await;
    (consumer, held)
}

#[tokio::test]
async fn deliveries_have_positions_and_acks_are_merged() {
    let fake = FakeNode::default();
    fake.state().deliveries.push_back(deliveries(40, 1, 500));
    let mut consumer = consumer_of(&fake).await;
    let mut settling = Vec::new();
    for at in 0..500 {
        let delivery = next_delivery(&mut consumer).await;
        assert_eq!((delivery.position, delivery.offset, delivery.attempt), (40 + at, 100 + at, 1));
        assert_eq!((&*delivery.topic, &delivery.message.payload[..]), ("t", &b"x"[..]));
        settling.push(delivery.ack());
    }
    assert!(join_all(settling).await.iter().all(Result::is_ok));
    let ranges: usize = fake.state().settles.iter().map(|s| s.settlements.len()).sum();
    assert!(ranges <= 10, "{ranges} ranges for 500 acks");
}

#[tokio::test]
async fn excessive_nack_delay_fails_only_that_nack() {
    let fake = FakeNode::default();
    fake.state().deliveries.push_back(deliveries(0, 1, 3));
    let mut consumer = consumer_of(&fake).await;
    let (first, second) = (next_delivery(&mut consumer).await, next_delivery(&mut consumer).await);
    let week = Duration::from_secs(7 * 24 * 3_600);
    let (acked, late) = (first.ack(), second.nack_after(week + Duration::from_millis(1)));
    assert!(matches!(late.await, Err(SettleError::Refused(r)) if r.reason == Reason::InvalidArgument));
    assert_eq!((acked.await, next_delivery(&mut consumer).await.nack_after(week).await), (Ok(()), Ok(())));
    let sent: Vec<_> = fake.state().settles.iter().flat_map(|s| s.settlements.clone()).collect();
    assert_eq!(
        sent.iter().map(|s| (s.first, s.delay_ms)).collect::<Vec<_>>(),
        [(0, None), (2, Some(604_800_000))]
    );
}

#[tokio::test]
async fn settle_completes_while_the_prefetch_queue_is_full() {
    let fake = FakeNode::default();
    let (mut consumer, first) = holding_one(&fake, 1).await;
    // Simulates a backlog limit of 1: each message displaces the previous one, which restores the credit.
    fake.state().before_settled = (1..=100).map(|position| deliveries(position, 1, 1)).collect();
    assert_eq!(timeout(TIMEOUT, first.ack()).await.unwrap(), Ok(()));
    let mut taken = Vec::new();
    while taken.last() != Some(&100) {
        taken.push(next_delivery(&mut consumer).await.position);
    }
    assert!(taken.len() <= 2, "{taken:?}: displaced messages should have left the prefetch queue");
    assert_eq!(fake.state().attaches.len(), 1);
}

#[tokio::test]
async fn extended_lease_survives_timeouts_of_other_leases() {
    let fake = FakeNode::default();
    let (_consumer, long) = holding_one(&fake, 4).await;
    let others = |attempt| (1..=3).map(move |position| deliveries(position, attempt, 1));
    fake.state().before_settled = (1..=3).flat_map(others).collect();
    assert_eq!(long.extend().await, Ok(()));
    assert_eq!(long.ack().await, Ok(()));
    assert_eq!(fake.state().attaches.len(), 1, "the consumer must not have reconnected");
}

#[tokio::test]
async fn old_leases_cannot_be_settled_after_reconnect() {
    let fake = FakeNode::default();
    fake.state().deliveries.extend([deliveries(0, 1, 2), deliveries(0, 2, 2)]);
    let mut consumer = consumer_of(&fake).await;
    let old_delivery = next_delivery(&mut consumer).await;
    let mut attachment = consumer.attachment();
    fake.disconnect.notify_one();
    timeout(TIMEOUT, attachment.wait_for(|a| a.generation == 2)).await.unwrap().unwrap();
    assert_eq!(old_delivery.ack().await, Err(SettleError::Detached { sent: false }));
    // The second message of the first attachment was still prefetched, so it is discarded.
    let again = next_delivery(&mut consumer).await;
    assert_eq!((again.position, again.attempt), (0, 2));
    assert_eq!(again.reject().await, Ok(()));
    assert_eq!(fake.state().settles.len(), 1);
}

#[tokio::test]
async fn commit_names_the_attach_that_received_the_message() {
    let fake = FakeNode::default();
    let (consumer, old_delivery) = holding_one(&fake, 1).await;
    fake.disconnect.notify_one();
    timeout(TIMEOUT, consumer.attachment().wait_for(|a| a.generation == 2)).await.unwrap().unwrap();
    let publisher = client_of(&fake).await.publisher(PublisherOptions::default());
    let commit = Commit::new().ack(&old_delivery).publish("t", Message::new("x"));
    // The fake does not check leases, so only the request matters.
    drop(timeout(TIMEOUT, publisher.commit(commit)).await.unwrap());
    let state = fake.state();
    assert_eq!((state.committed[0].epoch, state.attaches[0].epoch, state.attaches[1].epoch), (1, 1, 2));
}

#[tokio::test]
async fn changed_credit_is_sent_and_kept_after_a_reconnect() {
    let fake = FakeNode::default();
    let (mut consumer, _held) = holding_one(&fake, 1).await;
    fake.state().after_credit.insert(5, deliveries(1, 1, 4));
    consumer.set_credit(5);
    for position in 1..5 {
        assert_eq!(next_delivery(&mut consumer).await.position, position);
    }
    fake.disconnect.notify_one();
    timeout(TIMEOUT, consumer.attachment().wait_for(|a| a.generation == 2)).await.unwrap().unwrap();
    assert_eq!(fake.state().attaches[1].credit, 5);
}

#[tokio::test]
async fn reconnect_requests_only_the_rest_of_the_message_limit() {
    let fake = FakeNode::default();
    fake.state().deliveries.extend([deliveries(0, 1, 3), deliveries(1, 2, 2)]);
    let options = ConsumerOptions { messages_max: 3, ..ConsumerOptions::default() };
    let mut consumer = client_of(&fake).await.consume("s", options).await.unwrap();
    assert_eq!(next_delivery(&mut consumer).await.ack().await, Ok(()));
    let mut attachment = consumer.attachment();
    fake.disconnect.notify_one();
    timeout(TIMEOUT, attachment.wait_for(|a| a.generation == 2)).await.unwrap().unwrap();
    assert_eq!(
        [next_delivery(&mut consumer).await.position, next_delivery(&mut consumer).await.position],
        [1, 2]
    );
    fake.disconnect.notify_one();
    assert!(timeout(TIMEOUT, consumer.next()).await.unwrap().is_none(), "the message limit is reached");
    let wanted: Vec<u64> = fake.state().attaches.iter().map(|a| a.messages_max).collect();
    assert_eq!(wanted, [3, 2]);
}

#[tokio::test]
async fn detached_consumer_discards_prefetched_messages() {
    let fake = FakeNode::default();
    fake.state().deliveries.extend([deliveries(0, 1, 3), deliveries(0, 2, 3)]);
    let mut consumer = consumer_of(&fake).await;
    let old_delivery = next_delivery(&mut consumer).await;
    let mut attachment = consumer.attachment();
    fake.state().refuse_attach = Some(Reason::Unavailable);
    fake.disconnect.notify_one();
    timeout(TIMEOUT, attachment.wait_for(|a| !a.attached)).await.unwrap().unwrap();
    let late = timeout(Duration::from_millis(100), consumer.next()).await;
    assert!(late.is_err(), "a prefetched message with a lost lease must not be returned: {late:?}");
    let result = timeout(TIMEOUT, old_delivery.ack()).await.unwrap();
    assert_eq!(result, Err(SettleError::Detached { sent: false }), "must fail before the next attach");
    fake.state().refuse_attach = None;
    let again = next_delivery(&mut consumer).await;
    assert_eq!((again.position, again.attempt), (0, 2));
}

#[tokio::test]
async fn identity_is_unique_and_stable_across_reconnects() {
    let fake = FakeNode::default();
    let client = client_of(&fake).await;
    let consumer = client.consume("s", ConsumerOptions::default()).await.unwrap();
    let mut attachment = consumer.attachment();
    for generation in 2..4 {
        fake.disconnect.notify_one();
        timeout(TIMEOUT, attachment.wait_for(|a| a.generation == generation)).await.unwrap().unwrap();
    }
    let _other = client.consume("s", ConsumerOptions::default()).await.unwrap();
    let attaches: Vec<(Bytes, u64)> =
        fake.state().attaches.iter().map(|a| (a.identity.clone(), a.epoch)).collect();
    let [first, again, once_more, other] = &attaches[..] else { panic!("{attaches:?}") };
    assert_eq!((first.0.len(), &first.0, &first.0), (16, &again.0, &once_more.0));
    assert!(first.1 < again.1 && again.1 < once_more.1, "{attaches:?}");
    assert_ne!(first.0, other.0);
}

#[tokio::test]
async fn closing_sends_the_last_settles_first() {
    let fake = FakeNode::default();
    fake.state().deliveries.push_back(deliveries(0, 1, 1));
    let mut consumer = consumer_of(&fake).await;
    let delivery = next_delivery(&mut consumer).await;
    let nacked = delivery.nack();
    timeout(TIMEOUT, consumer.close()).await.unwrap();
    assert_eq!(nacked.await, Ok(()));
    assert_eq!(fake.state().settles[0].settlements[0].verdict, v1::Verdict::Nack as i32);
    assert_eq!(delivery.ack().await, Err(SettleError::Detached { sent: false }), "the consumer is closed");
}

#[tokio::test]
async fn consumer_of_deleted_queue_closes_with_prefetched_messages() {
    let fake = FakeNode::default();
    fake.state().deliveries.push_back(deliveries(0, 1, 1));
    let options = ConsumerOptions { credit: 1, ..ConsumerOptions::default() };
    let mut consumer = client_of(&fake).await.consume("s", options).await.unwrap();
    fake.state().before_settled = vec![deliveries(1, 1, 1)];
    assert_eq!(next_delivery(&mut consumer).await.ack().await, Ok(()));
    let mut attachment = consumer.attachment();
    fake.state().refuse_attach = Some(Reason::QueueNotFound);
    fake.disconnect.notify_one();
    // The task ends without attaching again.
    assert!(timeout(TIMEOUT, attachment.wait_for(|a| a.generation == 2)).await.unwrap().is_err());
    timeout(TIMEOUT, consumer.close()).await.unwrap();
}

#[tokio::test]
async fn missing_queue_fails_attach_and_ends_the_stream() {
    let fake = FakeNode::default();
    let client = client_of(&fake).await;
    let mut consumer = client.consume("s", ConsumerOptions::default()).await.unwrap();
    fake.state().refuse_attach = Some(Reason::QueueNotFound);
    let missing = client.consume("s", ConsumerOptions::default()).await.err();
    assert!(matches!(missing, Some(ConsumeError::Refused(r)) if r.reason == Reason::QueueNotFound));
    fake.disconnect.notify_one();
    let ended = timeout(TIMEOUT, consumer.next()).await.unwrap();
    assert!(matches!(ended, Some(Err(ConsumeError::Refused(r))) if r.reason == Reason::QueueNotFound));
    assert!(timeout(TIMEOUT, consumer.next()).await.unwrap().is_none());
}

pub(crate) fn positions_settled_with(fake: &FakeNode, verdict: v1::Verdict) -> Vec<u64> {
    let state = fake.state();
    let settlements = state.settles.iter().flat_map(|settle| &settle.settlements);
    settlements.filter(|s| s.verdict() == verdict).flat_map(|s| s.first..=s.last).collect()
}

#[tokio::test]
async fn close_releases_prefetched_messages_and_those_still_in_flight() {
    let fake = FakeNode::default();
    fake.state().deliveries.push_back(deliveries(0, 1, 3));
    fake.state().before_settled = vec![deliveries(3, 1, 2)];
    let mut consumer = consumer_of(&fake).await;
    next_delivery(&mut consumer).await;
    timeout(TIMEOUT, consumer.close()).await.unwrap();
    assert_eq!(positions_settled_with(&fake, v1::Verdict::Release), [1, 2, 3, 4]);
}

#[tokio::test]
async fn leases_of_prefetched_messages_are_extended_when_the_application_takes_the_next() {
    let fake = FakeNode::default();
    fake.state().deliveries.push_back(v1::Deliveries { consumer_timeout_ms: 1, ..deliveries(0, 1, 1_000) });
    let mut consumer = consumer_of(&fake).await;
    while !positions_settled_with(&fake, v1::Verdict::Extend).contains(&999) {
        next_delivery(&mut consumer).await.ack().await.unwrap();
    }
}
