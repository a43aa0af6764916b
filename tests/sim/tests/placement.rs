//! Scenarios in which a node restarts with an outdated placement.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::{create_vhosts, one_core};
use quorate_client::Client;
use quorate_sim::Scenario;
use quorate_types::{GroupId, LogId};
use std::time::Duration;

/// Disables periodic checkpoints, so nodes write one only during a graceful shutdown.
fn without_checkpoints(config: &mut quorate_node::Config) {
    config.consensus.checkpoint_interval = Duration::from_secs(3_600);
    config.consensus.checkpoint_bytes = 1 << 40;
}

/// Finds one of the first three nodes and one of `groups` that it no longer hosts.
fn find_departed_group(scenario: &Scenario, groups: &[GroupId]) -> Option<(u64, GroupId)> {
    let departed = |node| groups.iter().copied().find(|group| !scenario.groups(node).contains(group));
    (1..=3).find_map(|node| Some((node, departed(node)?)))
}

#[test]
fn leftover_files_of_a_removed_group_are_deleted_on_start() {
    let _core = one_core();
    let stray = GroupId::new(77);
    Scenario::run(
        1,
        |_| {},
        move |scenario| {
            scenario.kill(3);
            // Imitate a node that stored the group's removal but crashed before it deleted the group's files.
            scenario
                .with_storage(3, async move |storage| storage.group(stray).save_vote(vec![1]).await)
                .unwrap()
                .unwrap();
            let before = scenario.with_storage(3, async |storage| storage.groups()).unwrap();
            assert!(before.contains(&stray), "{before:?}");
            scenario.start(3);
            scenario.wait_until(|scenario| scenario.is_ready(3));
            scenario.advance(Duration::from_secs(2));
            scenario.kill(3);
            let after = scenario.with_storage(3, async |storage| storage.groups()).unwrap();
            assert_eq!(after, [GroupId::SYSTEM, GroupId::new(1)]);
        },
    );
}

#[test]
fn outdated_placement_does_not_delete_a_newer_group() {
    let _core = one_core();
    Scenario::run(1, without_checkpoints, |scenario| {
        // The node's last checkpoint contains the cluster, but not the virtual host.
        scenario.restart(3);
        let created = scenario.run_client(async |client: Client| client.create_vhost("n").await).unwrap();
        let group = GroupId::new(created.group);
        scenario.wait_until(|scenario| (1..=3).all(|node| scenario.groups(node).contains(&group)));
        scenario.advance(Duration::from_secs(1));
        scenario.kill(3);
        // The node restarts with an old state of the system group and cannot catch up.
        scenario.set_isolated(3, true);
        scenario.start(3);
        scenario.advance(Duration::from_secs(5));
        scenario.kill(3);
        let last_index = scenario
            .with_storage(3, async move |storage| storage.group(group).last())
            .unwrap()
            .map(|last: LogId| last.index);
        assert!(last_index.is_some_and(|index| index > 0), "{last_index:?}");
        scenario.set_isolated(3, false);
        scenario.start(3);
        scenario.wait_until(|scenario| scenario.is_ready(3));
        assert!(scenario.groups(3).contains(&group));
    });
}

#[test]
fn outdated_placement_does_not_restart_a_departed_group() {
    let _core = one_core();
    Scenario::run(1, without_checkpoints, |scenario| {
        let groups = scenario.run_client(create_vhosts).unwrap();
        // The last checkpoints of these nodes contain the initial placement.
        (1..=3).for_each(|node| scenario.restart(node));
        assert_eq!(scenario.join(), 4);
        scenario.wait_until(|scenario| find_departed_group(scenario, &groups).is_some());
        let (node, group) = find_departed_group(scenario, &groups).unwrap();
        scenario.advance(Duration::from_millis(200));
        scenario.kill(node);
        scenario.set_isolated(node, true);
        scenario.start(node);
        scenario.advance(Duration::from_secs(5));
        assert!(!scenario.groups(node).contains(&group), "{group} runs on node {node}, which it has left");
        scenario.set_isolated(node, false);
        scenario.wait_until(|scenario| scenario.is_ready(node));
    });
}

/// The leader of the system group decides the placement. Another leader that cannot reach it may have missed a move. It
/// must not add back the old voter, whose node deletes its files as soon as it learns of the move.
#[test]
fn leader_with_an_outdated_placement_does_not_change_members() {
    let _core = one_core();
    Scenario::run(1, without_checkpoints, |scenario| {
        let groups = scenario.run_client(create_vhosts).unwrap();
        // The last checkpoints of these nodes contain the initial placement. That of node 4 will be newer.
        (1..=3).for_each(|node| scenario.restart(node));
        assert_eq!(scenario.join(), 4);
        scenario.wait_until(|scenario| find_departed_group(scenario, &groups).is_some());
        scenario.wait_until(|scenario| scenario.system(4, |system| system.moves().is_empty()) == Some(true));
        scenario.restart(4);
        let (former_host, group) = find_departed_group(scenario, &groups).unwrap();
        let stale = (1..=3).find(|node| *node != former_host).unwrap();
        (1..=4).for_each(|node| scenario.kill(node));
        // These nodes are a majority of the moved group, but not of the system group.
        [stale, 4].into_iter().for_each(|node| scenario.start(node));
        scenario.wait_until(|scenario| {
            if scenario.leader(group) == Some(4) {
                scenario.transfer_leadership(4);
            }
            scenario.leader(group) == Some(stale)
        });
        let before = scenario.members(stale, group);
        assert!(!before.0.contains(&former_host), "{before:?}");
        scenario.advance(Duration::from_secs(3));
        assert_eq!(scenario.members(stale, group), before);
        (1..=4).filter(|node| ![stale, 4].contains(node)).for_each(|node| scenario.start(node));
        scenario.wait_until(|scenario| (1..=4).all(|node| scenario.is_ready(node)));
    });
}
