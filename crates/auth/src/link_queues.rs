//! Decides whether a new queue gets the privilege that the name of a [collecting queue](is_collecting_queue) gives.
//!
//! Most operator policies do not remove the messages that a link has collected. Any client can choose such a name, so the queue
//! records whether its creator may have that privilege.

use super::Caller;
use super::Requirement::OnAllNames;
use quorate_machine::{Declare, Entity};
use quorate_topology::is_collecting_queue;
use quorate_types::Permission::Administer;

impl Caller {
    /// Records that the caller is a link, which collects its messages in the queue with this name.
    pub fn set_link_queue(&self, queue: String) {
        if let Some(identity) = self.as_user() {
            identity.link_queue.get_or_init(|| queue);
        }
    }

    /// Marks the declaration of a collecting queue as untrusted, unless the caller is the link of that queue, or administers the
    /// virtual host. A link also declares its source and destination, but a tenant can choose their names.
    pub fn mark_if_untrusted(&self, vhost: &str, declare: &mut Declare) {
        let Entity::Queue(name) = &declare.object else { return };
        if !is_collecting_queue(name.as_str()) {
            return;
        }

        let link_queue = self.as_user().and_then(|identity| identity.link_queue.get());
        let is_own = link_queue.is_some_and(|queue| queue == name.as_str());
        if !is_own && !self.may(OnAllNames(Administer, vhost)) {
            declare.declaration.mark_untrusted();
        }
    }
}
