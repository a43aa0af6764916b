//! The functions that a node passes to its broker.

use crate::context::{self, Node};
use crate::{definition, memory, supervisor};
use futures::FutureExt;
use quorate_amqp_server::AmqpServer;
use quorate_broker::{Broker, LinkSyntax, RunLinks};
use std::sync::Arc;

/// Validates and redacts the definitions of all kinds of links.
pub const SYNTAX: LinkSyntax = LinkSyntax {
    parse: definition::summarize,
    redact: definition::redact_json,
    own_queue_name: context::own_queue_name,
    keeps_own_queues: definition::keeps_own_queues,
};

/// Returns the function that runs the links of a virtual host while the node leads it.
pub fn runner(broker: Broker, amqp: Arc<AmqpServer>) -> RunLinks {
    let memory = memory::NodeMemory::new(broker.config().links.memory_bytes_max);
    let node = Arc::new(Node { broker, amqp, memory });

    Arc::new(move |term| supervisor::run(Arc::clone(&node), term).boxed())
}
