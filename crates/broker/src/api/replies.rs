//! Creates the queue in which a client receives the replies to its requests.

use super::Broker;
use crate::messaging::ShardClient;
use quorate_amqp::topology::QueueDeclaration;
use quorate_machine::ShardOp;
use quorate_types::{DEFAULT_EXCHANGE, QueueName, Reason, Refusal};

impl Broker {
    /// Creates a queue for direct replies, which ends with its first consumer. Needs no permission, because its name is random.
    /// The client must be able to [own](ShardClient::owner) queues.
    ///
    /// # Errors
    /// `WRONG_SHARD` unless the shard has the default exchange, which routes the replies. Otherwise as [`ShardClient::change`].
    pub async fn create_reply_queue(&self, shard: &ShardClient) -> Result<QueueName, Refusal> {
        let place = shard.location().place;
        if !place.is_home_of(DEFAULT_EXCHANGE) {
            let home = place.shards.home_shard(DEFAULT_EXCHANGE);
            return Err(Refusal::new(
                Reason::WrongShard,
                format!("replies arrive on shard {home}: attach there"),
            ));
        }

        let queue = QueueDeclaration::for_replies(&*self.0.entropy, shard.vhost().as_str())
            .map_err(Refusal::invalid)?;
        let op = ShardOp::CreateQueue {
            queue: queue.name.clone(),
            config: Box::new(queue.config(shard.owner())),
            annotations: queue.annotations(),
            create_topic: false,
        };

        shard.change(op).await?;
        Ok(queue.name)
    }
}
