//! Estimates the work of an operation in steps, the unit of [`quorate_types::Limits::steps_max`].
//!
//! A step is about the cost of matching one filter. The leader adds up the estimates to decide how many
//! operations fit into a log entry. `apply` also charges [`Machine::base_steps`] to each operation, so those
//! numbers decide refusals and must be the same on all replicas.

use super::Machine;
use crate::context::STEPS_PER_LEASE;
use crate::op::publishes::PublishView;
use crate::op::settlement::Settlement;
use crate::op::{CommitSettle, ConsumerIdentity, MqttOp, Op, VhostOp};
use crate::vhost::{
    Content, Messages, Queue, STEPS_PER_BINDING, STEPS_PER_CONTENT, STEPS_PER_ROUTE, VhostState,
};
use quorate_types::mqtt::Subscription;
use quorate_types::mqtt::TopicFilter;
use quorate_types::{ConsumerId, TopicId};

/// How the steps of routing are estimated.
#[derive(Clone, Copy)]
enum Estimate {
    /// An upper bound that assumes that every binding matches, and so needs no routing.
    UpperBound,
    /// A closer estimate, for which the messages are routed without being stored.
    Routed,
}

impl Machine {
    /// The number of leading operations that together take at most `steps_max` steps if they are applied now, but at
    /// least one. The leader uses it to size log entries, so that no entry keeps a replica busy for long.
    ///
    /// The messages are routed to refine the estimate only if the upper bound exceeds `steps_max`.
    pub fn operations_within(&self, ops: &[&Op], steps_max: u64) -> usize {
        let count = |estimate| {
            let mut steps_left = steps_max;
            let fits = |op: &&&Op| {
                let steps = self.estimate(op, estimate, steps_left.saturating_add(1));
                steps_left.checked_sub(steps).map(|remaining| steps_left = remaining).is_some()
            };
            ops.iter().take_while(fits).count()
        };
        if count(Estimate::UpperBound) == ops.len() { ops.len() } else { count(Estimate::Routed).max(1) }
    }

    /// The approximate number of steps that an operation takes if it is applied now, capped at the limit for one
    /// operation.
    pub fn steps_of(&self, op: &Op) -> u64 {
        self.estimate(op, Estimate::Routed, self.limits.steps_max.into())
    }

    /// The steps of an operation, up to `steps_max`. The estimate itself stops after that much work.
    fn estimate(&self, op: &Op, estimate: Estimate, steps_max: u64) -> u64 {
        let mut steps = self.base_steps(op);
        let Some(vhost) = self.vhost() else { return steps };
        let mut add = |steps_of_part: &dyn Fn(u64) -> u64| {
            if steps < steps_max {
                steps = steps.saturating_add(steps_of_part(steps_max - steps));
            }
        };
        match op {
            Op::Vhost(VhostOp::Settle { consumer, settlements }) => {
                add(&|_| vhost.steps_of_settle(*consumer, settlements));
            }
            Op::Vhost(VhostOp::Commit(commit)) => {
                for CommitSettle { queue, token, settlements, .. } in &commit.settles {
                    let queue = vhost.queue_names.get(queue);
                    let holder = queue.and_then(|id| vhost.consumer_by_token(*id, token));
                    let Some(consumer) = holder else { continue };
                    add(&|_| vhost.steps_of_settle(consumer, settlements));
                }
            }
            Op::Vhost(VhostOp::MoveDeadLetters { queue, runs }) => {
                let topic = runs.first().and_then(|run| vhost.destination_of(*queue, run.first));

                // Dead letters that are not neighbours in their topic are routed one by one.
                let count = runs.iter().fold(0, |count: u64, run| count.saturating_add(run.count));
                add(&|_| topic.map_or(0, |topic| vhost.routing_steps_bound(topic, count)));
            }
            Op::Vhost(VhostOp::Mqtt(op)) => {
                add(&|_| vhost.steps_of_filter(op, estimate));
            }
            _ => {}
        }

        for publish in op.publishes() {
            add(&|remaining| match vhost.topic_names.get(publish.topic) {
                Some(topic) => vhost.steps_of_routing(topic, &publish, estimate, remaining),
                None => STEPS_PER_ROUTE,
            });
        }
        steps.min(steps_max)
    }

    /// The steps of an operation apart from its publishes and settlements. An operation that checks forwarding or
    /// removes many bindings counts further steps while it is applied.
    pub(super) fn base_steps(&self, op: &Op) -> u64 {
        let Some(vhost) = self.vhost() else { return 1 };
        let Op::Vhost(op) = op else { return 1 };
        match op {
            VhostOp::Bind { selectors, .. } => 1 + selectors.len() as u64 * STEPS_PER_BINDING,
            // The leases are granted at the end of the entry.
            VhostOp::Attach { queue, credit, identity, mode, held, .. } => {
                let credit = if mode.is_passive() { 0 } else { *credit };
                let queue = vhost.find_queue(queue.as_str());
                let steps = queue.map_or(0, |queue| vhost.steps_of_attach(queue, credit, *identity));
                1 + steps + held.len() as u64 * STEPS_PER_LEASE
            }
            VhostOp::SetCredit { consumer, credit } => {
                1 + vhost.queue_of(*consumer).map_or(0, |queue| steps_of_grants(queue, *credit))
            }
            VhostOp::ReportSent { consumer, .. } => {
                let granted_max = self.limits.unsent_messages_max;
                1 + vhost.queue_of(*consumer).map_or(0, |queue| steps_of_grants(queue, granted_max))
            }
            VhostOp::SetPaused { queue, paused: false, .. } => {
                let leases = vhost.find_queue(queue.as_str()).map_or(0, |s| {
                    // Each new lease takes the rest of a ready run or completes a consumer's share, and needs credit.
                    let consumers = s.consumers.len() as u64;
                    (s.ready.len() as u64 + consumers).min(consumers * u64::from(self.limits.credit_max))
                });
                1 + leases * STEPS_PER_LEASE
            }
            VhostOp::Detach { consumer, .. } => {
                1 + vhost.steps_of_requeue(*consumer) + vhost.steps_of_leaving(*consumer)
            }
            VhostOp::MakePassive { consumer } => 1 + vhost.steps_of_leaving(*consumer),
            VhostOp::Pull { .. } => 1 + STEPS_PER_LEASE,
            VhostOp::DeleteQueue { queue, .. } => {
                1 + vhost.find_queue(queue.as_str()).map_or(0, Queue::deletion_steps)
            }
            VhostOp::Mqtt(op) => 1 + vhost.steps_of_mqtt(op),
            _ => 1,
        }
    }
}

/// The steps of granting ready messages to one consumer. Each lease takes a ready run or a part of it, and needs credit.
fn steps_of_grants(queue: &Queue, credit: u32) -> u64 {
    (queue.ready.len() as u64).min(credit.into()) * STEPS_PER_LEASE
}

impl VhostState {
    fn queue_of(&self, consumer: ConsumerId) -> Option<&Queue> {
        self.queues.get(&self.consumers.get(&consumer)?.queue)
    }

    /// The steps of granting messages to a new consumer. A takeover requeues leases first, which are granted again.
    fn steps_of_attach(&self, queue: &Queue, credit: u32, identity: Option<ConsumerIdentity>) -> u64 {
        let former = identity.and_then(|identity| queue.identities.get(&identity.token));
        let takeover = former.map_or(0, |former| 2 * self.steps_of_requeue(*former));
        takeover + steps_of_grants(queue, credit)
    }

    fn steps_of_mqtt(&self, op: &MqttOp) -> u64 {
        match op {
            // The former connection ends, and its session is either deleted or leased to the new one.
            MqttOp::Connect(connect) => {
                let Some(queue) = self.find_queue(connect.client_id.queue_name().as_str()) else {
                    return STEPS_PER_BINDING;
                };
                let leases = 2 * queue.leases.len() as u64 * STEPS_PER_LEASE;
                leases + queue.deletion_steps().max(steps_of_grants(queue, connect.credit))
            }
            MqttOp::Subscribe { .. } | MqttOp::Unsubscribe { .. } => 2 * STEPS_PER_BINDING,
            MqttOp::Handshake { steps, .. } => steps.len() as u64 * STEPS_PER_LEASE,
            MqttOp::Screen { unauthorized, .. } => 4 * unauthorized.len() as u64 * STEPS_PER_LEASE,
            _ => 0,
        }
    }

    /// The steps that depend on the text of a filter. The operation counts them itself while it is applied.
    fn steps_of_filter(&self, op: &MqttOp, estimate: Estimate) -> u64 {
        let of_retained = |filter: &TopicFilter| match estimate {
            Estimate::UpperBound if filter.has_wildcards() => self.steps_of_all_retained(),
            _ => self.steps_of_retained(filter),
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
                .and_then(|queue| queue.mqtt.as_ref())
                .map_or(0, |session| session.filters.count() as u64),
            _ => 0,
        }
    }

    /// The steps of requeuing all leases of a consumer.
    fn steps_of_requeue(&self, id: ConsumerId) -> u64 {
        self.consumers.get(&id).map_or(0, |consumer| consumer.lease_starts.len() as u64 * STEPS_PER_LEASE)
    }

    /// The steps of deleting the consumer's queue, if the consumer's departure causes that. Counting them ensures
    /// that the end of the entry has room for the deletion.
    fn steps_of_leaving(&self, id: ConsumerId) -> u64 {
        let Some(queue) = self.queue_of(id) else { return 0 };
        let is_last = queue.consumers.len() == 1 && queue.consumers.contains(&id);

        if is_last && queue.config.lifetime.delete_when_unused { queue.deletion_steps() } else { 0 }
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
            self.topics.get(&topic).filter(|topic| !self.forwards(topic) && !topic.needs_content());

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
                let routing =
                    self.route_within(topic, Messages::new(publish.runs, Content::UNKNOWN), &mut steps_left);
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
