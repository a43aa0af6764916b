//! Selects the destinations of the messages that one topic receives.

use super::hash;
use super::messages::Messages;
use super::range_set::difference;
use super::range_set::{MessageRange, union_by_target};
use super::routing_key_index::{SearchBuffers, Target};
use super::{Router, take_steps};
use crate::vhost::Topic;
use quorate_topology::QueueType;
use quorate_types::{routing_keys, simulation};

/// Destinations, each with messages that go there.
pub(super) type Selection = Vec<(Target, MessageRange)>;

impl Router<'_> {
    /// Matches messages against the bindings of a topic, and against the names of the queues if the topic routes by name.
    /// The result is sorted by target, with adjacent ranges joined. `None` if `steps_left` does not suffice.
    pub(super) fn select(
        &self,
        topic: &Topic,
        messages: &mut Messages<'_>,
        received: &[MessageRange],
        steps_left: &mut u64,
    ) -> Option<Selection> {
        let holder = topic.delay_queue().and_then(|name| self.queue_names.get(&name));
        let Some(&holder) = holder.filter(|_| !messages.is_after_delay) else {
            return self.select_now(topic, messages, received, steps_left);
        };

        let delayed = messages.delayed(received, steps_left)?;
        let mut selected = self.select_now(topic, messages, &difference(received, &delayed), steps_left)?;
        selected.extend(delayed.into_iter().map(|range| (Target::Queue(holder), range)));
        Some(union_by_target(selected))
    }

    fn select_now(
        &self,
        topic: &Topic,
        messages: &mut Messages<'_>,
        received: &[MessageRange],
        steps_left: &mut u64,
    ) -> Option<Selection> {
        if topic.routes_by_hash() {
            return hash::select(topic, messages, received, steps_left).map(union_by_target);
        }

        let index = topic.binding_index().without_headers();
        let match_all = index.match_all_targets();
        take_steps(steps_left, match_all.len() as u64 * received.len() as u64)?;
        let mut selected: Selection =
            match_all.flat_map(|target| received.iter().map(move |range| (target, *range))).collect();
        let sorted_count = selected.len();

        for &range in received {
            if index.depends_on_routing_key() || topic.routes_by_name() {
                self.select_by_routing_key(topic, messages, range, &mut selected, steps_left)?;
            }
            if topic.reads_content() {
                select_by_headers(topic, messages, range, &mut selected, steps_left)?;
            }
        }

        Some(if selected.len() == sorted_count { selected } else { union_by_target(selected) })
    }

    /// The queue or stream that a routing key names.
    fn target_named(&self, name: &str) -> Option<Target> {
        let Some(queue) = self.queue_names.get(name).and_then(|id| self.queues.get(id)) else {
            return self.topic_names.streams().get(name).copied().map(Target::Topic);
        };

        let has_own_topic = matches!(queue.config().queue_type, QueueType::Delay | QueueType::StreamReader)
            || queue.config().queue_type.is_mqtt();
        (!has_own_topic).then_some(Target::Queue(queue.id()))
    }

    fn select_by_routing_key(
        &self,
        topic: &Topic,
        messages: &mut Messages<'_>,
        range: MessageRange,
        selected: &mut Selection,
        steps_left: &mut u64,
    ) -> Option<()> {
        let mut matches = Vec::new();
        let mut buffers = SearchBuffers::default();

        for (routing_key_list, part) in messages.by_routing_key(range) {
            for routing_key in routing_keys(routing_key_list) {
                let steps = topic.binding_index().without_headers().search(
                    routing_key,
                    *steps_left,
                    &mut buffers,
                    &mut matches,
                );
                take_steps(steps_left, steps)?;

                if topic.routes_by_name() {
                    matches.extend(self.target_named(routing_key));
                }
            }
            selected.extend(matches.drain(..).map(|target| (target, part)));
        }
        Some(())
    }
}

fn select_by_headers(
    topic: &Topic,
    messages: &mut Messages<'_>,
    range: MessageRange,
    selected: &mut Selection,
    steps_left: &mut u64,
) -> Option<()> {
    simulation::reached("messages selected by their headers");
    let mut matches = Vec::new();
    let mut buffers = SearchBuffers::default();

    for message in messages.read(range, steps_left)? {
        for index in topic.binding_index().with_headers(&message.headers, steps_left)? {
            take_steps(steps_left, index.match_all_targets().len() as u64)?;
            matches.extend(index.match_all_targets());

            for routing_key in
                routing_keys(message.routing_key_list).take_while(|_| index.depends_on_routing_key())
            {
                let steps = index.search(routing_key, *steps_left, &mut buffers, &mut matches);
                take_steps(steps_left, steps)?;
            }
        }
        selected.extend(matches.drain(..).map(|target| (target, message.range)));
    }

    if simulation::bug_enabled("a header binding misses a message") {
        selected.pop();
    }
    Some(())
}
