//! Decides whether a queue is behind, and why. A queue is *behind* if its oldest ready or leased message
//! has been due for longer than [`BEHIND_AFTER`], which is one minute. The node decides which messages are due, and which
//! have failed: see [`v1::QueueHealth`]. It also counts the recent events, so one answer suffices for a diagnosis.

use super::activity::EventRates;
use super::history::{Key, Rates};
use super::sample::ClusterSample;
use crate::trace::format_cause;
use quorate_types::{ACTIVITY_INTERVAL, BEHIND_AFTER, RECENT_LOSS};
use quorate_wire::v1;
use std::cmp::Reverse;

/// Messages younger than this do not affect the order of queues.
const NEW_MESSAGE_MS: u64 = 2_000;
/// A backlog whose messages are all younger than this may be just a burst, or the result of an election.
const QUEUE_AGE_MS_MIN: u64 = 5_000;
/// Consumers keep up if they ack at least this part of the arrivals. The rest allows for noise in the rates.
const ACKED_SHARE_MIN: f64 = 0.9;
/// Fewer failures or retries per second than this, which is six a minute, do not make a queue unhealthy.
const FAILED_RATE_MIN: f64 = 0.1;

/// Consumers that hold a message for less than this on average before it is redelivered are failing, not stuck. The
/// messages of a stuck consumer are redelivered too, but only when their leases time out.
const STUCK_HOLD_SECONDS_MIN: f64 = 10.0;

/// A queue with its rates and its diagnosis.
#[derive(Clone, Debug)]
pub struct Backlog {
    /// The counters of the queue.
    pub stats: v1::QueueStats,
    /// Messages routed, acked and redelivered in the last few seconds, for display. `None` if they have not been measured.
    pub rates: Option<Rates>,
    /// How long the oldest ready or leased message has been due. `None` without such a message, or if
    /// the queue cannot be behind.
    pub age_ms: Option<u64>,
    /// When a consumer last attached or acked.
    pub last_progress_ms: u64,
    /// The diagnosis.
    pub condition: Condition,
    /// The codes of the causes for which messages were dropped within [`RECENT_LOSS`].
    pub drops: Vec<String>,
    /// The same for dead letters.
    pub deaths: Vec<String>,
    /// Whether the drops have been frequent in the last minute.
    pub keeps_dropping: bool,
}

/// The state of a queue. The variants up to `NoConsumer` take precedence, in their order. Otherwise a queue that is not
/// behind is `KeepsUp`, `Poisoned`, `Failing` or `TooSlow`. One that is behind is never `KeepsUp`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Condition {
    /// The virtual host has no leader.
    NoLeader,
    /// An operator has paused the deliveries.
    Paused,
    /// The queue only holds messages that have failed in other queues.
    HoldsDeadLetters,
    /// The messages wait until they expire, and then reach no queue.
    DeadEnd,
    /// More messages are rejected, expire or overflow than are acked. They may leave too soon to make the queue behind.
    /// A queue that is behind and has no consumer is `NoConsumer` instead.
    Losing {
        /// Such messages per second.
        failed: f64,
    },
    /// The queue holds messages until they expire into its dead-letter topic.
    Delays,
    /// The queue is the position of a consumer in a stream, which is not stuck.
    ReadsStream,
    /// No consumer is attached, because the link that should consume the queue is blocked.
    LinkBlocked,
    /// No consumer is attached, because the link that should consume the queue is paused.
    LinkPaused,
    /// No consumer is attached.
    NoConsumer,
    /// The queue has never had a consumer, and does not grow. Its old messages are no incident.
    Parked,
    /// The queue would keep up, but has [dropped](Backlog::drops) messages.
    Dropping,
    /// The queue is not behind, and no backlog is building up.
    KeepsUp,
    /// A consumer has attached in the last minute, and none has acked yet.
    Starting,
    /// The consumers have used up their credit, and have acked nothing for a minute.
    Stuck,
    /// The consumers could take more, but one of them keeps an old message.
    HoldsOldMessage,
    /// The consumers hold nothing, because they have stopped their deliveries.
    Unserved,
    /// The queue has a [poison message](Backlog::poison_messages). It distorts the rates and the age of the queue, so it replaces
    /// every condition that follows from those.
    Poisoned,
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

impl Backlog {
    /// Judges a queue of `vhost` at the time of `sample`, and takes its [`Backlog::rates`] from there.
    pub fn new(stats: v1::QueueStats, vhost: &str, sample: &ClusterSample) -> Self {
        let rates = sample.history.rates(Key::Queue(vhost, &stats.name));
        let mut backlog = Self { rates, ..Self::at(stats, sample.clock_ms) };

        if sample.vhosts.get(vhost).is_some_and(|found| !found.has_leader) {
            backlog.condition = Condition::NoLeader;
        }
        backlog
    }

    /// Judges a queue at the time `now_ms`.
    pub fn at(stats: v1::QueueStats, now_ms: u64) -> Self {
        Self {
            rates: None,
            age_ms: age_ms(&stats, now_ms),
            last_progress_ms: last_progress_ms(&stats),
            condition: with_poison(diagnose(&stats, now_ms), &stats),
            keeps_dropping: Self::is_dropping_at(&stats, now_ms)
                && EventRates::over(&stats, BEHIND_AFTER, now_ms).failed > FAILED_RATE_MIN,
            drops: recent_causes(&stats, v1::LossKind::Dropped, now_ms).map(str::to_owned).collect(),
            deaths: recent_causes(&stats, v1::LossKind::DeadLettered, now_ms).map(str::to_owned).collect(),
            stats,
        }
    }

    /// A key that is lowest for the worst incident. A loss comes before a delay. So the order is: drops messages, falls further
    /// behind, has a poison message, is behind, is at risk.
    ///
    /// The key is the same for all healthy queues whose messages are new, so that their rows do not change places at every update.
    pub fn sort_key(stats: &v1::QueueStats, now_ms: u64) -> impl Ord + use<> {
        let backlog = Self::at(stats.clone(), now_ms);
        let minute = EventRates::over(stats, BEHIND_AFTER, now_ms);

        let gets_worse = minute.routed > minute.acked || backlog.condition == Condition::Stuck;

        let severity = [
            backlog.keeps_dropping,
            !backlog.drops.is_empty(),
            backlog.is_behind() && gets_worse,
            Self::poison_messages(stats) > 0,
            backlog.is_behind(),
            backlog.is_at_risk(),
        ];
        // The bits of positive numbers have the same order as the numbers.
        let drop_rate = backlog.keeps_dropping.then_some(minute.failed.round().to_bits());

        Reverse((severity, drop_rate, backlog.age_ms.filter(|age_ms| *age_ms >= NEW_MESSAGE_MS)))
    }

    /// Whether messages fail or the consumers are too slow, although the queue is not behind yet.
    pub fn is_at_risk(&self) -> bool {
        let is_failing = matches!(
            self.condition,
            Condition::DeadEnd
                | Condition::Failing { .. }
                | Condition::Losing { .. }
                | Condition::TooSlow { .. }
        );

        !self.is_behind() && (is_failing || !self.drops.is_empty() || Self::poison_messages(&self.stats) > 0)
    }

    /// Such as "drops messages (rejected, expired)". Dead letters are safe, so they count only if most messages end that way.
    pub fn format_losses(&self) -> Option<String> {
        let deaths = if matches!(self.condition, Condition::Losing { .. }) { &self.deaths[..] } else { &[] };
        let kinds = [(self.verb_for_drops(), &self.drops[..]), ("dead-letters", deaths)]
            .into_iter()
            .filter(|(_, causes)| !causes.is_empty());

        kinds
            .map(|(verb, causes)| {
                let words = Vec::from_iter(causes.iter().map(|code| format_cause(code)));
                format!("{verb} messages ({})", words.join(", "))
            })
            .reduce(|one, other| format!("{one} and {other}"))
    }

    /// "refuses" if the publishers got a refusal for all [drops](Backlog::drops), and otherwise "drops".
    pub fn verb_for_drops(&self) -> &'static str {
        if self.drops == ["refused"] { "refuses" } else { "drops" }
    }

    /// Whether the oldest ready or leased message has been due for more than a minute.
    pub fn is_behind(&self) -> bool {
        is_too_old(self.age_ms)
    }

    /// Like [`Backlog::is_behind`], without the cost of a diagnosis.
    pub fn is_behind_at(stats: &v1::QueueStats, now_ms: u64) -> bool {
        is_too_old(age_ms(stats, now_ms))
    }

    /// Whether the queue has [dropped](Backlog::drops) messages, without the cost of a diagnosis.
    pub fn is_dropping_at(stats: &v1::QueueStats, now_ms: u64) -> bool {
        recent_causes(stats, v1::LossKind::Dropped, now_ms).next().is_some()
    }

    /// Number of ready, leased and delayed messages.
    pub fn unsettled(&self) -> u64 {
        self.stats.counters().unsettled()
    }

    /// Number of messages that have failed at least five times, and are still in the queue.
    pub fn poison_messages(stats: &v1::QueueStats) -> u64 {
        stats.health.unwrap_or_default().poison_messages
    }

    /// The queue's own dead letters, plus its waiting messages that have failed in other queues.
    pub fn dead_letters(stats: &v1::QueueStats) -> u64 {
        stats.health.unwrap_or_default().dead_letters()
    }
}

fn age_ms(stats: &v1::QueueStats, now_ms: u64) -> Option<u64> {
    stats.oldest_due_ms.map(|due| now_ms.saturating_sub(due)).filter(|_| !is_parked(stats, now_ms))
}

/// A new queue may just be waiting for its first consumer, and a stopped link should be its consumer.
fn is_parked(stats: &v1::QueueStats, now_ms: u64) -> bool {
    stats.health.and_then(|health| health.parked_from_ms).is_some_and(|from| from <= now_ms)
        && is_too_old(stats.oldest_due_ms.map(|due| now_ms.saturating_sub(due)))
        && cause_of_missing_consumer(stats) == Condition::NoConsumer
}

fn recent_causes(stats: &v1::QueueStats, kind: v1::LossKind, now_ms: u64) -> impl Iterator<Item = &str> {
    let losses = stats.activity.iter().flat_map(|activity| &activity.losses);

    losses
        .filter(move |loss| {
            loss.kind() == kind
                && u128::from(now_ms.saturating_sub(loss.last_at_ms)) < RECENT_LOSS.as_millis()
        })
        .map(|loss| loss.cause.as_str())
}

fn is_too_old(age_ms: Option<u64>) -> bool {
    age_ms.is_some_and(|age_ms| u128::from(age_ms) > BEHIND_AFTER.as_millis())
}

fn last_progress_ms(stats: &v1::QueueStats) -> u64 {
    stats.activity.as_ref().map_or(0, |activity| activity.last_progress_ms)
}

fn diagnose(stats: &v1::QueueStats, now_ms: u64) -> Condition {
    let is_behind = Backlog::is_behind_at(stats, now_ms);
    let purpose = stats.health.unwrap_or_default().purpose();
    let minute = EventRates::over(stats, BEHIND_AFTER, now_ms);

    match purpose {
        _ if stats.pause.is_some() => Condition::Paused,
        v1::QueuePurpose::DeadEnd if stats.counters().routed > 0 => Condition::DeadEnd,
        _ if is_behind && stats.consumers == 0 => cause_of_missing_consumer(stats),
        v1::QueuePurpose::DeadLetters if !is_behind => Condition::HoldsDeadLetters,
        _ if minute.failed > minute.acked.max(FAILED_RATE_MIN) => Condition::Losing { failed: minute.failed },
        _ if is_behind => cause_of_delay(stats, minute, now_ms),
        v1::QueuePurpose::Delay => Condition::Delays,
        v1::QueuePurpose::StreamReader => Condition::ReadsStream,
        _ if is_parked(stats, now_ms) => Condition::Parked,
        _ if stats.consumers == 0 => cause_of_missing_consumer(stats),
        // Messages that wait for a retry count as delayed, so a queue can fail without falling behind.
        _ if minute.retried > FAILED_RATE_MIN && is_failing(stats, minute) => {
            Condition::Failing { retried: minute.retried }
        }
        _ => match trend_of_queue(stats, now_ms) {
            Condition::KeepsUp if Backlog::is_dropping_at(stats, now_ms) => Condition::Dropping,
            trend => trend,
        },
    }
}

fn with_poison(condition: Condition, stats: &v1::QueueStats) -> Condition {
    let follows_from_rates = matches!(
        condition,
        Condition::KeepsUp
            | Condition::Dropping
            | Condition::Starting
            | Condition::HoldsOldMessage
            | Condition::Failing { .. }
            | Condition::TooSlow { .. }
            | Condition::CatchingUp { .. }
    );

    if follows_from_rates && Backlog::poison_messages(stats) > 0 { Condition::Poisoned } else { condition }
}

fn cause_of_missing_consumer(stats: &v1::QueueStats) -> Condition {
    let health = stats.health.unwrap_or_default();

    if health.has_blocked_link {
        Condition::LinkBlocked
    } else if health.has_paused_link {
        Condition::LinkPaused
    } else {
        Condition::NoConsumer
    }
}

fn is_failing(stats: &v1::QueueStats, rates: EventRates) -> bool {
    let counters = stats.counters();

    // `leased / retried` estimates how many seconds a consumer holds a message before it is redelivered.
    counters.unsettled() > 0
        && rates.retried > rates.acked
        && rates.retried * STUCK_HOLD_SECONDS_MIN > counters.leased as f64
}

/// Decides whether a queue that has consumers and is not behind keeps up.
fn trend_of_queue(stats: &v1::QueueStats, now_ms: u64) -> Condition {
    let v1::QueueCounters { ready, leased, .. } = stats.counters();

    // Leased messages count too: with a large credit, the backlog builds up inside the consumers.
    let has_queue = ready > 0 || leased > u64::from(stats.consumers);
    if !has_queue || age_ms(stats, now_ms) < Some(QUEUE_AGE_MS_MIN) {
        return Condition::KeepsUp;
    }

    let EventRates { routed, acked, .. } = EventRates::over(stats, ACTIVITY_INTERVAL, now_ms);
    let stands_still = acked == 0.0 && ready > 0;
    if stands_still || acked < ACKED_SHARE_MIN * routed {
        Condition::TooSlow { acked, routed }
    } else {
        Condition::KeepsUp
    }
}

/// Explains why a queue with consumers is behind. `minute` has the rates of the last minute.
fn cause_of_delay(stats: &v1::QueueStats, minute: EventRates, now_ms: u64) -> Condition {
    let v1::QueueCounters { ready, leased, .. } = stats.counters();

    // A short window shows a recovery sooner, but slow consumers may ack nothing in that time.
    let recent = EventRates::over(stats, ACTIVITY_INTERVAL, now_ms);
    let rates = if recent.acked > 0.0 { recent } else { minute };
    let EventRates { routed, acked, retried, .. } = rates;
    let has_stopped_acking = is_too_old(Some(now_ms.saturating_sub(last_progress_ms(stats))));

    if is_failing(stats, rates) {
        Condition::Failing { retried }
    } else if acked == 0.0 && !has_stopped_acking {
        Condition::Starting
    } else if has_stopped_acking && leased == 0 {
        Condition::Unserved
    } else if has_stopped_acking && leased >= stats.credit {
        Condition::Stuck
    } else if has_stopped_acking || (ready == 0 && leased < stats.credit) {
        Condition::HoldsOldMessage
    } else if acked <= routed {
        Condition::TooSlow { acked, routed }
    } else {
        let seconds = ((ready + leased) as f64 / (acked - routed)).max(1.0);
        #[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
        Condition::CatchingUp { remaining_ms: (1_000.0 * seconds) as u64 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 50_700_000;

    fn holding(ready: u64, leased: u64) -> Option<v1::QueueCounters> {
        Some(v1::QueueCounters { ready, leased, ..Default::default() })
    }

    /// A queue that is four minutes behind, with one consumer that has used up its credit.
    fn behind() -> v1::QueueStats {
        let oldest_due_ms = Some(NOW_MS - 240_000);
        v1::QueueStats {
            consumers: 1,
            counters: holding(17_950, 50),
            credit: 50,
            oldest_due_ms,
            ..Default::default()
        }
    }

    /// Like [`behind`], but the oldest message has this age.
    fn aged(age_ms: u64) -> v1::QueueStats {
        v1::QueueStats { oldest_due_ms: Some(NOW_MS - age_ms), ..behind() }
    }

    /// The queue has had these numbers of routed, acked, redelivered and failed messages per second for four minutes.
    fn steady(stats: &v1::QueueStats, rates: [u64; 4]) -> v1::QueueStats {
        let [routed, acked, redelivered, failed] = rates.map(|rate| 10 * rate);
        let interval = |age: u64| v1::ActivityInterval {
            start_ms: NOW_MS - 10_000 * age,
            routed,
            acked,
            redelivered,
            failed,
        };
        let last_progress_ms = if acked > 0 { NOW_MS } else { NOW_MS - 240_000 };
        let activity = v1::QueueActivity {
            intervals: (1..=6).map(interval).collect(),
            last_progress_ms,
            losses: Vec::new(),
        };

        v1::QueueStats { activity: Some(activity), ..stats.clone() }
    }

    fn condition(stats: &v1::QueueStats, rates: [u64; 4]) -> Condition {
        diagnose(&steady(stats, rates), NOW_MS)
    }

    fn with_purpose(purpose: v1::QueuePurpose, stats: v1::QueueStats) -> v1::QueueStats {
        v1::QueueStats {
            health: Some(v1::QueueHealth { purpose: purpose.into(), ..Default::default() }),
            ..stats
        }
    }

    #[test]
    fn consumers_with_spare_credit_or_that_have_just_attached_are_not_called_stuck() {
        let one_long_job = v1::QueueStats { consumers: 3, counters: holding(0, 1), ..behind() };
        assert_eq!(condition(&one_long_job, [0; 4]), Condition::HoldsOldMessage);
        assert_eq!(condition(&one_long_job, [95, 95, 0, 0]), Condition::HoldsOldMessage);

        let unserved = v1::QueueStats { counters: holding(17_950, 0), ..behind() };
        assert_eq!(condition(&unserved, [0; 4]), Condition::Unserved);

        let activity = Some(v1::QueueActivity { last_progress_ms: NOW_MS - 5_000, ..Default::default() });
        assert_eq!(diagnose(&v1::QueueStats { activity, ..behind() }, NOW_MS), Condition::Starting);
    }

    #[test]
    fn rates_explain_why_a_queue_is_behind() {
        assert_eq!(condition(&behind(), [95, 0, 0, 0]), Condition::Stuck);
        assert_eq!(condition(&behind(), [95, 0, 2, 0]), Condition::Stuck);
        assert_eq!(condition(&behind(), [95, 0, 12, 0]), Condition::Failing { retried: 12.0 });
        assert_eq!(condition(&behind(), [95, 80, 0, 0]), Condition::TooSlow { acked: 80.0, routed: 95.0 });
        assert_eq!(condition(&behind(), [95, 195, 0, 0]), Condition::CatchingUp { remaining_ms: 180_000 });
    }

    #[test]
    fn pause_comes_before_a_missing_consumer() {
        let abandoned = v1::QueueStats { consumers: 0, ..behind() };
        assert_eq!(condition(&abandoned, [0; 4]), Condition::NoConsumer);

        let paused = v1::QueueStats { pause: Some(v1::Pause::default()), ..abandoned };
        assert_eq!(condition(&paused, [0; 4]), Condition::Paused);
    }

    #[test]
    fn retry_loop_is_failing_whether_its_messages_are_delayed_or_leased() {
        let counters = Some(v1::QueueCounters { delayed: 3, ..Default::default() });
        let delayed = v1::QueueStats { counters, oldest_due_ms: None, ..behind() };
        let leased = v1::QueueStats { counters: holding(0, 3), ..aged(9_000) };

        assert_eq!(condition(&delayed, [0, 0, 3, 0]), Condition::Failing { retried: 3.0 });
        assert_eq!(condition(&leased, [0, 0, 3, 0]), Condition::Failing { retried: 3.0 });
        assert_eq!(condition(&delayed, [95, 95, 1, 0]), Condition::KeepsUp);
    }

    #[test]
    fn poison_message_is_found_whatever_the_rates_are() {
        let health = Some(v1::QueueHealth { poison_messages: 1, poison_failures: 5, ..Default::default() });
        let held = v1::QueueStats { counters: holding(0, 1), health, ..behind() };
        let in_backoff = v1::QueueStats { oldest_due_ms: None, ..held.clone() };

        for stats in [&held, &in_backoff] {
            for rates in [[0; 4], [19, 19, 1, 0], [0, 0, 50, 0]] {
                let backlog = Backlog::at(steady(stats, rates), NOW_MS);
                assert_eq!(backlog.condition, Condition::Poisoned);
                assert!(backlog.is_behind() || backlog.is_at_risk());
            }
        }
        assert!(Backlog::at(v1::QueueStats { consumers: 0, ..in_backoff }, NOW_MS).is_at_risk());
    }

    #[test]
    fn queue_that_acks_a_third_of_its_arrivals_does_not_keep_up() {
        let too_slow = Condition::TooSlow { acked: 30.0, routed: 90.0 };
        let prefetched = v1::QueueStats { counters: holding(0, 900), ..aged(10_000) };

        assert_eq!(condition(&aged(10_000), [90, 30, 0, 0]), too_slow);
        assert_eq!(condition(&prefetched, [90, 30, 0, 0]), too_slow);
        assert_eq!(condition(&aged(10_000), [0; 4]), Condition::TooSlow { acked: 0.0, routed: 0.0 });
    }

    #[test]
    fn bursts_noise_and_long_jobs_are_not_called_too_slow() {
        let one_long_job = v1::QueueStats { counters: holding(0, 1), ..aged(30_000) };

        assert_eq!(condition(&aged(1_000), [900, 30, 0, 0]), Condition::KeepsUp);
        assert_eq!(condition(&aged(10_000), [90, 88, 0, 0]), Condition::KeepsUp);
        assert_eq!(condition(&one_long_job, [1, 0, 0, 0]), Condition::KeepsUp);
    }

    #[test]
    fn stopped_link_explains_a_missing_consumer() {
        let judge = |health, age_ms| {
            condition(&v1::QueueStats { consumers: 0, health: Some(health), ..aged(age_ms) }, [0; 4])
        };
        let blocked = v1::QueueHealth { has_blocked_link: true, ..Default::default() };
        let paused = v1::QueueHealth { has_paused_link: true, ..Default::default() };

        for age_ms in [0, 240_000] {
            assert_eq!(judge(blocked, age_ms), Condition::LinkBlocked);
            assert_eq!(judge(paused, age_ms), Condition::LinkPaused);
        }
    }

    #[test]
    fn one_drop_is_named_for_ten_minutes() {
        let judge = |age_ms: u64| {
            let mut stats = steady(&aged(0), [9, 9, 0, 0]);
            let loss = v1::QueueLoss {
                cause: "rejected".to_owned(),
                kind: v1::LossKind::Dropped.into(),
                count: 1,
                last_at_ms: NOW_MS - age_ms,
            };
            stats.activity.as_mut().unwrap().losses.push(loss);
            Backlog::at(stats, NOW_MS)
        };

        assert_eq!(judge(599_000).format_losses().unwrap(), "drops messages (rejected)");
        assert_eq!(
            [599_000, 600_000].map(|age_ms| judge(age_ms).condition),
            [Condition::Dropping, Condition::KeepsUp]
        );
    }

    #[test]
    fn growing_queue_comes_first_and_parked_queue_is_no_incident() {
        let growing = steady(&aged(70_000), [90, 30, 0, 0]);
        let recovering = steady(&aged(900_000), [30, 90, 0, 0]);
        let health = Some(v1::QueueHealth { parked_from_ms: Some(0), ..Default::default() });
        let parked = v1::QueueStats { consumers: 0, health, ..aged(9_000_000) };

        assert!(
            [&growing, &recovering, &aged(3_000), &parked]
                .is_sorted_by_key(|stats| Backlog::sort_key(stats, NOW_MS))
        );
        assert_eq!(diagnose(&parked, NOW_MS), Condition::Parked);
        assert!(!Backlog::is_behind_at(&parked, NOW_MS));
    }

    #[test]
    fn queue_that_drops_messages_comes_before_queues_that_are_behind() {
        let dropping = |failed| {
            let mut stats = steady(&aged(0), [10, 9, 0, failed]);
            let kind = v1::LossKind::Dropped.into();
            let loss = v1::QueueLoss { cause: "rejected".to_owned(), kind, count: 1, last_at_ms: NOW_MS };
            stats.activity.as_mut().unwrap().losses.push(loss);
            stats
        };
        let growing = steady(&aged(900_000), [90, 30, 0, 0]);

        assert!(
            [dropping(1), dropping(0), growing].is_sorted_by_key(|stats| Backlog::sort_key(stats, NOW_MS))
        );
    }

    #[test]
    fn message_is_not_behind_for_a_minute() {
        assert!(!Backlog::is_behind_at(&aged(60_000), NOW_MS));
        assert!(Backlog::is_behind_at(&aged(60_001), NOW_MS));
    }

    #[test]
    fn purpose_explains_a_queue_unless_it_is_behind_or_loses_messages() {
        let counters = Some(v1::QueueCounters { routed: 1, ..behind().counters() });
        let due =
            with_purpose(v1::QueuePurpose::Delay, v1::QueueStats { consumers: 0, counters, ..behind() });
        let delay = v1::QueueStats { oldest_due_ms: None, ..due.clone() };
        assert_eq!(condition(&due, [0; 4]), Condition::NoConsumer);
        assert_eq!(condition(&delay, [9, 0, 0, 0]), Condition::Delays);
        assert_eq!(condition(&delay, [9, 0, 0, 9]), Condition::Losing { failed: 9.0 });
        assert_eq!(condition(&with_purpose(v1::QueuePurpose::DeadEnd, delay), [0; 4]), Condition::DeadEnd);

        let reader = |stats| with_purpose(v1::QueuePurpose::StreamReader, stats);
        assert_eq!(condition(&reader(aged(30_000)), [0; 4]), Condition::ReadsStream);
        assert_eq!(condition(&reader(behind()), [0; 4]), Condition::Stuck);
    }

    #[test]
    fn queue_with_quickly_failing_messages_is_at_risk() {
        let judge = |acked, failed| Backlog::at(steady(&aged(1_000), [9, acked, 0, failed]), NOW_MS);

        assert_eq!(judge(0, 9).condition, Condition::Losing { failed: 9.0 });
        assert!(judge(0, 9).is_at_risk());
        assert!(!judge(8, 1).is_at_risk());
    }
}
