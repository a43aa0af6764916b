//! Scenarios for faults whose effect few seeds expose. Most run twice: they must succeed normally, and fail with a
//! planted bug.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::one_core;
use quorate_client::{
    Client, Headers, Message, Publisher, PublisherOptions, ReadFrom, ReadOptions, Settings, Start,
};
use quorate_node::{Config, ConsensusOptions};
use quorate_sim::Scenario;
use quorate_storage::SimDisk;
use quorate_types::{GroupId, NodeId};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

const MESSAGES: u8 = 30;
const PAYLOAD_BYTES: usize = 3_000;
/// Publishers before and after a recovery: enough that some get the same session number.
const PUBLISHERS: u8 = 8;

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

async fn create_topic_with_retention(client: &Client) {
    let config = Settings::new().retention_age(Duration::from_secs(3_600));
    client.create_topic("t", config).await.unwrap();
}

async fn publish_large_messages(client: Client) {
    create_topic_with_retention(&client).await;
    let publisher = client.publisher(PublisherOptions::default());
    for number in 0..MESSAGES {
        publisher.publish("t", Message::new(vec![number; PAYLOAD_BYTES]).header("mark", "x")).await.unwrap();
    }
}

/// Publishes, flips bits in a closed segment of node 1 while it runs, and reads through that node, which is cut off
/// from the others at first. Returns whether the reader gets all messages.
fn reads_everything_despite_rot(scenario: &mut Scenario) -> bool {
    scenario.run_client(publish_large_messages);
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

/// The followers commit an entry that the leader cannot sync, and the leader then loses power. Returns whether its data is usable.
fn survives_power_cut_with_a_stalled_log(scenario: &mut Scenario) -> bool {
    scenario.run_client(async |client: Client| create_topic_with_retention(&client).await);
    let leader = scenario.leader(GroupId::new(1)).unwrap();
    let disk = scenario.disk(leader);

    disk.stall(true);
    scenario.spawn(Some(leader), async |client: Client| {
        client.publisher(PublisherOptions::default()).publish("t", Message::new("unsynced")).await
    });
    scenario.advance(Duration::from_secs(1));

    disk.crash();
    scenario.kill(leader);
    disk.stall(false);
    scenario.with_storage(leader, async |_| ()).is_ok()
}

#[test]
fn checkpoint_waits_for_the_log() {
    check(
        "write rows ahead of the log",
        |config| config.consensus.checkpoint_interval = Duration::from_millis(100),
        survives_power_cut_with_a_stalled_log,
    );
}

#[test]
fn restarted_node_catches_up_during_a_dns_outage() {
    check(
        "connect by name only",
        |_| {},
        |scenario| {
            let follower = scenario.leader(GroupId::SYSTEM).unwrap() % 3 + 1;
            scenario.kill(follower);
            scenario.run_client(async |client: Client| client.create_vhost("new").await.unwrap());
            scenario.set_names_resolve(false);
            // Wait for connection attempts that have already resolved the name to end.
            scenario.advance(Duration::from_secs(3));
            scenario.start(follower);
            scenario.advance(Duration::from_secs(15));
            scenario.system(follower, |system| system.vhosts().len()) == Some(2)
        },
    );
}

/// Removes a header binding while a slow disk delays its backfill. Returns whether all messages are routed.
fn routes_everything_after_unbind(scenario: &mut Scenario) -> bool {
    scenario.run_client(publish_large_messages);
    (1..=3).for_each(|node| scenario.set_disk_latency(node, Duration::from_millis(20)));

    scenario.run_client(async |client: Client| {
        let filter = Headers::all([("mark", "x")]);
        client.create_queue("s", Settings::new(), &[]).await.unwrap();
        client.bind_headers("t", "s", ("#", &filter), Start::Earliest).await.unwrap();
        client.unbind_headers("t", "s", ("#", &filter)).await.unwrap();
    });
    scenario.advance(Duration::from_secs(3));

    let queues = scenario.run_client(async |client: Client| client.queues().await.unwrap());
    queues[0].counters().routed == u64::from(MESSAGES)
}

#[test]
fn removed_binding_still_routes_the_messages_that_were_confirmed_before() {
    check("a removed binding ends at once", small_segments, routes_everything_after_unbind);
}

/// Opens several sessions, and publishes `count` messages in each.
async fn open_publishers(client: &Client, count: u8) -> Vec<Publisher> {
    let mut publishers = Vec::new();
    for _ in 0..PUBLISHERS {
        let publisher = client.publisher(PublisherOptions::default());
        for _ in 0..count {
            publisher.publish("t", Message::new("filler")).await.unwrap();
        }
        publishers.push(publisher);
    }
    publishers
}

/// Publishes its own number through each publisher. Returns the numbers that were confirmed.
async fn publish_numbers(publishers: &[Publisher]) -> BTreeSet<Vec<u8>> {
    let mut confirmed = BTreeSet::new();
    for (number, publisher) in (0_u8..).zip(publishers) {
        if publisher.publish("t", Message::new(vec![number])).await.is_ok() {
            confirmed.insert(vec![number]);
        }
    }
    confirmed
}

async fn stored_payloads(client: Client) -> BTreeSet<Vec<u8>> {
    let mut reader = client.read("t", ReadOptions { from: ReadFrom::Oldest, ..ReadOptions::default() });
    let mut payloads = BTreeSet::new();
    while let Some(stored) = reader.next().await {
        payloads.insert(stored.unwrap().message.payload.to_vec());
    }
    payloads
}

/// Recovers the cluster from a node that has not seen the sessions of the running publishers. Returns whether they
/// continue, and every message that is confirmed to them afterwards is stored.
fn publishers_survive_recovery(scenario: &mut Scenario) -> bool {
    scenario.run_client(async |client: Client| create_topic_with_retention(&client).await);
    scenario.advance(Duration::from_secs(1));
    scenario.set_isolated(1, true);
    scenario.advance(Duration::from_secs(3));

    let resume = Rc::new(Notify::new());
    let resumed = Rc::clone(&resume);
    let running = scenario.spawn(Some(2), async move |client: Client| {
        let publishers = open_publishers(&client, 1).await;
        resumed.notified().await;
        publish_numbers(&publishers).await
    });
    scenario.advance(Duration::from_secs(2));

    scenario.set_isolated(1, false);
    scenario.recover_from(1);
    scenario.wait_until(|scenario| (1..=3).all(|node| scenario.is_ready(node)));
    let _newcomers = scenario.spawn(None, async |client: Client| {
        let _publishers = open_publishers(&client, 3).await;
        std::future::pending::<()>().await;
    });
    scenario.advance(Duration::from_secs(3));

    resume.notify_one();
    let confirmed = scenario.finish(&running);
    !confirmed.is_empty() && confirmed.is_subset(&scenario.run_client(stored_payloads))
}

#[test]
fn messages_confirmed_after_a_recovery_are_stored() {
    check("session IDs are reused after a recovery", |_| {}, publishers_survive_recovery);
}

/// Confirms messages while node 3 is down. Node 2 then loses the last from the end of its log, and starts with node 3
/// before node 1, which has the only copy.
fn lose_the_end_of_a_log(scenario: &mut Scenario, further_damage: fn(&SimDisk)) {
    scenario.advance(Duration::from_secs(1));
    scenario.kill(3);
    scenario.run_client(publish_large_messages);
    let files = scenario.disk(2).files();
    let (segment, _, last_write) =
        files.into_iter().filter(|(path, ..)| path.ends_with(".seg")).max().unwrap();

    scenario.kill(1);
    scenario.kill(2);
    scenario.expect_damage(2);
    scenario.disk(2).truncate_file(&segment, usize::try_from(last_write).unwrap()).unwrap();
    further_damage(&scenario.disk(2));

    scenario.start(2);
    scenario.start(3);
    scenario.advance(Duration::from_secs(5));
    scenario.start(1);
    scenario.wait_until(|scenario| (1..=3).all(|node| scenario.is_ready(node)));
}

/// Keeps the whole log in one segment, and writes no checkpoint that could reveal its loss.
fn log_only(config: &mut Config) {
    config.storage.segment_bytes = 1 << 20;
    config.consensus =
        ConsensusOptions { checkpoint_interval: Duration::from_secs(3_600), ..ConsensusOptions::default() };
}

#[test]
fn node_that_lost_the_end_of_its_log_does_not_vote() {
    let _core = one_core();
    Scenario::run(1, log_only, |scenario| {
        lose_the_end_of_a_log(scenario, |_| {});
        assert_eq!(scenario.run_client(stored_payloads).len(), usize::from(MESSAGES));
    });
}

#[test]
#[should_panic(expected = "leader completeness")]
fn overlooked_end_of_the_log_is_detected() {
    let _core = one_core();
    Scenario::run(1, log_only, |scenario| {
        scenario.enable_bug("overlook the lost end of the log");
        lose_the_end_of_a_log(scenario, |_| {});
    });
}

fn lose_the_live_slot(disk: &SimDisk) {
    disk.truncate_file("log-end", 8 << 10).unwrap();
}

#[test]
fn node_that_also_lost_the_record_of_its_end_does_not_vote() {
    let _core = one_core();
    Scenario::run(1, log_only, |scenario| {
        lose_the_end_of_a_log(scenario, lose_the_live_slot);
        assert_eq!(scenario.run_client(stored_payloads).len(), usize::from(MESSAGES));
    });
}

#[test]
#[should_panic(expected = "leader completeness")]
fn ignored_loss_of_the_live_slot_is_detected() {
    let _core = one_core();
    Scenario::run(1, log_only, |scenario| {
        scenario.enable_bug("ignore a damaged live slot");
        lose_the_end_of_a_log(scenario, lose_the_live_slot);
    });
}

/// Shortens an old segment of node 1 whose successor is deleted, and deletes the indexes. Returns whether a reader on that node
/// then gets all messages.
fn reads_everything_after_losing_old_blocks(scenario: &mut Scenario) -> bool {
    scenario.run_client(publish_large_messages);
    let disk = scenario.disk(1);
    let (segment, _, last_write) =
        disk.files().into_iter().filter(|(path, ..)| path.ends_with(".seg")).max().unwrap();

    scenario.run_client(async |client: Client| {
        client.create_topic("nowhere", Default::default()).await.unwrap();
        let publisher = client.publisher(PublisherOptions::default());
        for _ in 0..40 {
            publisher.publish("nowhere", Message::new(vec![0; 30_000])).await.unwrap();
        }
    });
    scenario.advance(Duration::from_secs(12));

    scenario.kill(1);
    scenario.expect_damage(1);
    disk.truncate_file(&segment, usize::try_from(last_write / 2).unwrap()).unwrap();
    disk.files().iter().filter(|(path, ..)| path.ends_with(".idx")).for_each(|(path, ..)| disk.delete(path));
    scenario.start(1);
    scenario.wait_until(|scenario| scenario.is_ready(1));

    let reading = scenario.spawn(Some(1), async |client: Client| {
        let mut reader = client.read("t", ReadOptions { from: ReadFrom::Oldest, ..ReadOptions::default() });
        let mut count = 0;
        while let Some(Ok(stored)) = reader.next().await {
            assert_eq!(stored.message.payload[0], count, "a reader must not skip a missing message");
            count += 1;
        }
        count == MESSAGES
    });
    scenario.advance(Duration::from_secs(10));
    reading.is_done() && scenario.finish(&reading)
}

#[test]
fn node_that_lost_old_blocks_and_their_index_is_rebuilt() {
    let configure = |config: &mut Config| {
        small_segments(config);
        config.storage.segment_bytes = 160 << 10;
    };
    check("overlook missing blocks", configure, reads_everything_after_losing_old_blocks);
}

#[test]
fn follower_that_lost_acknowledged_entries_catches_up_under_the_same_leader() {
    let _core = one_core();
    Scenario::run(1, log_only, |scenario| {
        let group = GroupId::new(1);
        scenario.advance(Duration::from_secs(1));
        let leader = scenario.leader(group).unwrap();
        let follower = leader % 3 + 1;

        let files = scenario.disk(follower).files();
        let (segment, _, length) =
            files.into_iter().filter(|(path, ..)| path.ends_with(".seg")).max().unwrap();
        scenario.run_client(publish_large_messages);

        scenario.kill(follower);
        scenario.expect_damage(follower);
        scenario.disk(follower).truncate_file(&segment, usize::try_from(length).unwrap()).unwrap();
        scenario.start(follower);
        scenario.wait_until(|scenario| scenario.is_ready(follower));
        scenario.advance(Duration::from_secs(10));

        // Without the third node, a confirm needs the follower.
        scenario.kill(follower % 3 + 1);
        scenario.run_client(async |client: Client| {
            client.publisher(PublisherOptions::default()).publish("t", Message::new("last")).await.unwrap();
        });
        assert_eq!(scenario.run_client(stored_payloads).len(), usize::from(MESSAGES) + 1);
    });
}

/// Flips one bit in every occurrence of `pattern` in the log segments. Returns the number of occurrences.
async fn damage_log(disk: SimDisk, pattern: Vec<u8>) -> usize {
    let mut count = 0;

    for (path, len, _) in disk.files().into_iter().filter(|(path, ..)| path.ends_with(".seg")) {
        let file = disk.mount().open(&path, false).await.unwrap();
        let bytes = file.read_at(0, usize::try_from(len).unwrap()).await.unwrap();

        for (offset, _) in bytes.windows(pattern.len()).enumerate().filter(|(_, window)| *window == pattern) {
            disk.flip_bit(&path, offset, 0).unwrap();
            count += 1;
        }
    }
    count
}

#[test]
fn joined_node_is_repaired_although_the_damage_hides_its_membership() {
    let _core = one_core();
    Scenario::run(1, log_only, |scenario| {
        let joined = scenario.join();
        scenario.wait_until(|scenario| scenario.is_ready(joined));
        scenario.kill(joined);
        scenario.expect_damage(joined);

        // In every membership entry, the ID of node 2 follows the incarnation of node 1.
        let record = scenario.system(1, |system| system.node(NodeId::new(1)).cloned()).flatten().unwrap();
        let disk = scenario.disk(joined);
        let pattern = [record.incarnation.get(), 2].map(u64::to_le_bytes).concat();
        assert!(scenario.run_client(|_| damage_log(disk, pattern)) > 0);

        scenario.start(joined);
        scenario.wait_until(|scenario| scenario.groups(joined).contains(&GroupId::SYSTEM));
    });
}

/// Purges the queue `s` while the traffic between `node` and the other nodes is held. Returns whether the client has tried that
/// node first, and then retried through another one.
fn purge_while_held(scenario: &mut Scenario, node: u64) -> bool {
    let has_session = Rc::new(Cell::new(false));
    let is_held = Rc::new(Notify::new());

    let purging = scenario.spawn(None, {
        let has_session = Rc::clone(&has_session);
        let is_held = Rc::clone(&is_held);

        async move |client: Client| {
            // The first change opens the session, so the second one is a single call.
            client.purge_queue("s").await.unwrap();
            has_session.set(true);
            is_held.notified().await;

            let started = Instant::now();
            client.purge_queue("s").await.unwrap();
            started.elapsed()
        }
    });

    scenario.wait_until(|_| has_session.get());
    (1..=3).filter(|other| *other != node).for_each(|other| scenario.hold(node, other));
    is_held.notify_one();

    scenario.finish(&purging) > Duration::from_millis(500)
}

#[test]
fn late_attempt_of_a_retried_purge_removes_no_newer_message() {
    let _core = one_core();
    Scenario::run(
        1,
        |_| {},
        |scenario| {
            scenario.run_client(async |client: Client| {
                client.create_topic("t", Settings::new()).await.unwrap();
                client.create_queue("s", Settings::new(), &[("t", "#")]).await.unwrap();
            });

            // A client picks a random node for each call, so repeat until it has picked the held one.
            let has_retried = (0..50).any(|_| {
                let leader = scenario.leader(GroupId::new(1)).unwrap();
                let held = leader % 3 + 1;
                let has_retried = purge_while_held(scenario, held);

                let publishing = scenario.spawn(Some(leader), async |client: Client| {
                    client.publisher(PublisherOptions::default()).publish("t", Message::new("newer")).await
                });
                scenario.finish(&publishing).unwrap();

                (1..=3).filter(|other| *other != held).for_each(|other| scenario.release(held, other));
                has_retried
            });
            assert!(has_retried);
            scenario.advance(Duration::from_secs(3));

            let queues = scenario.run_client(async |client: Client| client.queues().await.unwrap());
            assert_eq!(queues[0].counters().ready, 1);
        },
    );
}
