//! The state of MQTT: sessions, shared subscriptions, wills and retained messages.
//!
//! An *MQTT session* is a queue with a [`Session`]. A *shared subscription* is a queue that exists while a session has its
//! filter. Both are bound to `amq.topic`, so their messages are routed, leased and stored like all others.

mod arrivals;
mod filters;
mod lag;
mod query;
mod retained;
mod retained_index;
mod rows;
mod session;
mod shares;
mod unknown_ids;
mod usage;
mod wills;

pub use arrivals::NewArrivals;
pub(crate) use filters::SessionFilter;
pub(crate) use lag::Milestones;
pub use query::{MqttFilters, MqttMatch, MqttSessionView, MqttStats, RetainedView};
pub(crate) use retained_index::{Author, RetainedMessage};
pub(crate) use session::Session;
pub use session::{SESSION_PACKET_IDS, session_packet_id};
pub use unknown_ids::UnknownIds;
pub use usage::DeviceUsage;
pub(crate) use usage::name_of;
pub use wills::DueWill;
pub(crate) use wills::StoredWill;

use super::VhostState;
use crate::context::Context;
use crate::op::ConsumerMode;
use crate::rows::RowKey;
use quorate_types::QueueId;
use retained_index::RetainedIndex;
use shares::Shares;

use wills::Wills;

/// The state of MQTT that is not part of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MqttState {
    pub(crate) wills: Wills,
    pub(crate) retained: RetainedIndex,
    pub(crate) shares: Shares,
}

impl VhostState {
    /// Ends the session of a queue that is being deleted. Its will becomes due, and it leaves its shared subscriptions.
    pub(super) fn end_mqtt_session(&mut self, id: QueueId, ctx: &mut Context) {
        let Some(session) = self.queues.get_mut(&id).and_then(|queue| queue.mqtt.take()) else { return };

        if let Some(number) = session.will {
            self.mqtt.wills.make_due(number, ctx.now, ctx);
        }

        for (number, stored) in session.filters.iter() {
            ctx.touch(RowKey::MqttFilter(id, number));
            self.leave_share(stored, ctx);
        }
    }

    /// If the filter is shared, counts one member less, and deletes the shared subscription with its last member.
    pub(crate) fn leave_share(&mut self, stored: &SessionFilter, ctx: &mut Context) {
        let Some(name) = self.mqtt.shares.leave(stored) else { return };

        if let Some(share) = self.find_queue(name.as_str()) {
            ctx.count_steps(share.deletion_steps());
            self.start_queue_deletion(share.id, ctx);
        }
    }

    /// Ends all connections, because a backup contains none. A restore publishes their wills without a delay.
    pub(crate) fn end_mqtt_connections(&mut self, ctx: &mut Context) {
        for queue in self.queues.values_mut() {
            let Some(session) = &mut queue.mqtt else { continue };

            if let Some(number) = session.will.take() {
                self.mqtt.wills.end_with_backup(number, ctx);
            }
            if !std::mem::take(&mut queue.consumers).is_empty() {
                queue.mark_unused(ConsumerMode::Normal, ctx.now);
            }
        }
    }

    /// Removes the wills and the retained messages of a virtual host that is being closed.
    pub(crate) fn clear_mqtt_state(&mut self, ctx: &mut Context) {
        let MqttState { wills, retained, .. } = std::mem::take(&mut self.mqtt);
        wills.row_keys().chain(retained.row_keys()).for_each(|key| ctx.touch(key));
        self.schedule_retained_expiry();

        if let Some(topic) = retained.topic {
            self.delete_with_unused_sources(topic, ctx);
            self.prune(topic, ctx);
        }
    }
}
