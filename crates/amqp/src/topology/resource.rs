//! A queue or an exchange as error texts name it, and RabbitMQ's errors about one.

use crate::exception::{Exception, ReplyCode};
use quorate_machine::Conflict;
use quorate_topology::{Difference, Form, Setting, SettingValue, ValueKind};
use quorate_types::{HIDDEN_NAME, Reason};
use std::fmt::{self, Display};

/// A queue or an exchange. It is displayed as `queue 'orders' in vhost '/'`.
#[derive(Clone, Copy, Debug)]
pub struct Resource<'a> {
    kind: &'static str,
    name: &'a str,
    virtual_host: &'a str,
}

impl<'a> Resource<'a> {
    /// A queue.
    pub fn queue(name: &'a str, virtual_host: &'a str) -> Self {
        Self { kind: "queue", name, virtual_host }
    }

    /// An exchange.
    pub fn exchange(name: &'a str, virtual_host: &'a str) -> Self {
        Self { kind: "exchange", name, virtual_host }
    }

    /// The name of the queue or exchange.
    pub fn name(self) -> &'a str {
        self.name
    }

    /// The resource does not exist.
    pub fn not_found(self) -> Exception {
        let reason = if self.kind == "exchange" { Reason::TopicNotFound } else { Reason::QueueNotFound };
        ReplyCode::NotFound.because(format_args!("no {self}")).with_reason(reason)
    }

    /// The queue is exclusive to another connection, or the declaration disagrees on whether it is exclusive.
    pub fn locked(self) -> Exception {
        ReplyCode::ResourceLocked.because(format_args!(
            "cannot obtain exclusive access to locked {self}. It could be originally declared on another connection or \
             the exclusive property value does not match that of the original declaration."
        ))
    }

    /// A client tried to create the resource, but its name is [reserved](quorate_topology::is_reserved).
    pub fn reserved(self) -> Exception {
        let Self { kind, name, .. } = self;
        ReplyCode::AccessRefused
            .because(format_args!("{kind} name '{name}' contains reserved prefix 'amq.*'"))
    }

    /// An argument of a declaration or a consumer has an invalid value.
    pub(crate) fn invalid_argument(self, argument: &str, problem: impl Display) -> Exception {
        ReplyCode::PreconditionFailed.because(format_args!("invalid arg '{argument}' for {self}: {problem}"))
    }

    /// A declaration differs from the existing resource. Unless `shows_names` is set, the text hides the names of other exchanges.
    pub fn conflict(self, conflict: &Conflict, shows_names: bool) -> Exception {
        let Conflict::Setting(Difference { setting, received, current }) = conflict else {
            return self.locked();
        };
        let name = match setting.form {
            Form::Field(name) => name.to_owned(),
            _ => setting.argument().unwrap_or_default(),
        };

        let is_hidden = !shows_names && setting.kind == ValueKind::Topic && *current != SettingValue::Unset;
        let current_text =
            if is_hidden { HIDDEN_NAME.to_owned() } else { describe(setting, current, received) };
        ReplyCode::PreconditionFailed.because(format_args!(
            "inequivalent arg '{name}' for {self}: received {} but current is {current_text}",
            describe(setting, received, current)
        ))
    }
}

impl Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} '{}' in vhost '{}'", self.kind, self.name, self.virtual_host)
    }
}

/// RabbitMQ names the type of an argument only if the `other` value is missing.
fn describe(setting: &Setting, value: &SettingValue, other: &SettingValue) -> String {
    let is_field = matches!(setting.form, Form::Field(_));
    let type_name = match value {
        SettingValue::Unset if is_field => return format!("'{}'", setting.default),
        SettingValue::Unset => return "none".to_owned(),
        _ if is_field || *other != SettingValue::Unset => return format!("'{value}'"),
        SettingValue::Flag(_) => "bool",
        SettingValue::Integer(_) => "signedint",
        SettingValue::Text(_) => "longstr",
    };
    format!("the value '{value}' of type '{type_name}'")
}
