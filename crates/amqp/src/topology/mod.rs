//! Exchanges, queues and bindings, and how they map to a shard.
//!
//! AMQP needs a virtual host with one shard, and an exchange is a topic. The state machine
//! knows no AMQP term, so the flags and arguments of a declaration are stored in annotations whose keys begin with
//! `amqp.`. A topic or queue without them, which was created over gRPC, counts as a durable topic exchange or a
//! durable queue.

mod argument_reader;
mod arguments;
mod binding;
mod consumer_arguments;
mod exchange;
mod federation;
mod labels;
mod names;
mod policy;
mod policy_effect;
mod publish_rules;
mod queue;
mod queue_arguments;
mod resource;
mod route;
mod stream;

pub use arguments::{Arguments, is_declared, is_durable};
pub use binding::{Binding, Destination};
pub(crate) use consumer_arguments::ConsumerArguments;
pub use exchange::{ExchangeDeclaration, ExchangeKind};
pub use federation::Upstreams;
pub use labels::label_annotations;
pub use names::{DEFAULT_EXCHANGE, LINK_QUEUE_PREFIX, is_link_queue, is_reply_address, is_reserved};
pub(crate) use names::{
    DIRECT_REPLY_TO, exchange_of_topic, generate_name, parse_exchange_name, parse_queue_name,
};
pub use policy::{ObjectType, check_policy_values, definition_json, problem_with_key};
pub use policy_effect::{EffectivePolicy, PolicyChange};
pub use publish_rules::PublishRules;
pub use queue::QueueDeclaration;
pub use resource::Resource;
pub use route::Route;
pub(crate) use stream::STREAM_OFFSET;
pub use stream::{
    STREAM_PREFIX, StreamDeclaration, StreamStart, is_stream_reader, is_stream_topic, stream_name,
    stream_topic,
};
