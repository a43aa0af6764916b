//! The columns of the [table](crate::table).

use super::{Problem, SettingError, SettingValue, parse_age};
use crate::{Backoff, is_stream_topic, table};
use quorate_types::{RoutingKey, TopicName};
use serde::{Deserialize, Serialize};

/// One row of the table.
#[derive(Debug, PartialEq, Eq)]
pub struct Setting {
    /// The name in gRPC and in policies. The flag is `--KEY`.
    pub key: &'static str,
    /// An explanation of at most twelve words, without a full stop.
    pub summary: &'static str,
    /// Further sentences. May be empty.
    pub details: &'static str,
    /// The values that it accepts.
    pub kind: ValueKind,
    /// The number that stands for `none`, if the default can be another value.
    pub none: Option<i64>,
    /// The types that have the setting.
    pub types: &'static [ObjectType],
    /// The default, as people type it.
    pub default: &'static str,
    /// The types with another default.
    pub default_of: &'static [(ObjectType, &'static str)],
    /// How an AMQP declaration carries it.
    pub form: Form,
    /// How the value of a policy combines with the object's own. `None` if no policy has this key.
    pub policy: Option<Combine>,
    /// The types for which RabbitMQ 4.2 skips a policy with this key, and takes the next one that matches.
    pub policy_skips: &'static [ObjectType],
    /// When another declaration of the object must have the same value.
    pub compare: Compare,
    /// Whether the value is decided when the object is created.
    pub is_fixed: bool,
    /// Decides the permissions that a user needs to set it.
    pub reach: Reach,
    /// The version of the state machine that has introduced it. At earlier versions its key is unknown.
    pub since: u32,
}

/// The things that a setting affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Only the queue, or the shape of a new topic.
    Object,
    /// It can remove messages of its topic, whatever their routing keys.
    AllMessages,
    /// It decides where the object sends its messages.
    Destination,
}

/// The values of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    /// `true` or `false`.
    Flag,
    /// A number between these two.
    Count(i64, i64),
    /// A size of at least this many bytes.
    Size(i64),
    /// A number of milliseconds between these two.
    Time(i64, i64),
    /// One of these words.
    Choice(&'static [&'static str]),
    /// The name of a topic. The empty name stands for the default exchange.
    Topic,
    /// A routing key.
    RoutingKey,
    /// The name of something else, such as a header.
    Name,
    /// A time with one of RabbitMQ's units, such as `7D`.
    Age,
    /// A [`Backoff`] as text.
    Backoff,
}

/// The place of a setting in an AMQP declaration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// The argument `x-KEY`.
    Argument,
    /// The argument with this name.
    ArgumentNamed(&'static str),
    /// The field of the method with this name.
    Field(&'static str),
    /// Only a policy has the setting.
    Policy,
}

/// The value that applies if both an object and its policy have one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Combine {
    /// The lower limit. A stream follows its policy instead, as in RabbitMQ.
    Lower,
    /// The object's own.
    Own,
    /// The policy's.
    Policy,
}

/// When a repeated declaration is refused for another value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compare {
    /// Also if it has no value, as in RabbitMQ. A standard queue does not need its values repeated.
    Always,
    /// Only if it has a value.
    IfGiven,
    /// Never, because RabbitMQ accepts that.
    Never,
}

/// The types of object that differ in their settings, defaults and policies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectType {
    /// A topic with any kind of routing.
    Topic,
    /// A queue of the type `standard`.
    Standard,
    /// A queue of the type `classic`, or one that the broker has created for a client.
    Classic,
    /// A queue of the type `quorum`.
    Quorum,
    /// A queue of the type `stream`, which is stored as a topic.
    Stream,
}

/// The two parts of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Family {
    /// Topics.
    Topic,
    /// Queues and streams.
    Queue,
}

impl ObjectType {
    /// Every type.
    pub const ALL: [Self; 5] = [Self::Standard, Self::Classic, Self::Quorum, Self::Stream, Self::Topic];

    /// The word by which users choose the type.
    pub fn name(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::Standard => "standard",
            Self::Classic => "classic",
            Self::Quorum => "quorum",
            Self::Stream => "stream",
        }
    }

    /// The part of the table that has its settings.
    pub fn family(self) -> Family {
        if self == Self::Topic { Family::Topic } else { Family::Queue }
    }

    /// The settings of such an object.
    pub fn settings(self) -> impl Iterator<Item = &'static Setting> {
        table::ALL.iter().copied().filter(move |setting| setting.types.contains(&self))
    }
}

impl Family {
    /// The family of the settings of the topic with this name, which may store a stream.
    pub fn of_topic(name: &str) -> Self {
        if is_stream_topic(name) { Self::Queue } else { Self::Topic }
    }

    /// `topic` or `queue`.
    pub fn noun(self) -> &'static str {
        if self == Self::Topic { "topic" } else { "queue" }
    }

    /// The settings that any type of this family has.
    pub fn settings(self) -> impl Iterator<Item = &'static Setting> {
        table::ALL.iter().copied().filter(move |setting| setting.belongs_to(self))
    }

    /// Looks up a setting by its key.
    pub fn setting(self, key: &str) -> Option<&'static Setting> {
        table::ALL.iter().copied().find(|setting| setting.key == key && setting.belongs_to(self))
    }

    /// Checks the key and the value of a setting that an object is to have itself.
    pub(crate) fn check(
        self,
        key: &str,
        value: &SettingValue,
        version: u32,
    ) -> Result<&'static Setting, SettingError> {
        let checked = match self.setting(key).filter(|setting| setting.since <= version) {
            None => Err(Problem::Unknown),
            Some(setting) if setting.form == Form::Policy => Err(Problem::OnlyInPolicies),
            Some(setting) => setting.check(value).map(|()| setting),
        };
        checked.map_err(|problem| self.error(key, problem))
    }
}

impl Setting {
    /// The [version](Self::since) of the settings of the first release.
    pub const SINCE_FIRST: u32 = 1;

    /// The default for a type, as people type it.
    pub fn default_text(&self, object: ObjectType) -> &'static str {
        self.default_of.iter().find(|(other, _)| *other == object).map_or(self.default, |(_, text)| text)
    }

    /// The default for a type. It is unset if the setting is switched off.
    pub fn default_value(&self, object: ObjectType) -> SettingValue {
        self.parse(self.default_text(object)).unwrap_or(SettingValue::Unset)
    }

    /// The name of its argument. `None` if it has another [`Form`].
    pub fn argument(&self) -> Option<String> {
        match self.form {
            Form::Argument => Some(format!("x-{}", self.key)),
            Form::ArgumentNamed(name) => Some(name.to_owned()),
            Form::Field(_) | Form::Policy => None,
        }
    }

    /// Checks that the setting accepts a value.
    pub fn check(&self, value: &SettingValue) -> Result<(), Problem> {
        let allowed = match self.kind {
            _ if *value == SettingValue::Unset => return Ok(()),
            ValueKind::Flag => {
                return matches!(value, SettingValue::Flag(_)).then_some(()).ok_or(Problem::WrongType);
            }
            ValueKind::Count(min, max) | ValueKind::Time(min, max) => min..=max,
            ValueKind::Size(min) => min..=i64::MAX,
            _ => {
                return self
                    .accepts_text(value.as_text().ok_or(Problem::WrongType)?)
                    .then_some(())
                    .ok_or(Problem::Malformed);
            }
        };

        let SettingValue::Integer(number) = *value else { return Err(Problem::WrongType) };
        allowed.contains(&number).then_some(()).ok_or(Problem::OutOfRange(number))
    }

    /// Whether an earlier release may have stored its argument as an annotation.
    pub(crate) fn is_later(&self) -> bool {
        self.since > Self::SINCE_FIRST
    }

    pub(crate) fn has_argument(&self, name: &str) -> bool {
        match self.form {
            Form::Argument => name.strip_prefix("x-") == Some(self.key),
            Form::ArgumentNamed(own) => own == name,
            Form::Field(_) | Form::Policy => false,
        }
    }

    fn belongs_to(&self, family: Family) -> bool {
        self.types.iter().any(|object| object.family() == family)
    }

    fn accepts_text(&self, text: &str) -> bool {
        match self.kind {
            ValueKind::Choice(words) => words.contains(&text),
            ValueKind::Topic => text.is_empty() || TopicName::check(text).is_ok(),
            ValueKind::Name => TopicName::check(text).is_ok(),
            ValueKind::RoutingKey => RoutingKey::check(text).is_ok(),
            ValueKind::Age => parse_age(text).is_some(),
            ValueKind::Backoff => Backoff::parse(text).is_some(),
            ValueKind::Flag | ValueKind::Count(..) | ValueKind::Size(_) | ValueKind::Time(..) => false,
        }
    }
}
