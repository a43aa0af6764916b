//! [`HashHistory`]: the state hashes of a replica after earlier entries, so that replicas can compare their states although
//! they have not applied the same number of entries.

use std::collections::VecDeque;

/// Every entry whose index is a multiple of this number is a *sample*. In a busy group, the recent entries of two replicas
/// may not overlap, but their samples do.
const SAMPLE_INTERVAL: u64 = 256;

/// Number of recent entries, and number of samples, that are remembered. Together they take up to 8 KiB.
const REMEMBERED: usize = 256;

/// The hash chain of a replica after one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateHash {
    /// The index of the entry.
    pub index: u64,
    /// See [`quorate_machine::Machine::hash`].
    pub hash: u64,
}

#[derive(Default)]
pub(crate) struct HashHistory {
    recent: VecDeque<StateHash>,
    samples: VecDeque<StateHash>,
}

impl HashHistory {
    /// Records the hash after the next entry.
    pub(super) fn record(&mut self, state: StateHash) {
        push(&mut self.recent, state);
        if state.index.is_multiple_of(SAMPLE_INTERVAL) {
            push(&mut self.samples, state);
        }
    }

    /// The newest sample and the newest entry.
    pub(crate) fn newest(&self) -> Vec<StateHash> {
        self.samples.back().into_iter().chain(self.recent.back()).copied().collect()
    }

    pub(crate) fn at(&self, index: u64) -> Option<StateHash> {
        self.recent.iter().chain(&self.samples).find(|state| state.index == index).copied()
    }
}

fn push(states: &mut VecDeque<StateHash>, state: StateHash) {
    if states.len() == REMEMBERED {
        states.pop_front();
    }
    states.push_back(state);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_that_is_far_ahead_still_knows_the_newest_sample_of_another() {
        let history_up_to = |last| {
            let mut history = HashHistory::default();
            (0..=last).for_each(|index| history.record(StateHash { index, hash: index * 7 }));
            history
        };
        let ahead = history_up_to(20_000);

        let known: Vec<_> = history_up_to(1_000).newest().iter().map(|state| ahead.at(state.index)).collect();
        assert_eq!(known, [Some(StateHash { index: 768, hash: 768 * 7 }), None]);
    }
}
