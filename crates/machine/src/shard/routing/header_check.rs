//! Helps the leader to check headers, which the state machine cannot read, for mandatory publishes and alternate topics.

use super::range_set::{MessageRange, difference, union};
use super::subject_index::Target;
use crate::op::publishes::Runs;
use crate::shard::{RoutingPlan, Shard};
use quorate_types::Selector;

impl Shard {
    /// Whether a message that is published to this topic may meet a binding that compares headers.
    pub fn may_compare_headers(&self, topic: &str) -> bool {
        self.find_topic(topic).is_some_and(|topic| topic.forwards() || !topic.backfills.is_empty())
    }

    /// Whether a subscription receives this topic's new messages a moment after they are stored, as with a binding that
    /// compares headers. False during a replay, which can take any time.
    pub fn routes_shortly_after_storing(&self, topic: &str) -> bool {
        self.find_topic(topic).is_some_and(|topic| {
            !topic.backfills.is_empty()
                && topic.backfills.values().all(|backfill| backfill.ready_runs_max.is_none())
        })
    }

    /// Whether any topic has an alternate topic.
    pub fn has_alternate_topics(&self) -> bool {
        self.alternate_users.topics().next().is_some()
    }

    /// Whether the headers of a message that is published to this topic may decide if it goes to an alternate topic.
    pub fn alternate_may_depend_on_headers(&self, topic: &str) -> bool {
        let Some(source) = self.find_topic(topic).filter(|topic| topic.forwards()) else { return false };

        let mut reached = self.downstream_topics(source.id).into_iter().filter_map(|id| self.topics.get(&id));
        reached.any(|topic| topic.config.alternate_topic.is_some() && !topic.backfills.is_empty())
    }

    /// Finds the messages of a publish that reach no subscription, although their subject matches a binding.
    ///
    /// `matches` says whether the message with a number matches a selector. It is called only for messages that
    /// depend on their headers, and at most `comparisons_max` times. The messages after that count as matched.
    pub fn unmatched_messages(
        &self,
        topic: &str,
        runs: Runs<'_>,
        comparisons_max: usize,
        mut matches: impl FnMut(u32, &Selector) -> bool,
    ) -> Vec<u32> {
        let mut steps_left = comparisons_max as u64;
        let topic = self.topic_names.get(topic);
        let routing = topic.and_then(|topic| self.route_within(topic, runs, &mut steps_left));
        let Some(routing) = routing else { return Vec::new() };

        let certain = routing.topics.iter().flat_map(|reached| reached.certain_routes());
        let certain = union(certain.map(|route| route.messages).collect());
        let uncertain = difference(&routing.routed(), &certain);

        let mut comparisons = 0;
        let numbers = uncertain.iter().flat_map(|range| range.start..range.end());

        let unmatched = numbers.filter_map(|number| {
            let number = u32::try_from(number).ok()?;
            let is_matched = self.selectors_on_the_way(&routing, number).any(|selector| {
                comparisons += 1;
                comparisons > comparisons_max || matches(number, selector)
            });

            (!is_matched).then_some(number)
        });

        unmatched.collect()
    }

    /// The selectors of all bindings of the topics that receive a message.
    fn selectors_on_the_way(&self, routing: &RoutingPlan, number: u32) -> impl Iterator<Item = &Selector> {
        let contains = move |range: &MessageRange| (range.start..range.end()).contains(&number.into());
        let reached = routing.topics.iter().filter(move |reached| reached.received.iter().any(contains));

        reached
            .filter_map(|reached| self.topics.get(&reached.topic))
            .flat_map(|topic| topic.bindings.values().flat_map(|selectors| selectors.keys()))
    }
}

/// The messages that a topic does not send to its alternate topic. `selected` has the bindings that their subjects match.
pub(super) fn matched_messages(selected: &[(Target, MessageRange)], runs: Runs<'_>) -> Vec<MessageRange> {
    let mut marked = Vec::new();
    let mut start = 0;
    for run in runs {
        let range = MessageRange { start, count: run.count.into() };
        marked.extend(run.options.is_unmatched.then_some(range));
        start = range.end();
    }

    let mut matched = Vec::new();
    let mut candidates = Vec::new();
    for &(target, range) in selected {
        match target {
            Target::Candidate(_) => candidates.push(range),
            Target::Subscription(_) | Target::Topic(_) => matched.push(range),
        }
    }

    matched.extend(difference(&union(candidates), &union(marked)));
    union(matched)
}
