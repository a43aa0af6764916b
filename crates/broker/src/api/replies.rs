//! Creates the queue in which a client receives the replies to its requests.

use super::Broker;
use crate::messaging::VhostClient;
use quorate_machine::Declare;
use quorate_topology::{Declaration, REPLY_ADDRESS_PREFIX, generate_queue_name};
use quorate_types::{QueueName, Refusal};

impl Broker {
    /// Creates a queue for direct replies, which ends with its first consumer. Needs no permission, because its name is random.
    /// The client must be able to [own](VhostClient::owner) queues.
    ///
    /// # Errors
    /// As [`VhostClient::change`].
    pub async fn create_reply_queue(&self, vhost: &VhostClient) -> Result<QueueName, Refusal> {
        let name = generate_queue_name(REPLY_ADDRESS_PREFIX, &*self.0.entropy)?;
        vhost
            .change_as_broker(
                Declare { owner: vhost.owner(), ..Declare::queue(name.clone(), Declaration::for_replies()) }
                    .into(),
            )
            .await?;
        Ok(name)
    }
}
