//! Scenarios in which the restore of a virtual host is interrupted.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

use crate::one_core;
use quorate_client::{
    BackupReader, BackupSource, BackupWriter, CallError, Client, ConsumerOptions, Message, PublisherOptions,
    RestoreError, Settings,
};
use quorate_sim::{ClientTask, Scenario};
use quorate_types::{GroupId, Reason};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Notify;

/// Number of messages. Each is so large that it fills a part of the backup on its own.
const MESSAGES: u8 = 4;
const PAYLOAD: usize = 900 << 10;

fn long_operation_timeout(config: &mut quorate_node::Config) {
    config.operation_timeout = Duration::from_secs(10);
}

/// Creates a virtual host with a queue and messages, and returns its backup.
async fn prepare(client: Client) -> Vec<u8> {
    client.create_vhost("shop").await.unwrap();
    let shop = client.vhost("shop");
    shop.create_topic("t", Settings::new()).await.unwrap();
    shop.create_queue("s", Settings::new(), &[("t", "#")]).await.unwrap();
    let publisher = shop.publisher(PublisherOptions::default());
    for n in 0..MESSAGES {
        publisher.publish("t", Message::new(vec![n; PAYLOAD])).await.unwrap();
    }
    let mut backup = BackupWriter::begin(Vec::new(), "here", 0).await.unwrap();
    client.back_up("shop", BackupSource::Majority, &mut backup, |_| ()).await.unwrap();
    backup.end().await.unwrap().1
}

async fn restore(client: Client, backup: Vec<u8>, target: &str) -> Result<usize, RestoreError> {
    let mut reader = BackupReader::begin(backup.as_slice()).await?;
    let names = BTreeMap::from([("shop".to_owned(), target.to_owned())]);
    client.restore(&mut reader, &names, |_| ()).await.map(|restored| restored.len())
}

type Restoring = ClientTask<Option<Result<usize, RestoreError>>>;

/// Starts a restore that `stop` can cancel, and waits until the new virtual host is being restored on all nodes.
/// Returns the task, the virtual host's group and its leader.
fn start_restore(
    scenario: &mut Scenario,
    backup: Vec<u8>,
    target: &'static str,
    stop: &Rc<Notify>,
) -> (Restoring, GroupId, u64) {
    let before: BTreeSet<GroupId> = scenario.groups(1).into_iter().collect();
    let stop = Rc::clone(stop);
    let restoring = scenario.spawn(None, async move |client| {
        tokio::select! {
            biased;
            () = stop.notified() => None,
            restored = restore(client, backup, target) => Some(restored),
        }
    });
    let group = |scenario: &Scenario| scenario.groups(1).into_iter().find(|group| !before.contains(group));
    scenario.wait_until(|scenario| {
        group(scenario).is_some_and(|group| (1..=3).all(|node| scenario.is_restoring(node, group)))
    });
    let group = group(scenario).unwrap();
    scenario.wait_until(|scenario| scenario.leader(group).is_some());
    let leader = scenario.leader(group).unwrap();
    (restoring, group, leader)
}

/// Starts a restore and stops it halfway, as if its client were killed.
fn interrupt_restore(scenario: &mut Scenario, backup: Vec<u8>, target: &'static str) {
    let stop = Rc::new(Notify::new());
    let (restoring, _, _) = start_restore(scenario, backup, target, &stop);
    stop.notify_one();
    assert!(scenario.finish(&restoring).is_none(), "the restore finished before it was stopped");
}

fn assert_restore_succeeds(scenario: &mut Scenario, backup: Vec<u8>, target: &'static str) {
    assert_eq!(scenario.run_client(async move |client| restore(client, backup, target).await).unwrap(), 1);
    assert_has_all_messages(scenario, target);
}

fn assert_has_all_messages(scenario: &mut Scenario, vhost: &'static str) {
    let consumed = scenario.run_client(async move |client| consume(client, vhost).await);
    assert_eq!(consumed, (0..MESSAGES).collect::<Vec<_>>());
}

async fn consume(client: Client, vhost: &str) -> Vec<u8> {
    let mut consumer = client.vhost(vhost).consume("s", ConsumerOptions::default()).await.unwrap();
    let mut first_bytes = Vec::new();
    for _ in 0..MESSAGES {
        let delivery = consumer.next().await.unwrap().unwrap();
        assert_eq!(delivery.message.payload.len(), PAYLOAD);
        first_bytes.push(delivery.message.payload[0]);
        delivery.ack().await.unwrap();
    }
    first_bytes
}

#[test]
fn restore_survives_the_death_of_the_vhost_leader() {
    let _core = one_core();
    Scenario::run(1, long_operation_timeout, |scenario| {
        let backup = scenario.run_client(prepare);
        let (restoring, group, leader) = start_restore(scenario, backup, "copy", &Rc::default());
        scenario.kill(leader);
        assert_eq!(scenario.finish(&restoring).unwrap().unwrap(), 1);
        scenario.start(leader);
        scenario.wait_until(|scenario| scenario.is_ready(leader));
        scenario.wait_until(|scenario| (1..=3).all(|node| !scenario.is_restoring(node, group)));
        assert_has_all_messages(scenario, "copy");
    });
}

#[test]
fn interrupted_restore_is_unusable_and_can_be_retried_after_a_delete() {
    let _core = one_core();
    Scenario::run(1, long_operation_timeout, |scenario| {
        let backup = scenario.run_client(prepare);
        // Truncate the backup after the payloads: all data is present, but the reader cannot verify that.
        let truncated = backup[..backup.len() - 1].to_vec();
        let broken = scenario.run_client(async move |client| restore(client, truncated, "copy").await);
        assert!(matches!(broken, Err(RestoreError::Format(_))), "{broken:?}");
        let names = scenario.run_client(async |client| client.vhosts().await.unwrap());
        assert!(names.iter().all(|n| n.name != "copy"));
        interrupt_restore(scenario, backup.clone(), "copy");
        let refused = |result: Result<(), CallError>| result.unwrap_err().refusal().reason;
        let reason = scenario.run_client(async move |client| {
            let copy = client.vhost("copy");
            refused(copy.create_topic("mine", Settings::new()).await)
        });
        assert_eq!(reason, Reason::VhostRestoring);
        scenario.run_client(async |client| client.delete_vhost("copy").await.unwrap());
        assert_restore_succeeds(scenario, backup, "copy");
    });
}

#[test]
fn interrupted_restore_of_the_default_vhost_can_be_retried_after_a_delete() {
    let _core = one_core();
    Scenario::run(1, long_operation_timeout, |scenario| {
        let backup = scenario.run_client(prepare);
        interrupt_restore(scenario, backup.clone(), "/");
        scenario.run_client(async |client| client.delete_vhost("/").await.unwrap());
        // The virtual host exists again, and is protected from deletion again.
        let refused = scenario.run_client(async |client| client.delete_vhost("/").await);
        assert_eq!(refused.unwrap_err().refusal().reason, Reason::VhostNotEmpty);
        assert_restore_succeeds(scenario, backup, "/");
    });
}
