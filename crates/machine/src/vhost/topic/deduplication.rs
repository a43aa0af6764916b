//! The [message IDs](crate::vhost::message_ids) that a topic remembers.

use super::Topic;
use crate::context::Context;
use crate::vhost::Target;
use crate::vhost::message_ids::{MessageIdRecord, MessageIds, Window};
use quorate_types::Millis;

impl Topic {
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

        // A deleted topic is removed only when it has no IDs left, so check it again at the end of the entry.
        if self.is_deleted {
            ctx.changed_topics.insert(self.id);
        }
    }

    /// When the oldest message ID can be removed.
    pub(crate) fn next_message_id_expiry(&self) -> Option<Millis> {
        self.id_window().next_expiry(&self.message_ids)
    }

    fn id_window(&self) -> Window {
        let duration = self.config.message_id_window.filter(|_| !self.is_deleted);

        Window::new(Target::Topic(self.id), duration, self.config.message_ids_max)
    }
}
