//! Retained messages: the last message of each topic name, with which a new subscription begins (MQTT 5 §3.3.1.3).
//!
//! They are in a compacted topic, whose blocks refer to the published payloads. That topic is not among the names of the
//! virtual host, so no client can use it. A subscription enqueues its matches, which then have positions and precede newer
//! messages.

use super::level_index::Found;
use super::{MqttState, RetainedMessage, StoredWill};
use crate::context::Context;
use crate::expected::Expected;
use crate::message::options::{KeyHash, MessageOptions};
use crate::names::RETAINED_TOPIC;
use crate::op::publishes::{RunView, Runs};
use crate::rows::RowKey;
use crate::vhost::timers::TimerTask;
use crate::vhost::{Admission, Block, RoutingPlan, STEPS_PER_ROUTE, Source, Topic, VhostState};
use quorate_topology::TopicConfig;
use quorate_types::mqtt::{Subscription, TopicFilter, TopicPath};
use quorate_types::{QueueId, TopicId, TopicName};
use std::time::Duration;

/// The virtual host notices the failure of a node well within this time, even if it must elect a leader first.
const DETECTION_TIME_MAX: Duration = Duration::from_secs(120);

impl VhostState {
    /// Retains the only message of a reference block. Its name must have no retained message.
    pub(crate) fn add_retained(
        &mut self,
        message: RetainedMessage,
        reference: Block,
        source: Source,
        ctx: &mut Context,
    ) {
        let Some(id) = self.retained_topic(ctx) else { return };
        let Some(offset) = self.topics.get(&id).expected().map(|topic| topic.next_offset()) else { return };

        // The key only keeps the message. A hash of its name could be made to equal that of another name.
        let options = MessageOptions { key: KeyHash::of(&offset.to_le_bytes()), ..MessageOptions::default() };
        let runs = [RunView { routing_key: "", count: 1, options }];
        let routing = RoutingPlan::without_bindings(id, 1);
        self.append_and_forward(source, Runs::Listed(&runs), reference, &routing, Admission::Checked, ctx);

        self.mqtt.retained.insert(offset, message);
        ctx.touch(RowKey::Retained(offset));
        ctx.count_steps(STEPS_PER_ROUTE);
        self.schedule_retained_expiry();
    }

    /// Removes the retained message of a name, if it has one. Sessions keep their copies.
    pub(crate) fn remove_retained(&mut self, name: &TopicPath, ctx: &mut Context) {
        if let Some(offset) = self.mqtt.retained.offset_of(name) {
            self.remove_retained_at(offset, ctx);
        }
    }

    /// Removes the retained messages that match a filter, and returns their number.
    pub(crate) fn remove_matching_retained(&mut self, filter: &TopicFilter, ctx: &mut Context) -> u64 {
        let offsets = self.find_retained(filter, ctx);

        offsets.iter().for_each(|offset| self.remove_retained_at(*offset, ctx));
        offsets.len() as u64
    }

    /// Removes expired messages within the entry's budget.
    pub(crate) fn expire_retained(&mut self, ctx: &mut Context) {
        while let Some((at, offset)) = self.mqtt.retained.next_expiry()
            && at <= ctx.now
            && ctx.spend()
        {
            self.remove_retained_at(offset, ctx);
        }
    }

    /// Appends the retained messages that match a filter to a queue, in the order in which they were published. Leaves out
    /// a message if its copy is still waiting.
    pub(crate) fn enqueue_retained(&mut self, id: QueueId, subscription: &Subscription, ctx: &mut Context) {
        let offsets = self.find_retained(&subscription.filter, ctx);
        let retained = &self.mqtt.retained;
        let Some(topic) = retained.topic.and_then(|topic| self.topics.get_mut(&topic)) else { return };
        let Some(queue) = self.queues.get_mut(&id).expected() else { return };

        let expiry_of = |offset| retained.get(offset).and_then(|message| message.expires_at);
        queue.enqueue_retained(subscription, topic, offsets, expiry_of, ctx);
    }

    /// The steps of enqueuing the retained messages that match a filter, or of removing them.
    pub(crate) fn steps_of_retained(&self, filter: &TopicFilter, version: u32) -> u64 {
        self.search_retained(filter, version).steps
    }

    /// About the most that [`Self::steps_of_retained`] returns. It needs no search.
    pub(crate) fn steps_of_all_retained(&self) -> u64 {
        2 * self.mqtt.retained.count() * STEPS_PER_ROUTE
    }

    /// Number of retained messages that match a filter.
    pub(crate) fn count_retained(&self, filter: &TopicFilter) -> u64 {
        self.mqtt.retained.matching(filter).offsets.len() as u64
    }

    /// Whether a newer connection has written the retained message of a will's name since the will should have been published.
    pub(crate) fn is_will_outdated(&self, number: u64, stored: &StoredWill) -> bool {
        let retained = &self.mqtt.retained;
        let is_newer =
            retained.find(&stored.will.topic).is_some_and(|message| message.author.connection > number);
        let view = retained.offset_of(&stored.will.topic).and_then(|offset| self.view_retained(offset));
        let lateness =
            if stored.is_lost_with_node { DETECTION_TIME_MAX + stored.will.delay } else { Duration::ZERO };

        is_newer && view.is_some_and(|view| Some(view.stored_at.after(lateness)) > stored.due_at)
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

    fn schedule_retained_expiry(&mut self) {
        self.schedule(TimerTask::ExpireRetained);
    }

    /// The work for one filter cannot be split, so it is counted but never refused. [`super::RETAINED_MAX`] bounds it.
    fn find_retained(&self, filter: &TopicFilter, ctx: &mut Context) -> Vec<u64> {
        let found = self.search_retained(filter, ctx.version);

        ctx.count_steps(found.steps);
        found.offsets
    }

    /// The steps include the routing of the matches.
    fn search_retained(&self, filter: &TopicFilter, version: u32) -> Found {
        let Found { offsets, mut steps } = self.mqtt.retained.matching(filter);
        if version < 3 {
            steps = self.mqtt.retained.steps_of_walk("", filter.pattern().split('/'));
        }

        Found { steps: steps + offsets.len() as u64 * STEPS_PER_ROUTE, offsets }
    }

    fn remove_retained_at(&mut self, offset: u64, ctx: &mut Context) {
        self.mqtt.retained.remove(offset);
        ctx.touch(RowKey::Retained(offset));
        self.schedule_retained_expiry();

        if let Some(topic) = self.mqtt.retained.topic.and_then(|id| self.topics.get_mut(&id)) {
            topic.forget_key(offset, ctx);
        }
    }

    /// The topic of the retained messages, which is created if it does not exist.
    fn retained_topic(&mut self, ctx: &mut Context) -> Option<TopicId> {
        if self.mqtt.retained.topic.is_none() {
            let name = TopicName::parse(RETAINED_TOPIC).ok()?;
            self.last_topic_id += 1;
            let id = TopicId::new(self.last_topic_id);

            self.topics
                .insert(id, Topic::new(id, name, TopicConfig { compacted: true, ..TopicConfig::default() }));
            self.mqtt.retained.topic = Some(id);
            ctx.touch_topic(id);
        }
        self.mqtt.retained.topic
    }
}
