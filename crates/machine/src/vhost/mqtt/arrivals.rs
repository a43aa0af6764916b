//! Lists the new messages of sessions, so that the leader can check their names against the permissions of their users.

use crate::vhost::VhostState;
use crate::vhost::queue::search::clip;
use crate::{MqttUser, PendingRun, Unscreened};
use quorate_types::mqtt::ClientId;
use quorate_types::{QueueId, TopicId};
use std::ops::Range;

/// The positions that a session has filled since the last check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewArrivals {
    /// The queue of the session.
    pub queue: QueueId,
    /// The name of the session.
    pub client_id: ClientId,
    /// The user whose permissions apply.
    pub user: MqttUser,
    /// Some of these may be settled already.
    pub positions: Range<u64>,
    /// `None` if the user could read all names at the last check.
    pub unscreened: Option<Unscreened>,
    /// Whether the session would be at its limit if these messages counted.
    pub may_be_full: bool,
}

impl VhostState {
    /// The sessions that need a check: for messages from the position `first_new` on, or because their user `has_changed`. Takes
    /// time for each session.
    pub fn mqtt_arrivals(
        &self,
        first_new: impl Fn(QueueId) -> u64,
        has_changed: impl Fn(&MqttUser) -> bool,
    ) -> Vec<NewArrivals> {
        let arrivals = self.session_queues(None).filter_map(|queue| {
            let user = queue.mqtt.as_ref()?.user.as_ref()?;
            let unscreened = queue.unscreened();
            let positions = if queue.backlog() > 0 { first_new(queue.id) } else { queue.next_position }
                ..queue.next_position;

            // A limit in bytes is rarely met exactly.
            let excess = queue
                .config
                .backlog
                .exceeded_by(queue.backlog() + 1, queue.backlog_bytes().saturating_mul(2));
            let may_be_full = excess.is_some() && unscreened.is_some_and(|new| new.messages > 0);
            if positions.is_empty() && !may_be_full && !has_changed(user) {
                return None;
            }

            Some(NewArrivals {
                queue: queue.id,
                client_id: ClientId::of_queue(queue.name.as_str())?,
                user: user.clone(),
                positions,
                unscreened,
                may_be_full,
            })
        });
        arrivals.collect()
    }

    /// The first run of unsettled messages at these positions. Its number is its position.
    pub fn first_unsettled(&self, id: QueueId, positions: &Range<u64>) -> Option<PendingRun> {
        let (number, queued) =
            clip(self.queues.get(&id)?.runs_ending_after(positions.start).next()?, positions.start);
        let run = queued.messages();

        positions.contains(&number).then(|| PendingRun {
            number,
            topic: run.topic,
            offset: run.offset,
            count: run.count.min(positions.end - number),
            death: None,
        })
    }

    /// Whether this topic stores the retained messages.
    pub fn is_retained_topic(&self, topic: TopicId) -> bool {
        self.mqtt.retained.topic == Some(topic)
    }
}
