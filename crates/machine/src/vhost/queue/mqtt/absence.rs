//! Decides whether a session is *forgotten*: its client has been absent for longer than [`crate::MqttConnect::absence_max`].
//!
//! Such a session keeps its messages. While it is far behind, it misses new ones, so that it cannot fill the disk.

use crate::context::Context;
use crate::rows::RowKey;
use crate::vhost::Queue;
use quorate_types::Millis;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How far the absence of a session's client has progressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Absence {
    /// The client is connected, or may stay away forever.
    #[default]
    NotTimed,
    /// The session is forgotten at this time, unless its client returns.
    Until(Millis),
    Forgotten,
}

impl Queue {
    /// Whether this is a forgotten session that is far behind.
    pub(crate) fn misses_new_messages(&self) -> bool {
        self.misses_when_far_behind() && self.is_far_behind()
    }

    /// Whether this is a forgotten session without a length limit. A limit is an operator's own choice of what the session keeps.
    pub(crate) fn misses_when_far_behind(&self) -> bool {
        self.mqtt.as_ref().is_some_and(|session| session.absence == Absence::Forgotten)
            && !self.config.backlog.is_set()
    }

    /// When the session will be forgotten.
    pub(crate) fn absence_deadline(&self) -> Option<Millis> {
        match self.mqtt.as_ref()?.absence {
            Absence::Until(deadline) if !self.deleting => Some(deadline),
            _ => None,
        }
    }

    /// Counts the absence of a session's client from `now` on. The caller marks the queue as changed.
    pub(crate) fn restart_absence(&mut self, now: Millis) {
        let Some(session) = &mut self.mqtt else { return };
        let allowed = session.absence_max.filter(|_| self.consumers.is_empty());

        session.absence = allowed.map_or(Absence::NotTimed, |time| Absence::Until(now.after(time)));
    }

    /// Moves the deadline back by the length of an outage.
    pub(crate) fn postpone_absence(&mut self, outage: Duration, ctx: &mut Context) {
        if let Some(deadline) = self.absence_deadline() {
            self.set_absence(Absence::Until(deadline.after(outage)), ctx);
        }
    }

    /// Records that the deadline has passed.
    pub(crate) fn mark_forgotten(&mut self, ctx: &mut Context) {
        self.set_absence(Absence::Forgotten, ctx);
    }

    fn set_absence(&mut self, absence: Absence, ctx: &mut Context) {
        if let Some(session) = &mut self.mqtt {
            session.absence = absence;
            ctx.touch(RowKey::Queue(self.id));
        }
    }
}
