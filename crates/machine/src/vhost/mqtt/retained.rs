//! Retained messages: the last message of each topic name, with which a new subscription begins (MQTT 5 §3.3.1.3).
//!
//! They are in a compacted topic, whose blocks refer to the published payloads. That topic is not among the names of the
//! virtual host, so no client can use it. A subscription enqueues its matches, which then have positions and precede newer
//! messages.

use super::RetainedMessage;
use crate::context::Context;
use crate::expected::Expected;
use crate::message::options::{KeyHash, Label, MessageOptions};
use crate::names::RETAINED_TOPIC;
use crate::op::publishes::{RunView, Runs};
use crate::op_error::{Limit, refuse_if};
use crate::rows::RowKey;
use crate::vhost::Source;
use crate::vhost::queue::search::clip;
use crate::vhost::timers::TimerTask;
use crate::vhost::{
    Admission, Block, Queue, QueuedRun, ReadyRun, RoutingPlan, STEPS_PER_ROUTE, Topic, VhostState,
};
use quorate_topology::TopicConfig;
use quorate_types::mqtt::{Subscription, TopicFilter, TopicPath};
use quorate_types::{QueueId, TopicId, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The most retained messages of a virtual host. Enqueuing all of them takes about as many steps as one operation may.
pub(super) const RETAINED_MAX: u64 = 250_000;

/// A subscription looks for waiting copies among this many versions of its filter. It adds a version only if it adds copies.
const VERSIONS_MAX: usize = 32;

/// The messages of a session that do not count towards its length limit. Copies of retained messages would evict the backlog for
/// which the client has returned. Messages that may have been sent cannot be evicted, so they would evict every new one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Exempt {
    /// The topic that stores the retained messages. `None` before the first copy.
    topic: Option<TopicId>,
    waiting_copies: u64,
    leased_copies: u64,
    /// The other waiting messages that may have been sent.
    sent: u64,
    sent_bytes: u64,
}

impl Queue {
    /// The number and the size of the messages that a length limit must not count.
    pub(crate) fn exempt_from_limit(&self) -> (u64, u64) {
        let Some(session) = &self.mqtt else { return (0, 0) };
        let Exempt { waiting_copies, leased_copies, sent, sent_bytes, .. } = session.exempt;

        if self.config.backlog.excludes_leased {
            (waiting_copies.saturating_add(sent), sent_bytes)
        } else {
            (waiting_copies.saturating_add(leased_copies), 0)
        }
    }

    /// Must be called for each run that is added or removed.
    #[inline]
    pub(crate) fn count_exempt(&mut self, queued: QueuedRun, is_added: bool, ctx: &mut Context) {
        let Some(session) = &mut self.mqtt else { return };
        let exempt = &mut session.exempt;
        let ReadyRun { topic, count, attempts, label, .. } = queued.messages();
        let change = if is_added { u64::saturating_add } else { u64::saturating_sub };

        match (exempt.topic == Some(topic), queued.is_leased()) {
            (true, true) => exempt.leased_copies = change(exempt.leased_copies, count),
            (true, false) => exempt.waiting_copies = change(exempt.waiting_copies, count),
            (false, false) if attempts > 0 => {
                exempt.sent = change(exempt.sent, count);
                exempt.sent_bytes = change(exempt.sent_bytes, label.bytes_of(count));
            }
            (false, _) => return,
        }
        ctx.touch(RowKey::Queue(self.id));
    }

    /// The most steps of [`Self::waiting_copies`].
    pub(crate) fn steps_of_waiting_copies(&self, filter: &TopicFilter) -> u64 {
        let versions =
            self.mqtt.iter().flat_map(|session| session.filters.versions(filter).take(VERSIONS_MAX));

        2 * versions
            .map(|(_, stored)| stored.retained_until.saturating_sub(stored.from))
            .sum::<u64>()
            .min(self.backlog())
    }

    /// The offsets of the retained messages that an equal subscription has added, and that the session will still send.
    fn waiting_copies(&self, subscription: &Subscription) -> BTreeSet<u64> {
        let mut offsets = BTreeSet::new();
        let Some(session) = &self.mqtt else { return offsets };
        let versions = session.filters.versions(&subscription.filter).take(VERSIONS_MAX);

        for (number, stored) in versions.filter(|(_, stored)| {
            stored.options == subscription.options && stored.from < stored.retained_until
        }) {
            let runs = self.runs_ending_after(stored.from).map(|run| clip(run, stored.from));

            // A client that subscribes twice on one connection expects the messages twice.
            for (position, queued) in runs.take_while(|(position, _)| *position < stored.retained_until) {
                let run = queued.messages();
                if !queued.is_leased() || number < session.connection {
                    offsets.extend(run.offset..run.offset + run.count.min(stored.retained_until - position));
                }
            }
        }
        offsets
    }
}

impl VhostState {
    /// Checks that a message with this name can be retained.
    pub(crate) fn check_retained_limit(&self, name: &TopicPath) -> Result<(), Limit> {
        let retained = &self.mqtt.retained;

        refuse_if!(
            retained.count() >= RETAINED_MAX && retained.offset_of(name).is_none(),
            Limit::RetainedMessages { max: RETAINED_MAX }
        );
        Ok(())
    }

    /// Checks that a session has room for more retained messages. Each subscription adds its own copies, so one packet with
    /// many filters could otherwise exhaust the memory of every replica.
    pub(crate) fn check_retained_copies(&self, id: QueueId, ctx: &mut Context) -> Result<(), Limit> {
        let queue = self.queues.get(&id).filter(|queue| queue.backlog() > RETAINED_MAX);
        let Some((session, (first, _))) = queue.and_then(|queue| queue.mqtt.as_ref().zip(queue.first_run()))
        else {
            return Ok(());
        };

        ctx.count_steps(session.filters.count() as u64);
        let copies = session
            .filters
            .iter()
            .map(|(_, stored)| stored.retained_until.saturating_sub(stored.from.max(first)));
        refuse_if!(copies.sum::<u64>() > RETAINED_MAX, Limit::RetainedCopies { max: RETAINED_MAX });
        Ok(())
    }

    /// Retains the only message of a reference block. Its name must have no retained message.
    pub(crate) fn add_retained(
        &mut self,
        message: RetainedMessage,
        reference: Block,
        source: Source,
        ctx: &mut Context,
    ) {
        let Some(id) = self.retained_topic(ctx) else { return };
        let Some(offset) = self.topics.get(&id).expected().map(|topic| topic.next_offset) else { return };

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
        let queue_expiry = queue.config.ttl.map(|ttl| ctx.now.after(ttl));

        let waiting = queue.waiting_copies(subscription);
        ctx.count_steps(queue.steps_of_waiting_copies(&subscription.filter));

        for offset in offsets.into_iter().filter(|offset| !waiting.contains(offset)) {
            let expires_at = retained.get(offset).and_then(|message| message.expires_at);
            if expires_at.is_some_and(|at| at <= ctx.now) {
                continue;
            }

            let now = ctx.now;
            let expires = expires_at.into_iter().chain(queue_expiry).min().unwrap_or_default();
            // A copy takes no bytes of a limit either.
            let label = Label { expires, payload_bytes: Some(0), ..Label::default() };
            if let Some(session) = &mut queue.mqtt {
                session.exempt.topic = Some(topic.id);
            }

            topic.add_unsettled(topic.block_start(offset), 1, ctx);
            queue.enqueue(ReadyRun { topic: topic.id, offset, count: 1, attempts: 0, label }, now, ctx);
            queue.last_rewind_position = queue.next_position;
        }
    }

    /// The steps of enqueuing the retained messages that match a filter, or of removing them.
    pub(crate) fn steps_of_retained(&self, filter: &TopicFilter) -> u64 {
        let found = self.mqtt.retained.matching(filter);

        found.steps + found.offsets.len() as u64 * STEPS_PER_ROUTE
    }

    /// About the most that [`Self::steps_of_retained`] returns. It needs no search.
    pub(crate) fn steps_of_all_retained(&self) -> u64 {
        2 * self.mqtt.retained.count() * STEPS_PER_ROUTE
    }

    /// Number of retained messages that match a filter.
    pub(crate) fn count_retained(&self, filter: &TopicFilter) -> u64 {
        self.mqtt.retained.matching(filter).offsets.len() as u64
    }

    pub(super) fn schedule_retained_expiry(&mut self) {
        self.schedule(TimerTask::ExpireRetained);
    }

    /// The work for one filter cannot be split, so it is counted but never refused. [`RETAINED_MAX`] bounds it.
    fn find_retained(&self, filter: &TopicFilter, ctx: &mut Context) -> Vec<u64> {
        let found = self.mqtt.retained.matching(filter);

        ctx.count_steps(found.steps + found.offsets.len() as u64 * STEPS_PER_ROUTE);
        found.offsets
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
