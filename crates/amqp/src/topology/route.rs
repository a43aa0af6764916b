//! A binding in the form that a shard stores.

use crate::exception::Exception;
use quorate_machine::{ShardOp, Start};
use quorate_types::{Filter, Selector, SubscriptionName, TopicName};
use serde::{Deserialize, Serialize};

/// The destination and the condition of a binding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Route {
    /// To the subscription of a queue.
    ToSubscription(SubscriptionName, Selector),
    /// To the topic of an exchange or of a stream.
    ToTopic(TopicName, Filter),
}

impl Route {
    /// The route to a topic.
    ///
    /// # Errors
    /// 406 for a condition on headers. The shard forwards a message to other topics before its headers are compared.
    pub fn to_topic(topic: TopicName, selector: Selector) -> Result<Self, Exception> {
        match selector {
            Selector { filter, headers: None } => Ok(Self::ToTopic(topic, filter)),
            _ => Err(Exception::unsupported("a binding from a headers exchange to an exchange or a stream")),
        }
    }

    /// The operation that adds this route to a topic.
    pub fn bind(self, source: TopicName) -> ShardOp {
        match self {
            Self::ToSubscription(subscription, selector) => ShardOp::Bind {
                topic: source,
                subscription,
                selectors: vec![selector],
                start: Start::Latest,
                create_topic: false,
            },
            Self::ToTopic(to, filter) => ShardOp::BindTopic { from: source, to, filters: vec![filter] },
        }
    }
}
