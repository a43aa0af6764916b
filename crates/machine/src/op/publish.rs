//! Arguments of the publish and commit operations.

use super::publishes::{PublishView, Publishes, PublishesBuilder, RunView, Runs};
use super::settlement::Settlement;
use super::{ConsumerToken, Op, VhostOp};
use crate::message::options::MessageOptions;
use quorate_types::ConsumerId;
use quorate_types::{QueueName, RoutingKey, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An owned [`PublishView`], from which tests build [`Publishes`]. Nodes use [`PublishesBuilder`], which does not
/// allocate for each publish.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publish {
    /// The topic to publish to.
    pub topic: TopicName,
    /// The messages in order. Consecutive messages with the same routing data form one run.
    pub runs: Vec<PublishRun>,
    /// See [`PublishView::fragment_bytes`].
    pub fragment_bytes: u32,
    /// See [`PublishView::message_bytes_max`].
    pub message_bytes_max: u32,
    /// See [`PublishView::create_topic`].
    pub create_topic: bool,
    /// See [`PublishView::mandatory`].
    pub mandatory: bool,
}

/// Consecutive messages with the same routing data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishRun {
    /// The routing key of the messages.
    pub routing_key: RoutingKey,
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
    /// recognizes the message id (`ALREADY_PUBLISHED`), or if it would be discarded (`UNROUTABLE`).
    pub must_store: bool,
}

/// The settlements of one consumer in a commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitSettle {
    /// The queue of the leases.
    pub queue: QueueName,
    /// The identity token of the consumer that holds the leases. Only that consumer knows the token.
    pub token: ConsumerToken,
    /// The epoch of the attach that received the messages (see [`crate::ConsumerIdentity::epoch`]); 0 if the client
    /// does not count its attaches. The leases of another attach are stale even if their positions and attempts match,
    /// as they can in a virtual host that was created again or restored.
    pub epoch: u64,
    /// The ranges of positions to settle, each with its verdict.
    pub settlements: Vec<Settlement>,
}

/// The settlements and publishes of a client that has sent them in turns.
///
/// Each publish must follow the earlier settlements, which make room in a full queue. Each settlement must be durable only together
/// with the earlier publishes. One operation for each turn would be slow, and this single one satisfies both. Unlike in a [`Commit`],
/// each part has its own outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettleAndPublish {
    /// The settlements of each consumer, which are applied first. They are stale if the consumer has ended.
    pub settles: BTreeMap<ConsumerId, Vec<Settlement>>,
    /// As in [`VhostOp::Publish`], except that they are never sent in parts.
    pub publishes: Publishes,
}

impl Publish {
    /// Appends the publish to a list of encoded publishes.
    pub(super) fn encode(&self, builder: &mut PublishesBuilder) {
        let runs: Vec<RunView<'_>> = self.runs.iter().map(PublishRun::view).collect();

        builder.push(&PublishView {
            topic: self.topic.as_str(),
            runs: Runs::Listed(&runs),
            fragment_bytes: self.fragment_bytes,
            message_bytes_max: self.message_bytes_max,
            create_topic: self.create_topic,
            mandatory: self.mandatory,
            allow_partial: false,
        });
    }
}

impl From<Publish> for Op {
    fn from(publish: Publish) -> Self {
        VhostOp::Publish(Publishes::new([&publish])).into()
    }
}

impl PublishRun {
    fn view(&self) -> RunView<'_> {
        RunView { routing_key: self.routing_key.as_str(), count: self.count, options: self.options }
    }
}
