//! Federation: links that a policy derives for queues and exchanges (<https://www.rabbitmq.com/docs/federation>).
//!
//! The row of an *upstream* names another broker, and runs nothing itself. Each pair of a federated object and one of its upstreams
//! has a link. That of a queue is a shovel on demand. That of an exchange also copies the bindings to the upstream.

mod bindings;
mod exchange;
mod objects;
mod plans;
pub(crate) mod retirement;
#[cfg(test)]
mod tests;
mod upstream;

pub(crate) use exchange::FederatedExchange;
pub(crate) use objects::FederatedObject;
pub(crate) use plans::{plans, retiring_plan};
pub(crate) use upstream::{OWN_HOST, parse_queue_arguments, summarize_set, summarize_upstream};

/// Begins the names of the queues and exchanges that a link declares at its upstream, as in RabbitMQ. They are never federated.
const NAME_PREFIX: &str = "federation: ";
