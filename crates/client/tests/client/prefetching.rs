//! Tests for the limit on prefetched bytes.

use crate::consuming::{TIMEOUT, client_of, next_delivery, positions_settled_with};
use crate::fake::FakeNode;
use prost::Message as _;
use quorate_client::{Consumer, ConsumerOptions, Message, v1};
use tokio::time::timeout;

/// Gives the node a backlog that it sends as fast as it can, and attaches a consumer.
async fn consumer_of_backlog(
    fake: &FakeNode,
    count: u64,
    message_bytes: usize,
    prefetch_bytes: usize,
) -> Consumer {
    let message = v1::Message::from(Message::new(vec![0; message_bytes])).encode_to_vec();
    let run = v1::Run { topic: "t".into(), messages: vec![message.into()], ..Default::default() };
    let response = |first_position| v1::Deliveries {
        deliveries: vec![v1::Delivery { first_position, attempt: 1, revocations: 0, run: Some(run.clone()) }],
        consumer_timeout_ms: 60_000,
    };
    fake.state().backlog = (0..count).map(response).collect();
    let options = ConsumerOptions { prefetch_bytes, ..ConsumerOptions::default() };
    client_of(fake).await.consume("s", options).await.unwrap()
}

#[tokio::test]
async fn large_messages_are_prefetched_only_up_to_the_limit_and_stay_in_order() {
    const COUNT: u64 = 200;
    // The limit, the HTTP/2 window and the fake's own queue of 16 responses, with a margin.
    const AHEAD_MAX: u64 = 60;
    let fake = FakeNode::default();
    let mut consumer = consumer_of_backlog(&fake, COUNT, 1 << 20, 4 << 20).await;
    for position in 0..COUNT {
        let delivery = next_delivery(&mut consumer).await;
        assert_eq!(delivery.position, position);
        // The response queues behind deliveries, so the client has to keep reading.
        timeout(TIMEOUT, delivery.ack()).await.unwrap().unwrap();
        let sent = COUNT - fake.state().backlog.len() as u64;
        assert!(sent - position <= AHEAD_MAX, "{sent} were sent when message {position} was taken");
    }
    assert_eq!(fake.state().attaches.len(), 1);
}

#[tokio::test]
async fn messages_larger_than_the_limit_are_delivered_while_earlier_ones_are_unsettled() {
    let fake = FakeNode::default();
    let mut consumer = consumer_of_backlog(&fake, 60, 1 << 20, 0).await;
    for position in 0..60 {
        assert_eq!(next_delivery(&mut consumer).await.position, position);
    }
}

#[tokio::test]
async fn small_messages_do_not_pause_deliveries() {
    let fake = FakeNode::default();
    let limit = ConsumerOptions::default().prefetch_bytes;
    let mut consumer = consumer_of_backlog(&fake, 1_000, 1_000, limit).await;
    for _ in 0..1_000 {
        next_delivery(&mut consumer).await.ack();
    }
    assert_eq!(*fake.stops.borrow(), 0);
}

#[tokio::test]
async fn closing_a_paused_consumer_releases_its_prefetched_messages() {
    let fake = FakeNode::default();
    let consumer = consumer_of_backlog(&fake, 3, 1_000, 2_500).await;
    timeout(TIMEOUT, fake.stops.subscribe().wait_for(|stops| *stops == 1)).await.unwrap().unwrap();
    timeout(TIMEOUT, consumer.close()).await.unwrap();
    assert_eq!(positions_settled_with(&fake, v1::Verdict::Release), [0, 1, 2]);
}
