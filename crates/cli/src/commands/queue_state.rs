//! Puts the [`Condition`] of a queue into the few words that `top`, `queue list` and `queue describe` show.

use crate::output::counted;
use quorate_client::stats::{Backlog, Condition};
use quorate_client::v1;
use quorate_node::SystemClock;
use quorate_types::Clock;

/// Such as `keeps up`, or `no consumer, behind`.
pub(super) fn format_state(backlog: &Backlog) -> String {
    let cause = match backlog.condition {
        Condition::NoLeader if backlog.stats.pause.is_some() => "no leader, paused",
        Condition::NoLeader => "no leader",
        Condition::Paused => "paused",
        Condition::HoldsDeadLetters => "holds dead letters",
        Condition::Delays => "delays messages",
        Condition::DeadEnd => "expired messages reach no queue",
        Condition::ReadsStream => "reads a stream",
        Condition::Losing { .. } if backlog.stats.consumers == 0 => "no consumer",
        Condition::Losing { .. } | Condition::Dropping => "",
        Condition::Parked => "parked",
        Condition::LinkBlocked => "link blocked",
        Condition::LinkPaused => "link paused",
        Condition::NoConsumer => "no consumer",
        Condition::Starting => "just attached",
        Condition::KeepsUp => "keeps up",
        Condition::Stuck => "stuck",
        Condition::HoldsOldMessage => "old message held",
        Condition::Unserved => "not served",
        Condition::Failing { .. } | Condition::Poisoned => "failing",
        Condition::TooSlow { .. } if backlog.is_behind() => "too slow",
        Condition::TooSlow { .. } => "falling behind",
        Condition::CatchingUp { .. } => "catching up",
    };

    let losses = backlog.format_losses().unwrap_or_default();
    let poison = match Backlog::poison_messages(&backlog.stats) {
        0 => String::new(),
        count => counted(count, "poison message"),
    };
    let parts = [cause, if backlog.is_behind() { "behind" } else { "" }, &poison, &losses];

    Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join(", ")
}

/// The state of a queue by the clock of this machine.
pub(super) fn current_state(queue: &v1::Queue) -> String {
    format_state(&Backlog::at(queue.stats().clone(), SystemClock.now().get()))
}
