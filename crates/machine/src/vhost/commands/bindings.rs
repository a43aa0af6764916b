//! Adds and removes the bindings from a topic to queues and to other topics.
//!
//! Each [`Selector`] (a routing key filter with optional header conditions) becomes one binding of a queue. If its
//! start is in the past, a *backfill* routes the messages that the topic has already stored.

use crate::context::Context;
use crate::expected::Expected;
use crate::op::Start;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::rows::RowKey;
use crate::vhost::{Binding, RemovedBinding, STEPS_PER_BINDING, Topic, VhostState};
use quorate_topology::Declaration;
use quorate_types::{QueueId, QueueName, Selector, TopicId, TopicName, simulation};
use std::collections::BTreeSet;

impl VhostState {
    /// Binds a queue to a topic, so that matching messages are routed to it, beginning at `start`. Skips
    /// selectors that are already bound. With `create_topic`, a missing topic is created with default settings.
    pub(crate) fn bind(
        &mut self,
        topic: &TopicName,
        name: &QueueName,
        selectors: &[Selector],
        start: Start,
        create_topic: bool,
        ctx: &mut Context,
    ) -> Reply {
        self.queue_id(name)?;
        self.check_binding_cost(self.unbound_selectors(topic, name, selectors), ctx)?;
        if create_topic && self.find_topic(topic.as_str()).is_none() {
            Self::check_binding_to_new_topic(topic, selectors, start, ctx)?;
            self.add_topic(topic, &Declaration::NONE, ctx)?;
        }

        check_binding(self.named_topic(topic.as_str())?, selectors, start)?;
        self.add_bindings(topic, name, selectors, start, ctx)
    }

    /// Adds the selectors that are not bound yet. The caller has checked their cost, and that the topic allows them.
    pub(super) fn add_bindings(
        &mut self,
        topic: &TopicName,
        name: &QueueName,
        selectors: &[Selector],
        start: Start,
        ctx: &mut Context,
    ) -> Reply {
        let id = self.queue_id(name)?;
        let new_selectors: BTreeSet<&Selector> = self.unbound_selectors(topic, name, selectors).collect();
        let count = count_new_bindings(new_selectors.len(), ctx)?;
        let topic = self.named_topic(topic.as_str())?;
        let Some(from) = self.start_of_binding(topic, name, selectors, start)? else {
            return Ok(Answer::Done);
        };

        let topic_id = topic.id;
        let Some((topic, queue)) = self.topics.get_mut(&topic_id).zip(self.queues.get_mut(&id)).expected()
        else {
            return Ok(Answer::Done);
        };
        for selector in new_selectors {
            self.last_binding += 1;
            topic.bind(id, selector.clone(), Binding { number: self.last_binding, from });
            ctx.touch(RowKey::Binding(topic_id, id, self.last_binding));
            ctx.rerouted_topics.insert((topic_id, Some(id)));
        }
        queue.topics.insert(topic_id);
        queue.binding_count += count;

        self.start_backfill((topic_id, id), from, ctx);
        Ok(Answer::Done)
    }

    /// The offset at which new bindings of a queue start. `None` if no selector is new. The queue need not exist yet.
    pub(super) fn start_of_binding(
        &self,
        topic: &Topic,
        name: &QueueName,
        selectors: &[Selector],
        start: Start,
    ) -> Result<Option<u64>, OpError> {
        if self.unbound_selectors(&topic.name, name, selectors).next().is_none() {
            return Ok(None);
        }

        let queue = self.queue_names.get(name);
        if start != Start::Latest && queue.is_some_and(|id| topic.bindings.contains_key(id)) {
            return Err(OpError::AlreadyBound { queue: name.clone(), topic: topic.name.clone() });
        }

        match start {
            Start::Offset(offset) if queue.is_some_and(|id| self.is_stream_reader(*id)) => {
                Ok(Some(offset.max(topic.first_offset())))
            }
            _ => start_offset(topic, start).map(Some),
        }
    }

    /// The selectors that do not bind this topic to this queue yet.
    pub(crate) fn unbound_selectors<'a>(
        &self,
        topic: &TopicName,
        queue: &QueueName,
        selectors: &'a [Selector],
    ) -> impl Iterator<Item = &'a Selector> {
        let ends = self.find_topic(topic.as_str()).zip(self.queue_names.get(queue));
        let bound = ends.and_then(|(topic, id)| topic.bindings.get(id));

        selectors.iter().filter(move |selector| bound.is_none_or(|bound| !bound.contains_key(*selector)))
    }

    /// Makes the checks of [`Self::bind`] before the topic is created, so that a refused bind leaves no topic behind.
    pub(super) fn check_binding_to_new_topic(
        topic: &TopicName,
        selectors: &[Selector],
        start: Start,
        ctx: &Context,
    ) -> Result<(), OpError> {
        count_new_bindings(selectors.iter().collect::<BTreeSet<_>>().len(), ctx)?;

        match start {
            Start::Offset(offset @ 1..) => {
                Err(OpError::OffsetBeyondEnd { topic: topic.clone(), offset, next: 0 })
            }
            Start::Offset(0) | Start::Latest | Start::Time(_) => Ok(()),
        }
    }

    /// Removes a binding. The queue still receives all matching messages that were published before.
    pub(crate) fn unbind(
        &mut self,
        topic: &TopicName,
        queue: &QueueName,
        selector: &Selector,
        ctx: &mut Context,
    ) -> Reply {
        let id = self.queue_id(queue)?;
        let topic_id = self.topic_id(topic.as_str())?;
        let binding = self.topics.get_mut(&topic_id).and_then(|topic| topic.unbind(id, selector));
        let binding = binding.ok_or_else(|| OpError::BindingNotFound {
            queue: queue.clone(),
            topic: topic.clone(),
            selector: Box::new(selector.clone()),
        })?;

        self.end_bindings(topic_id, id, [(selector.clone(), binding)], ctx);
        self.delete_topic_if_unused(topic_id, ctx);
        Ok(Answer::Done)
    }

    /// Removes all bindings from a topic to a queue. Returns whether there were any.
    pub(crate) fn unbind_all(&mut self, topic: TopicId, queue: QueueId, ctx: &mut Context) -> bool {
        let removed = self.topics.get_mut(&topic).map(|state| state.unbind_all(queue));
        let Some(removed) = removed.filter(|removed| !removed.is_empty()) else { return false };

        ctx.count_steps(removed.len() as u64 * STEPS_PER_BINDING);
        self.end_bindings(topic, queue, removed, ctx);
        true
    }

    /// Ends bindings that were just taken from their topic. A binding that the backfill still needs is kept.
    fn end_bindings(
        &mut self,
        topic_id: TopicId,
        id: QueueId,
        bindings: impl IntoIterator<Item = (Selector, Binding)>,
        ctx: &mut Context,
    ) {
        let Some(topic) = self.topics.get_mut(&topic_id).expected() else { return };
        let Some(queue) = self.queues.get_mut(&id).expected() else { return };
        let cursor = topic.backfills.get(&id).map_or(topic.next_offset, |backfill| backfill.cursor);

        for (selector, Binding { number, from }) in bindings {
            let offsets = from.max(cursor)..topic.next_offset;
            if offsets.is_empty() || simulation::bug_enabled("a removed binding ends at once") {
                queue.forget_binding(ctx);
            } else {
                topic.removed_bindings.insert((id, number), RemovedBinding { selector, offsets });
            }
            ctx.touch(RowKey::Binding(topic_id, id, number));
            ctx.rerouted_topics.insert((topic_id, Some(id)));
        }

        self.update_backfill((topic_id, id), ctx);
    }

    /// Binds a topic to another topic, so that new matching messages are forwarded.
    pub(crate) fn bind_topic(
        &mut self,
        from: &TopicName,
        to: &TopicName,
        selectors: &[Selector],
        ctx: &mut Context,
    ) -> Reply {
        let id = self.topic_id(from.as_str())?;
        let target = self.topic_id(to.as_str())?;
        let source = self.named_topic(from.as_str())?;
        let bound = source.topic_bindings.get(&target);
        let is_new = |selector: &&Selector| bound.is_none_or(|bound| !bound.contains_key(*selector));
        let new_selectors: BTreeSet<&Selector> = selectors.iter().filter(is_new).collect();
        if new_selectors.is_empty() {
            return Ok(Answer::Done);
        }

        refuse_if!(
            source.routes_by_hash() && compares_headers(selectors),
            Invalid::ReplayWithHashRouting(from.clone())
        );

        self.check_binding_cost(new_selectors.iter().copied(), ctx)?;
        count_new_bindings(new_selectors.len(), ctx)?;

        let Some(source) = self.topics.get_mut(&id).expected() else { return Ok(Answer::Done) };
        for selector in new_selectors {
            self.last_binding += 1;
            source.bind_topic(target, selector.clone(), self.last_binding);
            ctx.touch(RowKey::TopicBinding(id, target, self.last_binding));
            ctx.rerouted_topics.insert((id, None));
        }

        self.update_sources(id, target);
        Ok(Answer::Done)
    }

    /// Removes a binding between two topics. Messages that were already forwarded stay in the target.
    pub(crate) fn unbind_topic(
        &mut self,
        from: &TopicName,
        to: &TopicName,
        selector: &Selector,
        ctx: &mut Context,
    ) -> Reply {
        let (id, target) = (self.topic_id(from.as_str())?, self.topic_id(to.as_str())?);
        let number = self.topics.get_mut(&id).and_then(|topic| topic.unbind_topic(target, selector));
        let number = number.ok_or_else(|| OpError::TopicBindingNotFound {
            from: from.clone(),
            to: to.clone(),
            selector: Box::new(selector.clone()),
        })?;
        ctx.touch(RowKey::TopicBinding(id, target, number));
        ctx.rerouted_topics.insert((id, None));

        self.update_sources(id, target);
        self.delete_topic_if_unused(id, ctx);
        Ok(Answer::Done)
    }

    /// Removes all bindings from one topic to another.
    pub(super) fn unbind_topic_all(&mut self, from: TopicId, to: TopicId, ctx: &mut Context) {
        let Some(source) = self.topics.get_mut(&from) else { return };

        let removed = source.unbind_topic_all(to);
        for number in &removed {
            ctx.touch(RowKey::TopicBinding(from, to, *number));
            ctx.rerouted_topics.insert((from, None));
        }
        ctx.count_steps(removed.len() as u64 * STEPS_PER_BINDING);

        self.update_sources(from, to);
    }

    /// Updates [`Topic::sources`] after the bindings from one topic to another have changed.
    fn update_sources(&mut self, from: TopicId, to: TopicId) {
        let is_bound = self.topics.get(&from).is_some_and(|source| source.topic_bindings.contains_key(&to));
        let Some(target) = self.topics.get_mut(&to) else { return };

        if is_bound {
            target.sources.insert(from);
        } else {
            target.sources.remove(&from);
        }
    }
}

/// Checks that the way in which a topic routes allows these bindings to a queue.
pub(super) fn check_binding(topic: &Topic, selectors: &[Selector], start: Start) -> Result<(), Invalid> {
    let replays = start != Start::Latest;
    refuse_if!(topic.routes_by_name(), Invalid::BindingWithNameRouting(topic.name.clone()));
    refuse_if!(
        topic.routes_by_hash() && (replays || compares_headers(selectors)),
        Invalid::ReplayWithHashRouting(topic.name.clone())
    );
    refuse_if!(topic.config.has_delays && replays, Invalid::ReplayWithDelays(topic.name.clone()));
    Ok(())
}

fn compares_headers(selectors: &[Selector]) -> bool {
    selectors.iter().any(|selector| selector.headers.is_some())
}

/// Limits the work of one operation. The total is limited by the virtual host's share of memory.
pub(super) fn count_new_bindings(count: usize, ctx: &Context) -> Result<u32, Limit> {
    let max = ctx.limits.bindings_max;

    u32::try_from(count).ok().filter(|count| *count <= max).ok_or(Limit::Bindings { max })
}

/// The offset at which a new binding or a seek starts.
pub(super) fn start_offset(topic: &Topic, start: Start) -> Result<u64, OpError> {
    match start {
        Start::Latest => Ok(topic.next_offset),
        Start::Offset(offset) if offset > topic.next_offset => {
            Err(OpError::OffsetBeyondEnd { topic: topic.name.clone(), offset, next: topic.next_offset })
        }
        Start::Offset(offset) => Ok(offset.max(topic.first_offset())),
        Start::Time(time) => Ok(topic.offset_at(time).max(topic.retained_from)),
    }
}
