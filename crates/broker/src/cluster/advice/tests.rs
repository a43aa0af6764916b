//! Tests of single rules of the advice, and of its words.

use super::*;
use crate::cluster::survey::fixture::{SHOP, healthy};
use quorate_types::{ClusterId, Voter};
use quorate_wire::v1::step::Action as Kind;

impl Survey {
    #[track_caller]
    fn assert_step(&self, missing_disks: &[u64], action: Kind, nodes: &[u64]) -> String {
        let step = advise(self).unwrap().to_proto();

        assert_eq!((&step.missing_disks[..], step.action(), &step.nodes[..]), (missing_disks, action, nodes));
        step.text
    }

    #[track_caller]
    fn assert_waits_for(&self, pending: Pending) {
        assert_eq!(advise(self), Some(Step::wait(pending)));
    }
}

fn node(id: u64) -> BTreeSet<NodeId> {
    [NodeId::new(id)].into()
}

#[test]
fn healthy_cluster_needs_no_step() {
    assert_eq!(advise(&healthy()), None);
}

#[test]
fn replacement_is_advised_only_with_a_majority() {
    healthy().with_silent(&[3]).assert_step(&[3], Kind::Replace, &[3]);

    assert_eq!(
        healthy().with_silent(&[3]).with_empty(&[2]).assert_step(&[2, 3], Kind::Recover, &[2, 3]),
        "if the data of any of nodes 2, 3 still exists, start that node with it or repair its network, and check the status \
         again. Only if all of it is lost for good, run `quorate cluster recover --lost 2,3` on a node with data, with \
         `--as-node` if clients must log in. It shows its plan first, because it can lose confirmed messages"
    );
}

#[test]
fn node_of_another_version_is_neither_replaced_nor_lost() {
    healthy().with_other_version(&[3]).assert_waits_for(Pending::Upgrade(node(3)));
    healthy().with_silent(&[2]).with_other_version(&[3]).assert_waits_for(Pending::Upgrade(node(3)));

    let text = healthy().with_empty(&[1]).with_other_version(&[2, 3]).assert_step(&[], Kind::Wait, &[]);
    assert!(text.contains("nodes 2, 3 comes from another version"), "{text}");
}

#[test]
fn empty_node_gives_the_advice_of_its_cluster() {
    let survey = Survey { cluster: None, ..healthy().with_empty(&[2, 3]) };

    survey.assert_step(&[2, 3], Kind::Recover, &[2, 3]);
}

#[test]
fn states_of_a_moment_need_no_action() {
    healthy().with_empty(&[3]).assert_waits_for(Pending::Join(node(3)));
    healthy().with_empty(&[1, 2, 3]).assert_waits_for(Pending::Formation);
    healthy().with_shop(&[1], |replica| replica.is_leader = false).assert_waits_for(Pending::Election);
    healthy().with_shop(&[1, 2, 3], |replica| replica.damaged_entries = 1).assert_waits_for(Pending::Repair);

    let starting = healthy().with_silent(&[2, 3]).with(&[1], |report| report.is_starting = true);
    starting.assert_waits_for(Pending::Start(node(1)));

    let drained = healthy().with_silent(&[3]).with(&[1, 2], |report| report.view.stopping = node(3));
    drained.assert_waits_for(Pending::Stop(node(3)));
}

#[test]
fn group_that_is_being_created_has_a_majority() {
    for blank in [&[2, 3][..], &[1, 2, 3]] {
        let survey = healthy().with_shop(&[1], |replica| replica.is_leader = false);
        survey.with(blank, |report| drop(report.replicas.remove(&SHOP))).assert_waits_for(Pending::Election);
    }

    let founders = healthy()
        .with(&[2, 3], |report| *report = NodeReport { voter: report.voter, ..NodeReport::default() });
    assert!(founders.has_majority(GroupId::SYSTEM));
}

#[test]
fn replica_that_was_deleted_after_a_move_does_not_vote() {
    let moved = healthy().with(&[1, 2, 3], |report| report.view.first_voters.clear());

    assert!(!moved.with(&[2, 3], |report| drop(report.replicas.remove(&SHOP))).has_majority(SHOP));
}

#[test]
fn entries_that_no_node_has_need_a_recovery() {
    let damaged = healthy().with_shop(&[1, 2, 3], |replica| replica.damaged_entries = 1);
    let text =
        damaged.with_shop(&[1], |replica| replica.lost_entries = 1).assert_step(&[], Kind::Recover, &[]);

    assert!(text.starts_with("only if no other disk has"), "{text}");
}

#[test]
fn node_of_another_cluster_is_neither_empty_nor_lost() {
    let with_foreign = |nodes| healthy().with(nodes, |report| report.cluster = Some(ClusterId::new(2)));

    let text = with_foreign(&[3]).assert_step(&[3], Kind::Start, &[3]);
    assert!(text.contains("Keep the present directory"), "{text}");

    // With empty disks, they could form their own cluster again.
    with_foreign(&[2, 3]).assert_step(&[2, 3], Kind::Recover, &[2, 3]);
}

#[test]
fn empty_nodes_that_have_joined_a_lost_cluster_do_not_wait_for_a_formation() {
    let survey =
        healthy().with_empty(&[1, 2, 3]).with(&[2], |report| report.cluster = Some(ClusterId::new(1)));

    survey.assert_step(&[1, 2, 3], Kind::Restore, &[]);
}

#[test]
fn empty_nodes_are_not_expected_to_join_while_a_peer_has_formed_another_cluster() {
    let mut survey = healthy().with_silent(&[2]).with_empty(&[3]);
    survey.strangers = node(2);

    let alone = survey.with(&[1], |report| {
        report.replicas.values_mut().for_each(|replica| replica.voters = vec![[Voter::from(1)].into()])
    });
    alone.assert_step(&[2], Kind::Start, &[2]);
}

#[test]
fn node_that_has_halted_before_its_first_replica_names_the_stranger() {
    let mut survey = healthy().with_empty(&[3]).with(&[3], |report| {
        report.cluster = Some(ClusterId::new(1));
        report.halt = Some(Halt::Foreign);
    });
    survey.silent = node(4);
    survey.strangers = node(4);

    assert_eq!(advise(&survey).unwrap().action, Action::Start(node(4), Vacancy::Foreign));
}

#[test]
fn node_without_a_known_address_is_not_given_up() {
    let mut survey = healthy().with_silent(&[2, 3]);
    survey.addresses.remove(&NodeId::new(3));

    let text = survey.assert_step(&[2, 3], Kind::Recover, &[2, 3]);
    assert!(text.starts_with("no address of node 3 is known, so add it to the setting `peers`"), "{text}");
}

#[test]
fn node_is_rebuilt_only_if_no_group_needs_it() {
    let diverged = healthy().with_shop(&[3], |replica| replica.is_diverged = true);

    diverged.assert_step(&[], Kind::Rebuild, &[3]);
    diverged.with_silent(&[2]).assert_step(&[2], Kind::Recover, &[2]);
}

#[test]
fn node_that_a_recovery_left_behind_advises_its_own_rebuild() {
    let recovered = healthy().with(&[1, 2], |report| {
        report.former_clusters.extend(report.cluster.replace(ClusterId::new(2)));
        report.view.nodes.remove(&NodeId::new(3));
    });

    recovered.with(&[3], |report| report.halt = Some(Halt::LeftBehind)).assert_step(&[], Kind::Rebuild, &[3]);
}

#[test]
fn standby_advises_its_promotion_only_under_the_condition() {
    let mut survey = healthy().with(&[1], |report| {
        report.view.nodes.extend(node(9));
        report.view.standbys = node(9);
    });
    let standby = NodeReport { voter: Voter::from(9), ..survey.reports[&NodeId::new(1)].clone() };
    survey.reports.insert(standby.voter.node, standby);

    let text = survey.with_silent(&[1, 2, 3]).assert_step(&[1, 2, 3], Kind::Recover, &[1, 2, 3]);
    assert!(text.starts_with("if the data") && text.ends_with("It promotes the standby on node 9"), "{text}");
}

#[test]
fn restore_is_advised_only_if_the_silent_disks_are_lost() {
    healthy().with_empty(&[1]).with_silent(&[2, 3]).assert_step(&[1, 2, 3], Kind::Restore, &[]);
}
