//! The remedies that change one setting of a queue, so that it keeps failed messages as dead letters.
//!
//! They are offered only for a queue that keeps its own dead letters. Behind a dead-letter exchange, the fate of a message depends
//! on other queues, and no form could promise it.

use crate::view::{Button, Count, format_duration};
use crate::visit::Visit;
use quorate_topology::{QueueConfig, Setting, table};
use quorate_types::Permission::Configure;
use quorate_types::units::format_rounded_size;

/// A change that a piece of advice proposes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SettingRemedy {
    /// Makes dead letters of the messages that keep failing.
    SetAside,
    KeepRejected,
}

impl SettingRemedy {
    pub(crate) fn for_key(key: &str) -> Option<Self> {
        [Self::SetAside, Self::KeepRejected].into_iter().find(|one| one.setting().key == key)
    }

    pub(crate) fn setting(self) -> &'static Setting {
        match self {
            Self::SetAside => table::DELIVERY_LIMIT,
            Self::KeepRejected => table::KEEP_REJECTED,
        }
    }

    /// The value that the form proposes.
    pub(crate) fn value(self) -> &'static str {
        match self {
            // The default of a quorum queue.
            Self::SetAside => "20",
            Self::KeepRejected => "true",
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
        }
    }

    pub(crate) fn question(self, queue: &str) -> String {
        match self {
            Self::SetAside => format!("Set aside the messages that keep failing in {queue}?"),
            Self::KeepRejected => format!("Keep the messages that the consumers of {queue} reject?"),
        }
    }

    /// Says what will happen to the messages.
    pub(crate) fn consequence(self, config: &QueueConfig) -> String {
        let limits = &config.dead_letters;
        let keeping = format!(
            "becomes a dead letter, which you can retry. The queue keeps it for {}. Beyond {} or {}, it deletes the oldest.",
            format_duration(limits.age),
            limits.messages_max.counted_exactly("dead letter"),
            format_rounded_size(limits.bytes_max)
        );

        match self {
            Self::SetAside => format!(
                "A message that fails beyond the limit {keeping} If the consumers fail for another reason, such as an outage, \
                 this happens to every message."
            ),
            Self::KeepRejected => {
                format!("From now on, a rejected message {keeping} The dropped ones do not return.")
            }
        }
    }

    /// Whether the change would have its [consequence](Self::consequence) in this queue.
    pub(crate) fn helps(self, config: &QueueConfig) -> bool {
        let is_needed = match self {
            // With a retry type, `basic.nack` does not count towards the limit.
            Self::SetAside => config.max_attempts.is_none() && config.retry_type.is_none(),
            Self::KeepRejected => !config.keep_rejected,
        };

        is_needed && config.keeps_dead_letters() && config.dead_letter_topic.is_none()
    }

    /// Opens the form, if the viewer may configure the queue. Only a policy can change the queues of the broker.
    pub(super) fn button(self, visit: &Visit, queue: &str, config: &QueueConfig) -> Option<Button> {
        let url = visit.link_to("/actions/remedy", queue).with("setting", self.setting().key);

        (visit.may(Configure, queue) && !config.queue_type.is_internal())
            .then(|| Button::link(self.label(), url))
    }
}
