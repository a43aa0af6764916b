//! The budgets for the log that all groups of a node keep for followers that are behind.

use crate::group::Group;
use crate::registry::Registry;
use crate::replica::Replica;
use quorate_types::{fair_shares, simulation};
use std::sync::atomic::Ordering;

/// A group may exceed its share by this factor before it writes a snapshot, so that each snapshot frees a whole share.
const OVERDRAFT_FACTOR: u64 = 2;
/// Less space than this is not worth the syncs of a snapshot.
const GAIN_BYTES_MIN: u64 = 32 << 10;

impl Registry {
    /// Divides [`crate::ConsensusOptions::tail_bytes`] among the groups. A group that exceeds its share purges its
    /// log in the background. Call it every few seconds.
    ///
    /// `spare_bytes` is the free disk space above the point at which the node refuses publishes. While it is 0, so is the budget.
    pub fn divide_log_budget(&self, spare_bytes: u64) {
        let groups = self.groups();
        let Some(first) = groups.first() else { return };
        let tail_bytes = first.replica().options.tail_bytes;
        let is_disk_low = spare_bytes == 0;
        let budget = if is_disk_low { 0 } else { tail_bytes };

        // Even on a full disk, a follower that is only slightly behind must not need a snapshot.
        divide_catch_up_budget(&groups, spare_bytes.max(tail_bytes));

        let demands: Vec<u64> =
            groups.iter().map(|group| group.replica().storage.purgeable_bytes()).collect();
        let share = largest_share(&demands, budget);

        for (group, demand) in groups.iter().zip(demands) {
            group.replica().tail_bytes.store(share, Ordering::Relaxed);
            group.replica().is_disk_low.store(is_disk_low, Ordering::Relaxed);

            if demand > OVERDRAFT_FACTOR * share + GAIN_BYTES_MIN {
                simulation::reached("log shortened to its share of the budget");
                group.replica().shorten_log(demand - share);
            }
        }
    }
}

/// Limits the log for followers that are catching up to the space that is still spare. That log therefore takes at most half of
/// the space that would be spare without it.
fn divide_catch_up_budget(groups: &[Group], spare_bytes: u64) {
    let demands: Vec<u64> = groups.iter().map(|group| catch_up_demand(group.replica())).collect();
    let share = largest_share(&demands, spare_bytes);

    for replica in groups.iter().map(Group::replica) {
        replica.catch_up_bytes.store(share, Ordering::Relaxed);
    }
}

fn catch_up_demand(replica: &Replica) -> u64 {
    replica.log_retention_points().into_iter().min().map_or(0, |last| replica.storage.log_bytes_since(last))
}

/// The most that one group may keep. It includes the part of the budget that the others do not need.
fn largest_share(demands: &[u64], budget: u64) -> u64 {
    let shares = fair_shares(demands.iter().copied().map(to_usize), to_usize(budget));
    let unused = budget - shares.iter().sum::<usize>() as u64;

    shares.into_iter().max().unwrap_or_default() as u64 + unused
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_groups_share_the_unused_budget() {
        assert_eq!(largest_share(&[0, 5], 100), 100);
        assert_eq!(largest_share(&[10, 500, 70], 100), 45);
        assert_eq!(largest_share(&[10, 500], 0), 0);
    }
}
