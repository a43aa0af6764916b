//! Validates the settlements that a client sends, and builds the responses to them.

use quorate_machine::{SettleResult, Settlement, Verdict};
use quorate_types::{FailureText, Limits, Reason, Refusal};
use quorate_wire::{error_of, v1};

/// Validates the settlements of a request and converts them for the state machine.
///
/// # Errors
/// `INVALID_ARGUMENT` if there is no settlement or one is invalid, or `LIMIT_REACHED` if there are too many.
pub(crate) fn settlements(requested: &[v1::Settlement]) -> Result<Vec<Settlement>, Refusal> {
    if requested.is_empty() {
        return Err(Refusal::invalid("the settle has no settlements: send at least one"));
    }
    check_count(requested.len())?;
    requested.iter().enumerate().map(|(at, one)| settlement(at, one)).collect()
}

/// Checks the number of settlements in a request. The limit bounds the work of applying one log entry.
///
/// # Errors
/// `LIMIT_REACHED` if there are too many.
pub(crate) fn check_count(count: usize) -> Result<(), Refusal> {
    let max = Settlement::PER_OP_MAX;
    if count > max {
        let text = format!("the settle has {count} settlements; the limit is {max}");
        return Err(Refusal::new(Reason::LimitReached, text));
    }
    Ok(())
}

/// Converts one settlement. `at` is its index in the request, for error messages.
fn settlement(at: usize, requested: &v1::Settlement) -> Result<Settlement, Refusal> {
    let verdict = match v1::Verdict::try_from(requested.verdict) {
        Ok(v1::Verdict::Ack) => Verdict::Ack,
        Ok(v1::Verdict::Nack) => requested.delay_ms.map_or(Ok(Verdict::Nack), |ms| nack_after(at, ms))?,
        Ok(v1::Verdict::Reject) => Verdict::Reject,
        Ok(v1::Verdict::Extend) => Verdict::Extend,
        Ok(v1::Verdict::Release) => Verdict::Release,
        Ok(v1::Verdict::Unspecified) | Err(_) => {
            let text = format!("settlement {at} has no verdict: use ack, nack, reject, release or extend");
            return Err(Refusal::invalid(text));
        }
    };
    if requested.delay_ms.is_some() && !matches!(verdict, Verdict::NackAfter { .. }) {
        let text = format!("settlement {at} has a delay but is not a nack: omit the delay");
        return Err(Refusal::invalid(text));
    }
    if requested.last < requested.first {
        let text =
            format!("settlement {at} ends at {} before it begins at {}", requested.last, requested.first);
        return Err(Refusal::invalid(text));
    }

    let failure = FailureText::sanitize(&requested.failure);
    if failure.is_some() && !matches!(verdict, Verdict::Nack | Verdict::NackAfter { .. } | Verdict::Reject) {
        let text = format!("settlement {at} has a failure text but is not a nack or reject: omit the text");
        return Err(Refusal::invalid(text));
    }

    Ok(Settlement {
        first: requested.first,
        last: requested.last,
        attempt: requested.attempt,
        verdict,
        failure,
    })
}

fn nack_after(at: usize, delay_ms: u64) -> Result<Verdict, Refusal> {
    let max_ms = Limits::NACK_DELAY_MAX.as_millis();
    let delay = u32::try_from(delay_ms).ok().filter(|ms| u128::from(*ms) <= max_ms);
    delay.map(|delay_ms| Verdict::NackAfter { delay_ms }).ok_or_else(|| {
        let text = format!("settlement {at} has a delay of {delay_ms} ms; the limit is {max_ms} ms (7 days)");
        Refusal::invalid(text)
    })
}

/// Number of messages that the settlements cover. Each range counts as at most the number that a consumer can hold.
pub(super) fn covered_messages(requested: &[v1::Settlement]) -> u64 {
    let held_max = u64::from(Limits::default().credit_max);
    requested.iter().map(|one| one.last.saturating_sub(one.first).saturating_add(1).min(held_max)).sum()
}

/// Converts the virtual host's answer to the response to a settle request.
pub(super) fn response(id: u64, outcome: Result<Vec<SettleResult>, Refusal>) -> v1::Settled {
    let error = outcome.as_ref().err().map(error_of);
    let results = outcome
        .unwrap_or_default()
        .into_iter()
        .map(|SettleResult { settled, stale }| v1::SettleResult { settled, stale });

    v1::Settled { id, results: results.collect(), error }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(first: u64, last: u64, verdict: v1::Verdict) -> v1::Settlement {
        v1::Settlement {
            first,
            last,
            attempt: 1,
            verdict: verdict.into(),
            delay_ms: None,
            failure: String::new(),
        }
    }

    #[test]
    fn covered_messages_are_capped_at_the_maximum_credit() {
        let requested = [one(5, 9, v1::Verdict::Ack), one(0, u64::MAX, v1::Verdict::Extend)];
        assert_eq!(covered_messages(&requested), 5 + 65_535);
    }

    #[test]
    fn failure_text_is_cut_and_needs_a_nack_or_reject() {
        let explained =
            |verdict| settlement(0, &v1::Settlement { failure: "x".repeat(9_000), ..one(1, 1, verdict) });

        let failure = explained(v1::Verdict::Reject).unwrap().failure.unwrap();
        assert_eq!(failure.as_str().len(), FailureText::BYTES_MAX);
        assert_eq!(explained(v1::Verdict::Ack).unwrap_err().reason, Reason::InvalidArgument);
    }

    #[test]
    fn invalid_settlements_are_refused() {
        let reason = |requested: &[v1::Settlement]| settlements(requested).map_err(|r| r.reason);
        assert_eq!(reason(&[]), Err(Reason::InvalidArgument));
        assert_eq!(reason(&[one(2, 1, v1::Verdict::Ack)]), Err(Reason::InvalidArgument));
        assert_eq!(reason(&[one(1, 2, v1::Verdict::Unspecified)]), Err(Reason::InvalidArgument));
        assert_eq!(reason(&vec![one(1, 1, v1::Verdict::Ack); 10_001]), Err(Reason::LimitReached));
        let verdict = |requested: v1::Settlement| {
            settlements(&[requested]).map(|all| all[0].verdict).map_err(|r| r.reason)
        };
        assert_eq!(verdict(one(1, 2, v1::Verdict::Nack)), Ok(Verdict::Nack));
        assert_eq!(verdict(one(1, 2, v1::Verdict::Extend)), Ok(Verdict::Extend));
        let delayed = |ms, verdict| v1::Settlement { delay_ms: Some(ms), ..one(1, 2, verdict) };
        let nack = |ms| verdict(delayed(ms, v1::Verdict::Nack));
        assert_eq!(nack(0), Ok(Verdict::NackAfter { delay_ms: 0 }));
        assert_eq!(nack(604_800_000), Ok(Verdict::NackAfter { delay_ms: 604_800_000 }));
        assert_eq!(nack(604_800_001), Err(Reason::InvalidArgument));
        assert_eq!(nack(u64::MAX), Err(Reason::InvalidArgument));
        assert_eq!(verdict(delayed(5, v1::Verdict::Ack)), Err(Reason::InvalidArgument));
    }
}
