//! Tests that each kind of cluster problem is reported with its code.

use super::*;
use quorate_wire::v1::Step;

const NOW: Millis = Millis::new(1_000_000);

fn node(id: u64) -> Node {
    Node { id, reachable: true, version: "1.0.0".to_owned(), machine_version: 2, ..Node::default() }
}

fn replica(node: u64, role: Role) -> Replica {
    Replica { node, role: role.into(), applied_index: 9, state_hash: 7, ..Replica::default() }
}

fn healthy() -> StatusResponse {
    let roles = [(1, Role::Leader), (2, Role::Follower), (3, Role::Follower)];
    let group = Group {
        id: 1,
        vhost: "/".to_owned(),
        replicas: roles.into_iter().map(|(node, role)| replica(node, role)).collect(),
        target_voters: vec![1, 2, 3],
        ..Group::default()
    };
    StatusResponse { nodes: (1..=3).map(node).collect(), groups: vec![group], ..StatusResponse::default() }
}

fn codes(change: impl FnOnce(&mut StatusResponse)) -> Vec<String> {
    let mut status = healthy();
    change(&mut status);
    let found = problems(&status, NOW);
    assert!(found.iter().all(|problem| !problem.text.is_empty() && !problem.advice.is_empty()));
    found.into_iter().map(|problem| problem.code).collect()
}

fn make_unreachable(status: &mut StatusResponse, node: usize) {
    status.nodes[node].reachable = false;
    status.groups[0].replicas[node].set_role(Role::Unknown);
}

#[test]
fn healthy_cluster_has_no_problems() {
    assert!(codes(|_| {}).is_empty());
}

#[test]
fn one_node_down_is_one_problem_and_two_lose_the_majority() {
    assert_eq!(codes(|s| make_unreachable(s, 2)), ["NODE_DOWN"]);
    assert_eq!(codes(|s| s.groups[0].replicas.truncate(2)), ["UNDER_REPLICATED"]);
    let two = codes(|s| {
        make_unreachable(s, 1);
        make_unreachable(s, 2);
    });
    assert_eq!(two, ["NO_MAJORITY", "NODE_DOWN", "NODE_DOWN"]);
}

#[test]
fn planned_operations_are_only_notices() {
    let mut status = healthy();
    make_unreachable(&mut status, 2);
    status.nodes[2].draining = true;
    assert!(problems(&status, NOW).iter().all(|problem| problem.severity() == Severity::Notice));
    assert_eq!(codes(|s| s.nodes[0].leaving = true), ["LEAVING"]);
    assert_eq!(codes(|s| s.groups[0].moving = true), ["MOVING"]);
    let full = codes(|s| s.groups[0].dead_letters_full = vec!["packing".to_owned()]);
    assert_eq!(full, ["DEAD_LETTERS_FULL"]);
}

#[test]
fn low_disk_names_the_space_that_ends_the_shortage() {
    let mut status = healthy();
    status.nodes[0].disk_low = true;
    status.nodes[0].free_bytes_min = 1_600_000_000;

    let advice = &problems(&status, NOW)[0].advice;
    assert!(advice.contains("until 1.7 GB are free"), "{advice}");
}

#[test]
fn each_problem_has_its_code() {
    assert_eq!(codes(|s| s.nodes[0].disk_low = true), ["DISK_LOW"]);
    assert_eq!(codes(|s| s.nodes[0].memory_high = true), ["MEMORY_HIGH"]);
    assert_eq!(codes(|s| s.nodes[0].vhosts_over_share.push("shop".into())), ["SHARE_USED_UP"]);
    assert_eq!(codes(|s| s.groups[0].holds_devices = true), ["DEVICES_HELD"]);
    assert_eq!(codes(|s| s.groups[0].absent_subscribers.push("debug".into())), ["SUBSCRIBERS_ABSENT"]);
    assert_eq!(codes(|s| s.groups[0].forbidden_sessions.push("meter".into())), ["SUBSCRIPTIONS_FORBIDDEN"]);
    assert_eq!(codes(|s| s.nodes[0].damaged_entries = 1), ["LOG_DAMAGED"]);
    assert_eq!(codes(|s| s.nodes[0].not_ready_reason = "it starts".to_owned()), ["NODE_UNREADY"]);
    assert_eq!(codes(|s| s.groups[0].replicas[0].set_role(Role::Follower)), ["NO_LEADER"]);
    assert_eq!(codes(|s| s.groups[0].replicas[1].lag = LAG_MAX + 1), ["LAGGING"]);
    assert_eq!(codes(|s| s.groups[0].replicas[1].state_hash = 8), ["STATE_DIFFERS"]);
    assert_eq!(codes(|s| s.nodes[1].version = "2.0.0".to_owned()), ["VERSIONS_MIXED"]);
    let zones = codes(|s| {
        s.nodes.push(node(4));
        s.nodes.iter_mut().zip(["a", "a", "b", "c"]).for_each(|(node, zone)| zone.clone_into(&mut node.zone));
    });
    assert_eq!(zones, ["ZONES_UNEVEN"]);
}

#[test]
fn problems_of_nodes_and_disks_have_the_next_step_as_their_advice() {
    let mut status = healthy();
    status.next_step = Some(Step { text: "the step".to_owned(), ..Step::default() });
    status.nodes.push(Node { standby: true, reachable: false, ..node(9) });
    status.nodes[0] = Node { damaged_entries: 2, lost_entries: 1, diverged_groups: vec![2], ..node(1) };
    make_unreachable(&mut status, 1);
    make_unreachable(&mut status, 2);
    status.nodes[2].data_lost = true;

    let found = problems(&status, NOW);
    assert_eq!(found.len(), 7);
    assert!(found.iter().all(|problem| problem.advice == "the step"), "{found:?}");
}

#[test]
fn node_that_answers_without_serving_is_not_called_down() {
    let found = codes(|status| {
        make_unreachable(status, 2);
        status.nodes[2].not_ready_reason = "its data is damaged".to_owned();
    });
    assert_eq!(found, ["NOT_SERVING"]);
}

#[test]
fn group_time_ahead_of_the_clocks_is_reported() {
    assert!(codes(|s| s.groups[0].time_ahead_ms = 5_000).is_empty());
    assert_eq!(codes(|s| s.groups[0].time_ahead_ms = 86_400_000), ["TIME_AHEAD"]);
}

#[test]
fn certificate_is_reported_a_week_before_it_expires() {
    let found = |expires_ms| {
        let mut status = healthy();
        status.nodes[1].certificate_expires_at_ms = Some(expires_ms);
        let problem = problems(&status, NOW).pop()?;
        assert_eq!(problem.code, "CERTIFICATE_EXPIRES");
        Some((problem.severity(), problem.text))
    };
    let in_a_week = NOW.get() + CERTIFICATE_REMAINING_MS_MIN;
    assert_eq!(found(in_a_week), None);
    let text = "a TLS certificate or CA of node 2 expires in 6d 23h".to_owned();
    assert_eq!(found(in_a_week - 1), Some((Severity::Warning, text)));
    let text = "a TLS certificate or CA of node 2 expired 5s ago".to_owned();
    assert_eq!(found(NOW.get() - 5_000), Some((Severity::Critical, text)));
}

#[test]
fn standby_is_reported_only_with_warnings_of_its_own() {
    let with_standby = |standby: Node| codes(|status| status.nodes.push(Node { standby: true, ..standby }));
    let current = Node { standby_lag_ms: Some(200), ..node(9) };

    assert!(with_standby(current.clone()).is_empty());
    assert_eq!(with_standby(Node { reachable: false, ..current.clone() }), ["STANDBY_DOWN"]);
    assert_eq!(with_standby(Node { disk_low: true, ..current }), ["STANDBY_FULL"]);
    assert_eq!(with_standby(Node { standby_lag_ms: Some(61_000), ..node(9) }), ["STANDBY_BEHIND"]);
    assert_eq!(with_standby(node(9)), ["STANDBY_BEHIND"]);
}

#[test]
fn limit_that_is_near_is_named() {
    let mut status = healthy();
    status.groups[0].near_limits = vec![LimitUse { resource: "topics".to_owned(), used: 70, max: 100 }];

    let found = problems(&status, NOW);
    assert_eq!(found.len(), 1);
    assert_eq!(found[0].text, "group 1 of virtual host / has 70 topics, and the limit is 100");
    assert_eq!(found[0].severity(), Severity::Warning);
}

#[test]
fn promoted_node_warns_that_a_confirm_means_one_disk() {
    let mut status = healthy();
    status.nodes.truncate(1);
    status.groups[0].replicas.truncate(1);
    status.groups[0].target_voters.truncate(1);
    assert!(problems(&status, NOW).is_empty());

    status.groups[0].required_replicas = 3;
    let found = problems(&status, NOW);
    assert!(matches!(&found[..], [only] if only.text.ends_with("a confirm means one disk")), "{found:?}");
}

#[test]
fn cluster_that_has_grown_to_three_nodes_warns_until_its_groups_have_their_copies() {
    let with_one_voter = |status: &mut StatusResponse| {
        status.groups[0].replicas.truncate(1);
        status.groups[0].voters = vec![1];
    };

    let before_the_move = codes(|status| {
        with_one_voter(status);
        status.groups[0].target_voters.truncate(1);
    });
    assert_eq!(before_the_move, ["TOO_FEW_REPLICAS"]);

    let during_the_move = codes(|status| {
        with_one_voter(status);
        status.groups[0].moving = true;
    });
    assert_eq!(during_the_move, ["TOO_FEW_REPLICAS", "MOVING"]);
}
