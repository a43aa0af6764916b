//! The messages that a change of settings deletes.

use crate::op::applied::{Answer, Reply};
use crate::op_error::{Entity, OpError};
use serde::{Deserialize, Serialize};

/// How a change of settings treats messages that the new settings no longer retain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigureMode {
    /// Refuse the change with `WOULD_DELETE_MESSAGES` if there are such messages.
    KeepMessages,
    /// Delete the messages.
    AllowDeletion,
    /// Count the messages, and change nothing.
    DryRun,
}

/// The messages that a change of settings deletes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// Number of messages.
    pub messages: u64,
    /// Approximate size of the messages, in bytes.
    pub bytes: u64,
}

impl Deletion {
    pub(crate) fn add(&mut self, messages: u64, bytes: u64) {
        self.messages = self.messages.saturating_add(messages);
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// The reply to a change of settings that deletes these messages.
    pub(crate) fn reply(self, mode: ConfigureMode, of: Entity) -> Reply {
        let Self { messages, bytes } = self;
        if messages > 0 && mode == ConfigureMode::KeepMessages {
            return Err(OpError::WouldDeleteMessages { of, messages, bytes });
        }
        Ok(Answer::Configured(self))
    }
}
