//! Queries about dead-letter topics and their subscriptions. Statistics use them to tell dead letters that wait for an
//! operator from an ordinary backlog.

use crate::shard::{Shard, Subscription, Topic};
use quorate_types::{TopicId, TopicName};

impl Shard {
    /// Names of the topics that are the dead-letter topic of a subscription, in ascending order.
    pub fn dead_letter_topic_names(&self) -> impl Iterator<Item = &TopicName> {
        self.config_counts.dead_letter_users.topics()
    }

    /// Whether the subscription is where dead letters end up: it is bound to dead-letter topics only, has no dead-letter
    /// topic of its own, and its first unsettled message, if any, is a dead letter.
    ///
    /// The bindings alone are not enough, because in a retry loop the topic of the workers is a dead-letter topic too.
    pub(crate) fn holds_dead_letters(&self, subscription: &Subscription) -> bool {
        let users = &self.config_counts.dead_letter_users;
        let is_dead_letter_topic =
            |id: &TopicId| self.topic_name(*id).is_some_and(|name| users.is_used(name));
        subscription.config.dead_letter_topic.is_none()
            && !subscription.topics.is_empty()
            && subscription.topics.iter().all(is_dead_letter_topic)
            && self.is_empty_or_starts_with_dead_letter(subscription)
    }

    fn is_empty_or_starts_with_dead_letter(&self, subscription: &Subscription) -> bool {
        let Some(run) = subscription.runs().next() else { return true };
        let topic = self.topics.get(&run.topic);
        let Some((_, block)) = topic.and_then(|topic| topic.block_at(run.offset)) else { return false };

        // A message that was redriven to the subscription in which it failed is not a dead letter.
        block.death().is_some_and(|death| death.subscription != subscription.name)
    }

    /// Number of messages that are retained in dead-letter topics without a subscription. No subscription counts them.
    /// A topic whose oldest message is not a dead letter is skipped, because it also carries ordinary messages.
    pub fn unsubscribed_dead_letters(&self) -> u64 {
        let topics =
            self.config_counts.dead_letter_users.topics().filter_map(|name| self.find_topic(name.as_str()));
        let starts_with_dead_letter =
            |topic: &Topic| topic.blocks.iter().next().is_some_and(|(_, block)| block.death().is_some());
        let counted = topics.filter(|topic| topic.bindings.is_empty() && starts_with_dead_letter(topic));
        counted.map(|topic| topic.messages()).sum()
    }
}
