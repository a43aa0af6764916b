//! The configurations that follow from the settings of a topic or a queue.

mod backlog;
mod backoff;
mod exchange_kind;
mod hash_input;
mod lifetime;
mod queue;
mod queue_type;
mod topic;
mod values;

pub use backlog::{BacklogLimit, WhenFull};
pub use backoff::{Backoff, RetryType};
pub use exchange_kind::ExchangeKind;
pub use hash_input::HashInput;
pub use lifetime::{Lifetime, Owner};
pub use queue::{DeadLetterLimits, QueueConfig, QueueKind};
pub use queue_type::{QUORUM_HIGH_PRIORITY, QueueType};
pub use topic::{PublishRules, Routing, TopicConfig};
pub(crate) use values::Values;
