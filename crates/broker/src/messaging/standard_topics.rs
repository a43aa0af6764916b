//! Creates the topics through which clients publish to a queue or to MQTT clients, in a namespace that no AMQP client has opened yet.

use super::ShardClient;
use quorate_amqp::topology::{DEFAULT_EXCHANGE, ExchangeDeclaration};
use quorate_machine::{Publishes, ShardOp};
use quorate_types::{Reason, Refusal};

impl ShardClient {
    /// Whether the publishes begin with the default exchange, and the local replica does not have its topic.
    pub(super) fn lacks_default_topic(&self, publishes: &Publishes) -> bool {
        // An AMQP connection has created the topic when it opened the virtual host.
        self.options.client_retries
            && publishes.iter().next().is_some_and(|publish| publish.topic == DEFAULT_EXCHANGE)
            && self.read(|shard| shard.topic_config(DEFAULT_EXCHANGE).is_none()).unwrap_or(false)
    }

    /// Needs no permission, because the topic belongs to the broker.
    pub(super) async fn create_standard_topic(&self, name: &str) -> Result<(), Refusal> {
        let standard = ExchangeDeclaration::standard().find(|one| one.name.as_str() == name);
        let Some(exchange) = standard else { return Ok(()) };

        let config = exchange.config();
        let annotations = exchange.annotations();
        match self.change(ShardOp::CreateTopic { topic: exchange.name, config, annotations }).await {
            Err(refusal) if refusal.reason != Reason::TopicExists => Err(refusal),
            _ => Ok(()),
        }
    }
}
