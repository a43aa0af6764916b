//! The remedies that change one setting of a queue, and their effects on its messages.

use super::routes::dead_letter_destination;
use crate::view::{Button, Count, Sentence, format_duration};
use crate::visit::Visit;
use quorate_topology::{QueueConfig, Setting, table};
use quorate_types::Permission::Configure;

/// A change that a piece of advice proposes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SettingRemedy {
    /// Makes dead letters of the messages that keep failing.
    SetAside,
    KeepRejected,
    /// A full queue refuses new messages instead of dropping its oldest.
    RefuseWhenFull,
}

impl SettingRemedy {
    pub(crate) fn for_key(key: &str) -> Option<Self> {
        [Self::SetAside, Self::KeepRejected, Self::RefuseWhenFull]
            .into_iter()
            .find(|one| one.setting().key == key)
    }

    pub(crate) fn setting(self) -> &'static Setting {
        match self {
            Self::SetAside => &table::DELIVERY_LIMIT,
            Self::KeepRejected => &table::KEEP_REJECTED,
            Self::RefuseWhenFull => &table::OVERFLOW,
        }
    }

    /// The value that the form proposes.
    pub(crate) fn value(self) -> &'static str {
        match self {
            // The default of a quorum queue.
            Self::SetAside => "20",
            Self::KeepRejected => "true",
            Self::RefuseWhenFull => "reject-publish",
        }
    }

    /// Explains the value. `None` if no other value would help.
    pub(crate) fn hint(self) -> Option<&'static str> {
        (self == Self::SetAside)
            .then_some("How often a message is delivered again. Earlier attempts count too.")
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::SetAside => "Set aside",
            Self::KeepRejected => "Keep them",
            Self::RefuseWhenFull => "Refuse instead",
        }
    }

    pub(crate) fn question(self, queue: &str) -> String {
        match self {
            Self::SetAside => format!("Set aside the messages that keep failing in {queue}?"),
            Self::KeepRejected => format!("Keep the messages that the consumers of {queue} reject?"),
            Self::RefuseWhenFull => format!("Refuse new messages while {queue} is full?"),
        }
    }

    /// Says what will happen to the messages.
    pub(crate) fn consequence(self, visit: &Visit, config: &QueueConfig) -> Sentence {
        match self {
            Self::SetAside => Sentence::from("A message that fails beyond the limit ")
                .then(describe_last_failure(visit, config))
                .text(" If the consumers fail for another reason, such as an outage, this happens to every message."),
            Self::KeepRejected => {
                format!("From now on, a rejected message {} The dropped ones do not return.", describe_keeping(config)).into()
            }
            Self::RefuseWhenFull => "The queue then keeps the messages that it has. A publisher that uses confirms learns of \
                the refusal, and can try again. Without confirms, the new message is lost."
                .into(),
        }
    }

    /// Whether a message that the queue keeps now could end without being processed or kept.
    pub(crate) fn can_delete_messages(self, config: &QueueConfig) -> bool {
        let is_kept = match config.dead_letter_topic {
            Some(_) => config.dead_letter_at_least_once,
            None => config.keeps_dead_letters(),
        };

        self == Self::SetAside && !is_kept
    }

    /// Whether the change would have its effect in this queue.
    pub(super) fn helps(self, config: &QueueConfig) -> bool {
        match self {
            // With a retry type, `basic.nack` does not count towards the limit.
            Self::SetAside => config.max_attempts.is_none() && config.retry_type.is_none(),
            Self::KeepRejected => {
                !config.keep_rejected && config.keeps_dead_letters() && config.dead_letter_topic.is_none()
            }
            Self::RefuseWhenFull => config.backlog.evicts_oldest(),
        }
    }

    /// Opens the form, if the viewer may configure the queue. Only a policy can change the queues of the broker.
    pub(super) fn button(self, visit: &Visit, queue: &str, config: &QueueConfig) -> Option<Button> {
        let url = visit.link_to("/actions/remedy", queue).with("setting", self.setting().key);

        (visit.may(Configure, queue) && !config.queue_type.is_internal())
            .then(|| Button::link(self.label(), url))
    }
}

/// The rest of a sentence about a message whose last attempt has failed.
pub(super) fn describe_last_failure(visit: &Visit, config: &QueueConfig) -> Sentence {
    if config.dead_letter_topic.is_some() {
        let without_route = if config.dead_letter_at_least_once { "waits" } else { "is deleted" };

        return Sentence::from("goes to ")
            .then(dead_letter_destination(visit, config))
            .text(format!(". If no queue takes it there, it {without_route}."));
    }

    if config.keeps_dead_letters() {
        describe_keeping(config).into()
    } else {
        "is deleted, because dead-letter-messages-max is 0.".into()
    }
}

fn describe_keeping(config: &QueueConfig) -> String {
    let limits = &config.dead_letters;

    format!(
        "becomes a dead letter, which you can retry. The queue keeps it for {}, among at most {}.",
        format_duration(limits.age),
        limits.messages_max.counted_exactly("dead letter")
    )
}
