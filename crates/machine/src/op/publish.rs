//! Arguments of the publish and commit operations.
//!
//! The *block* is the payload section of the log entry, with one *fragment* per publish (see [`crate::block`]). The
//! *gateway* is the node that received the client's request.

use super::ConsumerToken;
use super::publishes::{PublishView, Publishes, Runs};
use super::settlement::Settlement;
use crate::message::options::MessageOptions;
use quorate_types::{Subject, SubscriptionName, TopicName};
use serde::{Deserialize, Serialize};

/// Messages for one topic. This struct holds the routing data; headers and payloads are in the entry's block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publish {
    /// The topic to publish to.
    pub topic: TopicName,
    /// The messages in order. Consecutive messages with the same routing data form one run.
    pub runs: Vec<PublishRun>,
    /// Length of this publish's fragment of the block, in bytes.
    pub fragment_bytes: u32,
    /// Size of the largest message, in bytes. Checked against the message size limit.
    pub message_bytes_max: u32,
    /// Whether to create the topic with default settings if it does not exist (the gateway's `auto_create_topics`
    /// setting).
    pub create_topic: bool,
    /// Whether to refuse the entire publish (`UNROUTABLE`) if one of its messages reaches no subscription, either
    /// directly or through forwarding. Header conditions of bindings are ignored, because `apply` does not read
    /// messages.
    pub mandatory: bool,
}

/// Consecutive messages with the same routing data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishRun {
    /// The subject (routing key) of the messages.
    pub subject: Subject,
    /// Number of messages, at least 1.
    pub count: u32,
    /// The options of the messages.
    pub options: MessageOptions,
}

/// Settlements and publishes that are applied atomically.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// The settlements, grouped by consumer. A consumer may occur more than once, but a message may not.
    pub settles: Vec<CommitSettle>,
    /// The publishes, in the publisher's order. May be empty.
    pub publishes: Publishes,
    /// Whether to refuse the commit unless all of its messages are stored. A message is not stored if its topic
    /// recognizes the message id (`ALREADY_PUBLISHED`), or if it would be discarded (`UNROUTABLE`). Bindings with
    /// header conditions do not count as storing it.
    pub must_store: bool,
}

/// The settlements of one consumer in a commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitSettle {
    /// The subscription of the leases.
    pub subscription: SubscriptionName,
    /// The identity token of the consumer that holds the leases. Only that consumer knows the token.
    pub token: ConsumerToken,
    /// The epoch of the attach that received the messages (see [`crate::ConsumerIdentity::epoch`]); 0 if the client
    /// does not count its attaches. The leases of another attach are stale even if their positions and attempts match,
    /// as they can in a namespace that was created again or restored.
    pub epoch: u64,
    /// The ranges of positions to settle, each with its verdict.
    pub settlements: Vec<Settlement>,
}

impl Publish {
    /// Number of messages in the publish.
    pub fn count(&self) -> u64 {
        self.runs.iter().map(|r| u64::from(r.count)).sum()
    }

    /// A borrowed view of the publish, which is the form that `apply` works with.
    pub fn view(&self) -> PublishView<'_> {
        PublishView {
            topic: self.topic.as_str(),
            runs: Runs::Plain(&self.runs),
            fragment_bytes: self.fragment_bytes,
            message_bytes_max: self.message_bytes_max,
            create_topic: self.create_topic,
            mandatory: self.mandatory,
        }
    }
}
