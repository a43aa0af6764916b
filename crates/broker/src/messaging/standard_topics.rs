//! Creates the standard exchanges when they are first used, in a virtual host that no AMQP client has opened yet.

use super::VhostClient;
use quorate_machine::{Declare, Publishes};
use quorate_topology::is_reserved;
use quorate_types::{Reason, Refusal};

impl VhostClient {
    /// The standard exchange with which the publishes begin, if the local replica does not have its topic.
    pub(super) fn missing_standard_topic(&self, publishes: &Publishes) -> Option<String> {
        // An AMQP connection has created these topics when it opened the virtual host.
        let topic = publishes.iter().next().filter(|_| self.options.client_retries)?.topic;

        (is_reserved(topic) && self.read(|state| state.topic_config(topic).is_none()).unwrap_or(false))
            .then(|| topic.to_owned())
    }

    /// Needs no permission, because the topic belongs to the broker.
    pub(super) async fn create_standard_topic(&self, name: &str) -> Result<(), Refusal> {
        let Some(create) = Declare::standard_exchange(name) else { return Ok(()) };

        match self.change_as_broker(create.into()).await {
            Err(refusal) if refusal.reason != Reason::TopicExists => Err(refusal),
            _ => Ok(()),
        }
    }
}
