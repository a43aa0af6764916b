//! A binding in the form that a shard stores.

use quorate_machine::{ShardOp, Start};
use quorate_types::{QueueName, Selector, TopicName};
use serde::{Deserialize, Serialize};

/// The destination and the condition of a binding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Route {
    /// To a queue.
    ToQueue(QueueName, Selector),
    /// To the topic of an exchange or of a stream.
    ToTopic(TopicName, Selector),
}

impl Route {
    /// The operation that adds this route to a topic.
    pub fn bind(self, source: TopicName) -> ShardOp {
        match self {
            Self::ToQueue(queue, selector) => ShardOp::Bind {
                topic: source,
                queue,
                selectors: vec![selector],
                start: Start::Latest,
                create_topic: false,
            },
            Self::ToTopic(to, selector) => ShardOp::BindTopic { from: source, to, selectors: vec![selector] },
        }
    }
}
