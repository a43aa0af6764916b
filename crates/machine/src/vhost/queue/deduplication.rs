//! The [message IDs](crate::vhost::message_ids) that a queue remembers.

use super::Queue;
use crate::context::Context;
use crate::vhost::Target;
use crate::vhost::message_ids::{MessageIdRecord, MessageIds, Window};
use quorate_types::Millis;

impl Queue {
    /// The IDs of recently published messages.
    pub(crate) fn message_ids(&self) -> &MessageIds {
        &self.message_ids
    }

    /// Records the ID of a stored message.
    pub(crate) fn remember_message_id(&mut self, record: MessageIdRecord, ctx: &mut Context) {
        self.id_window().remember(&mut self.message_ids, record, ctx);
    }

    /// Removes expired message IDs, within the entry's budget.
    pub(crate) fn expire_message_ids(&mut self, ctx: &mut Context) {
        self.id_window().expire(&mut self.message_ids, ctx);
    }

    /// When the oldest message ID can be removed.
    pub(crate) fn next_message_id_expiry(&self) -> Option<Millis> {
        self.id_window().next_expiry(&self.message_ids)
    }

    fn id_window(&self) -> Window {
        Window::new(Target::Queue(self.id), self.config.message_id_window, self.config.message_ids_max)
    }
}
