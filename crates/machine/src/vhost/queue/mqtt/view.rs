//! Describes an MQTT session: to operators, and to the leader, which checks new messages against the permissions of its user.

use crate::vhost::mqtt::Wills;
use crate::vhost::queue::search::clip;
use crate::vhost::{Consumer, Consumers, Queue};
use crate::{MqttSessionView, MqttUser, NewArrivals, PendingRun};
use quorate_types::QueueId;
use quorate_types::mqtt::ClientId;
use std::ops::Range;
use std::time::Duration;

impl Queue {
    /// The consumer through which the client of a session is connected.
    pub(crate) fn connection<'a>(&self, consumers: &'a Consumers) -> Option<&'a Consumer> {
        consumers.get(self.consumers.first()?)
    }

    /// `None` if this is not the queue of a session.
    pub(crate) fn view_session(&self, consumers: &Consumers, wills: &Wills) -> Option<MqttSessionView> {
        let session = self.mqtt.as_ref()?;
        let lifetime = self.config.lifetime;
        let will = session.will.and_then(|number| wills.get(number));

        Some(MqttSessionView {
            client_id: ClientId::of_queue(self.name.as_str())?,
            user: session.user.clone(),
            node: self.connection(consumers).map(|consumer| consumer.node),
            since: session.since,
            expiry: if lifetime.delete_when_unused { Some(Duration::ZERO) } else { lifetime.expires_after },
            expires_at: self.expires_at,
            subscriptions: session.filters.current_count() as u64,
            waiting: self.counters.ready + self.counters.delayed,
            unacked: self.counters.leased,
            missed: session.missed,
            losses: self.activity.losses.clone(),
            will_topic: will.map(|stored| stored.will.topic.clone()),
        })
    }

    /// Whether this is a session that has missed messages, and is still full or far behind.
    pub(crate) fn is_missing_messages(&self) -> bool {
        if self.mqtt.as_ref().is_none_or(|session| session.missed == 0) {
            return false;
        }

        // A limit in bytes is rarely met exactly.
        let excess = self
            .config
            .backlog
            .exceeded_by(self.counted_messages() + 1, self.counted_bytes().saturating_mul(2));

        excess.is_some() || (!self.consumers.is_empty() && self.skips_qos_0())
    }

    /// `None` if the session needs no check. See [`crate::VhostState::mqtt_arrivals`].
    pub(crate) fn new_arrivals(
        &self,
        first_new: impl Fn(QueueId) -> u64,
        has_changed: impl Fn(&MqttUser) -> bool,
    ) -> Option<NewArrivals> {
        let user = self.mqtt.as_ref()?.user.as_ref()?;
        let unscreened = self.unscreened();
        let first = if self.backlog() > 0 { first_new(self.id) } else { self.next_position };
        let positions = first..self.next_position;

        // A limit in bytes is rarely met exactly.
        let excess =
            self.config.backlog.exceeded_by(self.backlog() + 1, self.backlog_bytes().saturating_mul(2));
        let may_be_full = excess.is_some() && unscreened.is_some_and(|new| new.messages > 0);
        if positions.is_empty() && !may_be_full && !has_changed(user) {
            return None;
        }

        Some(NewArrivals {
            queue: self.id,
            client_id: ClientId::of_queue(self.name.as_str())?,
            user: user.clone(),
            positions,
            unscreened,
            may_be_full,
        })
    }

    /// The first run of unsettled messages at these positions. Its number is its position.
    pub(crate) fn first_unsettled_in(&self, positions: &Range<u64>) -> Option<PendingRun> {
        let (number, queued) = clip(self.runs_ending_after(positions.start).next()?, positions.start);
        let run = queued.messages();

        positions.contains(&number).then(|| PendingRun {
            number,
            topic: run.topic,
            offset: run.offset,
            count: run.count.min(positions.end - number),
            death: None,
        })
    }
}
