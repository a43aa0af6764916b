//! Estimates the memory of a virtual host, and says which operations can add to it.
//!
//! The estimates differ between replicas, so `apply` never uses them. A node compares them with its own memory before it submits
//! an operation.

use super::{BindingCost, Queue, Target, Topic, VhostState};
use crate::{Cause, Declare, Entity, MqttOp, VhostOp, VhostSetting, codec};
use quorate_topology::{Family, QueueType};
use quorate_types::{Selector, TopicName};

// The sizes include the indexes, the allocator's overhead, and the copy that a checkpoint makes.
pub(super) const TOPIC_BYTES: u64 = 3 << 10;
pub(super) const QUEUE_BYTES: u64 = 5 << 10;
const POLICY_BYTES: u64 = 2 << 10;
const LINK_BYTES: u64 = 4 << 10;
const CONSUMER_BYTES: u64 = 1 << 10;
pub(super) const BOUND_PAIR_BYTES: u64 = 1 << 10;
pub(super) const RUN_BYTES: u64 = 400;
pub(super) const KEY_BYTES: u64 = 130;
pub(super) const FILTER_BYTES: u64 = 600;
pub(super) const PACKET_ID_BYTES: u64 = 16;
pub(super) const PACKED_RUN_BYTES: u64 = 16;

/// Few routing keys have more words.
const ROUTING_KEY_WORDS: u64 = 16;

/// The estimated memory of a group's state, and what one more message can cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// Topics, queues, bindings, policies and links.
    pub object_bytes: u64,
    /// The records of messages, and the consumers and sessions that move them. Payloads are on disk.
    pub message_bytes: u64,
    /// The number of messages in all queues, including dead letters.
    pub messages: u64,
    /// The number of messages that have ever moved from one queue to others.
    pub moved: u64,
    /// About the most queues that one message can reach.
    pub fan_out: u64,
    /// About the most steps that routing one message can take.
    pub routing_steps: u64,
}

impl Footprint {
    /// The memory of a leased run. A waiting run is packed, and takes only a few bytes.
    pub const LEASE_BYTES: u64 = RUN_BYTES;

    /// All of the memory.
    pub fn bytes(self) -> u64 {
        self.object_bytes + self.message_bytes
    }
}

/// How an operation can add to the [`Footprint`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Growth {
    /// It adds nothing, or is needed to remove messages or to keep the cluster running.
    None,
    /// It adds messages, and its sender waits while memory is short.
    Messages,
    /// It adds objects of about this many bytes.
    Objects(u64),
    /// The same, for the queue that the broker creates for one consumer of a stream or of direct replies.
    ConsumerObjects(u64),
}

impl Growth {
    pub(crate) fn of_objects(bytes: u64) -> Self {
        if bytes == 0 { Self::None } else { Self::Objects(bytes) }
    }

    fn of_queue(self, queue_type: QueueType) -> Self {
        match (self, queue_type) {
            (Self::Objects(bytes), QueueType::Reply | QueueType::StreamReader) => {
                Self::ConsumerObjects(bytes)
            }
            _ => self,
        }
    }
}

impl VhostState {
    /// The number of runs that wait in a queue. Leasing one takes [`Footprint::LEASE_BYTES`].
    pub fn waiting_runs(&self, queue: &str) -> u64 {
        self.find_queue(queue).map_or(0, Queue::waiting_runs)
    }

    /// Takes time for each topic and queue.
    pub(crate) fn footprint(&self) -> Footprint {
        let mut footprint = Footprint::default();

        footprint.object_bytes +=
            2 * self.declarations.memory_bytes() + self.config.policies.len() as u64 * POLICY_BYTES;
        footprint.object_bytes += self.links.0.len() as u64 * LINK_BYTES;
        footprint.message_bytes += self.entries.memory_bytes() + self.consumers.len() as u64 * CONSUMER_BYTES;
        footprint.message_bytes += self.mqtt.retained.memory_bytes() + self.mqtt.wills.memory_bytes();

        footprint.moved = self.removals.of(Cause::Moved);
        footprint.fan_out = self.most_per_message(|topic| topic.fan_out() + u64::from(topic.has_sources()));
        footprint.routing_steps = self.most_per_message(|topic| {
            topic.steps_per_run_bound() + ROUTING_KEY_WORDS * topic.steps_per_word_bound()
        });

        self.topics.values().for_each(|topic| topic.add_to_footprint(&mut footprint));
        self.queues.values().for_each(|queue| queue.add_to_footprint(&mut footprint));
        footprint
    }

    fn declaration_growth(&self, declare: &Declare) -> Growth {
        let mut bytes = 0;
        if self.find_object(&declare.object).is_none() {
            bytes += if declare.object.family() == Family::Topic { TOPIC_BYTES } else { QUEUE_BYTES };
            bytes += 2 * declare.declaration.memory_bytes();
        }

        if let Entity::Queue(queue) = &declare.object {
            let new = declare
                .bindings
                .iter()
                .flat_map(|(topic, selectors)| self.unbound_selectors(topic, queue, selectors));
            bytes += new.map(|selector| BindingCost::of(selector).memory_bytes).sum::<u64>();
        }
        Growth::of_objects(bytes).of_queue(declare.declaration.queue_type())
    }

    /// How an operation would add to the state. The match has no wildcard, so that each new operation needs a decision.
    pub(crate) fn growth(&self, op: &VhostOp) -> Growth {
        match op {
            VhostOp::Publish(_)
            | VhostOp::Commit(_)
            | VhostOp::SettleAndPublish(_)
            | VhostOp::Restore(_)
            | VhostOp::Backfill { .. }
            | VhostOp::MoveDeadLetters { .. } => Growth::Messages,

            VhostOp::Declare(declare) => self.declaration_growth(declare),
            // An operator must be able to set a limit while memory is short.
            VhostOp::Configure { changes, .. } => Growth::of_objects(2 * changes.annotation_bytes()),
            VhostOp::Bind { topic, queue, selectors, .. } => {
                let queue_type = self.find_queue(queue.as_str()).map(|found| found.config().queue_type);
                bindings(self.unbound_selectors(topic, queue, selectors))
                    .of_queue(queue_type.unwrap_or_default())
            }
            VhostOp::BindTopic { from, to, selectors } => {
                bindings(selectors.iter().filter(|selector| !self.forwards_by(from, to, selector)))
            }
            VhostOp::ConfigureVhost(settings) => Growth::of_objects(settings.iter().map(setting_bytes).sum()),
            // Links have a fixed limit, and an operator needs them to move messages away.
            VhostOp::ChangeLink(_) => Growth::None,
            VhostOp::Mqtt(op) => self.mqtt_growth(op),

            // A consumer counts against the memory of its connection, and gets less credit instead of a refusal.
            // A seek adds messages only through its backfill.
            VhostOp::Attach { .. }
            | VhostOp::Detach { .. }
            | VhostOp::SetCredit { .. }
            | VhostOp::ReportSent { .. }
            | VhostOp::ResizeWindow { .. }
            | VhostOp::MakePassive { .. }
            | VhostOp::Pull { .. }
            | VhostOp::Settle { .. }
            | VhostOp::Seek { .. }
            | VhostOp::PreviewSeek { .. }
            | VhostOp::ResolveDeadLetters { .. }
            | VhostOp::DeleteTopic { .. }
            | VhostOp::DeleteQueue { .. }
            | VhostOp::RenewQueue { .. }
            | VhostOp::Unbind { .. }
            | VhostOp::UnbindTopic { .. }
            | VhostOp::Cancel { .. }
            | VhostOp::SetPaused { .. }
            | VhostOp::Purge { .. }
            | VhostOp::Rewrite(_)
            | VhostOp::Measure { .. }
            | VhostOp::Close { .. }
            | VhostOp::CloseForRestore { .. }
            | VhostOp::Open { .. }
            | VhostOp::PauseLinks
            | VhostOp::BeginTimeline { .. } => Growth::None,
        }
    }

    fn mqtt_growth(&self, op: &MqttOp) -> Growth {
        match op {
            MqttOp::Connect(_) | MqttOp::Subscribe { .. } => {
                Growth::of_objects(self.device_demand(op).memory_bytes)
            }
            MqttOp::Publish { .. } => Growth::Messages,

            // The leader holds wills during a shortage.
            MqttOp::PublishWill { .. }
            | MqttOp::Configure { .. }
            | MqttOp::Unsubscribe { .. }
            | MqttOp::Handshake { .. }
            | MqttOp::DeleteRetained { .. }
            | MqttOp::Unpark { .. }
            | MqttOp::RequestFlush { .. }
            | MqttOp::ConfirmFlush { .. } => Growth::None,
        }
    }

    /// The cost of a message that enters the most expensive topic, and is forwarded to all topics that are bound to others.
    fn most_per_message(&self, cost: impl Fn(&Topic) -> u64) -> u64 {
        let first = self.topics.values().filter(|topic| !topic.has_sources()).map(&cost).max();
        let forwarded: u64 = self.topics.values().filter(|topic| topic.has_sources()).map(&cost).sum();

        first.unwrap_or(0) + forwarded
    }

    fn forwards_by(&self, from: &TopicName, to: &TopicName, selector: &Selector) -> bool {
        let ends = self.find_topic(from.as_str()).zip(self.topic_names.get(to.as_str()));

        ends.is_some_and(|(from, to)| from.has_binding(Target::Topic(to), selector))
    }
}

fn bindings<'a>(new: impl Iterator<Item = &'a Selector>) -> Growth {
    Growth::of_objects(new.map(|selector| BindingCost::of(selector).memory_bytes).sum())
}

fn setting_bytes(setting: &VhostSetting) -> u64 {
    match setting {
        VhostSetting::Policy(policy) => POLICY_BYTES + codec::encoded_len(policy) as u64,
        _ => 0,
    }
}
