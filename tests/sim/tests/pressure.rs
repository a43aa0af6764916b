//! Scenarios in which nodes are short of memory or disk space, or have a slow disk.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

use crate::one_core;
use quorate_client::{
    Client, Commit, ConsumerOptions, Headers, Message, PublishError, PublisherOptions, Reason, Settings,
    Start,
};
use quorate_node::{Config, ConsensusOptions};
use quorate_sim::Scenario;
use quorate_types::GroupId;
use std::time::Duration;

/// Publishes one message with a short timeout.
async fn publish(client: Client) -> Result<u64, PublishError> {
    let options = PublisherOptions { timeout: Duration::from_secs(2), ..Default::default() };
    client.publisher(options).publish("t", Message::new("x")).await.map(|receipt| receipt.offset)
}

fn is_refused(outcome: Result<u64, PublishError>) -> bool {
    let Err(PublishError::TimedOut { last: Some(last), .. }) = outcome else { panic!("{outcome:?}") };
    last.reason == Reason::MemoryHigh
}

/// Above the limit of a simulated node, which is 80% of its 1 GiB.
const TOO_MUCH_MEMORY: u64 = 900 << 20;

#[test]
fn memory_shortage_on_a_majority_blocks_publishes_but_not_consumers() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        let prepared = scenario.run_client(async |client: Client| {
            client.create_topic("t", Settings::new()).await?;
            client.create_queue("s", Settings::new(), &[("t", "#")]).await
        });
        prepared.unwrap();
        assert_eq!(scenario.run_client(publish).unwrap(), 0);
        for node in [1, 2] {
            scenario.set_memory_used(node, TOO_MUCH_MEMORY);
        }
        scenario.advance(Duration::from_secs(3));
        assert!(is_refused(scenario.run_client(publish)));
        scenario.run_client(async |client: Client| {
            let mut consumer = client.consume("s", ConsumerOptions::default()).await.unwrap();
            let delivery = consumer.next().await.unwrap().unwrap();
            assert_eq!(delivery.offset, 0);
            delivery.ack().await.unwrap();
            consumer.close().await;
        });
        // The refused message was not stored, so the next one gets offset 1.
        scenario.set_memory_used(1, 0);
        scenario.set_memory_used(2, 0);
        scenario.advance(Duration::from_secs(3));
        assert_eq!(scenario.run_client(publish).unwrap(), 1);
    };
    Scenario::run(1, |_| {}, script);
}

/// Acks one message and publishes its result in a commit.
async fn commit_one(client: Client) -> Result<u64, PublishError> {
    let mut consumer = client.consume("s", ConsumerOptions::default()).await.unwrap();
    let delivery = consumer.next().await.unwrap().unwrap();

    let options = PublisherOptions { timeout: Duration::from_secs(2), ..Default::default() };
    let commit = Commit::new().ack(&delivery).publish("t", Message::new("result"));
    client.publisher(options).commit(commit).await.map(|receipts| receipts[0].offset)
}

#[test]
fn worker_can_commit_until_a_memory_shortage_is_critical() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario.run_client(async |client: Client| {
            client.create_topic("t", Settings::new()).await.unwrap();
            client.create_queue("s", Settings::new(), &[("t", "#")]).await.unwrap();
            publish(client).await.unwrap();
        });

        (1..=3).for_each(|node| scenario.set_memory_used(node, TOO_MUCH_MEMORY));
        scenario.advance(Duration::from_secs(3));
        assert_eq!(scenario.run_client(commit_one).unwrap(), 1);

        (1..=3).for_each(|node| scenario.set_memory_used(node, 1_000 << 20));
        scenario.advance(Duration::from_secs(3));
        assert!(is_refused(scenario.run_client(commit_one)));
    };
    Scenario::run(1, |_| {}, script);
}

async fn routed(client: Client) -> u64 {
    client.queues().await.unwrap()[0].counters().routed
}

#[test]
fn replay_advances_only_for_a_waiting_consumer_while_memory_is_short() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario.run_client(async |client: Client| {
            let config = Settings::new().retention_age(Duration::from_secs(3_600));
            client.create_topic("t", config).await.unwrap();

            let publisher = client.publisher(PublisherOptions::default());
            publisher.publish("t", Message::new("x").header("mark", "x")).await.unwrap();
        });
        (1..=3).for_each(|node| scenario.set_memory_used(node, TOO_MUCH_MEMORY));
        scenario.advance(Duration::from_secs(3));

        scenario.run_client(async |client: Client| {
            let filter = Headers::all([("mark", "x")]);
            client.create_queue("s", Settings::new(), &[]).await.unwrap();
            client.bind_headers("t", "s", ("#", &filter), Start::Earliest).await.unwrap();
        });
        scenario.advance(Duration::from_secs(3));
        assert_eq!(scenario.run_client(routed), 0);

        scenario.run_client(async |client: Client| {
            let mut consumer = client.consume("s", ConsumerOptions::default()).await.unwrap();
            assert_eq!(consumer.next().await.unwrap().unwrap().offset, 0);
        });
    };
    Scenario::run(1, |_| {}, script);
}

const DISK_FREE_MIN: u64 = 32 << 20;

/// The group of the virtual host `/`.
const GROUP: GroupId = GroupId::new(1);

/// Gives only the leader a shortage. Checks that another node soon takes over, confirms publishes quickly, and stays
/// leader after the first one has recovered.
fn assert_leader_hands_over(set_shortage: impl Fn(&Scenario, u64, bool) + Send + 'static) {
    let script = move |scenario: &mut Scenario| {
        scenario.run_client(async |client: Client| client.create_topic("t", Settings::new()).await).unwrap();
        scenario.wait_until(|scenario| scenario.leader(GROUP).is_some());
        let first = scenario.leader(GROUP).unwrap();
        set_shortage(scenario, first, true);
        // A slow disk is detected only when the node writes to it.
        let mut publishes = 0;
        while scenario.leader(GROUP).is_none_or(|leader| leader == first) {
            assert!(publishes < 30, "node {first} keeps leading");
            drop(scenario.run_client(publish));
            scenario.advance(Duration::from_millis(300));
            publishes += 1;
        }
        let second = scenario.leader(GROUP).unwrap();
        scenario.advance(Duration::from_secs(2));
        let started = scenario.now();
        let others: Vec<u64> = (1..=3).filter(|node| *node != first).collect();
        let publishing = scenario.spawn(Some(others[0]), publish);
        scenario.finish(&publishing).unwrap();
        assert!(scenario.now() - started < Duration::from_secs(1), "{:?}", scenario.now() - started);
        set_shortage(scenario, first, false);
        scenario.advance(Duration::from_secs(5));
        assert_eq!(scenario.leader(GROUP), Some(second), "leadership must not move back");
    };
    Scenario::run(1, |config| config.disk_free_bytes_min = Some(DISK_FREE_MIN), script);
}

#[test]
fn leader_short_of_memory_hands_over() {
    let _core = one_core();
    assert_leader_hands_over(|scenario, node, on| {
        scenario.set_memory_used(node, if on { TOO_MUCH_MEMORY } else { 0 })
    });
}

#[test]
fn leader_short_of_disk_space_hands_over() {
    let _core = one_core();
    assert_leader_hands_over(|scenario, node, on| {
        scenario.set_disk_free(node, if on { DISK_FREE_MIN / 2 } else { 1 << 30 })
    });
}

#[test]
fn leader_with_a_slow_disk_hands_over() {
    let _core = one_core();
    assert_leader_hands_over(|scenario, node, on| {
        scenario.set_disk_latency(node, if on { Duration::from_secs(3) } else { Duration::ZERO });
    });
}

/// Stores 400 kB in each of eight virtual hosts.
async fn fill_vhosts(client: Client) {
    for number in 0..8 {
        client.create_vhost(&format!("n{number}")).await.unwrap();
        let client = client.vhost(&format!("n{number}"));
        client.create_topic("t", Settings::new()).await.unwrap();
        client.create_queue("s", Settings::new(), &[("t", "#")]).await.unwrap();

        let publisher = client.publisher(PublisherOptions::default());
        for _ in 0..8 {
            publisher.publish("t", Message::new(vec![1; 50_000])).await.unwrap();
        }
    }
}

#[test]
fn idle_vhosts_share_one_log_budget_and_give_it_up_in_a_disk_alarm() {
    let _core = one_core();
    let configure = |config: &mut Config| {
        config.consensus = ConsensusOptions { tail_bytes: 1 << 20, ..ConsensusOptions::default() };
        config.storage.segment_bytes = 128 << 10;
        config.storage.spare_segments = 2;
        config.disk_free_bytes_min = Some(8 << 20);
    };

    Scenario::run(1, configure, |scenario| {
        scenario.run_client(fill_vhosts);
        scenario.run_client(async |client: Client| {
            for number in 0..8 {
                client.vhost(&format!("n{number}")).delete_queue("s").await.unwrap();
            }
        });
        scenario.advance(Duration::from_secs(15));
        let used_bytes = scenario.disk(1).used_bytes();
        assert!(used_bytes < 2_500_000, "{used_bytes} bytes remain of 3.2 MB");

        scenario.set_disk_free(1, 1 << 20);
        scenario.advance(Duration::from_secs(15));
        let used_bytes = scenario.disk(1).used_bytes();
        assert!(used_bytes < 150_000, "{used_bytes} bytes remain during the alarm");
    });
}
