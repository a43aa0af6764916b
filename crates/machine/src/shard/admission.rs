//! Whether there is room for what is published in the subscriptions that refuse it when they are full.
//!
//! It is looked at before anything is stored, in all topics to which a publish is passed on. A commit makes room first by what it
//! settles, as far as that is final; its dead letters take room, as they do when it is done.

use super::backlog::share;
use super::{Block, Context, Gone, Reached, Routing, Shard, Subscription};
use crate::backlog::BacklogLimit;
use crate::provenance::DeathReason;
use crate::publishes::PublishView;
use crate::settlement::{Settlement, Verdict};
use quorate_types::{ConsumerId, Reason, Refusal, SubscriptionId, SubscriptionName, probe};
use std::collections::BTreeMap;

/// What an operation will do to the backlogs that publishes are refused for.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coming(BTreeMap<SubscriptionId, Flow>);

/// Messages, and bytes where they are counted.
#[derive(Clone, Copy, Debug, Default)]
struct Flow {
    comes: (u64, u64),
    leaves: (u64, u64),
    /// What stays in the subscription as dead letters.
    dies: (u64, u64),
    /// Some of it is published. What comes otherwise is not refused.
    is_published: bool,
}

impl Shard {
    /// Refuses publishes, all of them, if a subscription has no room for what it would get. `coming`: what happens before.
    pub(crate) fn check_backlogs<'a>(
        &self,
        publishes: impl IntoIterator<Item = (&'a PublishView<'a>, &'a Routing)>,
        coming: &Coming,
    ) -> Result<(), Refusal> {
        if self.limited.rejecting == 0 {
            return Ok(());
        }
        let mut coming = coming.clone();
        for (publish, routing) in publishes {
            self.check_dead_letter_limits(routing)?;
            let count = u32::try_from(publish.count()).unwrap_or(u32::MAX);
            self.add_coming(&mut coming, routing, (publish.fragment_bytes, count), None);
        }
        for (id, Flow { comes, leaves, is_published, .. }) in coming.0 {
            let Some(subscription) = self.subscriptions.get(&id).filter(|_| is_published) else { continue };
            let before = (subscription.backlog(), subscription.backlog_bytes);
            let after =
                |before: u64, leaves: u64, comes: u64| before.saturating_sub(leaves).saturating_add(comes);
            let messages = after(before.0, leaves.0, comes.0);
            let bytes = after(before.1, leaves.1, comes.1);
            let limit = subscription.config.backlog;
            let full = limit.exceeded_by(messages, bytes).is_some();
            if full && !probe::planted("a full backlog takes publishes") {
                probe::sometimes("publish refused for a full backlog");
                return Err(refusal(&subscription.name, &limit, (before, leaves, comes)));
            }
        }
        Ok(())
    }

    /// Refuses a publish that reaches a subscription whose dead letters would otherwise grow beyond their limit without bound.
    fn check_dead_letter_limits(&self, routing: &Routing) -> Result<(), Refusal> {
        let routes = routing.topics.iter().flat_map(|reached| &reached.routes);
        let full = routes
            .filter_map(|(id, _)| self.subscriptions.get(id))
            .find(|s| s.config.rejects_at_dead_letter_limit() && s.has_all_dead_letters());
        let Some(Subscription { name, .. }) = full else { return Ok(()) };
        let text = format!(
            "nothing was stored, because the dead letters of subscription {name} are at their limit: redrive or discard them, or raise the limit"
        );
        Err(Refusal::new(Reason::BacklogFull, text))
    }

    /// Foresees what a settlement of held leases takes out of its subscription, and where that goes as dead letters.
    /// Subtracts the same steps from `steps_left` as applying the settlement will.
    pub(crate) fn foresee(
        &self,
        consumer: ConsumerId,
        id: SubscriptionId,
        s: &Settlement,
        coming: &mut Coming,
        steps_left: &mut u64,
        ctx: &Context<'_>,
    ) {
        let Some(subscription) = self.subscriptions.get(&id).filter(|_| self.limited.rejecting > 0) else {
            return;
        };
        for position in self.leases_in(consumer, s.first, s.last) {
            let Some(lease) = subscription.leases.get(&position) else { continue };
            let (begin, end) = (s.first.max(position), s.last.saturating_add(1).min(position + lease.count));
            if begin >= end {
                continue;
            }
            let death = match s.verdict {
                Verdict::Ack => None,
                Verdict::Reject => Some(DeathReason::Rejected),
                Verdict::Nack | Verdict::NackAfter { .. } if subscription.config.is_last(lease.attempt) => {
                    Some(DeathReason::MaxAttempts)
                }
                Verdict::Nack | Verdict::NackAfter { .. } | Verdict::Extend | Verdict::Release => continue,
            };
            let gone = Gone::from(&lease.part(begin - position, end - begin));
            let count = death
                .map_or(gone.count, |reason| self.foresee_deaths(id, &gone, reason, coming, steps_left, ctx));
            if subscription.config.backlog.rejects() {
                let flow = coming.0.entry(id).or_default();
                flow.leaves.0 += count;
                let weighed = self.topics.get(&gone.topic).filter(|_| subscription.weighs());
                flow.leaves.1 += weighed.map_or(0, |topic| topic.weigh(gone.offset, count, u32::MAX));
            }
        }
    }

    /// Foresees what comes of messages that fail. Answers how many of them leave the queue: the others return to it, because the
    /// dead letters are at their limit.
    fn foresee_deaths(
        &self,
        id: SubscriptionId,
        gone: &Gone,
        reason: DeathReason,
        coming: &mut Coming,
        steps_left: &mut u64,
        ctx: &Context<'_>,
    ) -> u64 {
        let Some(subscription) = self.subscriptions.get(&id) else { return 0 };
        let target = self.dead_letter_topic(id);
        let letters = target.map_or_else(Vec::new, |_| self.letters(id, gone, reason, ctx.now));
        let mut stored = 0;
        for (block, run) in letters {
            let routing =
                target.and_then(|target| self.routing_of_letters(target, &[run], &block, steps_left));
            let Some(routing) = routing else { continue };
            stored += u64::from(block.count);
            self.add_coming(coming, &routing, (block.bytes, block.count), Some(&block));
        }
        if !subscription.keeps_dead_letters() || stored == gone.count {
            return gone.count;
        }
        let bytes = |count| self.topics.get(&gone.topic).map_or(0, |t| t.weigh(gone.offset, count, u32::MAX));
        let flow = coming.0.entry(id).or_default();
        let rest = gone.count - stored;
        let kept = subscription.room_for_dead_letters((rest, bytes(rest)), flow.dies);
        flow.dies = (flow.dies.0 + kept, flow.dies.1 + bytes(kept));
        stored + kept
    }

    /// Adds what comes to subscriptions when a block of so many bytes and messages is stored. `letters`: the block, if it is one of
    /// dead letters and not published.
    fn add_coming(&self, coming: &mut Coming, routing: &Routing, block: (u32, u32), letters: Option<&Block>) {
        for (at, Reached { here, routes, .. }) in routing.topics.iter().enumerate() {
            for (id, (start, count)) in routes.iter().filter(|(id, _)| !self.is_cycle(letters, *id)) {
                let rejecting = self.subscriptions.get(id).filter(|s| s.config.backlog.rejects());
                let Some(subscription) = rejecting else { continue };
                let flow = coming.0.entry(*id).or_default();
                flow.comes.0 += count;
                flow.is_published |= letters.is_none();
                if !subscription.weighs() {
                    continue;
                }
                let before = here.partition_point(|(begin, _)| begin <= start);
                let Some(piece) = before.checked_sub(1).and_then(|at| here.get(at)) else { continue };
                // What is passed on is a block of its own there, with its share of the bytes.
                let bytes = u64::from(block.0) * piece.1 / u64::from(block.1.max(1));
                let small = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
                let own = if at == 0 { block } else { (small(bytes), small(piece.1)) };
                flow.comes.1 += share(own, start - piece.0, *count);
            }
        }
    }
}

/// Messages and bytes: those that are there, those of them that would leave, and those that would come.
fn refusal(
    name: &SubscriptionName,
    limit: &BacklogLimit,
    (before, leaves, comes): ((u64, u64), (u64, u64), (u64, u64)),
) -> Refusal {
    let part = |what: &str, max: Option<u64>, before: u64, leaves: u64, comes: u64| {
        let max = max?;
        let leaves = if leaves > 0 { format!(", {leaves} would leave") } else { String::new() };
        Some(format!("{before} {what} are unsettled in it, {max} may be{leaves}, and {comes} would come"))
    };
    let messages = part("messages", limit.messages_max, before.0, leaves.0, comes.0);
    let bytes = part("bytes", limit.bytes_max, before.1, leaves.1, comes.1);
    let parts: Vec<String> = messages.into_iter().chain(bytes).collect();
    let text = format!(
        "subscription {name} is full: {}; nothing is stored: publish again when some are settled",
        parts.join("; ")
    );
    Refusal::new(Reason::BacklogFull, text)
}
