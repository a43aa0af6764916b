//! The copies of retained messages with which the subscriptions of a session begin, and their exemption from its limit.

use crate::context::Context;
use crate::message::options::Label;
use crate::op_error::{Limit, refuse_if};
use crate::rows::RowKey;
use crate::vhost::mqtt::RETAINED_MAX;
use crate::vhost::queue::search::clip;
use crate::vhost::{Queue, QueuedRun, ReadyRun, Topic};
use quorate_types::mqtt::{Subscription, TopicFilter};
use quorate_types::{Millis, TopicId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A subscription looks for waiting copies among this many versions of its filter. It adds a version only if it adds copies.
const VERSIONS_MAX: usize = 32;

/// The messages of a session that do not count towards its length limit. Copies of retained messages would evict the backlog for
/// which the client has returned. Messages that may have been sent cannot be evicted, so they would evict every new one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Exempt {
    /// The topic that stores the retained messages. `None` before the first copy.
    topic: Option<TopicId>,
    waiting_copies: u64,
    /// The other waiting messages that may have been sent.
    sent: u64,
    sent_bytes: u64,
}

impl Queue {
    /// The number and the size of the messages that a length limit must not count.
    pub(crate) fn exempt_from_limit(&self) -> (u64, u64) {
        let Some(session) = &self.mqtt else { return (0, 0) };
        let Exempt { waiting_copies, sent, sent_bytes, .. } = session.exempt;

        (waiting_copies.saturating_add(sent), sent_bytes)
    }

    /// Must be called for each run that is added or removed.
    #[inline]
    pub(crate) fn count_exempt(&mut self, queued: QueuedRun, is_added: bool, ctx: &mut Context) {
        let Some(session) = &mut self.mqtt else { return };
        let exempt = &mut session.exempt;
        let ReadyRun { topic, count, attempts, label, .. } = queued.messages();
        let change = if is_added { u64::saturating_add } else { u64::saturating_sub };

        match (exempt.topic == Some(topic), queued.is_leased()) {
            (true, false) => exempt.waiting_copies = change(exempt.waiting_copies, count),
            (false, false) if attempts > 0 => {
                exempt.sent = change(exempt.sent, count);
                exempt.sent_bytes = change(exempt.sent_bytes, label.bytes_of(count));
            }
            _ => return,
        }
        ctx.touch(RowKey::Queue(self.id));
    }

    /// Checks that a session has room for more retained messages. Each subscription adds its own copies, so one packet with
    /// many filters could otherwise exhaust the memory of every replica.
    pub(crate) fn check_retained_copies(&self, ctx: &mut Context) -> Result<(), Limit> {
        if self.backlog() <= RETAINED_MAX {
            return Ok(());
        }
        let Some((session, (first, _))) = self.mqtt.as_ref().zip(self.first_run()) else { return Ok(()) };

        ctx.count_steps(session.filters.count() as u64);
        let copies = session
            .filters
            .iter()
            .map(|(_, stored)| stored.retained_until.saturating_sub(stored.from.max(first)));
        refuse_if!(copies.sum::<u64>() > RETAINED_MAX, Limit::RetainedCopies { max: RETAINED_MAX });
        Ok(())
    }

    /// Appends copies of the retained messages at these offsets of `topic`, unless they have expired or a copy is still waiting.
    pub(crate) fn enqueue_retained(
        &mut self,
        subscription: &Subscription,
        topic: &mut Topic,
        offsets: Vec<u64>,
        expiry_of: impl Fn(u64) -> Option<Millis>,
        ctx: &mut Context,
    ) {
        let queue_expiry = self.config.ttl.map(|ttl| ctx.now.after(ttl));
        let waiting = self.waiting_copies(subscription);
        ctx.count_steps(self.steps_of_waiting_copies(&subscription.filter));

        for offset in offsets.into_iter().filter(|offset| !waiting.contains(offset)) {
            let expires_at = expiry_of(offset);
            if expires_at.is_some_and(|at| at <= ctx.now) {
                continue;
            }

            let now = ctx.now;
            let expires = expires_at.into_iter().chain(queue_expiry).min().unwrap_or_default();
            // A copy takes no bytes of a limit either.
            let label = Label { expires, payload_bytes: Some(0), ..Label::default() };
            if let Some(session) = &mut self.mqtt {
                session.exempt.topic = Some(topic.id());
            }

            topic.add_unsettled(topic.block_start(offset), 1, ctx);
            self.enqueue(ReadyRun { topic: topic.id(), offset, count: 1, attempts: 0, label }, now, ctx);
            self.last_rewind_position = self.next_position;
        }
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
