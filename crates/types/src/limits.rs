//! Limits that the state machine enforces. They are replicated state, so all replicas refuse the same operations.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A replica that lacks no more entries than this has caught up: such a lag is normal under load. With a larger lag, commits
/// would have to wait for the replica if another one stopped.
pub const LAG_MAX: u64 = 1_000;

/// The limits of one virtual host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// Maximum encoded size of a message (routing key, key, headers and payload). Default 17 MiB, so that a payload
    /// can have 16 MiB, as in RabbitMQ.
    pub message_bytes_max: u32,
    /// Maximum messages in one publish operation. Default 10,000: more would stall the state machine.
    pub publish_messages_max: u32,
    /// Maximum topics in a virtual host. Default 100,000.
    pub topics_max: u32,
    /// Maximum queues and MQTT sessions in a virtual host. Default 250,000. docs/reference/scaling.md has the measurements.
    pub queues_max: u32,
    /// Maximum queues and MQTT sessions that a client's publish may reach. Default 100,000, which stalls the virtual host for a few
    /// seconds. A dead letter, a due message and a will have no such limit, because no client could send them again.
    pub fan_out_max: u32,
    /// Maximum bindings that one operation adds. Also limits the filters of an MQTT session.
    /// Default 10,000.
    pub bindings_max: u32,
    /// Maximum size of the annotations of all topics and queues in a virtual host. Default 64 MiB.
    pub annotation_bytes_max: u32,
    /// Maximum message ids that a topic remembers in its deduplication window. Default 1,000,000. Each takes about 110
    /// bytes of memory.
    pub message_ids_max: u32,
    /// Maximum keys of a compacted topic. Default 1,000,000. Each takes about 100 bytes of memory, or up to 150 if each
    /// log entry holds only one message of the topic.
    pub keys_max: u32,
    /// A queue refuses publishes while this many of its dead letters wait for a destination. Default 100,000.
    pub waiting_dead_letters_max: u32,
    /// It also refuses them while those dead letters have this stored size. Default 1 GiB.
    pub waiting_dead_letter_bytes_max: u32,
    /// Maximum consumers attached to a queue. Default 10,000.
    pub consumers_max: u32,
    /// Maximum credit with which a consumer attaches. Default 65,535, the largest prefetch of AMQP.
    pub credit_max: u32,
    /// Maximum messages that are leased to one consumer, but not yet sent to it. Default 32,000. Only a fast consumer or a burst
    /// reaches it.
    pub unsent_messages_max: u32,
    /// Maximum stored size of those messages. The last one may exceed it. Default 12 MiB, which is a few socket buffers. A burst may
    /// have a multiple of it.
    ///
    /// Both limits exceed what one connection may have unconfirmed. A queue that drops waiting messages would otherwise drop a part
    /// of a burst, before a fast consumer could report its progress.
    pub unsent_bytes_max: u32,
    /// A replay pauses while its queue has this many ready runs. Default 100,000. A run is one message, or
    /// consecutive messages with the same key and options, and takes up to 16 bytes of memory.
    pub replay_runs_max: u32,
    /// Maximum ready runs at the head of a key-ordered queue whose keys are indexed. Default 100,000. Each takes
    /// up to 400 bytes of memory. Runs behind this window are not delivered until it has room for them.
    pub key_window_runs_max: u32,
    /// Maximum runs or blocks that are packed into one row. Default 256, which is also the highest value.
    pub page_records_max: u32,
    /// Maximum open sessions in a virtual host. Producers and nodes count too. Default 100,000.
    pub sessions_max: u32,
    /// Maximum open sessions of one user, or of one address if clients do not authenticate. Default 10,000.
    pub sessions_per_owner_max: u32,
    /// Maximum producers in a virtual host. Default 10,000.
    pub producers_max: u32,
    /// Maximum producers created by one user, or by one address if clients do not authenticate. Default 1,000.
    pub producers_per_owner_max: u32,
    /// Maximum replies in the reply cache of a session. Default 10,000. A retry whose reply was evicted is refused with
    /// `DUPLICATE`.
    pub reply_cache_entries_max: u32,
    /// Byte budget for the reply caches of all clients of a virtual host. Default 256 MiB.
    ///
    /// A user's caches may grow until they are as large as the unused part of the budget, so a single user can use
    /// half. Beyond that, each session of the user is limited to this budget divided by `sessions_max`. The total can
    /// therefore reach twice the budget. A retry whose reply was evicted is refused with `DUPLICATE`.
    pub reply_cache_bytes_max: u32,
    /// Maximum work of one operation, counted in *steps*. Default 4,000,000, which takes about 0.2 s.
    ///
    /// Matching a filter costs one step. Adding messages to a queue or ending a lease costs ten. An operation
    /// that needs more than the limit is refused, unless it publishes a single message. Once the operations of a log entry have used this many steps in
    /// total, the entry's remaining operations are refused, and the node can propose them again.
    pub steps_max: u32,
    /// Maximum background work (timers, purges, deletes, backfills and compaction) in one log entry, counted in
    /// *transitions*: visits to one run of messages, lease or block. Later entries continue the remaining work. Default
    /// 10,000.
    pub transitions_max: u32,
}

impl Limits {
    /// Maximum delay before the redelivery after a failed attempt: 7 days. It is limited because a delayed message
    /// keeps the payloads of its log entry on disk.
    pub const NACK_DELAY_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);
}

/// `usual`, unless a simulation uses small pages.
fn records(usual: u32) -> u32 {
    u32::try_from(crate::simulation::page_size(usual.into())).unwrap_or(usual)
}

/// These values are frozen, because every replica of a new group starts with the defaults of its own binary. A release changes a limit
/// when it raises the version of a group.
impl Default for Limits {
    fn default() -> Self {
        Self {
            message_bytes_max: 17 << 20,
            publish_messages_max: 10_000,
            topics_max: 100_000,
            queues_max: 250_000,
            fan_out_max: 100_000,
            bindings_max: 10_000,
            annotation_bytes_max: 64 << 20,
            message_ids_max: 1_000_000,
            keys_max: 1_000_000,
            waiting_dead_letters_max: 100_000,
            waiting_dead_letter_bytes_max: 1 << 30,
            consumers_max: 10_000,
            credit_max: 65_535,
            unsent_messages_max: records(32_000),
            unsent_bytes_max: 12 << 20,
            replay_runs_max: 100_000,
            key_window_runs_max: records(100_000),
            page_records_max: records(256),
            sessions_max: 100_000,
            sessions_per_owner_max: 10_000,
            producers_max: 10_000,
            producers_per_owner_max: 1_000,
            reply_cache_entries_max: 10_000,
            reply_cache_bytes_max: 256 << 20,
            steps_max: 4_000_000,
            transitions_max: 10_000,
        }
    }
}
