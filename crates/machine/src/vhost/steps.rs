//! Estimates the steps of the operations of a virtual host. `machine/steps.rs` explains what they are used for.

use super::{
    Consumer, Content, Messages, Queue, STEPS_PER_BINDING, STEPS_PER_CONTENT, STEPS_PER_ROUTE, VhostState,
};
use crate::context::STEPS_PER_LEASE;
use crate::op::publishes::PublishView;
use crate::op::settlement::Settlement;
use crate::op::{CommitSettle, MqttOp, Op, VhostOp};
use quorate_types::mqtt::{Subscription, TopicFilter};
use quorate_types::{ConsumerId, Limits, TopicId};

/// How the steps of routing are estimated.
#[derive(Clone, Copy)]
pub(crate) enum Estimate {
    /// An upper bound that assumes that every binding matches, and so needs no routing.
    UpperBound,
    /// A closer estimate, for which the messages are routed without being stored.
    Routed,
}

impl VhostState {
    /// The steps of an operation, up to `steps_max`. The estimate itself stops after that much work.
    pub(crate) fn estimate_steps(
        &self,
        op: &Op,
        estimate: Estimate,
        limits: &Limits,
        version: u32,
        steps_max: u64,
    ) -> u64 {
        let mut steps = self.base_steps(op, limits);
        let mut add = |steps_of_part: &dyn Fn(u64) -> u64| {
            if steps < steps_max {
                steps = steps.saturating_add(steps_of_part(steps_max - steps));
            }
        };
        match op {
            Op::Vhost(VhostOp::Settle { consumer, settlements }) => {
                add(&|_| self.steps_of_settle(*consumer, settlements));
            }
            Op::Vhost(VhostOp::Commit(commit)) => {
                for CommitSettle { queue, token, settlements, .. } in &commit.settles {
                    let queue = self.find_queue(queue.as_str());
                    let holder = queue.and_then(|queue| queue.consumer_by_token(token));
                    let Some(consumer) = holder else { continue };
                    add(&|_| self.steps_of_settle(consumer, settlements));
                }
            }
            Op::Vhost(VhostOp::SettleAndPublish(both)) => {
                for (consumer, settlements) in &both.settles {
                    add(&|_| self.steps_of_settle(*consumer, settlements));
                }
            }
            Op::Vhost(VhostOp::MoveDeadLetters { queue, runs }) => {
                let topic = runs.first().and_then(|run| self.destination_of(*queue, run.first));

                // Dead letters that are not neighbours in their topic are routed one by one.
                let count = runs.iter().fold(0, |count: u64, run| count.saturating_add(run.count));
                add(&|_| topic.map_or(0, |topic| self.router().routing_steps_bound(topic, count)));
            }
            Op::Vhost(VhostOp::Mqtt(op)) => {
                add(&|_| self.steps_of_filter(op, estimate, version));
            }
            _ => {}
        }

        for publish in op.publishes() {
            add(&|remaining| match self.topic_names.get(publish.topic) {
                Some(topic) => self.steps_of_routing(topic, &publish, estimate, remaining),
                None => STEPS_PER_ROUTE,
            });
        }
        steps.min(steps_max)
    }

    /// The steps of an operation apart from its publishes and settlements. An operation that checks forwarding or
    /// removes many bindings counts further steps while it is applied.
    pub(crate) fn base_steps(&self, op: &Op, limits: &Limits) -> u64 {
        let Op::Vhost(op) = op else { return 1 };
        match op {
            VhostOp::Bind { selectors, .. } => 1 + selectors.len() as u64 * STEPS_PER_BINDING,
            // The leases are granted at the end of the entry.
            VhostOp::Attach { queue, credit, identity, mode, held, .. } => {
                let credit = if mode.is_passive() { 0 } else { *credit };
                let queue = self.find_queue(queue.as_str());
                let steps =
                    queue.map_or(0, |queue| queue.steps_of_attach(&self.consumers, credit, *identity));
                1 + steps + held.len() as u64 * STEPS_PER_LEASE
            }
            VhostOp::SetCredit { consumer, credit } => {
                1 + self.queue_of(*consumer).map_or(0, |queue| queue.steps_of_grants(*credit))
            }
            VhostOp::ReportSent { consumer, .. } | VhostOp::ResizeWindow { consumer, .. } => {
                let granted_max = limits.unsent_messages_max;
                1 + self.queue_of(*consumer).map_or(0, |queue| queue.steps_of_grants(granted_max))
            }
            VhostOp::SetPaused { queue, paused: false, .. } => {
                1 + self.find_queue(queue.as_str()).map_or(0, |queue| queue.steps_of_resuming(limits))
            }
            VhostOp::Detach { consumer, .. } => {
                let requeue = self.consumers.get(consumer).map_or(0, Consumer::steps_of_requeue);
                1 + requeue + self.steps_of_leaving(*consumer)
            }
            VhostOp::MakePassive { consumer } => 1 + self.steps_of_leaving(*consumer),
            VhostOp::Pull { .. } => 1 + STEPS_PER_LEASE,
            VhostOp::DeleteQueue { queue, .. } => {
                1 + self.find_queue(queue.as_str()).map_or(0, Queue::deletion_steps)
            }
            VhostOp::Mqtt(op) => 1 + self.steps_of_mqtt(op),
            _ => 1,
        }
    }

    fn queue_of(&self, consumer: ConsumerId) -> Option<&Queue> {
        self.queues.get(&self.consumers.get(&consumer)?.queue)
    }

    fn steps_of_mqtt(&self, op: &MqttOp) -> u64 {
        match op {
            MqttOp::Connect(connect) => self
                .find_queue(connect.client_id.queue_name().as_str())
                .map_or(STEPS_PER_BINDING, |queue| queue.steps_of_reconnecting(connect.credit)),
            MqttOp::Subscribe { .. } | MqttOp::Unsubscribe { .. } => 2 * STEPS_PER_BINDING,
            MqttOp::Handshake { steps, .. } => steps.len() as u64 * STEPS_PER_LEASE,
            _ => 0,
        }
    }

    /// The steps that depend on the text of a filter. The operation counts them itself while it is applied.
    fn steps_of_filter(&self, op: &MqttOp, estimate: Estimate, version: u32) -> u64 {
        let of_retained = |filter: &TopicFilter| match estimate {
            Estimate::UpperBound if filter.has_wildcards() => self.steps_of_all_retained(),
            _ => self.steps_of_retained(filter, version),
        };

        match op {
            MqttOp::Subscribe { subscription: Subscription { filter, .. }, consumer } => {
                of_retained(filter)
                    + self.queue_of(*consumer).map_or(0, |queue| queue.steps_of_waiting_copies(filter))
            }
            // Removing a message also changes its key, its block and its log entry.
            MqttOp::DeleteRetained { filter } => 3 * of_retained(filter),
            // Another filter can have the same binding.
            MqttOp::Unsubscribe { consumer, filter, .. } if filter.as_str().contains(['+', '*']) => self
                .queue_of(*consumer)
                .and_then(Queue::mqtt_session)
                .map_or(0, |session| session.filters.count() as u64),
            _ => 0,
        }
    }

    /// The steps of deleting the consumer's queue, if the consumer's departure causes that. Counting them ensures
    /// that the end of the entry has room for the deletion.
    fn steps_of_leaving(&self, id: ConsumerId) -> u64 {
        self.queue_of(id).map_or(0, |queue| queue.steps_of_leaving(id))
    }

    fn steps_of_routing(
        &self,
        topic: TopicId,
        publish: &PublishView<'_>,
        estimate: Estimate,
        steps_max: u64,
    ) -> u64 {
        // A bound would have to visit all topics downstream, or assume that all headers match.
        let simple_topic =
            self.topics.get(&topic).filter(|topic| !self.router().forwards(topic) && !topic.needs_content());

        match (estimate, simple_topic) {
            (Estimate::UpperBound, Some(topic)) => {
                let runs = publish.runs.counts().count();

                // A routing key has at most one more word than bytes.
                let for_words = match topic.steps_per_word_bound() {
                    0 => 0,
                    steps => {
                        publish.runs.into_iter().map(|run| steps * (run.routing_key.len() as u64 + 1)).sum()
                    }
                };
                topic.steps_per_run_bound().saturating_mul(runs.max(1) as u64).saturating_add(for_words)
            }
            _ => {
                let mut steps_left = steps_max;
                let routing = self.router().route_within(
                    topic,
                    Messages::new(publish.runs, Content::UNKNOWN),
                    &mut steps_left,
                );
                let read_count = if routing.is_some_and(|routing| routing.depends_on_content) {
                    publish.count()
                } else {
                    0
                };

                (steps_max - steps_left).saturating_add(read_count.saturating_mul(STEPS_PER_CONTENT))
            }
        }
    }

    /// The steps for the leases that the settlements cover.
    fn steps_of_settle(&self, id: ConsumerId, settlements: &[Settlement]) -> u64 {
        let Some(consumer) = self.consumers.get(&id) else { return 0 };
        let leases_max = consumer.lease_starts.len() as u64 + 1;

        let messages =
            settlements.iter().map(|range| range.last.saturating_sub(range.first).saturating_add(1));
        messages.map(|count| count.min(leases_max) * STEPS_PER_LEASE).sum()
    }
}
