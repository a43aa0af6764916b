//! Decides whether a queue is behind, and why. A queue is *behind* if its oldest ready or leased message
//! has been due for longer than [`BEHIND_AFTER`], which is one minute. The node decides which messages are due, and which
//! have failed: see [`v1::QueueHealth`].

use super::history::{Counter, Key, Rates};
use super::sample::ClusterSample;
use quorate_types::BEHIND_AFTER;
use quorate_wire::v1;
use std::time::Duration;

/// Messages younger than this do not affect the order of queues.
const NEW_MESSAGE_MS: u64 = 2_000;
/// A backlog whose messages are all younger than this may be just a burst, or the result of an election.
const QUEUE_AGE_MS_MIN: u64 = 5_000;
/// Arrivals and acks are compared over this time, which evens out batches but still shows a recovery soon.
const TREND_WINDOW: Duration = Duration::from_secs(15);
/// Consumers keep up if they ack at least this part of the arrivals. The rest allows for noise in the rates.
const ACKED_SHARE_MIN: f64 = 0.9;
/// Fewer failed messages per second than this, which is six a minute, do not make a queue unhealthy.
const FAILED_RATE_MIN: f64 = 0.1;

/// Consumers that hold a message for less than this on average before it is redelivered are failing, not stuck. The
/// messages of a stuck consumer are redelivered too, but only when their leases time out.
const STUCK_HOLD_SECONDS_MIN: f64 = 10.0;

/// A queue with its rates and its diagnosis.
#[derive(Clone, Debug)]
pub struct Backlog {
    /// The counters of the queue, summed over its shards.
    pub stats: v1::QueueStats,
    /// Messages routed, acked and redelivered per second. `None` if they have not been measured.
    pub rates: Option<Rates>,
    /// How long the oldest ready or leased message has been due. `None` without such a message, or if
    /// this is no work queue.
    pub age_ms: Option<u64>,
    /// The current consumers have acked no message since this time. `None` if they have acked one or attached in the last
    /// few seconds, or if the rates have not been measured.
    pub no_ack_since_ms: Option<u64>,
    /// The diagnosis.
    pub condition: Condition,
}

/// The recent rates and acks of a queue.
#[derive(Clone, Copy)]
struct Activity {
    current: Rates,
    trend: Rates,
    last_minute: Rates,
    no_ack_since_ms: Option<u64>,
}

/// The state of a queue. The variants up to `NoConsumer` take precedence, in their order. Otherwise a queue that is not
/// behind is `KeepsUp`, `Measuring`, `Failing` or `TooSlow`. One that is behind is never `KeepsUp`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Condition {
    /// At least one shard of the namespace has no leader.
    NoLeader,
    /// An operator has paused the deliveries.
    Paused,
    /// The queue only holds messages that have failed in other queues.
    HoldsDeadLetters,
    /// The queue holds messages until they expire into its dead-letter topic.
    Delays,
    /// The queue is the position of a consumer in a stream.
    ReadsStream,
    /// More messages are rejected, expire or overflow than are acked. They may leave too soon to make the queue behind.
    /// A queue that is behind and has no consumer is `NoConsumer` instead.
    Losing {
        /// Such messages per second.
        failed: f64,
    },
    /// No consumer is attached.
    NoConsumer,
    /// The queue is not behind, and no backlog is building up.
    KeepsUp,
    /// The history is too short to tell.
    Measuring,
    /// The consumers have used up their credit, and have acked nothing for a minute.
    Stuck,
    /// The consumers could take more, but one of them keeps an old message.
    HoldsOldMessage,
    /// The consumers hold nothing. They have stopped their deliveries, or are attached to other shards only.
    Unserved,
    /// More messages are redelivered than acked.
    Failing {
        /// Redeliveries per second.
        retried: f64,
    },
    /// Messages are acked no faster than they arrive.
    TooSlow {
        /// Acks per second.
        acked: f64,
        /// Arrivals per second.
        routed: f64,
    },
    /// Messages are acked faster than they arrive.
    CatchingUp {
        /// The time until the queue is empty, at the current rates.
        remaining_ms: u64,
    },
}

impl Activity {
    fn measure(key: Key<'_>, sample: &ClusterSample) -> Option<Self> {
        let [acked, attached] = [Counter::Acked, Counter::Consumers]
            .map(|counter| sample.history.unchanged_since_ms(key, counter));

        Some(Self {
            current: sample.history.rates(key)?,
            trend: sample.history.rates_over(key, TREND_WINDOW)?,
            last_minute: sample.history.rates_over(key, BEHIND_AFTER)?,
            no_ack_since_ms: acked.zip(attached).map(|(acked, attached)| acked.max(attached)),
        })
    }
}

impl Backlog {
    /// Judges a queue of `namespace` by the rates in `sample`.
    pub fn new(stats: v1::QueueStats, namespace: &str, sample: &ClusterSample) -> Self {
        let activity = Activity::measure(Key::Queue(namespace, &stats.name), sample);
        let has_leader =
            sample.namespaces.get(namespace).is_none_or(|found| found.shards_without_leader == 0);
        Self::diagnose(stats, activity, has_leader, sample.clock_ms)
    }

    /// Judges a queue whose rates are not known, at the time `now_ms`.
    pub fn without_rates(stats: v1::QueueStats, now_ms: u64) -> Self {
        Self::diagnose(stats, None, true, now_ms)
    }

    fn diagnose(stats: v1::QueueStats, activity: Option<Activity>, has_leader: bool, now_ms: u64) -> Self {
        let age_ms = age_ms(&stats, now_ms);
        // On another shard, the same queue can hold ordinary messages.
        let purpose = stats.health.filter(|_| age_ms.is_none()).unwrap_or_default().purpose();

        let condition = match activity {
            _ if !has_leader => Condition::NoLeader,
            _ if stats.pause.is_some() => Condition::Paused,
            _ if purpose == v1::QueuePurpose::DeadLetters => Condition::HoldsDeadLetters,
            _ if purpose == v1::QueuePurpose::Delay => Condition::Delays,
            _ if purpose == v1::QueuePurpose::StreamReader => Condition::ReadsStream,
            _ if stats.consumers == 0 && is_too_old(age_ms) => Condition::NoConsumer,
            Some(Activity { last_minute: rates, .. })
                if rates[Counter::Failed] > rates[Counter::Acked].max(FAILED_RATE_MIN) =>
            {
                Condition::Losing { failed: rates[Counter::Failed] }
            }
            _ if stats.consumers == 0 => Condition::NoConsumer,
            // Messages that wait for a retry count as delayed, so a queue can fail without falling behind.
            Some(Activity { last_minute: rates, .. })
                if !is_too_old(age_ms)
                    && stats.delayed > 0
                    && rates[Counter::Redelivered] > rates[Counter::Acked] =>
            {
                Condition::Failing { retried: rates[Counter::Redelivered] }
            }
            _ if !is_too_old(age_ms) => trend_of_queue(&stats, activity, age_ms.unwrap_or_default()),
            None => Condition::Measuring,
            Some(activity) => cause_of_delay(&stats, activity, now_ms),
        };
        let no_ack_since_ms = activity.and_then(|activity| activity.no_ack_since_ms);
        Self { stats, rates: activity.map(|activity| activity.current), age_ms, no_ack_since_ms, condition }
    }

    /// A key that is lowest for the queue that is furthest behind. It is the same for all queues whose messages
    /// are new, so that their rows do not change places at every update.
    pub fn sort_key(stats: &v1::QueueStats, now_ms: u64) -> u64 {
        stats.oldest_due_ms.filter(|_| age_ms(stats, now_ms) >= Some(NEW_MESSAGE_MS)).unwrap_or(u64::MAX)
    }

    /// Whether the consumers fail or are too slow, although the queue is not behind yet.
    pub fn is_at_risk(&self) -> bool {
        !self.is_behind()
            && matches!(
                self.condition,
                Condition::Failing { .. } | Condition::Losing { .. } | Condition::TooSlow { .. }
            )
    }

    /// Whether the oldest ready or leased message has been due for more than a minute.
    pub fn is_behind(&self) -> bool {
        is_too_old(self.age_ms)
    }

    /// Like [`Backlog::is_behind`], without the cost of a diagnosis.
    pub fn is_behind_at(stats: &v1::QueueStats, now_ms: u64) -> bool {
        is_too_old(age_ms(stats, now_ms))
    }

    /// Number of ready, leased and delayed messages.
    pub fn unsettled(&self) -> u64 {
        self.stats.ready + self.stats.leased + self.stats.delayed
    }

    /// The queue's own dead letters, plus its waiting messages that have failed in other queues.
    pub fn dead_letters(stats: &v1::QueueStats) -> u64 {
        stats.health.unwrap_or_default().dead_letters()
    }
}

fn age_ms(stats: &v1::QueueStats, now_ms: u64) -> Option<u64> {
    stats.oldest_due_ms.map(|due| now_ms.saturating_sub(due))
}

fn is_too_old(age_ms: Option<u64>) -> bool {
    age_ms.is_some_and(|age_ms| u128::from(age_ms) > BEHIND_AFTER.as_millis())
}

/// Decides whether a queue that has consumers and is not behind keeps up.
fn trend_of_queue(stats: &v1::QueueStats, activity: Option<Activity>, age_ms: u64) -> Condition {
    // Leased messages count too: with a large credit, the backlog builds up inside the consumers.
    let has_queue = stats.ready > 0 || stats.leased > u64::from(stats.consumers);
    if !has_queue || age_ms < QUEUE_AGE_MS_MIN {
        return Condition::KeepsUp;
    }

    let Some(Activity { trend, .. }) = activity else { return Condition::Measuring };
    let routed = trend[Counter::Routed];
    let acked = trend[Counter::Acked];

    let stands_still = acked == 0.0 && stats.ready > 0;
    if stands_still || acked < ACKED_SHARE_MIN * routed {
        Condition::TooSlow { acked, routed }
    } else {
        Condition::KeepsUp
    }
}

/// Explains why a queue with consumers is behind.
fn cause_of_delay(stats: &v1::QueueStats, activity: Activity, now_ms: u64) -> Condition {
    // The current rates show a recovery sooner, but they cover only a few seconds. Slow consumers may ack nothing in
    // that time.
    let rates = if activity.current[Counter::Acked] > 0.0 { activity.current } else { activity.last_minute };
    let [routed, acked, retried] =
        [Counter::Routed, Counter::Acked, Counter::Redelivered].map(|counter| rates[counter]);
    // `leased / retried` estimates how many seconds a consumer holds a message before it is redelivered.
    let is_failing = retried > acked && retried * STUCK_HOLD_SECONDS_MIN > stats.leased as f64;
    let has_stopped_acking = is_too_old(activity.no_ack_since_ms.map(|since| now_ms.saturating_sub(since)));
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

    const NOW_MS: u64 = 50_700_000;

    /// A queue that is four minutes behind, with one consumer that has used up its credit.
    fn behind() -> v1::QueueStats {
        let oldest_due_ms = Some(NOW_MS - 240_000);
        v1::QueueStats {
            consumers: 1,
            ready: 17_950,
            leased: 50,
            credit: 50,
            oldest_due_ms,
            ..Default::default()
        }
    }

    /// Like [`behind`], but the oldest message has this age.
    fn aged(age_ms: u64) -> v1::QueueStats {
        v1::QueueStats { oldest_due_ms: Some(NOW_MS - age_ms), ..behind() }
    }

    /// The rates of routed, acked and redelivered messages have been steady for four minutes.
    fn steady(rates: [f64; 3]) -> Activity {
        let no_ack_since_ms = (rates[1] == 0.0).then_some(NOW_MS - 240_000);
        let rates = Rates([rates[0], rates[1], rates[2], 0.0, 0.0]);

        Activity { current: rates, trend: rates, last_minute: rates, no_ack_since_ms }
    }

    fn condition(stats: &v1::QueueStats, rates: [f64; 3]) -> Condition {
        Backlog::diagnose(stats.clone(), Some(steady(rates)), true, NOW_MS).condition
    }

    #[test]
    fn consumers_with_spare_credit_or_a_short_history_are_not_called_stuck() {
        let one_long_job = v1::QueueStats { consumers: 3, ready: 0, leased: 1, ..behind() };
        assert_eq!(condition(&one_long_job, [0.0; 3]), Condition::HoldsOldMessage);
        assert_eq!(condition(&one_long_job, [95.0, 95.0, 0.0]), Condition::HoldsOldMessage);

        let unserved = v1::QueueStats { leased: 0, ..behind() };
        assert_eq!(condition(&unserved, [0.0; 3]), Condition::Unserved);

        let just_started = Activity { no_ack_since_ms: Some(NOW_MS - 5_000), ..steady([0.0; 3]) };
        assert_eq!(
            Backlog::diagnose(behind(), Some(just_started), true, NOW_MS).condition,
            Condition::Measuring
        );
    }

    #[test]
    fn rates_explain_why_a_queue_is_behind() {
        assert_eq!(condition(&behind(), [95.0, 0.0, 0.0]), Condition::Stuck);
        assert_eq!(condition(&behind(), [95.0, 0.0, 1.6]), Condition::Stuck);
        assert_eq!(condition(&behind(), [95.0, 0.0, 12.0]), Condition::Failing { retried: 12.0 });
        assert_eq!(condition(&behind(), [95.0, 80.0, 0.0]), Condition::TooSlow { acked: 80.0, routed: 95.0 });
        assert_eq!(condition(&behind(), [95.0, 195.0, 0.0]), Condition::CatchingUp { remaining_ms: 180_000 });
    }

    #[test]
    fn missing_leader_pause_and_missing_consumer_come_first_in_this_order() {
        let abandoned = v1::QueueStats { consumers: 0, ..behind() };
        assert_eq!(condition(&abandoned, [0.0; 3]), Condition::NoConsumer);

        let paused = v1::QueueStats { pause: Some(v1::Pause::default()), ..abandoned };
        assert_eq!(condition(&paused, [0.0; 3]), Condition::Paused);
        assert_eq!(Backlog::diagnose(paused, None, false, NOW_MS).condition, Condition::NoLeader);
    }

    #[test]
    fn waiting_retries_are_reported_as_failing() {
        let delayed = v1::QueueStats { ready: 0, leased: 0, delayed: 1_440, oldest_due_ms: None, ..behind() };

        assert_eq!(condition(&delayed, [5.0, 0.0, 49.0]), Condition::Failing { retried: 49.0 });
        assert_eq!(condition(&delayed, [95.0, 95.0, 1.0]), Condition::KeepsUp);
    }

    #[test]
    fn queue_that_acks_a_third_of_its_arrivals_does_not_keep_up() {
        let too_slow = Condition::TooSlow { acked: 30.0, routed: 90.0 };
        let prefetched = v1::QueueStats { ready: 0, leased: 900, ..aged(10_000) };

        assert_eq!(condition(&aged(10_000), [90.0, 30.0, 0.0]), too_slow);
        assert_eq!(condition(&prefetched, [90.0, 30.0, 0.0]), too_slow);
        assert_eq!(condition(&aged(10_000), [0.0; 3]), Condition::TooSlow { acked: 0.0, routed: 0.0 });
        assert_eq!(Backlog::diagnose(aged(10_000), None, true, NOW_MS).condition, Condition::Measuring);
    }

    #[test]
    fn bursts_noise_and_long_jobs_are_not_called_too_slow() {
        let one_long_job = v1::QueueStats { ready: 0, leased: 1, ..aged(30_000) };

        assert_eq!(condition(&aged(1_000), [900.0, 30.0, 0.0]), Condition::KeepsUp);
        assert_eq!(condition(&aged(10_000), [90.0, 88.0, 0.0]), Condition::KeepsUp);
        assert_eq!(condition(&one_long_job, [0.1, 0.0, 0.0]), Condition::KeepsUp);
    }

    #[test]
    fn message_is_not_behind_for_a_minute() {
        assert!(!Backlog::is_behind_at(&aged(60_000), NOW_MS));
        assert!(Backlog::is_behind_at(&aged(60_001), NOW_MS));
    }

    #[test]
    fn purpose_explains_a_missing_consumer_unless_a_message_is_due() {
        let health = Some(v1::QueueHealth { purpose: v1::QueuePurpose::Delay.into(), ..Default::default() });
        let due = v1::QueueStats { health, consumers: 0, ..behind() };

        assert_eq!(condition(&due, [0.0; 3]), Condition::NoConsumer);
        assert_eq!(condition(&v1::QueueStats { oldest_due_ms: None, ..due }, [0.0; 3]), Condition::Delays);
    }

    #[test]
    fn queue_whose_messages_fail_before_they_are_old_is_at_risk() {
        let judge = |acked, failed| {
            let activity =
                Activity { last_minute: Rates([9.0, acked, 0.0, failed, 0.0]), ..steady([9.0, acked, 0.0]) };
            Backlog::diagnose(aged(1_000), Some(activity), true, NOW_MS)
        };

        assert_eq!(judge(0.0, 9.0).condition, Condition::Losing { failed: 9.0 });
        assert!(judge(0.0, 9.0).is_at_risk());
        assert!(!judge(8.0, 1.0).is_at_risk() && !judge(0.0, 0.02).is_at_risk());
    }
}
