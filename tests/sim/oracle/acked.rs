//! Invariant: a confirmed ack or reject is final. The message gets no later attempt, and is not settled in a second
//! attempt.

use super::Violation;
use super::history::{History, ObservedDelivery, Verdict};

const NAME: &str = "acked";

pub(super) fn check_delivery(history: &mut History, arrival: &ObservedDelivery) -> Result<(), Violation> {
    let queue = history.queues.get(&arrival.queue);
    let final_attempt = queue.and_then(|s| s.final_attempts.get(&arrival.position)).copied();
    match final_attempt {
        Some(attempt) if arrival.attempt > attempt => {
            let detail = format!(
                "position {} of queue {} was acked or rejected in attempt {attempt} but redelivered in attempt {}",
                arrival.position, arrival.queue, arrival.attempt
            );
            Err(Violation::new(NAME, detail))
        }
        _ => Ok(()),
    }
}

pub(super) fn check_settlement(
    history: &mut History,
    queue: u64,
    position: u64,
    attempt: u32,
    verdict: Verdict,
) -> Result<(), Violation> {
    let Some(state) = history.queues.get_mut(&queue) else { return Ok(()) };
    if matches!(verdict, Verdict::Nack | Verdict::Extend) {
        return Ok(());
    }
    let later = state.leases.range((position, attempt + 1)..=(position, u32::MAX)).next();
    if let Some(((_, later), _)) = later {
        let detail = format!(
            "attempt {attempt} of position {position} of queue {queue} was settled after attempt {later} had started"
        );
        return Err(Violation::new(NAME, detail));
    }
    if verdict == Verdict::Reject {
        state.rejected.insert(position);
    }
    let before = *state.final_attempts.entry(position).or_insert(attempt);
    if before != attempt {
        let detail = format!(
            "position {position} of queue {queue} was acked or rejected in both attempts {before} and {attempt}"
        );
        return Err(Violation::new(NAME, detail));
    }
    Ok(())
}
