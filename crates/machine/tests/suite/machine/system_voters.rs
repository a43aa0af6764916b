//! Tests of the choice of the system group's voters.

use super::membership::{create_vhost, id, ids, join, system};
use super::replicas::{FIVE, join_as_standby, remove, set_replicas};
use crate::common::Driver;
use proptest::prelude::*;
use quorate_fuzz::cases;
use quorate_types::NodeId;
use std::collections::BTreeMap;

/// A cluster whose nodes 1, 2, … are in these zones.
fn cluster(zones: &[&str]) -> Driver {
    let mut driver = Driver::formed_cluster(1);
    for (node, zone) in (1..).zip(zones) {
        join(&mut driver, node, node, zone).unwrap();
    }
    driver
}

fn voters(driver: &Driver, current: &[u64], silent: &[u64]) -> Vec<u64> {
    system(driver).system_voters(&ids(current), &ids(silent)).into_iter().map(NodeId::get).collect()
}

#[test]
fn fifth_node_brings_five_voters_but_a_standby_does_not() {
    let mut driver = cluster(&[""; 4]);
    join_as_standby(&mut driver, 9).unwrap();
    assert_eq!(voters(&driver, &[1, 2, 3], &[]), [1, 2, 3]);

    join(&mut driver, 5, 5, "").unwrap();
    assert_eq!(voters(&driver, &[1, 2, 3], &[]), [1, 2, 3, 4, 5]);

    join(&mut driver, 6, 6, "").unwrap();
    assert_eq!(voters(&driver, &[2, 3, 4, 5, 6], &[]), [2, 3, 4, 5, 6]);
}

#[test]
fn no_zone_gets_three_of_five_voters() {
    let mut driver = cluster(&["a", "a", "a", "b", "c"]);
    assert_eq!(voters(&driver, &[1, 2, 3], &[]), [1, 4, 5]);
    assert_eq!(voters(&driver, &[1, 2, 3, 4, 5], &[]), [1, 4, 5]);

    join(&mut driver, 6, 6, "b").unwrap();
    assert_eq!(voters(&driver, &[1, 2, 3], &[]), [1, 2, 4, 5, 6]);

    // Node 6 restarts in another zone.
    join(&mut driver, 6, 6, "a").unwrap();
    assert_eq!(voters(&driver, &[1, 2, 4, 5, 6], &[]), [1, 4, 5]);
}

#[test]
fn vhost_with_five_replicas_brings_five_voters_in_any_zones() {
    let mut driver = cluster(&["a"; 5]);
    create_vhost(&mut driver, "orders");

    set_replicas(&mut driver, Some("orders"), FIVE).unwrap();
    assert_eq!(voters(&driver, &[2, 3, 4], &[]), [1, 2, 3, 4, 5]);

    set_replicas(&mut driver, Some("orders"), None).unwrap();
    assert_eq!(voters(&driver, &[1, 2, 3, 4, 5], &[]), [1, 2, 3]);
}

#[test]
fn removed_voter_is_replaced_or_leaves_three_voters_that_answer() {
    let mut driver = cluster(&[""; 6]);

    remove(&mut driver, 1).unwrap();
    assert_eq!(voters(&driver, &[1, 2, 3, 4, 5], &[1]), [2, 3, 4, 5, 6]);

    remove(&mut driver, 2).unwrap();
    assert_eq!(voters(&driver, &[2, 3, 4, 5, 6], &[2, 3]), [4, 5, 6]);
}

#[test]
fn silent_node_keeps_its_vote_and_gets_one_only_if_it_is_needed() {
    let mut driver = cluster(&[""; 5]);
    assert_eq!(voters(&driver, &[1, 2, 3, 4, 5], &[1, 2]), [1, 2, 3, 4, 5]);
    assert_eq!(voters(&driver, &[1, 2, 3], &[4]), [1, 2, 3]);

    remove(&mut driver, 1).unwrap();
    assert_eq!(voters(&driver, &[1, 2, 3], &[4]), [2, 3, 5]);
    assert_eq!(voters(&driver, &[1, 2, 3], &[4, 5]), [2, 3, 4]);
}

#[test]
fn founders_keep_two_votes_but_not_four() {
    assert_eq!(voters(&Driver::formed_cluster(2), &[1, 2], &[]), [1, 2]);
    assert_eq!(voters(&Driver::formed_cluster(4), &[1, 2, 3, 4], &[]), [1, 2, 3]);
}

/// How many of five voters the zones can have, if none has more than two.
fn room_in(zones: impl Iterator<Item = &'static str>) -> usize {
    let mut counts = BTreeMap::new();
    for zone in zones {
        *counts.entry(zone).or_insert(0) += 1;
    }
    counts.into_iter().map(|(zone, count)| if zone.is_empty() { count } else { count.min(2) }).sum()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(30_000), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn system_group_has_five_voters_whenever_the_zones_allow_it(
        zones in prop::collection::vec(prop::sample::select(&["", "a", "a", "b", "b", "c"][..]), 3..9),
        current in prop::collection::vec(1..9_u64, 0..6),
        silent in prop::collection::vec(1..9_u64, 0..3),
    ) {
        let driver = cluster(&zones);
        let zone_of = |node: &u64| zones.get(usize::try_from(*node).unwrap() - 1).copied();
        let available: Vec<u64> = (1..9).filter(|node| current.contains(node) || !silent.contains(node)).collect();

        let chosen = voters(&driver, &current, &silent);

        if room_in(available.iter().filter_map(zone_of)) >= 5 {
            prop_assert_eq!(room_in(chosen.iter().filter_map(zone_of)), 5);
        } else {
            prop_assert_eq!(chosen.len(), 3);
        }
        prop_assert!(chosen.iter().all(|node| system(&driver).node(id(*node)).is_some()));

        // The choice stays the same during the change, in which the old and the new voters vote, and afterwards.
        if silent.is_empty() {
            prop_assert_eq!(&voters(&driver, &[current, chosen.clone()].concat(), &[]), &chosen);
            prop_assert_eq!(&voters(&driver, &chosen, &[]), &chosen);
        }
    }
}
