//! Binds a subscription to a topic, so that matching messages are routed to it from a given start on.
//!
//! Each [`Selector`] (a subject filter with optional header conditions) becomes one binding. If the start is in the
//! past, a *backfill* routes the messages that the topic has already stored.

use crate::config::TopicConfig;
use crate::op::Start;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, Limit, OpError};
use crate::rows::RowKey;
use crate::shard::{Binding, Context, Shard, Topic};
use quorate_types::{Selector, SubscriptionName, TopicName};
use std::collections::BTreeSet;

impl Shard {
    pub(crate) fn bind(
        &mut self,
        (topic, subscription): (&TopicName, &SubscriptionName),
        selectors: &[Selector],
        start: Start,
        create_topic: bool,
        ctx: &mut Context<'_>,
    ) -> Reply {
        let id = self.subscription_id(subscription)?;
        let dead_letter_topic = self.subscriptions.get(&id).and_then(|s| s.config.dead_letter_topic.as_ref());
        if dead_letter_topic == Some(topic) {
            return Err(
                Invalid::OwnDeadLetters { subscription: subscription.clone(), topic: topic.clone() }.into()
            );
        }
        let default = TopicConfig::default();
        let topic = self.get_or_create_topic(topic.as_str(), create_topic.then_some(&default), ctx)?;
        let (Some(topic), Some(state)) = (self.topics.get_mut(&topic), self.subscriptions.get_mut(&id))
        else {
            return Ok(Answer::Done);
        };
        if state.config.backlog.rejects_publishes() && selectors.iter().any(|s| s.headers.is_some()) {
            return Err(Invalid::HeadersWithRejectPublish(subscription.clone()).into());
        }
        let existing = topic.bindings.get(&id);
        let is_new = |selector: &&Selector| existing.is_none_or(|existing| !existing.contains_key(*selector));
        let new_selectors: BTreeSet<&Selector> = selectors.iter().filter(is_new).collect();
        if new_selectors.is_empty() {
            return Ok(Answer::Done);
        }
        let count = u32::try_from(new_selectors.len()).unwrap_or(u32::MAX);
        if count > ctx.limits.bindings_max.saturating_sub(state.binding_count) {
            return Err(
                Limit::Bindings { subscription: subscription.clone(), max: ctx.limits.bindings_max }.into()
            );
        }
        if start != Start::Latest && existing.is_some() {
            return Err(OpError::AlreadyBound {
                subscription: subscription.clone(),
                topic: topic.name.clone(),
            });
        }
        let from = start_offset(topic, start)?;
        for selector in new_selectors {
            self.last_binding += 1;
            let binding = Binding { number: self.last_binding, from };
            topic.bind(id, selector.clone(), binding);
            ctx.touch(RowKey::Binding(topic.id, id, self.last_binding));
        }
        state.topics.insert(topic.id);
        state.binding_count += count;
        let topic = topic.id;
        self.start_backfill((topic, id), from, ctx);
        Ok(Answer::Done)
    }
}

/// The offset at which a new binding or a seek starts.
pub(super) fn start_offset(topic: &Topic, start: Start) -> Result<u64, OpError> {
    match start {
        Start::Latest => Ok(topic.next_offset),
        Start::Offset(offset) if offset > topic.next_offset => {
            Err(OpError::OffsetBeyondEnd { topic: topic.name.clone(), offset, next: topic.next_offset })
        }
        Start::Offset(offset) => Ok(offset.max(topic.first_offset())),
        Start::Time(time) => Ok(topic.offset_at(time)),
    }
}
