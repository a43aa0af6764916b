//! The conditions that are reported as `LIMIT_REACHED`. The message of a variant is its documentation.
//!
//! Variants are encoded by their position, so add new ones at the end.

use quorate_types::{ProducerName, QueueName, TopicName};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// A limit that an operation would exceed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Error)]
pub enum Limit {
    // Limits of the cluster.
    #[error("the cluster has reached its limit of {max} nodes: remove a node first")]
    Nodes { max: usize },
    #[error("the cluster has reached its limit of {max} virtual hosts: delete unused virtual hosts")]
    Vhosts { max: usize },
    #[error("the cluster has reached its limit of {max} users: delete unused users")]
    Users { max: usize },
    #[error("the cluster has reached its limit of {max} roles: delete unused roles")]
    Roles { max: usize },
    #[error("the cluster has reached its limit of {max} quotas: delete unused quotas")]
    Quotas { max: usize },
    #[error("a user can have at most {max} roles: assign fewer roles")]
    RolesOfUser { max: usize },
    #[error("a role can have at most {max} grants: split it into several roles")]
    GrantsOfRole { max: usize },
    #[error(
        "the permissions and tags of a user can have at most {max} bytes: use shorter patterns, or a role"
    )]
    UserSize { max: usize },

    // Limits of a virtual host.
    #[error(
        "the virtual host has reached its limit of {max} sessions: close some, or wait until idle ones expire"
    )]
    Sessions { max: u32 },
    #[error(
        "this user or address has reached its limit of {max} sessions in the virtual host: close some, or wait until idle ones expire"
    )]
    SessionsOfOwner { max: u32 },
    #[error("the virtual host has reached its limit of {max} producers: delete unused producers")]
    Producers { max: u32 },
    #[error(
        "producer {producer} was not created, because this user or address has reached its limit of {max} producers in the virtual host: delete unused producers"
    )]
    ProducersOfOwner { producer: ProducerName, max: u32 },
    #[error("the virtual host has reached its limit of {max} topics: delete unused topics")]
    Topics { max: u32 },
    #[error("the virtual host has reached its limit of {max} queues: delete unused queues")]
    Queues { max: u32 },

    // Limits of a topic or a queue.
    #[error("queue {queue} has reached its limit of {max} consumers: stop a consumer first")]
    Consumers { queue: QueueName, max: u32 },
    #[error("one request can add at most {max} bindings: send several")]
    Bindings { max: u32 },

    #[error(
        "topic {topic} has reached its limit of {max} message ids: publish more slowly, or choose a shorter message id window"
    )]
    MessageIds { topic: String, max: u32 },
    #[error(
        "the compacted topic {topic} would have more than {max} keys: delete keys by publishing empty messages, or use several topics"
    )]
    Keys { topic: TopicName, max: u32 },

    // Limits of a virtual host.
    #[error("the queue limit ({max}) is reached: delete a queue, or raise max-queues")]
    VhostQueues { max: i64 },
    #[error("the policies of the virtual host would have more than {max} bytes: delete unused policies")]
    PolicyBytes { max: usize },
    #[error("a policy, a description or a list of tags has more than {max} bytes: shorten it")]
    SettingBytes { max: usize },

    // Limits of annotations.
    #[error("the annotations would have {bytes} bytes, and the limit is {max}: shorten them, or remove some")]
    Annotations { bytes: u64, max: u64 },
    #[error(
        "the virtual host has reached its limit of {max} bytes of annotations: delete unused topics and queues"
    )]
    VhostAnnotations { max: u32 },

    // Limits of one request.
    #[error("the publish has more than {max} messages: send it in parts")]
    PublishMessages { max: u32 },
    #[error(
        "nothing was stored, because routing {count} messages of topic {topic} to their queues is too much work for one request: publish fewer messages at a time, or bind fewer queues"
    )]
    PublishWork { topic: String, count: u64 },
    #[error("the commit has more than {max} messages: commit fewer at a time")]
    CommitMessages { max: u32 },
    #[error(
        "one request can settle at most {ranges_max} ranges that cover {leases_max} leases in total: send it in parts"
    )]
    Settlements { ranges_max: usize, leases_max: u64 },
    #[error("the request selects {ranges} ranges of dead letters, and the limit is {max}: send it in parts")]
    DeadLetterRanges { ranges: usize, max: usize },
    #[error(
        "nothing was purged, because queue {0} has too many messages to count in one request: purge before a lower position first, or purge all messages"
    )]
    PurgeWork(QueueName),
    #[error(
        "the consumer cannot pull, because it holds {max} messages, which is the limit: settle some first"
    )]
    PulledMessages { max: u64 },
    #[error(
        "the patterns with many wildcards would have more than {max} words in this virtual host: use fewer wildcards, or remove such bindings"
    )]
    ComplexPatterns { max: u64 },

    // Limits of links.
    #[error(
        "a virtual host can have at most {max} links, with {bytes_max} bytes in total: delete unused links"
    )]
    Links { max: usize, bytes_max: usize },
    #[error("the link has more than {max} bytes: shorten its definition")]
    LinkBytes { max: usize },

    // Limits of MQTT.
    #[error("the MQTT session has reached its limit of {max} subscriptions: unsubscribe, or use wildcards")]
    MqttFilters { max: u32 },
    #[error(
        "the MQTT session has reached its limit of {max} shared subscriptions: unsubscribe, or use wildcards"
    )]
    MqttShares { max: usize },
    #[error("the virtual host has reached its limit of {max} retained messages: delete unused ones")]
    RetainedMessages { max: u64 },

    #[error(
        "more than {max} retained messages wait in the MQTT session: receive them before subscribing again"
    )]
    RetainedCopies { max: u64 },

    #[error(
        "the message was not stored, because it would go from topic {topic} to {queues} queues, and the limit is {max}: divide them among several routing keys"
    )]
    FanOut { topic: String, queues: u64, max: u32 },
}
