//! Describes settings as text. The options of the command line and the forms of the dashboard are built from these
//! descriptions.

use std::fmt::Display;
use std::str::FromStr;

/// The value that switches a setting off.
const NONE: &str = "none";

/// A set of changes whose settings can be listed, and given as text.
pub trait SettingTable: Default + 'static {
    /// Holds the current values of all settings.
    type Config;

    /// All settings, in the order in which they are shown.
    const ALL: &'static [Setting<Self>];
}

/// One setting of a topic or a queue.
#[derive(Debug)]
pub struct Setting<S: SettingTable> {
    /// The name of the option on the command line, without `--`.
    pub option: &'static str,
    /// The name of the field in a form.
    pub label: &'static str,
    /// An explanation of at most twelve words, without a full stop.
    pub summary: &'static str,
    /// Further sentences. May be empty.
    pub details: &'static str,
    /// The values that the setting accepts.
    pub form: ValueForm,
    /// The value that a new topic or queue gets if none is given.
    pub initial: &'static str,
    /// Returns `None` if the setting is switched off.
    pub(super) format: fn(&S::Config) -> Option<String>,
    pub(super) parse: for<'a> fn(&'a mut S, &str) -> Result<&'a mut S, String>,
}

/// The values that a [`Setting`] accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueForm {
    /// `true` or `false`.
    Boolean,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// Other text, with a placeholder such as `DURATION`.
    Text(&'static str),
}

impl<S: SettingTable> Setting<S> {
    /// Formats the current value, in a form that [`Self::set`] accepts.
    pub fn value_in(&self, config: &S::Config) -> String {
        (self.format)(config).unwrap_or_else(|| NONE.to_owned())
    }

    /// Parses a value, and adds it to `changes`.
    ///
    /// # Errors
    /// A message for the user who typed the text.
    pub fn set(&self, changes: &mut S, text: &str) -> Result<(), String> {
        (self.parse)(changes, text).map(|_| ())
    }
}

pub(super) fn parse_value<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error: T::Err| error.to_string())
}

pub(super) fn or_none<'a, T>(
    text: &'a str,
    parse: impl Fn(&'a str) -> Result<T, String>,
) -> Result<Option<T>, String> {
    (text != NONE).then(|| parse(text)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::syntax::parse_backoff;
    use crate::{QueueSettings, TopicSettings, v1};

    fn read_back<S: SettingTable>(config: &S::Config) -> S {
        let mut settings = S::default();
        for setting in S::ALL {
            setting.set(&mut settings, setting.initial).unwrap();
            setting.set(&mut settings, &setting.value_in(config)).unwrap();
        }
        settings
    }

    #[test]
    fn every_shown_value_can_be_read_back() {
        let topic = v1::TopicConfig {
            retention_ms: Some(90_061_500),
            retention_bytes: Some(1_500),
            compacted: true,
            ..Default::default()
        };
        assert_eq!(v1::TopicConfig::from(read_back::<TopicSettings>(&topic)), topic);

        let queue = v1::QueueConfig {
            lease_timeout_ms: Some(1_800_000),
            isolate_last_attempt: Some(false),
            max_attempts: Some(5),
            backoff: Some(parse_backoff("exponential:100ms:1m").unwrap()),
            dead_letter_topic: "failed".to_owned(),
            dead_letter_routing_key: Some("retry".to_owned()),
            ttl_ms: Some(5_000),
            dead_letters: Some(v1::DeadLetterLimits {
                age_ms: Some(1),
                messages_max: Some(0),
                bytes_max: Some(1 << 30),
                keeps_all: true,
            }),
            backlog: Some(v1::BacklogLimit {
                messages_max: Some(7),
                bytes_max: None,
                when_full: v1::WhenFull::DropOldest.into(),
                excludes_leased: true,
            }),
            delete_when_unused: true,
            expires_after_ms: Some(90_000),
            ..Default::default()
        };
        assert_eq!(v1::QueueConfig::from(read_back::<QueueSettings>(&queue)), queue);
    }
}
