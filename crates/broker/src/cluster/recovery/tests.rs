//! Tests of the plan for damage and divergence, which the [enumeration](super::enumeration) does not have.

use super::Plan;
use super::plan::{Outcome, PlanError};
use crate::cluster::halt::Halt;
use crate::cluster::survey::Survey;
use crate::cluster::survey::fixture::{SHOP, healthy, nodes};
use quorate_types::{ClusterId, GroupId, LogId, Voter};

fn plan(survey: &Survey, lost: &[u64]) -> Result<Plan, PlanError> {
    Plan::new(survey, &nodes(lost), ClusterId::new(2))
}

#[test]
fn lost_nodes_must_be_exactly_those_without_data() {
    let survey = healthy().with_silent(&[2]).with_empty(&[3]);

    assert_eq!(plan(&healthy().with_silent(&[3]), &[3]), Err(PlanError::NotNeeded));
    assert_eq!(plan(&survey, &[3]), Err(PlanError::Missing(nodes(&[2]))));
    assert_eq!(plan(&survey, &[1, 2, 3]), Err(PlanError::HasData(nodes(&[1]))));
    assert_eq!(plan(&survey, &[2, 3, 7]), Err(PlanError::Unknown(nodes(&[7]))));
    assert_eq!(plan(&survey.with_empty(&[1]), &[1, 2, 3]), Err(PlanError::NoData));
}

#[test]
fn node_of_another_version_cannot_be_named_as_lost() {
    let survey = healthy().with_silent(&[2]).with_other_version(&[3]);

    assert_eq!(plan(&survey, &[2, 3]), Err(PlanError::OtherVersion(nodes(&[3]))));
}

#[test]
fn voter_that_the_system_group_does_not_know_must_be_named_too() {
    let survey = healthy()
        .with_silent(&[2, 3])
        .with_shop(&[1], |replica| replica.voters = vec![[1, 2, 4].map(Voter::from).into()]);

    assert_eq!(plan(&survey, &[2, 3]), Err(PlanError::Missing(nodes(&[4]))));
}

#[test]
fn group_with_a_majority_does_not_continue_from_a_newer_but_damaged_replica() {
    let survey = healthy().with_shop(&[1], |replica| {
        replica.last.index += 1;
        replica.damaged_entries = 1;
    });
    let survey = survey.with(&[1, 2, 3], |report| report.halt = Some(Halt::Recovery));

    let shop = &plan(&survey, &[]).unwrap().groups[&SHOP];
    assert_eq!((shop.outcome, shop.source, &shop.hosts), (Outcome::Kept, Voter::from(2), &nodes(&[1, 2, 3])));
}

#[test]
fn damaged_nodes_from_which_no_group_continues_are_rebuilt() {
    let survey = healthy().with(&[1, 2, 3], |report| {
        report.replicas.values_mut().for_each(|replica| replica.has_lost_writes = true)
    });
    let plan = plan(&survey, &[]).unwrap();

    assert_eq!((&plan.rebuilt, &plan.salvaged), (&nodes(&[2, 3]), &nodes(&[1, 2, 3])));
    assert!(
        plan.groups.values().all(|group| group.outcome == Outcome::TakenBack && group.hosts == nodes(&[1]))
    );
}

#[test]
fn group_continues_from_the_replica_that_lacks_the_fewest_entries() {
    for (damaged, source, other) in [(2, 1, 2), (3, 2, 1)] {
        let survey = healthy().with_silent(&[3]).with_shop(&[1], |replica| {
            replica.last.index += 2;
            replica.damaged_entries = damaged;
        });
        let plan = plan(&survey, &[3]).unwrap();

        assert_eq!(plan.groups[&SHOP].source, Voter::from(source));
        assert_eq!(plan.groups[&SHOP].unusable, nodes(&[other]), "it has entries that the source lacks");
    }
}

#[test]
fn replica_that_differs_is_the_last_choice() {
    let survey = healthy().with_silent(&[3]).with_shop(&[1], |replica| {
        replica.last = LogId { term: 7, index: 99 };
        replica.is_diverged = true;
    });

    let shop = &plan(&survey, &[3]).unwrap().groups[&SHOP];
    assert_eq!((shop.source, shop.term), (Voter::from(2), 8));
    assert_eq!(plan(&survey.with_silent(&[2]), &[2, 3]).unwrap().groups[&SHOP].source, Voter::from(1));
}

#[test]
fn group_that_the_system_group_has_forgotten_is_kept_and_named() {
    let forgotten = GroupId::new(5);
    let survey = healthy()
        .with_silent(&[2, 3])
        .with(&[1], |report| drop(report.replicas.insert(forgotten, report.replicas[&SHOP].clone())));

    let plan = plan(&survey, &[2, 3]).unwrap();
    assert_eq!(plan.groups[&forgotten].vhost, "recovered-5");
    assert_eq!(plan.recovered_cluster().hosts[&forgotten], nodes(&[1]));
}

#[test]
fn replica_that_lacks_the_end_of_a_finished_restore_is_not_used() {
    let survey = healthy().with_silent(&[2, 3]).with_shop(&[1], |replica| replica.is_restoring = true);
    assert_eq!(plan(&survey, &[2, 3]).unwrap().groups[&SHOP].outcome, Outcome::TakenBack);

    let survey = survey.with(&[1], |report| report.view.open_revisions = [(SHOP, 1)].into());
    assert_eq!(plan(&survey, &[2, 3]).unwrap().groups[&SHOP].outcome, Outcome::Empty);
}
