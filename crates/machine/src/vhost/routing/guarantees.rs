//! Checks that the messages of a publish reach a queue, or are stored, if the publisher has asked for that.

use super::range_set::{MessageRange, NumberedRuns, difference, intersection, keyed_ranges, union};
use super::{Route, Router, RoutingPlan};
use crate::expected::Expected;
use crate::op::publishes::{PublishView, Runs};
use crate::op_error::OpError;
use crate::vhost::Topic;
use crate::vhost::mqtt::MqttState;
use quorate_types::simulation;

impl Router<'_> {
    /// Refuses a publish unless each of its messages is retained. `routing` is `None` if the topic does
    /// not exist yet.
    pub(crate) fn check_stored(
        &self,
        publish: &PublishView<'_>,
        routing: Option<&RoutingPlan>,
        mqtt: &MqttState,
    ) -> Result<(), OpError> {
        let retained = routing.map(|routing| self.retained_messages(routing, publish.runs, mqtt));
        let lost = difference(&[MessageRange::all(publish.count())], &retained.unwrap_or_default());
        let Some(index) = lost.first().map(|range| range.start) else { return Ok(()) };

        let routing_key = routing_key_of(publish, index);
        Err(OpError::WouldDiscard { topic: publish.topic.to_owned(), index, routing_key })
    }

    /// Refuses a mandatory publish if one of its messages matches no queue or stream, unless it returns such messages one by one.
    /// `routing` is `None` if the topic does not exist yet.
    pub(crate) fn check_routable(
        &self,
        publish: &PublishView<'_>,
        routing: Option<&RoutingPlan>,
    ) -> Result<(), OpError> {
        let first = routing.map_or(Some(0), |routing| routing.returned.first().map(|range| range.start));
        let Some(index) = first.filter(|_| publish.mandatory && !publish.allow_partial) else {
            return Ok(());
        };

        let routing_key = routing_key_of(publish, index);
        simulation::reached("mandatory publish refused");
        Err(OpError::Unroutable { topic: publish.topic.to_owned(), index, routing_key })
    }

    /// The messages, out of `count`, that reach no queue or stream. The retention of a topic does not count.
    pub(super) fn unroutable(&self, routing: &RoutingPlan, count: u64) -> Vec<MessageRange> {
        let in_streams = routing
            .topics
            .iter()
            .filter(|reached| self.topics.get(&reached.topic).is_some_and(Topic::is_stream))
            .flat_map(|stream| &stream.received);
        let routed = union(routing.routed().into_iter().chain(in_streams.copied()).collect());

        difference(&[MessageRange::all(count)], &routed)
    }

    /// Whether a topic on the routes has retention.
    pub(crate) fn reaches_retention(&self, routing: &RoutingPlan) -> bool {
        routing.topics.iter().filter_map(|reached| self.topics.get(&reached.topic)).any(Topic::has_retention)
    }

    /// The messages of a publish that at least one topic retains: for retention, as the newest of their
    /// key, or for a queue.
    fn retained_messages(
        &self,
        routing: &RoutingPlan,
        runs: Runs<'_>,
        mqtt: &MqttState,
    ) -> Vec<MessageRange> {
        let numbered = NumberedRuns::new(runs);
        let mut retained = Vec::new();
        for reached in &routing.topics {
            let Some(topic) = self.topics.get(&reached.topic).expected() else { continue };
            let received = &reached.received;
            if topic.has_retention() {
                retained.extend_from_slice(received);
                continue;
            }
            let certain = reached.routes.iter().filter(|route| self.is_certain(route, &numbered, mqtt));
            retained.extend(certain.map(|route| route.messages));
            if topic.is_compacted() {
                retained.extend(intersection(received, &union(keyed_ranges(runs))));
            }
        }
        union(retained)
    }

    /// Whether the queue of a route cannot miss its messages.
    fn is_certain(&self, route: &Route, runs: &NumberedRuns<'_>, mqtt: &MqttState) -> bool {
        self.queues.get(&route.queue).filter(|queue| queue.config().queue_type.is_mqtt()).is_none_or(
            |queue| {
                !queue.config().backlog.rejects_publishes()
                    && !queue.misses_when_far_behind()
                    && runs
                        .in_range(route.messages)
                        .all(|(_, run)| mqtt.needs_ack(queue, run.routing_key, run.options))
            },
        )
    }
}

fn routing_key_of(publish: &PublishView<'_>, message: u64) -> String {
    let run = NumberedRuns::new(publish.runs).in_range(MessageRange { start: message, count: 1 }).next();

    run.map_or("", |(_, run)| run.routing_key).to_owned()
}
