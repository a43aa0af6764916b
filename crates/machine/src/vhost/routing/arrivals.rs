//! Splits the messages of a route into the runs in which they arrive at their queue.

use super::RoutingPlan;
use super::range_set::{MessageRange, NumberedRuns};
use crate::message::cause::Cause;
use crate::message::options::Label;
use crate::vhost::Queue;
use crate::vhost::mqtt::MqttState;
use crate::{KeyHash, MessageOptions, RunView, Runs};
use quorate_topology::QueueType;
use quorate_types::Millis;

/// Consecutive messages that a queue can store as one run.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    pub(super) messages: MessageRange,
    pub(super) label: Label,
    /// The earliest delivery time.
    pub(super) due: Millis,
    /// Set if the queue deduplicates. The run then has one message.
    pub(super) id: KeyHash,
    /// False if the queue belongs to MQTT, and the messages do not wait for its absent or slow client.
    is_wanted: bool,
}

impl Arrival {
    /// False for most messages. Outside an MQTT session, they then need no call of [`Queue::skips`].
    pub(super) fn may_be_skipped(&self) -> bool {
        self.id.is_some() || !self.is_wanted
    }
}

/// The message IDs that a queue with a window compares.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum ComparedIds {
    /// Dead letters and moved messages always pass.
    #[default]
    None,
    /// Any other ID is unique only within its topic, and a queue can receive from several topics.
    FromHeader,
    /// The publish names the queue. AMQP's `message_id` is no ID then, because the default exchange has no window.
    All,
}

impl ComparedIds {
    fn id_of(self, options: MessageOptions) -> KeyHash {
        match self {
            Self::None => KeyHash::NONE,
            Self::FromHeader => options.id_from_header(),
            Self::All => options.message_id,
        }
    }
}

/// Splits the routes of one publish.
pub(super) struct Arrivals<'a> {
    runs: Runs<'a>,
    pub(super) routing: &'a RoutingPlan,
    now: Millis,
    /// Most publishes do not need this index, so it is built on first use.
    numbered: Option<NumberedRuns<'a>>,
    parts: Vec<Arrival>,
}

impl RoutingPlan {
    /// Whether each message can arrive at the queue as a run of its own, even if all have the same options.
    pub(super) fn splits_for(&self, queue: &Queue) -> bool {
        (queue.tracks_bytes() && self.has_mixed_sizes)
            || queue.config().message_id_window.is_some()
            || queue.config().queue_type == QueueType::Delay
    }
}

impl Queue {
    /// Why the queue leaves out these messages without refusing them, if it does.
    pub(super) fn skips(&self, arrival: &Arrival, now: Millis) -> Option<Cause> {
        if !arrival.is_wanted && self.skips_qos_0() {
            return Some(Cause::Skipped);
        }
        if self.misses_new_messages() {
            return Some(Cause::Refused);
        }

        let window = self.config().message_id_window.filter(|_| arrival.id.is_some())?;
        self.message_ids().find(arrival.id, window, now).map(|_| Cause::Duplicate)
    }
}

impl<'a> Arrivals<'a> {
    pub(super) fn new(runs: Runs<'a>, routing: &'a RoutingPlan, now: Millis) -> Self {
        Self { runs, routing, now, numbered: None, parts: Vec::new() }
    }

    /// The longest runs into which `queue` can combine the messages.
    pub(super) fn of(&mut self, messages: MessageRange, queue: &Queue, mqtt: &MqttState) -> &[Arrival] {
        let Self { routing, now, .. } = *self;
        let ttl = queue.config().ttl;
        let arrival = |messages: MessageRange, options: MessageOptions| {
            if queue.config().queue_type == QueueType::Delay {
                let due = now.after(routing.delay(messages.start));
                return Arrival {
                    messages,
                    label: Label { expires: due, ..Label::default() }.with_due_time(now, due),
                    due,
                    id: KeyHash::NONE,
                    is_wanted: true,
                };
            }

            let label =
                Label { payload_bytes: routing.payload_bytes(messages.start), ..options.label(now, ttl) };
            let has_window = queue.config().message_id_window.is_some();
            let id = if has_window { routing.compared_by_queues.id_of(options) } else { KeyHash::NONE };
            Arrival {
                messages,
                label: queue.relevant_label(label),
                due: options.delivery_time(now),
                id,
                is_wanted: true,
            }
        };

        self.parts.clear();
        if !routing.splits_for(queue) && !routing.options.matter_to(queue) {
            self.parts.push(arrival(messages, MessageOptions::default()));
            return &self.parts;
        }

        let runs = self.numbered.get_or_insert_with(|| NumberedRuns::new(self.runs));
        for (first, RunView { routing_key, count, options }) in runs.in_range(messages) {
            let step = if routing.splits_for(queue) { 1 } else { count };
            let is_wanted = !queue.skips_qos_0() || mqtt.needs_ack(queue, routing_key, options);

            for start in (first..first + u64::from(count)).step_by(step as usize) {
                let next = arrival(MessageRange { start, count: step.into() }, options);
                push_or_extend(&mut self.parts, Arrival { is_wanted, ..next });
            }
        }
        &self.parts
    }
}

fn push_or_extend(parts: &mut Vec<Arrival>, next: Arrival) {
    match parts.last_mut() {
        Some(last)
            if last.label == next.label
                && last.due == next.due
                && last.is_wanted == next.is_wanted
                && !last.id.is_some()
                && !next.id.is_some() =>
        {
            last.messages.count += next.messages.count;
        }
        _ => parts.push(next),
    }
}

/// The options that occur in a publish.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UsedOptions {
    has_any: bool,
    has_timing: bool,
}

impl UsedOptions {
    pub(super) fn of(runs: Runs<'_>) -> Self {
        let has_any = runs.into_iter().any(|run| !run.options.is_default());

        Self { has_any, has_timing: has_any && runs.into_iter().any(|run| run.options.has_timing()) }
    }

    /// Whether the runs of the publish can be treated differently in a queue.
    pub(super) fn matter_to(self, queue: &Queue) -> bool {
        self.has_timing || (self.has_any && queue.config().routes_by_options()) || queue.skips_qos_0()
    }
}
