//! The commit operation, which settles leases and publishes messages atomically.
//!
//! All checks that can refuse the commit run first, before any of it is applied. No later step can fail. Even a
//! refused commit revokes leases that earlier operations have put out of key order.

use super::publish::{self, ValidatedPublish};
use super::settle;
use crate::PublishView;
use crate::context::Context;
use crate::message::options::ShortKey;
use crate::op::ConsumerMode;
use crate::op::applied::{Answer, Effect, Reply};
use crate::op::publishes::Publishes;
use crate::op::settlement::Settlement;
use crate::op::{Commit, CommitSettle, ConsumerToken};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::vhost::NewIds;
use crate::vhost::{ClaimedKeys, Projection, RoutingPlan, VhostState};
use quorate_topology::Declaration;
use quorate_types::{ConsumerId, QueueId, QueueName, TopicId, TopicName, simulation};
use std::collections::{BTreeMap, BTreeSet};

/// One settlement of a commit, with its consumer and queue resolved.
struct PendingSettlement<'a> {
    consumer: ConsumerId,
    queue: QueueId,
    name: &'a QueueName,
    settlement: &'a Settlement,
}

/// A publish that has passed all checks, with its target topic and its routing.
struct AdmittedPublish {
    target: TargetTopic,
    checked: ValidatedPublish,
    /// Whether its message id was published before, or occurs earlier in this commit. A duplicate is not stored again.
    is_duplicate: bool,
    /// `None` for a topic that is created with this commit.
    routing: Option<RoutingPlan>,
}

enum TargetTopic {
    Existing(TopicId),
    /// The topic is created by this commit. Several publishes may go to it.
    New(TopicName),
}

impl VhostState {
    /// Applies a commit. `fragment` is the byte position of the first publish's fragment in the entry block;
    /// the other fragments follow it.
    pub(crate) fn commit(&mut self, commit: &Commit, mut fragment: u32, ctx: &mut Context) -> Reply {
        refuse_if!(commit.settles.is_empty() && commit.publishes.count() == 0, Invalid::EmptyCommit);
        for settle in &commit.settles {
            if let Ok(id) = self.queue_id(&settle.queue) {
                self.revoke_out_of_order_leases(id, ctx);
            }
        }
        let pending = match self.resolve_settlements(&commit.settles, ctx) {
            Err(_) if simulation::bug_enabled("a commit with a stale lease still publishes") => Vec::new(),
            pending => pending?,
        };
        let admitted = self.admit_publishes(commit, fragment, ctx)?;
        if let Err(refusal) = self.check_commit_backlogs(&pending, &commit.publishes, &admitted, ctx) {
            // A link keeps its messages, and reports that it is blocked.
            if !pending.iter().any(|one| self.is_link(one.consumer)) {
                self.record_refusal(&refusal, commit.publishes.messages(), ctx);
            }
            return Err(refusal);
        }
        self.report_acks(&pending, ctx);
        let (late, early): (Vec<_>, Vec<_>) = pending.into_iter().partition(|one| self.settles_last(one));
        self.apply_settlements(&early, ctx);
        let mut appended = Vec::with_capacity(admitted.len());
        for (publish, admitted) in commit.publishes.iter().zip(admitted) {
            let AdmittedPublish { target, checked, routing, .. } = admitted;
            let publish = PublishView { allow_partial: false, ..publish };
            let topic = match target {
                TargetTopic::Existing(id) => id,
                TargetTopic::New(name) => match self.topic_names.get(name.as_str()) {
                    Some(id) => id,
                    None => self.insert_topic(&name, &Declaration::NONE, ctx),
                },
            };
            // The consumers of moved messages get the whole time of `expires` to arrive.
            for reached in routing.iter().filter(|_| commit.must_store).flat_map(|routing| &routing.topics) {
                reached.routes.iter().for_each(|route| self.renew(route.queue, ctx));
            }

            // This also finds a message id that occurs twice in this commit.
            let original = self.drop_if_duplicate(publish.topic, checked, fragment, ctx).ok().flatten();
            appended.push(
                original.unwrap_or_else(|| self.store(topic, routing, &publish, checked, fragment, ctx)),
            );
            // `apply` has checked that the fragment lengths add up to the block, so this position is within it.
            fragment = fragment.saturating_add(publish.fragment_bytes);
        }
        self.apply_settlements(&late, ctx);

        simulation::reached("settled and published in one commit");
        Ok(Answer::Committed { appended, log_id: ctx.id })
    }

    /// Whether a settlement follows the publishes of its commit, as a nack does in RabbitMQ. Only a length limit shows the order.
    fn settles_last(&self, pending: &PendingSettlement<'_>) -> bool {
        !pending.settlement.verdict.is_ack()
            && self.queue_config(pending.queue).is_some_and(|config| config.backlog.is_set())
    }

    fn apply_settlements(&mut self, pending: &[PendingSettlement<'_>], ctx: &mut Context) {
        for &PendingSettlement { consumer, queue, settlement, .. } in pending {
            let result = self.settle_range(consumer, queue, settlement, ctx);
            debug_assert_eq!(result.stale, 0, "all leases of the commit were checked beforehand");
            ctx.touch_queue(queue);
        }
    }

    /// Emits one [`Effect::RecordAck`] for each consumer that acks a message.
    fn report_acks(&self, pending: &[PendingSettlement<'_>], ctx: &mut Context) {
        let acks = pending.iter().filter(|one| one.settlement.verdict.is_ack());
        let ids: BTreeSet<ConsumerId> = acks.map(|one| one.consumer).collect();
        for consumer in ids.iter().filter_map(|id| self.consumers.get(id)) {
            ctx.effects.push(Effect::RecordAck { node: consumer.node, consumer: consumer.id });
        }
    }

    /// Resolves the settlements of a commit, and checks that their consumers hold all the messages.
    fn resolve_settlements<'a>(
        &self,
        settles: &'a [CommitSettle],
        ctx: &mut Context,
    ) -> Result<Vec<PendingSettlement<'a>>, OpError> {
        let mut pending = Vec::new();
        for CommitSettle { queue: name, token, epoch, settlements } in settles {
            let queue = self.queue_id(name)?;
            let consumer = self
                .consumer_by_token(queue, token)
                .ok_or_else(|| OpError::CommitConsumerDetached(name.clone()))?;
            let identity = self.consumers.get(&consumer).and_then(|consumer| consumer.identity);
            if *epoch != 0 && identity.is_some_and(|identity| identity.epoch != *epoch) {
                return Err(OpError::CommitConsumerReattached(name.clone()));
            }
            for settlement in settlements {
                pending.push(PendingSettlement { consumer, queue, name, settlement });
            }
        }
        let with_lease_counts = pending.iter().map(|e| (e.settlement, self.lease_count_of(e.consumer)));
        ctx.count_steps(settle::validate(with_lease_counts)?);
        for one in &pending {
            let holder = self.queues.get(&one.queue).zip(self.consumers.get(&one.consumer));
            let lease_check = holder.map_or(Err(one.settlement.first), |(queue, consumer)| {
                queue.check_leased(consumer, one.settlement)
            });
            lease_check.map_err(|position| stale_lease(one, position))?;
        }
        // Each range is leased now, but a message that is settled twice would be stale the second time.
        let mut ranges: Vec<&PendingSettlement<'_>> = pending.iter().collect();
        ranges.sort_unstable_by_key(|e| (e.queue, e.settlement.first));
        for pair in ranges.windows(2) {
            let [previous, next] = pair else { continue };
            if previous.queue == next.queue && next.settlement.first <= previous.settlement.last {
                return Err(stale_lease(next, next.settlement.first));
            }
        }
        self.check_key_order(&pending)?;
        Ok(pending)
    }

    /// Refuses a commit that requeues a message and then finishes a later message with the same key.
    fn check_key_order(&self, settlements: &[PendingSettlement<'_>]) -> Result<(), OpError> {
        let mut first_requeued: BTreeMap<(QueueId, ShortKey), u64> = BTreeMap::new();
        for pending in settlements {
            let queue = self.queues.get(&pending.queue);
            let Some(queue) = queue.filter(|s| s.config().kind.has_sticky_keys()) else {
                continue;
            };
            let Settlement { first, last, attempt, verdict, .. } = *pending.settlement;
            let Some(consumer) = self.consumers.get(&pending.consumer) else { continue };
            for begin in consumer.candidate_leases(first, last) {
                let lease = queue.lease_at(begin).filter(|lease| begin + lease.count > first);
                let Some(lease) = lease.filter(|lease| lease.label.key.is_some()) else { continue };
                let (key, position) = ((queue.id(), lease.label.key), begin.max(first));
                if first_requeued.get(&key).is_some_and(|requeued| *requeued < position) {
                    if !verdict.requeues_message() {
                        let queue = pending.name.clone();
                        return Err(OpError::CommitOutOfKeyOrder { queue, position });
                    }
                } else if verdict.keeps_message(queue.config(), lease.label.attempts_used(attempt)) {
                    first_requeued.insert(key, position);
                }
            }
        }
        Ok(())
    }

    /// Checks that no queue that rejects publishes when it is full would exceed its backlog limit.
    fn check_commit_backlogs(
        &self,
        pending: &[PendingSettlement<'_>],
        publishes: &Publishes,
        admitted: &[AdmittedPublish],
        ctx: &Context,
    ) -> Result<(), OpError> {
        let mut projection = Projection::default();
        projection.forbids_eviction = pending.iter().any(|one| self.is_mover(one.consumer));

        for (publish, admitted) in publishes.iter().zip(admitted) {
            if let Some(routing) = admitted.routing.as_ref().filter(|_| !admitted.is_duplicate) {
                self.project_publish(&publish, routing, &mut projection, ctx)?;
            }
        }
        Ok(())
    }

    /// The attached consumer with this identity token. A consumer that is being detached is ignored, because it has
    /// lost its leases.
    pub(crate) fn consumer_by_token(&self, queue: QueueId, token: &ConsumerToken) -> Option<ConsumerId> {
        self.queues.get(&queue)?.consumer_by_token(token)
    }

    /// Checks that all publishes of the commit can be stored, and routes them.
    fn admit_publishes(
        &self,
        commit: &Commit,
        mut fragment: u32,
        ctx: &mut Context,
    ) -> Result<Vec<AdmittedPublish>, OpError> {
        let (publishes, max) = (&commit.publishes, ctx.limits.publish_messages_max);
        refuse_if!(publishes.size() > u64::from(max), Limit::CommitMessages { max });
        let (mut new_topics, mut new_keys) = (BTreeSet::new(), ClaimedKeys::new());
        let mut new_ids = NewIds::new();
        let mut id_counts: BTreeMap<TopicId, usize> = BTreeMap::new();
        let mut admitted = Vec::with_capacity(usize::try_from(publishes.count()).unwrap_or(0));
        for publish in publishes.iter() {
            let checked = publish::validate(&publish, ctx)?;
            self.check_accepts_publishes(publish.topic)?;
            let mut is_duplicate = self.original_result(publish.topic, checked, ctx)?.is_some();
            if let Some((id, topic, _)) =
                self.deduplication_window(publish.topic, checked.message_id).filter(|_| !is_duplicate)
            {
                is_duplicate = !new_ids.insert((topic.id(), id));
                if !is_duplicate {
                    let count = id_counts.entry(topic.id()).or_default();
                    self.check_message_id_limit(publish.topic, checked, *count, ctx)?;
                    *count += 1;
                }
            }
            let target = match self.topic_id(publish.topic) {
                Ok(id) => TargetTopic::Existing(id),
                Err(refusal) if !publish.create_topic => return Err(refusal),
                Err(_) => {
                    let name = TopicName::parse(publish.topic).map_err(|_| Invalid::TopicName)?;
                    if new_topics.insert(publish.topic) {
                        self.check_can_add_topic(&name, new_topics.len() - 1, &ctx.limits)?;
                    }
                    TargetTopic::New(name)
                }
            };
            let routing = self.routing_of(
                &publish,
                fragment,
                (!commit.must_store && !is_duplicate).then_some(&mut new_ids),
                false,
                ctx,
            )?;
            publish::check_fan_out(&publish, routing.as_ref(), ctx)?;
            self.check_key_limits(publish.runs, routing.as_ref(), &mut new_keys, &ctx.limits)?;

            if !is_duplicate {
                self.router().check_routable(&publish, routing.as_ref())?;
            }
            if commit.must_store {
                refuse_if!(is_duplicate, OpError::AlreadyPublished(publish.topic.to_owned()));
                self.check_stored_when_due(&publish, routing.as_ref(), fragment, ctx)?;
            }
            fragment = fragment.saturating_add(publish.fragment_bytes);
            admitted.push(AdmittedPublish { target, checked, is_duplicate, routing });
        }
        Ok(admitted)
    }

    /// A delay does not count as storing a message: the present bindings must store it when it is due.
    fn check_stored_when_due(
        &self,
        publish: &PublishView<'_>,
        routing: Option<&RoutingPlan>,
        fragment: u32,
        ctx: &mut Context,
    ) -> Result<(), OpError> {
        let is_delayed = routing.is_some_and(RoutingPlan::has_delays);
        let when_due = if is_delayed { self.routing_of(publish, fragment, None, true, ctx)? } else { None };

        self.router().check_stored(publish, when_due.as_ref().or(routing), &self.mqtt)
    }

    fn is_link(&self, id: ConsumerId) -> bool {
        self.consumers.get(&id).is_some_and(|consumer| consumer.mode.only_forwards())
    }

    fn is_mover(&self, id: ConsumerId) -> bool {
        self.consumers.get(&id).is_some_and(|consumer| consumer.mode == ConsumerMode::Mover)
    }
}

fn stale_lease(pending: &PendingSettlement<'_>, position: u64) -> OpError {
    simulation::reached("commit refused for a stale lease");
    OpError::StaleLease { queue: pending.name.clone(), position, attempt: pending.settlement.attempt }
}
