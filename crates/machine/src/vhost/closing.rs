//! Closing a virtual host, which keeps it empty while it is being deleted.
//!
//! The system group and the group of a virtual host cannot be changed atomically, so deletion uses a *revision*: a counter in
//! the system group that each create request for the virtual host increments. A delete reads the revision `r` and closes the
//! virtual host at `r`. The system group then removes the virtual host only if the revision is still `r`. A create first
//! increments the revision and then opens the virtual host at the new one. A virtual host records the highest revision at
//! which it was closed or opened. It refuses to close at a lower revision, and reopens only at a higher one.
//!
//! So when the system group removes a virtual host at `r`, the virtual host was empty when it closed at `r`, and has not
//! reopened: that needs a revision above `r`, which was never issued. A request that is delayed, retried or abandoned
//! by a crashed node causes at most a refusal, because a later revision supersedes it.

use super::{Queue, Topic, VhostState};
use crate::context::Context;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Entity, OpError, refuse_if};
use crate::rows::RowKey;
use quorate_topology::STANDARD_EXCHANGES;
use serde::{Deserialize, Serialize};

/// Whether a virtual host accepts new topics and queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Closing {
    /// The highest revision at which the virtual host was closed or opened; 0 if neither has happened.
    pub(crate) revision: u64,
    /// The virtual host has no messages, and refuses to create topics and queues.
    pub(crate) is_closed: bool,
}

impl VhostState {
    /// Opens a virtual host that was created.
    ///
    /// A retried or outdated request changes nothing. A virtual host that was closed at this revision stays closed: the
    /// deletion that closed it began after the creation that sent this request, and so takes precedence.
    pub(crate) fn open(&mut self, revision: u64, ctx: &mut Context) -> Reply {
        if revision > self.closing.revision {
            self.closing = Closing { revision, is_closed: false };
            ctx.touch(RowKey::VhostStatus);
        }
        let Closing { revision: deleted, is_closed } = self.closing;
        refuse_if!(is_closed, OpError::DeletedDuringCreation { created: revision, deleted });
        Ok(Answer::Done)
    }

    /// Closes an empty virtual host before it is deleted. It then accepts no new topics or queues.
    ///
    /// Idempotent. If the virtual host was opened at a later revision, the request is outdated and closes nothing.
    pub(crate) fn close(&mut self, revision: u64, ctx: &mut Context) -> Reply {
        self.check_revision(revision)?;
        refuse_if!(self.config.properties.is_protected, OpError::VhostProtected);

        let standard: Vec<_> =
            STANDARD_EXCHANGES.iter().filter_map(|(name, _)| self.topic_names.get(name)).collect();
        let topics = self.topic_names.len() - standard.len();
        let queues = self.queue_names.len();
        refuse_if!(topics > 0 || queues > 0, OpError::VhostNotEmpty { topics, queues });

        self.clear_mqtt_state(ctx);
        for id in standard {
            self.delete_with_unused_sources(id, ctx);
            self.prune(id, ctx);
        }

        // Deleted topics and queues are still being removed. Later ticks finish that, so the refusal is
        // retryable.
        if !self.topics.is_empty() || !self.queues.is_empty() {
            return Err(OpError::VhostCleanupPending);
        }
        self.closing = Closing { revision, is_closed: true };
        ctx.touch(RowKey::VhostStatus);
        Ok(Answer::Done)
    }

    /// Closes a virtual host in which no application has worked yet, before a restore replaces it.
    pub(crate) fn close_for_restore(&mut self, revision: u64, dry_run: bool, ctx: &mut Context) -> Reply {
        self.check_revision(revision)?;
        refuse_if!(self.config.properties.is_protected, OpError::VhostProtected);
        refuse_if!(self.holds_messages() || self.has_processed_messages(), OpError::RestoreTargetInUse);

        if !dry_run {
            self.closing = Closing { revision, is_closed: true };
            ctx.touch(RowKey::VhostStatus);
        }
        Ok(Answer::Done)
    }

    fn check_revision(&self, revision: u64) -> Result<(), OpError> {
        let created = self.closing.revision;
        refuse_if!(revision < created, OpError::CreatedDuringDeletion { created, deleted: revision });
        Ok(())
    }

    /// The highest revision at which the virtual host was closed or opened; 0 if neither has happened.
    pub fn revision(&self) -> u64 {
        self.closing.revision
    }

    /// Whether the virtual host refuses new topics and queues because it is being deleted.
    pub fn is_closed(&self) -> bool {
        self.closing.is_closed
    }

    /// Whether the virtual host was closed for a restore while it had topics.
    pub(crate) fn awaits_restore(&self) -> bool {
        self.is_closed() && !self.topics.is_empty()
    }

    pub(crate) fn holds_messages(&self) -> bool {
        self.topics.values().any(Topic::holds_messages)
    }

    /// Tells a working virtual host whose consumers keep up from a new one. Queues that end with their clients do not
    /// count, because idle workers use them to greet each other.
    pub(crate) fn has_processed_messages(&self) -> bool {
        self.live_queues().any(Queue::has_done_lasting_work)
    }

    /// Refuses to create a topic or queue if the virtual host is closed.
    pub(crate) fn check_open(&self, entity: Entity) -> Result<(), OpError> {
        if self.is_closed() { Err(OpError::VhostClosed(entity)) } else { Ok(()) }
    }
}
