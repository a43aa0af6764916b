//! Scenarios for faults whose effect few seeds expose. Each runs twice: it must succeed normally, and fail with a
//! planted bug.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::one_core;
use quorate_client::{Client, Message, PublisherOptions, ReadFrom, ReadOptions, v1};
use quorate_node::Config;
use quorate_sim::Scenario;
use quorate_types::GroupId;
use std::time::Duration;

const MESSAGES: u8 = 30;
const PAYLOAD_BYTES: usize = 3_000;

/// Runs `succeeds` without and with the planted `bug`.
fn check(bug: &'static str, configure: fn(&mut Config), succeeds: fn(&mut Scenario) -> bool) {
    let _core = one_core();
    Scenario::run(1, configure, move |scenario| {
        assert!(succeeds(scenario), "the scenario fails without a bug")
    });
    Scenario::run(1, configure, move |scenario| {
        scenario.enable_bug(bug);
        assert!(!succeeds(scenario), "the scenario does not detect the bug: {bug}");
    });
}

/// Keeps messages in their original log entries and makes reads go to the disk. Disables background verification, so
/// only a read finds damage.
fn small_segments(config: &mut Config) {
    config.consensus.merge_entries_min = u64::MAX;
    config.compaction_bytes_min = u64::MAX;
    config.storage.segment_bytes = 16 << 10;
    config.storage.cache_bytes = 4 << 10;
    config.storage.verify_every = Duration::from_secs(3_600);
}

/// Publishes, flips bits in a closed segment of node 1 while it runs, and reads through that node, which is cut off
/// from the others at first. Returns whether the reader gets all messages.
fn reads_everything_despite_rot(scenario: &mut Scenario) -> bool {
    scenario.run_client(async |client: Client| {
        let config = v1::TopicConfig { retention_ms: Some(3_600_000), ..v1::TopicConfig::default() };
        client.create_topic("t", config).await.unwrap();
        let publisher = client.publisher(PublisherOptions::default());
        for number in 0..MESSAGES {
            publisher.publish("t", Message::new(vec![number; PAYLOAD_BYTES])).await.unwrap();
        }
    });
    scenario.advance(Duration::from_secs(1));
    let disk = scenario.disk(1);
    let mut segments = disk.files().into_iter().map(|(path, ..)| path).filter(|path| path.ends_with(".seg"));
    let path = segments.nth(2).unwrap();
    (1..8).for_each(|kib| disk.flip_bit(&path, kib << 10, 0).unwrap());
    scenario.set_isolated(1, true);
    let reading = scenario.spawn(Some(1), async |client: Client| {
        let mut reader = client
            .read("t", ReadOptions { from: ReadFrom::Oldest, linearizable: false, ..ReadOptions::default() });
        let mut payloads = Vec::new();
        while let Some(Ok(stored)) = reader.next().await {
            payloads.push(stored.message.payload);
        }
        payloads.into_iter().eq((0..MESSAGES).map(|number| vec![number; PAYLOAD_BYTES]))
    });
    scenario.advance(Duration::from_secs(1));
    scenario.set_isolated(1, false);
    scenario.advance(Duration::from_secs(20));
    reading.is_done() && scenario.finish(&reading)
}

#[test]
fn bit_rot_found_by_a_read_is_repaired_before_the_read_continues() {
    check("a damaged entry is skipped", small_segments, reads_everything_despite_rot);
}

#[test]
fn restarted_node_catches_up_during_a_dns_outage() {
    check(
        "connect by name only",
        |_| {},
        |scenario| {
            let follower = scenario.leader(GroupId::SYSTEM).unwrap() % 3 + 1;
            scenario.kill(follower);
            scenario.run_client(async |client: Client| client.create_namespace("new", 1).await.unwrap());
            scenario.set_names_resolve(false);
            // Wait for connection attempts that have already resolved the name to end.
            scenario.advance(Duration::from_secs(3));
            scenario.start(follower);
            scenario.advance(Duration::from_secs(15));
            scenario.system(follower, |system| system.namespaces().len()) == Some(2)
        },
    );
}
