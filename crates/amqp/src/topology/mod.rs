//! Translates the declarations of exchanges and queues, and words their errors as RabbitMQ does. An exchange is a topic.

mod binding_id;
mod consumer_arguments;
mod declarations;
mod names;
mod resource;

pub use binding_id::BindingId;
pub use consumer_arguments::StreamStart;
pub(crate) use consumer_arguments::{ConsumerArguments, STREAM_OFFSET};
pub use declarations::{QueueDeclaration, parse_exchange};
pub(crate) use names::{DIRECT_REPLY_TO, parse_queue_name};
pub use names::{node_name, parse_exchange_name};
pub use resource::Resource;
