//! Granting: leases a queue's ready messages to consumers that have credit.

use super::consumer::Consumer;
use super::grant_by_key::{can_grant_by_key, grant_by_key};
use crate::context::Context;
use crate::op::applied::LeaseRun;
use crate::rows::RowKey;
use crate::vhost::{Consumers, Lease, Queue, QueuedRun, Topics};
use quorate_types::{ConsumerId, Limits, Millis, simulation};

impl Queue {
    /// Leases ready messages within the entry's grant budget. If the budget runs out, a tick continues.
    pub(crate) fn grant(&mut self, consumers: &mut Consumers, topics: &Topics, ctx: &mut Context) {
        if !self.config.kind.has_sticky_keys() {
            grant_in_passes(self, consumers, topics, ctx);
        } else if turns_in_next_pass(self, consumers, ctx.now) > 0 {
            grant_by_key(self, consumers, topics, ctx);
        }

        if ctx.grant_budget.is_exhausted() && self.counters.ready > 0 {
            self.has_deferred_grants = true;
            ctx.touch(RowKey::Queue(self.id));
        }
    }

    /// If an earlier entry deferred grants, marks the queue as changed, so that this entry grants at its end.
    pub(crate) fn continue_grants(&mut self, ctx: &mut Context) {
        if self.has_deferred_grants && ctx.spend() {
            self.has_deferred_grants = false;
            ctx.touch_queue(self.id);
        }
    }

    /// Number of new messages that the consumers are certain to take at once, counted up to about `max`. The messages have
    /// `bytes` in total.
    pub(crate) fn free_credit(&self, consumers: &Consumers, max: u64, bytes: u64, now: Millis) -> u64 {
        self.sum_credit(consumers, max, now, |consumer| consumer.credit_for(bytes))
    }

    /// Like [`Self::free_credit`], with a [burst](Self::grant_burst). That is not certain, because the bursts of a virtual host share a
    /// bound. So only a queue that keeps an excess may count on it.
    pub(crate) fn burst_credit(&self, consumers: &Consumers, max: u64, bytes: u64, ctx: &Context) -> u64 {
        self.sum_credit(consumers, max, ctx.now, |consumer| consumer.burst_credit_for(bytes, &ctx.limits))
    }

    fn sum_credit(
        &self,
        consumers: &Consumers,
        max: u64,
        now: Millis,
        credit: impl Fn(&Consumer) -> u64,
    ) -> u64 {
        let kind = self.config.kind;
        if self.counters.ready > 0 || kind.has_sticky_keys() || self.grants_are_blocked(now) {
            return 0;
        }

        let credit_of = |id| consumers.get(&id).map_or(0, &credit);
        if kind.has_single_active_consumer() {
            let active = grantable_active_consumer(self, consumers);
            return active.filter(|_| self.delayed.is_empty()).map_or(0, credit_of);
        }

        let candidates = self.with_credit.consumers().chain(self.with_full_window.iter().copied());
        (0..max).zip(candidates).map(|(_, id)| credit_of(id)).sum()
    }

    /// Whether a consumer could take a ready message. Ignores whether grants are blocked, for example by a pause.
    pub(crate) fn can_grant(&self, consumers: &Consumers, limits: &Limits) -> bool {
        if self.config.kind.has_sticky_keys() {
            return can_grant_by_key(self, limits);
        }

        self.front().is_some() && eligible_consumer_count(self, consumers) > 0
    }

    /// Leases one message to a passive consumer: the message that a consumer with credit would be granted next. Returns
    /// `None` if there is no such message.
    pub(crate) fn lease_next_message(
        &mut self,
        consumer: &mut Consumer,
        ctx: &mut Context,
    ) -> Option<LeaseRun> {
        if self.grants_are_blocked(ctx.now) {
            return None;
        }

        let position = if self.config.kind.has_sticky_keys() {
            self.next_grantable_by_key(consumer.id, ctx)?
        } else {
            self.front()?
        };

        let run = create_lease(self, consumer, position, 1, ctx);
        ctx.touch_queue(self.id);

        run
    }
}

/// Leases ready messages to consumers with credit, in order of position, or by priority first if the queue has
/// priorities. Each round-robin pass divides the ready messages evenly, so that one consumer does not receive a whole
/// burst and none starves.
fn grant_in_passes(queue: &mut Queue, consumers: &mut Consumers, topics: &Topics, ctx: &mut Context) {
    loop {
        let turns = turns_in_next_pass(queue, consumers, ctx.now);
        if turns == 0 || !grant_pass(queue, consumers, topics, turns, ctx) {
            return;
        }
    }
}

/// Gives `turns` consumers one turn each. Returns whether all of them had their turn.
fn grant_pass(
    queue: &mut Queue,
    consumers: &mut Consumers,
    topics: &Topics,
    turns: u64,
    ctx: &mut Context,
) -> bool {
    // If the messages cannot be divided evenly, the first consumers of the pass receive one more.
    let larger_shares = queue.counters.ready % turns;
    let mut last_with_larger_share = None;

    for turn in 0..turns {
        if !grant_share(queue, consumers, topics, turns - turn, ctx) {
            return false;
        }
        if turn + 1 == larger_shares {
            last_with_larger_share = queue.last_served;
        }
    }

    // The next burst starts after these consumers. Otherwise they would receive the larger share every time.
    if queue.counters.ready == 0 && last_with_larger_share.is_some() {
        queue.last_served = last_with_larger_share;
        ctx.touch(RowKey::Queue(queue.id));
    }
    true
}

/// Grants the next consumer its even share of the ready messages. `turns` is the number of turns left in this pass.
/// Returns whether the pass can continue.
fn grant_share(
    queue: &mut Queue,
    consumers: &mut Consumers,
    topics: &Topics,
    turns: u64,
    ctx: &mut Context,
) -> bool {
    let next = if queue.config.kind.has_single_active_consumer() {
        grantable_active_consumer(queue, consumers)
    } else {
        queue.with_credit.next(queue.last_served)
    };
    let Some(consumer) = next.and_then(|id| consumers.get_mut(&id)) else { return false };

    let mut remaining = queue.counters.ready.div_ceil(turns).min(consumer.available_credit());
    while remaining > 0 && consumer.available_credit() > 0 {
        let Some(mut front) = queue.front() else {
            return false;
        };
        if consumer.is_move(ctx.version) {
            front = queue.ready.first_key().unwrap_or(front);
        }

        let granted = lease_run(queue, consumer, topics, front, remaining, ctx);
        if granted == 0 {
            return false;
        }
        remaining -= granted;
    }
    true
}

/// Number of consumers that can be granted a message in the next round-robin pass.
fn turns_in_next_pass(queue: &Queue, consumers: &Consumers, now: Millis) -> u64 {
    let turns = eligible_consumer_count(queue, consumers).min(queue.counters.ready);
    if turns == 0 || queue.grants_are_blocked(now) { 0 } else { turns }
}

/// Number of consumers that take part in the next round-robin pass.
fn eligible_consumer_count(queue: &Queue, consumers: &Consumers) -> u64 {
    if queue.config.kind.has_single_active_consumer() {
        u64::from(grantable_active_consumer(queue, consumers).is_some())
    } else {
        queue.with_credit.top_priority_count() as u64
    }
}

/// The active consumer, if it has credit. `None` while a previously active consumer still holds messages: if those are
/// requeued, they must be delivered first. The messages of passive consumers do not delay it.
fn grantable_active_consumer(queue: &Queue, consumers: &Consumers) -> Option<ConsumerId> {
    let consumer = consumers.get(&queue.active_consumer()?)?;
    let passive_consumers = queue.passive_consumers.iter().filter_map(|id| consumers.get(id));
    let held_passively: u64 = passive_consumers.map(|passive| passive.outstanding).sum();

    let is_sole_holder = consumer.outstanding + held_passively == queue.counters.leased
        || simulation::bug_enabled("two consumers are active");
    (is_sole_holder && consumer.available_credit() > 0).then_some(consumer.id)
}

/// Leases up to `max` messages of the run at `position` to a consumer, and returns how many. Returns 0 if the
/// entry's grant budget is exhausted.
pub(crate) fn lease_run(
    queue: &mut Queue,
    consumer: &mut Consumer,
    topics: &Topics,
    position: u64,
    max: u64,
    ctx: &mut Context,
) -> u64 {
    if !ctx.grant_budget.spend() {
        return 0;
    }
    let Some((start, ready)) = queue.ready.containing(position) else { return 0 };
    let topic = topics.get(&ready.topic);
    let offset = ready.offset + (position - start);
    let count = max.min(ready.count - (position - start));
    let count = topic.map_or(count, |topic| consumer.send_window.lease_length(topic, offset, count));

    let Some(run) = create_lease(queue, consumer, position, count, ctx) else { return 0 };
    let bytes = topic.map_or(0, |topic| topic.bytes_in_range(run.offset, run.count));
    consumer.send_window.record_granted(consumer.granted, bytes);

    if consumer.available_credit() == 0 {
        queue.update_credit_of(consumer);
    }
    queue.last_served = Some(consumer.id);
    run.count
}

/// Turns up to `max` messages of the run at `position` into a lease of the consumer, and records the delivery.
fn create_lease(
    queue: &mut Queue,
    consumer: &mut Consumer,
    position: u64,
    max: u64,
    ctx: &mut Context,
) -> Option<LeaseRun> {
    let max = queue.take_turns(position, max, ctx);
    let run = queue.take_from_run(position, (0, max), ctx)?;
    queue.mark_sent(position + run.count, ctx);
    queue.counters.delivered += run.count;
    ctx.touch(RowKey::Queue(queue.id));

    let lease = Lease {
        topic: run.topic,
        offset: run.offset,
        count: run.count,
        attempt: run.attempts.saturating_add(1),
        consumer: consumer.id,
        renewed_at: (!consumer.has_unanswered_acks()).then_some(ctx.now),
        granted_before: consumer.granted,
        granted_in: ctx.id.index,
        label: run.label,
    };

    consumer.granted += run.count;
    consumer.outstanding += run.count;
    consumer.lease_starts.insert(position);

    let delivered = lease.to_lease_run(position);
    ctx.touch(consumer.row_key());
    ctx.deliver(consumer.node, consumer.id, delivered);
    queue.put(position, QueuedRun::Leased(lease), ctx);
    Some(delivered)
}

impl Lease {
    /// The lease in the form that effects and queries report to the node.
    pub(crate) fn to_lease_run(self, position: u64) -> LeaseRun {
        let Self { topic, offset, count, attempt, granted_before, label, .. } = self;
        LeaseRun {
            position,
            topic,
            offset,
            count,
            attempt,
            revocations: label.revocations,
            granted_before,
            is_redriven: label.redriven.is_some(),
        }
    }
}
