//! Decides whether a subscription is behind, and why. A subscription is *behind* if its oldest ready or leased message
//! has been due for longer than [`BEHIND_AFTER`], which is one minute.

use crate::monitor::{Counter, Key, Rates, Sample};
use crate::view::{Count, Level, Now, UNKNOWN, format_duration, format_rate, format_rough_duration, shorten};
use quorate_client::v1;
use quorate_types::BEHIND_AFTER;

/// Consumers that hold a message for less than this on average before it is redelivered are failing, not stuck. The
/// messages of a stuck consumer are redelivered too, but only when their leases time out.
const STUCK_HOLD_SECONDS_MIN: f64 = 10.0;

/// A subscription with its rates and its diagnosis.
#[derive(Clone, Debug)]
pub(crate) struct Backlog {
    pub(crate) stats: v1::SubscriptionStats,
    /// Messages routed, acked and redelivered per second. `None` if they have not been measured.
    pub(crate) rates: Option<Rates>,
    /// How long the oldest ready or leased message has been due. `None` without such a message, or if
    /// `stats.holds_dead_letters` is set.
    pub(crate) age_ms: Option<u64>,
    /// The subscription has acked no message since this time. `None` if it has acked one in the last few seconds, or if
    /// its rates have not been measured.
    pub(crate) no_ack_since_ms: Option<u64>,
    pub(crate) condition: Condition,
}

/// The recent rates and acks of a subscription.
#[derive(Clone, Copy)]
struct Activity {
    current: Rates,
    last_minute: Rates,
    no_ack_since_ms: Option<u64>,
}

/// The state of a subscription. `NoLeader`, `Paused`, `HoldsDeadLetters` and `NoConsumer` take precedence, in this
/// order, whether or not it is behind. Otherwise a subscription that is not behind is `KeepsUp` or `Failing`, and one
/// that is behind is `Failing` or any remaining variant.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Condition {
    /// At least one shard of the namespace has no leader.
    NoLeader,
    Paused,
    HoldsDeadLetters,
    NoConsumer,
    KeepsUp,
    /// The history is too short to tell.
    Measuring,
    /// The consumers have used up their credit, and have acked nothing for a minute.
    Stuck,
    /// The consumers could take more, but one of them keeps an old message.
    HoldsOldMessage,
    /// The consumers hold nothing. They have stopped their deliveries, or are attached to other shards only.
    Unserved,
    /// More messages are redelivered than acked. `retried` is the number of redeliveries per second.
    Failing {
        retried: f64,
    },
    /// Messages are acked no faster than they arrive. Both rates are per second.
    TooSlow {
        acked: f64,
        routed: f64,
    },
    CatchingUp {
        remaining_ms: u64,
    },
}

impl Backlog {
    pub(crate) fn new(stats: v1::SubscriptionStats, namespace: &str, sample: &Sample) -> Self {
        let (key, history) = (Key::Subscription(namespace, &stats.name), &sample.history);
        let no_ack_since_ms = history.unchanged_since_ms(key, Counter::Acked);
        let rates = history.rates(key).zip(history.rates_over(key, BEHIND_AFTER));
        let activity = rates.map(|(current, last_minute)| Activity { current, last_minute, no_ack_since_ms });
        let has_leader =
            sample.namespaces.get(namespace).is_none_or(|found| found.shards_without_leader == 0);
        Self::diagnose(stats, activity, has_leader, sample.now)
    }

    fn diagnose(
        stats: v1::SubscriptionStats,
        activity: Option<Activity>,
        has_leader: bool,
        now: Now,
    ) -> Self {
        let age_ms = age_ms(&stats, now);
        let condition = match activity {
            _ if !has_leader => Condition::NoLeader,
            _ if stats.pause.is_some() => Condition::Paused,
            _ if stats.holds_dead_letters => Condition::HoldsDeadLetters,
            _ if stats.consumers == 0 => Condition::NoConsumer,
            // Messages that wait for a retry count as delayed, so a subscription can fail without falling behind.
            Some(Activity { last_minute: rates, .. })
                if !is_too_old(age_ms)
                    && stats.delayed > 0
                    && rates[Counter::Redelivered] > rates[Counter::Acked] =>
            {
                Condition::Failing { retried: rates[Counter::Redelivered] }
            }
            _ if !is_too_old(age_ms) => Condition::KeepsUp,
            None => Condition::Measuring,
            Some(activity) => cause_of_delay(&stats, activity, now),
        };
        let no_ack_since_ms = activity.and_then(|activity| activity.no_ack_since_ms);
        Self { stats, rates: activity.map(|activity| activity.current), age_ms, no_ack_since_ms, condition }
    }

    pub(crate) fn is_behind(&self) -> bool {
        is_too_old(self.age_ms)
    }

    /// Like [`Backlog::is_behind`], without the cost of a diagnosis.
    pub(crate) fn is_behind_at(stats: &v1::SubscriptionStats, now: Now) -> bool {
        is_too_old(age_ms(stats, now))
    }

    /// A subscription that is catching up needs no action, so it is only a warning.
    pub(crate) fn level(&self) -> Level {
        match self.condition {
            Condition::CatchingUp { .. } => Level::Warning,
            Condition::Failing { .. } if !self.is_behind() => Level::Warning,
            _ => Level::Bad.when(self.is_behind()),
        }
    }

    pub(crate) fn unsettled(&self) -> u64 {
        self.stats.ready + self.stats.leased + self.stats.delayed
    }

    /// The subscription's own dead letters, plus its waiting messages if these come from a dead-letter topic.
    pub(crate) fn dead_letters(stats: &v1::SubscriptionStats) -> u64 {
        stats.dead + if stats.holds_dead_letters { stats.ready + stats.delayed } else { 0 }
    }

    pub(crate) fn oldest(&self) -> String {
        self.age_ms.map_or_else(|| UNKNOWN.to_owned(), format_duration)
    }

    /// Formats the current rate of a counter.
    pub(crate) fn rate(&self, counter: Counter) -> String {
        format_rate(self.rates.map(|rates| rates[counter]))
    }

    /// The condition as a clause that can follow "because".
    pub(crate) fn reason(&self, now: Now) -> String {
        match self.condition {
            Condition::NoLeader => "its group has no leader".to_owned(),
            Condition::Paused => match self.stats.pause.clone().unwrap_or_default() {
                pause if pause.user.is_empty() => format!("it was paused at {}", now.time(pause.at_ms)),
                pause => format!("{} paused it at {}", shorten(&pause.user), now.time(pause.at_ms)),
            },
            Condition::HoldsDeadLetters => "it holds the messages of a dead-letter topic".to_owned(),
            Condition::NoConsumer => "it has no consumer".to_owned(),
            Condition::KeepsUp => "it keeps up".to_owned(),
            Condition::Measuring => "its rates are being measured".to_owned(),
            Condition::Stuck if self.stats.consumers == 1 => "its only consumer is stuck".to_owned(),
            Condition::Stuck => {
                format!("all {} are stuck", u64::from(self.stats.consumers).counted("consumer"))
            }
            Condition::HoldsOldMessage => "a consumer holds a message and does not settle it".to_owned(),
            Condition::Unserved => "no consumer takes its ready messages".to_owned(),
            Condition::Failing { retried } => {
                format!("its messages fail: {}/s are retried", format_rate(Some(retried)))
            }
            Condition::TooSlow { acked, routed } => {
                let [acked, routed] = [acked, routed].map(|rate| format_rate(Some(rate)));
                format!("its consumers are too slow: {acked}/s of {routed}/s")
            }
            Condition::CatchingUp { remaining_ms } => {
                format!("it is catching up, and needs about {}", format_rough_duration(remaining_ms))
            }
        }
    }

    /// The rest of a sentence that starts with the subscription's name, and says whether it is behind and why.
    pub(crate) fn verdict(&self, now: Now) -> String {
        match (self.is_behind(), self.condition) {
            (false, Condition::KeepsUp) => " keeps up.".to_owned(),
            (false, Condition::HoldsDeadLetters) => {
                format!(" holds {}.", Self::dead_letters(&self.stats).counted("dead letter"))
            }
            (false, _) => format!(" is not behind, but {}.", self.reason(now)),
            (true, Condition::Measuring) => {
                format!(" is {} behind.", format_rough_duration(self.age_ms.unwrap_or_default()))
            }
            (true, Condition::CatchingUp { .. }) => format!(" is behind, but {}.", self.reason(now)),
            (true, _) => format!(" is behind because {}.", self.reason(now)),
        }
    }
}

fn age_ms(stats: &v1::SubscriptionStats, now: Now) -> Option<u64> {
    stats.oldest_due_ms.filter(|_| !stats.holds_dead_letters).map(|due| now.0.saturating_sub(due))
}

fn is_too_old(age_ms: Option<u64>) -> bool {
    age_ms.is_some_and(|age_ms| u128::from(age_ms) > BEHIND_AFTER.as_millis())
}

/// Explains why a subscription with consumers is behind.
fn cause_of_delay(stats: &v1::SubscriptionStats, activity: Activity, now: Now) -> Condition {
    // The current rates show a recovery sooner, but they cover only a few seconds. Slow consumers may ack nothing in
    // that time.
    let rates = if activity.current[Counter::Acked] > 0.0 { activity.current } else { activity.last_minute };
    let [routed, acked, retried] =
        [Counter::Routed, Counter::Acked, Counter::Redelivered].map(|counter| rates[counter]);
    // `leased / retried` estimates how many seconds a consumer holds a message before it is redelivered.
    let is_failing = retried > acked && retried * STUCK_HOLD_SECONDS_MIN > stats.leased as f64;
    let has_stopped_acking = is_too_old(activity.no_ack_since_ms.map(|since| now.0.saturating_sub(since)));
    if is_failing {
        Condition::Failing { retried }
    } else if acked == 0.0 && !has_stopped_acking {
        Condition::Measuring
    } else if has_stopped_acking && stats.leased == 0 {
        Condition::Unserved
    } else if has_stopped_acking && stats.leased >= stats.credit {
        Condition::Stuck
    } else if has_stopped_acking || (stats.ready == 0 && stats.leased < stats.credit) {
        Condition::HoldsOldMessage
    } else if acked <= routed {
        Condition::TooSlow { acked, routed }
    } else {
        let seconds = ((stats.ready + stats.leased) as f64 / (acked - routed)).max(1.0);
        #[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
        Condition::CatchingUp { remaining_ms: (1_000.0 * seconds) as u64 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Now = Now(50_700_000);

    /// A subscription that is four minutes behind, with one consumer that has used up its credit.
    fn behind() -> v1::SubscriptionStats {
        let oldest_due_ms = Some(NOW.0 - 240_000);
        v1::SubscriptionStats {
            consumers: 1,
            ready: 17_950,
            leased: 50,
            credit: 50,
            oldest_due_ms,
            ..Default::default()
        }
    }

    /// The rates of routed, acked and redelivered messages have been steady for four minutes.
    fn verdict(stats: v1::SubscriptionStats, rates: [f64; 3]) -> String {
        let no_ack_since_ms = (rates[1] == 0.0).then_some(NOW.0 - 240_000);
        let activity = Activity { current: Rates(rates), last_minute: Rates(rates), no_ack_since_ms };
        Backlog::diagnose(stats, Some(activity), true, NOW).verdict(NOW)
    }

    #[test]
    fn consumers_with_spare_credit_or_a_short_history_are_not_called_stuck() {
        let one_long_job = v1::SubscriptionStats { consumers: 3, ready: 0, leased: 1, ..behind() };
        let holding = " is behind because a consumer holds a message and does not settle it.";
        assert_eq!(
            [[0.0; 3], [95.0, 95.0, 0.0]].map(|rates| verdict(one_long_job.clone(), rates)),
            [holding; 2]
        );
        let unserved = v1::SubscriptionStats { leased: 0, ..behind() };
        assert_eq!(verdict(unserved, [0.0; 3]), " is behind because no consumer takes its ready messages.");
        let just_started = Activity {
            current: Rates([0.0; 3]),
            last_minute: Rates([0.0; 3]),
            no_ack_since_ms: Some(NOW.0 - 5_000),
        };
        assert_eq!(
            Backlog::diagnose(behind(), Some(just_started), true, NOW).verdict(NOW),
            " is 4 minutes behind."
        );
    }

    #[test]
    fn rates_explain_why_a_subscription_is_behind() {
        assert_eq!(verdict(behind(), [95.0, 0.0, 0.0]), " is behind because its only consumer is stuck.");
        let three = v1::SubscriptionStats { consumers: 3, ..behind() };
        assert_eq!(verdict(three, [95.0, 0.0, 1.6]), " is behind because all 3 consumers are stuck.");
        assert_eq!(
            verdict(behind(), [95.0, 0.0, 12.0]),
            " is behind because its messages fail: 12/s are retried."
        );
        let slow = " is behind because its consumers are too slow: 80/s of 95/s.";
        assert_eq!(verdict(behind(), [95.0, 80.0, 0.0]), slow);
        let catching_up = " is behind, but it is catching up, and needs about 3 minutes.";
        assert_eq!(verdict(behind(), [95.0, 195.0, 0.0]), catching_up);
    }

    #[test]
    fn missing_leader_pause_and_missing_consumer_come_first_in_this_order() {
        let abandoned = v1::SubscriptionStats { consumers: 0, ..behind() };
        assert_eq!(verdict(abandoned.clone(), [0.0; 3]), " is behind because it has no consumer.");
        let pause = Some(v1::Pause { user: "ops".to_owned(), at_ms: 50_520_000 });
        let paused = v1::SubscriptionStats { pause, ..abandoned };
        assert_eq!(verdict(paused.clone(), [0.0; 3]), " is behind because ops paused it at 14:02:00.");
        assert_eq!(Backlog::diagnose(paused, None, false, NOW).condition, Condition::NoLeader);
    }

    #[test]
    fn waiting_retries_are_reported_as_failing() {
        let delayed =
            v1::SubscriptionStats { ready: 0, leased: 0, delayed: 1_440, oldest_due_ms: None, ..behind() };
        let failing = " is not behind, but its messages fail: 49/s are retried.";
        assert_eq!(verdict(delayed.clone(), [5.0, 0.0, 49.0]), failing);
        assert_eq!(verdict(delayed, [95.0, 95.0, 1.0]), " keeps up.");
    }

    #[test]
    fn young_messages_and_dead_letters_are_not_behind() {
        let young = v1::SubscriptionStats { oldest_due_ms: Some(NOW.0 - 60_000), ..behind() };
        assert_eq!(verdict(young, [95.0, 0.0, 0.0]), " keeps up.");
        let dead_letters = v1::SubscriptionStats { holds_dead_letters: true, ..behind() };
        assert_eq!(verdict(dead_letters, [0.0; 3]), " holds 17,950 dead letters.");
    }
}
