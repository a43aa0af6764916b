//! Joins the past of a traced message with its present state, and shows both as far as the caller's permissions allow.

use super::inspect::status_to_proto;
use crate::admin::hidden_keys::may_read_topic;
use crate::admin::hidden_names::HideNames;
use quorate_auth::Requirement::{AllRoutingKeys, OnName};
use quorate_auth::{Caller, VisibleNames};
use quorate_consensus::Group;
use quorate_journal::{Step, Story};
use quorate_machine::{Cause, EventKind, MessageRef, PeekedState, VhostState, delayed_topic};
use quorate_types::Permission::{Consume, Observe};
use quorate_types::{ConsumerId, Refusal};
use quorate_wire::v1::{self, TraceEventKind as Kind};
use std::collections::BTreeMap;

/// A story lists at most this many copies that still exist.
const PRESENT_MAX: usize = 200;

/// A copy of a message that still exists.
pub(super) struct Present {
    event: v1::TraceEvent,
    pub(super) holder: Option<ConsumerId>,
}

impl Present {
    pub(super) async fn of(story: &Story, replica: &Group) -> Vec<Self> {
        let mut all = Vec::new();

        for copy in &story.copies {
            if all.len() <= PRESENT_MAX {
                all.extend(
                    replica
                        .read(|machine| machine.vhost().map(|state| Self::in_vhost(state, *copy)))
                        .unwrap_or_default(),
                );
                tokio::task::yield_now().await;
            }
        }
        all
    }

    fn in_vhost(state: &VhostState, message: MessageRef) -> Vec<Self> {
        let topic = state.topic_name(message.topic).map(ToString::to_string).unwrap_or_default();
        let new = |kind: Kind, queue: &str| Self {
            event: v1::TraceEvent {
                kind: kind.into(),
                queue: queue.to_owned(),
                topic: topic.clone(),
                offset: message.offset,
                ..Default::default()
            },
            holder: None,
        };
        let mut all = Vec::from_iter(state.is_retained(message).then(|| new(Kind::Retained, "")));

        for route in state.trace(message) {
            let queue = route.queue.as_str();
            all.extend(route.awaits_backfill.then(|| new(Kind::NotReached, queue)));
            all.extend((!route.is_complete).then(|| new(Kind::Unknown, queue)));

            all.extend(route.occurrences.iter().map(|run| Self {
                event: v1::TraceEvent {
                    attempts: run.attempts,
                    status: Some(status_to_proto(run, 0)),
                    ..new(Kind::Waiting, queue).event
                },
                holder: if let PeekedState::Leased { consumer, .. } = run.state {
                    Some(consumer)
                } else {
                    None
                },
            }));
        }
        all
    }
}

/// Converts stories for one caller.
pub(super) struct StoryView<'a> {
    caller: &'a Caller,
    visible: VisibleNames,
    request: &'a v1::TraceRequest,
    consumer_names: &'a BTreeMap<ConsumerId, String>,
}

impl<'a> StoryView<'a> {
    pub(super) fn new(
        caller: &'a Caller,
        request: &'a v1::TraceRequest,
        consumer_names: &'a BTreeMap<ConsumerId, String>,
    ) -> Result<Self, Refusal> {
        Ok(Self {
            caller,
            visible: VisibleNames::new(caller, caller.grants()?, &request.vhost),
            request,
            consumer_names,
        })
    }

    /// `None` if the message has passed no topic or queue that the caller may inspect.
    pub(super) fn show(&self, story: &Story, present: &[Present]) -> Option<v1::MessageStory> {
        let mut topics =
            BTreeMap::from_iter(story.copies.first().map(|first| (first.topic, self.request.topic.as_str())));
        let arrivals = story
            .steps
            .iter()
            .filter(|step| matches!(step.kind, EventKind::Published { .. } | EventKind::Forwarded(_)));
        topics.extend(arrivals.map(|step| (step.message.topic, step.place.as_str())));

        let past = story.steps.iter().map(|step| {
            let topic = topics.get(&step.message.topic).copied().unwrap_or_default();
            self.with_consumer(step_to_proto(step, topic), step.kind.attempt().consumer)
        });
        let now =
            present.iter().take(PRESENT_MAX).map(|copy| self.with_consumer(copy.event.clone(), copy.holder));
        let mut events = Vec::from_iter(past.chain(now).filter_map(without_stream_reader));

        let mut is_permitted = self.request.id.is_empty();
        for event in &mut events {
            is_permitted |= self.restrict(event);
        }

        let omitted_events = story.omitted_steps + present.len().saturating_sub(PRESENT_MAX) as u64;
        is_permitted.then_some(v1::MessageStory { events, omitted_events })
    }

    fn with_consumer(&self, event: v1::TraceEvent, consumer: Option<ConsumerId>) -> v1::TraceEvent {
        let Some(id) = consumer else { return event };

        v1::TraceEvent {
            consumer: id.to_string(),
            client: self.consumer_names.get(&id).cloned().unwrap_or_default(),
            ..event
        }
    }

    /// Removes what the caller may not see. Returns whether it may inspect the place of the event.
    fn restrict(&self, event: &mut v1::TraceEvent) -> bool {
        let vhost = &self.request.vhost;
        let may_consume = !event.queue.is_empty() && self.caller.may(OnName(Consume, vhost, &event.queue));
        let is_permitted = if event.queue.is_empty() {
            may_inspect_topic(self.caller, vhost, &event.topic)
        } else {
            may_consume || self.caller.may(OnName(Observe, vhost, &event.queue))
        };

        if !is_permitted {
            event.client.clear();
        }
        if !may_read_topic(self.caller, vhost, &event.topic) {
            event.routing_key = None;
            event.publisher.clear();
        }
        // A consumer's explanation can quote the message.
        if !may_consume && let Some(status) = &mut event.status {
            status.failure.clear();
        }
        event.queue.hide_names(&self.visible);
        event.topic.hide_names(&self.visible);
        is_permitted
    }
}

/// Whether the caller may learn the fates of a topic's messages.
fn may_inspect_topic(caller: &Caller, vhost: &str, topic: &str) -> bool {
    [Observe, Consume].into_iter().any(|permission| caller.may(OnName(permission, vhost, topic)))
        && caller.may(AllRoutingKeys(Consume, vhost, topic))
}

/// The queue of a stream's reader is internal, and its end loses nothing. Only its acks and leases count, as events of the stream.
fn without_stream_reader(event: v1::TraceEvent) -> Option<v1::TraceEvent> {
    if !quorate_topology::is_stream_reader(&event.queue) {
        return Some(event);
    }

    let is_held = event.kind() == Kind::Waiting && !event.consumer.is_empty();
    (is_held || event.cause == Cause::Acked.code()).then(|| v1::TraceEvent { queue: String::new(), ..event })
}

fn step_to_proto(step: &Step, topic: &str) -> v1::TraceEvent {
    let (kind, cause) = match step.kind {
        EventKind::Published { is_duplicate: false, .. } => (Kind::Published, None),
        EventKind::Published { is_duplicate: true, .. } => (Kind::Declined, Some(Cause::Duplicate)),
        EventKind::Forwarded(_) => (Kind::Forwarded, None),
        EventKind::Unrouted(_) => (Kind::Declined, Some(Cause::Unrouted)),
        EventKind::Declined(cause) => (Kind::Declined, Some(cause)),
        EventKind::Enqueued => (Kind::Enqueued, None),
        EventKind::Requeued(_) => (Kind::Requeued, None),
        EventKind::Died(..) if delayed_topic(&step.place).is_some() => (Kind::Due, None),
        EventKind::Died(cause, _) => (Kind::DeadLettered, Some(cause)),
        EventKind::Redriven => (Kind::Redriven, None),
        EventKind::Removed(cause, _) => (Kind::Removed, Some(cause)),
    };
    let (queue, topic) = if step.is_queue { (step.place.as_str(), topic) } else { ("", step.place.as_str()) };

    v1::TraceEvent {
        kind: kind.into(),
        at_ms: step.position.at.get(),
        queue: queue.to_owned(),
        topic: topic.to_owned(),
        offset: step.message.offset,
        cause: cause.map_or("", Cause::code).to_owned(),
        attempts: step.kind.attempt().number,
        is_auto_acked: step.kind.attempt().is_auto_acked,
        routing_key: match &step.kind {
            EventKind::Unrouted(key) => Some(key.clone()),
            _ => step.routing_key.clone(),
        },
        publisher: step.publisher.clone(),
        ..Default::default()
    }
}
