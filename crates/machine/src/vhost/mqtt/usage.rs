//! Measures everything that the devices of a user can leave behind. A node compares it with the user's budget before it submits
//! an operation. Like the [`Footprint`], it is never used by `apply`.

use super::{RETAINED_MAX, RetainedMessage};
use crate::vhost::footprint::{FILTER_BYTES, PACKED_RUN_BYTES, QUEUE_BYTES};
use crate::vhost::routing::binding_cost::COMPLEX_WORDS_MAX;
use crate::vhost::{BindingCost, Queue, Topic, VhostState};
use crate::{Footprint, MqttConnect, MqttOp, MqttUser};
use quorate_types::mqtt::{self, TopicFilter, TopicPath};
use quorate_types::{ConsumerId, Limits};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;

/// A will, or a new value of a retained message, needs no room of its own up to this size.
const SMALL_BYTES: u64 = 2 << 10;

/// A session may keep this many versions of each filter for free. Many clients subscribe again after each reconnect.
const FREE_VERSIONS: usize = 3;

/// The sizes of all backlogs are estimated from about this many samples, and from at least one each.
const SAMPLES: u64 = 10_000;

/// An amount of each resource that devices can use up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeviceUsage {
    /// The memory of sessions with their backlogs and filters, of wills, and of retained messages.
    pub memory_bytes: u64,
    /// The stored size of backlogs, wills and retained messages.
    pub disk_bytes: u64,
    /// Sessions and shared subscriptions.
    pub queues: u64,
    /// Retained messages.
    pub retained: u64,
    /// The levels of filters that are expensive to match.
    pub complex_words: u64,
}

impl DeviceUsage {
    /// The name and the amount of each resource.
    pub fn parts(self) -> [(&'static str, u64); 5] {
        [
            ("memory", self.memory_bytes),
            ("disk space", self.disk_bytes),
            ("sessions", self.queues),
            ("retained messages", self.retained),
            ("filters with many wildcards", self.complex_words),
        ]
    }

    fn of_bindings(cost: BindingCost) -> Self {
        Self { memory_bytes: cost.memory_bytes, complex_words: cost.complex_words, ..Self::default() }
    }

    fn of_will(bytes: u64) -> Self {
        Self { memory_bytes: bytes, disk_bytes: bytes, ..Self::default() }
    }

    fn of_retained(name: &TopicPath, disk_bytes: u64) -> Self {
        Self { memory_bytes: RetainedMessage::memory_bytes(name), disk_bytes, retained: 1, ..Self::default() }
    }
}

impl AddAssign for DeviceUsage {
    fn add_assign(&mut self, other: Self) {
        self.memory_bytes += other.memory_bytes;
        self.disk_bytes += other.disk_bytes;
        self.queues += other.queues;
        self.retained += other.retained;
        self.complex_words += other.complex_words;
    }
}

impl VhostState {
    /// The usage of each user. Clients without a user count as one, with an empty name. Takes time for each session and will.
    pub fn device_usage(&self) -> BTreeMap<String, DeviceUsage> {
        let mut by_user: BTreeMap<&str, DeviceUsage> = BTreeMap::new();
        let mut shares = BTreeSet::new();

        for (queue, session) in self.queues.values().filter_map(|queue| Some((queue, queue.mqtt_session()?)))
        {
            let user = name_of(session.user.as_ref());
            let usage = by_user.entry(user).or_default();
            *usage += self.usage_of_queue(queue);
            *usage += DeviceUsage::of_bindings(session.filters.cost);
            *usage += DeviceUsage::of_will(session.will_bytes);

            for filter in session.filters.shared().filter(|filter| shares.insert((user, *filter))) {
                *usage += self.share_of(filter).map(|share| self.usage_of_queue(share)).unwrap_or_default();
                *usage += DeviceUsage::of_bindings(BindingCost::of(&filter.binding().into()));
            }
        }

        // A message is stored once, however many sessions wait for it. The rest are wills, which are also in memory.
        let topic = self.topic_names.get(mqtt::TOPIC).and_then(|id| self.topics.get(&id));
        for usage in by_user.values_mut() {
            usage.disk_bytes = usage.disk_bytes.min(topic.map_or(0, Topic::bytes) + usage.memory_bytes);
        }

        for (_, stored) in self.mqtt.wills.iter().filter(|(_, stored)| stored.due_at.is_some()) {
            *by_user.entry(name_of(stored.user.as_ref())).or_default() +=
                DeviceUsage::of_will(stored.will.memory_bytes());
        }
        for (user, usage) in &self.mqtt.retained.by_user {
            *by_user.entry(user).or_default() += *usage;
        }
        by_user.into_iter().map(|(user, usage)| (user.to_owned(), usage)).collect()
    }

    /// The room below the fixed limits of the virtual host. Only the node knows the free memory and disk space, so they are 0.
    pub fn device_room(&self) -> DeviceUsage {
        DeviceUsage {
            queues: u64::from(Limits::default().queues_max).saturating_sub(self.queue_names.len() as u64),
            retained: RETAINED_MAX.saturating_sub(self.mqtt.retained.count()),
            complex_words: COMPLEX_WORDS_MAX.saturating_sub(self.complex_words()),
            ..DeviceUsage::default()
        }
    }

    /// The usage that a connection or a subscription would add. A client that resumes its session, and subscribes as before, adds
    /// none.
    pub fn device_demand(&self, op: &MqttOp) -> DeviceUsage {
        match op {
            MqttOp::Connect(connect) => self.demand_of_connection(connect),
            MqttOp::Subscribe { consumer, subscription } => {
                self.demand_of_filter(*consumer, &subscription.filter)
            }
            _ => DeviceUsage::default(),
        }
    }

    /// The usage that a retained message of this size would add. A new value of about the same size adds none.
    pub fn demand_of_retained(&self, name: &TopicPath, bytes: u64) -> DeviceUsage {
        match self.mqtt.retained.find(name) {
            Some(former) => DeviceUsage {
                disk_bytes: bytes.saturating_sub(u64::from(former.bytes).max(SMALL_BYTES)),
                ..DeviceUsage::default()
            },
            None => DeviceUsage::of_retained(name, bytes),
        }
    }

    fn usage_of_queue(&self, queue: &Queue) -> DeviceUsage {
        let mut footprint = Footprint::default();
        queue.add_to_footprint(&mut footprint);
        let disk_bytes = queue.estimate_backlog_bytes(SAMPLES / self.queues.len() as u64, &self.topics);

        DeviceUsage { memory_bytes: footprint.bytes(), disk_bytes, queues: 1, ..DeviceUsage::default() }
    }

    fn demand_of_connection(&self, connect: &MqttConnect) -> DeviceUsage {
        let session = self.session_named(&connect.client_id);
        let counted = session.map_or(0, |session| session.will_bytes) + SMALL_BYTES;
        let will_bytes = connect.will.as_ref().map_or(0, |will| will.memory_bytes());

        let mut demand = DeviceUsage::of_will(will_bytes.saturating_sub(counted));
        if session.is_none() {
            demand += DeviceUsage { memory_bytes: QUEUE_BYTES, queues: 1, ..DeviceUsage::default() };
        }
        demand
    }

    fn demand_of_filter(&self, consumer: ConsumerId, filter: &TopicFilter) -> DeviceUsage {
        let session =
            self.consumers.get(&consumer).and_then(|found| self.queues.get(&found.queue)?.mqtt_session());
        let filters =
            session.map(|session| &session.filters).filter(|filters| filters.find(filter).is_some());
        if filters.is_some_and(|filters| filters.count() <= FREE_VERSIONS * filters.current_count()) {
            return DeviceUsage::default();
        }

        let memory_bytes = FILTER_BYTES + self.count_retained(filter) * PACKED_RUN_BYTES;
        let mut demand = DeviceUsage { memory_bytes, ..DeviceUsage::default() };
        if filters.is_none() && self.share_of(filter).is_none() {
            demand += DeviceUsage::of_bindings(BindingCost::of(&filter.binding().into()));
            demand.queues = filter.group().is_some().into();
            demand.memory_bytes += demand.queues * QUEUE_BYTES;
        }
        demand
    }

    fn share_of(&self, filter: &TopicFilter) -> Option<&Queue> {
        self.find_queue(filter.share_queue()?.as_str())
    }
}

impl RetainedMessage {
    pub(super) fn usage(&self) -> DeviceUsage {
        DeviceUsage::of_retained(&self.name, self.bytes.into())
    }
}

/// The name under which the usage of a client is counted.
pub(crate) fn name_of(user: Option<&MqttUser>) -> &str {
    user.map_or("", |user| &user.name)
}
