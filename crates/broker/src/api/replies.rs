//! Creates the queue in which a client receives the replies to its requests.

use super::Broker;
use crate::messaging::ShardClient;
use quorate_machine::Declare;
use quorate_topology::{Declaration, REPLY_ADDRESS_PREFIX, generate_queue_name};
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

        let name = generate_queue_name(REPLY_ADDRESS_PREFIX, &*self.0.entropy)?;
        shard
            .change_as_broker(
                Declare { owner: shard.owner(), ..Declare::queue(name.clone(), Declaration::for_replies()) }
                    .into(),
            )
            .await?;
        Ok(name)
    }
}
