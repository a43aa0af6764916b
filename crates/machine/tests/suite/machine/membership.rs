//! Tests of cluster membership in the system group: nodes join, are removed or are drained, and replicas move between
//! them one step at a time.
#![allow(clippy::indexing_slicing, reason = "a test fails by panicking")]

use crate::common::{Driver, node_record};
use quorate_machine::{Move, Op, ReplicaCount, Reply, System, SystemOp};
use quorate_types::{GroupId, NodeId, Reason, VhostName};
use std::collections::BTreeSet;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

pub(super) fn id(node: u64) -> NodeId {
    NodeId::new(node)
}

pub(super) fn ids(nodes: &[u64]) -> Vec<NodeId> {
    nodes.iter().copied().map(NodeId::new).collect()
}

pub(super) fn system(driver: &Driver) -> &System {
    driver.machine.system().unwrap()
}

pub(super) fn join(driver: &mut Driver, node: u64, incarnation: u64, zone: &str) -> Reply {
    driver
        .run_leader(SystemOp::JoinNode {
            node: node_record(node, incarnation),
            zone: zone.to_owned(),
            allow_new: true,
            standby: false,
        })
        .0
}

pub(super) fn create_vhost(driver: &mut Driver, name: &str) {
    let vhost = VhostName::parse(name).unwrap();
    driver.run_leader(SystemOp::CreateVhost { vhost, silent_nodes: Vec::new() }).0.unwrap();
}

fn create_vhosts(driver: &mut Driver, prefix: &str, count: u32) {
    for number in 0..count {
        create_vhost(driver, &format!("{prefix}-{number}"));
    }
}

fn reason(reply: Reply) -> Option<Reason> {
    reply.err().map(|refusal| refusal.reason())
}

/// Starts and completes replica moves until the system group plans no more. Returns the number of moves.
pub(super) fn rebalance(driver: &mut Driver, usable: &[u64]) -> usize {
    for moves in 0..1_000 {
        let Some(Move { group, from, to }) = system(driver).next_move(|n| usable.contains(&n.get())) else {
            return moves;
        };
        assert!(to.iter().filter(|n| !from.contains(n)).count() <= 2, "move too large: {from:?} to {to:?}");
        driver.run_leader(SystemOp::MoveGroup { group, from: from.clone(), to: to.clone() }).0.unwrap();
        assert!(from.iter().chain(&to).all(|n| system(driver).has_replica_on(group, *n)));
        driver.run_leader(SystemOp::GroupMoved { group, to: to.clone() }).0.unwrap();
        assert_eq!(system(driver).voters_of(group), Some(&to[..]));
        assert_eq!(driver.reloaded().system(), driver.machine.system());
    }
    panic!("the placement did not converge within 1,000 moves");
}

#[test]
fn node_must_join_as_new_and_then_gets_its_share_of_replicas() {
    let mut driver = Driver::formed_cluster(3);
    create_vhosts(&mut driver, "orders", 9);
    let unknown = Op::System(SystemOp::JoinNode {
        node: node_record(4, 4),
        zone: "a".to_owned(),
        allow_new: false,
        standby: false,
    });
    assert_eq!(reason(driver.run_leader(unknown).0), Some(Reason::InvalidArgument));
    join(&mut driver, 4, 4, "").unwrap();
    join(&mut driver, 5, 5, "").unwrap();
    assert!(rebalance(&mut driver, &[1, 2, 3, 4, 5]) > 0);
    let load = |node| system(&driver).groups().iter().filter(|p| p.nodes.contains(&id(node))).count();
    assert!((1..=5).map(load).all(|replicas| replicas == 6), "{:?}", (1..=5).map(load).collect::<Vec<_>>());
}

#[test]
fn unreachable_node_gets_no_replicas() {
    let mut driver = Driver::formed_cluster(3);
    create_vhosts(&mut driver, "orders", 9);
    join(&mut driver, 4, 4, "").unwrap();
    assert_eq!(rebalance(&mut driver, &[1, 2, 3]), 0);
}

#[test]
fn replica_count_grows_from_one_to_three_and_skips_two() {
    let mut driver = Driver::formed_cluster(1);
    join(&mut driver, 2, 2, "").unwrap();
    assert_eq!(rebalance(&mut driver, &[1, 2]), 0);
    assert_eq!(system(&driver).system_voters(&ids(&[1]), &[]), ids(&[1]));
    join(&mut driver, 3, 3, "").unwrap();
    rebalance(&mut driver, &[1, 2, 3]);
    assert_eq!(system(&driver).voters_of(GroupId::new(1)), Some(&ids(&[1, 2, 3])[..]));
    assert_eq!(system(&driver).system_voters(&ids(&[1]), &[]), ids(&[1, 2, 3]));
}

#[test]
fn group_with_too_few_replicas_gives_none_up() {
    let mut single = Driver::formed_cluster(1);
    create_vhosts(&mut single, "orders", 3);
    join(&mut single, 2, 2, "").unwrap();
    assert_eq!(rebalance(&mut single, &[1, 2]), 0);

    // The third node does not answer, so the groups cannot grow yet.
    join(&mut single, 3, 3, "").unwrap();
    assert_eq!(rebalance(&mut single, &[1, 2]), 0);

    let mut five = Driver::formed_cluster(3);
    for (node, zone) in [(1, "a"), (2, "a"), (3, "a"), (4, "b"), (5, "c")] {
        join(&mut five, node, node, zone).unwrap();
    }
    five.run_leader(SystemOp::SetReplicas { vhost: None, count: Some(ReplicaCount::Five) }).0.unwrap();
    assert_eq!(rebalance(&mut five, &[1, 2, 3, 4]), 0);
}

#[test]
fn replicas_are_spread_over_all_zones() {
    let mut driver = Driver::formed_cluster(3);
    for node in 1..=3 {
        join(&mut driver, node, node, "a").unwrap();
    }
    create_vhosts(&mut driver, "orders", 4);
    join(&mut driver, 4, 4, "b").unwrap();
    join(&mut driver, 5, 5, "c").unwrap();
    rebalance(&mut driver, &[1, 2, 3, 4, 5]);
    create_vhosts(&mut driver, "later", 4);
    for placement in system(&driver).groups() {
        assert_eq!(system(&driver).zone_count(&placement.nodes), 3, "{placement:?}");
    }
}

#[test]
fn removed_node_is_forgotten_only_after_its_replicas_moved() {
    let mut driver = Driver::formed_cluster(4);
    create_vhosts(&mut driver, "orders", 8);
    driver.run_leader(SystemOp::RemoveNode { node: id(2) }).0.unwrap();
    assert_eq!(reason(driver.run_leader(SystemOp::ForgetNode { node: id(2) }).0), Some(Reason::QuorumAtRisk));
    assert_eq!(system(&driver).system_voters(&ids(&[1, 2, 3]), &[]), ids(&[1, 3, 4]));
    rebalance(&mut driver, &[1, 2, 3, 4]);
    let nodes: BTreeSet<NodeId> = system(&driver).groups().into_iter().flat_map(|p| p.nodes).collect();
    assert_eq!(nodes, ids(&[1, 3, 4]).into_iter().collect());
    driver.run_leader(SystemOp::ForgetNode { node: id(2) }).0.unwrap();
    assert_eq!(system(&driver).node(id(2)), None);

    let register = |incarnation| Op::System(SystemOp::RegisterNode { node: node_record(2, incarnation) });
    assert_eq!(reason(driver.run_leader(register(2)).0), Some(Reason::NodeRemoved));
    assert_eq!(reason(join(&mut driver, 2, 2, "")), Some(Reason::NodeRemoved));
    join(&mut driver, 2, 22, "").unwrap();
    driver.run_leader(register(22)).0.unwrap();
    assert_eq!(
        system(&driver).removed_incarnation(id(2)),
        Some(quorate_types::Incarnation::new(2)),
        "the former data directory stays refused"
    );
}

#[test]
fn removal_that_leaves_too_few_nodes_is_refused() {
    let mut driver = Driver::formed_cluster(4);
    assert_eq!(reason(driver.run_leader(SystemOp::RemoveNode { node: id(9) }).0), Some(Reason::NodeNotFound));
    driver.run_leader(SystemOp::RemoveNode { node: id(4) }).0.unwrap();
    driver.run_leader(SystemOp::RemoveNode { node: id(4) }).0.unwrap();
    assert_eq!(reason(driver.run_leader(SystemOp::RemoveNode { node: id(3) }).0), Some(Reason::QuorumAtRisk));
    assert_eq!(
        reason(Driver::formed_cluster(1).run_leader(SystemOp::RemoveNode { node: id(1) }).0),
        Some(Reason::QuorumAtRisk)
    );
}

#[test]
fn stale_moves_are_ignored_and_a_moved_group_has_no_initial_voters() {
    let mut driver = Driver::formed_cluster(4);
    let group = GroupId::new(1);
    assert_eq!(system(&driver).groups()[0].initial_voters.len(), 3);
    let (from, to) = (ids(&[1, 2, 3]), ids(&[1, 2, 4]));
    let stale = Op::System(SystemOp::MoveGroup { group, from: to.clone(), to: from.clone() });
    driver.run_leader(stale).0.unwrap();
    assert!(system(&driver).moves().is_empty());
    driver.run_leader(SystemOp::MoveGroup { group, from: from.clone(), to: to.clone() }).0.unwrap();
    driver.run_leader(SystemOp::GroupMoved { group, to: from.clone() }).0.unwrap();
    assert_eq!(system(&driver).moves().len(), 1, "a report of another target must not end the move");
    driver.run_leader(SystemOp::GroupMoved { group, to }).0.unwrap();
    assert!(system(&driver).groups()[0].initial_voters.is_empty());
}

#[test]
fn move_to_a_removed_node_is_retargeted() {
    let mut driver = Driver::formed_cluster(3);
    create_vhosts(&mut driver, "orders", 9);
    join(&mut driver, 4, 4, "").unwrap();
    // Start the maximum number of concurrent moves to node 4, which then fails.
    let usable = |lost: u64| move |n: NodeId| n.get() != lost;
    while let Some(Move { group, from, to }) = system(&driver).next_move(usable(0)) {
        driver.run_leader(SystemOp::MoveGroup { group, from, to }).0.unwrap();
    }
    let moving: Vec<GroupId> = system(&driver).moves().keys().copied().collect();
    assert_eq!(moving.len(), 2);
    assert_eq!(system(&driver).next_move(usable(4)), None, "an unreachable node may still return");
    driver.run_leader(SystemOp::RemoveNode { node: id(4) }).0.unwrap();
    for _ in &moving {
        let Move { group, from, to } = system(&driver).next_move(usable(4)).unwrap();
        assert_eq!((&from, &to), (&ids(&[1, 2, 3]), &ids(&[1, 2, 3])));
        driver.run_leader(SystemOp::MoveGroup { group, from, to: to.clone() }).0.unwrap();
        assert!(system(&driver).has_replica_on(group, id(4)), "node 4 may already be a voter");
        assert_eq!(driver.reloaded().system(), driver.machine.system());
        driver.run_leader(SystemOp::GroupMoved { group, to }).0.unwrap();
        assert!(!system(&driver).has_replica_on(group, id(4)));
    }
    assert!(system(&driver).moves().is_empty());
    driver.run_leader(SystemOp::ForgetNode { node: id(4) }).0.unwrap();
    assert_eq!(system(&driver).node(id(4)), None);
}

#[test]
fn move_completes_although_its_source_and_target_are_removed() {
    let mut driver = Driver::formed_cluster(3);
    join(&mut driver, 4, 4, "").unwrap();
    join(&mut driver, 5, 5, "").unwrap();
    let (group, from) = (GroupId::new(1), ids(&[1, 2, 3]));
    driver.run_leader(SystemOp::MoveGroup { group, from, to: ids(&[1, 2, 4]) }).0.unwrap();
    for removed in [1, 4] {
        driver.run_leader(SystemOp::RemoveNode { node: id(removed) }).0.unwrap();
    }
    // The failed node never catches up, so no move can complete until its target excludes that node.
    while system(&driver).voters_of(group).unwrap().contains(&id(4)) {
        let Move { group, from, to } = system(&driver).next_move(|n| n != id(4)).unwrap();
        driver.run_leader(SystemOp::MoveGroup { group, from, to }).0.unwrap();
    }
    rebalance(&mut driver, &[1, 2, 3, 5]);
    let to = system(&driver).moves().get(&group).cloned().unwrap();
    driver.run_leader(SystemOp::GroupMoved { group, to }).0.unwrap();
    assert_eq!(system(&driver).voters_of(group), Some(&ids(&[2, 3, 5])[..]));
}

#[test]
fn one_node_drains_at_a_time_and_the_drain_expires() {
    let mut driver = Driver::formed_cluster(3);
    let begin = |node| Op::System(SystemOp::BeginDrain { node: id(node), duration: MINUTE });
    driver.run_leader(begin(1)).0.unwrap();
    driver.run_leader(begin(1)).0.unwrap();
    assert_eq!(reason(driver.run_leader(begin(2)).0), Some(Reason::DrainBusy));
    assert_eq!(reason(driver.run_leader(begin(9)).0), Some(Reason::NodeNotFound));
    driver.run_leader(SystemOp::EndDrain { node: id(2) }).0.unwrap();
    assert_eq!(system(&driver).drain().map(|drain| drain.node), Some(id(1)));
    assert_eq!(driver.reloaded().system(), driver.machine.system());
    driver.advance(60_000);
    assert_eq!(system(&driver).drain(), None);
    driver.run_leader(begin(2)).0.unwrap();
    driver.run_leader(SystemOp::EndDrain { node: id(2) }).0.unwrap();
    driver.run_leader(begin(3)).0.unwrap();
}

#[test]
fn new_vhost_on_two_nodes_has_as_many_replicas_as_the_others() {
    let replicas = |driver: &Driver| -> Vec<usize> {
        system(driver).groups().iter().map(|placement| placement.nodes.len()).collect()
    };

    let mut growing = Driver::formed_cluster(1);
    join(&mut growing, 2, 2, "").unwrap();
    create_vhost(&mut growing, "orders");
    assert_eq!(replicas(&growing), [1, 1]);

    join(&mut growing, 3, 3, "").unwrap();
    rebalance(&mut growing, &[1, 2, 3]);
    assert_eq!(replicas(&growing), [3, 3]);

    let mut pair = Driver::formed_cluster(2);
    create_vhost(&mut pair, "orders");
    assert_eq!(replicas(&pair), [2, 2]);
}

#[test]
fn node_cannot_join_before_the_founders_are_recorded() {
    let mut driver = Driver::new(GroupId::SYSTEM);
    assert!(join(&mut driver, 4, 4, "").is_err());

    driver.run_leader(SystemOp::FormCluster { nodes: vec![node_record(1, 1)] }).0.unwrap();
    join(&mut driver, 4, 4, "").unwrap();
    assert_eq!(system(&driver).nodes().len(), 2);
}

#[test]
fn target_of_a_move_that_loses_its_disk_is_expected_to_vote() {
    let mut driver = Driver::new(GroupId::SYSTEM);
    driver.run_leader(SystemOp::FormCluster { nodes: vec![node_record(1, 1)] }).0.unwrap();
    join(&mut driver, 2, 2, "").unwrap();
    join(&mut driver, 3, 3, "").unwrap();
    let Move { group, from, to } = system(&driver).next_move(|_| true).unwrap();
    driver.run_leader(SystemOp::MoveGroup { group, from, to: to.clone() }).0.unwrap();

    // Node 2 only restarts.
    join(&mut driver, 2, 2, "").unwrap();
    join(&mut driver, 3, 9, "").unwrap();
    assert_eq!(system(&driver).placement(group).unwrap().nodes, ids(&[1, 3]));
    assert_eq!(driver.reloaded().system(), driver.machine.system());

    driver.run_leader(SystemOp::GroupMoved { group, to }).0.unwrap();
    assert_eq!(system(&driver).placement(group).unwrap().nodes, ids(&[1, 2, 3]));
}

#[test]
fn new_virtual_host_avoids_silent_nodes_if_there_are_enough_others() {
    for (silent, expected) in [(&[4, 5][..], [1, 2, 3]), (&[3, 4, 5], [1, 2, 4])] {
        let mut driver = Driver::formed_cluster(5);
        let vhost = VhostName::parse("new").unwrap();
        driver.run_leader(SystemOp::CreateVhost { vhost, silent_nodes: ids(silent) }).0.unwrap();

        assert_eq!(system(&driver).voters_of(GroupId::new(2)), Some(&ids(&expected)[..]));
    }
}
