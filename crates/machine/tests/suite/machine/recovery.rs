//! Tests of the change with which the system group continues after a recovery.

use super::membership::{create_vhost, id, ids, join, rebalance, system};
use super::replicas::{join_as_standby, remove};
use crate::common::{Driver, node_record, reason};
use quorate_machine::{NodeRecord, RecoveredCluster, ReplicaCount, Reply, SystemOp};
use quorate_types::{GroupId, NodeId, Reason, VhostName};
use std::time::Duration;

/// The group of the virtual host `/`.
const DEFAULT_GROUP: GroupId = GroupId::new(1);

/// A recovery that places all known groups on `hosts`. The incarnation of each survivor equals its ID.
fn plan(driver: &Driver, survivors: &[u64], hosts: &[u64]) -> RecoveredCluster {
    let groups = system(driver).groups().into_iter().map(|placement| placement.group);

    RecoveredCluster {
        survivors: survivors.iter().map(|node| node_record(*node, *node).voter()).collect(),
        hosts: groups.map(|group| (group, ids(hosts).into_iter().collect())).collect(),
    }
}

/// Applies a recovery, and checks that its result survives a restart.
fn apply(driver: &mut Driver, recovered: RecoveredCluster) -> Reply {
    let reply = driver.run_leader(SystemOp::Recover(recovered)).0;

    assert_eq!(driver.reloaded().system(), driver.machine.system());
    reply
}

fn recover(driver: &mut Driver, survivors: &[u64], hosts: &[u64]) {
    let recovered = plan(driver, survivors, hosts);
    apply(driver, recovered).unwrap();
}

/// Starts a node with an empty disk, and without the option `--join`.
fn return_empty(driver: &mut Driver, node: u64, standby: bool) -> Reply {
    let node = node_record(node, 100 + node);
    driver.run_leader(SystemOp::JoinNode { node, zone: String::new(), allow_new: false, standby }).0
}

fn remove_completely(driver: &mut Driver, node: u64, remaining: &[u64]) {
    remove(driver, node).unwrap();
    rebalance(driver, remaining);
    driver.run_leader(SystemOp::ForgetNode { node: id(node) }).0.unwrap();
}

fn ids_of(records: Vec<NodeRecord>) -> Vec<NodeId> {
    records.into_iter().map(|record| record.node).collect()
}

#[test]
fn recovery_removes_the_lost_nodes_and_asks_for_their_replicas() {
    let mut driver = Driver::formed_cluster(3);

    recover(&mut driver, &[2], &[2]);

    let system = system(&driver);
    assert_eq!(ids_of(system.nodes()), ids(&[2]));
    assert_eq!(system.vacant_nodes(), ids(&[1, 3]));
    assert_eq!(system.voters_of(DEFAULT_GROUP), Some(&ids(&[2])[..]));
    assert_eq!(system.required_replicas(DEFAULT_GROUP), Some(ReplicaCount::Three));
    assert_eq!(system.placement(DEFAULT_GROUP).unwrap().initial_voters, []);
}

#[test]
fn recovery_of_a_single_node_asks_for_no_more_replicas() {
    let mut driver = Driver::formed_cluster(1);

    recover(&mut driver, &[1], &[1]);

    assert_eq!(system(&driver).required_replicas(DEFAULT_GROUP), None);
}

#[test]
fn lost_node_returns_without_asking_to_join_but_a_removed_node_does_not() {
    let mut driver = Driver::formed_cluster(4);
    remove_completely(&mut driver, 4, &[1, 2, 3]);
    recover(&mut driver, &[1], &[1]);

    return_empty(&mut driver, 2, false).unwrap();
    return_empty(&mut driver, 3, false).unwrap();
    assert_eq!(reason(&return_empty(&mut driver, 4, false)), Some(Reason::NodeRemoved));

    rebalance(&mut driver, &[1, 2, 3]);
    assert_eq!(ids_of(system(&driver).nodes()), ids(&[1, 2, 3]));
    assert_eq!(system(&driver).voters_of(DEFAULT_GROUP), Some(&ids(&[1, 2, 3])[..]));
}

#[test]
fn lost_node_that_an_operator_removes_after_its_return_stays_removed() {
    let mut driver = Driver::formed_cluster(4);
    recover(&mut driver, &[1, 2, 3], &[1, 2, 3]);
    join(&mut driver, 4, 40, "").unwrap();

    remove_completely(&mut driver, 4, &[1, 2, 3]);

    assert_eq!(reason(&return_empty(&mut driver, 4, false)), Some(Reason::NodeRemoved));
}

#[test]
fn lost_standby_returns_as_a_standby() {
    let mut driver = Driver::formed_cluster(3);
    join_as_standby(&mut driver, 9).unwrap();
    recover(&mut driver, &[1], &[1]);
    assert_eq!(system(&driver).standbys(), []);

    return_empty(&mut driver, 9, true).unwrap();

    assert_eq!(ids_of(system(&driver).standbys()), ids(&[9]));
    assert_eq!(ids_of(system(&driver).serving_nodes()), ids(&[1]));
}

#[test]
fn recovery_promotes_only_a_standby_that_hosts_a_group() {
    let mut driver = Driver::formed_cluster(3);
    join_as_standby(&mut driver, 8).unwrap();
    join_as_standby(&mut driver, 9).unwrap();

    recover(&mut driver, &[8, 9], &[8]);

    assert_eq!(ids_of(system(&driver).serving_nodes()), ids(&[8]));
    assert_eq!(ids_of(system(&driver).standbys()), ids(&[9]));
}

#[test]
fn recovery_admits_a_survivor_whose_join_the_system_group_has_forgotten() {
    let mut driver = Driver::formed_cluster(3);

    recover(&mut driver, &[1, 4], &[1, 4]);

    assert_eq!(system(&driver).node(id(4)).unwrap().voter(), node_record(4, 4).voter());
}

#[test]
fn recovery_ends_moves_removals_and_the_drain() {
    let mut driver = Driver::formed_cluster(3);
    join(&mut driver, 4, 4, "").unwrap();
    join(&mut driver, 5, 5, "").unwrap();
    remove(&mut driver, 3).unwrap();
    let moved = SystemOp::MoveGroup { group: DEFAULT_GROUP, from: ids(&[1, 2, 3]), to: ids(&[1, 2, 4]) };
    driver.run_leader(moved).0.unwrap();
    driver.run_leader(SystemOp::BeginDrain { node: id(5), duration: Duration::from_secs(60) }).0.unwrap();

    recover(&mut driver, &[3, 4, 5], &[3]);

    let system = system(&driver);
    assert!(system.moves().is_empty());
    assert!(!system.has_replica_on(DEFAULT_GROUP, id(4)));
    assert!(!system.is_leaving(id(3)));
    assert_eq!(system.drain(), None);
}

#[test]
fn forgotten_group_becomes_a_virtual_host_with_an_unused_name() {
    let mut driver = Driver::formed_cluster(3);
    create_vhost(&mut driver, "recovered-7");
    let mut recovered = plan(&driver, &[1, 2], &[1]);
    recovered.hosts.extend([5, 7].map(|group| (GroupId::new(group), [id(2)].into())));

    apply(&mut driver, recovered).unwrap();

    let system = system(&driver);
    let group_of = |name| system.vhost(&VhostName::parse(name).unwrap()).unwrap().group.get();
    assert_eq!(["recovered-5", "recovered-7", "recovered-7-2"].map(group_of), [5, 2, 7]);
    assert_eq!(system.voters_of(GroupId::new(7)), Some(&ids(&[2])[..]));
    assert_eq!(system.next_group(), GroupId::new(8));
}

#[test]
fn malformed_recovery_is_refused_and_changes_nothing() {
    let mut driver = Driver::formed_cluster(3);
    let before = driver.reloaded();
    let without_groups = RecoveredCluster { hosts: [].into(), ..plan(&driver, &[1], &[1]) };
    let cases = [
        ("no survivor", plan(&driver, &[], &[])),
        ("the node ID 0", plan(&driver, &[0, 1], &[1])),
        ("a group without hosts", plan(&driver, &[1], &[])),
        ("a host that is lost", plan(&driver, &[1], &[1, 2])),
        ("a missing group", without_groups),
    ];

    for (case, recovered) in cases {
        assert_eq!(reason(&apply(&mut driver, recovered)), Some(Reason::InvalidArgument), "{case}");
        assert_eq!(driver.machine.system(), before.system(), "{case}");
    }
}

#[test]
fn cluster_that_has_not_formed_cannot_be_recovered() {
    let mut driver = Driver::new(GroupId::SYSTEM);
    let recovered = plan(&driver, &[1], &[1]);

    assert_eq!(reason(&apply(&mut driver, recovered)), Some(Reason::InvalidArgument));
    assert_eq!(system(&driver).nodes(), []);
}
