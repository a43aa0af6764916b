//! Scenarios that change the replica count while clients run.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::members::{consume, prepare, publish_steadily};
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
    scenario.wait_until(|scenario| {
        voter_count(scenario, DEFAULT_GROUP) == count && voter_count(scenario, GroupId::SYSTEM) >= count
    });
}

fn grow_to_five(scenario: &mut Scenario) {
    assert_eq!((scenario.join(), scenario.join()), (4, 5));
    scenario.wait_until(|scenario| scenario.is_ready(4) && scenario.is_ready(5));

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
