//! Extends the leases of messages that are leased to a consumer but not sent yet, because the client has stopped deliveries.

use quorate_machine::{LeaseRun, Settlement, Verdict};

/// Settlements that extend the leases of all unsent messages. A consumer's leased messages are numbered in order
/// (`granted_before` is the number of a run's first message), and the first `sent` of them were sent.
pub(super) fn extensions(leases: &[LeaseRun], sent: u64) -> Vec<Settlement> {
    let extension = |run: &LeaseRun| {
        let skipped = sent.saturating_sub(run.granted_before);
        (skipped < run.count).then(|| Settlement {
            first: run.position + skipped,
            last: run.position + run.count - 1,
            attempt: run.attempt,
            verdict: Verdict::Extend,
        })
    };
    leases.iter().filter_map(extension).take(Settlement::PER_OP_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::TopicId;

    #[test]
    fn only_unsent_messages_are_extended() {
        let run = |position, granted_before| LeaseRun {
            position,
            topic: TopicId::new(1),
            offset: position,
            count: 10,
            attempt: 1,
            granted_before,
        };
        let extended = extensions(&[run(100, 0), run(200, 10), run(300, 20)], 14);
        let ranges: Vec<_> = extended.iter().map(|range| (range.first, range.last)).collect();
        assert_eq!(ranges, [(204, 209), (300, 309)]);
    }
}
