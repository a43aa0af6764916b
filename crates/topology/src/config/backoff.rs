//! Backoff policies: how long a message waits for redelivery after a failed attempt.

use crate::parse_duration;
use quorate_types::Limits;
use quorate_types::units::format_duration;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The delay before a message is redelivered after its lease has expired, or after a nack without a delay of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Backoff {
    /// No delay: the message is ready immediately.
    None,
    /// The same delay after every attempt.
    Fixed {
        /// The delay.
        delay: Duration,
    },
    /// `step` times the number of attempts so far.
    Linear {
        /// The amount by which each attempt increases the delay.
        step: Duration,
        /// The maximum delay.
        max: Duration,
    },
    /// `first` after the first attempt, then twice as long each time.
    Exponential {
        /// The delay after the first attempt.
        first: Duration,
        /// The maximum delay.
        max: Duration,
    },
}

/// The requeues that wait for the backoff in RabbitMQ 4.3 (<https://www.rabbitmq.com/docs/4.3/quorum-queues#delayed-retry>).
///
/// A message has *failed* if it was nacked, or if its consumer has left. It was only *returned* after AMQP's `basic.nack`,
/// a timeout, or the failure of a node. A return does not count as an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetryType {
    /// No message waits.
    Disabled,
    /// Every message waits.
    All,
    /// Only failed messages wait.
    Failed,
    /// Only returned messages wait.
    Returned,
}

impl RetryType {
    /// Every type.
    pub const ALL: [Self; 4] = [Self::Disabled, Self::All, Self::Failed, Self::Returned];

    /// The value of `delayed-retry-type`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Disabled => "disabled",
            Self::All => "all",
            Self::Failed => "failed",
            Self::Returned => "returned",
        }
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|one| one.name() == name)
    }

    /// Whether a failed or a returned message waits.
    #[inline]
    pub fn delays(self, has_failed: bool) -> bool {
        self == Self::All || self == if has_failed { Self::Failed } else { Self::Returned }
    }
}

impl Backoff {
    /// The longest delay that a backoff may have.
    pub const DELAY_MAX: Duration = Limits::NACK_DELAY_MAX;

    /// The delay after the given attempt. Attempts are counted from 1.
    #[must_use]
    pub fn delay_after(self, attempt: u32) -> Duration {
        match self {
            Self::None => Duration::ZERO,
            Self::Fixed { delay } => delay,
            Self::Linear { step, max } => step.saturating_mul(attempt.max(1)).min(max),
            Self::Exponential { first, max } => {
                let doublings = attempt.saturating_sub(1);
                // Saturating is safe: 2^31 times the shortest delay exceeds every allowed maximum.
                first.saturating_mul(1u32.checked_shl(doublings).unwrap_or(u32::MAX)).min(max)
            }
        }
    }

    /// Parses `none`, `fixed:DELAY`, `linear:STEP:MAX` or `exponential:FIRST:MAX`. `None` unless the delays are valid.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(4, ':');
        let name = parts.next()?;
        let allowed = Duration::from_millis(1)..=Self::DELAY_MAX;
        let delays: Vec<Duration> = parts
            .map(|part| parse_duration(part).ok().filter(|delay| allowed.contains(delay)))
            .collect::<Option<_>>()?;

        match (name, &delays[..]) {
            ("none", []) => Some(Self::None),
            ("fixed", &[delay]) => Some(Self::Fixed { delay }),
            ("linear", &[step, max]) if step <= max => Some(Self::Linear { step, max }),
            ("exponential", &[first, max]) if first <= max => Some(Self::Exponential { first, max }),
            _ => None,
        }
    }
}

/// The inverse of [`Backoff::parse`].
impl fmt::Display for Backoff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, delays) = match *self {
            Self::None => ("none", vec![]),
            Self::Fixed { delay } => ("fixed", vec![delay]),
            Self::Linear { step, max } => ("linear", vec![step, max]),
            Self::Exponential { first, max } => ("exponential", vec![first, max]),
        };

        f.write_str(name)?;
        delays.into_iter().try_for_each(|delay| write!(f, ":{}", format_duration(delay).replace(' ', "")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn delays_follow_the_policy_and_stop_at_the_maximum() {
        let delays = |backoff: Backoff| [1, 2, 3, 4].map(|attempt| backoff.delay_after(attempt).as_millis());
        assert_eq!(delays(Backoff::None), [0; 4]);
        assert_eq!(delays(Backoff::Fixed { delay: ms(7) }), [7; 4]);
        assert_eq!(delays(Backoff::Linear { step: ms(10), max: ms(35) }), [10, 20, 30, 35]);
        assert_eq!(delays(Backoff::Exponential { first: ms(10), max: ms(75) }), [10, 20, 40, 75]);
    }

    #[test]
    fn delay_never_overflows_or_decreases() {
        let (first, max) = (ms(1), Backoff::DELAY_MAX);
        for backoff in [Backoff::Linear { step: first, max }, Backoff::Exponential { first, max }] {
            let delays: Vec<Duration> =
                (0..40).chain([1 << 20, u32::MAX]).map(|attempt| backoff.delay_after(attempt)).collect();
            assert!(delays.is_sorted(), "{backoff:?}: {delays:?}");
            assert_eq!(delays.last(), Some(&max));
        }
    }

    #[test]
    fn zero_inverted_and_excessive_delays_are_refused() {
        let checks = [
            Backoff::Fixed { delay: ms(0) },
            Backoff::Fixed { delay: Backoff::DELAY_MAX + ms(1) },
            Backoff::Linear { step: ms(0), max: ms(5) },
            Backoff::Linear { step: ms(5), max: ms(4) },
            Backoff::Exponential { first: ms(5), max: ms(4) },
            Backoff::Exponential { first: ms(5), max: Duration::MAX },
        ];
        assert!(checks.iter().all(|backoff| Backoff::parse(&backoff.to_string()).is_none()));
        for backoff in
            [Backoff::None, Backoff::Fixed { delay: ms(1) }, Backoff::Linear { step: ms(5), max: ms(5) }]
        {
            assert_eq!(Backoff::parse(&backoff.to_string()), Some(backoff));
        }
    }
}
