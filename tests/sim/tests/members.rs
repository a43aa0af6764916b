//! Scenarios that add, remove and drain nodes.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::{create_vhosts, first_seeds, one_core};
use quorate_client::{
    CallError, Client, ConsumerOptions, Kind, Message, PublishError, PublisherOptions, Reason, Settings,
};
use quorate_sim::Scenario;
use quorate_types::{GroupId, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;

/// A drain duration that is longer than any scenario.
const DRAIN_DURATION: Duration = Duration::from_secs(600);

pub(crate) async fn prepare(client: Client) -> Result<(), CallError> {
    client.create_topic("t", Settings::new()).await?;
    client.create_queue("s", Default::default(), &[("t", "#")]).await?;
    create_vhosts(client).await.map(drop)
}

/// A call can time out, because a simulated client waits no longer for a node than that node waits for the lost one.
pub(crate) fn remove_lost_node(scenario: &mut Scenario, node: u64) {
    let mut remove = || scenario.run_client(async move |client: Client| client.remove_node(node).await);
    assert!((0..10).any(|_| remove().is_ok()));
}

/// Publishes `count` messages, one every 5 ms, and fails unless all are confirmed.
pub(crate) async fn publish_steadily(client: Client, count: u64) -> Result<(), PublishError> {
    let publisher = client.publisher(PublisherOptions::default());
    let mut confirmations = Vec::new();
    for at in 0..count {
        confirmations.push(publisher.send("t", Message::new(at.to_le_bytes().to_vec())).await?);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    for confirmation in confirmations {
        confirmation.await?;
    }
    Ok(())
}

/// Consumes `count` distinct messages and returns their numbers in order of first delivery.
pub(crate) async fn consume(client: Client, count: u64) -> Vec<u64> {
    let mut consumer = client.consume("s", ConsumerOptions::default()).await.unwrap();
    let (mut seen, mut order) = (BTreeSet::new(), Vec::new());
    while (order.len() as u64) < count {
        let delivery = consumer.next().await.unwrap().unwrap();
        let number = u64::from_le_bytes(delivery.message.payload[..].try_into().unwrap());
        if seen.insert(number) {
            order.push(number);
        }
        drop(delivery.ack());
    }
    order
}

/// Whether the data groups are placed on exactly these nodes and no move is in progress.
fn is_placed_on(scenario: &Scenario, seen_by: u64, nodes: &[u64]) -> bool {
    let nodes: BTreeSet<NodeId> = nodes.iter().copied().map(NodeId::new).collect();
    let is_placed = scenario.system(seen_by, |system| {
        let used: BTreeSet<NodeId> = system.groups().into_iter().flat_map(|p| p.nodes).collect();
        system.moves().is_empty() && used == nodes
    });
    is_placed == Some(true)
}

pub(crate) fn is_member(scenario: &Scenario, seen_by: u64, node: u64) -> bool {
    scenario.system(seen_by, |system| system.node(NodeId::new(node)).is_some()) == Some(true)
}

#[test]
#[ignore = "run by `cargo xtask check sim`"]
fn growing_to_five_nodes_and_shrinking_to_three_loses_no_message() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario.run_client(prepare).unwrap();
        let publishing = scenario.spawn(None, |client| publish_steadily(client, 3_000));
        let consuming = scenario.spawn(None, |client| consume(client, 3_000));
        assert_eq!((scenario.join(), scenario.join()), (4, 5));
        scenario.wait_until(|scenario| scenario.is_ready(4) && scenario.is_ready(5));
        scenario.wait_until(|scenario| is_placed_on(scenario, 3, &[1, 2, 3, 4, 5]));
        assert_eq!(scenario.members(3, GroupId::SYSTEM).0, [1, 2, 3, 4, 5]);
        for removed in [1, 2] {
            scenario.retire(removed);
            scenario.run_client(async move |client: Client| client.remove_node(removed).await).unwrap();
            scenario.wait_until(|scenario| !is_member(scenario, 3, removed) && scenario.has_exited(removed));
        }
        scenario.wait_until(|scenario| is_placed_on(scenario, 3, &[3, 4, 5]));
        let refused = scenario.run_client(async |client: Client| client.remove_node(3).await);
        assert!(matches!(refused, Err(CallError::Refused(r)) if r.reason == Reason::QuorumAtRisk));
        scenario.finish(&publishing).unwrap();
        assert_eq!(scenario.finish(&consuming), (0..3_000).collect::<Vec<_>>());
        assert!([3, 4, 5].into_iter().all(|node| scenario.is_ready(node)));
    };
    first_seeds(3).for_each(|seed| Scenario::run(seed, |_| {}, script));
}

#[test]
fn two_lost_nodes_are_removed_one_after_the_other() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        assert_eq!((scenario.join(), scenario.join()), (4, 5));
        scenario.wait_until(|scenario| scenario.is_ready(4) && scenario.is_ready(5));
        for lost in [4, 5] {
            scenario.retire(lost);
            scenario.kill(lost);
        }
        for lost in [4, 5] {
            remove_lost_node(scenario, lost);
        }
        scenario.wait_until(|scenario| !is_member(scenario, 1, 4) && !is_member(scenario, 1, 5));
    };
    Scenario::run(1, |_| {}, script);
}

#[test]
fn moves_finish_when_their_lost_destination_is_removed() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario.run_client(prepare).unwrap();
        assert_eq!(scenario.join(), 4);
        scenario.wait_until(|scenario| scenario.system(1, |system| !system.moves().is_empty()) == Some(true));
        scenario.retire(4);
        scenario.kill(4);
        remove_lost_node(scenario, 4);
        scenario.wait_until(|scenario| is_placed_on(scenario, 1, &[1, 2, 3]) && !is_member(scenario, 1, 4));
        let publishing = scenario.spawn(None, |client| publish_steadily(client, 100));
        scenario.finish(&publishing).unwrap();
    };
    first_seeds(3).for_each(|seed| Scenario::run(seed, |_| {}, script));
}

#[test]
fn cluster_survives_another_failure_after_a_lost_node_is_replaced() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario.run_client(prepare).unwrap();
        scenario.retire(2);
        scenario.kill(2);
        assert_eq!(scenario.join(), 4);
        scenario.wait_until(|scenario| scenario.is_ready(4));
        remove_lost_node(scenario, 2);
        scenario.wait_until(|scenario| is_placed_on(scenario, 3, &[1, 3, 4]) && !is_member(scenario, 3, 2));
        scenario.retire(1);
        scenario.kill(1);
        let publishing = scenario.spawn(Some(3), |client| publish_steadily(client, 100));
        scenario.finish(&publishing).unwrap();
        let consuming = scenario.spawn(Some(3), |client| consume(client, 100));
        assert_eq!(scenario.finish(&consuming).len(), 100);
    };
    first_seeds(3).for_each(|seed| Scenario::run(seed, |_| {}, script));
}

#[test]
fn drained_node_stops_leading_and_serving_until_it_restarts() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario.run_client(prepare).unwrap();
        let group = GroupId::new(1);
        let publishing = scenario.spawn(None, |client| publish_steadily(client, 1_000));
        let drained = scenario.leader(group).unwrap();
        let within = Duration::from_secs(5);
        scenario
            .run_client(async move |client: Client| client.drain(drained, within, DRAIN_DURATION).await)
            .unwrap();
        assert!(!scenario.is_ready(drained) && scenario.leader(group) != Some(drained));
        let elsewhere = scenario.spawn(Some(drained), |client| publish_steadily(client, 1));
        scenario.advance(Duration::from_secs(1));

        let other = (1..=3).find(|node| *node != drained).unwrap();
        let busy = scenario
            .run_client(async move |client: Client| client.drain(other, within, DRAIN_DURATION).await);
        assert!(busy.is_err_and(|error| error.to_string().contains("DRAIN_BUSY")));
        scenario.restart(drained);
        scenario.finish(&elsewhere).unwrap();
        scenario
            .wait_until(|scenario| scenario.system(other, |system| system.drain().is_none()) == Some(true));

        let third = (1..=3).find(|node| ![drained, other].contains(node)).unwrap();
        scenario.kill(third);
        let refused = scenario
            .run_client(async move |client: Client| client.drain(other, within, DRAIN_DURATION).await);
        let reason = refused.err().and_then(|error| match error {
            CallError::Refused(refusal) => Some(refusal.reason),
            _ => None,
        });
        assert_eq!(reason, Some(Reason::QuorumAtRisk));
        assert_eq!(Reason::QuorumAtRisk.kind(), Kind::Refused);
        scenario.start(third);
        scenario.wait_until(|scenario| scenario.is_ready(third) && scenario.is_ready(other));
        scenario.finish(&publishing).unwrap();
    };
    first_seeds(3).for_each(|seed| Scenario::run(seed, |_| {}, script));
}

#[test]
fn node_serves_again_when_its_drain_expires() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        scenario.run_client(prepare).unwrap();
        let (within, duration) = (Duration::from_secs(5), Duration::from_secs(8));
        scenario.run_client(async move |client: Client| client.drain(2, within, duration).await).unwrap();
        assert!(!scenario.is_ready(2));
        scenario.wait_until(|scenario| scenario.is_ready(2));
        scenario.wait_until(|scenario| scenario.system(1, |system| system.drain()) == Some(None));
    };
    Scenario::run(1, |_| {}, script);
}

#[test]
fn new_nodes_replace_the_lost_ones_after_a_recovery() {
    let _core = one_core();

    Scenario::run(
        1,
        |_| {},
        |scenario| {
            scenario.run_client(prepare).unwrap();
            scenario.advance(Duration::from_secs(1));
            scenario.keep_only(3);

            for _ in 0..2 {
                let new = scenario.join();
                scenario.wait_until(|scenario| scenario.is_ready(new));
            }

            scenario.wait_until(|scenario| {
                scenario.groups(3).into_iter().all(|group| scenario.members(3, group).0 == [3, 4, 5])
            });
        },
    );
}
