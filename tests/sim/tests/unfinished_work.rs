//! Scenarios in which a command or a copy does not end. The status must say so, until the work is done.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::members::{is_member, prepare, publish_steadily};
use crate::{VHOSTS, create_vhosts, one_core};
use quorate_client::v1::ImportDefinitionsRequest;
use quorate_client::{
    BackupReader, BackupSource, BackupWriter, CallError, Client, Message, RestoreError, Settings,
};
use quorate_machine::System;
use quorate_node::Config;
use quorate_sim::Scenario;
use quorate_types::{Reason, VhostName};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Notify;

fn run(configure: fn(&mut Config), script: fn(&mut Scenario)) {
    let _core = one_core();

    Scenario::run(1, configure, script);
}

/// Waits until the status has exactly the problems with these codes.
fn wait_for_problems(scenario: &mut Scenario, expected: &[&str]) {
    let mut problems = Vec::new();
    for _ in 0..60 {
        problems = scenario.status(2).problems;
        if problems.iter().map(|problem| problem.code.as_str()).eq(expected.iter().copied()) {
            return;
        }
        scenario.advance(Duration::from_secs(1));
    }
    unreachable!("expected {expected:?}, found {problems:?}");
}

/// Sends a command to node 1. Kills the command and the node as soon as that node's system group `has_begun`, and restarts the node.
fn interrupt<F: Future + 'static>(
    scenario: &mut Scenario,
    command: impl FnOnce(Client) -> F + 'static,
    has_begun: fn(&System) -> bool,
) {
    let stop = Rc::new(Notify::new());
    let stopped = Rc::clone(&stop);
    let task = scenario.spawn(Some(1), async move |client| {
        tokio::select! {
            biased;
            () = stopped.notified() => false,
            _ = command(client) => true,
        }
    });

    scenario.wait_until(|scenario| scenario.system(1, has_begun) == Some(true));
    scenario.kill(1);
    stop.notify_one();
    assert!(!scenario.finish(&task), "the command ended before it was interrupted");
    scenario.start(1);
}

fn has_shop(system: &System) -> bool {
    system.vhost(&VhostName::parse("shop").unwrap()).is_some()
}

async fn add_shop(client: Client) -> Result<(), CallError> {
    client.vhost("shop").put_vhost(Some("the shop"), None).await
}

#[test]
fn interrupted_creation_is_reported_until_it_is_repeated() {
    run(
        |_| {},
        |scenario| {
            interrupt(scenario, add_shop, has_shop);
            wait_for_problems(scenario, &["VHOST_INCOMPLETE"]);

            scenario.run_client(add_shop).unwrap();
            wait_for_problems(scenario, &[]);
            let settings =
                scenario.run_client(async |client| client.vhost("shop").get_vhost_settings().await);
            assert_eq!(settings.unwrap().description, "the shop");
        },
    );
}

async fn import(client: Client) -> Result<usize, CallError> {
    let file = r#"{
        "vhosts": [{"name": "/"}, {"name": "shop"}],
        "queues": [{"vhost": "shop", "name": "orders", "durable": true}]
    }"#;

    client.import_definitions(ImportDefinitionsRequest { file: file.into(), ..Default::default() }).await?;
    Ok(client.vhost("shop").queues().await?.len())
}

#[test]
fn interrupted_import_is_reported_for_new_and_existing_vhosts_until_it_is_repeated() {
    run(
        |_| {},
        |scenario| {
            interrupt(scenario, import, has_shop);
            wait_for_problems(scenario, &["VHOST_INCOMPLETE"; 2]);

            assert_eq!(scenario.run_client(import).unwrap(), 1);
            wait_for_problems(scenario, &[]);
        },
    );
}

/// Returns a backup of three virtual hosts with one message each.
async fn back_up(client: Client) -> Vec<u8> {
    create_vhosts(client.clone()).await.unwrap();

    let mut backup = BackupWriter::begin(Vec::new(), "here", 0).await.unwrap();
    for name in VHOSTS {
        let vhost = client.vhost(name);
        vhost.create_topic("t", Settings::new()).await.unwrap();
        vhost.create_queue("s", Settings::new(), &[("t", "#")]).await.unwrap();
        vhost.publisher(Default::default()).publish("t", Message::new(name)).await.unwrap();

        client.back_up(name, BackupSource::Majority, &mut backup, |_| ()).await.unwrap();
    }
    backup.end().await.unwrap().1
}

async fn restore(client: Client, backup: Vec<u8>) -> Result<usize, RestoreError> {
    let names = BTreeMap::from(VHOSTS.map(|name| (name.to_owned(), format!("{name}-copy"))));

    Ok(client.restore(&mut BackupReader::begin(backup.as_slice()).await?, &names, drop).await?.len())
}

#[test]
fn restore_that_has_opened_only_its_first_vhost_is_completed_once() {
    run(
        |config| config.operation_timeout = Duration::from_secs(10),
        |scenario| {
            let backup = scenario.run_client(back_up);
            let [first, second] = [backup.clone(), backup.clone()];
            let has_opened_one = |system: &System| system.vhosts().len() == 7 && system.restores().len() == 2;
            interrupt(scenario, |client| restore(client, first), has_opened_one);
            wait_for_problems(scenario, &["VHOST_RESTORING"; 2]);

            assert_eq!(scenario.run_client(|client| restore(client, second)).unwrap(), 3);
            wait_for_problems(scenario, &[]);

            let again = scenario.run_client(|client| restore(client, backup));
            assert!(
                matches!(&again, Err(RestoreError::Call(error)) if error.refusal().reason == Reason::VhostNotEmpty),
                "{again:?}"
            );
        },
    );
}

/// A new replica needs a snapshot, which must leave 32 MiB free.
fn with_snapshots(config: &mut Config) {
    config.consensus.snapshot_entries = 20;
    config.consensus.tail_entries = 0;
    config.disk_free_bytes_min = Some(64 << 20);
}

#[test]
fn copy_that_waits_for_disk_space_is_reported_and_is_no_fault() {
    run(with_snapshots, |scenario| {
        scenario.run_client(prepare).unwrap();
        scenario.run_client(|client| publish_steadily(client, 200)).unwrap();

        let new = scenario.join();
        scenario.set_disk_free(new, 24 << 20);
        scenario.wait_until(|scenario| is_member(scenario, 1, new));
        scenario.retire(3);
        scenario.run_client(async |client| client.remove_node(3).await).unwrap();

        scenario.advance(Duration::from_secs(15));
        let problems = scenario.status(2).problems;
        let has = |code: &str| problems.iter().any(|problem| problem.code == code);
        assert!(has("COPY_BLOCKED") && !has("CANNOT_APPLY"), "{problems:?}");

        scenario.set_disk_free(new, 1 << 30);
        wait_for_problems(scenario, &[]);
    });
}
