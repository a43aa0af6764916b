//! Sends the Raft heartbeats of all groups that a node leads.
//!
//! A heartbeat through openraft wakes about ten tasks on three nodes. So all *idle* groups share one request to each node, which
//! openraft never sees. A follower confirms each group in which it has the leader's term and entries, and restarts its election timer.
//! If it does not confirm a group, that group sends a heartbeat of its own, and Raft resolves the difference.
//!
//! openraft's leases expire while a group is idle. The leader therefore renews its lease before the next proposal, and
//! [`Idleness::holds_lease`] takes the lease's place in pre-votes. No commit and no read relies on a shared heartbeat.

use crate::group::Group;
use crate::network::Peers;
use crate::registry::RegistryState;

use quorate_types::{GroupId, Voter, simulation};
use quorate_wire::peer::IdleGroup;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A group is idle after this many leases without activity. A transfer of leadership ends within two.
const IDLE_AFTER_LEASES: u32 = 3;

/// The part of one replica in shared heartbeats.
pub(crate) struct Idleness {
    lease: Duration,
    state: Mutex<State>,
    /// Notified when the group must send a heartbeat of its own.
    pub(crate) heartbeat_due: Notify,
}

struct State {
    /// The term and the last entry when this leader last looked, or this follower last confirmed them.
    position: IdleGroup,
    active_at: Instant,
    /// The other members, while this replica leads an idle group.
    followers: Option<Vec<Follower>>,
    /// The term and time of the last shared heartbeat that this follower has confirmed, or a majority has confirmed to this leader.
    confirmed: Option<(u64, Instant)>,
}

struct Follower {
    voter: Voter,
    is_voter: bool,
    confirmed_at: Option<Instant>,
}

type Requests = BTreeMap<Voter, Vec<(Group, IdleGroup)>>;

impl Idleness {
    pub(crate) fn new(lease: Duration) -> Self {
        let state = State {
            position: IdleGroup::default(),
            active_at: Instant::now(),
            followers: None,
            confirmed: None,
        };

        Self { lease, state: Mutex::new(state), heartbeat_due: Notify::new() }
    }

    /// Makes the group send its own heartbeats for a while.
    pub(crate) fn record_activity(&self) {
        self.state.lock().record_activity();
    }

    /// The age of the last confirmed shared heartbeat in `term`.
    pub(crate) fn confirmation_age(&self, term: u64) -> Option<Duration> {
        self.state
            .lock()
            .confirmed
            .filter(|(confirmed_term, _)| *confirmed_term == term)
            .map(|(_, at)| at.elapsed())
    }

    /// Whether shared heartbeats show that the leader of `term` is alive.
    pub(crate) fn holds_lease(&self, term: u64) -> bool {
        self.confirmation_age(term).is_some_and(|age| age < self.lease)
    }

    /// Whether this replica leads an idle group.
    pub(crate) fn is_leading(&self) -> bool {
        self.state.lock().followers.is_some()
    }

    /// Whether a follower that has applied this entry has received none since its last shared heartbeat.
    pub(crate) fn was_idle_at(&self, applied: u64) -> bool {
        self.state.lock().position.applied == applied
    }

    fn record_confirmation(&self, position: IdleGroup, voter: Voter, sent_at: Instant) {
        let state = &mut *self.state.lock();
        let Some(followers) = state.followers.as_mut().filter(|_| state.position == position) else { return };

        for follower in followers.iter_mut().filter(|follower| follower.voter == voter) {
            follower.confirmed_at = follower.confirmed_at.max(Some(sent_at));
        }

        // The leader is a voter too.
        let voters = followers.iter().filter(|follower| follower.is_voter);
        let confirming = 1 + voters.clone().filter(|follower| follower.confirmed_at >= Some(sent_at)).count();
        if 2 * confirming > 1 + voters.count() {
            state.confirmed = state.confirmed.max(Some((position.term, sent_at)));
        }
    }
}

impl State {
    fn record_activity(&mut self) {
        self.active_at = Instant::now();
        self.followers = None;
    }
}

/// Sends heartbeats until the registry is dropped.
pub(crate) async fn run(registry: Weak<RegistryState>, peers: Arc<Peers>) {
    let mut calls = FuturesUnordered::new();

    while let Some(groups) = registry.upgrade().map(|registry| registry.groups()) {
        peers.group_count.store(groups.len(), Ordering::Relaxed);
        let now = Instant::now();
        let mut requests = Requests::new();
        for group in groups {
            add_or_send_alone(&group, &mut requests);
        }
        calls.extend(requests.into_iter().map(|(peer, groups)| send(&peers, peer, groups, now)));

        let next_at = peers.tick_schedule.next(peers.options.heartbeat_interval);
        loop {
            tokio::select! {
                biased;
                Some(()) = calls.next() => {}
                () = sleep_until(next_at) => break,
            }
        }
    }
}

fn add_or_send_alone(group: &Group, requests: &mut Requests) {
    let Some(term) = group.leading_term() else { return };
    let idleness = group.idleness();
    let applied = *group.replica().applied.borrow();
    let position = IdleGroup { group: group.id().get(), term, applied };

    let mut state = idleness.state.lock();
    if std::mem::replace(&mut state.position, position) != position {
        state.record_activity();
    }
    if state.followers.is_none() && state.active_at.elapsed() >= idleness.lease * IDLE_AFTER_LEASES {
        state.followers = followers_if_settled(group, applied);
    }

    let Some(followers) = &state.followers else { return idleness.heartbeat_due.notify_one() };
    group.leader_liveness().record_contact();
    for follower in followers {
        requests.entry(follower.voter).or_default().push((group.clone(), position));
    }
}

/// `None` if an entry or a change of the members is in progress.
fn followers_if_settled(group: &Group, applied: u64) -> Option<Vec<Follower>> {
    let members = group.members();
    let replica = group.replica();
    if members.is_changing
        || !members.voters.contains(&replica.me)
        || replica.storage.last().is_some_and(|last| last.index > applied)
    {
        return None;
    }

    let others = members.all().filter(|voter| *voter != replica.me);
    let followers =
        others.map(|voter| Follower { voter, is_voter: members.voters.contains(&voter), confirmed_at: None });
    Some(followers.collect())
}

async fn send(peers: &Peers, peer: Voter, groups: Vec<(Group, IdleGroup)>, sent_at: Instant) {
    let positions = groups.iter().map(|(_, position)| *position).collect();
    // A node that does not answer would not answer the heartbeats of single groups either.
    let Some(confirmed) = peers.shared_heartbeat(peer, positions).await else { return };
    let confirmed: BTreeSet<u64> = confirmed.iter().map(|position| position.group).collect();

    for (group, position) in groups {
        if confirmed.contains(&position.group) {
            simulation::reached("idle group confirmed by a shared heartbeat");
            group.idleness().record_confirmation(position, peer, sent_at);
        } else {
            group.idleness().heartbeat_due.notify_one();
        }
    }
}

/// Handles one group of a shared heartbeat from `leader`. Returns whether this node confirms it.
pub(crate) fn receive(registry: &RegistryState, leader: Voter, position: IdleGroup) -> bool {
    let Some(group) = registry.get(GroupId::new(position.group)) else { return false };
    let is_confirmed =
        group.follows(leader, position.term) && *group.replica().applied.borrow() == position.applied;

    if is_confirmed {
        let mut state = group.idleness().state.lock();
        state.position = position;
        state.confirmed = Some((position.term, Instant::now()));
        group.leader_liveness().record_contact();
    }
    is_confirmed
}
