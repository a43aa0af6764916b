//! The evidence for the condition of a queue, and what an operator can do about it.

use super::setting_remedy::SettingRemedy;
use crate::view::{Advice, Button, Count, Now, format_duration, format_rough_duration};
use crate::visit::Visit;
use quorate_client::stats::{Backlog, Condition};
use quorate_client::trace::format_cause;
use quorate_client::v1;
use quorate_topology::{Declaration, QueueConfig};
use quorate_types::Permission::Configure;

/// The figures that support the verdict of a queue: the unacked messages, the waiting ones, and the oldest.
pub(super) fn evidence(backlog: &Backlog, now: Now) -> String {
    let v1::QueueCounters { ready, leased, delayed, .. } = backlog.stats.counters();
    let v1::QueueStats { consumers, oldest_due_ms, .. } = backlog.stats;
    if backlog.condition == Condition::Delays {
        let next = backlog.stats.health.and_then(|health| health.next_release_ms);
        let next = next.map(|at| format!(" The next leaves at {}.", now.time(at))).unwrap_or_default();
        return format!("It holds {}.{next}", backlog.unsettled().counted("message"));
    }

    let (consumers, held) = (u64::from(consumers), leased.counted("message"));
    let (holders, have) =
        (consumers.choose("Its consumer holds", "Its consumers hold"), consumers.choose("has", "have"));
    let held = match backlog.condition {
        _ if leased == 0 => String::new(),
        Condition::Stuck => format!(
            "{holders} {held}, which is the limit, and {have} acknowledged none for at least {}. ",
            format_rough_duration(now.0.saturating_sub(backlog.last_progress_ms))
        ),
        _ => format!("{holders} {held}. "),
    };
    let waiting = match (ready, delayed) {
        (0, 0) => "No message is waiting.".to_owned(),
        (0, _) => format!("{} {} delayed.", delayed.counted("message"), delayed.choose("is", "are")),
        _ => format!("{} {} ready.", ready.counted("message"), ready.choose("is", "are")),
    };
    let oldest = oldest_due_ms.filter(|_| backlog.is_behind() && backlog.condition != Condition::Stuck);
    held + &waiting + &oldest.map(|due| format!(" The oldest is from {}.", now.time(due))).unwrap_or_default()
}

/// The remedies for a queue, best first. `holder` is the connection that holds the most messages, if it is known.
pub(super) fn remedies(
    visit: &Visit,
    backlog: &Backlog,
    declaration: &Declaration,
    holder: Option<&v1::ClientConnection>,
) -> Vec<Advice> {
    let name = &backlog.stats.name;
    let config = &declaration.queue_config();
    let has_one_active = config.kind.has_single_active_consumer();
    let mut remedies = match backlog.condition {
        Condition::Paused => {
            let button = Button::link("Resume", visit.link_to("/actions/resume", name)).primary();
            let advice =
                Advice::new("Resume it.", "Its consumers then receive the ready messages immediately.");
            vec![advice.button(visit.may(Configure, name).then_some(button))]
        }
        Condition::NoConsumer if backlog.unsettled() == 0 => Vec::new(),
        Condition::Losing { .. } if backlog.stats.consumers > 0 => {
            vec![Advice::new(
                "Check the log of its consumers.",
                "They reject the messages, or do not take them in time.",
            )]
        }
        Condition::DeadEnd => {
            vec![Advice::new(
                "Check its dead-letter exchange and routing key.",
                "No other queue is bound there. If this queue should not delay messages, start its consumer.",
            )]
        }
        Condition::NoConsumer | Condition::Losing { .. } => vec![for_missing_consumer(backlog, config)],
        Condition::LinkBlocked | Condition::LinkPaused => vec![for_stopped_link(visit)],
        Condition::Unserved => {
            vec![Advice::new(
                "Start another consumer.",
                "The attached ones have stopped their deliveries, or serve only a part of the queue.",
            )]
        }
        Condition::Stuck => for_stuck_consumers(visit, config, has_one_active, holder),
        Condition::HoldsOldMessage => {
            let explanation = format!(
                "The first message below names the consumer. It is delivered again {}.",
                end_of_lease(config)
            );
            vec![Advice::new("Check whether that consumer is still working on it.", explanation)]
        }
        Condition::Failing { .. } => for_failing_messages(visit, name, declaration),
        Condition::TooSlow { .. } if has_one_active => {
            vec![Advice::new("Make the consumer faster.", "This kind of queue has only one active consumer.")]
        }
        Condition::TooSlow { .. } => {
            vec![Advice::new(
                "Start more consumers.",
                "They share the messages with the running ones, on any node.",
            )]
        }
        Condition::CatchingUp { .. } => {
            vec![Advice::new(
                "No action is needed.",
                "Its consumers acknowledge messages faster than new ones arrive.",
            )]
        }
        Condition::NoLeader
        | Condition::HoldsDeadLetters
        | Condition::Delays
        | Condition::ReadsStream
        | Condition::Parked
        | Condition::Poisoned
        | Condition::Dropping
        | Condition::KeepsUp
        | Condition::Starting => Vec::new(),
    };
    remedies.extend(for_failed_messages(visit, backlog, declaration));
    remedies
}

fn for_failed_messages(visit: &Visit, backlog: &Backlog, declaration: &Declaration) -> Vec<Advice> {
    let name = &backlog.stats.name;
    let has_poison = Backlog::poison_messages(&backlog.stats) > 0;

    let mut remedies = if has_poison { for_failing_messages(visit, name, declaration) } else { Vec::new() };
    remedies.extend(backlog.drops.iter().map(|cause| for_dropped_messages(visit, name, declaration, cause)));

    if let count @ 1.. = Backlog::dead_letters(&backlog.stats) {
        let advice = Advice::new(
            format!("Review its {}.", count.counted("dead letter")),
            outlook_of_dead_letters(&declaration.queue_config()),
        );
        remedies.push(advice.button(Button::link("Review them", visit.link_to("/dead-letters", name))));
    }
    remedies
}

/// `cause` is the code of a cause for which the queue has recently dropped messages.
fn for_dropped_messages(visit: &Visit, name: &str, declaration: &Declaration, cause: &str) -> Advice {
    match cause {
        "rejected" if SettingRemedy::KeepRejected.helps(declaration) => Advice::new(
            "Keep the messages that its consumers reject.",
            "They then become dead letters, which you can look at and retry.",
        )
        .button(SettingRemedy::KeepRejected.button(visit, name, declaration)),
        "over_limit" | "refused" => {
            Advice::new("Make room for new messages.", "Start more consumers, or raise its length limit.")
        }
        "expired" => Advice::new(
            "Keep the messages that expire.",
            "Raise their time to live, or give the queue a dead-letter exchange to which another queue is bound.",
        ),
        "not_taken" | "cycle" => Advice::new(
            "Check the bindings of the exchange to which it sends messages.",
            "A dead letter or a due message is deleted unless another queue is bound there and has room.",
        ),
        "dead_letter_limit" => Advice::new(
            "Retry or discard its dead letters sooner.",
            "It deletes the oldest at dead-letter-age, dead-letter-messages-max or dead-letter-bytes-max.",
        ),
        _ => Advice::new(
            format!("Check whether it still drops messages ({}).", format_cause(cause)),
            "The facts below give the time of the last one. This note stays for ten minutes after it.",
        ),
    }
}

fn outlook_of_dead_letters(config: &QueueConfig) -> &'static str {
    if config.dead_letter_topic.is_some() {
        "A dead letter that waits for a full or missing destination continues by itself. The overview names the destination."
    } else {
        "They wait until you retry or discard them."
    }
}

fn for_stopped_link(visit: &Visit) -> Advice {
    Advice::new("Check its link.", "The link takes no messages until it runs again.")
        .button(Button::link("Open the links", visit.link("/links")))
}

fn for_missing_consumer(backlog: &Backlog, config: &QueueConfig) -> Advice {
    let has_never_had_one = backlog.last_progress_ms == 0;
    let explanation = if has_never_had_one && config.ttl.is_some() && config.dead_letter_topic.is_some() {
        "If this queue only delays messages, start the consumer of the queue to which they expire."
    } else {
        "It receives the waiting messages at once, on any node."
    };

    Advice::new("Start a consumer.", explanation)
}

/// Says when a consumer loses a message that it does not ack.
fn end_of_lease(config: &QueueConfig) -> String {
    match config.consumer_timeout {
        Some(timeout) => format!("after the consumer timeout of {}", format_duration(timeout)),
        None => "when the channel or connection of that consumer closes".to_owned(),
    }
}

fn describe_client(consumer: &v1::ConnectedConsumer) -> String {
    let name = if consumer.client_name.is_empty() { "It" } else { &consumer.client_name };
    let user = if consumer.user.is_empty() { String::new() } else { format!(" as {}", consumer.user) };

    format!("{name} is connected{user} from {}. ", consumer.address)
}

fn for_stuck_consumers(
    visit: &Visit,
    config: &QueueConfig,
    has_one_active: bool,
    holder: Option<&v1::ClientConnection>,
) -> Vec<Advice> {
    let location =
        match holder.and_then(|holder| holder.consumers.iter().max_by_key(|consumer| consumer.outstanding)) {
            Some(holder) => describe_client(holder),
            None => String::new(),
        };
    let restart = Advice::new(
        "Restart the consumer's program.",
        location + "The messages that it holds are then delivered again.",
    );
    let second = (!has_one_active).then(|| {
        Advice::new(
            "Or start another consumer.",
            format!(
                "It receives the ready messages immediately, and the messages of a stuck consumer {}.",
                end_of_lease(config)
            ),
        )
    });
    let close = holder.filter(|_| visit.viewer.is_administrator()).map(|holder| {
        let advice = Advice::new(
            "Or close the connection, if you cannot reach the program.",
            "The messages that it holds become ready again.",
        );
        advice
            .button(Button::link("Close connection", visit.link_to("/actions/close-connection", &holder.id)))
    });
    [Some(restart), second, close].into_iter().flatten().collect()
}

fn for_failing_messages(visit: &Visit, name: &str, declaration: &Declaration) -> Vec<Advice> {
    let look = Advice::new(
        "Look at the messages below.",
        "Messages with many attempts are failing. The consumer's log should say why.",
    );
    let end = if SettingRemedy::SetAside.helps(declaration) {
        let outcome =
            "With a delivery limit, a message that keeps failing becomes a dead letter, which you can retry.";

        Advice::new("Or set them aside.", outcome).button(SettingRemedy::SetAside.button(
            visit,
            name,
            declaration,
        ))
    } else if SettingRemedy::SetAside.is_in_effect(&declaration.queue_config()) {
        Advice::new(
            "Or wait.",
            "At its delivery limit, a message that keeps failing becomes a dead letter, which you can retry.",
        )
    } else {
        Advice::new(
            "Or let the consumer give up.",
            "It can reject a message without requeueing it. The facts below say what happens to a rejected message.",
        )
    };
    vec![look, end]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stuck_consumer_is_timed_from_its_attach_and_not_from_the_oldest_message() {
        let now_ms = 50_700_000;
        let stats = v1::QueueStats {
            consumers: 1,
            counters: Some(v1::QueueCounters { leased: 5, ..Default::default() }),
            credit: 5,
            oldest_due_ms: Some(now_ms - 200_000),
            activity: Some(v1::QueueActivity { last_progress_ms: now_ms - 88_000, ..Default::default() }),
            ..Default::default()
        };

        let text = evidence(&Backlog::at(stats, now_ms), Now(now_ms));

        assert!(text.contains("has acknowledged none for at least 1 minute."), "{text}");
    }
}
