//! Queries about the topics that receive dead letters.

use crate::vhost::VhostState;
use quorate_types::TopicName;

impl VhostState {
    /// Names of the topics that are the dead-letter topic of a queue, in ascending order.
    pub fn dead_letter_topic_names(&self) -> impl Iterator<Item = &TopicName> {
        self.config_counts.dead_letter_users.topics()
    }

    /// The sum of [`crate::TopicView::dead_letters`] over all topics.
    pub fn dead_letters_in_topics(&self) -> u64 {
        let topics = self.dead_letter_topic_names().filter_map(|name| self.find_topic(name.as_str()));

        topics.map(|topic| self.dead_letters_in_topic(topic)).sum()
    }
}
