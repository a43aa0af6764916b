//! A queue or an exchange as error texts name it, and RabbitMQ's errors about one.

use crate::exception::{Exception, ReplyCode};
use quorate_types::Reason;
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

    /// A policy, whose keys are checked like arguments.
    pub(super) fn policy(name: &'a str, virtual_host: &'a str) -> Self {
        Self { kind: "policy", name, virtual_host }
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

    /// A client tried to create the resource, but its name is [reserved](super::is_reserved).
    pub fn reserved(self) -> Exception {
        let Self { kind, name, .. } = self;
        ReplyCode::AccessRefused
            .because(format_args!("{kind} name '{name}' contains reserved prefix 'amq.*'"))
    }

    /// An argument of a declaration or a consumer has an invalid value.
    pub(crate) fn invalid_argument(self, argument: &str, problem: impl Display) -> Exception {
        ReplyCode::PreconditionFailed.because(format_args!("invalid arg '{argument}' for {self}: {problem}"))
    }

    /// Checks that a flag or the type in a declaration equals that of the existing resource.
    pub(super) fn check_equal<T: PartialEq + Display>(
        self,
        field: &str,
        received: T,
        current: T,
    ) -> Result<(), Exception> {
        if received == current {
            return Ok(());
        }

        Err(self.inequivalent(field, format_args!("'{received}'"), format_args!("'{current}'")))
    }

    pub(super) fn inequivalent(
        self,
        field: &str,
        received: impl Display,
        current: impl Display,
    ) -> Exception {
        ReplyCode::PreconditionFailed.because(format_args!(
            "inequivalent arg '{field}' for {self}: received {received} but current is {current}"
        ))
    }
}

impl Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} '{}' in vhost '{}'", self.kind, self.name, self.virtual_host)
    }
}
