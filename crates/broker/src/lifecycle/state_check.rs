//! Compares the state of this node's replicas with that of the other replicas.
//!
//! Replicas that apply the same log have the same state hashes. They differ only after a bug, or after a node lost committed
//! entries without noticing, as it does when its data directory is restored from an older copy.

use crate::cluster::peers::Peers;
use crate::data::gateway::Gateway;
use futures::future::join_all;
use quorate_consensus::{Group, Registry, StateHash};
use quorate_types::{GroupId, Voter};
use quorate_wire::peer;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep_until, timeout};

/// Time between two comparisons, and the time limit of each.
const INTERVAL: Duration = Duration::from_secs(1);

/// The hashes that other voters have reported after one entry, by group and index.
type Answers = BTreeMap<(GroupId, u64), Vec<u64>>;

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Same,
    Diverged,
    Unknown,
}

/// Reports each replica whose state differs from that of a majority of its group, until the node stops. A replica that has
/// applied nothing since its last comparison causes no request.
pub(super) async fn run(gateway: Gateway, peers: Peers, registry: Registry) {
    let schedule = registry.tick_schedule();
    let mut compared_up_to: BTreeMap<GroupId, u64> = BTreeMap::new();

    while gateway.stopping().run_until_cancelled(sleep_until(schedule.next(INTERVAL))).await.is_some() {
        compared_up_to.retain(|id, _| registry.group(*id).is_some());
        let mut groups = registry.groups();

        let checks =
            groups.iter().map(async |group| has_lost_to_rival(&gateway, group).await.then(|| group.id()));
        join_all(checks).await.into_iter().flatten().for_each(|id| registry.report_divergence(id));

        groups.retain(|group| compared_up_to.get(&group.id()) != Some(&*group.applied().borrow()));

        let own: Vec<(Group, Vec<StateHash>)> =
            groups.into_iter().map(|group| (group.clone(), group.newest_hashes())).collect();
        let answers = ask_voters(&peers, &own).await;

        let mut unconfirmed = Vec::new();
        for (group, states) in own {
            let voter_count = group.voting_nodes().len();
            let compared_before = compared_up_to.get(&group.id()).copied();
            for StateHash { index, hash } in states {
                let others = answers.get(&(group.id(), index)).map_or(&[][..], Vec::as_slice);
                match verdict(hash, others, voter_count) {
                    Verdict::Same => _ = compared_up_to.insert(group.id(), index),
                    Verdict::Diverged => registry.report_divergence(group.id()),
                    Verdict::Unknown => {}
                }
            }
            if compared_up_to.get(&group.id()).copied() == compared_before {
                unconfirmed.push(group);
            }
        }

        let checks = unconfirmed
            .iter()
            .map(async |group| is_ahead_of_leader(&gateway, group).await.then(|| group.id()));
        join_all(checks).await.into_iter().flatten().for_each(|id| registry.report_divergence(id));
    }
}

/// Whether a majority follows a [rival](Group::take_rival) of the replica's leader. After a crash, the replica may have applied none
/// of the entries that only it has, so no hash would differ.
async fn has_lost_to_rival(gateway: &Gateway, group: &Group) -> bool {
    let Some(rival) = group.take_rival() else { return false };

    gateway.remote_read_index(group.id(), rival).await.is_some()
}

/// Whether the replica has applied entries that its group has never committed. No other replica has a hash for them.
async fn is_ahead_of_leader(gateway: &Gateway, group: &Group) -> bool {
    let applied = *group.applied().borrow();
    let leader = group.leadership().borrow().leader;
    let Some(leader) = leader.filter(|leader| *leader != gateway.me()) else { return false };

    gateway.remote_read_index(group.id(), leader).await.is_some_and(|committed| committed < applied)
}

/// Asks the other voters of each group for their hashes, with one request for each node.
async fn ask_voters(peers: &Peers, own: &[(Group, Vec<StateHash>)]) -> Answers {
    let mut requests: BTreeMap<Voter, Vec<peer::StateHash>> = BTreeMap::new();
    for (group, states) in own {
        for other in group.members().voters.into_iter().filter(|voter| *voter != peers.me) {
            let entries = states.iter().map(|state| peer::StateHash {
                group: group.id().get(),
                index: state.index,
                hash: 0,
            });
            requests.entry(other).or_default().extend(entries);
        }
    }

    let calls = requests.into_iter().map(|(voter, mut entries)| async move {
        // The newest entry may also be the newest sample.
        entries.dedup();
        let request = peer::StateHashesRequest { link: Some(peers.link(voter)), entries };
        let response = timeout(INTERVAL, peers.client(voter.node).state_hashes(request)).await;
        Some(response.ok()?.ok()?.into_inner().entries)
    });

    let mut answers = Answers::new();
    for entry in join_all(calls).await.into_iter().flatten().flatten() {
        answers.entry((GroupId::new(entry.group), entry.index)).or_default().push(entry.hash);
    }
    answers
}

/// Compares this replica's hash with the hashes of `others`. One other replica is not enough to tell which of the two differs.
fn verdict(own: u64, others: &[u64], voter_count: usize) -> Verdict {
    let count = |hash: &u64| others.iter().filter(|other| *other == hash).count();
    let majority = (voter_count / 2 + 1).max(2);

    if others.iter().any(|other| *other != own && count(other) >= majority) {
        Verdict::Diverged
    } else if count(&own) >= voter_count / 2 {
        Verdict::Same
    } else {
        Verdict::Unknown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_has_diverged_only_if_a_majority_agrees_on_another_hash() {
        assert_eq!(verdict(1, &[2, 2], 3), Verdict::Diverged);
        assert_eq!(verdict(1, &[1, 2], 3), Verdict::Same);
        assert_eq!(verdict(1, &[2], 3), Verdict::Unknown);
        assert_eq!(verdict(1, &[2, 3], 3), Verdict::Unknown);
        assert_eq!(verdict(1, &[2], 1), Verdict::Same);
        assert_eq!(verdict(1, &[], 1), Verdict::Same);
    }
}
