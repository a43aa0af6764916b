//! Topics, queues and bindings as users declare them. No I/O.
//!
//! [`table`] declares each setting. Every interface turns its input into [`Settings`]. A [`Declaration`] holds the settings and
//! the policies of one object, and derives the [`QueueConfig`] or [`TopicConfig`] that the state machine follows. Nothing converts
//! a configuration back.
//!
//! Every replica runs this code. So a change to a default or to a check needs a new version of the state machine.

pub mod generate;
pub mod table;

mod binding;
mod config;
mod declaration;
mod names;
mod policy;
mod settings;

pub use binding::{Binding, Destination, Route};
pub use config::{
    BacklogLimit, Backoff, DeadLetterLimits, ExchangeKind, HashInput, Lifetime, Owner, PublishRules,
    QUORUM_HIGH_PRIORITY, QueueConfig, QueueKind, QueueType, RetryType, Routing, TopicConfig, WhenFull,
};
pub use declaration::{Declaration, Difference, ShownSetting, Source};
pub use names::{
    LINK_QUEUE_PREFIX, REPLY_ADDRESS_PREFIX, STANDARD_EXCHANGES, STREAM_READER_PREFIX, exchange_name,
    generate_name, generate_queue_name, is_collecting_queue, is_link_queue, is_reply_address, is_reserved,
    is_standard_exchange, is_stream_reader, is_stream_topic, stream_name, stream_topic,
};
pub use policy::{AppliedPolicies, Policy, PolicyKind, Upstreams, is_mirroring_key};
pub use settings::{
    Arguments, Combine, Compare, Family, Form, ObjectType, Problem, Reach, Setting, SettingError,
    SettingValue, Settings, ValueKind, parse_age, parse_duration, parse_size,
};
