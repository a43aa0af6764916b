//! Checks regularly whether this node's replicas and its disk make progress.

use crate::cluster::health::{Health, Symptoms};
use crate::cluster::liveness::{Liveness, quorum_age};
use crate::cluster::serving::Serving;
use crate::data::gateway::Gateway;
use crate::environment::Pauses;
use quorate_consensus::{Group, Registry};
use quorate_storage::Storage;
use quorate_types::GroupId;
use quorate_wire::slow_transfer_time;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep_until;

/// The time between two checks. A fault needs a few checks to be sure, and a handover must follow within 5 s.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A replica is stalled if it has work and applies nothing for this long. An election takes less.
const STALL_TIME: Duration = Duration::from_secs(2);
/// A follower is also stalled if it lacks entries that its leader had applied this many checks ago. With the session timeout,
/// that moves its messages within 15 s.
const LAG_CHECKS_MAX: usize = 6;

/// Collects the [`Symptoms`] of this node.
pub(super) struct HealthCheck {
    pub(super) gateway: Gateway,
    pub(super) serving: Serving,
    pub(super) liveness: Liveness,
    pub(super) health: Arc<Health>,
    pub(super) registry: Registry,
    pub(super) storage: Storage,
    pub(super) pauses: Pauses,
}

/// A replica that has entries to apply.
#[derive(Clone, Copy)]
struct Wait {
    applied: u64,
    term: u64,
    /// Counted in checks, so that a pause of the whole process does not look like a stall.
    duration: Duration,
}

impl HealthCheck {
    /// Runs until the node stops.
    pub(super) async fn run(self) {
        let mut waits = BTreeMap::new();
        let mut leader_indexes = LeaderIndexes::default();

        while !self.gateway.stopping().is_cancelled() {
            let due = self.registry.tick_schedule().next(CHECK_INTERVAL);
            sleep_until(due).await;

            let mut symptoms = Symptoms {
                task_delay: due.elapsed(),
                pause: self.pauses.take(),
                storage: self.storage.stats(),
                ..Symptoms::default()
            };
            // A standby has no clients or leaderships to give up, and the leaders measure its lag.
            if !self.serving.is_standby() {
                waits = self.check_groups(&waits, &mut symptoms);
                self.check_lag(&mut leader_indexes, &mut symptoms);
            }
            self.health.diagnose(symptoms);

            if self.health.is_reported(|report| report.doubts_disk) {
                self.storage.log().start_test_write();
            }
        }
    }

    fn check_groups(
        &self,
        previous: &BTreeMap<GroupId, Wait>,
        symptoms: &mut Symptoms,
    ) -> BTreeMap<GroupId, Wait> {
        symptoms.is_waiting |= self.gateway.longest_time_without_answer() >= CHECK_INTERVAL;

        let mut waits = BTreeMap::new();

        for group in self.registry.groups() {
            let id = group.id();

            let Some(wait) = self.wait_of(&group, previous.get(&id)) else { continue };
            waits.insert(id, wait);
            symptoms.is_waiting |= !wait.duration.is_zero();

            if group.leadership().borrow().is_leader {
                let transfer_time = slow_transfer_time(group.next_append_bytes().unwrap_or_default());
                symptoms.cannot_replicate |= wait.duration > STALL_TIME.max(transfer_time);
            } else if wait.duration >= STALL_TIME {
                symptoms.stalled.insert(id);
            }
        }
        waits
    }

    fn check_lag(&self, leader_indexes: &mut LeaderIndexes, symptoms: &mut Symptoms) {
        let groups = self.registry.groups();
        let ids = groups.iter().map(Group::id);
        leader_indexes.record(ids.map(|id| (id, self.liveness.leader_index(id))).collect());

        let lagging =
            groups.iter().filter(|group| leader_indexes.is_lagging(group.id(), *group.applied().borrow()));
        symptoms.stalled.extend(lagging.map(Group::id));

        let stalled = groups.iter().filter(|group| symptoms.stalled.contains(&group.id()));
        let without_vote = stalled.filter(|group| !group.members().voters.contains(&self.gateway.me()));
        symptoms.copying = without_vote.map(Group::id).filter(|id| *id != GroupId::SYSTEM).collect();
    }

    /// `None` if the replica has nothing to apply, or other nodes are the cause of its wait.
    fn wait_of(&self, group: &Group, previous: Option<&Wait>) -> Option<Wait> {
        let applied = *group.applied().borrow();
        let leading_term = group.leading_term();
        let has_work = if leading_term.is_some() {
            group.next_append_bytes().is_some() && self.has_healthy_followers(group)
        } else {
            self.liveness.leader_index(group.id()) > applied
        };

        // A follower stays stalled during an election, but a new leader starts to wait again.
        let term = leading_term.unwrap_or(0);
        let unchanged = previous.filter(|wait| wait.applied == applied && wait.term == term);
        has_work.then(|| Wait {
            applied,
            term,
            duration: unchanged.map_or(Duration::ZERO, |wait| wait.duration + CHECK_INTERVAL),
        })
    }

    /// Whether the followers alone are a majority that answers and syncs quickly.
    fn has_healthy_followers(&self, group: &Group) -> bool {
        let voters = group.voting_nodes();
        let reports = voters.iter().filter_map(|voter| self.health.report_of(*voter));
        let quick = reports.filter(|report| Duration::from_micros(report.sync_us) < CHECK_INTERVAL);

        2 * quick.count() > voters.len() && quorum_age(group).is_some_and(|age| age < STALL_TIME / 2)
    }
}

/// The applied indexes of the leaders at the last checks, newest first.
#[derive(Default)]
struct LeaderIndexes(VecDeque<BTreeMap<GroupId, u64>>);

impl LeaderIndexes {
    fn record(&mut self, indexes: BTreeMap<GroupId, u64>) {
        self.0.truncate(LAG_CHECKS_MAX);
        self.0.push_front(indexes);
    }

    fn is_lagging(&self, group: GroupId, applied: u64) -> bool {
        self.0
            .get(LAG_CHECKS_MAX)
            .and_then(|indexes| indexes.get(&group))
            .is_some_and(|index| *index > applied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first check at which a follower lags, while its leader applies 100 entries between two checks.
    fn first_lag(applied_at: fn(u64) -> u64) -> Option<u64> {
        let mut indexes = LeaderIndexes::default();

        (0..100).find(|check| {
            indexes.record([(GroupId::SYSTEM, 100 * check)].into());
            indexes.is_lagging(GroupId::SYSTEM, applied_at(*check))
        })
    }

    #[test]
    fn follower_lags_once_it_is_three_seconds_behind_although_it_makes_progress() {
        assert_eq!(first_lag(|check| 100 * check.saturating_sub(6)), None);
        assert_eq!(first_lag(|check| 50 * check), Some(13));
    }
}
