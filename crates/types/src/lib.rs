//! Basic types that all Quorate crates share: names, ids, filters, limits and refusals (errors with a stable reason
//! code), byte buffers, and hooks for the simulator. This crate does no I/O and reads no clock.
//!
//! Names and filters are newtypes that are validated on construction, so code that receives one need not check it.

mod access;
mod backoff;
mod client_label;
mod failure_text;
mod fair_shares;
mod filter;
#[cfg(test)]
mod fuzz;
mod id;
mod limits;
mod memory;
pub mod message;
pub mod mqtt;
mod name;
mod name_pattern;
mod parts;
mod random;
mod refusal;
mod rope;
mod selector;
pub mod simulation;
mod text;
mod text_filter;
mod time;
mod traceparent;
pub mod units;

pub use access::{Permission, USER_BYTES_MAX, UserName, UserNameError};
pub use backoff::Backoff;
pub use client_label::{ClientLabel, ClientLabelError};
pub use failure_text::{FailureText, FailureTextError};
pub use fair_shares::fair_shares;
pub use filter::{
    Filter, FilterError, FilterKind, ROUTING_KEY_LIST_BYTES_MAX, ROUTING_KEY_SEPARATOR, RoutingKey,
    routing_keys, words,
};
pub use id::{
    BootId, ClusterId, ConsumerId, GroupId, Incarnation, LogId, NodeId, QueueId, SessionId, TopicId, VhostId,
    Voter,
};
pub use limits::{LAG_MAX, Limits};
pub use memory::{Memory, MemoryUse};
pub use name::{
    DEFAULT_EXCHANGE, DELAY_PREFIX, DIRECT_REPLY_TO, HIDDEN_NAME, NAME_BYTES_MAX, NameError, ProducerName,
    QueueName, RoleName, STREAM_PREFIX, TopicName, VhostName,
};
pub use name_pattern::NamePattern;
pub use parts::Parts;
pub use random::SplitMix64;
pub use refusal::{Kind, Reason, Refusal};
pub use rope::Rope;
pub use selector::{HeaderMatch, HeaderMatchError, MatchRule, Selector};
pub use text_filter::TextFilter;
pub use time::{ACTIVITY_INTERVAL, BEHIND_AFTER, CLOSE_PAUSE, Clock, Entropy, Millis, RECENT_LOSS};
pub use traceparent::{TraceParent, TraceParentError};
