//! Converts between the two kinds of binding.

use crate::v1;

impl v1::TopicBinding {
    /// A binding with the same source and condition, and without a queue.
    pub fn condition(&self) -> v1::Binding {
        let Self { from, to: _, filter, filter_kind, headers, arguments } = self.clone();

        v1::Binding { topic: from, queue: String::new(), filter, filter_kind, headers, arguments }
    }
}

impl v1::Binding {
    /// A binding with the same source and condition that forwards to a topic.
    pub fn into_topic_binding(self, to: &str) -> v1::TopicBinding {
        let Self { topic, queue: _, filter, filter_kind, headers, arguments } = self;

        v1::TopicBinding { from: topic, to: to.to_owned(), filter, filter_kind, headers, arguments }
    }
}
