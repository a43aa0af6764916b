//! Converts between the two kinds of binding.

use crate::v1;

impl v1::Binding {
    /// A binding with the same source and condition that forwards to a topic.
    pub fn into_topic_binding(self, to: &str) -> v1::TopicBinding {
        let Self { topic, queue: _, filter, filter_kind, headers, arguments } = self;

        v1::TopicBinding { from: topic, to: to.to_owned(), filter, filter_kind, headers, arguments }
    }
}
