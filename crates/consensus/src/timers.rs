//! Raft's heartbeat and election timers, which replace openraft's timers.
//!
//! openraft's timers use random timeouts, and detect a dead leader only when its *lease* expires:
//! the time after a leader's last request during which followers refuse to vote for another node. Here a group sleeps
//! until a timer is due, and a follower campaigns in two cases:
//!
//! - Without waiting for the lease to expire, if the leader's stream has closed and its port refuses connections. This
//!   shows that the leader's process has exited.
//! - After a pre-vote (Raft dissertation §9.6), if the leader's lease has expired, or there was no leader for an
//!   election timeout.
//!
//! A wrong decision here causes an unnecessary election but never loses an entry, because Raft's rules for granting
//! votes still apply.

use crate::codec::VoteRequest;
use crate::group::Group;
use crate::network::{Client, Peers};
use crate::status::Leadership;
use crate::type_config::{TypeConfig, Vote, raft_log_id};
use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::error::Fatal;
use openraft::network::{NetVote, RPCOption};
use openraft::raft::TransferLeaderRequest;
use quorate_types::{Voter, simulation};
use quorate_wire::closes_its_port;
use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};

/// Voters campaign one after another in the order of their ids, this far apart, so that the first one wins without a
/// split vote. An election takes two round trips and a sync. This replaces Raft's random timeouts, which can collide.
const VOTER_STAGGER: Duration = Duration::from_millis(100);
/// How long a voter waits to learn where the logs of the others end. The election has the rest of [`VOTER_STAGGER`].
const LOG_QUERY_TIMEOUT: Duration = Duration::from_millis(40);
/// openraft timestamps a request slightly later than [`LeaderLiveness::record_contact`] does. Wait this much longer, so
/// that its lease has expired too.
const LEASE_MARGIN: Duration = Duration::from_millis(20);

/// With 1,000 groups on a node, an unused one waits for about as long as a few elections take.
const DELAY_PER_GROUP: Duration = Duration::from_micros(200);

/// Evidence of whether the leader is alive: the time of its last request, and the closing of its append stream.
#[derive(Debug)]
pub(crate) struct LeaderLiveness {
    epoch: Instant,
    /// Time of the last request, in milliseconds after `epoch`. 0 before the first.
    last_contact_ms: AtomicU64,
    /// Whether the log already says that no request has followed the last one.
    is_silence_logged: AtomicBool,
    stream_closed: Notify,
}

impl LeaderLiveness {
    pub(crate) fn new() -> Self {
        Self {
            epoch: Instant::now(),
            last_contact_ms: AtomicU64::new(0),
            is_silence_logged: AtomicBool::new(false),
            stream_closed: Notify::new(),
        }
    }

    /// Records that a request from the leader has arrived.
    pub(crate) fn record_contact(&self) {
        let ms = u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last_contact_ms.fetch_max(ms.max(1), Ordering::Relaxed);
        self.is_silence_logged.store(false, Ordering::Relaxed);
    }

    /// The time since the last request. `None` before the first.
    pub(crate) fn silence(&self) -> Option<Duration> {
        let last_contact = self.last_contact();

        (last_contact > self.epoch).then(|| last_contact.elapsed())
    }

    /// Returns true once for each period of silence, although a follower without a majority campaigns again and again.
    fn should_log_silence(&self) -> bool {
        !self.is_silence_logged.swap(true, Ordering::Relaxed)
    }

    /// Records that an append stream has closed.
    pub(crate) fn record_stream_closed(&self) {
        self.stream_closed.notify_one();
    }

    fn last_contact(&self) -> Instant {
        self.epoch + Duration::from_millis(self.last_contact_ms.load(Ordering::Relaxed))
    }
}

/// Runs the timers of a group until it stops.
pub(crate) async fn run(group: Group, peers: Arc<Peers>, mut stop: watch::Receiver<bool>) {
    let timers = Timers { leadership: group.leadership(), group, peers };
    tokio::select! {
        biased;
        _ = stop.wait_for(|stop| *stop) => {}
        // Returns when Raft has stopped.
        _ = timers.run() => {}
    }
}

struct Timers {
    group: Group,
    peers: Arc<Peers>,
    leadership: watch::Receiver<Leadership>,
}

/// The group's Raft instance has stopped.
#[derive(Debug, thiserror::Error)]
#[error("Raft has stopped")]
enum RaftStopped {
    Fatal(#[from] Fatal<TypeConfig>),
    LeadershipClosed(#[from] watch::error::RecvError),
}

impl Timers {
    async fn run(mut self) -> Result<(), RaftStopped> {
        self.resolve_first_election().await?;

        let (mut previous, mut since) = (Leadership::default(), Instant::now());
        loop {
            let current = self.leadership.borrow_and_update().clone();
            if previous != current {
                (previous, since) = (current.clone(), Instant::now());
            }
            let member = current.leader.filter(|leader| self.group.members().contains(*leader));
            match (current.is_leader, member) {
                (true, _) => self.lead().await?,
                (false, Some(leader)) => self.follow(leader, since).await?,
                (false, None) => self.campaign_after_timeout(current.leader).await?,
            }
        }
    }

    /// The voters of a new group all campaign when they start, so their vote is usually split. Without an early second round, each
    /// new virtual host would wait for an election timeout.
    async fn resolve_first_election(&mut self) -> Result<(), RaftStopped> {
        let is_new = self.group.replica().storage.last().is_some_and(|last| last.index == 0);
        if !is_new || self.is_replaced_within(VOTER_STAGGER / 4, None).await? {
            return Ok(());
        }

        if self.wait_for_turn(self.voters_ahead_by_id(None), None).await? {
            self.group.raft().trigger().elect(true).await?;
        }
        Ok(())
    }

    /// Triggers the heartbeats that [`crate::heartbeats`] asks for, until leadership changes.
    /// openraft skips followers that have responded recently.
    async fn lead(&mut self) -> Result<(), RaftStopped> {
        loop {
            tokio::select! {
                biased;
                changed = self.leadership.changed() => return Ok(changed?),
                () = self.group.idleness().heartbeat_due.notified() => self.group.raft().trigger().heartbeat().await?,
            }

            // A leader reaches itself. Without this, it would seem unreachable for a moment after each handover.
            if self.group.quorum_ack_age().is_some() {
                self.group.leader_liveness().record_contact();
            }
        }
    }

    /// Waits for the leader to fail, then campaigns. Returns early if the leadership changes. `since` is when this
    /// leader became known. It is not reset by a failed pre-vote, so the next attempt does not wait for a full lease.
    async fn follow(&mut self, leader: Voter, since: Instant) -> Result<(), RaftStopped> {
        let Self { group, peers, leadership } = &mut *self;
        tokio::select! {
            biased;
            changed = leadership.changed() => return Ok(changed?),
            () = leader_exited(group, peers, leader) => {}
            () = lease_expired(group, peers, since) => {
                if group.leader_liveness().should_log_silence() {
                    tracing::info!(group = %group.id(), %leader, "no heartbeat from the leader; its lease has expired");
                }
                return self.start_pre_vote(Some(leader)).await;
            }
        }

        let voters_ahead = self.voters_ahead_by_log(leader).await;
        if self.wait_for_turn(voters_ahead, Some(leader)).await? {
            self.campaign_without_lease(leader).await?;
        }
        self.wait_for_change().await.map(drop)
    }

    /// Campaigns to replace a leader whose process has exited, without waiting for its lease to expire.
    async fn campaign_without_lease(&mut self, leader: Voter) -> Result<(), RaftStopped> {
        simulation::reached("election started because the leader exited");
        tracing::info!(group = %self.group.id(), %leader, "the leader's process has exited; starting an election");
        let vote: Vote = self.group.raft().server_metrics().borrow_watched().vote;
        let last = self.group.replica().storage.last().map(raft_log_id);
        // Simulate a leadership transfer to this replica, because that election ignores the lease.
        let request = TransferLeaderRequest::new(vote, self.group.replica().me, last);
        if let Err(error) = self.group.raft().handle_transfer_leader(request).await? {
            tracing::debug!(group = %self.group.id(), %error, "cannot start an election now; will retry");
            return Ok(());
        }
        // A voter with a shorter log may already have campaigned in the same term. It cannot win, but it has voted for
        // itself. So campaign in the next term before that voter tries again, with a pre-vote to avoid another split.
        if !self.is_replaced_within(VOTER_STAGGER / 2, Some(leader)).await? {
            simulation::reached("election retried in the next term");
            self.group.raft().trigger().elect(true).await?;
        }
        Ok(())
    }

    /// Campaigns after an election timeout, or at once if this replica is the only voter. Used while no leader is
    /// known, or the leader is no longer a member.
    async fn campaign_after_timeout(&mut self, former_leader: Option<Voter>) -> Result<(), RaftStopped> {
        let voters = self.group.members().voters;
        let is_only_voter = voters.len() == 1 && voters.contains(&self.group.replica().me);
        if !is_only_voter && self.wait_for_change().await? {
            return Ok(());
        }
        self.start_pre_vote(former_leader).await
    }

    /// Waits for this voter's turn and starts a pre-vote. openraft starts the election if the pre-vote succeeds.
    async fn start_pre_vote(&mut self, leader: Option<Voter>) -> Result<(), RaftStopped> {
        if self.wait_for_turn(self.voters_ahead_by_id(leader), leader).await? {
            simulation::reached("pre-vote requested");
            self.group.raft().trigger().elect(true).await?;
        }
        self.wait_for_change().await.map(drop)
    }

    fn voters_ahead_by_id(&self, former_leader: Option<Voter>) -> usize {
        let me = self.group.replica().me;

        self.group
            .members()
            .voters
            .iter()
            .filter(|voter| **voter < me && Some(**voter) != former_leader)
            .count()
    }

    /// Lets the voter with the longest log campaign first, and the others after it in the order of their ids. Under load,
    /// a follower that the majority did not need is always behind, and cannot win.
    async fn voters_ahead_by_log(&self, former_leader: Voter) -> usize {
        let replica = self.group.replica();
        let members = self.group.members();
        let own_last = replica.storage.last().map(raft_log_id);
        let vote: Vote = self.group.raft().server_metrics().borrow_watched().vote;

        let rivals = members.voters.iter().filter(|voter| ![replica.me, former_leader].contains(voter));
        let comparisons = rivals.map(|&rival| {
            let mut client = Client::new(&self.peers, replica, rival);

            async move {
                // A pre-vote changes nothing, and even a refusal names the last entry.
                let response =
                    client.pre_vote(VoteRequest::new(vote, own_last), RPCOption::new(LOG_QUERY_TIMEOUT));
                let last = response.await.map_or(own_last, |response| response.last_log_id);
                (last, Reverse(rival)) > (own_last, Reverse(replica.me))
            }
        });

        let is_behind = join_all(comparisons).await.contains(&true);
        if is_behind { 1 + self.voters_ahead_by_id(Some(former_leader)) } else { 0 }
    }

    /// Waits until `voters_ahead` voters have had their chance, and returns whether this replica should campaign.
    ///
    /// Returns false if a leader has been elected by then, if this replica is not a voter, or if its log is behind
    /// the log of this node's former replica of the group ([`quorate_storage::GroupStorage::catch_up_target`]).
    ///
    /// A voter whose removal is not committed yet may campaign: it may be the only voter that has the entry with the
    /// removal, and then no other voter can win.
    async fn wait_for_turn(
        &mut self,
        voters_ahead: usize,
        former_leader: Option<Voter>,
    ) -> Result<bool, RaftStopped> {
        let me = self.group.replica().me;
        let voters = self.group.members().voters;
        let may_campaign = voters.contains(&me) || self.group.applied_members().voters.contains(&me);
        if !may_campaign || self.group.replica().storage.catch_up_target().is_some() {
            return Ok(false);
        }

        let delay = VOTER_STAGGER * u32::try_from(voters_ahead).unwrap_or(u32::MAX);
        Ok(!self.is_replaced_within(delay, former_leader).await?)
    }

    /// Waits up to `limit` for a leader other than `former_leader`, and returns whether one was elected.
    async fn is_replaced_within(
        &mut self,
        limit: Duration,
        former_leader: Option<Voter>,
    ) -> Result<bool, RaftStopped> {
        let elected =
            self.leadership.wait_for(|current| current.leader.is_some() && current.leader != former_leader);
        Ok(timeout(limit, elected).await.ok().transpose()?.is_some())
    }

    /// Waits up to one election timeout for a change of leadership, and returns whether there was one. After a
    /// campaign, this gives the other voters their chance before this replica campaigns again.
    async fn wait_for_change(&mut self) -> Result<bool, RaftStopped> {
        let changed = timeout(self.peers.options.election_timeout_min, self.leadership.changed());
        Ok(changed.await.ok().transpose()?.is_some())
    }
}

/// Waits until an append stream has closed and the leader refuses connections.
async fn leader_exited(group: &Group, peers: &Peers, leader: Voter) {
    loop {
        group.leader_liveness().stream_closed.notified().await;
        give_way_to_busy_groups(group, peers).await;
        if closes_its_port(&*peers.dial, leader.node).await {
            return;
        }
    }
}

/// Waits until the leader's lease has expired, counting from its last request or from `since`, whichever is later.
async fn lease_expired(group: &Group, peers: &Peers, since: Instant) {
    let lease = peers.options.election_timeout_max + LEASE_MARGIN;
    loop {
        let end = group.leader_liveness().last_contact().max(since) + lease;
        if end <= Instant::now() {
            return give_way_to_busy_groups(group, peers).await;
        }
        sleep_until(end).await;
    }
}

/// Delays the election of a virtual host that has no traffic and no consumers. Hundreds of elections at once take a second,
/// and those for which clients wait should not be among them.
async fn give_way_to_busy_groups(group: &Group, peers: &Peers) {
    let delay =
        DELAY_PER_GROUP * u32::try_from(peers.group_count.load(Ordering::Relaxed)).unwrap_or(u32::MAX);
    let applied = *group.applied().borrow();
    let is_unused = group.idleness().was_idle_at(applied)
        && group.read(|machine| machine.vhost().is_some_and(|vhost| !vhost.has_consumers()));

    if is_unused {
        tokio::time::sleep(delay).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_silence_of_the_leader_is_logged_once() {
        let liveness = LeaderLiveness::new();

        for _ in 0..2 {
            liveness.record_contact();
            assert!(liveness.should_log_silence());
            assert!(!liveness.should_log_silence());
        }
    }
}
