//! Removes names that a caller may not see from refusals.

use super::Caller;
use quorate_types::{Reason, Refusal};

/// Rewords a refusal of a publish or of a topic's deletion that names another object, unless the caller may see all names.
pub fn hide_in_refusal(refusal: &mut Refusal, caller: &Caller, vhost: &str) {
    let without_names = match refusal.reason {
        Reason::BacklogFull => {
            "nothing was stored, because the backlog or the dead letters of a queue are at their limit: publish again when it has room, or publish less at a time"
        }
        Reason::TopicInUse => {
            "the topic is a dead-letter or alternate topic: first reconfigure or delete the queue or topic that uses it"
        }
        _ => return,
    };

    if !caller.sees_all_names(vhost) {
        without_names.clone_into(&mut refusal.message);
    }
}
