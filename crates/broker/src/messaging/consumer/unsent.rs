//! Settles messages that are leased to a consumer but were not sent. The client cannot do that, because it does not know them.

use super::granted_runs::part_after;
use quorate_machine::{LeaseRun, Settlement, Verdict};

/// The most messages in one operation. The group accepts that many, however they are divided into ranges and leases.
const MESSAGES_PER_OP_MAX: u64 = Settlement::PER_OP_MAX as u64;

/// The settlements of each operation that is needed to apply `verdict` to all leased messages except the consumer's first `sent`.
pub(super) fn settlements(leases: &[LeaseRun], sent: u64, verdict: Verdict) -> Vec<Vec<Settlement>> {
    let mut operations = Vec::new();
    let mut current = Vec::new();
    let mut room = MESSAGES_PER_OP_MAX;

    for lease in leases {
        let mut unsent = part_after(*lease, sent);

        while let Some(run) = unsent {
            let count = run.count.min(room);
            let last = run.position + count - 1;
            current.push(Settlement {
                first: run.position,
                last,
                attempt: run.attempt,
                verdict,
                failure: None,
            });

            unsent = part_after(run, run.granted_before + count);
            room -= count;
            if room == 0 {
                operations.push(std::mem::take(&mut current));
                room = MESSAGES_PER_OP_MAX;
            }
        }
    }

    if !current.is_empty() {
        operations.push(current);
    }
    operations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::delivery::test_support;
    use quorate_types::TopicId;

    #[test]
    fn only_unsent_messages_are_settled() {
        let run = |position, granted_before| LeaseRun {
            position,
            topic: TopicId::new(1),
            offset: position,
            count: 10,
            attempt: 1,
            revocations: 0,
            granted_before,
            is_redriven: false,
        };

        let extended = settlements(&[run(100, 0), run(200, 10), run(300, 20)], 14, Verdict::Extend);

        let ranges: Vec<_> = extended.iter().flatten().map(|range| (range.first, range.last)).collect();
        assert_eq!(ranges, [(204, 209), (300, 309)]);
    }

    #[test]
    fn many_messages_are_settled_in_operations_that_the_vhost_accepts() {
        let leases = [test_support::run(0, 4_000), test_support::run(4_000, 21_000)];

        let operations = settlements(&leases, 0, Verdict::Release);

        let ranges: Vec<Vec<_>> =
            operations.iter().map(|op| op.iter().map(|range| (range.first, range.last)).collect()).collect();
        assert_eq!(
            ranges,
            [vec![(0, 3_999), (4_000, 9_999)], vec![(10_000, 19_999)], vec![(20_000, 24_999)]]
        );
    }
}
