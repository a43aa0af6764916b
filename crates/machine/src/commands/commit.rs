//! Ends leases and appends messages: all of it, or nothing.
//!
//! Everything that can refuse it is looked at first. Nothing is changed before that, and nothing can fail after it.

use super::invalid;
use super::publish::{self, Checked, misfit};
use super::settle;
use crate::applied::{Answer, Reply};
use crate::config::TopicConfig;
use crate::op::{Commit, CommitSettle, ConsumerToken};
use crate::options::KeyHash;
use crate::publishes::{PublishView, Publishes};
use crate::settlement::{Settlement, Verdict};
use crate::shard::{ClaimedKeys, Coming, Context, Routing, Shard};
use quorate_types::probe;
use quorate_types::{ConsumerId, Reason, Refusal, SubscriptionId, SubscriptionName, TopicId, TopicName};
use std::collections::{BTreeMap, BTreeSet};

/// A lease that is to end, or several in a row.
struct Ending<'a> {
    consumer: ConsumerId,
    subscription: SubscriptionId,
    name: &'a SubscriptionName,
    settlement: &'a Settlement,
}

/// Where the messages of a publish go, and what is known of them.
struct Admitted {
    place: Place,
    checked: Checked,
    /// It was published before, or comes twice in this commit: it is not stored again.
    known: bool,
    /// `None` for a topic that is created with this commit.
    routing: Option<Routing>,
}

enum Place {
    There(TopicId),
    /// Created with this commit; several publishes may go to it.
    New(TopicName),
}

impl Shard {
    /// `fragment`: byte position of the first publish's fragment in the entry's block, which those of the others follow;
    /// `None` as for a publish.
    pub(crate) fn commit(&mut self, commit: &Commit, fragment: Option<u32>, ctx: &mut Context<'_>) -> Reply {
        let mut at = fragment.ok_or_else(misfit)?;
        if commit.settles.is_empty() && commit.publishes.count() == 0 {
            return Err(invalid("the commit is empty: settle or publish something with it"));
        }
        for settle in &commit.settles {
            if let Ok(id) = self.subscription_id(&settle.subscription) {
                self.take_back_overtaken(id, ctx);
            }
        }
        let endings = match self.endings(&commit.settles, ctx) {
            Err(_) if probe::planted("a commit with a stale lease publishes all the same") => Vec::new(),
            endings => endings?,
        };
        let admitted = self.admit(commit, ctx)?;
        self.check_room_for(&endings, (&commit.publishes, &admitted), ctx)?;
        for Ending { consumer, subscription, settlement, .. } in endings {
            let result = self.settle_one(consumer, subscription, settlement, ctx);
            debug_assert_eq!(result.stale, 0, "all of it was held");
            ctx.touch_subscription(subscription);
        }
        let mut appended = Vec::with_capacity(admitted.len());
        for (publish, Admitted { place, checked, routing, .. }) in commit.publishes.iter().zip(admitted) {
            let topic = match place {
                Place::There(id) => id,
                Place::New(name) => match self.topic_names.get(name.as_str()) {
                    Some(id) => id,
                    None => self.insert_topic(&name, &TopicConfig::default(), ctx),
                },
            };
            // Also one that comes twice in this commit.
            let first = self.published_before(publish.topic, checked, ctx).ok().flatten();
            appended.push(first.unwrap_or_else(|| {
                let routing =
                    routing.unwrap_or_else(|| Routing::without_bindings(topic, checked.count.into()));
                self.store_checked((topic, &routing), &publish, checked, at, ctx)
            }));
            // All of them lie within the block: that they make it up was checked for the entry.
            at = at.saturating_add(publish.fragment_bytes);
        }
        probe::sometimes("settled and published in one commit");
        Ok(Answer::Committed { appended, log_id: ctx.id })
    }

    /// What is to end, if all of it is held.
    fn endings<'a>(
        &self,
        settles: &'a [CommitSettle],
        ctx: &mut Context<'_>,
    ) -> Result<Vec<Ending<'a>>, Refusal> {
        let mut endings = Vec::new();
        for CommitSettle { subscription: name, token, epoch, settlements } in settles {
            let subscription = self.subscription_id(name)?;
            let consumer = self.holder(subscription, token).ok_or_else(|| {
                let text = format!(
                    "no consumer of that identity is attached to subscription {name}: what it held is delivered again"
                );
                Refusal::new(Reason::StaleLease, text)
            })?;
            let identity = self.consumers.get(&consumer).and_then(|consumer| consumer.identity);
            if *epoch != 0 && identity.is_some_and(|identity| identity.epoch != *epoch) {
                let text = format!(
                    "the commit was not applied: the consumer has attached to subscription {name} again since it received the messages"
                );
                return Err(Refusal::new(Reason::StaleLease, text));
            }
            endings.extend(settlements.iter().map(|settlement| Ending {
                consumer,
                subscription,
                name,
                settlement,
            }));
        }
        let leases = |id: ConsumerId| self.consumers.get(&id).map_or(0, |c| c.leases.len() as u64);
        settle::check(endings.iter().map(|e| (e.settlement, leases(e.consumer))), ctx)?;
        for ending in &endings {
            let held = self.check_held(ending.consumer, ending.subscription, ending.settlement);
            held.map_err(|position| stale(ending, position))?;
        }
        // Held it is now, but not twice.
        let mut ranges: Vec<&Ending<'_>> = endings.iter().collect();
        ranges.sort_unstable_by_key(|e| (e.subscription, e.settlement.first));
        for pair in ranges.windows(2) {
            let [one, next] = pair else { continue };
            if one.subscription == next.subscription && next.settlement.first <= one.settlement.last {
                return Err(stale(next, next.settlement.first));
            }
        }
        self.check_key_order(&endings)?;
        Ok(endings)
    }

    /// Refuses a commit that returns a message to the queue and then completes a later message with the same key.
    fn check_key_order(&self, endings: &[Ending<'_>]) -> Result<(), Refusal> {
        let mut first_returned: BTreeMap<(SubscriptionId, KeyHash), u64> = BTreeMap::new();
        for ending in endings {
            let subscription = self.subscriptions.get(&ending.subscription);
            let Some(subscription) = subscription.filter(|s| s.config.kind.has_sticky_keys()) else {
                continue;
            };
            let Settlement { first, last, attempt, verdict } = *ending.settlement;
            for begin in self.leases_in(ending.consumer, first, last) {
                let lease = subscription.leases.get(&begin).filter(|lease| begin + lease.count > first);
                let Some(lease) = lease.filter(|lease| lease.label.key.is_some()) else { continue };
                let (key, position) = ((subscription.id, lease.label.key), begin.max(first));
                if first_returned.get(&key).is_some_and(|returned| *returned < position) {
                    if !verdict.returns_message() {
                        return Err(out_of_key_order(ending, position));
                    }
                } else if verdict == Verdict::Release
                    || (verdict.returns_message() && !subscription.config.is_last(attempt))
                {
                    first_returned.insert(key, position);
                }
            }
        }
        Ok(())
    }

    /// That no subscription would have more than it may: what is settled with the commit leaves first.
    fn check_room_for(
        &self,
        endings: &[Ending<'_>],
        (publishes, admitted): (&Publishes, &[Admitted]),
        ctx: &mut Context<'_>,
    ) -> Result<(), Refusal> {
        if self.limited.rejecting == 0 {
            return Ok(());
        }
        let (mut coming, mut steps_left) = (Coming::default(), ctx.steps_left());
        for Ending { consumer, subscription, settlement, .. } in endings {
            self.foresee(*consumer, *subscription, settlement, &mut coming, &mut steps_left, ctx);
        }
        let new = publishes.iter().zip(admitted).filter(|(_, admitted)| !admitted.known);
        let new: Vec<(PublishView<'_>, &Admitted)> = new.collect();
        let routed = new.iter().filter_map(|(publish, admitted)| Some((publish, admitted.routing.as_ref()?)));
        // A commit that is applied counts the steps of its dead letters when it stores them.
        self.check_backlogs(routed, &coming).inspect_err(|_| ctx.count_steps(ctx.steps_left() - steps_left))
    }

    /// The consumer with that identity; one that is leaving holds nothing any more, as far as it knows.
    pub(crate) fn holder(&self, subscription: SubscriptionId, token: &ConsumerToken) -> Option<ConsumerId> {
        let state = self.subscriptions.get(&subscription)?;
        state.identities.get(token).copied().filter(|id| state.consumers.contains(id))
    }

    /// Where the messages go, if all of them can be stored.
    fn admit(&self, commit: &Commit, ctx: &mut Context<'_>) -> Result<Vec<Admitted>, Refusal> {
        let (publishes, limits) = (&commit.publishes, ctx.limits);
        let max = limits.publish_messages_max;
        if publishes.size() > u64::from(max) {
            let text = format!("the commit has more than {max} messages: commit less at a time");
            return Err(Refusal::new(Reason::LimitReached, text));
        }
        let (mut new, mut new_keys) = (BTreeSet::new(), ClaimedKeys::new());
        // By topic, of those that know messages by their ids.
        let mut new_ids: BTreeMap<&str, BTreeSet<KeyHash>> = BTreeMap::new();
        let mut admitted = Vec::with_capacity(usize::try_from(publishes.count()).unwrap_or(0));
        for publish in publishes.iter() {
            let checked = publish::check(&publish, ctx)?;
            self.check_belongs(&publish).map_err(across)?;
            let mut known = self.published_before(publish.topic, checked, ctx)?.is_some();
            if let Some((id, ..)) = self.window_of(publish.topic, checked.message_id).filter(|_| !known) {
                let others = new_ids.entry(publish.topic).or_default();
                known = others.contains(&id);
                if !known {
                    self.check_room_for_id(publish.topic, checked, others.len(), ctx)?;
                    others.insert(id);
                }
            }
            let place = match self.topic_id(publish.topic) {
                Ok(id) => Place::There(id),
                Err(refusal) if !publish.create_topic => return Err(refusal),
                Err(_) => {
                    let name = TopicName::parse(publish.topic).map_err(|e| invalid(e.to_string()))?;
                    if !new.contains(publish.topic) {
                        self.check_room(&name, new.len(), limits)?;
                        new.insert(publish.topic);
                    }
                    Place::New(name)
                }
            };
            let routing = self.routing_of(&publish, ctx)?;
            self.check_room_for_keys(publish.runs, routing.as_ref(), &mut new_keys, limits)?;
            if publish.mandatory && !known {
                Self::check_routable(&publish, routing.as_ref())?;
            }
            if commit.must_store {
                if known {
                    return Err(already_published(publish.topic));
                }
                self.check_stored(&publish, routing.as_ref())?;
            }
            admitted.push(Admitted { place, checked, known, routing });
        }
        Ok(admitted)
    }
}

fn already_published(topic: &str) -> Refusal {
    let text = format!(
        "topic {topic} knows the message by its id and would not store it again: nothing of the commit is done; publish it with another message id, or without one"
    );
    Refusal::new(Reason::AlreadyPublished, text)
}

/// What is on another shard cannot be part of the step.
#[allow(clippy::needless_pass_by_value, reason = "for map_err")]
fn across(refusal: Refusal) -> Refusal {
    let text = format!(
        "a commit is one step of one shard, and nothing of this one is done: {}; let what belongs together have one home, or be spread by one key",
        refusal.message
    );
    Refusal::new(Reason::CrossShard, text)
}

fn stale(ending: &Ending<'_>, position: u64) -> Refusal {
    probe::sometimes("commit refused for a stale lease");
    let (name, attempt) = (ending.name, ending.settlement.attempt);
    let text = format!(
        "position {position} of subscription {name} is not leased to the consumer in attempt {attempt}, or named twice: nothing of the commit is done"
    );
    Refusal::new(Reason::StaleLease, text)
}

fn out_of_key_order(ending: &Ending<'_>, position: u64) -> Refusal {
    let text = format!(
        "the commit was not applied: it completes position {position} of subscription {}, but returns an earlier message with the same key; return both messages",
        ending.name
    );
    Refusal::new(Reason::StaleLease, text)
}
