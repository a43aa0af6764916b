//! Adds and removes the bindings from a topic to queues and to other topics.
//!
//! Each [`Selector`] (a routing key filter with optional header conditions) becomes one binding of a queue. If its
//! start is in the past, a *backfill* routes the messages that the topic has already stored.

use crate::context::Context;
use crate::expected::Expected;
use crate::op::applied::{Answer, Reply};
use crate::op::{Start, VhostOp};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::vhost::{Binding, Target, Topic, VhostState};
use quorate_topology::Declaration;
use quorate_types::{QueueId, QueueName, Selector, TopicId, TopicName};
use std::collections::BTreeSet;

impl VhostState {
    /// Whether an operation only adds bindings that exist, so that applying it would succeed and change nothing.
    pub fn is_repeated_bind(&self, op: &VhostOp) -> bool {
        let (source, target, selectors) = match op {
            VhostOp::Bind { topic, queue, selectors, start: Start::Latest, .. } => {
                (topic, self.queue_id(queue).map(Target::Queue), selectors)
            }
            VhostOp::BindTopic { from, to, selectors } => {
                (from, self.topic_id(to.as_str()).map(Target::Topic), selectors)
            }
            _ => return false,
        };
        let Some((source, target)) = self.find_topic(source.as_str()).zip(target.ok()) else { return false };

        !selectors.is_empty() && selectors.iter().all(|selector| source.has_binding(target, selector))
    }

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
        self.router().check_binding_cost(self.unbound_selectors(topic, name, selectors), ctx)?;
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
        check_binding_count(new_selectors.len(), ctx)?;
        let topic = self.named_topic(topic.as_str())?;
        let Some(from) = self.start_of_binding(topic, name, selectors, start)? else {
            return Ok(Answer::Done);
        };

        let topic_id = topic.id();
        let Some((topic, queue)) = self.topics.get_mut(&topic_id).zip(self.queues.get_mut(&id)).expected()
        else {
            return Ok(Answer::Done);
        };
        for selector in new_selectors {
            self.last_binding += 1;
            topic.add_binding(queue, selector.clone(), Binding { number: self.last_binding, from }, ctx);
        }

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
        if self.unbound_selectors(topic.name(), name, selectors).next().is_none() {
            return Ok(None);
        }

        let queue = self.queue_names.get(name);
        if start != Start::Latest && queue.is_some_and(|id| topic.is_bound_to(*id)) {
            return Err(OpError::AlreadyBound { queue: name.clone(), topic: topic.name().clone() });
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

        selectors.iter().filter(move |selector| {
            ends.is_none_or(|(topic, id)| !topic.has_binding(Target::Queue(*id), selector))
        })
    }

    /// Makes the checks of [`Self::bind`] before the topic is created, so that a refused bind leaves no topic behind.
    pub(super) fn check_binding_to_new_topic(
        topic: &TopicName,
        selectors: &[Selector],
        start: Start,
        ctx: &Context,
    ) -> Result<(), OpError> {
        check_binding_count(selectors.iter().collect::<BTreeSet<_>>().len(), ctx)?;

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
        let ends = self.topic_and_queue((topic_id, id));
        if !ends.is_some_and(|(topic, queue)| topic.remove_binding(queue, selector, ctx)) {
            return Err(OpError::BindingNotFound {
                queue: queue.clone(),
                topic: topic.clone(),
                selector: Box::new(selector.clone()),
            });
        }

        self.update_backfill((topic_id, id), ctx);
        self.delete_topic_if_unused(topic_id, ctx);
        Ok(Answer::Done)
    }

    /// Removes all bindings from a topic to a queue. Returns whether there were any.
    pub(crate) fn unbind_all(&mut self, topic: TopicId, queue: QueueId, ctx: &mut Context) -> bool {
        let pair = (topic, queue);
        let was_bound =
            self.topic_and_queue(pair).is_some_and(|(topic, queue)| topic.remove_bindings(queue, ctx));

        if was_bound {
            self.update_backfill(pair, ctx);
        }
        was_bound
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
        let is_new = |selector: &&Selector| !source.has_binding(Target::Topic(target), selector);
        let new_selectors: BTreeSet<&Selector> = selectors.iter().filter(is_new).collect();
        if new_selectors.is_empty() {
            return Ok(Answer::Done);
        }

        refuse_if!(
            source.routes_by_hash() && compares_headers(selectors),
            Invalid::ReplayWithHashRouting(from.clone())
        );

        self.router().check_binding_cost(new_selectors.iter().copied(), ctx)?;
        check_binding_count(new_selectors.len(), ctx)?;

        let Some(source) = self.topics.get_mut(&id).expected() else { return Ok(Answer::Done) };
        for selector in new_selectors {
            self.last_binding += 1;
            source.add_topic_binding(target, selector.clone(), self.last_binding, ctx);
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
        if !self.topics.get_mut(&id).is_some_and(|topic| topic.remove_topic_binding(target, selector, ctx)) {
            return Err(OpError::TopicBindingNotFound {
                from: from.clone(),
                to: to.clone(),
                selector: Box::new(selector.clone()),
            });
        }

        self.update_sources(id, target);
        self.delete_topic_if_unused(id, ctx);
        Ok(Answer::Done)
    }

    /// Removes all bindings from one topic to another.
    pub(super) fn unbind_topic_all(&mut self, from: TopicId, to: TopicId, ctx: &mut Context) {
        let Some(source) = self.topics.get_mut(&from) else { return };

        source.remove_topic_bindings(to, ctx);
        self.update_sources(from, to);
    }

    /// Updates [`Topic::sources`] after the bindings from one topic to another have changed.
    fn update_sources(&mut self, from: TopicId, to: TopicId) {
        let is_bound = self.topics.get(&from).is_some_and(|source| source.is_bound_to_topic(to));
        let Some(target) = self.topics.get_mut(&to) else { return };

        if is_bound {
            target.add_source(from);
        } else {
            target.remove_source(from);
        }
    }
}

/// Checks that the way in which a topic routes allows these bindings to a queue.
pub(super) fn check_binding(topic: &Topic, selectors: &[Selector], start: Start) -> Result<(), Invalid> {
    let replays = start != Start::Latest;
    refuse_if!(topic.routes_by_name(), Invalid::BindingWithNameRouting(topic.name().clone()));
    refuse_if!(
        topic.routes_by_hash() && (replays || compares_headers(selectors)),
        Invalid::ReplayWithHashRouting(topic.name().clone())
    );
    refuse_if!(topic.config().has_delays && replays, Invalid::ReplayWithDelays(topic.name().clone()));
    Ok(())
}

fn compares_headers(selectors: &[Selector]) -> bool {
    selectors.iter().any(|selector| selector.headers.is_some())
}

/// Limits the work of one operation. The total is limited by the virtual host's share of memory.
pub(super) fn check_binding_count(count: usize, ctx: &Context) -> Result<(), Limit> {
    let max = ctx.limits.bindings_max;

    refuse_if!(count > max as usize, Limit::Bindings { max });
    Ok(())
}

/// The offset at which a new binding or a seek starts.
pub(super) fn start_offset(topic: &Topic, start: Start) -> Result<u64, OpError> {
    match start {
        Start::Latest => Ok(topic.next_offset()),
        Start::Offset(offset) if offset > topic.next_offset() => {
            Err(OpError::OffsetBeyondEnd { topic: topic.name().clone(), offset, next: topic.next_offset() })
        }
        Start::Offset(offset) => Ok(offset.max(topic.first_offset())),
        Start::Time(time) => Ok(topic.retained_offset_at(time)),
    }
}
