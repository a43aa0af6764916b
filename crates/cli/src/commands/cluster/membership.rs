//! `quorate cluster join`, `remove`, `replace` and `rebalance`.
//!
//! The cluster moves replicas in the background, and these functions poll its status until it has finished.

use crate::output::failure::Failure;
use quorate_client::{Client, v1};
use quorate_types::GroupId;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Time between two checks of the cluster's status.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Polls `check` until it returns `Ok(Ok(_))` or the time limit expires. `Ok(Err(text))` describes what is still
/// pending.
pub(super) async fn poll_until<T>(
    time_limit: Duration,
    mut check: impl AsyncFnMut() -> Result<Result<T, String>, Failure>,
) -> Result<T, Failure> {
    let started = Instant::now();
    loop {
        match check().await? {
            Ok(done) => return Ok(done),
            Err(waited_for) if started.elapsed() + POLL_INTERVAL >= time_limit => {
                return Err(Failure::WaitTimedOut { after: time_limit, waited_for });
            }
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Waits until the node is a member of the cluster and is ready. A standby must also have everything that was confirmed before
/// the wait began. Returns the node.
pub(super) async fn wait_until_joined(
    client: &Client,
    id: u64,
    time_limit: Duration,
) -> Result<v1::Node, Failure> {
    let started_at = Instant::now();

    poll_until(time_limit, async || {
        let waited = started_at.elapsed();
        let status = client.serving_status().await?;
        Ok(match status.nodes.iter().find(|node| node.id == id) {
            None => Err(format!(
                "node {id} has not joined; start it with `quorate serve --node {id} --join --peers …`, with the release that the cluster runs"
            )),
            Some(node) if !node.reachable => Err(format!("node {id} is unreachable")),
            Some(node)
                if node.standby
                    && node.standby_lag_ms.is_none_or(|lag| Duration::from_millis(lag) > waited) =>
            {
                Err(format!("standby {id} is still copying the groups"))
            }
            Some(node) if node.not_ready_reason.is_empty() => Ok(node.clone()),
            Some(node) => Err(format!("node {id}: {}", node.not_ready_reason)),
        })
    })
    .await
}

/// Asks the cluster to remove a node, and waits until the node is no longer a member.
pub(super) async fn remove(client: &Client, id: u64, time_limit: Duration) -> Result<(), Failure> {
    client.remove_node(id).await?;
    poll_until(time_limit, async || {
        let status = client.serving_status().await?;
        if !status.nodes.iter().any(|node| node.id == id) {
            return Ok(Ok(()));
        }
        // Group 0 holds the cluster's metadata and is not counted.
        let has_replica =
            |group: &&v1::Group| group.replicas.iter().any(|replica| replica.node == id) && group.id != 0;
        let remaining_groups = status.groups.iter().filter(has_replica).count();
        Ok(Err(format!(
            "node {id} still has replicas of {remaining_groups} groups; they continue to move in the background"
        )))
    })
    .await
}

/// Rebalances the leaders, and waits for the replica moves, which the cluster starts by itself. Repeats the request
/// whenever no group is moving, until the cluster plans no further move. Returns all moves.
pub(super) async fn rebalance(
    client: &Client,
    time_limit: Duration,
) -> Result<v1::RebalanceResponse, Failure> {
    let before = client.serving_status().await?.groups;
    let mut all_moves = client.rebalance().await?;
    if all_moves.moves.is_empty() && all_moves.next.is_none() {
        return Ok(all_moves);
    }
    let after = poll_until(time_limit, async || {
        let groups = client.serving_status().await?.groups;
        let moving: Vec<u64> = groups.iter().filter(|group| group.moving).map(|group| group.id).collect();
        if !moving.is_empty() {
            return Ok(Err(format!("groups {moving:?} are still moving")));
        }
        let response = client.rebalance().await?;
        all_moves.leaders.extend(response.leaders);
        Ok(if response.next.is_none() && response.moves.is_empty() {
            Ok(client.serving_status().await?.groups)
        } else {
            Err("the next group is about to move".to_owned())
        })
    })
    .await?;
    add_later_moves(&mut all_moves.moves, &before, &after);
    Ok(v1::RebalanceResponse { next: None, ..all_moves })
}

/// Adds the moves that turned `before` into `after`. Polling would miss a move that starts and ends between two polls.
fn add_later_moves(moves: &mut Vec<v1::ReplicaMove>, before: &[v1::Group], after: &[v1::Group]) {
    for old in before {
        let Some(new) = after.iter().find(|new| new.id == old.id) else { continue };
        let (from, to) = (old.target_voters.clone(), new.target_voters.clone());
        if from != to && !moves.iter().any(|listed| listed.group == old.id && listed.to == to) {
            moves.push(v1::ReplicaMove { group: old.id, from, to });
        }
    }
}

/// The result of `cluster rebalance`.
#[derive(Serialize)]
pub(super) struct Rebalanced {
    #[serde(flatten)]
    pub(super) moves: v1::RebalanceResponse,
    pub(super) empty_nodes: Vec<EmptyNode>,
}

/// A node that has no replica of any virtual host.
#[derive(Serialize)]
pub(super) struct EmptyNode {
    node: u64,
    /// Why it has none, for people.
    reason: &'static str,
}

/// The nodes that hold no virtual host, although no group has to move. Standbys and nodes that are being removed are left out.
pub(super) fn empty_nodes(status: &v1::StatusResponse) -> Vec<EmptyNode> {
    let mut replica_counts = BTreeMap::new();
    for group in status.groups.iter().filter(|group| group.id != GroupId::SYSTEM.get()) {
        for node in &group.target_voters {
            *replica_counts.entry(*node).or_insert(0) += 1;
        }
    }

    let has_spare_replica = replica_counts.values().any(|count| *count > 1);
    let empty = status.nodes.iter().filter(|node| !replica_counts.contains_key(&node.id));

    empty
        .filter(|node| !node.standby && !node.leaving)
        .map(|node| EmptyNode { node: node.id, reason: why_empty(node, has_spare_replica) })
        .collect()
}

fn why_empty(node: &v1::Node, has_spare_replica: bool) -> &'static str {
    if !node.reachable {
        "it does not answer"
    } else if has_spare_replica {
        "a virtual host that moved to it would span fewer zones"
    } else {
        "each virtual host uses only as many nodes as it has replicas, and no node holds more than one. To use this node, add a virtual host"
    }
}

/// Formats the moves of a rebalance as text, one per line, and then the nodes that remain empty.
pub(super) fn format_moves(response: &v1::RebalanceResponse, empty: &[EmptyNode]) -> String {
    let leader = |m: &v1::LeaderMove| {
        format!("moved the leadership of group {} from node {} to node {}", m.group, m.from, m.to)
    };
    let group =
        |m: &v1::ReplicaMove| format!("moved group {} from nodes {:?} to {:?}", m.group, m.from, m.to);
    let mut lines: Vec<String> =
        response.leaders.iter().map(leader).chain(response.moves.iter().map(group)).collect();

    for EmptyNode { node, reason } in empty {
        lines.push(format!("node {node} holds no virtual host: {reason}"));
    }
    if lines.is_empty() { "the cluster is already balanced".to_owned() } else { lines.join("\n") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_empty_node_has_its_reason() {
        let node = |id| v1::Node { id, reachable: id != 5, standby: id == 6, ..v1::Node::default() };
        let group = |id| v1::Group { id, target_voters: vec![1, 2, 3], ..v1::Group::default() };
        let text = |vhosts| {
            let status = v1::StatusResponse {
                nodes: (1..=6).map(node).collect(),
                groups: (0..=vhosts).map(group).collect(),
                ..v1::StatusResponse::default()
            };
            format_moves(&v1::RebalanceResponse::default(), &empty_nodes(&status))
        };

        assert!(text(1).starts_with("node 4 holds no virtual host: each virtual host uses only"));
        assert_eq!(
            text(2),
            "node 4 holds no virtual host: a virtual host that moved to it would span fewer zones\n\
             node 5 holds no virtual host: it does not answer"
        );
    }

    #[test]
    fn every_move_is_reported_once() {
        let group = |id, node| v1::Group { id, target_voters: vec![1, 2, node], ..v1::Group::default() };
        let moved = |group| v1::ReplicaMove { group, from: vec![1, 2, 3], to: vec![1, 2, 4] };
        let mut moves = vec![moved(1), moved(2)];
        let before = [group(1, 4), group(2, 3), group(3, 3), group(4, 3)];
        add_later_moves(&mut moves, &before, &[group(1, 4), group(2, 4), group(3, 4), group(4, 3)]);
        assert_eq!(moves, [moved(1), moved(2), moved(3)]);
    }
}
