//! Scenarios with several virtual hosts: leader balancing, and per-key order across a failover.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::{VHOSTS, create_vhosts, one_core};
use quorate_client::{Client, ConsumerOptions, Message, PublisherOptions, Settings};
use quorate_sim::Scenario;
use quorate_types::GroupId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const KEYS: u64 = 3;
const PER_KEY: u64 = 60;

/// Creates a topic and a key-ordered queue in each virtual host.
async fn prepare(client: Client) {
    for vhost in VHOSTS {
        let client = client.vhost(vhost);
        client.create_topic("t", Settings::new()).await.unwrap();
        client.create_queue("s", Settings::new().key_ordered(true), &[("t", "#")]).await.unwrap();
    }
}

/// Publishes the numbers `0..PER_KEY` in order for each key.
async fn publish(client: Client) {
    let publisher = client.publisher(PublisherOptions::default());
    for number in 0..PER_KEY {
        for key in 0..KEYS {
            let message = Message::new(number.to_le_bytes().to_vec()).key(format!("k{key}"));
            drop(publisher.send("t", message).await.unwrap());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    publisher.flush().await;
}

/// Acks messages until all have arrived. Returns the numbers of each key in order of first delivery.
async fn consume(client: Client) -> BTreeMap<Vec<u8>, Vec<u64>> {
    let mut consumer = client.consume("s", ConsumerOptions::default()).await.unwrap();
    let mut received: BTreeMap<Vec<u8>, Vec<u64>> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    while (seen.len() as u64) < KEYS * PER_KEY {
        let delivery = consumer.next().await.unwrap().unwrap();
        let number = u64::from_le_bytes(delivery.message.payload[..].try_into().unwrap());
        let key = delivery.message.key.to_vec();
        if seen.insert((key.clone(), number)) {
            received.entry(key).or_default().push(number);
        }
        drop(delivery.ack());
    }
    consumer.close().await;
    received
}

fn leaders(scenario: &Scenario, groups: &[GroupId]) -> BTreeSet<u64> {
    groups.iter().filter_map(|group| scenario.leader(*group)).collect()
}

#[test]
fn vhost_leaders_are_balanced_and_failover_keeps_messages_in_key_order() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        let groups = scenario.run_client(create_vhosts).unwrap();
        scenario.run_client(prepare);
        scenario.wait_until(|scenario| leaders(scenario, &groups).len() == 3);

        let consuming = VHOSTS.map(|vhost| scenario.spawn(None, move |client| consume(client.vhost(vhost))));
        let publishing = VHOSTS.map(|vhost| scenario.spawn(None, move |client| publish(client.vhost(vhost))));
        scenario.advance(Duration::from_millis(400));
        let victim = scenario.leader(groups[1]).unwrap();
        scenario.kill(victim);
        for task in &publishing {
            scenario.finish(task);
        }
        scenario.start(victim);

        for task in &consuming {
            let received = scenario.finish(task);
            assert_eq!(received.len() as u64, KEYS);
            for (key, numbers) in received {
                assert_eq!(numbers, (0..PER_KEY).collect::<Vec<u64>>(), "key {key:?}");
            }
        }

        // The restarted node is the preferred leader of a virtual host, so it leads that one again.
        scenario.wait_until(|scenario| leaders(scenario, &groups).len() == 3);
    };
    Scenario::run(7, |_| {}, script);
}

#[test]
fn leaders_of_idle_vhosts_are_rebalanced_after_a_restart() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        let groups = scenario.run_client(create_vhosts).unwrap();
        scenario.wait_until(|scenario| leaders(scenario, &groups).len() == 3);
        let led = groups.iter().map(|group| scenario.leader(*group)).collect::<Vec<_>>();
        let victim = led[1].unwrap();
        scenario.kill(victim);
        scenario.wait_until(|scenario| {
            leaders(scenario, &groups).len() == 2 && !leaders(scenario, &groups).contains(&victim)
        });
        scenario.start(victim);
        scenario.wait_until(|scenario| leaders(scenario, &groups).len() == 3);
        assert_eq!(groups.iter().map(|group| scenario.leader(*group)).collect::<Vec<_>>(), led);
    };
    Scenario::run(8, |_| {}, script);
}
