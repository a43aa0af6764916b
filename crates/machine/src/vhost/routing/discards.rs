//! Finds the messages that a topic *discards*: neither that topic nor one behind it stores them, or they return
//! to their publisher.
//!
//! A deduplication window must not remember the ID of such a message. It would otherwise drop a second attempt that has a route.

use super::messages::NewIds;
use super::range_set::{MessageRange, NumberedRuns, difference, intersection, keyed_ranges, union};
use super::{Router, RoutingPlan, TopicRouting, take_steps};
use crate::op::publishes::{PublishView, Runs};
use crate::op_error::{Invalid, OpError};
use crate::vhost::Topic;
use quorate_types::TopicId;
use std::collections::BTreeMap;

impl Router<'_> {
    /// Sets [`TopicRouting::discarded`] if a window needs it. Returns `None` if `steps_left` does not suffice.
    pub(super) fn find_discarded(
        &self,
        routing: &mut RoutingPlan,
        runs: Runs<'_>,
        steps_left: &mut u64,
    ) -> Option<()> {
        let mut topics = routing.topics.iter().filter_map(|reached| self.topics.get(&reached.topic));
        if !topics.any(Topic::deduplicates) || !runs.into_iter().any(|run| run.options.message_id.is_some()) {
            return Some(());
        }

        // The original of a duplicate is stored.
        let mut pending: BTreeMap<TopicId, Vec<MessageRange>> = BTreeMap::new();
        for &(topic, range) in &routing.duplicates {
            pending.entry(topic).or_default().push(range);
        }

        let keyed = union(keyed_ranges(runs));
        let mut sources: BTreeMap<TopicId, Vec<(TopicId, MessageRange)>> = BTreeMap::new();
        for reached in &routing.topics {
            pending.entry(reached.topic).or_default().extend(self.stored_by(reached, &keyed, steps_left)?);

            for &(to, range) in &reached.destinations {
                sources.entry(to).or_default().push((reached.topic, range));
            }
        }

        // Follow the stored messages back along the bindings.
        let mut stored: BTreeMap<TopicId, Vec<MessageRange>> = BTreeMap::new();
        while let Some((topic, ranges)) = pending.pop_last() {
            let known = stored.entry(topic).or_default();
            take_steps(steps_left, (1 + known.len() + ranges.len()) as u64)?;

            let new = difference(&union(ranges), known);
            *known = union([known.as_slice(), &new].concat());

            for &(from, range) in sources.get(&topic).into_iter().flatten().filter(|_| !new.is_empty()) {
                take_steps(steps_left, new.len() as u64)?;
                pending.entry(from).or_default().extend(intersection(&[range], &new));
            }
        }

        for reached in &mut routing.topics {
            let kept = difference(stored.entry(reached.topic).or_default(), &routing.returned);
            reached.discarded = difference(&reached.received, &kept);
        }
        Some(())
    }

    /// The messages that a topic stores for its queues, its retention or its compaction.
    fn stored_by(
        &self,
        reached: &TopicRouting,
        keyed: &[MessageRange],
        steps_left: &mut u64,
    ) -> Option<Vec<MessageRange>> {
        let topic = self.topics.get(&reached.topic);
        if topic.is_some_and(Topic::has_retention) {
            return Some(reached.received.clone());
        }

        let routes = reached.routes.iter().chain(&reached.second_copies);
        let mut stored = Vec::from_iter(routes.map(|route| route.messages));
        if topic.is_some_and(Topic::is_compacted) {
            take_steps(steps_left, keyed.len() as u64)?;
            stored.extend(intersection(&reached.received, keyed));
        }
        Some(stored)
    }

    /// Removes the IDs of discarded messages from `new_ids`, so that a later publish of the same commit can use them.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if such an ID has already made a later message of the same publish a duplicate.
    pub(crate) fn release_discarded_ids(
        &self,
        publish: &PublishView<'_>,
        routing: &RoutingPlan,
        new_ids: &mut NewIds,
    ) -> Result<(), OpError> {
        if routing.topics.iter().all(|reached| reached.discarded.is_empty()) {
            return Ok(());
        }

        let numbered = NumberedRuns::new(publish.runs);
        let mut released = NewIds::new();
        for (index, reached) in routing.topics.iter().enumerate() {
            for (_, run) in reached.discarded.iter().flat_map(|range| numbered.in_range(*range)) {
                let id = if index == 0 { run.options.message_id } else { run.options.id_from_header() };
                released.extend(new_ids.take(&(reached.topic, id)));
            }
        }

        for &(topic, range) in &routing.duplicates {
            let is_lost =
                numbered.in_range(range).any(|(_, run)| released.contains(&(topic, run.options.message_id)));

            if let Some(topic) = self.topics.get(&topic).filter(|_| is_lost) {
                let count = u32::try_from(publish.count()).unwrap_or(u32::MAX);
                return Err(Invalid::MessageIdInBatch { topic: topic.name().to_string(), count }.into());
            }
        }
        Ok(())
    }
}
