//! A plain model of routing, for one message at a time.

use super::message::Message;
use super::snapshot::Snapshot;
use quorate_machine::{STREAM_PREFIX, TopicView, delay_queue};
use quorate_topology::{Routing, is_stream_topic};
use quorate_types::message::Headers;
use quorate_types::{QueueId, Selector, TopicId};
use std::collections::{BTreeMap, BTreeSet};

/// A message on its way to a topic.
#[derive(Clone, Copy)]
pub(super) struct Sending<'a> {
    pub(super) message: &'a Message,
    pub(super) topic: &'a str,
    pub(super) routing_key: &'a str,
    pub(super) is_after_delay: bool,
    /// Whether the window of `topic` may know the message's ID.
    pub(super) may_stop_at_once: bool,
    /// Whether the window of a later topic may know it.
    pub(super) may_stop_later: bool,
}

/// The destinations of a message.
#[derive(Clone, Debug, Default)]
pub(super) struct Routes {
    pub(super) topics: BTreeSet<TopicId>,
    /// Each queue with the topics that lead to it.
    pub(super) queues: BTreeMap<QueueId, Vec<TopicId>>,
    /// The message would have no destination after its delay.
    pub(super) is_dead_end: bool,
    /// A topic has skipped the message as a duplicate.
    pub(super) is_stopped: bool,
}

/// The next stop of a message.
#[derive(Clone)]
enum Hop<'a> {
    Topic(&'a TopicView),
    Queue(QueueId, TopicId),
}

impl Snapshot {
    /// All correct results. There are several if a topic chooses by a hash, or may know the message's ID.
    pub(super) fn routes(&self, sending: Sending<'_>) -> Vec<Routes> {
        let mut results = Vec::new();
        let mut unfinished =
            vec![(Routes::default(), Vec::from_iter(self.topic_named(sending.topic).map(Hop::Topic)))];

        while let Some((mut routes, mut hops)) = unfinished.pop() {
            let Some(hop) = hops.pop() else {
                results.push(routes);
                continue;
            };

            let mut choices = vec![Vec::new()];
            match hop {
                Hop::Queue(queue, from) => routes.queues.entry(queue).or_default().push(from),
                Hop::Topic(topic) if routes.topics.contains(&topic.id) => {}
                Hop::Topic(topic) => {
                    let may_stop = if topic.name.as_str() == sending.topic {
                        sending.may_stop_at_once
                    } else {
                        sending.may_stop_later
                    };
                    if may_stop && topic.config.message_id_window.is_some() {
                        unfinished.push((Routes { is_stopped: true, ..routes.clone() }, hops.clone()));
                    }

                    routes.topics.insert(topic.id);
                    choices = self.choices(topic, sending);
                }
            }
            unfinished
                .extend(choices.into_iter().map(|next| (routes.clone(), [hops.clone(), next].concat())));
        }
        results
    }

    /// Whether a mandatory message with these routes returns to its publisher.
    pub(super) fn is_unroutable(&self, routes: &Routes) -> bool {
        let mut topics = routes.topics.iter().filter_map(|id| self.topic(*id));

        !routes.is_stopped
            && routes.queues.is_empty()
            && !topics.any(|topic| is_stream_topic(topic.view.name.as_str()))
    }

    fn choices(&self, topic: &TopicView, sending: Sending<'_>) -> Vec<Vec<Hop<'_>>> {
        let to_queue = |name: &str| self.queue_named(name).map(|queue| Hop::Queue(queue.view.id, topic.id));
        let to_topic = |name: &str| self.topic_named(name).map(Hop::Topic);
        if topic.config.has_delays && sending.message.asks_for_delay && !sending.is_after_delay {
            return vec![vec![to_queue(delay_queue(topic.name.as_str()).unwrap().as_str()).unwrap()]];
        }

        let by_hash = topic.config.routing == Routing::Hash;
        let headers = Headers::of(&sending.message.headers);
        let matches = |selector: &Selector| by_hash || selector.matches(sending.routing_key, &headers);

        let queues = topic.bindings.iter().filter(|binding| matches(&binding.selector));
        let topics = topic
            .topic_bindings
            .iter()
            .filter(|binding| binding.from == topic.name && matches(&binding.selector));
        let mut hops = Vec::from_iter(queues.filter_map(|binding| to_queue(binding.queue.as_str())));
        hops.extend(topics.filter_map(|binding| to_topic(binding.to.as_str())));

        if topic.config.routing == Routing::Name {
            hops.extend(to_queue(sending.routing_key));
            hops.extend(to_topic(&format!("{STREAM_PREFIX}{}", sending.routing_key)));
        }

        if hops.is_empty() {
            vec![Vec::from_iter(
                topic.config.alternate_topic.as_ref().and_then(|name| to_topic(name.as_str())),
            )]
        } else if by_hash {
            hops.into_iter().map(|hop| vec![hop]).collect()
        } else {
            vec![hops]
        }
    }
}
