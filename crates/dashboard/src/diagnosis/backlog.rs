//! Puts the [`Condition`] of a queue into words.

use crate::view::{
    Count, Level, Now, UNKNOWN, format_rate, format_rough_duration, format_rounded_ms, shorten,
};
use quorate_client::stats::{Backlog, Condition, Counter};
use quorate_client::v1;

/// The texts and the colour of a [`Backlog`]. They are methods, so that templates can call them.
pub(crate) trait Explain {
    /// How urgent the condition is. A queue that is catching up needs no action, so it is only a warning.
    fn level(&self) -> Level;
    /// Formats the age of the oldest ready or unacked message.
    fn oldest(&self) -> String;
    /// Formats the current rate of a counter.
    fn rate(&self, counter: Counter) -> String;
    /// The condition as a clause that can follow "because".
    fn reason(&self, now: Now) -> String;
    /// The rest of a sentence that starts with the queue's name, and says whether it is behind and why.
    fn verdict(&self, now: Now) -> String;
}

impl Explain for Backlog {
    fn level(&self) -> Level {
        match self.condition {
            _ if self.keeps_dropping => Level::Bad,
            Condition::CatchingUp { .. } => Level::Warning,
            _ if self.is_behind() => Level::Bad,
            Condition::HoldsDeadLetters => Level::Warning,
            _ => Level::Warning.when(self.is_at_risk()),
        }
    }

    fn oldest(&self) -> String {
        self.age_ms.map_or_else(|| UNKNOWN.to_owned(), format_rounded_ms)
    }

    fn rate(&self, counter: Counter) -> String {
        format_rate(self.rates.map(|rates| rates[counter]))
    }

    fn reason(&self, now: Now) -> String {
        let mut losses = self.format_losses();
        let mut poison = describe_poison(&self.stats);
        let condition = match self.condition {
            Condition::NoLeader => "its group has no leader".to_owned(),
            Condition::Paused => match self.stats.pause.clone().unwrap_or_default() {
                pause if pause.user.is_empty() => format!("it was paused at {}", now.time(pause.at_ms)),
                pause => format!("{} paused it at {}", shorten(&pause.user), now.time(pause.at_ms)),
            },
            Condition::HoldsDeadLetters => {
                format!("it holds {}", Self::dead_letters(&self.stats).counted("dead letter"))
            }
            Condition::Delays => "it delays its messages".to_owned(),
            Condition::ReadsStream => "it reads a stream".to_owned(),
            Condition::Losing { .. } if self.stats.consumers == 0 => "it has no consumer".to_owned(),
            Condition::Losing { .. } | Condition::Dropping => {
                format!("it {}", losses.take().as_deref().unwrap_or("loses messages"))
            }
            Condition::Poisoned => format!("its messages fail: {}", poison.take().unwrap_or_default()),
            Condition::Parked => "it is parked".to_owned(),
            Condition::LinkBlocked => "its link is blocked".to_owned(),
            Condition::LinkPaused => "its link is paused".to_owned(),
            Condition::NoConsumer => "it has no consumer".to_owned(),
            Condition::KeepsUp => "it keeps up".to_owned(),
            Condition::Starting => "a consumer has just attached".to_owned(),
            Condition::DeadEnd => "its messages expire, and then reach no queue".to_owned(),
            Condition::Stuck if self.stats.consumers == 1 => "its only consumer is stuck".to_owned(),
            Condition::Stuck => {
                format!("all {} are stuck", u64::from(self.stats.consumers).counted("consumer"))
            }
            Condition::HoldsOldMessage => "a consumer holds a message and does not ack it".to_owned(),
            Condition::Unserved => "no consumer takes its ready messages".to_owned(),
            Condition::Failing { retried } => {
                format!("its messages fail: {}/s are retried", format_rate(Some(retried)))
            }
            Condition::TooSlow { acked: 0.0, .. } => {
                "its consumers have acknowledged nothing lately".to_owned()
            }
            Condition::TooSlow { acked, routed } => {
                let [acked, routed] = [acked, routed].map(|rate| format_rate(Some(rate)));
                format!("its consumers are too slow: {acked}/s of {routed}/s")
            }
            Condition::CatchingUp { remaining_ms } => {
                format!("it is catching up, and needs about {}", format_rough_duration(remaining_ms))
            }
        };

        let others = poison.into_iter().chain(losses.map(|losses| format!("it {losses}")));
        others.fold(condition, |text, other| format!("{text}, and {other}"))
    }

    fn verdict(&self, now: Now) -> String {
        match (self.is_behind(), self.condition) {
            (false, Condition::Dropping) => format!(" {}.", self.format_losses().unwrap_or_default()),
            (false, _) if !self.drops.is_empty() => format!(" is failing: {}.", self.reason(now)),
            (false, Condition::Parked) if !self.is_at_risk() => {
                " is parked: it has never had a consumer, and does not grow.".to_owned()
            }
            (false, Condition::KeepsUp) => " keeps up.".to_owned(),
            (false, Condition::HoldsDeadLetters) => {
                format!(" holds {}.", Self::dead_letters(&self.stats).counted("dead letter"))
            }
            (false, Condition::Delays) => " delays its messages.".to_owned(),
            (false, Condition::ReadsStream) => " is the position of a consumer in a stream.".to_owned(),
            (false, Condition::NoConsumer) if self.unsettled() == 0 => {
                " is empty, and has no consumer.".to_owned()
            }
            (_, Condition::DeadEnd) | (false, Condition::Losing { .. }) => {
                format!(" is failing: {}.", self.reason(now))
            }
            (false, Condition::TooSlow { .. }) => format!(" is falling behind because {}.", self.reason(now)),
            (false, _) => format!(" is not behind, but {}.", self.reason(now)),
            (true, Condition::Starting) if self.drops.is_empty() => {
                format!(" is {} behind.", format_rough_duration(self.age_ms.unwrap_or_default()))
            }
            (true, Condition::CatchingUp { .. }) => format!(" is behind, but {}.", self.reason(now)),
            (true, _) => format!(" is behind because {}.", self.reason(now)),
        }
    }
}

fn describe_poison(stats: &v1::QueueStats) -> Option<String> {
    let v1::QueueHealth { poison_messages, poison_failures, .. } = stats.health?;
    let times = u64::from(poison_failures).grouped();

    match poison_messages {
        0 => None,
        1 => Some(format!("a poison message has failed {times} times")),
        count => Some(format!("{} have failed up to {times} times", count.counted("poison message"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(age_ms: u64, condition: Condition) -> String {
        let pause = Some(v1::Pause { user: "ops".to_owned(), at_ms: 50_520_000 });
        let health = Some(v1::QueueHealth { queued_dead_letters: 17_950, ..Default::default() });
        let counters = Some(v1::QueueCounters { ready: 17_950, ..Default::default() });
        let stats = v1::QueueStats { consumers: 3, counters, health, pause, ..Default::default() };

        Backlog { age_ms: Some(age_ms), condition, ..Backlog::at(stats, 0) }.verdict(Now(50_700_000))
    }

    #[test]
    fn verdict_says_why_a_queue_is_behind() {
        let verdicts = [
            (Condition::Starting, " is 4 minutes behind."),
            (Condition::Stuck, " is behind because all 3 consumers are stuck."),
            (Condition::Paused, " is behind because ops paused it at 14:02:00."),
            (Condition::Failing { retried: 12.0 }, " is behind because its messages fail: 12/s are retried."),
            (
                Condition::CatchingUp { remaining_ms: 180_000 },
                " is behind, but it is catching up, and needs about 3 minutes.",
            ),
        ];

        for (condition, expected) in verdicts {
            assert_eq!(verdict(240_000, condition), expected);
        }
    }

    #[test]
    fn queue_with_expiring_messages_names_its_missing_consumer() {
        let condition = Condition::Losing { failed: 12.0 };
        let backlog = Backlog {
            condition,
            drops: vec!["expired".to_owned()],
            ..Backlog::at(v1::QueueStats::default(), 0)
        };

        assert_eq!(
            backlog.verdict(Now(0)),
            " is failing: it has no consumer, and it drops messages (expired)."
        );
    }

    #[test]
    fn verdict_warns_before_a_queue_is_behind() {
        let verdicts = [
            (Condition::KeepsUp, " keeps up."),
            (Condition::HoldsDeadLetters, " holds 17,950 dead letters."),
            (Condition::NoConsumer, " is not behind, but it has no consumer."),
            (
                Condition::TooSlow { acked: 30.0, routed: 90.0 },
                " is falling behind because its consumers are too slow: 30/s of 90/s.",
            ),
        ];

        for (condition, expected) in verdicts {
            assert_eq!(verdict(10_000, condition), expected);
        }
    }
}
