//! Scenarios for backlog limits in bytes, with requests whose messages differ in size.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::one_core;
use quorate_client::{Client, ConsumerOptions, Headers, Message, PublisherOptions, Settings, Start};
use quorate_sim::Scenario;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Has room for all small messages of [`publish_mixed_sizes`], but not for a large one.
const LIMIT_BYTES: u64 = 2_000;
const SMALL_MESSAGES: u8 = 10;

fn run(script: impl AsyncFnOnce(Client) + Send + 'static) {
    let _core = one_core();

    Scenario::run(1, |_| {}, |scenario: &mut Scenario| scenario.run_client(|client| script(client)));
}

/// Creates the topic `t` and the queue `s`, without a binding.
async fn create_limited_queue(client: &Client, overflow: &str) {
    let config = Settings::new().max_length_bytes(LIMIT_BYTES).overflow(overflow);

    client.create_topic("t", Settings::new()).await.unwrap();
    client.create_queue("s", config, &[]).await.unwrap();
}

/// Publishes a large message and then the small ones, in one request.
async fn publish_mixed_sizes(client: &Client, topic: &str) {
    let large = Message::new(vec![0; 10_000]).routing_key("large");
    let small = (0..SMALL_MESSAGES)
        .map(|number| Message::new(vec![number]).routing_key("small").header("size", "small"));

    let publisher = client.publisher(PublisherOptions::default());
    publisher.publish_batch(topic, [large].into_iter().chain(small)).await.unwrap();
}

async fn expect_all_small_messages(client: &Client) {
    // Headers are compared and dead letters are moved in the background.
    sleep(Duration::from_secs(1)).await;
    let mut consumer = client.consume("s", ConsumerOptions::default()).await.unwrap();

    for number in 0..SMALL_MESSAGES {
        let delivery = timeout(Duration::from_secs(1), consumer.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(delivery.message.payload[..], [number]);
    }
}

#[test]
fn eviction_of_a_large_message_keeps_the_small_ones_of_its_request() {
    run(async |client| {
        create_limited_queue(&client, "drop-head").await;
        client.bind("t", "s", "#").await.unwrap();

        publish_mixed_sizes(&client, "t").await;
        expect_all_small_messages(&client).await;
    });
}

#[test]
fn message_with_another_routing_key_does_not_fill_the_backlog() {
    run(async |client| {
        create_limited_queue(&client, "reject-publish").await;
        client.bind("t", "s", "small").await.unwrap();

        publish_mixed_sizes(&client, "t").await;
        expect_all_small_messages(&client).await;
    });
}

#[test]
fn message_with_other_headers_does_not_fill_the_backlog() {
    run(async |client| {
        create_limited_queue(&client, "drop-head").await;
        let headers = Headers::all([("size", "small")]);
        client.bind_headers("t", "s", ("#", &headers), Start::Latest).await.unwrap();

        publish_mixed_sizes(&client, "t").await;
        expect_all_small_messages(&client).await;
    });
}

#[test]
fn dead_letters_count_with_their_own_size() {
    run(async |client| {
        create_limited_queue(&client, "drop-head").await;
        client.bind("t", "s", "#").await.unwrap();

        let expiring = Settings::new().message_ttl(Duration::from_millis(1)).dead_letter_exchange("t");
        client.create_topic("source", Settings::new()).await.unwrap();
        client.create_queue("expiring", expiring, &[("source", "#")]).await.unwrap();

        publish_mixed_sizes(&client, "source").await;
        expect_all_small_messages(&client).await;
    });
}

#[test]
fn messages_for_an_alternate_topic_count_with_their_own_size() {
    run(async |client| {
        create_limited_queue(&client, "drop-head").await;
        client.bind("t", "s", "#").await.unwrap();

        let source = Settings::new().alternate_exchange("t");
        let headers = Headers::all([("size", "medium")]);
        client.create_topic("source", source).await.unwrap();
        client.create_queue("other", Settings::new(), &[]).await.unwrap();
        client.bind_headers("source", "other", ("#", &headers), Start::Latest).await.unwrap();

        publish_mixed_sizes(&client, "source").await;
        expect_all_small_messages(&client).await;
    });
}
