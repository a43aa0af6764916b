//! Settles messages that are leased to a consumer but were not sent. The client cannot do that, because it does not know them.

use super::granted_runs::part_after;
use quorate_machine::{LeaseRun, Settlement, Verdict};

/// Settlements that apply `verdict` to all leased messages except the consumer's first `sent`.
pub(super) fn settlements(leases: &[LeaseRun], sent: u64, verdict: Verdict) -> Vec<Settlement> {
    let unsent = leases.iter().filter_map(|run| part_after(*run, sent));

    unsent
        .map(|run| Settlement {
            first: run.position,
            last: run.position + run.count - 1,
            attempt: run.attempt,
            verdict,
            failure: None,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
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

        let ranges: Vec<_> = extended.iter().map(|range| (range.first, range.last)).collect();
        assert_eq!(ranges, [(204, 209), (300, 309)]);
    }
}
