//! Scenarios that change the number of voters.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::members::{consume, is_member, prepare, publish_steadily};
use crate::{first_seeds, one_core};
use quorate_client::Client;
use quorate_sim::Scenario;
use quorate_types::GroupId;
use std::time::Duration;

const DEFAULT_GROUP: GroupId = GroupId::new(1);

fn voter_count(scenario: &Scenario, group: GroupId) -> usize {
    scenario.leader(group).map_or(0, |leader| scenario.members(leader, group).0.len())
}

fn set_replicas(scenario: &mut Scenario, count: u32) {
    scenario.run_client(async move |client: Client| client.set_replicas(Some("/"), count).await).unwrap();
}

fn wait_for_voters(scenario: &mut Scenario, count: usize) {
    scenario.wait_until(|scenario| voter_count(scenario, DEFAULT_GROUP) == count);
}

fn add_two_nodes(scenario: &mut Scenario) {
    assert_eq!((scenario.join(), scenario.join()), (4, 5));
    scenario.wait_until(|scenario| scenario.is_ready(4) && scenario.is_ready(5));
    scenario.wait_until(|scenario| voter_count(scenario, GroupId::SYSTEM) == 5);
}

fn grow_to_five(scenario: &mut Scenario) {
    add_two_nodes(scenario);

    set_replicas(scenario, 5);
    wait_for_voters(scenario, 5);
    scenario.wait_until(|scenario| scenario.system(3, |system| system.moves().is_empty()) == Some(true));
}

#[test]
fn vhost_with_five_replicas_survives_two_lost_nodes_and_returns_to_three() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario.run_client(prepare).unwrap();
        let publishing = scenario.spawn(None, |client| publish_steadily(client, 2_000));
        let consuming = scenario.spawn(None, |client| consume(client, 2_000));
        grow_to_five(scenario);

        [1, 2].into_iter().for_each(|node| scenario.kill(node));
        let alone = scenario
            .spawn(Some(3), async |client: Client| client.create_topic("u", Default::default()).await);
        scenario.finish(&alone).unwrap();
        [1, 2].into_iter().for_each(|node| scenario.start(node));

        set_replicas(scenario, 0);
        wait_for_voters(scenario, 3);
        scenario.finish(&publishing).unwrap();
        assert_eq!(scenario.finish(&consuming), (0..2_000).collect::<Vec<_>>());
    };
    first_seeds(3).for_each(|seed| Scenario::run(seed, |_| {}, script));
}

#[test]
fn lower_replica_count_does_not_cost_the_majority_while_two_nodes_are_down() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        grow_to_five(scenario);
        [1, 2].into_iter().for_each(|node| scenario.kill(node));
        scenario.advance(Duration::from_secs(4));

        set_replicas(scenario, 3);
        scenario.wait_until(|scenario| voter_count(scenario, DEFAULT_GROUP) == 3);

        scenario
            .run_client(async |client: Client| client.create_topic("u", Default::default()).await)
            .unwrap();
        scenario.run_client(async |client: Client| client.set_replicas(None, 3).await).unwrap();
    };
    first_seeds(3).for_each(|seed| Scenario::run(seed, |_| {}, script));
}

#[test]
fn system_group_of_five_nodes_survives_two_lost_founders() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        add_two_nodes(scenario);
        scenario.advance(Duration::from_secs(1));
        [1, 2].into_iter().for_each(|node| scenario.kill(node));
        scenario.advance(Duration::from_secs(4));

        scenario.run_client(async |client: Client| client.create_vhost("orders").await).unwrap();
    };
    first_seeds(3).for_each(|seed| Scenario::run(seed, |_| {}, script));
}

#[test]
fn lost_voter_of_the_system_group_is_removed_while_another_is_down() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        add_two_nodes(scenario);
        scenario.advance(Duration::from_secs(1));
        scenario.retire(4);
        [1, 4].into_iter().for_each(|node| scenario.kill(node));
        scenario.advance(Duration::from_secs(4));

        scenario.run_client(async |client: Client| client.remove_node(4).await).unwrap();

        scenario.wait_until(|scenario| !is_member(scenario, 3, 4));
        assert_eq!(scenario.members(3, GroupId::SYSTEM).0, [2, 3, 5]);
    };
    first_seeds(3).for_each(|seed| Scenario::run(seed, |_| {}, script));
}
