//! The remedies that change the settings of a queue, so that it keeps failed messages as dead letters.
//!
//! A remedy is offered only if the resulting settings lose no such message. A policy can prevent that.

use crate::view::{Button, Count, format_duration};
use crate::visit::Visit;
use quorate_topology::{DeadLetterLimits, Declaration, Family, QueueConfig, Setting, Settings, table};
use quorate_types::Permission::Configure;
use quorate_types::units::format_rounded_size;

/// The delivery limit that is proposed for a queue without one. It is the default of a quorum queue.
const FIRST_LIMIT: u32 = 20;
/// The same for a queue that has a limit. A poison message reaches it with its next failure.
const LOWER_LIMIT: u32 = 5;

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
    pub(crate) fn value(self, config: &QueueConfig) -> String {
        match (self, config.max_attempts) {
            (Self::SetAside, None) => FIRST_LIMIT.to_string(),
            (Self::SetAside, Some(attempts)) => attempts.saturating_sub(1).min(LOWER_LIMIT).to_string(),
            (Self::KeepRejected, _) => "true".to_owned(),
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
        let keeping = describe_keeping(config);

        match self {
            Self::SetAside => format!(
                "A message that fails beyond the limit {keeping} If a consumer crashes on a message, the others that it has prefetched \
                 fail too, and can be set aside with it. If the consumers fail for another reason, such as an outage, this happens \
                 to every message."
            ),
            Self::KeepRejected => {
                format!("From now on, a rejected message {keeping} The dropped ones do not return.")
            }
        }
    }

    /// Says why a remedy also changes the setting `key`.
    pub(crate) fn explain(key: &str) -> &'static str {
        let explanations = [
            (
                table::DEAD_LETTER_STRATEGY,
                "Every dead letter then waits until a queue takes it. Too many waiting ones stop the publishers.",
            ),
            (
                table::OVERFLOW,
                "at-least-once needs this. At a length limit, the queue then refuses new messages, and keeps the oldest.",
            ),
            (table::DEAD_LETTER_MESSAGES_MAX, "The queue has kept no dead letters so far."),
            (table::BACKOFF, "It keeps the delays between the attempts."),
        ];
        let found = explanations.into_iter().find(|(setting, _)| setting.key == key);

        found.map_or("With a delayed-retry-type, a nack would not count towards the limit.", |(_, text)| text)
    }

    /// The settings that give the remedy its [consequence](Self::consequence), with `value` for its own.
    ///
    /// # Errors
    /// If the value is invalid, or a message could still be lost.
    pub(crate) fn changes(self, declaration: &Declaration, value: &str) -> Result<Settings, String> {
        let setting = self.setting();
        let mut changes = match self {
            Self::SetAside => prerequisites_of_limit(&declaration.queue_config()),
            Self::KeepRejected => Settings::new(),
        };
        changes
            .insert(setting.key, setting.parse(value).map_err(|error| format!("{}: {error}", setting.key))?);

        let changed = declaration.changed_by(Family::Queue, &changes).map_err(|error| error.to_string())?;
        if !self.is_in_effect(&changed.queue_config()) {
            return Err(format!(
                "with {} {value}, the queue would not keep the failed messages",
                setting.key
            ));
        }
        Ok(changes)
    }

    /// Whether the proposed value would change the queue, and have its [consequence](Self::consequence).
    pub(crate) fn helps(self, declaration: &Declaration) -> bool {
        let config = declaration.queue_config();
        let changes = self.changes(declaration, &self.value(&config)).ok();
        let changed = changes.and_then(|changes| declaration.changed_by(Family::Queue, &changes).ok());

        changed.is_some_and(|changed| changed.queue_config() != config)
    }

    /// Whether a queue with this configuration keeps the messages that the remedy is about.
    pub(super) fn is_in_effect(self, config: &QueueConfig) -> bool {
        let has_exchange = config.dead_letter_topic.is_some();

        match self {
            Self::SetAside => {
                let is_kept =
                    if has_exchange { config.dead_letter_at_least_once } else { config.keeps_dead_letters() };
                config.max_attempts.is_some() && config.retry_type.is_none() && is_kept
            }
            Self::KeepRejected => config.keep_rejected && config.keeps_dead_letters() && !has_exchange,
        }
    }

    /// Opens the form, if the viewer may configure the queue. Only a policy can change the queues of the broker.
    pub(super) fn button(self, visit: &Visit, queue: &str, declaration: &Declaration) -> Option<Button> {
        let url = visit.link_to("/actions/remedy", queue).with("setting", self.setting().key);

        (visit.may(Configure, queue) && !declaration.queue_type().is_internal())
            .then(|| Button::link(self.label(), url))
    }
}

/// The changes without which a delivery limit would miss a failing message, or could lose it.
fn prerequisites_of_limit(config: &QueueConfig) -> Settings {
    let mut changes = Settings::new();

    if config.retry_type.is_some() {
        let retries = [table::DELAYED_RETRY_TYPE, table::DELAYED_RETRY_MIN, table::DELAYED_RETRY_MAX];
        changes = retries.into_iter().fold(changes, Settings::reset).backoff(config.backoff);
    }
    if config.dead_letter_topic.is_some() && !config.dead_letter_at_least_once {
        changes = changes.dead_letter_strategy("at-least-once").overflow("reject-publish");
    }
    if config.dead_letter_topic.is_none() && !config.keeps_dead_letters() {
        changes = changes.reset(table::DEAD_LETTER_MESSAGES_MAX);
    }
    changes
}

/// The rest of a sentence about a message that becomes a dead letter.
fn describe_keeping(config: &QueueConfig) -> String {
    if let Some(exchange) = &config.dead_letter_topic {
        return format!(
            "goes to the dead-letter exchange {exchange}, and waits here until a queue takes it there."
        );
    }

    let limits = if config.keeps_dead_letters() { config.dead_letters } else { DeadLetterLimits::default() };
    format!(
        "becomes a dead letter, which you can retry. The queue keeps it for {}. Beyond {} or {}, it deletes the oldest.",
        format_duration(limits.age),
        limits.messages_max.counted_exactly("dead letter"),
        format_rounded_size(limits.bytes_max)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_can_be_set_aside_in_every_queue_without_a_policy() {
        let extras = [
            Settings::new(),
            Settings::new().dead_letter_exchange("failed"),
            Settings::new().dead_letter_exchange("failed").max_length(10),
            Settings::new().dead_letter_messages_max(0),
            Settings::new().delivery_limit(100),
            Settings::new().delayed_retry_type("all").delayed_retry_min(std::time::Duration::from_secs(1)),
        ];

        for queue_type in ["standard", "classic", "quorum"] {
            for extra in &extras {
                let declaration = Declaration::new(extra).or_type(queue_type);
                assert!(SettingRemedy::SetAside.helps(&declaration), "{declaration:?}");
            }
        }
    }

    #[test]
    fn ineffective_limit_is_refused() {
        assert!(SettingRemedy::SetAside.changes(&Declaration::NONE, "-1").is_err());
    }
}
