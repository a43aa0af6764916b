//! Scenarios in which a node runs the previous release.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

use crate::one_core;
use quorate_client::v1::{self, backup_part::Part};
use quorate_client::{BackupItem, BackupReader, BackupSource, BackupWriter, Client, RestoreError, Settings};
use quorate_machine::Machine;
use quorate_node::Config;
use quorate_sim::{PREVIOUS_VERSION, Scenario};
use quorate_types::{GroupId, NodeId, Reason, simulation};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Many times as long as a raise takes.
const LONG_ENOUGH: Duration = Duration::from_secs(10);

fn hold(node: u64) {
    simulation::hold_version(Some((NodeId::new(node), PREVIOUS_VERSION)));
}

/// Runs a script on a cluster whose node 3 runs the previous release.
fn with_node_behind(script: impl FnOnce(&mut Scenario) + Send + 'static) {
    Scenario::run_unformed(
        1,
        |_| (),
        |scenario| {
            hold(3);
            scenario.wait_until(|scenario| (1..=3).all(|node| scenario.is_ready(node)));
            script(scenario);
        },
    );
}

/// The versions of all groups on node 1.
fn versions(scenario: &Scenario) -> BTreeSet<u32> {
    scenario.groups(1).into_iter().filter_map(|group| scenario.machine_version(1, group)).collect()
}

fn assert_stays_behind(scenario: &mut Scenario) {
    scenario.advance(LONG_ENOUGH);
    assert_eq!(versions(scenario), [PREVIOUS_VERSION].into());
}

fn wait_until_raised(scenario: &mut Scenario) {
    scenario.wait_until(|scenario| versions(scenario) == [Machine::VERSION].into());
}

fn upgrade_problem(scenario: &mut Scenario) -> Option<v1::Problem> {
    scenario.status(1).problems.into_iter().find(|problem| problem.code == "VERSIONS_MIXED")
}

/// Backs up a new virtual host with one queue, and returns the version that the backup names.
async fn back_up(client: &Client) -> (Vec<v1::BackupPart>, u32) {
    client.create_vhost("shop").await.unwrap();
    client.vhost("shop").create_queue("jobs", Settings::new(), &[]).await.unwrap();

    let mut writer = BackupWriter::begin(Vec::new(), "here", 0).await.unwrap();
    client.back_up("shop", BackupSource::Majority, &mut writer, |_| ()).await.unwrap();
    let (_, file) = writer.end().await.unwrap();

    let mut reader = BackupReader::begin(file.as_slice()).await.unwrap();
    let mut parts = Vec::new();
    loop {
        match reader.next().await.unwrap() {
            BackupItem::Vhost { .. } => {}
            BackupItem::Part(part) => parts.push(part),
            BackupItem::End(_) => break,
        }
    }

    let Some(Part::Header(header)) = &parts[0].part else { panic!("the first part is no header") };
    let version = header.machine_version;
    (parts, version)
}

/// Restores the parts as a backup that was made at `version`.
async fn restore(client: &Client, mut parts: Vec<v1::BackupPart>, version: u32) -> Result<(), Reason> {
    if let Some(Part::Header(header)) = &mut parts[0].part {
        header.machine_version = version;
    }

    let mut writer = BackupWriter::begin(Vec::new(), "here", 0).await.unwrap();
    writer.vhost("copy").await.unwrap();
    for part in &parts {
        writer.part(part).await.unwrap();
    }
    let (_, file) = writer.end().await.unwrap();

    let mut reader = BackupReader::begin(file.as_slice()).await.unwrap();
    match client.restore(&mut reader, &BTreeMap::new(), |_| ()).await {
        Ok(_) => Ok(()),
        Err(RestoreError::Call(error)) => Err(error.refusal().reason),
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn cluster_is_raised_only_when_every_node_answers_with_the_new_version() {
    let _core = one_core();
    with_node_behind(|scenario| {
        assert_stays_behind(scenario);
        assert!(upgrade_problem(scenario).unwrap().text.contains("node 3 runs"));

        // A standby has no vote, but it applies every entry.
        let standby = scenario.join_as_standby();
        scenario.wait_until(|scenario| scenario.members(1, GroupId::SYSTEM).1.contains(&standby));
        hold(standby);
        assert_stays_behind(scenario);

        scenario.kill(standby);
        simulation::hold_version(None);
        assert_stays_behind(scenario);
        assert!(upgrade_problem(scenario).unwrap().text.contains("node 4 does not report"));

        scenario.start(standby);
        wait_until_raised(scenario);
        assert_eq!(upgrade_problem(scenario), None);
    });
}

#[test]
fn restarted_leader_counts_a_node_that_has_joined_since_its_checkpoint() {
    let _core = one_core();

    for seed in 1..=3 {
        let rare_checkpoints = |config: &mut Config| config.consensus.checkpoint_interval = 2 * LONG_ENOUGH;

        Scenario::run_unformed(seed, rare_checkpoints, |scenario| {
            hold(3);
            scenario.wait_until(|scenario| (1..=3).all(|node| scenario.is_ready(node)));
            (1..=3).for_each(|node| scenario.restart(node));
            scenario.wait_until(|scenario| (1..=3).all(|node| scenario.is_ready(node)));

            let standby = scenario.join_as_standby();
            scenario.wait_until(|scenario| {
                (1..=3).any(|node| scenario.system(node, |system| system.nodes().len()) == Some(4))
            });
            (1..=standby).for_each(|node| scenario.kill(node));

            hold(standby);
            (1..=standby).for_each(|node| scenario.start(node));
            assert_stays_behind(scenario);
        });
    }
}

#[test]
fn status_advises_the_upgrade_of_a_member_that_returns_with_the_previous_release() {
    let _core = one_core();
    Scenario::run(
        1,
        |_| (),
        |scenario| {
            hold(3);
            let step = scenario.status(1).next_step.unwrap().text;
            assert!(
                step.contains("node 3") && step.contains("start all nodes with the newest release"),
                "{step}"
            );

            simulation::hold_version(None);
            assert_eq!(scenario.status(1).next_step, None);
        },
    );
}

#[test]
fn node_with_the_previous_release_cannot_join_a_raised_cluster() {
    let _core = one_core();
    Scenario::run(
        1,
        |_| (),
        |scenario| {
            let is_listed =
                |scenario: &Scenario| scenario.system(1, |system| system.nodes().len()) == Some(4);

            hold(4);
            scenario.join();
            scenario.advance(LONG_ENOUGH);
            assert!(!is_listed(scenario));

            simulation::hold_version(None);
            scenario.wait_until(is_listed);
        },
    );
}

#[test]
fn new_cluster_and_new_virtual_host_have_the_newest_version_at_once() {
    let _core = one_core();
    Scenario::run(
        1,
        |_| (),
        |scenario| {
            assert_eq!(scenario.machine_version(1, GroupId::SYSTEM), Some(Machine::VERSION));

            scenario.kill(3);
            let version = scenario.run_client(async |client| back_up(&client).await.1);
            assert_eq!(version, Machine::VERSION);
        },
    );
}

#[test]
fn virtual_host_opens_through_a_node_that_has_not_seen_its_raise() {
    let _core = one_core();
    Scenario::run(
        1,
        |_| (),
        |scenario| {
            // The slow disk lets this node's replicas lag behind their leaders.
            scenario.set_disk_latency(1, Duration::from_millis(100));

            for number in 0..6 {
                let name = format!("host-{number}");
                let creating = scenario.spawn(Some(1), async move |client| client.create_vhost(&name).await);
                let group = GroupId::new(scenario.finish(&creating).unwrap().group);

                assert_eq!(scenario.machine_version(1, group), Some(Machine::VERSION));
                assert!(scenario.now() < LONG_ENOUGH, "host {number} has opened after {:?}", scenario.now());
            }
        },
    );
}

#[test]
fn newer_backup_is_refused_before_its_target_is_replaced() {
    let _core = one_core();
    with_node_behind(|scenario| {
        let parts = scenario.run_client(async |client| {
            let (parts, version) = back_up(&client).await;
            assert_eq!(version, PREVIOUS_VERSION);

            let target = client.create_vhost("copy").await.unwrap();
            assert_eq!(restore(&client, parts.clone(), Machine::VERSION).await, Err(Reason::Upgrading));
            assert!(client.vhosts().await.unwrap().iter().any(|vhost| vhost.group == target.group));
            parts
        });

        simulation::hold_version(None);
        wait_until_raised(scenario);
        scenario.run_client(async |client| {
            assert_eq!(restore(&client, parts.clone(), Machine::VERSION + 1).await, Err(Reason::Upgrading));
            assert_eq!(restore(&client, parts, Machine::VERSION).await, Ok(()));
        });
    });
}
