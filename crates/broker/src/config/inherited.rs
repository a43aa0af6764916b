//! Marks the settings that a node has found in RabbitMQ's configuration, instead of its own.

/// Only the founders of a cluster introduce an inherited setting. A node that replaces a lost disk also starts empty, but must not
/// change a cluster that has never used RabbitMQ's configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Inherited {
    /// Whether `definitions_file` is inherited.
    pub definitions_file: bool,
    /// Whether `auth.default_user` is inherited.
    pub default_user: bool,
}
