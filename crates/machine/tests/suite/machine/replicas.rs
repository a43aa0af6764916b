//! Tests of the replica count and of standbys in the system group.

use super::membership::{create_vhost, id, ids, join, rebalance, system};
use crate::common::{Driver, node_record, reason};
use proptest::prelude::*;
use quorate_fuzz::cases;
use quorate_machine::{Move, RecoveredCluster, ReplicaCount, Reply, SystemOp, VhostRestore};
use quorate_types::{NodeId, Reason, VhostName};

pub(super) const FIVE: Option<ReplicaCount> = Some(ReplicaCount::Five);

fn name(vhost: &str) -> VhostName {
    VhostName::parse(vhost).unwrap()
}

pub(super) fn set_replicas(driver: &mut Driver, vhost: Option<&str>, count: Option<ReplicaCount>) -> Reply {
    driver.run_leader(SystemOp::SetReplicas { vhost: vhost.map(name), count }).0
}

pub(super) fn join_as_standby(driver: &mut Driver, node: u64) -> Reply {
    let node = node_record(node, node);
    driver.run_leader(SystemOp::JoinNode { node, zone: String::new(), allow_new: true, standby: true }).0
}

pub(super) fn remove(driver: &mut Driver, node: u64) -> Reply {
    driver.run_leader(SystemOp::RemoveNode { node: id(node) }).0
}

fn voters(driver: &Driver, vhost: &str) -> Vec<NodeId> {
    let group = system(driver).vhost(&name(vhost)).unwrap().group;
    system(driver).voters_of(group).unwrap().to_vec()
}

#[test]
fn five_replicas_need_five_nodes_that_can_vote() {
    let mut driver = Driver::formed_cluster(4);
    join_as_standby(&mut driver, 9).unwrap();
    assert_eq!(reason(&set_replicas(&mut driver, None, FIVE)), Some(Reason::InvalidArgument));

    join(&mut driver, 5, 5, "").unwrap();
    set_replicas(&mut driver, None, FIVE).unwrap();
    assert_eq!(reason(&remove(&mut driver, 5)), Some(Reason::QuorumAtRisk));

    rebalance(&mut driver, &[1, 2, 3, 4, 5, 9]);
    assert_eq!(voters(&driver, "/"), ids(&[1, 2, 3, 4, 5]));
}

#[test]
fn vhost_has_its_own_replica_count() {
    let mut driver = Driver::formed_cluster(5);
    create_vhost(&mut driver, "orders");
    set_replicas(&mut driver, Some("orders"), FIVE).unwrap();
    rebalance(&mut driver, &[1, 2, 3, 4, 5]);

    assert_eq!((voters(&driver, "/").len(), voters(&driver, "orders").len()), (3, 5));
}

#[test]
fn shrinking_group_keeps_only_nodes_that_answer() {
    let mut driver = Driver::formed_cluster(5);
    set_replicas(&mut driver, None, FIVE).unwrap();
    rebalance(&mut driver, &[1, 2, 3, 4, 5]);
    set_replicas(&mut driver, None, Some(ReplicaCount::Three)).unwrap();

    assert_eq!(rebalance(&mut driver, &[4, 5]), 0);
    rebalance(&mut driver, &[2, 4, 5]);
    assert_eq!(voters(&driver, "/"), ids(&[2, 4, 5]));
}

#[test]
fn restore_keeps_the_replica_count_of_the_vhost_that_it_replaces() {
    let mut driver = Driver::formed_cluster(5);
    set_replicas(&mut driver, Some("/"), FIVE).unwrap();
    let replaced = system(&driver).vhost(&name("/")).unwrap();

    let replaces = Some((replaced.id, replaced.revision));
    let begin =
        VhostRestore::Begin { vhost: replaced.name, token: [1; 16], replaces, silent_nodes: Vec::new() };
    driver.run_leader(SystemOp::RestoreVhost(Box::new(begin))).0.unwrap();

    assert_eq!(voters(&driver, "/").len(), 5);
}

#[test]
fn known_node_keeps_its_role_whatever_it_reports() {
    let mut driver = Driver::formed_cluster(3);
    join_as_standby(&mut driver, 9).unwrap();

    join_as_standby(&mut driver, 3).unwrap();
    join(&mut driver, 9, 10, "").unwrap();

    assert_eq!(system(&driver).standbys(), [node_record(9, 10)]);
}

#[test]
fn standby_does_not_replace_a_voter_and_can_always_be_removed() {
    let mut driver = Driver::formed_cluster(3);
    join_as_standby(&mut driver, 9).unwrap();
    assert_eq!(reason(&remove(&mut driver, 3)), Some(Reason::QuorumAtRisk));

    remove(&mut driver, 9).unwrap();
    driver.run_leader(SystemOp::ForgetNode { node: id(9) }).0.unwrap();
    assert_eq!(system(&driver).node(id(9)), None);
}

#[derive(Clone, Debug)]
enum Change {
    Join { node: u64, standby: bool },
    Remove(u64),
    CreateVhost(&'static str),
    SetReplicas(Option<&'static str>, Option<ReplicaCount>),
    StartMove,
    FinishMove,
    KeepOnly(u64),
}

fn any_change() -> impl Strategy<Value = Change> {
    let vhost = || prop::sample::select(&["/", "a", "b", "c", "d"][..]);
    let count = prop::sample::select(&[None, Some(ReplicaCount::Three), FIVE, FIVE][..]);

    prop_oneof![
        6 => (1..10_u64, prop::bool::weighted(0.2)).prop_map(|(node, standby)| Change::Join { node, standby }),
        3 => (1..10_u64).prop_map(Change::Remove),
        2 => vhost().prop_map(Change::CreateVhost),
        5 => (prop::option::of(vhost()), count).prop_map(|(name, count)| Change::SetReplicas(name, count)),
        6 => Just(Change::StartMove),
        4 => Just(Change::FinishMove),
        1 => (1..10_u64).prop_map(Change::KeepOnly),
    ]
}

/// Returns false if there was nothing to do. Refusals are expected.
fn apply(driver: &mut Driver, change: &Change) -> bool {
    let op = match *change {
        Change::Join { node, standby } => SystemOp::JoinNode {
            node: node_record(node, node),
            zone: String::new(),
            allow_new: true,
            standby,
        },
        Change::Remove(node) => SystemOp::RemoveNode { node: id(node) },
        Change::CreateVhost(vhost) => SystemOp::CreateVhost { vhost: name(vhost), silent_nodes: Vec::new() },
        Change::SetReplicas(vhost, count) => SystemOp::SetReplicas { vhost: vhost.map(name), count },
        Change::StartMove => {
            let Some(Move { group, from, to }) = system(driver).next_move(|_| true) else { return false };
            SystemOp::MoveGroup { group, from, to }
        }
        Change::FinishMove => {
            let Some((group, to)) = system(driver).moves().first_key_value() else { return false };
            SystemOp::GroupMoved { group: *group, to: to.clone() }
        }
        Change::KeepOnly(node) => SystemOp::Recover(RecoveredCluster {
            survivors: [node_record(node, node).voter()].into(),
            hosts: system(driver)
                .groups()
                .iter()
                .map(|placement| (placement.group, [id(node)].into()))
                .collect(),
        }),
    };

    drop(driver.run_leader(op));
    true
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(3_000), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn groups_end_with_their_replica_count_and_standbys_never_vote(changes in prop::collection::vec(any_change(), 1..60)) {
        let mut driver = Driver::formed_cluster(3);
        for change in &changes {
            apply(&mut driver, change);

            let system = system(&driver);
            let placed = system.groups().into_iter().flat_map(|placement| placement.nodes);
            let mut voting = placed.chain(system.moves().values().flatten().copied()).chain(system.system_voters(&[], &[]));
            prop_assert!(voting.all(|node| system.node(node).is_some() && !system.is_standby(node)));
        }

        let is_settled = (0..500).any(|_| !apply(&mut driver, &Change::StartMove) && !apply(&mut driver, &Change::FinishMove));
        prop_assert!(is_settled);
        prop_assert_eq!(driver.reloaded().system().cloned(), Some(system(&driver).clone()));

        let system = system(&driver);
        let staying = system.serving_nodes().iter().filter(|record| !system.is_leaving(record.node)).count();
        let system_voters = system.system_voters(&[], &[]).len();
        for vhost in system.vhosts() {
            let wanted = usize::from(vhost.replicas.unwrap_or(system.default_replicas()).get());

            let voters = system.voters_of(vhost.group).unwrap();
            prop_assert!(voters.iter().all(|node| !system.is_leaving(*node)));
            prop_assert!(voters.len() == wanted || (staying < wanted && voters.len() + 1 >= staying), "{voters:?}");
            prop_assert!(staying < wanted || system_voters >= wanted);
            prop_assert!(system.standbys().iter().all(|standby| system.has_replica_on(vhost.group, standby.node) != system.is_leaving(standby.node)));
        }
    }
}
