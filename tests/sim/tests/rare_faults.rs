//! Faults whose effect few seeds show. Each story runs twice: it must succeed as the code is, and fail with a planted bug.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::turn;
use quorate_client::{Client, Message, PublisherOptions, ReadFrom, ReadOptions, v1};
use quorate_node::Config;
use quorate_sim::Story;
use quorate_types::GroupId;
use std::time::Duration;

const MESSAGES: u8 = 30;
const PAYLOAD_BYTES: usize = 3_000;

/// Runs `succeeds` without and with the planted `bug`.
fn check(bug: &'static str, configure: fn(&mut Config), succeeds: fn(&mut Story) -> bool) {
    let _turn = turn();
    Story::tell(1, configure, move |story| assert!(succeeds(story), "the story fails without a bug"));
    Story::tell(1, configure, move |story| {
        story.plant(bug);
        assert!(!succeeds(story), "the story does not notice the bug: {bug}");
    });
}

/// Messages stay in the entry of their publish and are read from the disk. Only a read finds damage.
fn small_segments(config: &mut Config) {
    config.consensus.gather_entries_min = u64::MAX;
    config.compaction_bytes_min = u64::MAX;
    config.storage.segment_bytes = 16 << 10;
    config.storage.window_bytes = 4 << 10;
    config.storage.verify_every = Duration::from_secs(3_600);
}

/// Publishes, flips bits in a closed segment of the running node 1, and reads through that node while it cannot reach the others at first.
/// Returns whether the reader gets all messages.
fn reads_everything_despite_rot(story: &mut Story) -> bool {
    story.work(async |client: Client| {
        let config = v1::TopicConfig { retention_ms: Some(3_600_000), ..v1::TopicConfig::default() };
        client.create_topic("t", config).await.unwrap();
        let publisher = client.publisher(PublisherOptions::default());
        for number in 0..MESSAGES {
            publisher.publish("t", Message::new(vec![number; PAYLOAD_BYTES])).await.unwrap();
        }
    });
    story.pass(Duration::from_secs(1));
    let disk = story.disk(1);
    let mut segments = disk.files().into_iter().map(|(path, ..)| path).filter(|path| path.ends_with(".seg"));
    let path = segments.nth(2).unwrap();
    (1..8).for_each(|kib| disk.flip_bit(&path, kib << 10, 0).unwrap());
    story.cut_off(1, true);
    let reading = story.begin(Some(1), async |client: Client| {
        let mut reader = client
            .read("t", ReadOptions { from: ReadFrom::Oldest, linearizable: false, ..ReadOptions::default() });
        let mut payloads = Vec::new();
        while let Some(Ok(stored)) = reader.next().await {
            payloads.push(stored.message.payload);
        }
        payloads.into_iter().eq((0..MESSAGES).map(|number| vec![number; PAYLOAD_BYTES]))
    });
    story.pass(Duration::from_secs(1));
    story.cut_off(1, false);
    story.pass(Duration::from_secs(20));
    reading.is_done() && story.finish(&reading)
}

#[test]
fn rot_that_a_read_finds_is_repaired_before_the_read_continues() {
    check("a damaged entry is skipped", small_segments, reads_everything_despite_rot);
}

#[test]
fn restarted_node_catches_up_while_no_name_resolves() {
    check(
        "connect by name only",
        |_| {},
        |story| {
            let follower = story.leader(GroupId::SYSTEM).unwrap() % 3 + 1;
            story.kill(follower);
            story.work(async |client: Client| client.create_namespace("new", 1).await.unwrap());
            story.set_names_resolve(false);
            // A connection attempt that has resolved the name before must end first.
            story.pass(Duration::from_secs(3));
            story.start(follower);
            story.pass(Duration::from_secs(15));
            story.system(follower, |system| system.namespaces().len()) == Some(2)
        },
    );
}
