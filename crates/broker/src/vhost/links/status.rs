//! The state and the counters of running links. They are only in the memory of the group's leader.

use parking_lot::Mutex;
use quorate_machine::{KeyHash, Link, LinkKey};
use quorate_types::{Clock, GroupId, Millis, NodeId, Reason, VhostName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A remote server chooses a part of a reason, so its length is limited.
const REASON_BYTES_MAX: usize = 600;

/// The activity of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkState {
    /// The link is connecting.
    #[default]
    Starting,
    /// The link moves each message that arrives.
    Running,
    /// The link consumes only on demand, and its destination needs no message now.
    Waiting,
    /// The link fails repeatedly, and keeps trying.
    Blocked,
    /// The link is stopped until it is resumed.
    Paused,
    /// The link has moved all the messages that it should.
    Finished,
}

/// The state of a link, and its counters since the current leader started it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkStatus {
    /// The current activity.
    pub state: LinkState,
    /// Why the link is blocked. Empty in other states.
    pub reason: String,
    /// The code of that reason, if Quorate has refused something.
    pub code: Option<Reason>,
    /// When the state began.
    pub since: Millis,
    /// The node that runs the link.
    pub node: NodeId,
    /// Number of messages that the destination has confirmed.
    pub moved: u64,
    /// Number of these messages that the destination's exchange has routed to no queue.
    pub discarded: u64,
    /// Number of failed attempts.
    pub failures: u64,
    /// Number of messages that the link holds.
    pub pending: u64,
    /// Number of messages until the link deletes itself.
    pub remaining: Option<u64>,
    /// Describes a link that has no row of its own.
    pub labels: BTreeMap<String, String>,
    /// The source and the destination, which remain known after the row is deleted.
    pub ends: LinkEnds,
    /// The row for which the link runs. `None` once it has stopped.
    pub runs_for: Option<LinkVersion>,
    /// The row for which the link has bound its own queue, or has tried to.
    pub prepared_for: Option<LinkVersion>,
    /// Number of messages in the link's own queue while it is paused.
    pub collected: u64,
}

/// Identifies the row of a link with its whole content, without revealing a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkVersion {
    pub(crate) key: LinkKey,
    content: KeyHash,
}

/// The source and the destination of a link, without secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkEnds {
    /// Describes the source for people.
    pub source: String,
    /// Describes the destination for people.
    pub destination: String,
    /// The queue that the link consumes, if that is in the link's own virtual host.
    pub local_queue: Option<String>,
}

/// The status of a link, with its name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkReport {
    /// The link.
    pub key: LinkKey,
    /// Its status.
    pub status: LinkStatus,
}

/// Records the status of one link. The status is listed until the last clone is dropped.
#[derive(Clone)]
pub struct LinkMonitor(pub(super) Arc<Monitored>);

pub(super) struct Monitored {
    pub(super) vhost: VhostName,
    pub(super) group: GroupId,
    pub(super) key: LinkKey,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) status: Mutex<LinkStatus>,
}

impl LinkVersion {
    /// The version of a row. Every change of the row results in another one.
    pub fn of(row: &Link) -> Self {
        Self { key: row.key.clone(), content: KeyHash::of(&serde_json::to_vec(row).unwrap_or_default()) }
    }
}

impl LinkState {
    /// The state in lower case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Blocked => "blocked",
            Self::Paused => "paused",
            Self::Finished => "finished",
        }
    }
}

impl LinkMonitor {
    /// The current state.
    pub fn state(&self) -> LinkState {
        self.0.status.lock().state
    }

    /// Number of messages that the link holds.
    pub fn pending(&self) -> u64 {
        self.0.status.lock().pending
    }

    /// Changes the counters.
    pub fn update(&self, change: impl FnOnce(&mut LinkStatus)) {
        change(&mut self.0.status.lock());
    }

    /// Records that the link works.
    pub fn set_running(&self) {
        self.set_state(LinkState::Running);
    }

    /// Records a state that has no reason.
    pub fn set_state(&self, state: LinkState) {
        let Monitored { vhost, key, .. } = &*self.0;

        if self.change(state, String::new(), None) == Some(LinkState::Blocked) && state == LinkState::Running
        {
            tracing::info!(%vhost, link = %key, "a link is no longer blocked");
        }
    }

    /// Records why the link cannot work. The reason must contain no secret.
    pub fn set_blocked(&self, reason: impl Into<String>) {
        self.set_refused(reason, None);
    }

    /// Like [`Self::set_blocked`], with the code of a refusal. Only the first reason is logged, until the link works again.
    pub fn set_refused(&self, reason: impl Into<String>, code: Option<Reason>) {
        let Monitored { vhost, key, .. } = &*self.0;
        let mut reason = reason.into().replace(char::is_control, " ");
        reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));

        if self.change(LinkState::Blocked, reason.clone(), code).is_some() {
            tracing::warn!(%vhost, link = %key, reason, "a link is blocked");
        }
    }

    /// Returns the former state if it differs.
    fn change(&self, state: LinkState, reason: String, code: Option<Reason>) -> Option<LinkState> {
        let mut status = self.0.status.lock();
        status.reason = reason;
        status.code = code;

        let former = Some(std::mem::replace(&mut status.state, state)).filter(|former| *former != state)?;
        status.since = self.0.clock.now();
        Some(former)
    }
}
