//! Routes and stores a publish that the leader has split into several fragments ([`crate::Machine::split_by_size`]). Each
//! fragment becomes a block of its own.

use super::append::discarded_ranges;
use super::range_set::{MessageRange, NumberedRuns, union};
use super::{Route, RoutingPlan};
use crate::block::FragmentSize;
use crate::context::Context;
use crate::expected::Expected;
use crate::op::applied::Appended;
use crate::op::publishes::{PublishView, RunView, Runs};
use crate::shard::{Block, Content, Shard, Subscription};
use quorate_types::{TopicId, simulation};

/// The routing of one fragment of a split publish.
#[derive(Clone, Debug)]
pub(super) struct FragmentRouting {
    pub(super) size: FragmentSize,
    /// The numbers of the fragment's messages in the publish.
    messages: MessageRange,
    /// Here the messages are numbered from the start of the fragment.
    pub(super) plan: RoutingPlan,
}

impl Shard {
    /// Whether a message of the publish may go to a subscription that limits the bytes of its backlog. Every dead-letter
    /// topic and alternate topic is assumed to lead to one, because it is not known yet which messages go there.
    pub(crate) fn may_reach_byte_limit(&self, publish: &PublishView<'_>, steps_left: &mut u64) -> bool {
        let topic = self.topic_names.get(publish.topic);
        let routing =
            topic.and_then(|topic| self.route_within(topic, publish.runs, Content::UNKNOWN, steps_left));
        let Some(routing) = routing else { return false };

        let mut topics = routing.topics.iter().filter_map(|reached| self.topics.get(&reached.topic));
        let routes = routing.topics.iter().flat_map(|reached| &reached.routes);
        let mut subscriptions = routes.filter_map(|route| self.subscriptions.get(&route.subscription));

        routing.depends_on_content
            || topics.any(|topic| topic.config.alternate_topic.is_some())
            || subscriptions.any(Subscription::may_lead_to_byte_limit)
    }

    /// Like [`Self::route_within`], but also routes each fragment if the publish is split.
    pub(crate) fn route_publish(
        &self,
        source: TopicId,
        publish: &PublishView<'_>,
        mut content: Content<'_>,
        steps_left: &mut u64,
    ) -> Option<RoutingPlan> {
        let mut routing = self.route_within(source, publish.runs, content, steps_left)?;
        if publish.split_fragments.is_empty() {
            return Some(routing);
        }

        let runs = NumberedRuns::new(publish.runs);
        let mut start = 0;

        for size in publish.split_fragments.iter().map(FragmentSize::from) {
            let messages = MessageRange { start, count: size.count.into() };
            let runs: Vec<RunView<'_>> = runs.in_range(messages).map(|(_, run)| run).collect();
            let plan = self.route_within(source, Runs::Listed(&runs), content, steps_left)?;

            routing.fragments.push(FragmentRouting { size, messages, plan });
            start = messages.end();
            content = content.skip(size.bytes);
        }

        Some(routing)
    }

    /// Like [`Self::append_and_forward`], for a routing from [`Self::route_publish`]. `whole` describes all fragments.
    pub(crate) fn append_publish(
        &mut self,
        runs: Runs<'_>,
        whole: Block,
        routing: &RoutingPlan,
        ctx: &mut Context,
    ) -> Appended {
        let Some(source) = routing.topics.first().filter(|_| !routing.fragments.is_empty()) else {
            return self.append_and_forward(runs, whole, routing, ctx);
        };
        simulation::reached("publish split for a limit in bytes");

        let Some(topic) = self.topics.get(&source.topic).expected() else { return Appended::default() };
        let first_offset = topic.next_offset;
        let routed = Route::by_subscription(&topic.without_backfills(&source.routes)).count();

        let runs = NumberedRuns::new(runs);
        let mut position = whole.fragment;
        let mut discarded = Vec::new();

        for FragmentRouting { size, messages, plan } in &routing.fragments {
            let runs: Vec<RunView<'_>> = runs.in_range(*messages).map(|(_, run)| run).collect();
            let block = Block { fragment: position, count: size.count, bytes: size.bytes, ..whole.clone() };

            for part in self.append_and_forward(Runs::Listed(&runs), block, plan, ctx).discarded {
                discarded.push(MessageRange {
                    start: messages.start + u64::from(part.first),
                    count: part.count.into(),
                });
            }
            position = position.saturating_add(size.bytes);
        }

        Appended {
            first_offset,
            count: whole.count,
            routed: u32::try_from(routed).unwrap_or(u32::MAX),
            duplicate_of: None,
            discarded: discarded_ranges(&union(discarded)),
        }
    }
}
